// A worker starts only if the rules and crons that it declares have been applied.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';

import { App, type CronOptions, type QueueRules, type WorkOptions } from 'raftq';

import { startRelay } from './relay.mjs';
import { CLI, Cluster, Process, directory, path, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
const [node = ''] = cluster.addrs;
const token = await cluster.cli('token', 'add', 'worker', '--role', 'worker');
const yearly = { schedule: '@yearly' };
const UNAPPLIED = { code: 'FAILED_PRECONDITION', message: /never been applied/ };

/** One release of an app. Its cron has the name of its queue. */
function release(queue: string, rules: QueueRules, cron?: CronOptions, addrs = node) {
  const warnings: string[] = [];
  const logger = { ...quiet, warn: (message: string) => warnings.push(message) };
  const app = new App({ name: queue, addrs, logger });
  const task = app.task('task', { queue }, () => 'done');
  app.queue(queue, rules);
  if (cron) app.cron(queue, { queue, ...cron }, () => null);
  /** Stops the worker once it has registered. */
  const start = (options?: WorkOptions) => {
    const stopping = new AbortController();
    const onState = (state: string) => state === 'ready' && stopping.abort();
    return app.work({ token, handleSignals: false, signal: stopping.signal, onState, ...options });
  };
  const changes = () => warnings.filter((it) => it.includes('changed these declarations'));
  return { app, task, start, warnings, changes };
}

async function read(route: string): Promise<Record<string, unknown>> {
  return JSON.parse(await cluster.get(route)) as Record<string, unknown>;
}

const DECLARATIONS: Record<string, [QueueRules, CronOptions?]> = {
  'limit': [{ limit: 2 }],
  'rate': [{ rate: '5/s' }],
  'group-limit': [{ limitPerGroup: 1 }],
  'ordered': [{ limitPerGroup: 1, ordered: true }],
  'group-rate': [{ ratePerGroup: '1/m' }],
  'cron': [{}, { schedule: '0  6 1 jan *', tz: 'Europe/Berlin', missed: 'all' }],
};

for (const [queue, [rules, cron]] of Object.entries(DECLARATIONS)) {
  test(`a worker registers only after apply (${queue})`, async (t) => {
    const relay = await startRelay(t, node);
    const { app, task, start, changes } = release(queue, rules, cron, relay.address);
    const job = await task.submit();
    await app.apply({ dryRun: true });
    const message = new RegExp(`been applied:\n  queue ${queue}\\b.*\n.*call app\\.apply\\(\\)`);
    await assert.rejects(start(), { ...UNAPPLIED, message });
    assert.ok(relay.calls.every(({ verb }) => verb !== 'register'));
    await app.apply();
    work(t, app, { token });
    assert.deepEqual([await job.result(), changes()], ['done', []]);
  });
}

test('a changed declaration needs another apply, after which the old release starts', async () => {
  const old = release('deploy', { limit: 4 }, yearly);
  await old.app.apply();
  await assert.rejects(release('deploy', { limit: 4 }, { schedule: '@daily' }).start(), UNAPPLIED);
  const current = release('deploy', { limit: 1 });
  await assert.rejects(current.start(), /limit 1 \(the cluster has limit 4\)/);
  await current.app.apply();
  await Promise.all([current.start(), old.start()]);
  assert.deepEqual([current.changes().length, old.changes().length], [0, 1]);
  assert.match(old.changes().join(), /limit 4 \(the cluster has limit 1\).*cron deploy/);
  assert.equal((await read('queues/deploy')).limit, 1);
  assert.equal((await read('crons/deploy')).code, 'NOT_FOUND');
});

test("an operator's override holds, also if apply found the rule installed", async () => {
  const { app, start, changes } = release('override', { limit: 2 });
  await app.queue('override').update({ limit: 2 });
  await start();
  await app.apply();
  for (const limit of [9, null]) {
    await app.queue('override').update({ limit });
    await start();
    assert.equal((await read('queues/override')).limit ?? null, limit);
  }
  assert.equal(changes().length, 2);
});

test('a worker checks each of its own queues, and no other', async (t) => {
  const relay = await startRelay(t, node);
  const retain = { count: 3 };
  const { app, start } = release('plain', { limit: null, retain }, undefined, relay.address);
  app.declare('foreign', { queue: 'foreign', limit: 1 });
  app.task('second', { queue: 'second', rate: '1/s' }, () => null);
  app.cron('third', { queue: 'third', ...yearly }, () => null);
  await start({ queues: ['plain'] });
  assert.ok(relay.calls.every(({ url }) => !url.includes('declarations')));
  await assert.rejects(start(), /applied:\n +queue second.*\n +queue third.*\nIf this release/);
});

test("a worker needs only its own token, which must allow the worker's queues", async () => {
  const newToken = (role: string, queue: string) =>
    cluster.cli('token', 'add', `${role}-${queue}`, '--role', role, '--queue', queue);
  const app = new App({ addrs: node, token: await newToken('submitter', 'own'), logger: quiet });
  app.task('task', { queue: 'own', limit: 1 }, () => null);
  const start = (own: string) => app.work({ token: own, handleSignals: false });
  await assert.rejects(start(await newToken('worker', 'own')), UNAPPLIED);
  await assert.rejects(start(await newToken('worker', 'other')), { code: 'PERMISSION_DENIED' });
});

test('a worker waits for the check, and can be stopped meanwhile', async (t) => {
  const relay = await startRelay(t, node);
  const down = JSON.stringify({ code: 'UNAVAILABLE', message: 'no leader' });
  relay.response = ({ url }) => (url.endsWith('/check') ? [503, down] : undefined);
  const newRelease = () => release('outage', { limit: 1 }, undefined, relay.address);
  const [stopped, waiting] = [newRelease(), newRelease()];
  const stop = work(t, stopped.app);
  const exit = assert.rejects(waiting.start(), UNAPPLIED);
  await until('the warnings', () => stopped.warnings.length > 0 && waiting.warnings.length > 0);
  assert.match(waiting.warnings.join(), /will keep trying/);
  await stop();
  delete relay.response;
  await exit;
  assert.ok(relay.calls.every(({ verb }) => verb !== 'register'));
});

test('the command exits with code 1, and prints how to apply its module', async () => {
  writeFileSync(join(directory, 'my tasks.cjs'), `
    const { App } = require(${JSON.stringify(path('../../dist/index.js'))});
    exports.app = new App();
    exports.app.task('task', { queue: 'command', limit: 1 }, () => null);
    if (require.main === module) exports.app.work();
  `);
  const run = (...args: string[]) => Process.node(args, cluster.env, directory);
  const [command, program] = [run(CLI, 'worker', 'my tasks.cjs'), run('my tasks.cjs')];
  assert.deepEqual([await command.exited, await program.exited], [1, 1]);
  assert.match(command.output, /limit 1.*\n.*run `npx raftq-node apply 'my tasks\.cjs'`/);
  assert.match(program.output, /limit 1.*\n.*call app\.apply\(\)/);
});

test('a worker with a declaration does not register at a node that cannot check it', async (t) => {
  const relay = await startRelay(t, node);
  const unknown = JSON.stringify({ code: 'NOT_FOUND', message: 'unknown path' });
  relay.response = ({ url }) => (url.includes('/declarations') ? [404, unknown] : undefined);
  const { start } = release('old-node', { limit: 1 }, undefined, relay.address);
  await assert.rejects(start(), /upgrade the nodes first/);
});

test('apply warns once if the cluster is too old to record, and otherwise fails', async (t) => {
  const relay = await startRelay(t, node);
  const { app, start, warnings } = release('unrecorded', { limit: 1 }, undefined, relay.address);
  app.queue('unrecorded-too', { limit: 1 });
  const reject = (code: string, message: string) => {
    const body = JSON.stringify({ code, message });
    relay.response = ({ url }) => (url.endsWith('/declarations') ? [400, body] : undefined);
    return app.apply();
  };
  await reject('NOT_FOUND', 'unknown path');
  await reject('FAILED_PRECONDITION', 'this request needs level 14');
  assert.deepEqual(warnings.map((it) => it.includes('run `apply` again')), [true, true]);
  await assert.rejects(reject('PERMISSION_DENIED', 'revoked'), /cannot record.*revoked/);
  await start();
});

test('a new cron runs a missed slot once, and a stored `skip` stays', async () => {
  const missed = async (cron: CronOptions) => {
    const { app, start } = release('missed', {}, cron);
    await app.apply();
    await start();
    return (await read('crons/missed')).missed;
  };
  assert.equal(await missed(yearly), 'once');
  assert.equal(await missed({ ...yearly, missed: 'all' }), 'all');
  assert.equal(await missed(yearly), 'once');
  assert.equal(await missed({ ...yearly, missed: 'skip' }), 'skip');
  assert.equal(await missed({ schedule: '@monthly' }), 'skip');

  await release('scheduled', {}).task.schedule('scheduled', undefined, yearly);
  assert.equal((await read('crons/scheduled')).missed, 'once');
});
