// The tasks of the soak test. With OLD_RELEASE set, a worker does not know the task `cube`.

import { setTimeout as sleep } from 'node:timers/promises';

import { App, RetryAfter } from 'raftq';

export const app = new App();

export const square = app.task('square', {
  retries: 1,
  backoff: 10,
  group: (n: number) => `customer-${n % 50}`,
  limitPerGroup: 2,
}, async (n, job) => {
  await sleep(n % 10, undefined, { signal: job.signal });
  if (n % 100 === 1 && job.attempt === 1) throw new Error('a planned failure');
  if (n % 100 === 2 && Math.random() < 0.5) throw new RetryAfter(10);
  return { n, square: n * n };
});

export const list = app.task('list', (all: { square: number }[]) => all.map((it) => it.square));

export const cube = process.env.OLD_RELEASE ? undefined : app.task('cube', (n: number) => n ** 3);
