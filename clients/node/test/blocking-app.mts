// Tasks for workers that a test freezes or kills, and that therefore need their own process.

import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { App } from 'raftq';

export const app = new App();

function block(ms: number): void {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

export const outlastLease = app.task('outlast-lease', { queue: 'outlast' }, (_: void, job) => {
  block(4000);
  return job.attempt;
});

export const spin = app.task('spin', { queue: 'spin' }, (_: void, job) => {
  for (;;) {
    for (let call = 0; call < 100; call++) job.progress(50, 'spinning');
    job.throwIfAborted();
    block(5);
  }
});

export const hang = app.task('hang', {
  queue: 'hang',
  timeout: 10,
  killAfter: 1000,
}, (_: void, job) => {
  job.log('before the hang');
  block(Infinity);
});

export const awaitFile = app.task('await-file', { queue: 'frozen' }, async (file: string, job) => {
  console.log('started');
  job.signal.addEventListener('abort', () => console.log(`aborted: ${String(job.signal.reason)}`));
  while (!existsSync(file)) await sleep(10, undefined, { signal: job.signal });
  return process.pid;
});

if (process.argv[2] === 'hang') await app.work({ queues: ['hang'], stuckTimeout: 0 });
