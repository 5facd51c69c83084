// A job that throws an uncaught error or ends its process does not fail the other jobs.

import assert from 'node:assert/strict';
import { writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, describe, test } from 'node:test';

import { failure } from './behaviour.mjs';
import { declare } from './faulty-app.mjs';
import { Cluster, Process, directory, path, stopAll, until } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);

/** Starts a worker with eight healthy jobs, which run until `finish` is called. */
async function setUp(queue: string, env: NodeJS.ProcessEnv = {}) {
  const { healthy, faulty } = declare(queue);
  const file = join(directory, queue);
  const spawn = () => Process.node([path('faulty-app.mjs')], { QUEUE: queue, ...env });
  const worker = spawn();
  const jobs = await healthy.map(new Array<string>(8).fill(file)).submit();
  for (const job of jobs) await worker.printed(`started ${job.id}`);
  const finish = () => {
    writeFileSync(file, '');
    return Promise.all(jobs.map((job) => job.result()));
  };
  return { worker, spawn, jobs, faulty, finish };
}

/** Restarts the worker whenever it exits, until `done` settles. */
async function supervise<T>(spawn: () => Process, done: Promise<T>): Promise<T> {
  const outcome = done.then((value) => ({ value }));
  for (;;) {
    const worker = spawn();
    const first = await Promise.race([outcome, worker.exited]);
    if (typeof first !== 'object') continue;
    await worker.stop('SIGKILL');
    return first.value;
  }
}

void describe('a crash', { concurrency: 3 }, () => {
  test('by an unhandled rejection fails only its job, and the worker continues', async () => {
    const { worker, faulty, finish } = await setUp('rejection');
    for (const fault of ['returns', 'waits']) {
      const { error, logs } = await failure(await faulty.submit(fault));
      assert.equal(error, `unhandled rejection: Error: ${fault}`);
      assert.match(logs, /unhandled rejection: Error: \w+\n +at .*faulty-app/);
    }
    await worker.printed('by shutdown: the attempt is stopped after an unhandled rejection: Error');
    const late = await faulty.submit('late');
    await worker.printed(`job ${late.id} (faulty) caused an unhandled rejection: Error: late`);
    await finish();
    assert.equal(await worker.stop(), 0);
    assert.doesNotMatch(worker.output, /hunter2|exiting/);
  });

  test('with a closed stderr still ends the process', async () => {
    const { worker, faulty, finish } = await setUp('closed');
    worker.closeOutput();
    await failure(await faulty.submit('timer'));
    await finish();
    assert.equal(await worker.exited, 1);
  });

  test('by an uncaught exception fails only its job, and the others finish first', async () => {
    const { worker, faulty, finish } = await setUp('exception');
    const { error, logs } = await failure(await faulty.submit('timer'));
    assert.equal(error, 'uncaught exception: Error: timer');
    assert.match(logs, /at .*faulty-app/);
    await worker.printed('is stopping');
    await finish();
    assert.equal(await worker.exited, 1);
  });

  test('requeues the jobs that outlast the grace period, with their logs', async () => {
    const { worker, spawn, jobs, faulty, finish } = await setUp('outlast', { GRACE: '0s' });
    await failure(await faulty.submit('timer'));
    assert.equal(await worker.exited, 1);
    for (const job of jobs) {
      const { status, logs } = await job.info();
      assert.equal(status, 'pending');
      assert.match(logs, /waiting/);
    }
    await supervise(spawn, finish());
  });

  for (const fault of ['exit', 'foreign']) {
    test(`that no job is charged for (${fault}) fails only the job that causes it`, async () => {
      const { worker, spawn, faulty, finish } = await setUp(fault, { GRACE: '0s' });
      const culprit = await faulty.submit(fault);
      assert.equal(await worker.exited, fault === 'exit' ? 9 : 1);
      const [{ error }] = await supervise(spawn, (async () => {
        // The healthy jobs are also running during the second crash.
        await until('another crash', async () => (await culprit.info()).attempt > 2);
        return Promise.all([failure(culprit), finish()]);
      })());
      assert.match(error ?? '', /lost|restarted/);
    });
  }

  const faults = { uncaughtException: 'timer', unhandledRejection: 'waits' };
  for (const [event, fault] of Object.entries(faults)) {
    test(`is left to the application's ${event} listener`, async () => {
      const { worker, faulty, finish } = await setUp(`own-${fault}`, { LISTEN: event });
      const job = await faulty.submit(fault);
      await worker.printed(`own listener: ${fault}`);
      await finish();
      assert.equal(await job.cancel(), true);
      assert.equal(await worker.stop(), 0);
      assert.equal((await job.info()).logs.includes('uncaught exception'), fault === 'timer');
    });
  }
});
