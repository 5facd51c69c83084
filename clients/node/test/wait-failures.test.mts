// Steps that fail before or beside a wait, and handlers that keep catching their suspension.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

import { App, type DurableJob, RetryAfter, Suspended } from 'raftq';

import { Cluster, latch, quiet, stopAll, until, work } from './support.mjs';
import {
  type Handler, LONG, ignore, inMemory, newFixture, sealed, testCases,
} from './wait-fixture.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const RETRIES = { retries: 2, backoff: 0 };
const WARNING = /step "(\w+)" failed, and the job went on/g;

const fail = () => Promise.reject(new Error('declined'));
const caught = (job: DurableJob, name = 'card') => job.step(name, fail).catch(ignore);
const besideWait = (job: DurableJob, work: () => Promise<void> = fail) =>
  Promise.all([job.step('ask', work), job.waitFor('a', LONG)]);
const warnedIn = (text: string) => [...text.matchAll(WARNING)].map(([, name]) => name);

testCases({
  'a step that fails beside a wait uses the retries': async (fixture) => {
    const { app, submit, suspended, errors } = fixture;
    app.aroundRun((_, next) => next().catch((error: unknown) => errors.push(error)));
    for (const before of [ignore, sealed]) {
      const job = await submit((it) => besideWait(it, async () => {
        if (it.attempt <= 3) await Promise.resolve(before(it)).then(fail);
      }), RETRIES);
      await suspended(job, 3);
      assert.equal((await job.info()).waitingFor, 'a');
      await job.send('a', 1);
      assert.deepEqual(await job.result(), [null, 1]);
      assert.deepEqual([(await job.info()).attempt, errors], [4, []]);
    }
  },

  'any other end of the handler leaves the job waiting': async ({ submit, suspended }) => {
    const handlers: Handler[] = [
      (job) => Promise.all([job.step('ask', fail), job.sleep('a', '1d')]),
      (job) => besideWait(job, () => Promise.reject(new RetryAfter(0))),
      (job) => besideWait(job).catch(ignore),
      (job) => besideWait(job).catch(fail),
      (job) => job.step('ask', fail).catch(async (error: unknown) => {
        await job.waitFor('a', LONG).catch(ignore);
        throw error;
      }),
    ];
    for (const handler of handlers) {
      const job = await submit(handler, RETRIES);
      await suspended(job);
      assert.deepEqual(warnedIn((await job.info()).logs), ['ask']);
    }
  },

  'the third late call frees the slot, and cleanup still runs': async ({ app, submit }) => {
    const [events, cleaned] = [[] as unknown[], latch()];
    app.aroundRun((_, next) => next().then(() => events.push('hook')));
    const job = await submit(async (it) => {
      if (await it.sleep('a', 1).then(() => true, ignore)) return;
      const call = () => it.step('b', ignore).catch((error: unknown) => error instanceof Suspended);
      await sleep(5);
      events.push(await call(), await call());
      await sleep(5);
      events.push('third');
      const third = await call();
      await until('the second hook', () => events.length === 5);
      events.push(third, await call());
      cleaned.open();
    }, { killAfter: 1 });
    await job.result();
    await cleaned.opened;
    assert.deepEqual(events, [true, true, 'third', 'hook', 'hook', true, true]);
  },

  'parallel late calls count as one': async ({ submit }) => {
    const events: string[] = [];
    const job = await submit(async (it) => {
      events.push('start');
      await it.sleep('a', 1).finally(async () => {
        await sleep(5);
        await Promise.all(['b', 'c', 'd'].map((name) => it.step(name, ignore)));
      }).finally(() => sleep(200).then(() => events.push('cleanup')));
    }, { killAfter: 1 });
    await job.result();
    assert.deepEqual(events, ['start', 'cleanup', 'start', 'cleanup']);
  },
});

test("an abandoned loop does not cut a hook's cleanup short", async () => {
  const { app, submit } = inMemory();
  const [events, looped] = [[] as string[], latch()];
  app.aroundRun(async (_, next) => {
    events.push('start');
    await next().then(() => looped.opened).then(() => sleep(20));
    events.push('end');
  });
  const job = await submit(async (it) => {
    for (let calls = 1; it.attempt === 1; calls++) {
      await it.sleep('a', 1).catch(ignore);
      if (calls === 2000) looped.open();
    }
  }, { killAfter: 0 });
  await job.result();
  assert.deepEqual(events, ['start', 'end', 'start', 'end']);
});

