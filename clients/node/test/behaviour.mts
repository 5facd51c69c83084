// What tasks do. The same cases run on the test queue and on a cluster, so the two cannot diverge.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';

import { type App, Final, type Job, JobFailed, type JobInfo, RetryAfter, currentJob } from 'raftq';

export async function failure(job: Job): Promise<JobInfo> {
  const error = await job.result().then(() => undefined, (it: unknown) => it);
  assert.ok(error instanceof JobFailed, `expected a failure, but got ${String(error)}`);
  return error.job;
}

/** Declares tasks in `queue`, and returns the checks to run once jobs are being served. */
type Case = (app: App, queue: string) => () => Promise<void>;

export const CASES: Record<string, Case> = {
  'a handler gets its argument, and its result and log are stored': (app, queue) => {
    const task = app.task('echo', { queue, meta: { a: '1' } }, (value: unknown, job) => {
      job.log('attempt %d', job.attempt);
      return { value, group: job.group, b: job.meta.b, isCurrent: currentJob() === job };
    });
    const silent = app.task('silent', { queue }, () => undefined);
    return async () => {
      const value = ['thanks 🎉'.slice(0, 8), '"\\\n', 2 ** 60, null];
      const job = await task.submit(value, { group: 'Zoë & co', meta: { b: '2' } });
      assert.deepEqual(await job.result(), { value, group: 'Zoë & co', b: '2', isCurrent: true });
      const { logs, meta, status } = await job.info();
      assert.deepEqual([logs, status], ['attempt 1\n', 'completed']);
      assert.deepEqual(meta, { a: '1', b: '2', task: 'echo' });
      assert.equal(await (await silent.submit()).result(), null);
    };
  },

  'an error is retried, and the last stack trace is kept': (app, queue) => {
    const seen: boolean[] = [];
    const task = app.task('flaky', { queue, retries: 2, backoff: 1 }, (_: void, job) => {
      seen.push(job.isLastAttempt);
      throw new RangeError('no price 🎉'.slice(0, 10), { cause: new Error('root cause') });
    });
    return async () => {
      const { attempt, error, logs } = await failure(await task.submit());
      assert.deepEqual([attempt, seen], [3, [false, false, true]]);
      assert.match(error ?? '', /^RangeError: no price/);
      assert.match(logs, /at .*behaviour\.mjs[^]*root cause/);
    };
  },

  'final errors, invalid arguments and unusable results are not retried': (app, queue) => {
    class Garbled extends Error {}
    const parse = async (value: unknown) => {
      await Promise.resolve();
      if (typeof value !== 'string') throw new Error('expected a string');
      return value;
    };
    const task = app.task('end', { queue, retries: 5, finalOn: [Garbled], parse }, (how) => {
      if (how === 'final') throw new Final('declined');
      if (how === 'class') throw new Garbled('no JSON');
      return how === 'date' ? { at: new Date() } : 'x'.repeat((1 << 20) - 1);
    });
    return async () => {
      const cases = [
        ['final', /declined/], ['class', /^Garbled: no JSON/], ['date', /result\.at, a Date/],
        ['large', /1048577 bytes/], [7, /invalid argument: expected a string/],
      ] as const;
      for (const [how, message] of cases) {
        const { attempt, error } = await failure(await task.submit(how as string));
        assert.equal(attempt, 1);
        assert.match(error ?? '', message);
      }
    };
  },

  'a result of 1 MiB is kept, and a long log keeps both ends': (app, queue) => {
    const task = app.task('large', { queue }, (length: number, job) => {
      for (let line = 0; line < 300; line++) job.log(`line ${line}`.padEnd(1000));
      return 'x'.repeat(length);
    });
    return async () => {
      assert.equal((await (await task.submit((1 << 20) - 2)).result()).length, (1 << 20) - 2);
      const job = await task.submit(1);
      assert.equal(await job.result(), 'x');
      const { logs } = await job.info();
      const [head = '', omitted, tail = ''] = logs.split(/\n\[raftq: (\d+) bytes .*\n/);
      const lines = Array.from({ length: 300 }, (_, line) => `${`line ${line}`.padEnd(1000)}\n`);
      const all = lines.join('');
      assert.ok(head.length > 16_000 && all.startsWith(head) && all.endsWith(tail));
      assert.equal(head.length + Number(omitted) + tail.length, all.length);
    };
  },

  'RetryAfter uses up no retry': (app, queue) => {
    const task = app.task('busy', { queue, retries: 1 }, (_: void, job) => {
      if (job.attempt < 4) throw new RetryAfter(1, { holdGroup: true });
      return [job.attempt, job.isLastAttempt];
    });
    return async () => assert.deepEqual(await (await task.submit()).result(), [4, false]);
  },

  'an at-most-once job runs again only when it is retried by hand': (app, queue) => {
    let starts = 0;
    const task = app.task('once', { queue, atMostOnce: true, lease: '1m' }, () => {
      if (++starts === 1) throw new RetryAfter(1);
      return starts;
    });
    return async () => {
      const job = await task.submit();
      await failure(job);
      await job.retry();
      assert.equal(await job.result(), 2);
      for (const lease of ['auto', 3000, '24h']) {
        await (await task.submit(undefined, { lease })).result();
      }
    };
  },

  'a timeout aborts the signal, and discards a late result': (app, queue) => {
    const task = app.task('slow', { queue, timeout: 20 }, async (_: void, { signal }) => {
      await once(signal, 'abort');
      return 'late';
    });
    return async () => {
      assert.equal((await failure(await task.submit())).error, 'timed out after 20 ms');
    };
  },

  'a timeout ends the attempt of a handler that ignores it': (app, queue) => {
    const options = { queue, timeout: 20, killAfter: 0 };
    const task = app.task('deaf', options, () => new Promise(() => undefined));
    return async () => assert.match((await failure(await task.submit())).error ?? '', /timed out/);
  },

  'a handler does not start after an abort': (app, queue) => {
    let starts = 0;
    app.aroundRun((job, next) => once(job.signal, 'abort').then(next));
    const task = app.task('late', { queue, timeout: 20 }, () => ++starts);
    return async () => {
      await failure(await task.submit());
      assert.equal(starts, 0);
    };
  },

  'chains and fan-ins pass results in order': (app, queue) => {
    const double = app.task('double', { queue }, (n: number) => n * 2);
    const collect = app.task('collect', { queue }, (all: unknown[]) => all);
    return async () => {
      for (const length of [0, 1, 64, 65]) {
        const items = Array.from({ length }, (_, index) => length - index);
        const job = await double.map(items).pipe(collect).submit();
        assert.deepEqual(await job.result(), items.map((n) => n * 2));
      }
      const mixed = app.all([double.with(1).pipe(double), double.map([3, 4]).pipe(collect)]);
      assert.deepEqual(await (await mixed.pipe(collect).submit()).result(), [4, [6, 8]]);
      const jobs = await double.map([1, 2]).submit();
      assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), [2, 4]);
    };
  },

  'a fan-in fails if a member fails': (app, queue) => {
    const member = app.task('member', { queue }, (n: number) => assert.notEqual(n, 1));
    const collect = app.task('collect', { queue }, (all: null[]) => all);
    return async () => {
      for (const length of [2, 65]) {
        const job = await member.map(new Array<number>(length).keys()).pipe(collect).submit();
        assert.equal((await failure(job)).startedAt, null);
      }
    };
  },

  'ids and unique keys prevent duplicates': (app, queue) => {
    const task = app.task('echo', { queue }, (n: number) => n);
    return async () => {
      const id = randomUUID();
      const jobs = [await task.submit(1, { id }), await task.submit(1, { id })];
      assert.deepEqual(jobs.map((job) => job.created), [true, false]);
      await assert.rejects(task.submit(2, { id }), { code: 'ALREADY_EXISTS' });

      const options = { unique: 'key', uniqueUntil: 'started', delay: '1d' } as const;
      const first = await task.submit(1, options);
      const second = await task.submit(2, options);
      assert.deepEqual([second.id, second.created], [first.id, false]);
      const third = await task.submit(3, { ...options, replace: true });
      assert.equal((await failure(first)).status, 'cancelled');
      assert.equal(await third.cancel(), true);
      await third.retry();
      await third.runNow();
      assert.equal(await third.result(), 3);
      assert.equal(await third.cancel(), false);
      await assert.rejects(third.retry(), { code: 'FAILED_PRECONDITION' });
    };
  },

  'tasks in one queue do not share unique keys, ids or handles': (app, queue) => {
    const mail = app.task('mail', { queue }, (user: string) => `mailed ${user}`);
    const bill = app.task('b'.repeat(64), { queue }, (user: string) => `billed ${user}`);
    return async () => {
      const unique = 'k'.repeat(191);
      const waiting = await mail.submit('ann', { unique, delay: '1d' });
      assert.equal(await (await bill.submit('ann', { unique })).result(), 'billed ann');
      await assert.rejects(bill.submit('ann', { unique: `${unique}k` }), /1 to 191 bytes/);

      const id = randomUUID();
      await mail.submit('bob', { id });
      await assert.rejects(bill.submit('bob', { id }), { code: 'ALREADY_EXISTS', unknown: false });
      assert.equal(await mail.job(id).result(), 'mailed bob');

      await assert.rejects(bill.job(id).result(), { code: 'NOT_FOUND' });
      for (const method of ['info', 'why', 'cancel', 'retry', 'runNow'] as const) {
        await assert.rejects(bill.job(waiting.id)[method](), { code: 'NOT_FOUND' });
      }
      assert.equal((await waiting.info()).status, 'pending');
    };
  },

  'hooks carry context from the submit to the run, and cannot hide a failure': (app, queue) => {
    const events: unknown[] = [];
    app.aroundSubmit((submission, next) => {
      submission.meta.traceparent = `from ${submission.tasks.join()}`;
      return next();
    });
    app.aroundRun(async (job, next) => {
      events.push(job.meta.traceparent);
      await next().catch((error: unknown) => events.push(String(error)));
    });
    const task = app.task('fails', { queue }, () => Promise.reject(new Error('broken')));
    return async () => {
      assert.equal((await failure(await task.submit())).error, 'Error: broken');
      assert.deepEqual(events, ['from fails', 'Error: broken']);
    };
  },
};
