// `onFailure` asks the other nodes for the events that its own node has discarded.

import assert from 'node:assert/strict';
import { type TestContext, after, test } from 'node:test';

import { App } from 'raftq';

import type * as addressing from '../dist/cluster/addresses.js';
import type * as nodes from '../dist/cluster/nodes.js';
import type { Transport } from '../dist/cluster/transport.js';
import { type Call, startRelay } from './relay.mjs';
import { Cluster, extendTimeouts, freePorts, latch, path, stopAll, until } from './support.mjs';

const { parseAddresses } =
  (await import(path('../../dist/cluster/addresses.js'))) as typeof addressing;
const { eachNode } = (await import(path('../../dist/cluster/nodes.js'))) as typeof nodes;

after(stopAll);
const [cluster, stranger] = await Promise.all([
  Cluster.start(1, { relayed: true }), Cluster.start(1, { relayed: true }),
]);
const [node = ''] = cluster.addrs;
const down = `127.0.0.1:${String(await freePorts(1))}`;

type Response = [number, string] | undefined;

/** No worker runs, so every job fails after this time. */
const TTL = '10ms';

const DISCARDED: Response = [410, '{"code":"FAILED_PRECONDITION","message":"discarded"}'];

const positionOf = ({ url }: Call) => /events\?.*&after=([^&]+)/.exec(url)?.[1];

/** Each stands for a node, and returns its own response to a call. */
const NODES = {
  whole: () => undefined,
  forgetful: (call: Call) => (positionOf(call) ? DISCARDED : undefined),
  lagging: (call: Call): Response => [200, JSON.stringify({ events: [], next: positionOf(call) })],
};

let queues = 0;

/**
 * Lets three jobs fail while the first node has discarded the listener's position.
 * `advertised` replaces the address that the cluster reports for its node.
 */
async function listen(t: TestContext, others: (keyof typeof NODES | 'down')[], advertised: string) {
  extendTimeouts(t);
  const own = await startRelay(t, node);
  own.reshape = (body) => body.replace(`"addr":"${node}"`, `"addr":"${advertised}"`);
  const addrs = await Promise.all(others.map(async (kind) => {
    if (kind === 'down') return down;
    return Object.assign(await startRelay(t, node), { response: NODES[kind] }).address;
  }));
  const [seen, warnings]: [string[], string[]] = [[], []];
  const logger = { info: () => undefined, warn: (text: string) => void warnings.push(text) };
  const app = new App({ addrs: [own.address, ...addrs].join(), logger });
  const queue = `watched-${queues++}`;
  app.declare('any', { queue });
  const task = new App({ addrs: node }).declare('any', { queue });
  const fail = async () => {
    const job = await task.submit(undefined, { ttl: TTL });
    await assert.rejects(job.result());
    return job.id;
  };
  // The listener starts before the failures, and only that position is discarded.
  const { next } = JSON.parse(await cluster.get('events')) as { next: string };
  const failed = await Promise.all([fail(), fail(), fail()]);
  own.response = (call) => {
    if (own.calls.length === 1) return [200, JSON.stringify({ events: [], next })];
    return positionOf(call) === next ? DISCARDED : undefined;
  };
  t.after(await app.onFailure((job) => seen.push(job.id)));
  await until('the return to its own node', () => (
    own.calls.some((call) => (positionOf(call) ?? next) !== next)
  ));
  const later = await fail();
  await until('a later failure', () => seen.includes(later));
  return { seen: seen.slice(0, -1).sort(), failed: failed.sort(), warnings };
}

test('a listed node has the events', async (t) => {
  const others = ['down', 'forgetful', 'lagging', 'whole'] as const;
  const { seen, failed, warnings } = await listen(t, [...others], down);
  assert.deepEqual([seen, warnings], [failed, []]);
});

test('an unlisted node has the events', async (t) => {
  const { seen, failed, warnings } = await listen(t, [], node);
  assert.deepEqual([seen, warnings], [failed, []]);
});

test('no node has the events, so the listener warns and continues', async (t) => {
  const { seen, warnings } = await listen(t, ['lagging', 'forgetful', 'down'], down);
  assert.deepEqual(seen, []);
  assert.match(warnings.join('\n'), /^onFailure may have missed failures of .*: discarded$/);
});

test('a node of another cluster is not asked for events', async (t) => {
  const relay = await startRelay(t, stranger.addrs[0] ?? '');
  const { warnings } = await listen(t, [], relay.address);
  assert.deepEqual([relay.calls.map(({ url }) => url), warnings.length], [['/api/v1/cluster'], 1]);
});

test('a job that fails during a search without a result is reported', async (t) => {
  extendTimeouts(t);
  const logger = { info: () => undefined, warn: () => undefined };
  const own = await startRelay(t, node);
  const other = await startRelay(t, stranger.addrs[0] ?? '');
  own.reshape = (body) => body.replace(`"addr":"${node}"`, `"addr":"${other.address}"`);
  own.response = (call) => {
    if (own.calls.length === 1) return [200, JSON.stringify({ events: [], next: '1.0' })];
    return positionOf(call) === '1.0' ? DISCARDED : undefined;
  };
  const failed = latch();
  other.delay = () => failed.opened;
  const app = new App({ addrs: own.address, logger });
  const task = app.declare('any', { queue: 'searching' });
  const seen: string[] = [];
  t.after(await app.onFailure((job) => seen.push(job.id)));
  await until('the search', () => other.calls.length > 0);
  const job = await task.submit(undefined, { ttl: TTL });
  await assert.rejects(job.result());
  failed.open();
  await until('the failure', () => seen.includes(job.id));
});

test('an unlisted address is used only where it can lead to the cluster', async () => {
  const local = ['localhost:1', '127.0.0.2:1', '0.0.0.0:1', '[::1]:1'];
  const status = { cluster_id: 'a', nodes: [...local, 'b.invalid:1'].map((addr) => ({ addr })) };
  const contacted = async (configured: string) => {
    const texts: string[] = [];
    const transport = {
      addresses: parseAddresses(configured, 'the test'),
      request: () => Promise.resolve(status),
      at: ({ text }: addressing.Address) => (texts.push(text), transport),
    } as unknown as Transport;
    for await (const it of eachNode(transport, undefined, new AbortController().signal)) assert(it);
    return texts.filter((it) => it !== configured);
  };
  assert.deepEqual(await contacted('127.0.0.1:1'), [...local, 'b.invalid:1']);
  assert.deepEqual(await contacted('a.invalid:1'), ['b.invalid:1']);
  assert.deepEqual(await contacted('https://a.invalid'), []);
});
