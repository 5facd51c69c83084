// Tasks for workers that a test freezes or kills, and that therefore need their own process.

import { existsSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import { App, type JobContext } from 'raftq';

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

/** The first job signals its own worker while it blocks the event loop. */
export const signalSelf = app.task('signal-self', { queue: 'burst' }, (n: number) => {
  console.log(`job ${n} started`);
  if (n === 0) process.kill(process.pid, 'SIGTERM');
  block(100);
});

async function untilExists(file: string, job: JobContext): Promise<number> {
  console.log(`started ${file}`);
  job.signal.addEventListener('abort', () => console.log(`aborted: ${String(job.signal.reason)}`));
  while (!existsSync(file)) await sleep(10, undefined, { signal: job.signal });
  return process.pid;
}

export const awaitFile = app.task('await-file', { queue: 'frozen' }, untilExists);
export const awaitSignalled = app.task('await-signalled', {
  queue: 'signals',
  killAfter: '1h',
}, (file: string, job) => job.step('wait', () => untilExists(file, job)));

if (process.argv[2] === 'hang') await app.work({ queues: ['hang'], stuckTimeout: 0 });
