// Sleeps, waits and signals, in the test queue and on a node.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { App, type DurableJob, Final, type JobOptions, Suspended, WaitTimeout } from 'raftq';

import { failure, numbers } from './behaviour.mjs';
import { startRelay } from './relay.mjs';
import { Cluster, latch, quiet, stopAll, work } from './support.mjs';
import {
  type Fixture, type Handler, LONG, REJECTED, errorOf, ignore, inMemory, newFixture, testCases,
} from './wait-fixture.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const CASES: Record<string, (fixture: Fixture) => Promise<void>> = {
  'a signal wakes the job, which replays its steps': async ({ submit, suspended, errors }) => {
    let runs = 0;
    const job = await submit(async ({ step, waitFor }) => (
      [await step('a', () => ++runs), await waitFor('a', LONG), await waitFor('b', LONG)]
    ));
    await suspended(job);
    const { error, cause } = await job.info();
    assert.deepEqual([error, cause], [null, undefined]);
    assert.match((await job.why()).join(), /\Wa\W.* until /);
    assert.deepEqual(await job.send('a', { b: ['"é'] }), { status: 'pending', duplicate: false });
    await suspended(job, 2);
    await job.send('b');
    assert.deepEqual([await job.result(), errors], [[1, { b: ['"é'] }, null], []]);
    assert.equal((await job.checkpoints()).length, 1);
  },

  'an early signal is kept, and the first value wins': async ({ app, submit }) => {
    const job = await submit((it) => it.waitFor('a', { timeout: 0 }), { delay: '1h' });
    await job.send('a', 1);
    await assert.rejects(job.send('a', 2), { code: 'ALREADY_EXISTS' });
    assert.equal((await app.queue((await job.info()).queue).counts()).held, 1);
    await job.runNow();
    assert.deepEqual([await job.result(), (await job.info()).attempt], [1, 1]);
    assert.deepEqual(await job.send('a', 1), { status: 'completed', duplicate: true });
    await assert.rejects(job.send('b'), REJECTED);
    await assert.rejects(app.job(randomUUID()).send('a'), { code: 'NOT_FOUND' });
  },

  'a signal that arrives while the attempt ends is not lost': async ({ app, submit }) => {
    const job = await submit((it) => (
      it.waitFor('a', LONG).finally(() => app.job(it.id).send('a', 'sent'))
    ));
    assert.equal(await job.result(), 'sent');
    const { createdAt, finishedAt } = await job.info();
    assert.ok(Number(finishedAt) - Number(createdAt) < 86_400_000);
  },

  'a timeout is final, and a retry waits again': async ({ submit, suspended }) => {
    let timeout = '1ms';
    const job = await submit((it) => it.waitFor('a', { timeout }), { retries: 5 });
    assert.match(await errorOf(job), /^WaitTimeout: the signal "a"/);
    await assert.rejects(job.send('a', 'late'), REJECTED);
    timeout = '1d';
    await job.retry();
    await suspended(job, 3);
    await job.send('a', 'in time');
    assert.equal(await job.result(), 'in time');
  },

  'a retry keeps outcomes and signals, and a restart discards them': async ({ submit }) => {
    let timeout = 0;
    const job = await submit(async ({ waitFor, step }) => {
      const poll = (name: string) =>
        waitFor(name, { timeout }).catch((error: unknown) => error instanceof WaitTimeout);
      const values = [await poll('a')];
      await step('after', ignore);
      throw new Final(String([...values, await poll('b')]));
    }, { delay: '1h' });
    await job.send('b', 'sent');
    await job.runNow();
    assert.equal(await errorOf(job), 'Final: true,sent');
    timeout = 86_400_000;
    await job.retry();
    assert.equal(await errorOf(job), 'Final: true,sent');
    timeout = 0;
    await job.retry({ restart: true });
    assert.equal(await errorOf(job), 'Final: true,true');
  },

  'a failed job keeps a signal for its retry': async ({ submit }) => {
    let runs = 0;
    const job = await submit((it) => (++runs > 1 ? it.waitFor('a', LONG) : assert.fail()));
    await failure(job);
    assert.equal((await job.send('a', 1)).status, 'failed');
    await job.retry();
    assert.equal(await job.result(), 1);
  },

  'only a signal ends a sleep early, and a cancel runs no code': async ({ submit, suspended }) => {
    const events: string[] = [];
    const job = await submit(async (it) => {
      for (const name of ['a', 'b']) await it.sleep(name, '45d').finally(() => events.push(name));
    });
    await suspended(job);
    await job.runNow();
    await suspended(job, 2);
    await job.send('a');
    await suspended(job, 3);
    assert.ok(await job.cancel());
    await assert.rejects(job.send('b'), REJECTED);
    assert.deepEqual(events, ['a', 'a', 'a', 'b']);
  },

  "a wait's first outcome restores the retries, and its replay does not": async ({ submit }) => {
    const seen: boolean[] = [];
    await failure(await submit(async (job) => {
      if (job.attempt > 1) await job.sleep('a', 1);
      seen.push(job.isLastAttempt);
      throw new Error('again');
    }, { retries: 1, backoff: 1 }));
    assert.deepEqual(seen, [false, false, true]);
  },

  'a waiting job shows no earlier failure': async ({ submit, suspended }) => {
    const handler: Handler = (it) => (it.attempt > 1 ? it.sleep('a', '1d') : assert.fail());
    const job = await submit(handler, { retries: 1, backoff: '10m' });
    await suspended(job);
    assert.equal((await job.info()).cause, 'error');
    await job.runNow();
    await suspended(job, 2);
    assert.equal((await job.info()).cause, undefined);
  },

  'the log says that running steps delay a wait': async ({ submit, suspended }) => {
    const job = await submit((it) => (
      Promise.all([it.step('slow', () => sleep(20)), it.sleep('a', '1d')])
    ));
    await suspended(job);
    assert.match((await job.info()).logs, /must not await/);
  },

  'a sealed attempt starts nothing, and an error is the wait': async ({ app, submit, errors }) => {
    const events: unknown[] = [];
    app.aroundRun((job, next) => next().then(() => events.push(job.waitingFor ?? 'done')));
    const endings: Handler[] = [
      () => Promise.reject(new Error('wrapped')),
      async (job) => {
        for (;;) await job.sleep('loop', 1).catch(ignore);
      },
    ];
    for (const end of endings) {
      const job = await submit(async (it) => {
        const cursor = await it.cursor('saved', 0);
        return it.sleep('a', 1).then(() => cursor.value, async (first: unknown) => {
          const calls = [
            it.step('undo', () => events.push('undo')), it.cursor('other', 0), cursor.save(1),
            it.sleep('a', 1), it.waitFor('b', LONG),
          ];
          const thrown = await Promise.all(calls.map((call) => call.catch((it: unknown) => it)));
          events.push(first instanceof Suspended && thrown.every((each) => each === first));
          return end(it);
        });
      });
      assert.equal(await job.result(), 0);
      assert.deepEqual([events.splice(0), errors], [[true, 'a', 'done'], []]);
    }
  },

  'a wait does not begin after its handler has ended': async ({ submit, errors }) => {
    const job = await submit((it) => {
      void it.sleep('a', 1);
      return it.attempt;
    }, { killAfter: '1m' });
    assert.deepEqual([await job.result(), errors], [1, []]);
  },

  'running steps finish first, without the limit of killAfter': async ({ submit, errors }) => {
    const events: string[] = [];
    const job = await submit((it) => Promise.all([
      it.sleep('a', 1).finally(() => events.push('cleanup')),
      it.step('slow', async () => {
        await sleep(100);
        await it.step('nested', () => events.push(it.waitingFor ?? 'step'));
      }),
    ]).then(() => it.attempt), { killAfter: 1 });
    assert.deepEqual([await job.result(), errors], [2, []]);
    assert.deepEqual(events, ['step', 'cleanup', 'cleanup']);
  },

  "a running step's final error outranks the wait": async ({ app, submit }) => {
    const seen: string[] = [];
    app.aroundRun((_, next) => next().catch((error: unknown) => seen.push(String(error))));
    const job = await submit((it) => Promise.all([
      it.waitFor('a', LONG),
      it.step('slow', () => sleep(20).then(() => Promise.reject(new Final('declined')))),
    ]));
    assert.deepEqual([await errorOf(job), seen], ['Final: declined', ['Final: declined']]);
  },

  'a misuse is final': async ({ submit }) => {
    const misuses: [RegExp, Handler, JobOptions?][] = [
      [/inside a step/, (job) => job.step('a', () => job.sleep('b', 1))],
      [/one at a time/, (job) => Promise.all([job.sleep('a', '1d'), job.waitFor('b', LONG)])],
      [/one at a time/, (job) => Promise.all([
        job.sleep('a', '1d'), job.step('slow', ignore).then(() => job.sleep('b', 1)),
      ])],
      [/used twice/, (job) => Promise.all([job.sleep('a', '1d'), job.sleep('a', '1d')])],
      [/used twice/, (job) => job.sleep('a', 0).then(() => job.sleep('a', 0))],
      [/used twice/, (job) => (job.attempt === 1 ? job.sleep('a', 1) : job.waitFor('a', LONG))],
      [/`name`/, (job) => job.sleep('', 1)],
      [/`time`/, (job) => job.sleep('a', '4000d')],
      [/`timeout`/, (job) => job.waitFor('a', undefined as never)],
      [/runs again/, (job) => job.sleep('a', 1), { atMostOnce: true }],
    ];
    for (const [pattern, handler, options = { retries: 1, backoff: '10m' }] of misuses) {
      const error = await errorOf(await submit(handler, options));
      assert.match(error, pattern);
      assert.match(error, /^Final: /);
    }
  },

  'a rejected wait fails the job, whatever the handler catches': async ({ submit, errors }) => {
    const rejected: [RegExp, (job: DurableJob) => Promise<unknown>, JobOptions?][] = [
      [/used twice/, (job) => job.sleep('a', 0).then(() => job.sleep('a', 0))],
      [/runs again/, (job) => job.waitFor('a', LONG), { atMostOnce: true }],
      [/`name`/, (job) => job.waitFor('', LONG)],
      [/`time`/, (job) => job.sleep('a', 'soon')],
      [/`time`/, (job) => Promise.all([job.sleep('a', '1d'), job.sleep('b', 'soon')])],
      [/inside a step/, (job) => job.step('outer', async () => {
        await job.step('inner', () => job.sleep('a', 1).catch(ignore)).catch(ignore);
        await job.step('nested', () => started.push('nested')).catch(ignore);
      })],
    ];
    const endings: Handler[] = [
      () => 'caught',
      () => Promise.reject(new Error('wrapped')),
      async (job) => {
        for (;;) await job.sleep('', 1).catch(ignore);
      },
    ];
    const started: string[] = [];
    for (const [pattern, wait, options] of rejected) {
      for (const end of endings) {
        const job = await submit(async (it) => {
          await wait(it).catch(ignore);
          await it.step('later', () => started.push('step')).catch(ignore);
          await it.sleep('later', 0).then(() => started.push('sleep'), ignore);
          return end(it);
        }, options);
        assert.match(await errorOf(job), pattern);
        assert.deepEqual([started, await job.checkpoints()], [[], []]);
        assert.deepEqual(errors.splice(0).map((error) => error instanceof Final), [true]);
      }
    }
  },

  'a rejected wait lets a running step finish': async ({ submit }) => {
    const caught = latch();
    const job = await submit((it) => Promise.all([
      it.step('slow', () => caught.opened.then(() => it.step('nested', ignore))),
      sleep(5).then(() => it.sleep('', 0)).catch(() => caught.open()),
    ]).then(ignore));
    assert.match(await errorOf(job), /`name`/);
    assert.equal((await job.checkpoints()).length, 2);
  },

  'a timeout and a value of the wrong type can be caught': async ({ submit }) => {
    const job = await submit(async (it) => {
      await assert.rejects(it.waitFor('a', { timeout: 0 }), WaitTimeout);
      await assert.rejects(it.waitFor('b', { ...LONG, schema: numbers('n') }), Final);
      return it.step('later', () => 'done');
    }, { delay: '1h' });
    await job.send('b', { n: '1' });
    await job.runNow();
    assert.equal(await job.result(), 'done');
  },

  'a value of the wrong type raises an error in the handler': async ({ submit }) => {
    const parse = (value: unknown) => (typeof value === 'boolean' ? value : assert.fail('no flag'));
    const checks: [Handler, unknown, unknown, RegExp][] = [
      [(job) => job.waitFor('a', { ...LONG, parse }), false, 'false', /^Final.*"a": no flag/],
      [
        (job) => job.waitFor('a', { ...LONG, schema: numbers('n') }), { n: 1 }, { n: '1' },
        /^Final.*value\.n: expected a number/,
      ],
    ];
    for (const [handler, right, wrong, pattern] of checks) {
      const [good, bad] = [await submit(handler), await submit(handler)];
      await Promise.all([good.send('a', right), bad.send('a', wrong)]);
      assert.deepEqual(await good.result(), right);
      assert.match(await errorOf(bad), pattern);
    }
  },

  'a signal beyond a limit is rejected': async ({ submit }) => {
    const largest = 'x'.repeat((16 << 10) - 2);
    for (const [length, value] of [[1000, ''], [64, largest]] as const) {
      const job = await submit(ignore, { delay: '1h' });
      let sent = 0;
      await Promise.all(Array.from({ length: 32 }, async () => {
        while (sent < length) await job.send(String(sent++), value);
      }));
      await assert.rejects(job.send('more', 1), REJECTED);
      await assert.rejects(job.send('a', `${largest}x`), RangeError);
      await assert.rejects(job.send('a', new Date()), TypeError);
      await assert.rejects(job.send('\n'), TypeError);
    }
  },
};

