// A real worker under fake timers, which an application's tests install before or after the import.

import assert from 'node:assert/strict';
import { after, describe, test } from 'node:test';

import { startRelay } from './relay.mjs';
import { Cluster, Process, path, serve, stopAll, until } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const FAKES = {
  'node:test': `
    const { timers } = require('node:test').mock;
    timers.enable();
    globalThis.advance = (ms) => timers.tick(ms);`,
  // Jest also replaces the clock and `nextTick`, which Node.js's own modules keep.
  'Jest': `
    let [now, timers] = [0, []];
    const add = (callback, _ms, ...args) => {
      const timer = { run: () => callback(...args), unref: () => timer };
      timers.push(timer);
      return timer;
    };
    const clear = (timer) => (timers = timers.filter((each) => each !== timer));
    require('node:perf_hooks').performance.now = () => now;
    const nextTick = Object.assign(() => undefined, { clock: {} });
    Object.assign(globalThis, {
      setTimeout: add, setInterval: add, clearTimeout: clear,
      setImmediate: (callback, ...args) => add(callback, 0, ...args),
      performance: { now: () => now },
      process: Object.create(process, { nextTick: { value: nextTick } }),
      advance: (ms) => {
        now += ms;
        for (let round = 0; round < 2; round++) timers.splice(0).forEach((it) => it.run());
      },
    });`,
};

const LOAD = `const { App } = require(${JSON.stringify(path('../..'))});`;

const PROGRAM = `
  const app = new App({ logger: { info() {}, warn: console.log } });
  const task = app.task('any', { queue: process.env.QUEUE }, async (_, job) => {
    await job.step('alone', () => null);
    // This expires the timers of the request that waits for the result.
    advance(3_600_000);
    return Promise.all([1, 2].map((n) => job.step(String(n), () => n)));
  });
  const stopping = new AbortController();
  const worker = app.work({ signal: stopping.signal });
  process.once('SIGUSR2', async () => {
    console.log('result', await (await task.submit()).result());
    stopping.abort();
    await worker;
    console.log('stopped');
  });`;

void describe('a worker runs jobs', { concurrency: true }, () => {
  for (const [name, fake] of Object.entries(FAKES)) {
    for (const [order, parts] of Object.entries({ before: [fake, LOAD], after: [LOAD, fake] })) {
      test(`with the timers of ${name}, installed ${order} the import`, async (t) => {
        const relay = await startRelay(t, cluster.addrs[0] ?? '');
        const count = (verb: string) => relay.calls.filter((call) => call.verb === verb).length;
        // The first save needs a retry, and succeeds only once the program waits for the result.
        const isWaiting = () => relay.calls.some(({ url }) => /jobs\/\w+\?wait=/.test(url));
        relay.response = ({ verb }) => (
          verb === 'save-step' && (count(verb) === 1 || !isWaiting()) ? [502, ''] : undefined
        );
        const env = { RAFTQ_ADDRS: relay.address, QUEUE: `${name.replace(':', '-')}-${order}` };
        const program = Process.node(['--eval', [...parts, PROGRAM].join('\n')], env);
        // By then, a worker that took its event loop for blocked would accept no jobs.
        await until('five heartbeats', () => count('heartbeat') >= 5);
        program.signal('SIGUSR2');
        await program.printed('stopped');
        assert.match(program.output, /^result \[ 1, 2 \]$/m);
        assert.equal(await program.exited, 0);
      });
    }
  }
});

test('the fake clock ends the pauses between tries', async (t) => {
  let requests = 0;
  const failing = await serve((request, response) => {
    request.resume();
    if (++requests <= 3) response.writeHead(503).end('{"code":"UNAVAILABLE","message":"down"}');
    else response.end(JSON.stringify({ id: '1'.repeat(32), created: true }));
  });
  t.after(() => failing.close());
  const submit = `
    const realTimeout = setTimeout;
    let pauses = 0;
    globalThis.setTimeout = (callback, ms) => realTimeout(callback, ms < 100 && ++pauses ? 0 : ms);
    ${LOAD}
    const app = new App({ addrs: '${failing.address}' });
    app.declare('any').submit().then(() => console.log('pauses:', pauses));`;
  await Process.node(['--eval', submit], {}).printed('pauses: 3');
});

