// The package fails clearly behind a relay that responds like a node of an earlier release.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { App } from 'raftq';

import { failure } from './behaviour.mjs';
import { startRelay } from './relay.mjs';
import { Cluster, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });

const UNKNOWN_PATH = JSON.stringify({ code: 'NOT_FOUND', message: 'unknown path' });
const TOO_OLD = { code: 'FAILED_PRECONDITION', message: /older than raftq 0\.8\.0.*upgrade/i };

test('a missing route is not taken for a missing job, queue or cron', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const app = new App({ addrs: relay.address, logger: quiet });
  const job = app.job((await app.declare('echo').submit()).id);
  relay.response = () => [404, UNKNOWN_PATH];
  await assert.rejects(job.cancelWorkflow(), TOO_OLD);
  await assert.rejects(job.send('a'), TOO_OLD);
  await assert.rejects(job.result(), TOO_OLD);
  await assert.rejects(app.queue('tasks').counts(), TOO_OLD);
});

test('a submit is not repeated without the option that a node rejects', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  relay.rejection = ({ body }) => (body.includes('at-most-once') ? 'unknown field `a`' : undefined);
  const app = new App({ addrs: relay.address, logger: quiet });
  await assert.rejects(app.declare('once', { queue: 'once', atMostOnce: true }).submit(), TOO_OLD);
  assert.equal((await app.queue('once').counts()).pending, 0);
});

test('a missing route fails a step', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  relay.response = ({ verb }) => (verb === 'save-step' ? [404, UNKNOWN_PATH] : undefined);
  const app = new App({ addrs: relay.address, logger: quiet });
  const options = { queue: 'step', lease: '5m' };
  const task = app.task('step', options, (_: void, job) => job.step('a', () => 1));
  work(t, app);
  assert.match((await failure(await task.submit())).error ?? '', TOO_OLD.message);
});

test('a worker does not register at an old node', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  relay.response = () => [200, '{"level":12,"level_max":12}'];
  const app = new App({ addrs: relay.address, logger: quiet });
  app.task('old', { queue: 'old' }, () => 1);
  await assert.rejects(app.work({ handleSignals: false }), TOO_OLD);
  assert.deepEqual(relay.calls.map(({ url }) => url), ['/api/v1/cluster']);
});

test("a worker waits until the cluster's level has risen", async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  relay.response = ({ url }) => (
    url.endsWith('/cluster') ? [200, '{"level":12,"level_max":13}'] : undefined
  );
  const warnings: string[] = [];
  const logger = { ...quiet, warn: (message: string) => warnings.push(message) };
  const app = new App({ addrs: relay.address, logger });
  const job = await app.task('rising', { queue: 'rising', lease: '5m' }, () => 7).submit();
  work(t, app);
  await until('two retries', () => relay.calls.length > 3 && warnings.length > 0);
  assert.match(warnings[0] ?? '', /keep trying: the cluster has level 12/);
  assert.ok(relay.calls.every(({ verb }) => verb !== 'register'));
  delete relay.response;
  assert.equal(await job.result(), 7);
});

test("a job's info has an owner only if the node reports one", async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const job = await new App({ addrs: relay.address }).declare('any', { queue: 'owned' }).submit();
  assert.ok(!('owner' in (await job.info())));
  relay.reshape = (body) => JSON.stringify({ ...(JSON.parse(body) as object), owner: 'ada' });
  assert.equal((await job.info()).owner, 'ada');
});
