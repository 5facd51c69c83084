// A full cluster is reported as such, and is retried until the request's deadline.

import assert from 'node:assert/strict';
import { text } from 'node:stream/consumers';
import { type TestContext, after, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { App, type Task } from 'raftq';

import { Cluster, freePorts, quiet, serve, stopAll, until, work } from './support.mjs';

after(stopAll);

type Submit = (task: Task<string, unknown>) => Promise<unknown>[];

const SUBMITS: Record<string, Submit> = {
  'a single submit': (task) => [task.submit('x')],
  'merged submits': (task) => [1, 2, 3].map(() => task.submit('x')),
  'map()': (task) => [task.map(['x', 'y']).submit()],
};

const FULL = { code: 'RESOURCE_EXHAUSTED', unknown: false, message: /--resident-max/ };

function allReject(calls: Promise<unknown>[], expected: object): Promise<unknown> {
  return Promise.all(calls.map((call) => assert.rejects(call, expected)));
}

/** Imitates a node. `respond` gets the number of the request. */
async function startServer(
  t: TestContext,
  respond: (number: number) => 'full' | 'accepted' | 'lost',
  latencyMs = 0,
) {
  let requests = 0;
  const { address, close } = await serve((request, response) => void text(request).then((body) => {
    const verdict = respond(++requests);
    const { jobs, atomic } = JSON.parse(body) as { jobs?: unknown[]; atomic?: true };
    const [code, message] = ['RESOURCE_EXHAUSTED', 'raise --resident-max'];
    const accepted = { id: '1'.repeat(32), created: true };
    const each = verdict === 'full' ? { code, error: message } : accepted;
    const isRefused = verdict === 'full' && (!jobs || atomic);
    const result = jobs ? { jobs: jobs.map(() => each) } : each;
    const json = JSON.stringify(isRefused ? { code, message } : result);
    response.statusCode = isRefused ? 429 : 200;
    if (verdict === 'lost') response.destroy();
    else setTimeout(() => response.end(json), latencyMs);
  }));
  t.after(close);
  return address;
}

const declare = (addrs: string[], requestTimeout: number) =>
  new App({ addrs, requestTimeout }).declare<string>('any');

void describe('a node that keeps rejecting', { concurrency: true }, () => {
  for (const [name, submit] of Object.entries(SUBMITS)) {
    test(`${name}: the deadline does not cut the last try short`, async (t) => {
      const task = declare([await startServer(t, () => 'full', 700)], 2000);
      await allReject(submit(task), FULL);
    });

    test(`${name}: room just before the deadline is used`, async (t) => {
      let opens = Infinity;
      const address = await startServer(t, () => (performance.now() < opens ? 'full' : 'accepted'));
      const task = declare([address], 2500);
      opens = performance.now() + 2400;
      await Promise.all(submit(task));
    });

    test(`${name}: the outcome stays unknown after a lost response`, async (t) => {
      const task = declare([await startServer(t, (n) => (n === 1 ? 'lost' : 'full'))], 2000);
      await allReject(submit(task), { ...FULL, unknown: true });
    });

    test(`${name}: a node that is down does not hide the reason`, async (t) => {
      const down = (await freePorts(2)).map((port) => `127.0.0.1:${port}`);
      await allReject(submit(declare([await startServer(t, () => 'full'), ...down], 2000)), FULL);
    });
  }

  test('submits that queue behind others get the reason too', async (t) => {
    const task = declare([await startServer(t, () => 'full', 150)], 2000);
    const calls = [];
    for (let wave = 0; wave < 6; wave++) {
      calls.push(allReject([task.submit('a'), task.submit('b')], FULL));
      // Submits that are this far apart do not share a request.
      await sleep(110);
    }
    await Promise.all(calls);
  });

  test('an overloaded node is left for another', async (t) => {
    const addrs = [await startServer(t, () => 'full'), await startServer(t, () => 'accepted')];
    await declare(addrs, 50_000).submit('');
  });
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

  work(t, app);
  const calls = Object.values(SUBMITS).flatMap((submit) => submit(declare(cluster.addrs, 2000)));
  await allReject(calls, FULL);
  assert.match(await until('the warning', () => warnings[0]), /is waiting.*--resident-max/);
  await cluster.cli('cluster', 'limits', '--resident-max', '1GiB');
  assert.deepEqual(await job.result(), [1, 2]);
});