testCases(CASES);

test('a sleep ends on the clock of the test queue, whatever calls runNow()', async () => {
  const { queue, submit, errors } = inMemory();
  const job = await submit((it) => it.sleep('a', '45d'));
  await queue.advance(45 * 86_400_000 - 1);
  for (let call = 0; call < 1001; call++) await job.runNow().then(() => queue.advance(0));
  assert.equal((await job.info()).status, 'pending');
  await queue.advance(1);
  assert.deepEqual([(await job.info()).status, errors], ['completed', []]);
});

test('a timely signal wins although the job runs after the deadline', async () => {
  const { app, queue, submit, suspended } = inMemory();
  const job = await submit((it) => it.waitFor('a', { timeout: '1d' }));
  await suspended(job);
  await app.queue('tasks').pause();
  await job.send('a', 1);
  await queue.advance('2d');
  await app.queue('tasks').resume();
  assert.equal(await job.result(), 1);
});

test('the test queue allows 1,000 waits', async () => {
  const job = await inMemory().submit(async (it) => {
    for (let count = 1; ; count++) await it.sleep(String(count), 0);
  });
  assert.match(await errorOf(job), /"1001", because a job may have at most 1000/);
});

test('a deploy during the cleanup of a sealed attempt repeats it before the wait', async (t) => {
  const { app, submit, suspended, errors } = newFixture(new App({ logger: quiet }), 'deploy');
  const caught = latch();
  const held = async () => (await app.queue('deploy').counts()).held;
  let cleanups = 0;
  const job = await submit((it) => it.sleep('a', '1d').finally(async () => {
    it.log('cleaning');
    caught.open();
    if (++cleanups === 1) await once(it.signal, 'abort');
  }));
  const stop = work(t, app, { grace: 0 });
  await caught.opened.then(stop);
  await suspended(job);
  assert.equal(await held(), 0);
  work(t, app);
  await suspended(job, 2);
  assert.deepEqual([await held(), cleanups, errors], [1, 2, []]);
});

