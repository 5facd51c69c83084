// Overlapping steps return one per turn, in the order in which the cluster has saved them.

import assert from 'node:assert/strict';
import { type TestContext, after, test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';

import { App, type DurableJob, Final } from 'raftq';

import { testBoth } from './behaviour.mjs';
import { type Call, type Relay, startRelay } from './relay.mjs';
import { Cluster, extendTimeouts, latch, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

/** Calls a step, and records its return. */
type Step = (name: string, work?: () => unknown) => Promise<void>;

type Body = (step: Step, job: DurableJob) => Promise<unknown>;

const NAMES = ['a', 'b', 'c', 'd'];
const together: Body = (step) => Promise.all(NAMES.map((name) => step(name)));

function recording(job: DurableJob, returned: string[]): Step {
  let calls = 0;
  return async (name, work = () => null) => {
    // Among steps that return in one turn, the earlier calls would be recorded last.
    const hops = 1000 - 100 * calls++;
    await job.step<unknown>(name, work);
    for (let hop = 0; hop < hops; hop++) await Promise.resolve();
    returned.push(name);
  };
}

/** Declares a task that runs `body` twice. The check returns the order of the saves. */
function declare(app: App, queue: string, body: Body): () => Promise<string[]> {
  const attempts: string[][] = [];
  const task = app.task('order', { queue, retries: 1, backoff: 1 }, async (_: void, job) => {
    const returned: string[] = [];
    attempts.push(returned);
    await body(recording(job, returned), job);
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

/** Runs `count` steps, four at a time. */
function pool(count: number): Body {
  return (step) => {
    let next = 0;
    return Promise.all(NAMES.map(async () => {
      while (next < count) await step(`s${next++}`);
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
  'a pool of steps': pool(12),
  'large values, which need several requests': (step) => Promise.all(
    Array.from({ length: 10 }, (_, n) => step(`s${n}`, () => '"'.repeat(n % 3 ? 30_000 : 1))),
  ),
};

testBoth(Object.fromEntries(Object.entries(BODIES).map(([name, body]) => [name, (app, queue) => {
  const check = declare(app, queue, body);
  return () => check().then(() => undefined);
}])));

/** Outlasts the microtasks, but not the turn, as a stream or a callback does. */
async function ticks(): Promise<void> {
  for (let tick = 0; tick < 5; tick++) await new Promise((resolve) => process.nextTick(resolve));
}

const RIVALS: Record<string, (job: DurableJob) => Promise<unknown>> = {
  'a wait': (job) => job.waitFor('early', { timeout: '1d' }),
  'a new step': (job) => job.step('new', () => null),
};

/** What a branch does after its first step and its ticks. */
const ENDINGS: Record<string, (job: DurableJob) => Promise<string>> = {
  'before a step': (job) => job.step('second', () => 'branch'),
  'after its last step': () => Promise.resolve('branch'),
};

for (const [when, ending] of Object.entries(ENDINGS)) {
  testBoth(Object.fromEntries(Object.entries(RIVALS).map(([name, rival]) => [
    `a replayed branch that needs ticks ${when} beats ${name}`,
    (app, queue) => {
      const options = { queue: `${queue}-race`, retries: 1, backoff: 1 };
      const task = app.task('race', options, async (_: void, job) => {
        const branch = job.step('first', () => null).then(ticks).then(() => ending(job));
        if (job.attempt === 1) await branch.then(() => Promise.reject(new Error('planned')));
        const branches = [rival(job), branch];
        const winner = await Promise.race(branches);
        await Promise.all(branches);
        return winner;
      });
      return async () => {
        const job = await task.submit();
        await job.send('early');
        assert.equal(await job.result(), 'branch');
      };
    },
  ])));
}

let queues = 0;

async function behindRelay(t: TestContext, behaviour: Partial<Relay>, body = together) {
  extendTimeouts(t);
  const relay = Object.assign(await startRelay(t, cluster.addrs[0] ?? ''), behaviour);
  const app = new App({ addrs: relay.address, logger: quiet });
  const check = declare(app, `relayed-${queues++}`, body);
  work(t, app);
  return { relay, saved: await check() };
}

const isMerged = ({ verb }: Call) => verb === 'save-checkpoints';
const isRead = ({ url }: Call) => url.includes('/checkpoints?');
const refusal = (code: string, message: string) => JSON.stringify({ code, message });

/** Gives the worker time to receive a response. */
const roundTrip = () => new App().queue('any').counts();

/** Returns how many checkpoints the job of a save has. */
async function savedCount({ url, body }: Call): Promise<number> {
  const id = /[\da-f]{32}/.exec(url + body)?.[0] ?? '';
  return (await new App().job(id).checkpoints()).length;
}

const SHUFFLE = [1, 3, 0, 2];

function shuffle(call: Call): string {
  if (!isMerged(call)) return call.body;
  const { checkpoints } = JSON.parse(call.body) as { checkpoints: unknown[] };
  return JSON.stringify({ checkpoints: SHUFFLE.map((index) => checkpoints[index]) });
}

test('the cluster saves the items of a merged request in another order', async (t) => {
  const reposition = (all: string[]) => all.map((_, index) => all[SHUFFLE.indexOf(index)]);
  const { saved } = await behindRelay(t, { rewrite: shuffle, reposition });
  assert.deepEqual(saved, ['b', 'd', 'a', 'c']);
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

/** Withholds the response to the save of `a`, and then `b` is saved and acknowledged. */
function overtaking() {
  const [stored, overtaken, released] = [latch(), latch(), latch()];
  const delay = ({ verb, body }: Call) => {
    if (!verb.startsWith('save-')) return undefined;
    if (body.includes('"name":"b"')) void roundTrip().then(overtaken.open);
    if (!body.includes('"name":"a"')) return undefined;
    stored.open();
    return released.opened;
  };
  return { delay, stored: stored.opened, overtaken: overtaken.opened, release: released.open };
}

test('the response to a save is overtaken', async (t) => {
  const { delay, stored, overtaken, release } = overtaking();
  void overtaken.then(release);
  const body: Body = (step) => Promise.all([step('a'), step('b', () => stored)]);
  assert.deepEqual((await behindRelay(t, { delay }, body)).saved, ['a', 'b']);
});

test('the response to a merged request is lost', async (t) => {
  const reshape = (body: string) => (body.startsWith('{"results"') ? 'garbled' : body);
  const { relay } = await behindRelay(t, { rewrite: shuffle, reshape });
  assert.ok(relay.calls.some(({ verb }) => verb === 'save-step'));
});

/** Rejects the saves of the step `large` until there is room. */
function fullCluster() {
  let hasRoom = false;
  const response = (call: Call): [number, string] | undefined => (
    !hasRoom && call.body.includes('"name":"large"')
      ? [429, refusal('RESOURCE_EXHAUSTED', 'full')] : undefined
  );
  return { response, makeRoom: () => (hasRoom = true) };
}

const BEFORE: Record<string, Body> = {
  'at the start': () => Promise.resolve(),
  'after a pool': pool(4),
  'after a cursor': async (_, job) => (await job.cursor('cursor', 0)).save(1),
};

for (const [name, before] of Object.entries(BEFORE)) {
  test(`a save that waits for room delays no other step, ${name}`, async (t) => {
    const { response, makeRoom } = fullCluster();
    const body: Body = async (step, job) => {
      await before(step, job);
      const large = step('large');
      await Promise.all([step('a'), step('b')]);
      await step('c');
      makeRoom();
      await large;
    };
    assert.equal((await behindRelay(t, { response }, body)).saved.at(-1), 'large');
  });
}

test('a save that waits for room delays no step of a retry', async (t) => {
  const { response, makeRoom } = fullCluster();
  const { saved } = await behindRelay(t, { response }, (step, job) => (
    job.attempt === 1 ? step('old') : Promise.all([step('large'), step('new').then(makeRoom)])
  ));
  assert.deepEqual(saved, ['old', 'new', 'large']);
});

test('an unknown position delays a step only until the earlier saves have settled', async (t) => {
  const { response, makeRoom } = fullCluster();
  const reposition = (all: string[]) => all.map((position) => `1${position}`);
  const { saved } = await behindRelay(t, { response, reposition }, async (step) => {
    await Promise.all([step('a'), step('b')]);
    await Promise.all([step('large'), step('c').then(makeRoom)]);
  });
  assert.equal(saved.at(-1), 'large');
});

test('a failed save does not overtake the steps that were saved before it', async (t) => {
  const { delay, stored, overtaken, release } = overtaking();
  const rewrite = ({ verb, body }: Call) => body.replace('"name":"bad"', () => {
    if (verb === 'save-step') void roundTrip().then(roundTrip).then(release);
    return '"name":""';
  });
  const winners: unknown[] = [];
  await behindRelay(t, { rewrite, delay }, async (step, job) => {
    const steps = [step('a'), step('b', () => stored)];
    const fail = () => assert.rejects(step('bad', () => overtaken), Final).then(() => 'bad');
    const bad = job.attempt === 1 ? [fail()] : [];
    winners.push(await Promise.race([...bad, ...steps]));
    await Promise.all([...bad, ...steps]);
  });
  assert.deepEqual(winners, [undefined, undefined]);
});

test('many parallel steps need few requests, which all get their positions', async (t) => {
  const lengths = new Set<number>();
  const reposition = (all: string[]) => {
    lengths.add(all.length);
    return all;
  };
  const { relay } = await behindRelay(t, { reposition }, (_, job) => (
    Promise.all(Array.from({ length: 502 }, (_, n) => job.step(`s${n}`, () => n)))
  ));
  // The read is that of the retry.
  assert.deepEqual([isMerged, isRead].map((it) => relay.calls.filter(it).length), [2, 1]);
  assert.deepEqual(lengths, new Set([500, 2]));
});

test('each round of a pool needs one request', async (t) => {
  const { relay } = await behindRelay(t, {}, pool(5 * NAMES.length));
  assert.equal(relay.calls.filter(({ verb }) => verb.startsWith('save-')).length, 5);
});

test('without positions, steps return in the order of the response', async (t) => {
  extendTimeouts(t);
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  relay.rewrite = shuffle;
  relay.reposition = () => [];
  const app = new App({ addrs: relay.address, logger: quiet });
  const task = app.task('old', { queue: 'old' }, async (_: void, job) => {
    const returned: string[] = [];
    await together(recording(job, returned), job);
    return returned;
  });
  work(t, app);
  assert.deepEqual(await (await task.submit()).result(), NAMES);
  assert.ok(!relay.calls.some(isRead));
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

test('in the test queue, a save after a tick overtakes no earlier save', async () => {
  const app = new App({ logger: quiet });
  const task = app.task('tick', { retries: 1, backoff: 1 }, async (_: void, job) => {
    await job.step('replayed', () => null);
    if (job.attempt === 1) throw new Error('retry');
    const branch = async (name: string) => {
      await job.step(`${name}1`, () => null);
      if (name === 'b') await new Promise((resolve) => process.nextTick(resolve));
      return job.step(`${name}2`, () => name);
    };
    return Promise.race([branch('a'), branch('b')]);
  });
  app.testing();
  assert.equal(await (await task.submit()).result(), 'a');
});

test('a cancellation ends the wait for the order', async (t) => {
  const { delay, stored, overtaken } = overtaking();
  const relay = Object.assign(await startRelay(t, cluster.addrs[0] ?? ''), { delay });
  const app = new App({ addrs: relay.address, logger: quiet });
  let outcomes: unknown[] | undefined;
  const task = app.task('cancelled', { queue: 'cancelled' }, async (_: void, job) => {
    const steps = [job.step('a', () => null), job.step('b', () => stored)];
    outcomes = await Promise.all(steps.map((step) => step.catch(String)));
  });
  work(t, app);
  const job = await task.submit();
  await overtaken;
  await job.cancel();
  const error = 'AbortError: the job was cancelled';
  assert.deepEqual(await until('the end of the handler', () => outcomes), [error, error]);
});