test('a retry beside a wait follows the backoff, and keeps the deadline', async () => {
  const { queue, submit } = inMemory();
  const [start, starts] = [Number(queue.now), [] as number[]];
  const job = await submit((it) => {
    starts.push(Number(queue.now) - start);
    return it.attempt < 4 && Promise.all([it.step('ask', fail), it.waitFor('a', { timeout: 50 })]);
  }, { retries: 9, backoff: 10 });
  await queue.advance(0);
  const { logs } = await job.info();
  assert.match(logs, /step "ask" failed\nError: declined/);
  await job.result();
  assert.deepEqual([starts, warnedIn(logs)], [[0, 10, 30, 50], []]);
});

test('a timeout beside a wait is neither retried nor warned of', async (t) => {
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const { queue, submit } = inMemory();
  const job = await submit((it) => besideWait(it, async () => {
    setImmediate(() => t.mock.timers.tick(600_000));
    await once(it.signal, 'abort').then(fail);
  }), { ...RETRIES, timeout: 600_000, killAfter: '1h' });
  await queue.advance(0);
  const { attempt, waitingFor, logs } = await job.info();
  assert.deepEqual([attempt, waitingFor, warnedIn(logs)], [1, 'a', []]);
});

const wait = (job: DurableJob, name = 'a') => job.sleep(name, 0);
const succeed = (job: DurableJob, name = 'card') => job.step(name, ignore);
const other: Handler = (job) => succeed(job, 'other');

const WARNINGS: Record<string, [string[], ...Handler[]]> = {
  'before waits': [['card'], caught, wait, caught, (job) => wait(job, 'b')],
  'and another': [['card', 'bank'], caught, (job) => caught(job, 'bank'), wait],
  'without a wait': [[], caught, other],
  'after the last wait': [[], wait, caught, other],
  'that succeeds at its next call': [[], caught, succeed, wait],
  'that succeeds after another step': [['card'], caught, other, succeed, wait],
  'inside another': [[], (job) => job.step('outer', () => caught(job)), wait],
  'beside a wait with an outcome': [['card'], (job) => Promise.all([caught(job), wait(job)])],
};

function loggingApp() {
  const lines: string[] = [];
  const app = new App({ logger: { ...quiet, warn: (line) => lines.push(line) } });
  app.onError((error) => lines.push(String(error)));
  return { app, warned: () => warnedIn(lines.join()) };
}

for (const [name, [names, ...calls]] of Object.entries(WARNINGS)) {
  test(`a failed step ${name} gets ${names.length} warnings`, async () => {
    for (const [warnCaughtSteps, expected] of [[undefined, names], [false, []]] as const) {
      const { app, warned } = loggingApp();
      app.testing();
      const job = await app.task('any', { warnCaughtSteps }, async (_: void, it) => {
        for (const call of calls) await call(it);
      }).submit();
      await job.result();
      assert.deepEqual([warned(), warnedIn((await job.info()).logs)], [expected, expected]);
    }
  });
}

test("a worker warns once for each task, and in every job's log", async (t) => {
  const { app, warned } = loggingApp();
  const tasks = ['one', 'two'].map((name) => (
    app.task(name, { queue: 'warned' }, (_: void, job) => caught(job, name).then(() => wait(job)))
  ));
  work(t, app);
  for (const task of [...tasks, ...tasks]) {
    const job = await task.submit();
    await job.result();
    assert.equal(warnedIn((await job.info()).logs).length, 1);
  }
  assert.deepEqual(warned(), ['one', 'two']);
});

test('the warning does not change the bytes of a result', async (t) => {
  const { app, submit } = newFixture(new App({ logger: quiet }), 'bytes');
  work(t, app);
  for (const expected of ['null', 'null\n']) {
    const job = await submit((it) => {
      if (expected.endsWith('\n')) it.log('own');
      return caught(it).then(() => wait(it));
    });
    await job.result();
    const { stdout } = JSON.parse(await cluster.get(`jobs/${job.id}`)) as { stdout: string };
    assert.equal(stdout, expected);
  }
});

test('a logger that throws at the warning does not fail the job', async () => {
  const app = new App({ logger: { ...quiet, warn: (line) => assert.fail(line) } });
  app.testing();
  const job = await app.task('any', (_: void, it) => caught(it).then(() => wait(it))).submit();
  await job.result();
});

test("an attempt does not keep a caught step's error", async () => {
  setFlagsFromString('--expose-gc');
  const collect = runInNewContext('gc') as () => void;
  const job = await inMemory().submit(async (it) => {
    const weak = await it.step('a', fail).then(ignore, (error: unknown) => (
      new WeakRef(error as Error)
    ));
    await until('the collection', async () => {
      await sleep(0).then(collect);
      return !weak?.deref();
    });
  });
  await job.result();
});
