// Workflow actions and deploys through a relay that responds like a node of an earlier release.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { after, test } from 'node:test';

import { App, RetryAfter } from 'raftq';

import { failure } from './behaviour.mjs';
import { startRelay } from './relay.mjs';
import { Cluster, latch, quiet, stopAll, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);

test('without workflows, the actions reach the earlier jobs of a flow', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const unknownPath = JSON.stringify({ code: 'NOT_FOUND', message: 'unknown path' });
  relay.response = ({ url }) => (/workflow|checkpoint/.test(url) ? [404, unknownPath] : undefined);
  const app = new App({ addrs: relay.address, logger: quiet });
  const echo = app.declare<unknown, unknown>('echo');
  const job = echo.job((await echo.map([1, 2]).pipe(echo).pipe(echo).submit()).id);
  const tooOld = { code: 'FAILED_PRECONDITION', message: /need cluster level 8/ };
  await assert.rejects(job.workflow(), tooOld);
  await assert.rejects(job.checkpoints(), tooOld);
  assert.deepEqual([await job.retryWorkflow(), await job.cancelWorkflow()], [0, 4]);
  assert.deepEqual([await job.cancelWorkflow(), await job.retryWorkflow()], [0, 4]);
  assert.equal((await app.queue('tasks').counts()).pending, 4);
});

test('a step gets no extra time if its node does not mark interruption limits', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  relay.reshape = (body) => body.replaceAll('"has_interruption_limit"', '"unknown"');
  const app = new App({ addrs: relay.address, logger: quiet });
  const options = { queue: 'unmarked', lease: '5m', killAfter: '1h' };
  const task = app.task('unmarked', options, (_: void, job) => job.step('a', async () => {
    void stop();
    await once(job.signal, 'abort');
  }));
  const job = await task.submit();
  const stopped = latch();
  app.onStop(stopped.open);
  const stop = work(t, app, { grace: 0 });
  await stopped.opened;
  assert.equal((await job.info()).status, 'pending');
});

test('the worker counts delays itself if the cluster does not', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  relay.reshape = (body) => body.replaceAll('"counts_delays"', '"unknown"');
  const app = new App({ addrs: relay.address, logger: quiet });
  const task = app.task('counted', { queue: 'counted', retries: 2, lease: '5m' }, () => {
    throw new RetryAfter(1, { counts: true });
  });
  work(t, app);
  assert.equal((await failure(await task.submit())).attempt, 3);
  // An older node rejects the unknown key.
  const delays = relay.calls.filter(({ body }) => body.includes('"retry_after_ms"'));
  assert.deepEqual(new Set(delays.map(({ body }) => body.includes('"counts"'))), new Set([false]));
});

test('an old node fails a wait and a signal with advice', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const unknownPath = JSON.stringify({ code: 'NOT_FOUND', message: 'unknown path' });
  relay.response = ({ verb }) => (/^(wait-for|send)$/.test(verb) ? [404, unknownPath] : undefined);
  const app = new App({ addrs: relay.address, logger: quiet });
  const task = app.task('nap', { queue: 'nap', lease: '5m' }, (_: void, job) => job.sleep('a', 1));
  work(t, app);
  const job = await task.submit();
  assert.match((await failure(job)).error ?? '', /waits need cluster level 11/);
  await assert.rejects(job.send('a'), { code: 'FAILED_PRECONDITION', message: /level 11/ });
});

test('an old node rejects `signal` and `key` with advice', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  relay.reshape = (body) => body.replaceAll('"extended_reports"', '"unknown"');
  relay.rejection = ({ body }) => (/"(signal|key)"/.test(body) ? 'unknown field' : undefined);
  const app = new App({ addrs: relay.address, logger: quiet });
  const task = app.task('round', { queue: 'round', lease: '5m' }, (_: void, job) => (
    job.waitFor('a', { signal: 's', timeout: 0 })
  ));
  work(t, app);
  const job = await task.submit();
  assert.match((await failure(job)).error ?? '', /^RaftqError.*need cluster level 12/);
  await assert.rejects(job.send('s', 1, { key: 'k' }), /needs cluster level 12/);
  await job.send('s', 1);
});

test("a job's info has an owner only if the node reports one", async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const job = await new App({ addrs: relay.address }).declare('any', { queue: 'owned' }).submit();
  assert.ok(!('owner' in (await job.info())));
  relay.reshape = (body) => JSON.stringify({ ...(JSON.parse(body) as object), owner: 'ada' });
  assert.equal((await job.info()).owner, 'ada');
});
