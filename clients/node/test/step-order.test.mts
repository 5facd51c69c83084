// Overlapping steps return one per turn, in the order in which the cluster has saved them.

import assert from 'node:assert/strict';
import { type TestContext, after, test } from 'node:test';
import { setImmediate as nextTurn, setTimeout as sleep } from 'node:timers/promises';

import { App, Final, type RunningJob } from 'raftq';

import { testBoth } from './behaviour.mjs';
import { type Call, type Relay, startRelay } from './relay.mjs';
import { Cluster, latch, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

/** Calls a step, and records its return. */
type Step = (name: string, work?: () => unknown) => Promise<void>;

type Body = (step: Step, job: RunningJob) => Promise<unknown>;

const NAMES = ['a', 'b', 'c', 'd'];
const together: Body = (step) => Promise.all(NAMES.map((name) => step(name)));

/** Declares a task that runs `body` twice. The check returns the order of the saves. */
function declare(app: App, queue: string, body: Body): () => Promise<string[]> {
  const attempts: string[][] = [];
  const task = app.task('order', { queue, retries: 1, backoff: 1 }, async (_: void, job) => {
    const returned: string[] = [];
    attempts.push(returned);
    let calls = 0;
    await body(async (name, work = () => null) => {
      // Among steps that return in one turn, the earlier calls would be recorded last.
      const hops = 1000 - 100 * calls++;
      await job.step<unknown>(name, work);
      for (let hop = 0; hop < hops; hop++) await Promise.resolve();
      returned.push(name);
    }, job);
    if (job.attempt === 1) throw new Error('planned');
  });
  return async () => {
    const job = await task.submit();
    await job.result();
    const saved = (await job.checkpoints()).map(({ name }) => name);
    assert.deepEqual(attempts, attempts.map((it) => saved.filter((name) => it.includes(name))));
    assert.equal(attempts.length, 2);
    return saved;
  };
}

/** Runs the steps of a list that is too long to be read for every few of them. */
function pool(count: number): Body {
  return (step) => {
    let next = 0;
    return Promise.all(NAMES.map(async () => {
      while (next < count) await step(`s${next++}`, () => 'x'.repeat(16_000));
    }));
  };
}

const BODIES: Record<string, Body> = {
  'steps that end together': together,
  'branches of several steps': (step) => Promise.all(NAMES.map(async (name) => {
    await step(`${name}1`);
    await step(`${name}2`);
  })),
  'a step that ends just after the save of another': (step) => {
    const ended = latch();
    const second = () => ended.opened.then(async () => {
      for (let hop = 0; hop < 15; hop++) await Promise.resolve();
    });
    return Promise.all([step('first', ended.open), step('second', second)]);
  },
  'nested steps': (step) => Promise.all([
    step('outer', () => Promise.all([step('inner 1'), step('inner 2')]).then(() => null)),
    step('beside'),
  ]),
  'new steps beside replayed ones': (step, job) => Promise.all(
    ['new 1', 'old 1', 'new 2', 'old 2']
      .filter((name) => job.attempt > 1 || name.startsWith('old'))
      .map((name) => step(name)),
  ),
  'a pool of steps with a long list': pool(12),
  'large values, which need several requests': (step) => Promise.all(
    Array.from({ length: 10 }, (_, n) => step(`s${n}`, () => '"'.repeat(n % 3 ? 30_000 : 1))),
  ),
};

testBoth(Object.fromEntries(Object.entries(BODIES).map(([name, body]) => [name, (app, queue) => {
  const check = declare(app, queue, body);
  return () => check().then(() => undefined);
}])));

let queues = 0;

async function behindRelay(t: TestContext, behaviour: Partial<Relay>, body = together) {
  const relay = Object.assign(await startRelay(t, cluster.addrs[0] ?? ''), behaviour);
  const app = new App({ addrs: relay.address, logger: quiet });
  const check = declare(app, `relayed-${queues++}`, body);
  work(t, app);
  return { relay, saved: await check() };
}

const isMerged = ({ verb }: Call) => verb === 'save-checkpoints';
const isRead = ({ url }: Call) => url.includes('/checkpoints?');
const refusal = (code: string, message: string) => JSON.stringify({ code, message });

/** Returns how many checkpoints the job of a save has. */
async function savedCount({ url, body }: Call): Promise<number> {
  const id = /[\da-f]{32}/.exec(url + body)?.[0] ?? '';
  return (await new App().job(id).checkpoints()).length;
}

test('the cluster saves the items of a merged request in another order', async (t) => {
  const rewrite = (call: Call) => {
    if (!isMerged(call)) return call.body;
    const { checkpoints } = JSON.parse(call.body) as { checkpoints: unknown[] };
    return JSON.stringify({ checkpoints: [1, 3, 0, 2].map((index) => checkpoints[index]) });
  };
  assert.deepEqual((await behindRelay(t, { rewrite })).saved, ['b', 'd', 'a', 'c']);
});

test('a retried save is overtaken, on a node without merged saves', async (t) => {
  let isOvertaken = false;
  const response = (call: Call): [number, string] | undefined => {
    if (isMerged(call)) return [404, refusal('NOT_FOUND', 'unknown path')];
    if (isOvertaken || !call.body.includes('"name":"a"')) return undefined;
    void savedCount(call).then((count) => (isOvertaken ||= count === NAMES.length - 1));
    return [503, refusal('UNAVAILABLE', 'no leader')];
  };
  assert.equal((await behindRelay(t, { response })).saved.at(-1), 'a');
});

test('the response to a save is overtaken', async (t) => {
  const [stored, answered] = [latch(), latch()];
  const delay = ({ verb, body }: Call) => {
    if (!verb.startsWith('save-')) return undefined;
    if (!body.includes('"name":"a"')) return void nextTurn().then(answered.open);
    stored.open();
    return answered.opened.then(() => new App().queue('any').counts());
  };
  const body: Body = (step) => Promise.all([step('a'), step('b', () => stored.opened)]);
  assert.deepEqual((await behindRelay(t, { delay }, body)).saved, ['a', 'b']);
});

test('a save that waits for room delays no other step', async (t) => {
  let hasRoom = false;
  const response = (call: Call): [number, string] | undefined => (
    !hasRoom && call.body.includes('"name":"large"')
      ? [429, refusal('RESOURCE_EXHAUSTED', 'full')] : undefined
  );
  const body: Body = (step) => Promise.all([
    step('large'), Promise.all([step('a'), step('b')]).then(() => (hasRoom = true)),
  ]);
  assert.equal((await behindRelay(t, { response }, body)).saved.at(-1), 'large');
});

test('a failed save does not overtake the steps that were saved before it', async (t) => {
  const refused = latch();
  const rewrite = (call: Call) => call.body.replace('"name":"bad"', '"name":""');
  const delay = (call: Call) => {
    if (call.verb === 'save-step') refused.open();
    return isRead(call) ? refused.opened.then(() => new App().queue('any').counts()) : undefined;
  };
  const winners: unknown[] = [];
  await behindRelay(t, { rewrite, delay }, async (step, job) => {
    const steps = [step('a'), step('b')];
    const bad = job.attempt === 1 ? [assert.rejects(step('bad'), Final).then(() => 'bad')] : [];
    winners.push(await Promise.race([...bad, ...steps]));
    await Promise.all([...bad, ...steps]);
  });
  assert.deepEqual(winners, [undefined, undefined]);
});

test('many parallel steps need few requests', async (t) => {
  const { relay } = await behindRelay(t, {}, (_, job) => (
    Promise.all(Array.from({ length: 200 }, (_, n) => job.step(`s${n}`, () => n)))
  ));
  // The second read is that of the retry.
  assert.deepEqual([isMerged, isRead].map((it) => relay.calls.filter(it).length), [1, 2]);
});

test('a pool does not repeat a read that is slower than its saves', async (t) => {
  const began = performance.now();
  let readMs: number | undefined;
  // Each read takes three times as long as everything before the first.
  const delay = (call: Call) => (
    isRead(call) ? sleep((readMs ??= 3 * (performance.now() - began))) : undefined
  );
  const { relay } = await behindRelay(t, { delay }, pool(60));
  const reads = relay.calls.filter(isRead).length;
  assert.ok(reads < 8, `${reads} reads`);
});

test('a save that waits for room does not block the steps of a long list', async (t) => {
  let hasRoom = false;
  const response = (call: Call): [number, string] | undefined => (
    !hasRoom && call.body.includes('"name":"large"')
      ? [429, refusal('RESOURCE_EXHAUSTED', 'full')] : undefined
  );
  const body: Body = async (step, job) => {
    await pool(4)(step, job);
    const [large, others] = [step('large'), step('a').then(() => step('b'))];
    await Promise.all([large, others.then(() => (hasRoom = true))]);
  };
  assert.equal((await behindRelay(t, { response }, body)).saved.at(-1), 'large');
});

test('a rejected read of the order fails no saved step', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  relay.response = (call) => (isRead(call) ? [500, refusal('INTERNAL', 'a bug')] : undefined);
  const app = new App({ addrs: relay.address, logger: quiet });
  const task = app.task('unread', { queue: 'unread', retries: 0 }, (_: void, job) => (
    Promise.all(NAMES.map((name) => job.step(name, () => name)))
  ));
  work(t, app);
  assert.deepEqual(await (await task.submit()).result(), NAMES);
  assert.ok(relay.calls.some(isRead));
});

