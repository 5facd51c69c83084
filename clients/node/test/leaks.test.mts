// Abandoned objects release their threads and files, but unfinished work needs no reference.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { startRelay } from './relay.mjs';
import { Cluster, Process, latch, path, stopAll, until } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const PRELUDE = `
  const { readdirSync } = require('node:fs');
  const { App, Final } = require(${JSON.stringify(path('../..'))});
  const apps = [];
  function declare() {
    const app = new App({ logger: { info() {}, warn() {} } });
    app.onError(() => app);
    apps.push(new WeakRef(app));
    const task = app.task('any', { queue: process.env.QUEUE }, (fails, job) => {
      if (fails) throw new Final('planned');
      return job.step('one', () => 'done');
    });
    return { app, task };
  }`;

function start(queue: string, program: string, env = cluster.env): Process {
  const source = `${PRELUDE}\n(async () => {${program}})();`;
  return Process.node(['--expose-gc', '--eval', source], { ...env, QUEUE: queue });
}

/** Each has the number of uses, and the code of one. */
const USES: Record<string, [number, string]> = {
  // A second submit opens a direct connection.
  'apps': [300, `
    await task.submit(false);
    await task.submit(false);`],
  'stopped listeners': [300, 'await (await app.onFailure(() => app))();'],
  'aborted waits': [30, `
    await (await task.submit(false)).result({ signal: AbortSignal.timeout(5) }).catch(() => app);`],
  'calls of apply': [30, 'app.queue(process.env.QUEUE, { limit: 2 }); await app.apply();'],
  'stopped workers': [3, `
    const stopping = new AbortController();
    const worker = app.work({ signal: stopping.signal });
    for (const _ of [1, 2, 3]) await (await task.submit(false)).result();
    stopping.abort();
    await worker;`],
};

for (const [name, [count, use]] of Object.entries(USES)) {
  test(`${name} leave no object, thread or file`, async () => {
    const program = start(name.replaceAll(' ', '-'), `
      // Otherwise the timeout of idle sockets would hide a leak.
      require('node:net').Socket.prototype.setTimeout = function () { return this; };
      const use = async ({ app, task } = declare()) => {${use}};
      const count = (kind) => readdirSync('/proc/self/' + kind).length;
      // Node.js starts its own threads and opens its own files at their first use.
      await require('node:fs/promises').stat('.');
      const probe = require('node:net').createServer().listen(0, '127.0.0.1');
      await new Promise((resolve) => probe.on('listening', () => probe.close(resolve)));
      console.log('started');
      const before = [count('task'), count('fd')];
      let started = 0;
      await Promise.all([1, 2, 3, 4, 5].map(async () => {
        while (started++ < ${count}) await use();
      }));
      const left = () => [
        apps.filter((it) => it.deref()).length, count('task') - before[0], count('fd') - before[1],
      ];
      const timer = setInterval(() => {
        gc();
        const counts = left();
        console.log('left:', ...counts);
        if (counts.every((it) => it === 0)) clearInterval(timer);
      }, 100);`);
    const isOver = () => /left: 0 0 0\n|Error/.test(program.output);
    await until('the collection', isOver).catch(() => assert.fail(program.output.slice(-200)));
    assert.equal(await program.exited, 0, program.output);
  });
}

test('an app in a context variable is collected once its sockets have closed', async () => {
  // A socket's idle timer keeps its context. The test closes the sockets instead of waiting.
  const program = start('context', `
    const { prototype } = require('node:net').Socket;
    const [idle, { setTimeout }] = [new Set(), prototype];
    prototype.setTimeout = function (ms) {
      idle.add(this);
      return setTimeout.call(this, ms);
    };
    const storage = new (require('node:async_hooks').AsyncLocalStorage)();
    const use = ({ app, task } = declare()) => storage.run(app, async () => {
      // The second socket is a direct connection.
      while (idle.size < 2) await task.submit(false);
    });
    await use();
    const timer = setInterval(() => {
      idle.forEach((socket) => socket.destroy());
      idle.clear();
      gc();
      if (apps[0].deref()) return;
      console.log('collected');
      clearInterval(timer);
    }, 100);`);
  await program.printed('collected');
});

/** Prints after a collection and its finalizers, and keeps nothing alive. */
const COLLECTED = `
  setTimeout(() => {
    gc();
    setTimeout(() => console.log('collected'), 20).unref();
  }, 20).unref();`;

test('a worker, a listener and a result keep the process alive, and keep running', async () => {
  const listener = start('unreferenced', `
    await declare().app.onFailure((job) => console.log('failure of', job.task));
    ${COLLECTED}`);
  await listener.printed('collected');
  const caller = start('unreferenced', `
    await declare().task.submit(true);
    (await declare().task.submit(false)).result().then(console.log);
    ${COLLECTED}`);
  await caller.printed('collected');
  const worker = start('unreferenced', `void declare().app.work(); ${COLLECTED}`);
  await Promise.all([caller.printed('done'), listener.printed('failure of any')]);
  assert.equal(await caller.exited, 0);
  await worker.printed('collected');
  const late = start('unreferenced', 'await (await declare().task.submit(false)).result();');
  assert.deepEqual([await late.exited, await worker.stop()], [0, 0]);
  assert.equal(await listener.stop(), 'SIGTERM');
});

test('an unfinished submit keeps the process alive, and is retried', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const collected = latch();
  relay.response = () => (relay.calls.length < 3 ? [502, ''] : undefined);
  relay.delay = () => collected.opened;
  const submit = `declare().task.submit(false).then(() => console.log('accepted')); ${COLLECTED}`;
  const program = start('unfinished', submit, { RAFTQ_ADDRS: relay.address });
  await program.printed('collected');
  collected.open();
  await program.printed('accepted');
  assert.equal(await program.exited, 0);
});
