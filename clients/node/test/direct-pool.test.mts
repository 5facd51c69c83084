// The pools of direct connections, against a server that imitates a node.

import assert from 'node:assert/strict';
import type { Socket } from 'node:net';
import { text } from 'node:stream/consumers';
import { type TestContext, test } from 'node:test';

import { App } from 'raftq';

import type * as transports from '../dist/cluster/transport.js';
import { extendTimeouts, path, serve, until } from './support.mjs';

const { Transport } = (await import(path('../../dist/cluster/transport.js'))) as typeof transports;

async function startServer(t: TestContext) {
  extendTimeouts(t);
  const [direct, forgotten, lost] = [new Set<Socket>(), new Set<Socket>(), new Set<Socket>()];
  const [payloads, all] = [[] as string[], new Set<Socket>()];
  const server = await serve((request, response) => void text(request).then((body) => {
    const { socket, headers } = request;
    all.add(socket);
    if (forgotten.has(socket)) return void lost.add(socket.destroy());
    // Only `node:http` sends this header.
    if (headers.connection === undefined) direct.add(socket);
    const { jobs = [] } = JSON.parse(body) as { jobs?: { payload: string }[] };
    payloads.push(...jobs.map(({ payload }) => payload));
    response.setHeader('raftq-positions', '3,,0').end(JSON.stringify({ jobs }));
  }));
  t.after(server.close);
  return { ...server, all, direct, forgotten, lost, payloads };
}

function newTransport({ address, port }: { address: string; port: number }) {
  const addresses = [{ host: '127.0.0.1', port, text: address }];
  const credentials = { token: undefined, caFile: null, certFile: undefined };
  return new Transport({ addresses, credentials, requestMs: 50_000 }, console.warn);
}

for (const [kind, waitMs, size] of [['writes', 0, 4], ['polls', 1000, 32]] as const) {
  test(`${kind} use ${size} connections, and one failure closes the idle ones`, async (t) => {
    const { direct, forgotten, lost, ...server } = await startServer(t);
    const transport = newTransport(server);
    const request = async () => {
      const response = await transport.request('POST', '', { body: {}, waitMs, isFrequent: true });
      assert.deepEqual(response, { jobs: [], positions: [3, undefined, 0] });
    };
    const burst = () => Promise.all(Array.from({ length: direct.size + 2 }, request));
    await until('a full pool', () => burst().then(() => direct.size >= size));
    for (let round = 0; round < 5; round++) await burst();
    assert.equal(direct.size, size);
    for (const socket of direct) forgotten.add(socket);
    await request().then(burst);
    assert.equal(lost.size, 1);
  });
}

test('direct connections for polls replace those of `node:http`', async (t) => {
  const { all, direct, ...server } = await startServer(t);
  const [transport, polls] = [newTransport(server), 16];
  const poll = () => transport.request('POST', '', { body: {}, waitMs: 1000, isFrequent: true });
  await until('direct polls only', async () => {
    await Promise.all(Array.from({ length: polls }, poll));
    return direct.size === polls;
  });
  // The pool's first connection replaces none.
  assert.ok([...all].filter((socket) => socket.writable).length <= polls + 1);
});

test('merged submits become direct, and keep the order of a group', async (t) => {
  const { address, direct, payloads } = await startServer(t);
  const task = new App({ addrs: address }).declare<number>('any', { group: 'one' });
  let count = 0;
  const pair = () => Promise.all([task.submit(count++), task.submit(count++)]);
  await until('a direct connection', () => pair().then(() => direct.size));
  const pairs: Promise<unknown>[] = [];
  while (pairs.push(pair()) < 50) await new Promise(setImmediate);
  await Promise.all(pairs);
  assert.deepEqual(payloads, Array.from({ length: count }, (_, index) => String(index)));
});
