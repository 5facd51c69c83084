// What tasks do. The same cases run on the test queue and on a cluster, so the two cannot diverge.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { test } from 'node:test';

import {
  App, Final, type Job, JobFailed, type JobInfo, RetryAfter, type Schema, currentJob,
} from 'raftq';

import { latch, quiet, work } from './support.mjs';

/** Requires these keys to be numbers, and drops other keys, as Zod does. */
export function numbers(...keys: string[]): Schema<Record<string, unknown>> {
  const validate = (given: unknown) => {
    const entries = keys.map((key) => [key, (given as Record<string, unknown>)[key]] as const);
    const [wrong] = entries.find(([, value]) => typeof value !== 'number') ?? [];
    if (wrong) return { issues: [{ message: 'expected a number', path: [wrong] }] };
    return { value: Object.fromEntries(entries) };
  };
  return { '~standard': { validate } };
}

export async function failure(job: Job): Promise<JobInfo> {
  const error = await job.result().then(() => undefined, (it: unknown) => it);
  assert.ok(error instanceof JobFailed, `expected a failure, but got ${String(error)}`);
  return error.job;
}

/** Declares tasks in `queue`, and returns the checks to run once jobs are being served. */
export type Case = (app: App, queue: string) => () => Promise<void>;

/** Declares each case as one test with the test queue, and one with a worker on `RAFTQ_ADDRS`. */
export function testBoth(cases: Record<string, Case>): void {
  Object.entries(cases).forEach(([name, declare], index) => {
    test(`test queue: ${name}`, () => {
      const app = new App({ logger: quiet });
      app.testing();
      return declare(app, 'tasks')();
    });
    test(`node: ${name}`, (t) => {
      const app = new App({ logger: quiet });
      const check = declare(app, `case-${index}`);
      work(t, app);
      return check();
    });
  });
}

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
      return how === 'map' ? { at: new Map() } : 'x'.repeat((1 << 20) - 1);
    });
    return async () => {
      const cases = [
        ['final', /declined/], ['class', /^Garbled: no JSON/], ['map', /result\.at, an .* Map/],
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

  'RetryAfter with `counts` ends after the retries, which progress restores': (app, queue) => {
    const task = app.task('webhook', { queue, backoff: '5m' }, async (stepIn: number, job) => {
      if (job.attempt >= stepIn) await job.step('progress', () => null);
      throw RetryAfter.fromHeader('0.001', { counts: true });
    });
    return async () => {
      for (const [retries, stepIn, attempts] of [[0, 9, 1], [5, 9, 6], [2, 3, 5]] as const) {
        const { attempt, error } = await failure(await task.submit(stepIn, { retries }));
        assert.equal(attempt, attempts);
        assert.equal(error, 'retry after 1 ms, but the job has no retry left');
      }
    };
  },

  'counted delays and errors share the retries': (app, queue) => {
    const lasts = new Set<number>();
    const task = app.task('mixed', { queue, retries: 3, backoff: 1 }, (_: void, job) => {
      if (job.isLastAttempt) lasts.add(job.attempt);
      if ([1, 2, 3, 5].includes(job.attempt)) throw new RetryAfter(1, { counts: job.attempt > 2 });
      throw new Error('planned');
    });
    return async () => {
      const { attempt } = await failure(await task.submit(undefined, { lease: '5m' }));
      assert.deepEqual([attempt, [...lasts]], [6, [6]]);
    };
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
      const { error, cause } = await failure(await task.submit());
      assert.deepEqual([error, cause], ['timed out after 20 ms', 'timeout']);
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
      const added = ['checkpoints', 'workflow', 'retryWorkflow', 'cancelWorkflow'] as const;
      for (const method of ['info', 'why', 'cancel', 'retry', 'runNow', ...added] as const) {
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

  'a result is converted with toJSON(), or discarded': (app, queue) => {
    const price = { cents: 5n, toJSON: () => ({ euros: 0.05 }) };
    const row = app.declare<number | null, unknown[]>('row', { queue });
    row.handle((ms) => [new Date(ms ?? NaN), price]);
    const post = app.task('post', { queue, discardResult: true }, () => new Response());
    return async () => {
      const expected = ['1970-01-01T00:00:00.000Z', { euros: 0.05 }];
      assert.deepEqual(await (await row.submit(0)).result(), expected);
      assert.match((await failure(await row.submit(null))).error ?? '', /invalid Date.*discardR/);
      assert.equal(await (await post.submit()).result(), null);
    };
  },

  'a submit fails if the schema would reject or drop a value': (app, queue) => {
    const task = app.task('refund', { queue, schema: numbers('order') }, (refund) => refund);
    return async () => {
      await assert.rejects(task.submit({ order: '1' }), /argument\.order: expected a number/);
      await assert.rejects(task.submit({ order: 1, cents: 5 }), /drop or change argument\.cents/);
      assert.deepEqual(await (await task.submit({ order: 1 })).result(), { order: 1 });
    };
  },

  'progress is clamped, and a time in the past means now': (app, queue) => {
    const task = app.task('sloppy', { queue }, (_: void, job) => {
      for (const percent of [0 / 0, -1, 100.00000000000001]) job.progress(percent);
      if (job.attempt === 1) throw new RetryAfter(-5);
      return job.attempt;
    });
    return async () => {
      const job = await task.submit(undefined, { delay: -5 });
      assert.equal(await job.result(), 2);
      assert.equal(await job.result({ timeout: -5 }), 2);
    };
  },

  'a failed flow names its cause, and retryWorkflow() repeats the failed jobs': (app, queue) => {
    const runs: number[] = [];
    let isBroken = true;
    const label = app.task('label', { queue }, (n: number) => {
      runs.push(n);
      if (n === 1 && isBroken) throw new Final('no such address');
      return n;
    });
    const count = app.task('count', { queue }, (all: number[]) => all.length);
    const text = app.task('text', { queue }, (n: number) => `${n} labels`);
    return async () => {
      for (const length of [3, 65]) {
        [runs.length, isBroken] = [0, true];
        const flow = label.map(new Array<number>(length).keys()).pipe(count).pipe(text);
        const job = text.job((await flow.submit()).id);
        const error = await job.result().catch((it: unknown) => it);
        assert.ok(error instanceof JobFailed);
        assert.equal(error.cause?.job.error, 'Final: no such address');
        assert.match(error.message, /\(text\) failed.*\(label\) failed: Final: no such address/);
        isBroken = false;
        assert.equal(await job.retryWorkflow(), 3);
        assert.equal(await job.result({ timeout: '1m' }), `${length} labels`);
        assert.deepEqual([0, 1].map((n) => runs.filter((it) => it === n).length), [1, 2]);
      }
    };
  },

  'a workflow is read and repaired from any of its jobs': (app, queue) => {
    let isBroken = true;
    const label = app.task('label', { queue }, (n: number) => {
      if (n === 1 && isBroken) throw new Final('no such address');
      return n;
    });
    const echo = app.task('echo', { queue }, (value: unknown) => value);
    const counts = (completed: number, failed: number) =>
      ({ pending: 0, running: 0, completed, failed, cancelled: 0 });
    return async () => {
      const other = await echo.submit('other', { delay: '1d' });
      await other.cancel();
      const [good, bad] = [app.job(randomUUID()), app.job(randomUUID())];
      const labels = app.all([good, bad].map(({ id }, n) => label.with(n, { id })));
      const middle = app.job(randomUUID());
      const last = await labels.pipe(echo, { id: middle.id }).pipe(echo).submit();
      await Promise.all([good.result(), failure(last)]);
      const error = 'Final: no such address';
      assert.deepEqual(await good.workflow(), {
        counts: counts(1, 3),
        firstFailure: { id: bad.id, name: 'label', status: 'failed', error },
        stages: [
          { name: 'label', depth: 0, counts: counts(1, 1), job: bad.id, after: [] },
          { name: 'echo', depth: 1, counts: counts(0, 1), job: middle.id, after: [0] },
          { name: 'echo', depth: 2, counts: counts(0, 1), job: last.id, after: [1] },
        ],
        omittedStages: 0,
        isTooLarge: false,
      });
      isBroken = false;
      assert.equal(await good.retryWorkflow(), 3);
      assert.deepEqual(await last.result(), [0, 1]);
      assert.deepEqual([await good.retryWorkflow(), await good.cancelWorkflow()], [0, 0]);
      assert.equal((await last.workflow()).firstFailure, null);
      assert.deepEqual((await other.workflow()).counts, { ...counts(0, 0), cancelled: 1 });
    };
  },

  'cancel() and retry() of a handle from an id affect only that job': (app, queue) => {
    const warnings: string[] = [];
    app.onError((error) => warnings.push(String(error)));
    const echo = app.task('echo', { queue }, (value: unknown) => value);
    return async () => {
      const first = app.job(randomUUID());
      const flow = echo.with(1, { id: first.id, delay: '1d' }).pipe(echo);
      const last = echo.job((await flow.submit()).id);
      await last.cancel();
      assert.equal((await first.info()).status, 'pending');
      await last.retry();
      await first.cancel();
      await failure(last);
      await last.retry();
      assert.match(warnings.join(), new RegExp(`cancelled input ${first.id}.*retryWorkflow`));
      await first.retry();
    };
  },

  "cancel() and retry() of a flow's handle affect all of its jobs": (app, queue) => {
    let runs = 0;
    const flaky = app.task('flaky', { queue }, async (_: void, job) => {
      const run = await job.step('count', () => ++runs);
      if (run === 1) throw new Error('the first run');
      return run;
    });
    const echo = app.task('echo', { queue }, (value: unknown) => value);
    return async () => {
      const failed = await flaky.with().pipe(echo).pipe(echo).submit();
      await failure(failed);
      await failed.retry();
      await assert.rejects(failed.result({ timeout: '1m' }), /the first run/);
      await failed.retry({ restart: true });
      assert.equal(await failed.result({ timeout: '1m' }), 2);
      await assert.rejects(failed.retry(), { code: 'FAILED_PRECONDITION' });
      assert.equal(await failed.cancel(), false);

      const waiting = await echo.map([1, 2], { delay: '1d' }).pipe(echo).submit();
      assert.equal(await waiting.cancel(), true);
      assert.equal((await waiting.workflow()).counts.cancelled, 3);
      await waiting.retry();
      assert.equal((await waiting.workflow()).counts.pending, 3);
    };
  },

  'cancelWorkflow() cancels every unfinished job of a flow': (app, queue) => {
    const echo = app.task('echo', { queue }, (value: unknown) => value);
    return async () => {
      const other = await echo.submit('other', { delay: '1d' });
      const fanIn = (length: number) =>
        echo.map(new Array<number>(length).keys(), { delay: '1d' }).pipe(echo);
      const job = await app.all([fanIn(2), fanIn(65)]).pipe(echo).pipe(echo).submit();
      assert.equal(await job.cancelWorkflow(), 71);
      assert.equal((await other.info()).status, 'pending');
      const { pending, cancelled, failed } = await app.queue(queue).counts();
      assert.deepEqual([pending, cancelled, failed], [1, 71, 0]);
    };
  },

  'a queue is counted, listed and paused': (app, name) => {
    const [a, b] = ['a', 'b'].map((task) => app.task(task, { queue: name }, (n: number) => n));
    assert.ok(a && b);
    return async () => {
      const queue = app.queue(name);
      const empty = { pending: 0, held: 0, running: 0, completed: 0, failed: 0, cancelled: 0 };
      assert.deepEqual(await app.queue('unused').counts(), { ...empty, isPaused: false });
      await queue.pause();
      const ready = await a.submit(0, { group: 'Zoë & co' });
      const held = await b.map(new Array<number>(1001).keys(), { delay: '1d' }).submit();
      const counts = { ...empty, pending: 1002, held: 1001, isPaused: true };
      assert.deepEqual(await queue.counts(), counts);
      const ids = async (options: Parameters<typeof queue.jobs>[0]) => {
        const found: string[] = [];
        for await (const job of queue.jobs(options)) found.push(job.id);
        return found;
      };
      assert.deepEqual(await ids({ task: 'b' }), held.map((job) => job.id).reverse());
      assert.deepEqual(await ids({ group: 'Zoë & co' }), [ready.id]);
      await queue.resume();
      await ready.result();
      assert.deepEqual(await ids({ status: 'completed' }), [ready.id]);
    };
  },

  'a queue lists jobs with chosen ids by their submits': (app, queue) => {
    const task = app.task('chosen', { queue }, (n: number) => n);
    return async () => {
      const ids = ['77', 'ee', '11', '99'].map((byte) => `${byte.repeat(12)}c405e21d`);
      for (const id of ids) await task.submit(0, { id, delay: '1d' });
      const found: string[] = [];
      for await (const job of app.queue(queue).jobs()) found.push(job.id);
      assert.deepEqual(found, ids.reverse());
    };
  },

  'a job is found by its unique key': (app, queue) => {
    const [mail, bill] = ['mail', 'bill'].map((name) => app.task(name, { queue }, () => name));
    assert.ok(mail && bill);
    return async () => {
      const job = await mail.submit(undefined, { unique: 7, delay: '1d' });
      await mail.submit(undefined, { unique: 8, delay: '1d' });
      assert.equal(await bill.findUnique(7), undefined);
      const found = await mail.findUnique(7);
      assert.equal(found?.id, job.id);
      await found.cancel();
      assert.equal(await mail.findUnique(7), undefined);
    };
  },

  'schedules are created at run time, and belong to their task': (app, queue) => {
    const report = app.task('report', { queue }, (customer: string) => customer);
    const other = app.task('other', { queue }, () => 1);
    return async () => {
      await report.schedule('report-ann', 'ann', { schedule: '@yearly' });
      await report.schedule('report-ann', 'ann', { schedule: '0 0 1 1 *', tz: 'Europe/Berlin' });
      const listed = (await report.schedules()).map(({ name, tz }) => [name, tz]);
      assert.deepEqual(listed, [['report-ann', 'Europe/Berlin']]);
      assert.deepEqual(await other.schedules(), []);
      const yearly = { schedule: '@yearly' };
      await assert.rejects(other.schedule('report-ann', undefined, yearly), /to task report/);
      await assert.rejects(other.unschedule('report-ann'), { code: 'ALREADY_EXISTS' });
      assert.equal(await report.unschedule('report-ann'), true);
      assert.equal(await report.unschedule('report-ann'), false);
    };
  },

  'onError gets every failed attempt, and onFailure every failed job': (app, queue) => {
    const cause = new RangeError('no price');
    const errors: unknown[] = [];
    const seenByHook: unknown[] = [];
    app.onError((error, attempt) => attempt && errors.push([error, attempt.task, attempt.isFinal]));
    app.onError(() => Promise.reject(new Error('a broken hook changes nothing')));
    app.aroundRun((_, next) => next().catch((error: unknown) => seenByHook.push(String(error))));
    const flaky = app.task('flaky', { queue, retries: 1, backoff: 1 }, () => Promise.reject(cause));
    const late = app.task('late', { queue, timeout: 20 }, async (_: void, { signal }) => {
      await once(signal, 'abort');
    });
    const unstarted = app.task('unstarted', { queue }, () => 1);
    return async () => {
      const failed: unknown[] = [];
      const all = latch();
      const stop = await app.onFailure((job) => failed.push(job.task) === 3 && all.open());
      try {
        await failure(await flaky.with().pipe(unstarted).submit());
        await failure(await late.submit());
        await all.opened;
      } finally {
        await stop();
      }
      assert.deepEqual(failed, ['flaky', 'unstarted', 'late']);
      assert.deepEqual(errors.slice(0, 2), [[cause, 'flaky', false], [cause, 'flaky', true]]);
      const timeout = 'AbortError: timed out after 20 ms';
      assert.deepEqual(errors.slice(2).map(String), [`${timeout},late,true`]);
      assert.equal(seenByHook.at(-1), timeout);
    };
  },

  'large tracing baggage is dropped instead of failing the submit': (app, queue) => {
    let baggage = '';
    app.aroundSubmit((submission, next) => {
      Object.assign(submission.meta, { baggage, traceparent: 'p' });
      return next();
    });
    const task = app.task('t', { queue }, (_: void, job) => Object.keys(job.meta).sort());
    return async () => {
      baggage = 'b'.repeat(2048 - 'baggagetraceparentptaskt'.length);
      assert.deepEqual(await (await task.submit()).result(), ['baggage', 'task', 'traceparent']);
      baggage += 'b';
      assert.deepEqual(await (await task.submit()).result(), ['task', 'traceparent']);
    };
  },
};
