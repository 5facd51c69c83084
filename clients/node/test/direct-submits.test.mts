// Single submits over the direct connection, against a server that imitates a node.

import assert from 'node:assert/strict';
import { subscribe, unsubscribe } from 'node:diagnostics_channel';
import http, { type ServerResponse } from 'node:http';
import { type TestContext, after, test } from 'node:test';

import { App } from 'raftq';

import { Process, path, serve, stopAll, until } from './support.mjs';

after(stopAll);

const EXISTING_ID = '1'.repeat(32);

/** Only a submit over the direct connection creates a job. Any other finds an existing one. */
async function startServer(t: TestContext) {
  const requests: string[] = [];
  const faults: ((response: ServerResponse) => void)[] = [];
  const { address, close } = await serve((request, response) => request.resume().on('end', () => {
    const { method = '', url = '', headers } = request;
    requests.push(`${method} ${url}`);
    const fault = faults.shift();
    // Only `node:http` sends this header.
    const created = headers.connection === undefined;
    const id = created ? url.split('/').at(-1) : EXISTING_ID;
    if (fault) fault(response);
    else response.end(JSON.stringify({ id, created }));
  }));
  t.after(close);
  const task = new App({ addrs: address }).declare<string>('any');
  const isDirect = async (argument = '') => (await task.submit(argument)).created;
  await until('the direct connection', isDirect);
  requests.length = 0;
  return { address, requests, faults, task, isDirect };
}

const disconnect = (response: ServerResponse) => response.destroy();

function deny(response: ServerResponse): void {
  response.statusCode = 403;
  response.end(JSON.stringify({ code: 'PERMISSION_DENIED', message: 'denied' }));
}

test('a submit whose response is lost is repeated with its id', async (t) => {
  const { requests, faults, task, isDirect } = await startServer(t);
  faults.push(disconnect);
  const id = '2'.repeat(32);
  await task.submit('', { id });
  assert.deepEqual(requests.slice(0, 2), [`PUT /api/v1/jobs/${id}`, `PUT /api/v1/jobs/${id}`]);
  await until('a new direct connection', isDirect);
});

test('a rejected submit has an unknown outcome only after a lost response', async (t) => {
  const { faults, task } = await startServer(t);
  faults.push(deny, disconnect, deny);
  await assert.rejects(task.submit(''), { code: 'PERMISSION_DENIED', unknown: false });
  await assert.rejects(task.submit(''), { code: 'PERMISSION_DENIED', unknown: true });
});

test('large submits, and those that instrumentation observes, use node:http', async (t) => {
  const { isDirect } = await startServer(t);
  assert.equal(await isDirect('x'.repeat(16_000)), false);
  const listener = () => undefined;
  subscribe('http.client.request.start', listener);
  assert.equal(await isDirect(), false);
  unsubscribe('http.client.request.start', listener);
  await until('the direct connection', isDirect);
  t.mock.method(http, 'request');
  assert.equal(await isDirect(), false);
});

test('the connection keeps a process alive only during a submit', async (t) => {
  const { address } = await startServer(t);
  const program = Process.node(['--eval', `
    const task = new (require(${JSON.stringify(path('../..'))}).App)().declare('any');
    globalThis.setTimeout = () => undefined;
    (async () => {
      while (!(await task.submit()).created);
      console.log(process.getActiveResourcesInfo().filter((it) => it.startsWith('TCP')));
    })();
  `], { RAFTQ_ADDRS: address });
  assert.deepEqual([await program.exited, program.output], [0, '[]\n']);
});
