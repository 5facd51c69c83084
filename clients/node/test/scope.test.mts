// An attempt is a closed scope: no step outlives it, nothing leaks from it, and a deploy ends it
// between two steps.

import assert from 'node:assert/strict';
import { AsyncLocalStorage } from 'node:async_hooks';
import { execFileSync } from 'node:child_process';
import { once } from 'node:events';
import { type TestContext, after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

import { Aborted, App, Final, type Job, type RunningJob, type TaskOptions } from 'raftq';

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

  'a step that succeeds after a timeout is saved, unless it has used the signal': (app, queue) => {
    const options = { queue, timeout: 500, killAfter: '1m' };
    const inTime = new Set<string>();
    const task = app.task('late', options, async (_: void, job) => {
      const aborted = once(job.signal, 'abort').then(() => 'done');
      const { signal } = job;
      const uses = {
        listens: () => once(signal, 'abort'),
        combines: () => once(AbortSignal.any([signal]), 'abort'),
        catches: () => aborted.then(job.throwIfAborted).catch(() => undefined),
        nests: () => job.step('inner', () => {
          inTime.add(job.id);
          return once(signal, 'abort').then(fail);
        }).catch(() => 0),
      };
      await Promise.all([
        job.step('whole', () => aborted),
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
      assert.deepEqual(await saved(job), ['whole']);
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

/** Runs a job through a deploy, which starts at the first call of `deploy`. */
async function throughDeploy(
  t: TestContext,
  options: TaskOptions<void> & { queue: string },
  grace: string,
  handler: (job: RunningJob, deploy: () => void) => Promise<unknown>,
): Promise<{ job: Job; atExit: string[] }> {
  const app = new App({ logger: quiet });
  const task = app.task('deployed', { killAfter: '1m', ...options }, async (_: void, job) => {
    await handler(job, () => void stop());
  });
  const job = await task.submit();
  const stopped = latch();
  app.onStop(stopped.open);
  const stop = work(t, app, { grace });
  await stopped.opened;
  const atExit = await saved(job);
  work(t, app);
  await job.result();
  return { job, atExit };
}

test('a stopping worker finishes the running steps, and starts no other', async (t) => {
  const runs: string[] = [];
  const { job, atExit } = await throughDeploy(t, { queue: 'steps' }, '1m', (job, deploy) => {
    const branch = async (name: string, ms: number) => {
      await job.step(`${name}1`, async () => {
        await sleep(ms, undefined, { signal: job.signal });
        deploy();
        await job.step(`${name}-nested`, () => runs.push(`${name}1`));
      });
      await job.step(`${name}2`, () => runs.push(`${name}2`));
    };
    return Promise.all([branch('a', 0), branch('b', 300)]);
  });
  assert.deepEqual(atExit.sort(), ['a-nested', 'a1', 'b-nested', 'b1']);
  assert.deepEqual([runs.sort(), (await job.info()).attempt], [['a1', 'a2', 'b1', 'b2'], 1]);
});

test('a stopping worker ends a loop after a save', async (t) => {
  const rows: unknown[] = [];
  await throughDeploy(t, { queue: 'cursor' }, '1m', async (job, deploy) => {
    rows.push('start');
    for (const cursor = await job.cursor('rows', 0); cursor.value < 3;) {
      if (rows.push(cursor.value) === 3) deploy();
      await cursor.save(cursor.value + 1);
    }
  });
  assert.deepEqual(rows, ['start', 0, 1, 'start', 2]);
});

test('a stopping worker lets a loop in a parallel branch reach its save', async (t) => {
  const items: string[] = [];
  const { atExit } = await throughDeploy(t, { queue: 'loops' }, '1m', async (job, deploy) => {
    const cursors = await Promise.all([job.cursor('quick', 0), job.cursor('slow', 0)]);
    await Promise.all(cursors.map(async (cursor, index) => {
      while (cursor.value < 2) {
        items.push(`${index}.${cursor.value}`);
        deploy();
        await sleep(index * 300);
        await cursor.save(cursor.value + 1);
      }
    }));
  });
  assert.deepEqual(atExit.sort(), ['quick', 'slow']);
  assert.deepEqual(items.sort(), ['0.0', '0.1', '1.0', '1.1']);
});

test('a step that outlasts the grace is saved within killAfter', async (t) => {
  let runs = 0;
  await throughDeploy(t, { queue: 'outlasts' }, '0s', (job, deploy) => {
    const aborted = once(job.signal, 'abort');
    return job.step('slow', async () => {
      deploy();
      if (++runs === 1) await aborted;
    });
  });
  assert.equal(runs, 1);
});

test('an at-most-once job keeps running its steps in the grace', async (t) => {
  const options = { queue: 'once', atMostOnce: true };
  const { atExit } = await throughDeploy(t, options, '1m', async (job, deploy) => {
    await job.step('a', deploy);
    await job.step('b', () => null);
  });
  assert.deepEqual(atExit, ['a', 'b']);
});

test('a job with an interruption limit keeps running its steps in the grace', async (t) => {
  const app = new App({ logger: quiet });
  app.task('limited', { queue: 'limited' }, async (_: unknown, job) => {
    await job.step('a', () => void stop());
    await job.step('b', () => null);
  });
  const flags = ['--queue', 'limited', '--meta', 'task=limited', '--interruptions', '0'];
  const id = await cluster.cli('submit', ...flags, '--payload', 'null');
  const stopped = latch();
  app.onStop(stopped.open);
  const stop = work(t, app, { grace: '1m' });
  await stopped.opened;
  assert.equal((await app.job(id).info()).status, 'completed');
});

test('a deploy reaches no catch block, in any branch', async (t) => {
  const events: string[] = [];
  const late = latch();
  await throughDeploy(t, { queue: 'refund', killAfter: 50 }, '1m', async (job, deploy) => {
    const isFirst = events.length === 0;
    const cursor = await job.cursor('rows', 0);
    const branches = {
      ship: () => job.step('charge', deploy).then(() => job.step('ship', () => null)),
      step: () => late.opened.then(() => job.step('late', () => null)),
      open: () => late.opened.then(() => job.cursor('other', 0)),
      save: () => late.opened.then(() => cursor.save(1)),
      wait: () => late.opened.then(job.throwIfAborted),
    };
    events.push('start');
    if (!isFirst) late.open();
    await Promise.all(Object.entries(branches).map(async ([name, branch]) => {
      try {
        await branch();
        if (isFirst) events.push(`old ${name}`);
      } catch {
        events.push(`refund ${name}`);
      }
    }));
  });
  assert.deepEqual(events, ['start', 'start', 'old wait']);
});

test("a step's error during a deploy fails the attempt, and does not requeue it", async (t) => {
  const app = new App({ logger: quiet });
  const options = { queue: 'declined', ...patient };
  const task = app.task('declined', options, async (_: void, job) => {
    const waiting = latch();
    const charge = job.step('charge', async () => {
      await waiting.opened;
      throw new Final('declined');
    });
    const ship = async () => {
      await job.step('pack', () => void stop());
      const next = job.step('ship', () => null);
      // `ship` now waits for `charge`, in order to requeue the job.
      await sleep(0);
      waiting.open();
      await next;
    };
    await Promise.all([charge, ship()]);
  });
  const job = await task.submit();
  const stopped = latch();
  app.onStop(stopped.open);
  const stop = work(t, app, { grace: '1m' });
  await stopped.opened;
  const { status, error } = await job.info();
  assert.deepEqual([status, error, await saved(job)], ['failed', 'Final: declined', ['pack']]);
});

test("a requeued attempt's signal aborts when the grace ends", async (t) => {
  const signals: AbortSignal[] = [];
  await throughDeploy(t, { queue: 'signal' }, '1s', async (job, deploy) => {
    signals.push(job.signal);
    await job.step('a', deploy);
    await job.step('b', () => null);
  });
  await until('the abort', () => signals[0]?.aborted === true);
  assert.ok(signals[0]?.reason instanceof Aborted);
});

test('a requeued handler keeps no memory', async (t) => {
  setFlagsFromString('--expose-gc');
  const collect = runInNewContext('gc') as () => void;
  const kept: WeakRef<object>[] = [];
  await throughDeploy(t, { queue: 'memory' }, '1m', async (job, deploy) => {
    const data = { rows: [1] };
    kept.push(new WeakRef(data));
    await job.step('a', deploy);
    await job.step('b', () => data.rows);
  });
  await until('the collection', () => {
    collect();
    return kept.length === 2 && kept.every((it) => it.deref() === undefined);
  });
});

test('a worker starts no job after a signal that arrived during a blocking handler', async () => {
  await signalSelf.map([0, 1, 2, 3, 4]).submit();
  const worker = Process.node([CLI, 'worker', path('blocking-app.mjs'), '--queue', 'burst']);
  assert.equal(await worker.exited, 0);
  assert.deepEqual(worker.output.match(/job \d started/g), ['job 0 started']);
  const { pending, completed } = await new App().queue('burst').counts();
  assert.deepEqual([pending, completed], [4, 1]);
});
