// Concurrent submits keep the order of their calls within a group or unique key.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { App, type Job } from 'raftq';

import { testBoth } from './behaviour.mjs';
import { startRelay } from './relay.mjs';
import { Cluster, latch, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
Object.assign(process.env, cluster.env);
const [node = ''] = cluster.addrs;
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const range = (length: number) => Array.from({ length }, (_, index) => index);
const replacing = { unique: 'key', replace: true, delay: '1d' };
const statuses = (jobs: Job[]) => Promise.all(jobs.map(async (it) => (await it.info()).status));

testBoth({
  'the last call wins a key, although a hook delays or rejects earlier ones': (app, queue) => {
    const delays = [100, -1, 50, 0];
    app.aroundSubmit(async (_, next) => {
      const ms = delays.shift() ?? 0;
      if (ms < 0) throw new Error('planned');
      await sleep(ms);
      return next();
    });
    const task = app.task('set', { queue }, (n: number) => n);
    return async () => {
      const outcomes = await Promise.allSettled(range(4).map((n) => task.submit(n, replacing)));
      const jobs = outcomes.flatMap((it) => (it.status === 'fulfilled' ? [it.value] : []));
      assert.deepEqual(await statuses(jobs), ['cancelled', 'cancelled', 'pending']);
    };
  },

  'a hook can await submits with the keys of concurrent submits': (app, queue) => {
    const audit = app.declare<number>('audit', { queue });
    const task = app.task('set', { queue }, (n: number) => n);
    const note = (group: string) => audit.submit(0, { group, delay: '1d' });
    app.aroundSubmit(async ({ tasks }, next) => {
      if (tasks.includes('audit')) return next();
      await Promise.all(['a', 'a', 'b'].map(note));
      await next();
      await audit.map([1, 2], { group: 'a', delay: '1d' }).submit();
    });
    return async () => {
      const submit = (group: string, n: number) => task.submit(n, { ...replacing, group });
      const jobs = await Promise.all(['a', 'b', 'a'].map(submit));
      assert.deepEqual(await statuses(jobs), ['cancelled', 'cancelled', 'pending']);
    };
  },
});

test('a small submit does not overtake a large one, and both share requests', async (t) => {
  const relay = await startRelay(t, node);
  const app = new App({ addrs: relay.address, requestTimeout: '50s' });
  const task = app.declare<string>('set', { queue: 'keys' });
  const submit = (text: string, key: number) => task.submit(text, { ...replacing, unique: key });
  // A stall of the host must not separate the submits.
  const now = performance.now();
  const { mock } = t.mock.method(performance, 'now', () => now);
  const submits = [
    ...range(5).map((key) => submit('x'.repeat(600_000), key)),
    ...range(2050).map((n) => submit('new', n % 50)),
  ];
  mock.restore();
  const jobs = await Promise.all(submits);
  assert.ok(relay.calls.length < 100, `${relay.calls.length} requests`);
  assert.deepEqual(new Set(await statuses(jobs.slice(-50))), new Set(['pending']));
});

test('a group keeps the order of single jobs, lists and a retried request', async (t) => {
  const relay = await startRelay(t, node);
  const app = new App({ addrs: relay.address, logger: quiet, requestTimeout: '50s' });
  const runs: number[] = [];
  const task = app.task('note', { queue: 'grouped', group: 'g' }, (n: number) => runs.push(n));
  const busy = JSON.stringify({ code: 'UNAVAILABLE', message: 'busy' });
  const seen = new Set<string>();
  // The first try for each even number fails.
  relay.response = ({ body }) => {
    if (!/"payload":"[024]"/.test(body) || seen.has(body)) return undefined;
    seen.add(body);
    return [503, busy];
  };
  await Promise.all([
    task.submit(0), task.map([1, 1]).submit(), task.map([2, 2]).submit(), task.submit(3),
    task.submit(4), sleep(0).then(() => task.submit(5)),
  ]);
  work(t, app, { slots: 1 });
  await until('the jobs', () => runs.length >= 8);
  assert.deepEqual(runs, [0, 1, 1, 2, 2, 3, 4, 5]);
});

test('a key that is held back does not delay other keys', async (t) => {
  const relay = await startRelay(t, node);
  const app = new App({ addrs: relay.address, requestTimeout: '50s' });
  const task = app.declare<string>('set', { queue: 'held' });
  const full = JSON.stringify({ code: 'RESOURCE_EXHAUSTED', message: 'full' });
  relay.response = ({ body }) => (body.includes('first') ? [429, full] : undefined);
  const first = task.submit('first', replacing);
  await until('the request', () => relay.calls.length);
  const second = task.submit('second', replacing);
  await task.submit('other', { unique: 'other' });
  delete relay.response;
  assert.deepEqual(await statuses([await first, await second]), ['cancelled', 'pending']);
});

test('held submits share a request, however far apart their calls are', async (t) => {
  const relay = await startRelay(t, node);
  const app = new App({ addrs: relay.address, requestTimeout: '50s' });
  const task = app.declare<number>('set', { queue: 'slow', group: 'g' });
  relay.response = () => [429, JSON.stringify({ code: 'RESOURCE_EXHAUSTED', message: 'full' })];
  const submits = [];
  for (const n of range(4)) {
    submits.push(task.submit(n));
    await sleep(150);
  }
  delete relay.response;
  await Promise.all(submits);
  const merged = relay.calls.find(({ verb }) => verb === 'batch');
  assert.equal(merged?.body.match(/"payload"/g)?.length, 3);
});

test('a rejected job is not retried after a later job of its key was accepted', async (t) => {
  const relay = await startRelay(t, node);
  const task = new App({ addrs: relay.address }).declare<number>('set', { queue: 'overtaken' });
  const jobs = [{ code: 'RESOURCE_EXHAUSTED', error: 'full' }, { id: 'a', created: true }];
  relay.response = ({ verb }) => (verb === 'batch' ? [200, JSON.stringify({ jobs })] : undefined);
  // A stall of the host must not separate the submits.
  const now = performance.now();
  const { mock } = t.mock.method(performance, 'now', () => now);
  const [older, newer] = [task.submit(1, replacing), task.submit(2, replacing)];
  mock.restore();
  await Promise.all([assert.rejects(older, { code: 'RESOURCE_EXHAUSTED' }), newer]);
});

test('a submit behind a hook that hangs fails after the request timeout', async () => {
  const app = new App({ requestTimeout: 50 });
  app.testing();
  const hangs = [latch()];
  app.aroundSubmit((_, next) => hangs.pop()?.opened ?? next());
  const task = app.declare<number>('set');
  void task.submit(1, replacing);
  await assert.rejects(task.submit(2, replacing), { code: 'RESOURCE_EXHAUSTED', unknown: false });
});

test('the advice for replacing a running job names the option of the library', async (t) => {
  const app = new App({ logger: quiet });
  const [started, finish] = [latch(), latch()];
  const task = app.task<unknown>('busy', { queue: 'debounce', unique: 'key' }, () => {
    started.open();
    return finish.opened;
  });
  t.after(finish.open);
  work(t, app);
  await task.submit(null);
  await started.opened;
  await assert.rejects(task.submit(2, { replace: true }), /`uniqueUntil: 'started'`/);
});
