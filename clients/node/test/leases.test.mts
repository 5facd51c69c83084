// What happens to attempts when their worker loses contact with the cluster.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { closeSync, openSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { type TestContext, after, describe, test } from 'node:test';

import { type Aborted, App, type Job, type JobOptions, type WorkOptions } from 'raftq';

import { failure } from './behaviour.mjs';
import { declare } from './faulty-app.mjs';
import { type Call, type Relay, startRelay } from './relay.mjs';
import {
  Cluster, Process, directory, latch, path, quiet, stopAll, until, work,
} from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
const [node = ''] = cluster.addrs;
Object.assign(process.env, cluster.env);

const logged = (job: Job, text: string) =>
  until(`the log of ${job.id}`, async () => (await job.info()).logs.includes(text));
const spawnWorker = (name: string, env: NodeJS.ProcessEnv = {}) =>
  Process.node([path('faulty-app.mjs')], { QUEUE: name, WORKER: name, ...env });

type Registration = Partial<Record<'incarnation' | 'process' | 'gave_up' | 'kept', unknown>>;
const registrations = ({ calls }: Relay) => calls.filter(({ verb }) => verb === 'register')
  .map(({ body }) => JSON.parse(body) as Registration);

/** Sends a registration directly to the node. */
async function register(name: string, body: object): Promise<number> {
  const headers = { 'content-type': 'application/json' };
  const request = { method: 'POST', headers, body: JSON.stringify(body) };
  return (await fetch(`http://${node}/api/v1/workers/${name}:register`, request)).status;
}

/** A cluster that grants no leases ignores `process` and `kept`. */
function withoutLeases({ body }: Call): string {
  return JSON.stringify({ ...JSON.parse(body) as object, process: undefined, kept: undefined });
}

/** Starts a worker behind a relay. Its task runs until `finish` opens or, unless deaf, an abort. */
async function setUp(t: TestContext, name: string, workOptions: WorkOptions = {}) {
  const relay = await startRelay(t, node);
  const messages: string[] = [];
  const note = (message: string) => messages.push(message);
  const served = new App({ addrs: relay.address, logger: { info: note, warn: note } });
  const finish = latch();
  const starts: string[] = [];
  const aborts = new Map<string, Aborted>();
  served.task('wait', { queue: name }, async (isDeaf: boolean, job) => {
    starts.push(job.id);
    job.log('started');
    const aborted = once(job.signal, 'abort').then(() => {
      aborts.set(job.id, job.signal.reason as Aborted);
      job.log('aborted');
    });
    await Promise.race(isDeaf ? [finish.opened] : [finish.opened, aborted]);
    return job.attempt;
  });
  const task = new App().task('wait', { queue: name }, (isDeaf: boolean) => Number(isDeaf));
  t.after(finish.open);
  const start = async (options: JobOptions, isDeaf = false) => {
    const job = await task.submit(isDeaf, options);
    await until('the start', () => starts.includes(job.id));
    return job;
  };
  const said = (text: string) => until(text, () => messages.some((it) => it.includes(text)));
  const stop = work(t, served, { name, ...workOptions });
  return { relay, task, start, starts, aborts, finish: finish.open, said, stop };
}

