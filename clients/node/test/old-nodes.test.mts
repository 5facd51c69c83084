// The package fails clearly behind a relay that responds like a node of an earlier release.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { App, Final } from 'raftq';

import { failure } from './behaviour.mjs';
import { startRelay } from './relay.mjs';
import { Cluster, quiet, stopAll, until, work } from './support.mjs';
import { newFixture } from './wait-fixture.mjs';
import { World } from './world.mjs';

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

test('below level 14, a job goes on without saving a failure, and says so once', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const warnings: string[] = [];
  const logger = { ...quiet, warn: (line: string) => warnings.push(line) };
  const { app, submit } = newFixture(new App({ addrs: relay.address, logger }), 'level');
  work(t, app);
  const refusal = (code: string, message: string) => JSON.stringify({ code, message });
  const responses: ([number, string] | undefined)[] = [
    [404, UNKNOWN_PATH],
    [400, refusal('FAILED_PRECONDITION', 'needs level 14')],
    undefined,
  ];
  for (const response of responses) {
    relay.response = ({ verb }) => (verb.endsWith('-failure') ? response : undefined);
    const world = new World({ store: 1 });
    const job = await submit((it) => world.step(it, 'store').catch(async (error: unknown) => {
      await world.step(it, 'alert');
      throw error;
    }), { retries: 1, backoff: 0, lease: '5m' });
    await (response ? job.result() : failure(job));
    assert.equal(world.effects, response ? 'store! alert store' : 'store! alert');
  }
  relay.response = ({ verb }) => (verb.endsWith('-failure') ? responses[1] : undefined);
  const parallel = new World({ a: 1 });
  await (await submit(async (it) => {
    await Promise.allSettled([parallel.step(it, 'a'), parallel.step(it, 'b')]);
    await parallel.step(it, 'c');
  }, { retries: 1, backoff: 0, lease: '5m' })).result();
  assert.equal(parallel.effects, 'a! b c');
  delete relay.response;
  assert.equal(warnings.filter((line) => line.includes('below level 14')).length, 1);

  relay.rejection = ({ verb }) => (verb === 'save-failure' ? 'too many failures' : undefined);
  const world = new World({ card: 1 });
  const job = await submit(async (it) => {
    for (const name of ['card', 'invoice', 'ship']) await world.step(it, name).catch(() => null);
  }, { retries: 1, lease: '5m' });
  const { error } = await failure(job);
  assert.deepEqual([error, world.effects], ['Final: too many failures', 'card!']);
});

test('steps that succeed, and a timeout that they follow, need no further request', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const { app, submit } = newFixture(new App({ addrs: relay.address, logger: quiet }), 'requests');
  work(t, app);
  const job = await submit(async (it) => {
    await it.step('a', () => 1);
    await it.waitFor('b', { timeout: 0 }).catch(() => it.step('c', () => 1));
    await (await it.cursor('d', 0)).save(1);
    throw new Final('after a save');
  }, { lease: '5m' });
  await failure(job);
  const verbs = relay.calls.filter(({ url }) => url.includes(`${job.id}:`)).map(({ verb }) => verb);
  assert.deepEqual(verbs, ['save-step', 'wait-for', 'save-step', 'save-cursor']);
});