test('a deploy requeues the job, before or after a rejected wait', async (t) => {
  for (const order of ['before', 'after']) {
    const { app, submit, suspended, errors } = newFixture(new App({ logger: quiet }), order);
    const ready = latch();
    const job = await submit(async (it) => {
      if (order === 'after') await it.sleep('', 1).catch(ignore);
      ready.open();
      await once(it.signal, 'abort');
      await it.sleep('', 1);
    });
    await ready.opened.then(work(t, app, { grace: 0 }));
    await suspended(job);
    assert.deepEqual(errors, []);
  }
});

test('a wait survives a lost response, keeps its log, and replays without a write', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const waits = (name: string) =>
    relay.calls.filter(({ verb, body }) => verb === 'wait-for' && body.includes(name)).length;
  relay.isUnanswered = ({ verb }) => verb === 'wait-for' && waits('second') === 1;
  const app = new App({ addrs: relay.address, logger: quiet });
  const { submit, suspended } = newFixture(app, 'lost');
  work(t, app);
  const job = await submit(async (it) => {
    it.log('before');
    await it.sleep('first', 0);
    return it.waitFor('second', LONG);
  });
  await suspended(job);
  assert.equal((await job.info()).logs, 'before\n');
  const asked = waits('first');
  await job.send('second', 1);
  assert.deepEqual([await job.result(), waits('first')], [1, asked]);
});