void describe('without contact', { concurrency: 4 }, () => {
  test('a leased attempt continues, and an ordinary one is stopped', async (t) => {
    const { relay, start, starts, aborts, finish } = await setUp(t, 'mixed');
    const leased = await start({ lease: '5m', atMostOnce: true });
    const ordinary = await start({ lease: '3s' });
    relay.isCut = true;
    await cluster.lost('mixed');
    assert.equal((await leased.info()).status, 'running');
    assert.equal((await until('the abort', () => aborts.get(ordinary.id))).why, 'lost');
    relay.isCut = false;
    await until('the second start', () => starts.length === 3);
    finish();
    assert.equal(await leased.result(), 1);
    await ordinary.result();
    assert.deepEqual(starts, [leased.id, ordinary.id, ordinary.id]);
  });

  test('a result is delivered when contact returns, also by a stopping worker', async (t) => {
    const { relay, start, finish, said, stop } = await setUp(t, 'result', { grace: '5m' });
    const job = await start({ lease: '5m', atMostOnce: true });
    relay.isCut = true;
    const stopped = stop();
    await said('is stopping');
    finish();
    await cluster.lost('result');
    relay.isCut = false;
    await stopped;
    assert.equal(await job.result(), 1);
  });

  test('an attempt stops before its lease ends, and reports its log', async (t) => {
    const { relay, start, starts, aborts } = await setUp(t, 'expiry');
    const job = await start({ lease: '8s', atMostOnce: true });
    relay.isCut = true;
    assert.match((await failure(job)).error ?? '', /outcome unknown/);
    assert.equal(aborts.get(job.id)?.message, 'its lease of 8s expired');
    relay.isCut = false;
    await logged(job, 'started\naborted');
    assert.equal(starts.length, 1);
  });

  test('a cancellation arrives with the next registration', async (t) => {
    const { relay, start, aborts } = await setUp(t, 'cancel');
    const job = await start({ lease: '5m' });
    relay.isCut = true;
    await cluster.lost('cancel');
    await job.cancel();
    relay.isCut = false;
    await logged(job, 'started\naborted');
    assert.equal(aborts.get(job.id)?.why, 'cancelled');
  });

  test('a job does not start beside its own stuck handler', async (t) => {
    const { relay, start, starts, finish, said } = await setUp(t, 'overlap');
    const job = await start({ lease: '3s', killAfter: 0 }, true);
    relay.isCut = true;
    await cluster.lost('overlap');
    relay.isCut = false;
    await said('its worker still runs an earlier attempt');
    assert.equal(starts.length, 1);
    finish();
    assert.equal(await job.result(), 2);
  });

  test('a leased attempt survives a freeze', async () => {
    const worker = spawnWorker('freeze');
    const file = join(directory, 'freeze');
    const job = await declare('freeze').healthy.submit(file, { lease: '5m', atMostOnce: true });
    await worker.printed('started');
    worker.signal('SIGSTOP');
    await cluster.lost('freeze');
    worker.signal('SIGCONT');
    await until('the registration', () => worker.output.split('is ready').length > 2);
    writeFileSync(file, '');
    assert.equal(await job.result(), 1);
    assert.equal(await worker.stop(), 0);
  });

  test('a leased attempt survives a restart of the nodes and a token change', async () => {
    const own = await Cluster.start(1, { tls: true });
    const newToken = (name: string) => own.cli('token', 'add', name, '--role', 'worker');
    const [old, tokenFile] = [await newToken('old'), join(directory, 'token')];
    writeFileSync(tokenFile, old, { mode: 0o600 });
    const worker = spawnWorker('token', { ...own.env, RAFTQ_TOKEN_FILE: tokenFile });
    const registered = (count: number) =>
      until('a registration', () => worker.output.split('is ready').length > count);
    const file = join(directory, 'token-changed');
    const id = await own.cli(
      'submit', '--queue=token', '--meta=task=healthy', '--lease=5m', '--at-most-once',
      '--payload', JSON.stringify(file),
    );
    await worker.printed('started');

    own.nodes[0]?.signal('SIGSTOP');
    await worker.printed('cannot register');
    await own.nodes[0]?.stop('SIGKILL');
    own.startNode(0);
    await registered(2);

    writeFileSync(tokenFile, await newToken('new'));
    await own.cli('token', 'revoke', old.slice(3, 11));
    await registered(3);
    writeFileSync(file, '');
    await own.cli('wait', id);
    assert.equal(await own.cli('result', id), '1');
    assert.equal(await worker.stop(), 0);
  });

  test('a failover does not wait for a busy thread pool', async (t) => {
    const relays = [await startRelay(t, node), await startRelay(t, node)] as const;
    const addrs = relays.map(({ port }) => `localhost:${port}`).join();
    const fifo = join(directory, 'fifo');
    execFileSync('mkfifo', [fifo]);
    const worker = spawnWorker('pool', { RAFTQ_ADDRS: addrs });
    const job = await declare('pool').occupy.submit(fifo);
    await worker.printed('started');
    await relays[0].close();
    relays[1].calls.length = 0;
    await until('a heartbeat', () => relays[1].calls.some(({ verb }) => verb === 'heartbeat'));
    const writer = openSync(fifo, 'r+');
    t.after(() => closeSync(writer));
    await job.result();
    assert.equal(await worker.stop(), 0);
  });
});

