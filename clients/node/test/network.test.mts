// Links that are slow or go silent.

import assert from 'node:assert/strict';
import { promises as dns } from 'node:dns';
import { once } from 'node:events';
import { type AddressInfo, type Socket, connect, createServer } from 'node:net';
import { type TestContext, after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { App } from 'raftq';

import { Cluster, latch, quiet, serve, stopAll, until, work } from './support.mjs';

after(stopAll);
const [node = ''] = (await Cluster.start(1, { relayed: true })).addrs;

/** A TCP proxy to the node. `silence` drops all further data of the open connections. */
async function startLink(t: TestContext, bytesPerMs = Infinity) {
  const [sockets, silent] = [new Set<Socket>(), new Set<Socket>()];
  const silence = () => sockets.forEach((it) => silent.add(it));
  const link = { bytes: 0, isFrozen: false, sockets, silence };
  const carry = async (from: Socket, to: Socket) => {
    sockets.add(from.on('error', () => undefined));
    for await (const chunk of from as AsyncIterable<Buffer>) {
      link.bytes += chunk.length;
      if (bytesPerMs < Infinity) await sleep(chunk.length / bytesPerMs);
      if (!silent.has(from) && !link.isFrozen) to.write(chunk);
    }
  };
  const server = createServer((near) => {
    const far = connect(Number(node.split(':')[1]), '127.0.0.1');
    const close = () => [near, far].forEach((it) => it.destroy());
    Promise.race([carry(near, far), carry(far, near)]).then(close, close);
  }).listen(0, '127.0.0.1').unref();
  await once(server, 'listening');
  t.signal.addEventListener('abort', () => sockets.forEach((it) => it.unref()));
  return Object.assign(link, { address: `127.0.0.1:${(server.address() as AddressInfo).port}` });
}

test('calls leave a frozen node, although each is aborted before it times out', async (t) => {
  const frozen = await serve(() => undefined);
  t.after(frozen.close);
  const worker = new App({ addrs: node, logger: quiet });
  const { id } = await worker.task('one', { queue: 'aborted' }, () => 1).submit();
  work(t, worker);
  const job = new App({ addrs: [frozen.address, node] }).job(id);
  await until('a result', () => job.result({ signal: AbortSignal.timeout(1000) }).catch(() => 0));
});

for (const callers of [1, 3]) {
  test(`aborted long polls stay on a healthy node, ${callers} at a time`, async (t) => {
    let strays = 0;
    const other = await serve((_request, response) => {
      strays++;
      response.destroy();
    });
    t.after(other.close);
    const app = new App({ addrs: [node, other.address] });
    const job = await app.declare('never', { queue: 'unserved' }).submit();
    await Promise.all(Array.from({ length: callers }, async () => {
      for (const ms of callers === 1 ? [1000, 1000, 1000, 1000] : [2800, 200]) {
        await assert.rejects(job.result({ signal: AbortSignal.timeout(ms) }));
      }
    }));
    await job.info();
    assert.equal(strays, 0);
  });
}

test('an error names a lookup that gets no response', async (t) => {
  t.mock.method(dns, 'lookup', () => new Promise(() => undefined));
  const app = new App({ addrs: 'silent.invalid:7101', requestTimeout: 300 });
  await assert.rejects(app.declare('one').submit(), /name server.*silent\.invalid/);
});

test('a large result crosses 1 Mbit/s once in each direction', async (t) => {
  const link = await startLink(t, 125);
  const app = new App({ addrs: link.address, logger: quiet });
  const fill = app.task('fill', { queue: 'slow' }, (size: number) => 'x'.repeat(size));
  work(t, app);
  const job = await fill.submit(420_000);
  await new App({ addrs: node }).job(job.id).result();
  assert.equal((await job.result()).length, 420_000);
  assert.ok(link.bytes < 2.5 * 420_000, `${link.bytes} bytes`);
});

test('a large argument crosses 1 Mbit/s once, and does not return with the result', async (t) => {
  const link = await startLink(t, 125);
  const worker = new App({ addrs: node, logger: quiet });
  worker.task('measure', { queue: 'large' }, (text: string) => text.length);
  work(t, worker);
  const app = new App({ addrs: link.address });
  const measure = app.declare<string, number>('measure', { queue: 'large' });
  assert.equal(await (await measure.submit('x'.repeat(420_000))).result(), 420_000);
  assert.ok(link.bytes < 1.5 * 420_000, `${link.bytes} bytes`);
});

test('a large argument reaches a worker once, although it outlasts the poll', async (t) => {
  const link = await startLink(t, 125);
  const worker = new App({ addrs: link.address, logger: quiet });
  worker.task('measure', { queue: 'far' }, (text: string) => text.length);
  work(t, worker);
  const measure = new App({ addrs: node }).declare<string, number>('measure', { queue: 'far' });
  // The first jobs open the direct connection.
  for (const size of [1, 1, 1, 520_000]) {
    assert.equal(await (await measure.submit('x'.repeat(size))).result(), size);
  }
  assert.ok(link.bytes < 1.5 * 520_000, `${link.bytes} bytes`);
});

for (const fault of ['a frozen node', 'a NAT restart']) {
  test(`a large report leaves a dead connection after ${fault}`, async (t) => {
    const link = await startLink(t);
    const isFrozen = fault === 'a frozen node';
    const app = new App({ addrs: isFrozen ? [link.address, node] : link.address, logger: quiet });
    const options = { queue: isFrozen ? 'frozen' : 'forgotten' };
    let [starts, silencedAt] = [0, 0];
    app.task('fill', options, (size: number) => {
      if (size === 900_000 && ++starts === 1) {
        link.isFrozen = isFrozen;
        link.silence();
        silencedAt = performance.now();
      }
      return 'x'.repeat(size);
    });
    work(t, app);
    const fill = new App({ addrs: node }).declare<number, string>('fill', options);
    // The first reports leave idle connections for the last one.
    for (const size of [1, 1, 100_000, 900_000]) await (await fill.submit(size)).result();
    const elapsedMs = performance.now() - silencedAt;
    // At 0.5 Mbit/s, the report would take 14 s.
    assert.ok(elapsedMs < 7000, `${elapsedMs} ms`);
    assert.equal(starts, 1);
  });
}

test('a worker keeps its jobs when many idle connections go silent', async (t) => {
  const link = await startLink(t);
  const app = new App({ addrs: link.address, logger: quiet });
  const [together, finish] = [latch(), latch()];
  const direct = new App({ addrs: node }).declare('hold', { queue: 'silent' });
  let starts = 0;
  app.task('hold', { queue: 'silent' }, async (_: unknown, job) => {
    if (++starts === 16) together.open();
    await together.opened;
    // Concurrent requests leave a connection each.
    job.progress(50);
    await finish.opened;
    return job.signal.aborted;
  });
  work(t, app, { slots: 16 });
  const jobs = await Promise.all(Array.from({ length: 16 }, () => direct.submit()));
  for (const job of jobs) await until('progress', async () => (await job.info()).progress);
  link.silence();
  const leaseEnd = performance.now() + 3000;
  await until('the end of the lease', () => performance.now() > leaseEnd);
  finish.open();
  for (const job of jobs) assert.equal(await job.result(), false);
  assert.equal(starts, 16);
});
