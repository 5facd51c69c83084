// Tasks that crash their process or fill its thread pool. QUEUE names their queue.

import { existsSync } from 'node:fs';
import { open } from 'node:fs/promises';
import { setTimeout as sleep } from 'node:timers/promises';

import { type Aborted, App } from 'raftq';

/** Throws from outside any job's context. */
let onPoll: (() => void) | undefined;

export function declare(queue: string) {
  const app = new App();
  const healthy = app.task('healthy', { queue }, async (file: string, job) => {
    console.log(`started ${job.id}`);
    job.log('waiting');
    while (!existsSync(file)) await sleep(10, undefined, { signal: job.signal });
    return job.attempt;
  });

  const faulty = app.task('faulty', { queue }, async (fault: string, { signal }) => {
    signal.addEventListener('abort', () => {
      const { why, message } = signal.reason as Aborted;
      console.log(`aborted by ${why}: ${message}`);
    });
    const fail = () => {
      throw Object.assign(new Error(fault), { header: 'hunter2' });
    };
    if (fault === 'exit') process.exit(9);
    else if (fault === 'timer') setTimeout(fail);
    else if (fault === 'foreign') onPoll = fail;
    else if (fault === 'late') void sleep(1000).then(fail);
    else void Promise.resolve().then(fail);
    if (fault !== 'returns' && fault !== 'late') await sleep(3_600_000, undefined, { signal });
  });

  // Opening a FIFO occupies a thread until the other end is opened.
  const occupy = app.task('occupy', { queue }, async (fifo: string, job) => {
    const files = Array.from({ length: 8 }, () => open(fifo));
    console.log(`started ${job.id}`);
    for (const file of await Promise.all(files)) await file.close();
    return job.attempt;
  });
  return { app, healthy, faulty, occupy };
}

const { QUEUE, LISTEN, GRACE } = process.env;
if (QUEUE) {
  if (LISTEN) process.on(LISTEN, (error: Error) => console.log(`own listener: ${error.message}`));
  setInterval(() => {
    const callback = onPoll;
    onPoll = undefined;
    callback?.();
  }, 10).unref();
  await declare(QUEUE).app.work({ grace: GRACE ?? '1m', name: process.env.WORKER });
}