void describe('a registration', { concurrency: 4 }, () => {
  test('without leases is retried, and starts no job', async (t) => {
    const { relay, task, starts, finish, said } = await setUp(t, 'unleased');
    relay.rewrite = (call) => (call.verb === 'register' ? withoutLeases(call) : call.body);
    const job = await task.submit(false, { lease: '5m' });
    await said('will keep trying: the cluster grants no leases');
    await until('two retries', () => registrations(relay).length >= 3);
    assert.deepEqual(starts, []);
    delete relay.rewrite;
    finish();
    await job.result();
    assert.deepEqual(starts, [job.id]);
  });

  test('is retried with its incarnation, and has no effect if it arrives late', async (t) => {
    const { relay, start, aborts, finish } = await setUp(t, 'late');
    relay.isUnanswered = ({ verb }) => verb === 'register' && registrations(relay).length === 1;
    const job = await start({ lease: '5m', atMostOnce: true });
    const [first = {}, retry] = registrations(relay);
    assert.deepEqual(retry, first);
    relay.isCut = true;
    await cluster.lost('late');
    relay.isCut = false;
    await until('the adoption', async () => /^late .*\blive\b/m.test(await cluster.cli('workers')));
    assert.equal(await register('late', first), 409);
    finish();
    assert.equal(await job.result(), 1);
    assert.equal(aborts.size, 0);
  });

  test('exceeds the incarnation of an earlier process whose clock was ahead', async (t) => {
    const incarnation = String(BigInt(Date.now() + 3_600_000) << 20n);
    assert.equal(await register('behind', { queues: ['other'], incarnation }), 200);
    const { start, finish } = await setUp(t, 'behind');
    const job = await start({});
    finish();
    assert.equal(await job.result(), 1);
  });

  test('does not take the name back after an outage', async (t) => {
    const relay = await startRelay(t, node);
    const older = spawnWorker('displaced', { RAFTQ_ADDRS: relay.address });
    await older.printed('is ready');
    relay.isCut = true;
    await older.printed('lost contact');
    const newer = spawnWorker('displaced');
    await newer.printed('is ready');
    relay.isCut = false;
    await older.printed('also named displaced');
    assert.equal(await newer.stop(), 0);
  });
});

void describe('with contact', { concurrency: 4 }, () => {
  test('a forced shutdown fails an at-most-once job, and keeps every log', async (t) => {
    const { start, stop } = await setUp(t, 'shutdown', { grace: 0 });
    const [once, other] = [await start({ atMostOnce: true, lease: '5m' }), await start({})];
    await stop();
    const { error, logs } = await failure(once);
    assert.match(error ?? '', /outcome unknown/);
    assert.equal(logs, 'started\naborted\n');
    assert.equal((await other.info()).status, 'pending');
    await logged(other, 'started\naborted');
  });

  test('an at-most-once job that never started is requeued', async (t) => {
    const { relay, said, stop } = await setUp(t, 'unstarted', { grace: 0 });
    const app = new App({ logger: quiet });
    const task = app.task('new', { queue: 'unstarted', atMostOnce: true, lease: '5m' }, () => 7);
    const job = await task.submit();
    await said('unknown task "new"');
    await until('the report', () => relay.calls.some(({ body }) => body.includes('"unstarted":')));
    await stop();
    work(t, app);
    assert.equal(await job.result(), 7);
  });

  test('a worker stops with an error if it only waits for a stuck handler', async () => {
    const app = new App({ logger: quiet });
    const options = { queue: 'stalled', timeout: 10, killAfter: 0, retries: 1, backoff: 1 };
    await app.task('deaf', options, () => latch().opened).submit();
    const working = app.work({ stuckTimeout: 0, handleSignals: false });
    await assert.rejects(working, { code: 'HANDLERS_STUCK' });
  });

  test('a cron passes on its lease and atMostOnce', async () => {
    const app = new App();
    app.cron('nightly', { schedule: '@yearly', lease: '10m', atMostOnce: true }, () => 1);
    await app.apply();
    const listed = await cluster.cli('cron', 'list', '--json');
    assert.match(listed, /"lease_ms": ?600000/);
    assert.match(listed, /"at_most_once": ?true/);
  });
});
