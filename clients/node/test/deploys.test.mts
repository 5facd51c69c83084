// How a stopping worker ends an attempt: not at all in the grace period, and then by an abort.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type TestContext, after, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { Aborted, App, Final, type DurableJob } from 'raftq';

import { Cluster, latch, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

/** `stop` stops the worker. Without a grace period, it resolves once the job is overdue. */
type Handler = (job: DurableJob, stop: () => Promise<void>, events: string[]) => Promise<unknown>;

const nothing = () => null;
const aborted = ({ signal }: DurableJob) => (signal.aborted ? sleep(0) : once(signal, 'abort'));
const UNWOUND = ['catch shutdown', 'finally', 'hook', 'onStop'];
const FINISHED = ['finally', 'hook', 'onStop'];
let queues = 0;

/** Runs a job until its worker has stopped. */
async function deploy(
  t: TestContext,
  { grace = 0, killAfter = '1h', flags = [] as string[] },
  handler: Handler,
) {
  const app = new App({ logger: quiet });
  const queue = `deploy-${++queues}`;
  const events: string[] = [];
  const [overdue, stopped] = [latch(), latch()];
  // This job starts second and has no steps, so its abort shows that the grace period has ended.
  const witness = app.task('witness', { queue }, async (_: void, job) => {
    void stop();
    if (grace === 0) await aborted(job);
    overdue.open();
  });
  app.task('deployed', { queue }, async (_: unknown, job) => {
    try {
      await handler(job, () => witness.submit().then(() => overdue.opened), events);
    } catch (error) {
      const isAbort = error instanceof Aborted && error === job.signal.reason;
      events.push(`catch ${isAbort ? error.why : String(error)}`);
      if (isAbort) await sleep(20);
      throw error;
    } finally {
      events.push('finally');
    }
  });
  app.aroundRun((job, next) => next().finally(() => job.task === 'witness' || events.push('hook')));
  app.onStop(() => events.push('onStop'));
  app.onStop(stopped.open);
  const job = app.job(await cluster.cli(
    'submit', '--queue', queue, '--meta', 'task=deployed', '--kill-after', killAfter, ...flags,
    '--payload', 'null',
  ));
  const stop = work(t, app, { grace });
  await stopped.opened;
  const saved = (await job.checkpoints()).map((it) => it.name).sort();
  return { status: (await job.info()).status, saved, events };
}

/** Everything through which a handler can meet the end of its attempt. */
const CALLS: Record<string, (job: DurableJob, before: () => Promise<void>) => Promise<unknown>> = {
  'a step': (job, before) => before().then(() => job.step('b', nothing)),
  'a step with a timeout': async (job, before) => {
    await before();
    await Promise.race([job.step('b', nothing), sleep(60_000, null, { ref: false })]);
  },
  'a new cursor': async (job, before) => {
    await before();
    await (await job.cursor('b', 0)).save(1);
  },
  'a save': async (job, before) => {
    const cursor = await job.cursor('b', 0);
    await before();
    await cursor.save(1);
  },
};

void describe('a deploy', { concurrency: 4 }, () => {
  for (const [name, call] of Object.entries(CALLS)) {
    const handler: Handler = (job, stop) => job.step('a', nothing).then(() => call(job, stop));

    test(`does not disturb ${name} in the grace period`, async (t) => {
      const seen = await deploy(t, { grace: 600_000 }, handler);
      assert.deepEqual(seen, { status: 'completed', saved: ['a', 'b'], events: FINISHED });
    });

    test(`rejects ${name} after the grace period, and waits for the cleanup`, async (t) => {
      const seen = await deploy(t, {}, handler);
      assert.deepEqual(seen, { status: 'pending', saved: ['a'], events: UNWOUND });
    });
  }

  test('lets a job release a mutex that an at-most-once job waits for', async (t) => {
    const app = new App({ logger: quiet });
    const [waiting, released, stopped] = [latch(), latch(), latch()];
    const holder = app.task('holder', { queue: 'mutex' }, async (_: void, job) => {
      await job.step('a', () => waiting.opened.then(() => void stop()));
      await job.step('b', nothing).finally(released.open);
    });
    const waiter = app.task('waiter', { queue: 'mutex', atMostOnce: true }, () => {
      waiting.open();
      return released.opened;
    });
    const jobs = [await holder.submit(), await waiter.submit()];
    app.onStop(stopped.open);
    const stop = work(t, app, { grace: '1m' });
    await stopped.opened;
    for (const job of jobs) assert.equal((await job.info()).status, 'completed');
  });

  test('saves the running steps and their nested steps, and starts no other', async (t) => {
    const seen = await deploy(t, {}, (job, stop, events) => {
      const quick = job.step('quick', stop);
      const slow = job.step('slow', async () => {
        await quick;
        await sleep(100, undefined, { signal: job.signal });
        await job.step('nested', () => events.push('nested'));
      });
      return Promise.all([slow, quick.then(() => job.step('next', () => events.push('next')))]);
    });
    const saved = ['nested', 'quick', 'slow'];
    assert.deepEqual(seen, { status: 'pending', saved, events: ['nested', ...UNWOUND] });
  });

  const commit = async ({ signal }: DurableJob, events: string[]) => {
    await sleep(200, undefined, { signal });
    events.push('commit');
  };

  test('lets a commit and a save follow the running step', async (t) => {
    const seen = await deploy(t, {}, async (job, stop, events) => {
      await job.step('a', stop);
      await commit(job, events);
      await (await job.cursor('b', 0)).save(1);
    });
    const events = ['commit', ...FINISHED];
    assert.deepEqual(seen, { status: 'completed', saved: ['a', 'b'], events });
  });

  test('aborts the next step after a step that has failed', async (t) => {
    const seen = await deploy(t, {}, async (job, stop, events) => {
      await job.step('a', () => stop().then(() => Promise.reject(new Error()))).catch(nothing);
      await commit(job, events);
      await job.step('b', nothing);
    });
    assert.deepEqual(seen, { status: 'pending', saved: [], events: ['commit', ...UNWOUND] });
  });

  test('aborts other work after the running step once the wait is over', async (t) => {
    const seen = await deploy(t, {}, async (job, stop) => {
      await job.step('a', stop);
      await aborted(job);
      job.throwIfAborted();
    });
    assert.deepEqual(seen, { status: 'pending', saved: ['a'], events: UNWOUND });
  });

  test('completes a job whose last step was running', async (t) => {
    const seen = await deploy(t, {}, (job, stop) => job.step('a', stop));
    assert.deepEqual(seen, { status: 'completed', saved: ['a'], events: FINISHED });
  });

  test("keeps a running step's error", async (t) => {
    const { status } = await deploy(t, {}, (job, stop) => job.step('a', async () => {
      await stop();
      throw new Final('declined');
    }));
    assert.equal(status, 'failed');
  });

  for (const ending of ['completed', 'failed']) {
    const end = () => (ending === 'failed' ? Promise.reject(new Final('planned')) : sleep(0));

    test(`keeps the outcome of a ${ending} handler that waits for a step`, async (t) => {
      const { status, saved } = await deploy(t, {}, (job, stop) => {
        const started = latch();
        const step = job.step('a', () => {
          started.open();
          return stop();
        });
        return Promise.race([step, started.opened.then(end)]);
      });
      assert.deepEqual([status, saved], [ending, ['a']]);
    });

    test(`keeps the outcome of a ${ending} handler whose step it aborts`, async (t) => {
      const flags = ['--interruptions', '5'];
      const { status, saved } = await deploy(t, { flags }, (job, stop) =>
        Promise.race([job.step('a', () => sleep(20).then(stop)), end()]));
      assert.deepEqual([status, saved], [ending, []]);
    });

    test(`requeues a job that has ${ending} because a step could not start`, async (t) => {
      const { status, saved } = await deploy(t, {}, async (job, stop) => {
        const gaveUp = latch();
        void job.step('slow', () => gaveUp.opened);
        await stop();
        await Promise.race([job.step('held', nothing), sleep(20).then(end)]).finally(gaveUp.open);
      });
      assert.deepEqual([status, saved], ['pending', ['slow']]);
    });
  }

  test('aborts a long step after half of killAfter, and does not save it', async (t) => {
    let waitedMs = 0;
    const { status, saved } = await deploy(t, { killAfter: '1s' }, (job, stop) => {
      const flag = aborted(job);
      return job.step('partial', async () => {
        const start = performance.now();
        await Promise.all([stop(), flag]);
        waitedMs = performance.now() - start;
      });
    });
    assert.deepEqual([status, saved, waitedMs >= 500], ['pending', [], true]);
  });

  for (const flags of [['--at-most-once'], ['--interruptions', '0']]) {
    test(`gives a job with ${flags.join(' ')} its grace period, and no more`, async (t) => {
      const short = await deploy(t, { flags, grace: 600_000 }, (job, stop) =>
        job.step('a', stop).then(() => job.step('b', nothing)));
      assert.deepEqual(short, { status: 'completed', saved: ['a', 'b'], events: FINISHED });
      const long = await deploy(t, { flags }, (job, stop) => job.step('a', stop));
      assert.deepEqual([long.saved, long.events], [[], UNWOUND]);
    });
  }

  test('lets a cancellation abort a running step at once', async (t) => {
    const { saved, events } = await deploy(t, {}, (job, stop) => job.step('a', async () => {
      await stop();
      await cluster.cli('cancel', job.id);
      await aborted(job);
    }));
    assert.deepEqual([saved, events], [[], ['catch cancelled', ...FINISHED]]);
  });

  test('ends the hooks before a step that ignores the abort, and waits for it', async (t) => {
    const { events } = await deploy(t, { flags: ['--at-most-once'] }, (job, stop, events) => {
      const deaf = job.step('deaf', async () => {
        await until('the hook', () => events.includes('hook'));
        await sleep(200);
        events.push('deaf');
      });
      return Promise.all([deaf, job.step('a', stop)]);
    });
    assert.deepEqual(events, ['catch shutdown', 'finally', 'hook', 'deaf', 'onStop']);
  });
});
