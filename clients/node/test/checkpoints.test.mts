// Steps and cursors, in the test queue and on a node.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type TestContext, after, test } from 'node:test';

import { Aborted, App, Final, RetryAfter, type DurableJob, currentJob } from 'raftq';

import { type Case, failure, testBoth } from './behaviour.mjs';
import { startRelay } from './relay.mjs';
import { Cluster, latch, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

/** A string with this many bytes of JSON. */
const sized = (bytes: number) => 'x'.repeat(bytes - 2);

const CASES: Record<string, Case> = {
  'a saved step survives a failure and a retry, but not a restart': (app, queue) => {
    const [runs, seen]: [string[], unknown[]] = [[], []];
    const task = app.task('order', { queue, retries: 1, backoff: 1 }, async (_: void, job) => {
      const charge = () => ({ run: runs.push('charge'), at: new Date(0) });
      seen.push(await job.step('charge', charge));
      seen.push(await currentJob<DurableJob>()?.step('mail', () => void runs.push('mail')));
      await job.step('ship', () => Promise.reject(new Error(`run ${runs.push('ship')}`)));
    });
    return async () => {
      const job = await task.submit();
      await failure(job);
      await job.retry();
      const { error, logs } = await failure(job);
      assert.equal(error, 'Error: run 6');
      assert.match(logs, /^raftq: step "ship" failed$/m);
      assert.deepEqual(runs, ['charge', 'mail', 'ship', 'ship', 'ship', 'ship']);
      const receipt = { run: 1, at: '1970-01-01T00:00:00.000Z' };
      assert.deepEqual(seen, [1, 2, 3, 4].flatMap(() => [receipt, null]));
      const saved = await job.checkpoints();
      assert.deepEqual(saved.map((it) => [it.name, it.kind, it.value, it.attempt]), [
        ['charge', 'step', receipt, 1], ['mail', 'step', null, 1],
      ]);
      assert.ok(saved.every((it) => it.durationMs !== null && it.savedAt.getFullYear() > 2000));
      await job.retry({ restart: true });
      await failure(job);
      assert.deepEqual(runs.slice(6), ['charge', 'mail', 'ship', 'ship']);
    };
  },

  'a changed cursor restores the retries, and an unchanged one does not': (app, queue) => {
    const [seen, finals]: [unknown[], unknown[]] = [[], []];
    app.onError((_, attempt) => attempt && finals.push(attempt.isFinal));
    const task = app.task('import', { queue, retries: 1, backoff: 1 }, async (_: void, job) => {
      const rows = await job.cursor('rows', 0);
      const before = [rows.value, job.isLastAttempt];
      await rows.save(Math.min(rows.value + 10, 30));
      seen.push([...before, rows.value, job.isLastAttempt]);
      throw new Error('interrupted');
    });
    return async () => {
      const job = await task.submit();
      assert.equal((await failure(job)).attempt, 4);
      assert.deepEqual(seen, [
        [0, false, 10, false], [10, true, 20, false], [20, true, 30, false], [30, true, 30, true],
      ]);
      assert.deepEqual(finals, [false, false, false, true]);
      const [saved] = await job.checkpoints();
      assert.deepEqual([saved?.kind, saved?.value, saved?.durationMs], ['cursor', 30, null]);
    };
  },

  'steps and saves run in parallel, and a failed step frees its name': (app, queue) => {
    const task = app.task('parallel', { queue }, async (_: void, job) => {
      const items = [...new Array<number>(30).keys()];
      const all = latch();
      const results = await Promise.all(items.map((n) => job.step(`item ${n}`, async () => {
        if (n === 29) all.open();
        await all.opened;
        return n;
      })));
      const cursor = await job.cursor('cursor', -1);
      await Promise.all(items.map(cursor.save));
      await assert.rejects(job.step('flaky', () => Promise.reject(new RangeError())), RangeError);
      return [results.join() === items.join(), cursor.value, await job.step('flaky', () => 'ok')];
    });
    return async () => {
      const job = await task.submit();
      assert.deepEqual(await job.result(), [true, 29, 'ok']);
      assert.equal((await job.checkpoints()).at(-2)?.value, 29);
    };
  },

  'a misuse or an exceeded limit is final, and names the step': (app, queue) => {
    const many = (job: DurableJob, length: number, bytes: number) =>
      Promise.all(Array.from({ length }, (_, n) => job.step(`s${n}`, () => sized(bytes))));
    const misuses: [RegExp, number, (job: DurableJob) => Promise<unknown>][] = [
      [/"s0" is used twice/, 1, (job) => many(job, 1, 2).then(() => many(job, 1, 2))],
      [/"a" is used twice/, 0, (job) => Promise.all([job.cursor('a', 0), job.cursor('a', 0)])],
      [/"s0" was saved as a step/, 1, async (job) => {
        if (job.attempt > 1) return job.cursor('s0', 0);
        await many(job, 1, 2);
        throw new RetryAfter(0);
      }],
      [/step "a".*value\.n, NaN/, 0, (job) => job.step('a', () => ({ n: NaN }))],
      [/step "s0".* 65537 bytes/, 0, (job) => many(job, 1, 65_537)],
      [/cursor "a".* 65537 bytes/, 0, async (job) => {
        await (await job.cursor('a', '')).save(sized(65_537));
      }],
      [/1 to 128 bytes/, 1, async (job) => {
        for (const name of ['é'.repeat(64), `${'é'.repeat(64)}a`]) await job.step(name, () => 1);
      }],
      [/"last".*at most 1048576 bytes/, 16, async (job) => {
        await many(job, 16, 65_536);
        await job.step('last', () => 1);
      }],
      [/"last".*at most 1000 steps/, 1000, async (job) => {
        await many(job, 1000, 2);
        await job.step('last', () => 1);
      }],
    ];
    const task = app.task('misuse', { queue }, (n: number, job) => misuses[n]?.[2](job));
    return async () => {
      for (const [index, [message, count]] of misuses.entries()) {
        const job = await task.submit(index);
        const { error } = await failure(job);
        assert.match(error ?? '', new RegExp(`^Final: .*${message.source}`));
        assert.equal((await job.checkpoints()).length, count);
      }
    };
  },

  'no step starts after an abort or after the attempt': (app, queue) => {
    const contexts: DurableJob[] = [];
    const task = app.task('late', { queue }, async (isSlow: boolean, job) => {
      contexts.push(job);
      if (isSlow) await job.step('slow', () => once(job.signal, 'abort').then(() => 'partial'));
    });
    return async () => {
      await (await task.submit(false)).result();
      const slow = await task.submit(true, { timeout: 200 });
      await failure(slow);
      assert.deepEqual(await slow.checkpoints(), []);
      const late = contexts.map((job) => job.step('late', () => assert.fail()).catch(String));
      assert.match((await Promise.all(late)).join('\n'), /attempt has ended.*\n.*timed out/);
    };
  },
};

testBoth(CASES);

test('progress restores the delays', async () => {
  const app = new App({ logger: quiet });
  const failed: unknown[] = [];
  app.onError((_, attempt) => failed.push(attempt?.attempt));
  const task = app.task('polls', async (_: void, job) => {
    if (job.attempt >= 500) await job.step('ready', () => true);
    throw new RetryAfter(0);
  });
  app.testing();
  await assert.rejects((await task.submit()).result(), /has used all of its 1000 delays/);
  assert.deepEqual(failed, [1500]);
});

/** Starts a worker behind a relay. `before` precedes the save of its task's only step. */
async function behindRelay(t: TestContext, queue: string, before?: (job: DurableJob) => unknown) {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const seen = { warnings: [] as string[], errors: [] as string[], thrown: [] as unknown[] };
  const logger = {
    ...quiet,
    warn: (message: string) => seen.warnings.push(message),
    error: (message: string) => seen.errors.push(message),
  };
  const app = new App({ addrs: relay.address, logger, requestTimeout: '3s' });
  let runs = 0;
  app.task('task', { queue }, (_: void, job) => job.step('only', async () => {
    await before?.(job);
    return ++runs;
  }).catch((error: unknown) => {
    seen.thrown.push(error);
    throw error;
  }));
  work(t, app);
  return { relay, seen, task: new App().declare<void, number>('task', { queue }) };
}

test('a save outlasts the request timeout, and a lost response', async (t) => {
  const { relay, seen, task } = await behindRelay(t, 'outage');
  const full = JSON.stringify({ code: 'RESOURCE_EXHAUSTED', message: 'no memory' });
  relay.response = ({ verb }) => (verb === 'save-step' ? [429, full] : undefined);
  const job = await task.submit(undefined, { lease: '1m' });
  await until('the warning', () => seen.warnings.some((it) => /is waiting.*no memory/.test(it)));
  let saves = 0;
  relay.isUnanswered = ({ verb }) => verb === 'save-step' && ++saves === 1;
  delete relay.response;
  assert.deepEqual([await job.result(), seen.thrown], [1, []]);
  assert.ok(saves >= 2);
  assert.ok(!relay.calls.some(({ url }) => url.includes('/checkpoints')));
});

test('a job resumes although its checkpoints take longer than the request timeout', async (t) => {
  const { relay, task } = await behindRelay(t, 'slow', async (job) => {
    await job.step('first', () => null);
    if (job.attempt === 1) throw new Error('again');
  });
  relay.isSlow = ({ url }) => url.includes('/checkpoints');
  const job = await task.submit(undefined, { retries: 1, backoff: 1, lease: '1m' });
  assert.equal(await job.result({ timeout: '1m' }), 1);
});

test('a save after a cancellation throws the reason of the abort', async (t) => {
  const cancel = ({ id }: DurableJob) => new App().job(id).cancel();
  const { relay, seen, task } = await behindRelay(t, 'cancel', cancel);
  // No heartbeat tells the worker of the cancellation before the save.
  const isSaving = () => relay.calls.some(({ verb }) => verb === 'save-step');
  relay.isUnanswered = ({ verb }) => verb === 'heartbeat' && !isSaving();
  const job = await task.submit(undefined, { lease: '1m' });
  const thrown = await until('the error', () => seen.thrown[0]);
  assert.ok(thrown instanceof Aborted);
  assert.deepEqual([thrown.why, await job.checkpoints(), seen.errors], ['cancelled', [], []]);
});

test('a failure after progress is not logged as final', async (t) => {
  const { seen, task } = await behindRelay(t, 'levels', async (job) => {
    if (job.attempt === 3) throw new Final('the end');
    await job.step(`attempt ${job.attempt}`, () => null);
    throw new Error('again');
  });
  await task.submit(undefined, { retries: 1, backoff: 1, lease: '1m' });
  assert.match(await until('the error', () => seen.errors[0]), /in attempt 3: Final: the end/);
});
