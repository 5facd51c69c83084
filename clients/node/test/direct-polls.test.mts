// Long polls over a direct connection, against a server that imitates a node.

import assert from 'node:assert/strict';
import type { IncomingMessage, ServerResponse } from 'node:http';
import { type TestContext, test } from 'node:test';

import { App } from 'raftq';

import { serve, until } from './support.mjs';

/** A submit's `created` and a job's result show whether their request was direct. */
async function startServer(t: TestContext) {
  const faults: ((response: ServerResponse) => void)[] = [];
  const requests: IncomingMessage[] = [];
  const { address, close } = await serve((request, response) => request.resume().on('end', () => {
    requests.push(request);
    // Only `node:http` sends this header.
    const created = request.headers.connection === undefined;
    const job = { id: '1'.repeat(32), status: 'completed', output: '', stdout: String(created) };
    const fault = faults.shift();
    if (fault) fault(response);
    else response.end(JSON.stringify({ ...job, created }));
  }));
  t.after(close);
  const task = new App({ addrs: address }).declare<string, boolean>('any');
  const job = await task.submit('');
  await until('a direct poll', () => job.result());
  return { faults, requests, task, job };
}

test('a direct poll asks for a minimal response, and is repeated if that is lost', async (t) => {
  const { faults, requests, job } = await startServer(t);
  assert.equal(requests.at(-1)?.headers.prefer, 'raftq-result');
  faults.push((response) => response.destroy());
  assert.equal(await job.result(), false);
});

test('a pending poll leaves submits their connection, and ends at an abort', async (t) => {
  const { faults, task, job } = await startServer(t);
  const abort = new AbortController();
  faults.push(() => undefined);
  const result = job.result({ signal: abort.signal });
  await until('the poll', () => faults.length === 0);
  await until('a direct submit', async () => (await task.submit('')).created);
  abort.abort(new Error('stopped'));
  await assert.rejects(result, /stopped/);
});

test('a direct connection closes if `close` is among the options of a response', async (t) => {
  const { faults, requests, job } = await startServer(t);
  const body = JSON.stringify({ id: job.id, status: 'completed', output: '', stdout: 'true' });
  const head = `HTTP/1.1 200 OK\r\nconnection: Upgrade, close\r\ncontent-length: ${body.length}`;
  faults.push(({ socket }) => socket?.write(`${head}\r\n\r\n${body}`));
  await job.result();
  const closing = requests.splice(0).at(-1)?.socket;
  await job.result();
  assert.ok(requests.every(({ socket }) => socket !== closing));
});

test('polls return to node:http for good after a chunked response', async (t) => {
  const { faults, job } = await startServer(t);
  faults.push((response) => response.write('{'));
  for (let poll = 0; poll < 50; poll++) assert.equal(await job.result(), false);
});
