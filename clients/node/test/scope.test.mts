// An attempt is a closed scope: it waits for its steps, and nothing leaks from it.

import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

import { App, Final, type Job } from 'raftq';

import { failure, testBoth } from './behaviour.mjs';
import { signalSelf } from './blocking-app.mjs';
import { CLI, Cluster, Process, latch, path, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const saved = async (job: Job) => (await job.checkpoints()).map((it) => it.name);
const fail = () => Promise.reject(new Error('planned'));
const patient = { retries: 3, backoff: 1, killAfter: '1m' };

testBoth({
  'a failed step waits for its sibling, which is saved and starts no other': (app, queue) => {
    const events: string[] = [];
    app.aroundRun((_, next) => next().finally(() => events.push('hook')));
    const task = app.task('order', { queue, ...patient }, async (_: void, job) => {
      const charge = async () => {
        await job.step('charge', async () => {
          await sleep(200, undefined, { signal: job.signal });
          await job.step('nested', () => events.push('charge'));
        });
        await job.step('ship', () => events.push('ship'));
      };
      await Promise.all([charge(), job.step('mail', () => (job.attempt === 1 ? fail() : 1))]);
    });
    return async () => {
      await (await task.submit()).result();
      assert.deepEqual(events, ['charge', 'hook', 'ship', 'hook']);
    };
  },

  'a Final wins although a sibling has failed first': (app, queue) => {
    const task = app.task('declined', { queue, ...patient }, (_: void, job) => {
      const mail = job.step('mail', fail);
      const decline = () => Promise.reject(new Final('declined'));
      const charge = job.step('charge', () => mail.catch(() => sleep(20)).then(decline));
      return Promise.all([charge, mail]);
    });
    return async () => {
      const { attempt, error } = await failure(await task.submit());
      assert.equal(attempt, 1);
      assert.match(error ?? '', /declined/);
    };
  },

  'a step or save without await is stored before the job completes': (app, queue) => {
    const task = app.task('hasty', { queue, ...patient }, async (_: void, job) => {
      const cursor = await job.cursor('rows', 0);
      void job.step('slow', () => sleep(100));
      void cursor.save(1);
    });
    return async () => {
      const job = await task.submit();
      await job.result();
      assert.deepEqual((await saved(job)).sort(), ['rows', 'slow']);
    };
  },

  'after killAfter, a step is aborted and the outcome of its handler stands': (app, queue) => {
    const [signals, errors]: [AbortSignal[], string[]] = [[], []];
    app.onError((error, attempt) => attempt && errors.push(String(error)));
    const task = app.task('hangs', { queue, ...patient, killAfter: 50 }, (_: void, job) => {
      signals.push(job.signal);
      const other = job.attempt === 1 ? fail() : Promise.resolve('done');
      return Promise.race([job.step('never', () => latch().opened), other]);
    });
    return async () => {
      const job = await task.submit();
      assert.equal(await job.result(), 'done');
      assert.match((await job.info()).logs, /still running 50 ms after its handler had ended/);
      assert.deepEqual(signals.map((it) => it.aborted), [true, true]);
      assert.deepEqual(errors, ['Error: planned']);
    };
  },

  'a timeout aborts only the step that a handler has left behind': (app, queue) => {
    const task = app.task('hedges', { queue, ...patient, timeout: 300 }, (_: void, job) => {
      const slow = job.step('slow', () => once(job.signal, 'abort').then(() => 'partial'));
      return Promise.race([slow, Promise.resolve('done')]);
    });
    return async () => {
      const job = await task.submit();
      assert.deepEqual([await job.result(), await saved(job)], ['done', []]);
    };
  },

  'nothing is saved after a timeout, however the code has learned of it': (app, queue) => {
    const options = { queue, timeout: 500, killAfter: '1m' };
    const inTime = new Set<string>();
    const task = app.task('late', options, async (_: void, job) => {
      const aborted = once(job.signal, 'abort').then(() => 'done');
      const { signal } = job;
      const combined = AbortSignal.any([signal]);
      const cursor = await job.cursor('rows', 0);
      const uses = {
        flag: () => aborted,
        polls: () => until('the abort', () => combined.aborted),
        saves: () => aborted.then(() => cursor.save(1)),
        listens: () => once(signal, 'abort'),
        combines: () => once(AbortSignal.any([signal]), 'abort'),
        catches: () => aborted.then(job.throwIfAborted).catch(() => undefined),
        nests: () => job.step('inner', () => {
          inTime.add(job.id);
          return once(signal, 'abort').then(fail);
        }).catch(() => 0),
      };
      await Promise.all([
        aborted.then(() => cursor.save(2)),
        ...Object.entries(uses).map(([name, use]) => job.step(name, () => use().then(() => 1))),
      ]);
    });
    return async () => {
      // After a stall, a job can time out before its last step has started.
      const job = await until('a job whose steps start in time', async () => {
        const each = await task.submit();
        assert.match((await failure(each)).error ?? '', /timed out/);
        return inTime.has(each.id) ? each : undefined;
      });
      assert.deepEqual(await saved(job), []);
    };
  },

  'a race of steps has the same winner in a retry': (app, queue) => {
    const winners: string[] = [];
    const task = app.task('race', { queue, ...patient }, async (_: void, job) => {
      const decided = latch();
      const slow = job.step('slow', () => decided.opened.then(() => 'slow'));
      const fast = async () => {
        await job.step('first', () => null);
        return job.step('fast', () => 'fast');
      };
      winners.push(await Promise.race([slow, fast()]));
      decided.open();
      await slow;
      if (job.attempt === 1) await fail();
    });
    return async () => {
      await (await task.submit()).result();
      assert.deepEqual(winners, ['fast', 'fast']);
    };
  },

  "an attempt inherits no context from a submitter or another attempt's hook": (app, queue) => {
    const tenant = new AsyncLocalStorage<string>();
    const seen: unknown[] = [];
    app.aroundRun((job, next) => {
      seen.push(tenant.getStore());
      tenant.enterWith(job.id);
      return next();
    });
    const task = app.task('tenant', { queue }, (n: number) => n);
    return () => tenant.run('submitter', async () => {
      for (const job of await task.map([1, 2, 3]).submit()) await job.result();
      assert.deepEqual(seen, [undefined, undefined, undefined]);
    });
  },

  'a failed attempt keeps no memory': (app, queue) => {
    setFlagsFromString('--expose-gc');
    const collect = runInNewContext('gc') as () => void;
    const kept: WeakRef<object>[] = [];
    const task = app.task('large', { queue }, async (_: number, job) => {
      const data = { rows: [1] };
      kept.push(new WeakRef(data));
      job.signal.addEventListener('abort', () => data.rows.pop());
      await Promise.resolve();
      throw Object.assign(new Error('planned'), { data });
    });
    return async () => {
      for (const job of await task.map([1, 2, 3]).submit()) await failure(job);
      await until('the collection', () => {
        collect();
        return kept.every((it) => it.deref() === undefined);
      });
    };
  },
});

test('a job that arrives while a handler polls does not inherit its context', async (t) => {
  const app = new App({ logger: quiet });
  const tenant = new AsyncLocalStorage<string>();
  const read = app.task('read', { queue: 'polled' }, () => tenant.getStore() ?? 'none');
  const waiting = await read.submit(undefined, { delay: '1d' });
  const busy = app.task('busy', { queue: 'polled' }, (_: void, job) => tenant.run('busy', () => {
    execFileSync(process.env.RAFTQ ?? '', ['run-now', waiting.id]);
    for (const end = performance.now() + 500; performance.now() < end;) job.throwIfAborted();
  }));
  await busy.submit();
  work(t, app);
  assert.equal(await waiting.result(), 'none');
});

test('a worker starts no job after a signal that arrived during a blocking handler', async () => {
  await signalSelf.map([0, 1, 2, 3, 4]).submit();
  const worker = Process.node([CLI, 'worker', path('blocking-app.mjs'), '--queue', 'burst']);
  assert.equal(await worker.exited, 0);
  assert.deepEqual(worker.output.match(/job \d started/g), ['job 0 started']);
  const { pending, completed } = await new App().queue('burst').counts();
  assert.deepEqual([pending, completed], [4, 1]);
});
