// A flow is a graph: shared jobs run once at any size, and a cancel spares other flows.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { after, test } from 'node:test';

import { App, type Job } from 'raftq';

import { testBoth } from './behaviour.mjs';
import { startRelay } from './relay.mjs';
import { Cluster, stopAll } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const range = (length: number) => Array.from({ length }, (_, index) => index);
const statuses = (...jobs: Job[]) => Promise.all(jobs.map(async (it) => (await it.info()).status));

/** `source` records its runs, and `echo` does not. */
function declare(app: App, queue: string) {
  const runs: number[] = [];
  const source = app.task('source', { queue }, (n: number) => {
    runs.push(n);
    return n;
  });
  const echo = app.task('echo', { queue }, (value: unknown) => value);
  return { source, echo, takeRuns: () => runs.splice(0).sort((a, b) => a - b) };
}

testBoth({
  'a job that feeds several branches runs once': (app, queue) => {
    const { source, echo, takeRuns } = declare(app, queue);
    return async () => {
      for (const length of [2, 65]) {
        const id = randomUUID();
        const shared = source.with(7);
        for (const first of [() => shared, () => source.with(7, { id })]) {
          const branches = app.all(range(length).map(() => first().pipe(echo)));
          const job = await branches.pipe(echo).submit();
          assert.deepEqual([await job.result(), takeRuns()], [range(length).fill(7), [7]]);
        }
      }
      const id = randomUUID();
      const rivals = app.all([1, 2].map((n) => source.with(n, { id }).pipe(echo)));
      await assert.rejects(rivals.submit(), /two different jobs have the `id`/);
    };
  },

  'a job is an input of several fan-ins, or with an id of one several times': (app, queue) => {
    const { source, echo, takeRuns } = declare(app, queue);
    return async () => {
      for (const length of [3, 65]) {
        const members = range(length).map((n) => source.with(n, n > 0 ? {} : { id: randomUUID() }));
        const again = app.all([...members.toReversed(), ...members.slice(0, 1)]);
        const job = await app.all([app.all(members).pipe(echo), again.pipe(echo)])
          .pipe(echo).submit();
        assert.deepEqual(await job.result(), [range(length), [...range(length).reverse(), 0]]);
        assert.deepEqual(takeRuns(), range(length));
      }
    };
  },

  'listing a prepared job twice is an error, and submits nothing': (app, queue) => {
    const { source, echo, takeRuns } = declare(app, queue);
    return async () => {
      const job = source.with(1);
      const chain = job.pipe(echo);
      const others = range(65).map((n) => source.with(n));
      const repeats = [
        app.all([job, job]), app.all([chain, chain]), app.all([job, job]).pipe(echo),
        app.all([job, ...others, job]).pipe(echo),
        app.all([app.all([job, job]).pipe(echo), chain]).pipe(echo),
      ];
      const error = { name: 'TypeError', message: /job of (source|echo) is listed twice/ };
      for (const flow of repeats) await assert.rejects(flow.submit(), error);
      const { pending, running, completed } = await app.queue(queue).counts();
      assert.equal(pending + running + completed, 0);

      const beside = await app.all([job, chain, source.with(1)]).pipe(echo).submit();
      assert.deepEqual([await beside.result(), takeRuns()], [[1, 1, 1], [1, 1]]);
      for (const again of [await job.submit(), await job.submit()]) await again.result();
      assert.deepEqual(takeRuns(), [1, 1]);
    };
  },

  'a fan-in over jobs with ids can be repeated at any size': (app, queue) => {
    const { source, echo, takeRuns } = declare(app, queue);
    return async () => {
      for (const length of [64, 65]) {
        const members = range(length).map((n) => source.with(n, { id: randomUUID() }));
        await members[1]?.submit();
        const flow = app.all(members).pipe(echo);
        for (const job of [await flow.submit(), await flow.submit()]) {
          assert.deepEqual([job.created, await job.result()], [true, range(length)]);
        }
        assert.equal(await (await members[2]?.pipe(echo).submit())?.result(), 2);
        assert.deepEqual(takeRuns(), range(length));
      }
    };
  },

  'a fan-in with an id runs once at any size, and rejects other inputs': (app, queue) => {
    const { source, echo, takeRuns } = declare(app, queue);
    return async () => {
      for (const length of [3, 65]) {
        const members = range(length).map((n) => source.with(n, { id: randomUUID() }));
        await members[1]?.submit();
        const id = randomUUID();
        const fanIn = (some = [...members, ...members.slice(0, 1)]) =>
          app.all(some).pipe(echo, { id });
        for (const created of [true, false]) {
          const [job] = await app.all([fanIn(), fanIn()]).submit();
          assert.deepEqual([job.created, await job.result()], [created, [...range(length), 0]]);
        }
        const other = fanIn([...members, source.with(-1)]);
        await assert.rejects(other.submit(), { code: 'ALREADY_EXISTS', unknown: false });
        assert.deepEqual(takeRuns(), range(length));
        assert.deepEqual((await app.job(id).info()).meta, { task: 'echo', task_input: 'results' });
      }
    };
  },

  'cancel() spares a shared job until its last flow is cancelled': (app, queue) => {
    const { source, echo } = declare(app, queue);
    return async () => {
      for (const length of [0, 65]) {
        const [id, middleId] = [randomUUID(), randomUUID()];
        const shared = source.with(1, { id, delay: '1d' });
        const others = range(length).map((n) => source.with(n, { delay: '1d' }));
        const kept = await app.all([shared, ...others]).pipe(echo).submit();
        const cancelled = await shared.pipe(echo, { id: middleId }).pipe(echo).submit();
        assert.equal(await cancelled.cancel(), true);
        const found = await statuses(app.job(middleId), app.job(id), kept);
        assert.deepEqual(found, ['cancelled', 'pending', 'pending']);
        await kept.cancel();
        assert.equal((await kept.workflow()).counts.cancelled, length + 4);
      }
    };
  },

  'cancel() spares the other flows of its submit, and a job that stands alone': (app, queue) => {
    const { source, echo } = declare(app, queue);
    return async () => {
      const shared = source.with(1, { delay: '1d' });
      const [left, right] = await app.all([shared.pipe(echo), shared.pipe(echo)]).submit();
      await left.cancel();
      assert.equal((await right.workflow()).counts.pending, 2);
      await right.cancel();
      assert.equal((await right.workflow()).counts.cancelled, 3);

      const single = source.with(1, { id: randomUUID(), delay: '1d' });
      const alone = await single.submit();
      await (await single.pipe(echo).submit()).cancel();
      assert.deepEqual(await statuses(alone), ['pending']);
    };
  },
});

test('a chain of 20,000 jobs is submitted and cancelled in few requests', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const app = new App({ addrs: relay.address, requestTimeout: '50s' });
  const echo = app.declare<number, number>('echo', { queue: 'chain' });
  let chain = echo.with(0);
  for (let length = 1; length < 20_000; length++) chain = chain.pipe(echo);
  assert.equal(await (await chain.submit()).cancel(), true);
  assert.ok(relay.calls.length < 50, `${relay.calls.length} requests`);
  assert.equal((await app.queue('chain').counts()).cancelled, 20_000);

  app.testing();
  assert.equal((await (await chain.submit()).workflow()).omittedStages, 19_500);
});

test('a program can add its own properties to a flow', () => {
  const echo = new App().declare<number, number>('echo');
  for (const flow of [echo.with(1), echo.map([1])]) {
    const { submitter, steps } = Object.assign(flow, { submitter: 'ada', steps: 2 });
    assert.deepEqual([submitter, steps], ['ada', 2]);
  }
});
