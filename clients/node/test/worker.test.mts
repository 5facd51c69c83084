// Workers on a real node. Each test has its own queue, so that they can run concurrently.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, describe, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { type Aborted, App, type AppOptions, type Job, RetryAfter, type TaskOptions } from 'raftq';

import { CASES, failure, numbers } from './behaviour.mjs';
import { awaitFile, awaitSignalled, hang, outlastLease, spin } from './blocking-app.mjs';
import {
  CLI, Cluster, Process, directory, latch, path, quiet, stopAll, until, work,
} from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);

const BLOCKING_APP = path('blocking-app.mjs');
const newApp = (options?: AppOptions) => new App({ logger: quiet, ...options });
const spawnWorker = (queue: string, ...flags: string[]) =>
  Process.node([CLI, 'worker', BLOCKING_APP, '--queue', queue, ...flags]);
const running = (job: Job) => until('a start', async () => (await job.info()).status === 'running');

void describe('a worker', { concurrency: 6 }, () => {
  test('keeps its lease while a handler blocks the event loop', async () => {
    const worker = spawnWorker('outlast');
    // A stall of the host also costs the lease, but not in every job.
    const attempt = async () => (await outlastLease.submit()).result();
    await until('a job that needs one attempt', async () => (await attempt()) === 1);
    assert.equal(await worker.stop(), 0);
  });

  test('aborts its jobs after a freeze, and registers again', async () => {
    const worker = spawnWorker('frozen');
    const file = join(directory, 'thawed');
    const job = await awaitFile.submit(file);
    await worker.printed('started');
    worker.signal('SIGSTOP');
    await until('the requeue', async () => (await job.info()).status === 'pending');
    worker.signal('SIGCONT');
    await worker.printed('aborted: AbortError: the worker lost its lease');
    writeFileSync(file, '');
    await job.result();
    assert.equal(await worker.stop(), 0);
  });

  test('lets a newer worker run a task that it does not know', async (t) => {
    const warnings: string[] = [];
    const old = newApp({ logger: { ...quiet, warn: (message) => warnings.push(message) } });
    old.task('old', { queue: 'deploy' }, () => 'old');
    const stopOld = work(t, old);
    const current = newApp();
    const task = current.task('new', { queue: 'deploy' }, () => 'new');
    const job = await task.submit();
    await until('the warning', () => warnings.some((it) => it.includes('unknown task "new"')));
    await stopOld();
    work(t, current);
    assert.equal(await job.result(), 'new');
  });

  const changes: Record<string, [TaskOptions<Record<string, unknown>>, RegExp]> = {
    field: [{ schema: numbers('order', 'cents') }, /drop or change argument\.cents/],
    once: [{ schema: numbers('order', 'cents'), atMostOnce: true }, /argument\.cents/],
    type: [{ schema: numbers('cents') }, /argument\.order: expected a number/],
    version: [{ version: 2 }, /needs version 2/],
  };
  for (const [name, [options, warning]] of Object.entries(changes)) {
    test(`leaves a changed argument to a newer worker (${name})`, async (t) => {
      const queue = `changed-${name}`;
      const [old, current] = [newApp(), newApp()];
      const warnings: string[] = [];
      old.onError((error) => warnings.push(String(error)));
      old.task('refund', { queue, schema: numbers('order') }, () => 'old');
      const stopOld = work(t, old);
      const refund = name === 'type' ? { cents: 5 } : { order: 1, cents: 5 };
      const job = await current.task('refund', { queue, ...options }, (it) => it).submit(refund);
      await until('the warning', () => warnings.some((it) => warning.test(it)));
      await stopOld();
      work(t, current);
      assert.deepEqual(await job.result(), refund);
    });
  }

  test('accepts a cron of a named app with the maximum of metadata', async () => {
    const app = newApp({ name: 'full' });
    const meta = Object.fromEntries(Array.from({ length: 15 }, (_, n) => [`k${n}`, 'v']));
    app.cron('full-meta', { schedule: '@yearly', meta }, () => 1);
    await app.apply();
  });

  test('serves only the declared tasks that have a handler', async (t) => {
    const [web, app] = [newApp(), newApp()];
    const task = web.declare<number, number>('double', { queue: 'declared' });
    await assert.rejects(web.work(), /no task has a handler/);
    const foreign = await app.declare('foreign', { queue: 'declared-elsewhere' }).submit();
    app.declare<number, number>('double', { queue: 'declared' }).handle((n) => n * 2);
    work(t, app);
    assert.equal(await (await task.submit(4)).result(), 8);
    assert.equal((await foreign.info()).startedAt, null);
  });

  test('reports its states, logs a final failure as an error, and runs onStop last', async (t) => {
    const events: string[] = [];
    const app = newApp({ logger: { ...quiet, error: (message) => events.push(message) } });
    const options = { queue: 'states', retries: 1, backoff: 1 };
    const task = app.task('fails', options, () => Promise.reject(new Error('no')));
    app.onStop(async () => events.push(`onStop ${(await job.info()).status}`));
    const stop = work(t, app, { onState: (state) => events.push(state) });
    await until('readiness', () => events.includes('ready'));
    const job = await task.submit();
    await failure(job);
    await stop();
    const logged = `job ${job.id} (fails) failed in attempt 2: Error: no`;
    const expected = ['connecting', 'ready', logged, 'stopping', 'stopped', 'onStop failed'];
    // A stall of the host can add a reconnection.
    assert.deepEqual([...new Set(events)], expected);
  });

  test('takes two simultaneous signals as one, and a later one as a second', async () => {
    const worker = spawnWorker('signals', '--grace', '10m');
    const start = async (name: string) => {
      const job = await awaitSignalled.submit(join(directory, name));
      await worker.printed(`started ${join(directory, name)}`);
      return job;
    };
    const [finished, aborted] = [await start('finished'), await start('never')];
    // Different signals, because the kernel merges equal ones. The worker gets both when it thaws.
    for (const it of ['SIGSTOP', 'SIGINT', 'SIGTERM', 'SIGCONT'] as const) worker.signal(it);
    await worker.printed('is stopping');
    writeFileSync(join(directory, 'finished'), '');
    await finished.result({ timeout: '20s' });
    await until('the abort', () => {
      worker.signal('SIGINT');
      return worker.output.includes('aborted');
    });
    await worker.exited;
    assert.equal((await aborted.info()).status, 'pending');
  });

  test('learns from onFailure of a job that no worker has seen', async (t) => {
    const app = newApp();
    const task = app.declare('expiring', { queue: 'expiring', ttl: 1 });
    const errors: (string | null)[] = [];
    t.after(await app.onFailure((job) => errors.push(job.error)));
    await task.submit();
    assert.match(await until('the failure', () => errors[0]), /ttl/);
  });

  test("warns at apply() if one task's rule limits other tasks", async () => {
    const warnings: string[] = [];
    const app = newApp({ logger: { ...quiet, warn: (message) => warnings.push(message) } });
    app.task('export', { queue: 'crowded', limit: 1 }, () => 1);
    app.task('mail', { queue: 'crowded' }, () => 1);
    app.task('alone', { queue: 'alone', limit: 1, retain: { count: 7, failedAge: '1d' } }, () => 1);
    await app.apply();
    assert.equal(warnings.length, 1);
    assert.match(warnings.join(), /export sets limit for the whole queue crowded.* for mail/);
    const { retain } = JSON.parse(await cluster.get('queues/alone')) as { retain: object };
    assert.deepEqual(retain, { ...retain, count: 7, dead_age_ms: 86_400_000 });
  });

  test('changes the rules of a queue at run time', async () => {
    const queue = newApp().queue('updated', { limit: 5 });
    await queue.update({ limit: 2, rate: '5/s' });
    await queue.update({ rate: null });
    const rules = JSON.parse(await cluster.get('queues/updated')) as Record<string, unknown>;
    assert.deepEqual([rules.limit, rules.rate], [2, null]);
    await assert.rejects(queue.update({ ordered: true }), /needs `limitPerGroup`/);
  });

  test('kills its process if the event loop stays blocked after a timeout', async () => {
    const worker = Process.node([BLOCKING_APP, 'hang']);
    const { error, logs } = await failure(await hang.submit());
    assert.equal(error, 'timed out after 10 ms');
    assert.match(logs, /before the hang/);
    assert.equal(await worker.exited, 'SIGKILL');
    assert.match(worker.output, /stuck handlers block the worker/);
  });

  test('reports progress and delivers a cancellation while the event loop is blocked', async () => {
    const worker = spawnWorker('spin');
    const job = await spin.submit();
    const progress = await until('progress', async () => (await job.info()).progress);
    assert.deepEqual(progress, { percent: 50, note: 'spinning' });
    assert.equal(await job.cancel(), true);
    assert.equal(await worker.stop(), 0);
  });

  test('reports the last of many progress calls', async (t) => {
    const app = newApp();
    const finish = latch();
    const job = await app.task('count', { queue: 'progress' }, (_: void, { progress }) => {
      for (let row = 1; row <= 1000; row++) progress(row / 10, `row ${row}`);
      return finish.opened;
    }).submit();
    work(t, app);
    await until('the last row', async () => (await job.info()).progress?.note === 'row 1000');
    finish.open();
  });

  const ENDINGS: Record<string, (signal: AbortSignal) => Promise<unknown>> = {
    result: () => Promise.resolve(),
    error: () => Promise.reject(new Error('planned')),
    delay: () => Promise.reject(new RetryAfter('1h')),
    timeout: (signal) => sleep(60_000, null, { signal }),
  };
  for (const [ending, end] of Object.entries(ENDINGS)) {
    test(`sends the last progress before its ${ending}`, async (t) => {
      const app = newApp();
      const options = { queue: `last-${ending}`, retries: 0 };
      const limit = ending === 'timeout' ? { timeout: '2s' as const } : {};
      const job = await app.task('ends', { ...options, ...limit }, (_: void, job) => {
        job.progress(50, 'half');
        job.progress(100, 'done');
        return end(job.signal);
      }).submit();
      work(t, app);
      const { progress } = await until('the outcome', async () => {
        const info = await job.info();
        return info.finishedAt || info.attempt > 1 ? info : undefined;
      });
      assert.deepEqual(progress, { percent: 100, note: 'done' });
    });
  }

  test('stops with an error once stuck handlers fill its slots', async () => {
    const app = newApp();
    const options = { queue: 'stuck', timeout: 10, killAfter: 10 };
    const job = await app.task('deaf', options, () => latch().opened).submit();
    const working = app.work({ slots: 1, stuckTimeout: 0, handleSignals: false });
    await assert.rejects(working, { code: 'HANDLERS_STUCK' });
    assert.match((await failure(job)).logs, /still running after its abort/);
  });

  test('finishes its jobs at shutdown, and starts no new ones', async (t) => {
    const [started, stopping, finish] = [latch(), latch(), latch()];
    const info = (message: string) => message.includes('stopping') && stopping.open();
    const app = newApp({ logger: { ...quiet, info } });
    const task = app.task('wait', { queue: 'graceful' }, () => {
      started.open();
      return finish.opened;
    });
    const stop = work(t, app, { grace: '1m' });
    const first = await task.submit();
    await started.opened;
    const stopped = stop();
    await stopping.opened;
    const second = await task.submit();
    await until('the reason', async () => /stopping/.test((await second.why()).join()));
    finish.open();
    await stopped;
    assert.equal((await first.info()).status, 'completed');
    assert.equal((await second.info()).status, 'pending');
  });

  test('requeues a job after the grace period without using up its attempt', async (t) => {
    const app = newApp();
    const started = latch();
    let cause: string | undefined;
    const task = app.task('long', { queue: 'forced' }, async (_: void, { attempt, signal }) => {
      if (cause) return [cause, attempt];
      started.open();
      await once(signal, 'abort');
      cause = (signal.reason as Aborted).why;
      return 'incomplete';
    });
    const stop = work(t, app, { grace: 0 });
    const job = await task.submit();
    await started.opened;
    await stop();
    work(t, app);
    assert.deepEqual(await job.result(), ['shutdown', 1]);
  });

  test('exits when an operator drains it', async () => {
    const app = newApp();
    const finish = latch();
    const job = await app.task('wait', { queue: 'drained' }, () => finish.opened).submit();
    const working = app.work({ name: 'drained', handleSignals: false });
    await running(job);
    await cluster.cli('worker', 'drain', 'drained');
    finish.open();
    await working;
    assert.equal(await job.result(), null);
  });

  test('stops with an error when a newer worker takes its name', async (t) => {
    const ready = latch();
    const app = newApp({ logger: { ...quiet, info: ready.open } });
    app.task('any', { queue: 'rivals' }, () => 1);
    const options = { name: 'twin', handleSignals: false, signal: t.signal };
    const older = assert.rejects(app.work(options), /also named twin/);
    await ready.opened;
    work(t, app, { name: 'twin' });
    await older;
  });

  test('runs jobs from other clients, and rejects those that it cannot read', async (t) => {
    const app = newApp();
    app.task('repeat', { queue: 'foreign' }, ({ n }: { n: number }) => 'x'.repeat(n));
    work(t, app);
    const submit = async (payload: string, meta = 'task=repeat') =>
      app.job(await cluster.cli('submit', '--queue=foreign', '--meta', meta, '--payload', payload));
    assert.equal(await (await submit('{"n":2}')).result(), 'xx');
    const error = async (job: Promise<Job>) => (await failure(await job)).error ?? '';
    assert.match(await error(submit('{"n":20000}')), /the limit is 16384/);
    assert.match(await error(submit('{"n":9007199254740993}')), /cannot hold/);
    assert.match(await error(submit('{n')), /cannot read the payload/);
    assert.match(await error(submit('{}', 'other=1')), /names no task/);
  });

  test('fails a step with extra arguments, instead of dropping them', async (t) => {
    const app = newApp();
    const echo = app.task('echo', { queue: 'steps' }, (value: unknown) => value);
    work(t, app);
    const { id } = await echo.submit(3);
    const step = async (kind: string, payload: string) => app.job(await cluster.cli(
      'submit', '--queue=steps', '--retries=3', '--after', id, '--payload', payload,
      '--meta', 'task=echo', '--meta', `task_input=${kind}`,
    ));
    for (const [kind, expected] of [['result', 3], ['results', [3]]] as const) {
      assert.deepEqual(await (await step(kind, '{}')).result(), expected);
      const { attempt, error } = await failure(await step(kind, '{"b":4}'));
      assert.equal(attempt, 1);
      assert.match(error ?? '', /extra arguments/);
    }
  });

  test('leaves rules and crons to apply(), which removes only the crons of its app', async () => {
    const declare = (name: string | undefined, ...crons: string[]) => {
      const app = newApp({ name });
      for (const cron of crons) app.cron(cron, { schedule: '@yearly', queue: 'ruled' }, () => 1);
      return app;
    };
    await declare(undefined, 'ownerless').apply();
    assert.deepEqual(await declare(undefined).apply(), []);
    await declare('other', 'foreign').apply();
    await declare('ours', 'kept', 'dropped').apply();
    await assert.rejects(declare('ours', 'foreign').apply(), /belongs to other/);
    const app = declare('ours', 'kept');
    app.queue('ruled', { limit: 7, limitPerGroup: 2, ordered: true, ratePerGroup: '5/s' });
    const planned = await app.apply({ dryRun: true });
    assert.deepEqual(planned.at(-1), { action: 'remove', kind: 'cron', name: 'dropped' });
    assert.match(await cluster.cli('cron', 'list'), /dropped/);
    assert.deepEqual(await app.apply(), planned);
    const crons = await cluster.cli('cron', 'list');
    assert.deepEqual(crons.match(/\b(foreign|kept|dropped)\b/g), ['foreign', 'kept']);
    assert.match(await cluster.cli('queue', 'list'), /ruled.*limit=2,ordered,rate=5\/1s/);
  });

  test('reads JSON with a byte order mark from another program', async (t) => {
    const app = newApp({ defaults: { retries: 0 } });
    const foreign = app.declare<undefined, number>('foreign', { queue: 'marking' });
    const collect = app.task('collect', { queue: 'marked' }, async (value: number, job) => [
      value,
      await job.call('child', foreign.with(undefined), { timeout: '1h' }),
      await job.waitFor<number>('signal', { timeout: '1h' }),
    ]);
    const flags = ['--queue', 'marking', '--exec', 'printf', '\ufeff2'];
    const other = new Process(process.env.RAFTQ ?? '', ['worker', ...flags]);
    t.after(() => other.stop());
    work(t, app, { queues: ['marked'] });
    const options = ['--queue=marked', '--meta=task=collect', '--payload=\ufeff1'];
    const direct = await cluster.cli('submit', ...options);
    const chained = await foreign.with(undefined).pipe(collect).submit();
    for (const [id, value] of [[direct, 1], [chained.id, 2]] as const) {
      await cluster.cli('send', id, 'signal', '3');
      assert.deepEqual(await collect.job(id).result(), [value, 2, 3]);
    }
    assert.equal(await (await foreign.submit(undefined)).result(), 2);
  });

  Object.entries(CASES).forEach(([name, declare], index) => {
    test(name, (t) => {
      const app = newApp();
      const check = declare(app, `case-${index}`);
      work(t, app);
      return check();
    });
  });
});
