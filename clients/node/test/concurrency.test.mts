// Many calls at once: merged submits, shared waits, and jobs that arrive with a report.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer } from 'node:net';
import { type TestContext, after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { App, type AppOptions, RaftqError, ResultTimeout } from 'raftq';

import { type Relay, startRelay } from './relay.mjs';
import { Cluster, quiet, serve, stopAll, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
const [node = ''] = cluster.addrs;

const range = (length: number) => Array.from({ length }, (_, index) => index);
const calls = (relay: Relay, verb: string) => relay.calls.filter((call) => call.verb === verb);
const codeOf = (it: unknown) => (it instanceof RaftqError ? it.code : it);

/** Stops the clock during `start`, so that a stall of the host cannot separate its submits. */
function atOnce<T>(t: TestContext, start: () => T): T {
  const now = performance.now();
  const { mock } = t.mock.method(performance, 'now', () => now);
  const started = start();
  mock.restore();
  return started;
}

async function setUp(t: TestContext, queue: string, options: AppOptions = {}) {
  const relay = await startRelay(t, node);
  const app = new App({ addrs: relay.address, logger: quiet, requestTimeout: '50s', ...options });
  return { relay, app, echo: app.task('echo', { queue }, (n: number) => n) };
}

test('merged submits keep their own outcomes', async (t) => {
  const { relay, app, echo } = await setUp(t, 'merged');
  const id = randomUUID();
  await echo.submit(0, { id });
  await cluster.cli('queue', 'drain', 'closed');
  const closed = app.declare('closed', { queue: 'closed' });
  relay.calls.length = 0;
  const outcomes = await Promise.all(atOnce(t, () => [
    echo.submit(1), echo.submit(0, { id }), echo.submit(2, { id }), closed.submit(),
    echo.submit(3, { unique: 'key' }), echo.submit(4, { unique: 'key' }),
  ]).map((submit) => submit.then((job) => job.created, codeOf)));
  assert.deepEqual(outcomes, [true, false, 'ALREADY_EXISTS', 'FAILED_PRECONDITION', true, false]);
  assert.equal(new Set(calls(relay, 'batch').map(({ body }) => body)).size, 1);
});

test('a job that fails a whole request does not fail the submits beside it', async (t) => {
  const { relay, app, echo } = await setUp(t, 'split');
  relay.rejection = ({ body }) => (body.includes('"payload":"5"') ? 'not this one' : undefined);
  const outcomes = await Promise.allSettled(range(9).map((n) => echo.submit(n)));
  const rejected = range(9).filter((n) => outcomes[n]?.status === 'rejected');
  assert.deepEqual(rejected, [5]);
  assert.equal((await app.queue('split').counts()).pending, 8);
});

test('a merged submit is retried if its job is rejected temporarily', async (t) => {
  const { relay, app, echo } = await setUp(t, 'again');
  const full = { code: 'RESOURCE_EXHAUSTED', error: 'full' };
  const response = JSON.stringify({ jobs: [full, full] });
  relay.response = () => (relay.calls.length === 1 ? [200, response] : undefined);
  await Promise.all(atOnce(t, () => [echo.submit(1), echo.submit(2)]));
  assert.equal((await app.queue('again').counts()).pending, 2);
});

test('a rejection after a lost response has an unknown outcome', async (t) => {
  const { relay, echo } = await setUp(t, 'lost');
  const draining = { code: 'FAILED_PRECONDITION', error: 'draining' };
  const response = JSON.stringify({ jobs: [draining, draining] });
  relay.response = () => (relay.calls.length === 1 ? [502, ''] : [200, response]);
  const expected = { code: 'FAILED_PRECONDITION', unknown: true };
  await Promise.all(atOnce(t, () => [1, 2].map((n) => assert.rejects(echo.submit(n), expected))));
});

test('the timeout of a queued submit counts from its call', async (t) => {
  const silent = await serve(() => undefined);
  t.after(silent.close);
  const echo = new App({ addrs: silent.address, requestTimeout: 300 }).declare<number>('echo');
  const submits = atOnce(t, () => range(5000).map((n) => echo.submit(n)));
  const outcomes = await Promise.allSettled(submits);
  const errors = outcomes.map((it) => (it.status === 'rejected' ? it.reason as RaftqError : null));
  assert.ok(errors.every((error) => error instanceof RaftqError && error.jobIds.length === 1));
  // The jobs need five requests, of which four can be in flight.
  assert.match(errors.at(-1)?.message ?? '', /waited 300 ms behind others/);
  assert.equal(errors.at(-1)?.unknown, false);
});

test('waiters share requests, and a new one does not queue behind them', async (t) => {
  const { relay, app, echo } = await setUp(t, 'waits');
  const count = 1100;
  const slow = await echo.map(range(count), { delay: '1d' }).submit();
  const results = Promise.all(slow.map((job) => job.result()));
  const [first] = slow;
  assert.ok(first);
  const timeouts = range(70).map(() => first.result({ timeout: 1 }));
  const missing = range(2).map(() => app.job(randomUUID()).result().catch(codeOf));
  await Promise.all(timeouts.map((result) => assert.rejects(result, ResultTimeout)));
  assert.deepEqual(await Promise.all(missing), ['NOT_FOUND', 'NOT_FOUND']);

  work(t, app);
  const quick = await echo.submit(7);
  const before = relay.calls.length;
  assert.equal(await quick.result(), 7);
  assert.ok(relay.calls.slice(before).some(({ url }) => url.includes(`${quick.id}?wait=1000ms`)));

  await cluster.cli('run-now', ...slow.map((job) => job.id));
  assert.deepEqual(await results, range(count));
  const reads = relay.calls.filter(({ url }) => url.includes('?wait='));
  assert.ok(reads.length < 200, `${reads.length} jobs were read singly`);
});

test('shared waits deliver results that exceed one response', async (t) => {
  const app = new App({ addrs: node, logger: quiet });
  const text = app.task('text', { queue: 'large' }, (n: number) => 'x'.repeat(n));
  const lengths = range(70).map((n) => (n < 5 ? 1_000_000 : n));
  const jobs = await text.map(lengths).submit();
  work(t, app);
  for (const job of jobs) await job.result();
  const results = await Promise.all(jobs.map((job) => job.result()));
  assert.deepEqual(results.map((result) => result.length), lengths);
});

test('a full worker gets its next jobs with its reports', async (t) => {
  const queue = 'refill';
  const { relay, app } = await setUp(t, queue);
  const fences: bigint[] = [];
  const task = app.task('note', { queue }, (_: number, job) => fences.push(job.fence));
  const jobs = await task.map(range(300)).submit();
  work(t, app, { slots: 3 });
  await Promise.all(jobs.map((job) => job.result()));
  assert.equal(new Set(fences).size, fences.length, 'an attempt ran twice');
  const [reports, reserves] = [calls(relay, 'report'), calls(relay, 'reserve')];
  assert.ok(reserves.length < reports.length / 2, `${reserves.length} reserve requests`);
});

test('reports on a direct connection survive split, cut and malformed responses', async (t) => {
  const faults = ['split', 'cut', 'malformed'];
  const proxy = createServer((client) => {
    const upstream = connect(Number(node.split(':')[1]), '127.0.0.1');
    for (const socket of [client, upstream]) {
      socket.on('error', () => undefined).on('close', () => [client.end(), upstream.end()]);
    }
    let isDirect = false;
    // `node:http` writes the header's name with a capital letter.
    client.on('data', (chunk) => (isDirect ||= chunk.includes('\r\nhost: '))).pipe(upstream);
    let sent = Promise.resolve();
    upstream.on('data', (chunk) => void (sent = sent.then(async () => {
      const fault = isDirect ? faults.shift() : undefined;
      if (fault === 'malformed') return void client.write('HTTP/1.1 200 OK\r\n\r\n');
      if (fault === 'cut') return void client.end(chunk.subarray(0, -5));
      if (!fault) return void client.write(chunk);
      for (const part of [chunk.subarray(0, 20), chunk.subarray(20, -5), chunk.subarray(-5)]) {
        client.write(part);
        await sleep(10);
      }
    })));
  }).listen(0, '127.0.0.1');
  await once(proxy, 'listening');
  const { port } = proxy.address() as AddressInfo;
  const app = new App({ addrs: `127.0.0.1:${port}`, logger: quiet });
  app.task('echo', { queue: 'direct' }, (text: string) => text);
  work(t, app, { slots: 1 });
  t.after(() => proxy.close());
  const echo = new App({ addrs: node }).declare<string, string>('echo', { queue: 'direct' });
  const texts = range(40).map((n) => `é${n}`);
  const jobs = await echo.map(texts).submit();
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), texts);
  assert.deepEqual(faults, []);
});

test('20,000 concurrent submits need few requests', async (t) => {
  const { relay, app, echo } = await setUp(t, 'flood');
  const jobs = await Promise.all(range(20_000).map((n) => echo.submit(n)));
  assert.ok(jobs.every((job) => job.created));
  assert.ok(relay.calls.length < 1000, `${relay.calls.length} requests`);
  assert.equal((await app.queue('flood').counts()).pending, 20_000);
});
