// A full cluster is reported as such, and is retried until the request's deadline.

import assert from 'node:assert/strict';
import type { ServerResponse } from 'node:http';
import { createRequire } from 'node:module';
import { text } from 'node:stream/consumers';
import { type TestContext, after, test } from 'node:test';
import { setImmediate as nextTurn } from 'node:timers/promises';

import { App, type Task } from 'raftq';

import {
  type Callback, Cluster, extendTimeouts, freePorts, latch, quiet, serve, stopAll, until, work,
} from './support.mjs';

const clock = createRequire(import.meta.url)('../../dist/clock.js') as
  { pauseRequest: (ms: number) => Promise<void> };

after(stopAll);

type Submit = (task: Task<string, unknown>) => Promise<unknown>[];

const SUBMITS: Record<string, Submit> = {
  'a single submit': (task) => [task.submit('x')],
  'merged submits': (task) => [1, 2, 3].map(() => task.submit('x')),
  'map()': (task) => [task.map(['x', 'y']).submit()],
};

/** The number of requests with single submits that a client has in flight. */
const REQUEST_SLOTS = 4;

const FULL = { code: 'RESOURCE_EXHAUSTED', unknown: false, message: /--resident-max/ };

function allReject(calls: Promise<unknown>[], expected: object): Promise<unknown> {
  return Promise.all(calls.map((call) => assert.rejects(call, expected)));
}

/**
 * Stops the client's clock, so that the machine's load cannot use up a deadline. Time passes only
 * in the client's pauses and through `advance`.
 */
function stopClock(t: TestContext) {
  let now = 0;
  const timers = new Set<{ due: number; run: () => void }>();
  t.mock.method(performance, 'now', () => now);
  t.mock.method(globalThis, 'setTimeout', (callback: Callback, ms: number, ...args: unknown[]) => {
    const timer = { due: now + ms, run: () => callback(...args) };
    timers.add(timer);
    return timer;
  });
  t.mock.method(globalThis, 'clearTimeout', (timer: never) => timers.delete(timer));
  const advance = async (ms: number) => {
    now += ms;
    for (const timer of timers) if (timer.due <= now && timers.delete(timer)) timer.run();
    // An expired try fails in the next turn.
    await nextTurn();
  };
  return { advance, pauses: t.mock.method(clock, 'pauseRequest', advance).mock };
}

type Verdict = 'full' | 'accepted' | 'lost';

/** Imitates a node. `respond` gets the number and the body of the request. */
async function startServer(
  t: TestContext,
  respond: (number: number, body: string) => Verdict | Promise<Verdict>,
) {
  let requests = 0;
  const handle = async (body: string, response: ServerResponse) => {
    const verdict = await respond(++requests, body);
    const { jobs, atomic } = JSON.parse(body) as { jobs?: unknown[]; atomic?: true };
    const [code, message] = ['RESOURCE_EXHAUSTED', 'raise --resident-max'];
    const accepted = { id: '1'.repeat(32), created: true };
    const each = verdict === 'full' ? { code, error: message } : accepted;
    const isRefused = verdict === 'full' && (!jobs || atomic);
    const result = jobs ? { jobs: jobs.map(() => each) } : each;
    response.statusCode = isRefused ? 429 : 200;
    if (verdict === 'lost') response.destroy();
    else response.end(JSON.stringify(isRefused ? { code, message } : result));
  };
  const { address, close } = await serve((request, response) => {
    void text(request).then((body) => handle(body, response), () => undefined);
  });
  t.after(close);
  return address;
}

const declare = (addrs: string[], requestTimeout: number) =>
  new App({ addrs, requestTimeout }).declare<string>('any');

for (const [name, submit] of Object.entries(SUBMITS)) {
  test(`${name}: the deadline does not cut the last try short`, async (t) => {
    const { advance } = stopClock(t);
    const address = await startServer(t, () => advance(700).then(() => 'full'));
    await allReject(submit(declare([address], 2000)), FULL);
  });

  test(`${name}: room just before the deadline is used`, async (t) => {
    stopClock(t);
    const address = await startServer(t, () => (performance.now() < 2490 ? 'full' : 'accepted'));
    await Promise.all(submit(declare([address], 2500)));
  });

  test(`${name}: the outcome stays unknown after a lost response`, async (t) => {
    stopClock(t);
    const task = declare([await startServer(t, (n) => (n === 1 ? 'lost' : 'full'))], 2000);
    await allReject(submit(task), { ...FULL, unknown: true });
  });

  test(`${name}: a node that is down does not hide the reason`, async (t) => {
    const down = (await freePorts(2)).map((port) => `127.0.0.1:${port}`);
    stopClock(t);
    await allReject(submit(declare([await startServer(t, () => 'full'), ...down], 2000)), FULL);
  });
}

for (const [name, leftMs] of Object.entries({ 'little time': 40, 'no time': -40 })) {
  test(`submits that queue behind others, and have ${name} left, get the reason too`, async (t) => {
    const { advance, pauses } = stopClock(t);
    const [paused, resumed] = [latch(), latch()];
    let pausing = 0;
    pauses.mockImplementation((ms: number) => {
      if (++pausing === REQUEST_SLOTS) paused.open();
      return pausing <= REQUEST_SLOTS ? resumed.opened : advance(ms);
    });
    const address = await startServer(t, async (_, body) => {
      if (body.includes('queued')) await advance(150);
      return 'full' as const;
    });
    const task = declare([address], 2000);
    const calls = [];
    for (let wave = 0; wave <= REQUEST_SLOTS; wave++) {
      // Submits that are this far apart do not share a request.
      await advance(110);
      const value = wave < REQUEST_SLOTS ? 'sent' : 'queued';
      calls.push(allReject([task.submit(value), task.submit(value)], FULL));
      await nextTurn();
    }
    await paused.opened;
    await advance(2000 - leftMs);
    resumed.open();
    await Promise.all(calls);
  });
}

test('an overloaded node is left for another', async (t) => {
  const addrs = [await startServer(t, () => 'full'), await startServer(t, () => 'accepted')];
  await declare(addrs, 50_000).submit('');
});

test('a real node reports that it is full, to submits and to saves', async (t) => {
  const cluster = await Cluster.start(1);
  await cluster.cli('cluster', 'limits', '--lease', '5m');
  const warnings: string[] = [];
  const logger = { ...quiet, warn: (message: string) => warnings.push(message) };
  const app = new App({ addrs: cluster.addrs, logger, requestTimeout: 2000 });
  app.task('saves', { queue: 'saves' }, (_: void, job) => (
    Promise.all([1, 2].map((n) => job.step(String(n), () => n)))
  ));
  const patient = new App({ addrs: cluster.addrs });
  const job = await patient.declare('saves', { queue: 'saves' }).submit();
  const filler = patient.declare<number>('filler', { queue: 'filler' });
  await filler.map(new Array<number>(1000).keys(), { meta: { text: 'x'.repeat(1800) } }).submit();
  await cluster.cli('cluster', 'limits', '--resident-max', '1MiB');

  // A try still ends before the 10 s in which a node retries by default.
  extendTimeouts(t);
  work(t, app);
  const calls = Object.values(SUBMITS).flatMap((submit) => submit(declare(cluster.addrs, 2000)));
  await allReject(calls, FULL);
  const warning = await until('the warning', () => warnings.find((it) => /is waiting/.test(it)));
  assert.match(warning, /--resident-max/);
  await cluster.cli('cluster', 'limits', '--resident-max', '1GiB');
  assert.deepEqual(await job.result(), [1, 2]);
});