test('a submit and a read time out when the fake clock passes their deadline', async (t) => {
  let requests = 0;
  const silent = await serve(() => requests++);
  t.after(() => silent.close());
  const calls = `
    const app = new App({ addrs: '${silent.address}' });
    for (const call of [app.declare('any').submit(), app.queue('any').counts()]) {
      call.catch((error) => console.log(error.code));
    }
    process.once('SIGUSR2', () => advance(20_000));`;
  const program = Process.node(['--eval', [FAKES.Jest, LOAD, calls].join('\n')], {});
  await until('the requests', () => requests >= 2);
  program.signal('SIGUSR2');
  await program.printed('UNAVAILABLE\nUNAVAILABLE');
});

const UNIT_TEST = `
  const app = new App();
  app.testing();
  const task = app.task('any', async (_, job) => {
    await job.waitFor('early', { timeout: '1d' });
    await Promise.all([1, 2, 3].map((n) => job.step(String(n), () => n)));
    await new Promise((resolve) => setTimeout(resolve, 1000));
    return 'done';
  });
  task.submit().then(async (job) => {
    await job.send('early');
    job.result().then(console.log);
    realImmediate(() => advance(1000));
  });`;

for (const [name, fake] of Object.entries(FAKES)) {
  for (const [order, parts] of Object.entries({ before: [fake, LOAD], after: [LOAD, fake] })) {
    test(`the test queue reaches a timer in one turn: ${name}, ${order} the import`, async () => {
      const source = ['const realImmediate = setImmediate;', ...parts, UNIT_TEST].join('\n');
      const program = Process.node(['--eval', source], {});
      await program.printed('done\n');
    });
  }
}

/** Each handler replays one step, which takes one turn. Its other steps and waits take none. */
const REPLAYS = {
  'a wait': `
    await job.step('ask', () => null);
    await job.waitFor('ok', { timeout: '1d' });`,
  'a wait beside the step': `
    await Promise.all([job.step('ask', () => null), job.waitFor('ok', { timeout: '1d' })]);`,
  'parallel steps': `
    await job.step('ask', () => null);
    if (job.attempt === 1) throw new Error('planned');
    await Promise.all([1, 2, 3].map((n) => job.step(String(n), () => n)));`,
  'a cursor and a wait': `
    await job.step('ask', () => null);
    await (await job.cursor('seen', 0)).save(1);
    await job.waitFor('ok', { timeout: '1d' });`,
};

for (const [name, steps] of Object.entries(REPLAYS)) {
  test(`the test queue reaches a timer one turn after a replay: ${name}`, async () => {
    const unitTest = `
      const app = new App({ logger: { info() {}, warn() {} } });
      const queue = app.testing();
      const task = app.task('any', { retries: 1, backoff: '5m' }, async (_, job) => {
        ${steps}
        await new Promise((resolve) => setTimeout(resolve, 1000));
        return 'done';
      });
      task.submit().then(async (job) => {
        await queue.advance(0);
        await job.send('ok');
        job.result().then(console.log);
        realImmediate(() => realImmediate(() => advance(1000)));
      });`;
    const source = ['const realImmediate = setImmediate;', LOAD, FAKES['node:test'], unitTest];
    await Process.node(['--eval', source.join('\n')], {}).printed('done\n');
  });
}

test('the package loads with a mock of `node:timers/promises`', async () => {
  // Like `jest.mock()`, this replaces the module for `require` only.
  const mock = `
    const { prototype } = require('node:module');
    const load = prototype.require;
    prototype.require = function (id) {
      return id === 'node:timers/promises' ? { setTimeout() {} } : load.call(this, id);
    };`;
  const run = `
    const app = new App();
    app.testing();
    app.task('any', (_, job) => job.sleep('nap', 1).then(() => 'done')).submit()
      .then((job) => job.result()).then(console.log);`;
  await Process.node(['--eval', [mock, LOAD, run].join('\n')], {}).printed('done\n');
});
