// One name stands for several nodes, as that of a headless Service does.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { type Socket, connect, createServer } from 'node:net';
import { join } from 'node:path';
import { type TestContext, after, test } from 'node:test';

import { Cluster, Process, directory, freePorts, path, stopAll, until } from './support.mjs';

after(stopAll);

/** Nothing listens on the first address. */
const IPS = ['127.0.0.2', '127.0.0.3', '127.0.0.4', '127.0.0.5'];

// A worker's thread needs this name server too. Nodes accept the name `localhost`.
const nameServer = join(directory, 'name-server.cjs');
writeFileSync(nameServer, `require('node:dns').promises.lookup = async () =>
  ${JSON.stringify(IPS)}.map((address) => ({ address, family: 4 }));
  const threads = require('node:worker_threads');
  threads.Worker = class extends threads.Worker {
    constructor(file, options) { super(file, { ...options, execArgv: ['-r', __filename] }); }
  };`);

/** Relays each further address to the node. A frozen relay accepts connections, and drops data. */
async function startRelays(t: TestContext, node: string) {
  const [port = 0] = await freePorts(1);
  const [frozen, used] = [new Set<string>(), new Set<string>()];
  await Promise.all(IPS.slice(1).map((ip) => {
    const carry = (from: Socket, to: Socket) => from
      .on('data', (chunk: Buffer) => frozen.has(ip) || to.write(chunk))
      .on('close', () => frozen.has(ip) || to.destroy())
      .on('error', () => undefined)
      .unref();
    const server = createServer((near) => {
      const far = connect(Number(node.split(':')[1]), '127.0.0.1');
      near.on('data', () => used.add(ip));
      carry(near, far);
      carry(far, near);
    });
    t.after(() => server.close());
    return once(server.listen(port, ip), 'listening');
  }));
  return { address: `localhost:${port}`, frozen, used };
}

for (const tls of [false, true]) {
  const cluster = await Cluster.start(1, { tls });
  const [node = ''] = cluster.addrs;
  const RAFTQ_TOKEN = await cluster.cli('token', 'add', 'tests', '--role', 'admin');
  const start = (address: string, body: string) => Process.node(['-e', `
    const app = new (require(${JSON.stringify(path('../../dist/index.js'))}).App)();
    (async () => { ${body} })();
  `], { ...cluster.env, RAFTQ_TOKEN, RAFTQ_ADDRS: address, NODE_OPTIONS: `-r ${nameServer}` });

  test(`a submit and a read leave a frozen node, with TLS ${tls ? 'on' : 'off'}`, async (t) => {
    const { address, frozen } = await startRelays(t, node);
    frozen.add('127.0.0.3');
    const id = await cluster.cli('submit', '--queue=unserved', '--payload=1');
    const clients = [
      start(address, "const task = app.declare('one'); await Promise.all([1, 2, 3].map((n) => " +
        'task.submit(n)));'),
      start(address, `await app.job('${id}').info();`),
    ];
    for (const client of clients) assert.equal(await client.exited, 0, client.output);
  });

  test(`a worker leaves a node that freezes, with TLS ${tls ? 'on' : 'off'}`, async (t) => {
    const { address, frozen, used } = await startRelays(t, node);
    const worker = start(address, "app.task('one', { queue: 'served' }, () => 1); app.work();");
    t.after(() => worker.stop('SIGKILL'));
    const runJob = async () => {
      const id = await cluster.cli('submit', '--queue=served', '--meta=task=one', '--payload=1');
      await until('the result', async () => /completed/.test(await cluster.cli('show', id)));
    };
    await runJob();
    assert.ok(used.has('127.0.0.3'));
    frozen.add('127.0.0.3');
    await runJob();
  });
}