test('steps that overlap no other need no read', async (t) => {
  const { relay } = await behindRelay(t, {}, async (step) => {
    for (const name of NAMES) await step(name);
  });
  assert.equal(relay.calls.filter(isRead).length, 1);
});

test('steps that overlap no other wait for no turn, even after others have', async () => {
  const app = new App({ logger: quiet });
  const task = app.task('alone', async (_: void, job) => {
    await Promise.all(NAMES.map((name) => job.step(name, () => null)));
    const alone = async () => {
      for (const name of NAMES) await job.step(`${name} alone`, () => null);
      return 'steps';
    };
    return Promise.race([nextTurn('turn'), alone()]);
  });
  app.testing();
  assert.equal(await (await task.submit()).result(), 'steps');
});

test('a cancellation ends the wait for the order', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  relay.isUnanswered = isRead;
  const app = new App({ addrs: relay.address, logger: quiet });
  let outcomes: string[] | undefined;
  const task = app.task('cancelled', { queue: 'cancelled' }, async (_: void, job) => {
    outcomes = await Promise.all(NAMES.map((name) => job.step(name, () => name).catch(String)));
  });
  work(t, app);
  const job = await task.submit();
  await until('the read', () => relay.calls.some(isRead));
  await job.cancel();
  const expected = NAMES.map(() => 'AbortError: the job was cancelled');
  assert.deepEqual(await until('the end of the handler', () => outcomes), expected);
});
