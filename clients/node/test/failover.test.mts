// How requests move between nodes. Mock nodes produce the failures.

import assert from 'node:assert/strict';
import type { ServerResponse } from 'node:http';
import { text } from 'node:stream/consumers';
import { type TestContext, test } from 'node:test';

import { App, type AppOptions, RaftqError, ResultTimeout } from 'raftq';

import { serve, until } from './support.mjs';

type Behaviour = (response: ServerResponse, url: string, body: string) => unknown;

const reject = (status: number, code: string): Behaviour => (response) =>
  response.writeHead(status).end(JSON.stringify({ code, message: 'no', unknown: false }));
const drop: Behaviour = (response) => response.destroy();
const exists: Behaviour = (response, url) =>
  response.end(JSON.stringify({ id: url.slice(-32), created: false }));

async function setUp(t: TestContext, behaviours: Behaviour[], options: AppOptions = {}) {
  const requests: { url: string; body: string }[] = [];
  const nodes = await Promise.all(behaviours.map((behave) => serve((request, response) => {
    void text(request).then((body) => {
      const { url = '' } = request;
      requests.push({ url, body });
      behave(response, url, body);
    });
  })));
  for (const node of nodes) t.after(node.close);
  const app = new App({ addrs: nodes.map((node) => node.address), ...options });
  return { app, requests, task: app.task('echo', (value: number) => value) };
}

test('a submit repeats the same job on the next node', async (t) => {
  const { requests, task } = await setUp(t, [drop, reject(503, 'UNAVAILABLE'), exists]);
  const job = await task.submit(1);
  assert.equal(job.created, true);
  assert.equal(requests[0]?.url, `/api/v1/jobs/${job.id}`);
  assert.deepEqual(requests, [requests[0], requests[0], requests[0]]);
  await task.submit(2);
  assert.equal(requests.length, 4, 'the next request starts at the node that worked');
});

test('a real request beside a test queue is logged once', async (t) => {
  const warnings: string[] = [];
  const logger = { info: () => undefined, warn: (text: string) => void warnings.push(text) };
  const { app, requests, task } = await setUp(t, [reject(404, 'NOT_FOUND')], { logger });
  const earlier = app.job('ab'.repeat(16));
  await assert.rejects(earlier.info());
  app.testing();
  await (await task.submit(1)).result();
  assert.equal(warnings.length, 0);
  for (let count = 0; count < 2; count++) await assert.rejects(earlier.info());
  assert.equal(requests.length, 3);
  assert.equal(warnings.length, 1);
  assert.match(String(warnings), /real cluster/);
});

test('an error says whether the submit may have taken effect', async (t) => {
  const denied = await setUp(t, [reject(403, 'PERMISSION_DENIED'), exists]);
  await assert.rejects(denied.task.submit(1), { code: 'PERMISSION_DENIED', unknown: false });
  assert.equal(denied.requests.length, 1);

  const id = 'ab'.repeat(16);
  const lost = await setUp(t, [drop], { requestTimeout: 200 });
  // After a stall, a submit can time out before it is sent.
  const error = await until('a submit with an unknown outcome', async () => {
    const failure = await lost.task.submit(1, { id }).catch((it: unknown) => it);
    assert.ok(failure instanceof RaftqError);
    assert.equal(failure.code, 'UNAVAILABLE');
    return failure.unknown ? failure : undefined;
  });
  assert.deepEqual(error.jobIds, [id]);
});

test('a large submit that fails midway cancels its earlier jobs', async (t) => {
  let batches = 0;
  const { requests, task } = await setUp(t, [(response, url, body) => {
    if (url.endsWith(':cancel')) return response.end('{"jobs":[]}');
    if (batches++ === 0) return response.end(body);
    return reject(409, 'FAILED_PRECONDITION')(response, url, body);
  }]);
  const error = await task.map(new Array<number>(1025).keys()).submit().catch((it: unknown) => it);
  assert.ok(error instanceof RaftqError);
  assert.match(error.message, /are cancelled/);
  const cancelled = requests.filter(({ url }) => url.endsWith(':cancel'))
    .flatMap(({ body }) => (JSON.parse(body) as { ids: string[] }).ids);
  assert.equal(cancelled.length, 1025);
  assert.deepEqual(cancelled.reverse(), error.jobIds);
});

test('a rollback cancels 10,000 jobs at once, each before its prerequisites', async (t) => {
  const { app, requests, task } = await setUp(t, [(response, url, body) => {
    if (url.endsWith(':cancel')) return response.end('{"jobs":[]}');
    if (url.endsWith(':close')) return reject(409, 'FAILED_PRECONDITION')(response, url, body);
    return url.includes('/batches/') ? exists(response, url, body) : response.end(body);
  }]);
  const count = app.task('count', (values: number[]) => values.length);
  const flow = task.map(new Array<number>(10_000).keys()).pipe(count);
  const error = await flow.submit().catch((it: unknown) => it);
  assert.ok(error instanceof RaftqError);
  const parts = requests.filter(({ url }) => url.endsWith(':cancel'))
    .map(({ body }) => (JSON.parse(body) as { ids: string[] }).ids);
  assert.deepEqual(parts.map((ids) => ids.length), [10_000, 1]);
  const [callback, ...members] = error.jobIds;
  assert.deepEqual(parts.flat(), [callback, ...members.reverse()]);
});

test('result() honours its timeout and its signal while a node is silent', async (t) => {
  const { task } = await setUp(t, [() => undefined]);
  const job = task.job('0'.repeat(32));
  await assert.rejects(job.result({ timeout: 1 }), ResultTimeout);
  await assert.rejects(job.result({ signal: AbortSignal.timeout(1) }), { name: 'TimeoutError' });
});
