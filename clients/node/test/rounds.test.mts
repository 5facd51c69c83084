// Signals that are awaited again and carry many values, in the test queue and on a node.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { App, type DurableJob, type Duration, WaitTimeout } from 'raftq';

import { Cluster, quiet, stopAll, work } from './support.mjs';
import {
  LONG, REJECTED, errorOf, ignore, inMemory, newFixture, testCases,
} from './wait-fixture.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const CONFLICT = { code: 'ALREADY_EXISTS' };

function orLate(error: unknown): string {
  if (error instanceof WaitTimeout) return 'late';
  throw error;
}

const round = (job: DurableJob, name: string, timeout: Duration = '45d') =>
  job.waitFor(name, { signal: 's', timeout }).catch(orLate);

testCases({
  'rounds receive each value once, in order': async ({ app, submit, suspended }) => {
    const awaited: unknown[] = [];
    app.aroundRun((it, next) => next().then(() => awaited.push(it.waitingFor)));
    const job = await submit(async (it) => (
      [await round(it, 'a'), await round(it, 'b'), await round(it, 'c')]
    ), { delay: '1h' });
    await job.send('s', 1, { key: 'z' });
    await job.send('s', 2);
    await job.runNow();
    await suspended(job);
    assert.deepEqual([awaited, (await job.info()).waitingFor], [['s'], 's']);
    assert.match((await job.why()).join(), /["'`]s["'`]/);
    assert.ok((await job.send('s', 2)).duplicate);
    await assert.rejects(job.send('s', 9, { key: 'z' }), CONFLICT);
    await job.send('c', 'misnamed');
    await job.send('s', 1, { key: 'a' });
    assert.deepEqual([await job.result(), awaited], [[1, 2, 1], ['s', undefined]]);
    assert.ok((await job.send('s', 1, { key: 'z' })).duplicate);
    await assert.rejects(job.send('s', 1, { key: 'new' }), REJECTED);
    assert.ok(!('waitingFor' in (await job.info())));
  },

  'a value between rounds is kept, and changes no outcome': async ({ submit, suspended }) => {
    const job = await submit(async (it) => (
      [await round(it, 's', 0), await it.waitFor('go', LONG), await round(it, 'next', 0)]
    ));
    await suspended(job);
    await job.send('s', 1);
    await job.send('go');
    assert.deepEqual(await job.result(), ['late', null, 1]);
  },

  'a plain wait closes its signal until the next round': async ({ submit, suspended }) => {
    for (const [first, refusal] of [['late', REJECTED], [1, CONFLICT]] as const) {
      const job = await submit(async (it) => {
        const value = await it.waitFor('s', { timeout: 0 }).catch(orLate);
        await it.sleep('go', '1d');
        return [value, await round(it, 'again')];
      }, { delay: '1h' });
      if (first === 1) await job.send('s', 1, { key: 'first' });
      await job.runNow();
      await suspended(job);
      await assert.rejects(job.send('s', 2, { key: 'second' }), refusal);
      await job.send('go');
      await suspended(job, 2);
      await job.send('s', 2, { key: 'second' });
      assert.deepEqual(await job.result(), [first, 2]);
    }
  },

  'a deploy that adds rounds loses no value': async ({ submit, suspended }) => {
    const job = await submit((it) => (it.attempt === 1 ? it.waitFor('s', LONG) : round(it, 'a')));
    await suspended(job);
    await job.send('s', 1);
    assert.equal(await job.result(), 1);
  },

  'an open or resolved wait cannot change its signal': async ({ submit }) => {
    for (const timeout of [1, 0]) {
      const job = await submit(async (it) => {
        await it.waitFor('a', { signal: `s${it.attempt}`, timeout }).catch(orLate);
        await it.sleep('nap', 1);
      });
      assert.match(await errorOf(job), /^Final: .*"a"/);
    }
  },

  'a key and a signal have 1 to 128 bytes': async ({ submit }) => {
    const job = await submit(ignore, { delay: '1h' });
    await job.send('s', 1, { key: 'é'.repeat(64) });
    for (const bad of ['', '\n', 'x'.repeat(129)]) {
      await assert.rejects(job.send('s', 1, { key: bad }), /^TypeError.*`key`/);
      const waiting = await submit((it) => it.waitFor('a', { ...LONG, signal: bad }));
      assert.match(await errorOf(waiting), /^Final.*`signal`/);
    }
  },
});

test('a round takes a value after its deadline, if the job has not run yet', async () => {
  const { app, queue, submit, suspended } = inMemory();
  const job = await submit((it) => round(it, 'a', '1d'));
  await suspended(job);
  await app.queue('tasks').pause();
  await queue.advance('2d');
  await job.send('s', 1);
  await app.queue('tasks').resume();
  assert.equal(await job.result(), 1);
});

test('the commands in a type error correct the value, and keep the steps', async (t) => {
  const { app, submit } = newFixture(new App({ logger: quiet }), 'replace');
  work(t, app);
  let runs = 0;
  const parse = (value: unknown) => value === true || assert.fail();
  const job = await submit(async (it) => (
    [await it.step('a', () => ++runs), await it.waitFor('b', { ...LONG, signal: 's', parse })]
  ));
  await job.send('s', 'yes', { key: 'k' });
  for (const [, command = ''] of (await errorOf(job)).matchAll(/`raftq (.*?)`/g)) {
    await cluster.cli(...command.replace('VALUE', 'true').split(' '));
  }
  assert.deepEqual(await job.result(), [1, true]);
});

test('send() ignores the further arguments of a callback', async () => {
  const job = await inMemory().submit((it) => it.waitFor('a', LONG));
  const listener: (value: number, extra: unknown) => Promise<unknown> = job.send.bind(job, 'a');
  for (const extra of [null, 0, [], 'SIGTERM', { port: 53 }]) await listener(1, extra);
  assert.equal(await job.result(), 1);
  for (const bad of [{ key: 1 }, { key: 'k', other: 1 }]) {
    await assert.rejects(job.send('a', 1, bad), TypeError);
  }
});
