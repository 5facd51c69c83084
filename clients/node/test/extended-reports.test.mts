// A report carries the attempt's last progress.

import assert from 'node:assert/strict';
import { type TestContext, after, test } from 'node:test';

import { App } from 'raftq';

import type * as reporters from '../dist/worker/reporter.js';
import { type Relay, startRelay } from './relay.mjs';
import { Cluster, extendTimeouts, latch, path, quiet, stopAll, until, work } from './support.mjs';
import { newFixture } from './wait-fixture.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

let queues = 0;

async function start(t: TestContext, behaviour: Partial<Relay>) {
  extendTimeouts(t);
  const relay = Object.assign(await startRelay(t, cluster.addrs[0] ?? ''), behaviour);
  const fixture = newFixture(new App({ addrs: relay.address, logger: quiet }), `q${queues++}`);
  work(t, fixture.app);
  const bodies = (verb: string) =>
    relay.calls.filter((it) => it.verb === verb).map((it) => it.body);
  return { ...fixture, bodies };
}

for (const [state, last] of [['in flight', 1], ['unsent', 100]] as const) {
  test(`a report carries the last progress, which is ${state}`, async (t) => {
    // Only the report can deliver a value.
    const { submit, bodies } = await start(t, {
      rewrite: ({ verb, body }) => (verb === 'progress' ? '{}' : body),
      isUnanswered: ({ verb }) => verb === 'progress',
    });
    const job = await submit(async ({ progress }) => {
      progress(1, 'note');
      await until('the first value', () => bodies('progress').length);
      if (last > 1) progress(last, 'note');
    });
    await job.result();
    assert.deepEqual((await job.info()).progress, { percent: last, note: 'note' });
    assert.ok(bodies('progress').every((body) => body.includes('"percent":1,')));
  });
}

test('a report does not overtake the first of two values', async (t) => {
  const { Reporter } = (await import(path('../../dist/worker/reporter.js'))) as typeof reporters;
  t.mock.timers.enable({ apis: ['setTimeout'] });
  const [paths, response, reported] = [[] as string[], latch(), latch()];
  const request = (_: string, to: string) => {
    paths.push(to);
    return response.opened.then(() => ({ jobs: [{}] }));
  };
  const owner = { acknowledged: reported.open, refill: () => undefined };
  const reporter = new Reporter({ request } as never, 'w', owner as never);
  const job = { id: 'a', fence: 1 } as never;
  for (const percent of [1, 100]) reporter.progress(job, percent, '');
  reporter.report(job, { output: '' });
  await new Promise(setImmediate);
  assert.equal(paths.length, 1);
  response.open();
  await reported.opened;
  assert.deepEqual(paths, ['jobs/a:progress', 'workers/w:report']);
});

test('a report waits for an earlier one only while jobs wait for a slot', async () => {
  const { Reporter } = (await import(path('../../dist/worker/reporter.js'))) as typeof reporters;
  const sizes: number[] = [];
  const request = (_: string, __: string, { body }: { body: { jobs: unknown[] } }) => {
    sizes.push(body.jobs.length);
    return latch().opened;
  };
  const owner = { refill: () => undefined, hasSpare: () => reporter.size < 4 };
  const reporter: reporters.Reporter = new Reporter({ request } as never, 'w', owner as never);
  for (const fence of [1, 2, 3, 4]) {
    reporter.report({ id: 'a', fence } as never, { output: '' });
    await new Promise(setImmediate);
  }
  assert.deepEqual(sizes, [1, 3]);
});
