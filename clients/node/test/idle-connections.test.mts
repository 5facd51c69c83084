// After a router has forgotten all connections, only one try fails, however many of them are idle.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, type Socket, connect, createServer } from 'node:net';
import { type TestContext, after, describe, test } from 'node:test';

import { App } from 'raftq';

import { Cluster, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');
const [node = ''] = cluster.addrs;

const IDLE = 8;

/** Starts a router with two addresses for the node. `lost` has the requests that it has dropped. */
async function startRouter(t: TestContext, fault: 'drops' | 'resets') {
  const [sockets, forgotten, lost] = [new Set<Socket>(), new Set<Socket>(), [] as string[]];
  let isCutting = false;
  const listen = async () => {
    const server = createServer((near) => {
      const far = connect(Number(node.split(':')[1]), '127.0.0.1');
      sockets.add(near);
      for (const socket of [near, far]) {
        socket.on('error', () => undefined).on('close', () => [near.destroy(), far.destroy()]);
      }
      far.on('data', (chunk) => forgotten.has(near) || near.write(chunk));
      near.on('data', (chunk) => {
        if (isCutting && String(chunk).startsWith('POST')) {
          isCutting = false;
          return void near.destroy();
        }
        if (!forgotten.has(near)) return void far.write(chunk);
        lost.push(...(/^[A-Z]+ \/\S+/.exec(String(chunk)) ?? []));
        if (fault === 'resets') near.resetAndDestroy();
      });
    }).listen(0, '127.0.0.1').unref();
    await once(server, 'listening');
    return `127.0.0.1:${(server.address() as AddressInfo).port}`;
  };
  t.signal.addEventListener('abort', () => sockets.forEach((it) => it.unref()));
  const restart = () => sockets.forEach((it) => forgotten.add(it));
  const cutNextPost = () => (isCutting = true);
  return { addrs: [await listen(), await listen()], sockets, lost, restart, cutNextPost };
}

/** Leaves idle connections of all kinds: pooled ones, and direct ones for writes and for polls. */
async function warmUp(app: App, queue: string) {
  const task = app.declare('any', { queue });
  const job = await task.submit();
  await job.cancel();
  const poll = () => assert.rejects(job.result(), { name: 'JobFailed' });
  for (let round = 0; round < 3; round++) await Promise.all([task.submit(), poll()]);
  await Promise.all(Array.from({ length: IDLE }, () => job.info()));
  return { submit: () => task.submit(), read: () => job.info(), poll };
}

void describe('dead idle connections', { concurrency: true }, () => {
  for (const fault of ['drops', 'resets'] as const) {
    // A dropped long poll would take 12.5 s.
    const calls = ['submit', 'read', ...(fault === 'resets' ? ['poll' as const] : [])] as const;
    for (const call of calls) {
      test(`a ${call} loses one try to a router that ${fault} it`, async (t) => {
        const router = await startRouter(t, fault);
        const app = new App({ addrs: router.addrs.slice(0, 1), requestTimeout: '50s' });
        const all = await warmUp(app, `${call}-${fault}`);
        router.restart();
        await all[call]();
        for (const other of Object.values(all)) await other();
        assert.equal(router.lost.length, 1);
      });
    }
  }

  test('the idle connections to other addresses are closed too', async (t) => {
    const router = await startRouter(t, 'resets');
    const app = new App({ addrs: router.addrs, requestTimeout: '50s' });
    const job = await app.declare('first', { queue: 'several' }).submit();
    // Long polls keep connections to the first address, while a failure moves on to the second.
    const polls = Array.from({ length: IDLE }, () => app.job(job.id).result().catch(String));
    await until('the polls', () => router.sockets.size >= IDLE);
    router.cutNextPost();
    await job.cancel();
    await Promise.all(polls);
    const { read } = await warmUp(app, 'several');
    router.restart();
    await read();
    assert.equal(router.lost.length, 1);
  });

  test('calls that are aborted before their timeouts do not try each connection', async (t) => {
    const router = await startRouter(t, 'drops');
    const app = new App({ addrs: router.addrs.slice(0, 1) });
    const job = await app.declare('any', { queue: 'aborted' }).submit();
    await job.cancel();
    await Promise.all(Array.from({ length: 2 * IDLE }, () => job.info()));
    router.restart();
    const poll = () => job.result({ signal: AbortSignal.timeout(1000) }).catch(String);
    await until('a response', async () => String(await poll()).startsWith('JobFailed'));
    assert.ok(router.lost.length < IDLE, `${router.lost.length} requests`);
  });

  test('a save loses one try', async (t) => {
    const router = await startRouter(t, 'drops');
    const app = new App({ addrs: router.addrs.slice(0, 1), logger: quiet, requestTimeout: '50s' });
    app.task('saves', { queue: 'saves' }, async (_: void, job) => {
      for (const name of ['a', 'b', 'c']) await job.step(name, () => null);
      await Promise.all(['d', 'e'].map((name) => job.step(name, () => null)));
      await job.step('last', router.restart);
    });
    work(t, app);
    await (await new App({ addrs: node }).declare('saves', { queue: 'saves' }).submit()).result();
    assert.equal(router.lost.filter((it) => it.includes(':save-')).length, 1);
  });
});
