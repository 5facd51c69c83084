// Runs the same tests of waits in the test queue and on a node.

import { test } from 'node:test';

import { App, type CallingJob, type Job, type JobOptions } from 'raftq';

import { failure } from './behaviour.mjs';
import { quiet, until, work } from './support.mjs';

export const LONG = { timeout: '45d' };
export const REJECTED = { code: 'FAILED_PRECONDITION' };

export type Handler = (job: CallingJob) => unknown;

export interface Fixture {
  app: App;
  /** The name of the queue. */
  name: string;
  /** What `onError` has received about attempts. */
  errors: unknown[];
  submit: (handler: Handler, options?: JobOptions & { delay?: string }) => Promise<Job>;
  /** Resolves once the job has started so often, and is pending again. */
  suspended: (job: Job, starts?: number) => Promise<void>;
}

export const ignore = () => undefined;
export const errorOf = async (job: Job) => (await failure(job)).error ?? '';

export function newFixture(app: App, queue: string, runDueJobs: () => unknown = ignore): Fixture {
  const [handlers, errors, started]: [Handler[], unknown[], string[]] = [[], [], []];
  app.onError((error, attempt) => attempt && errors.push(error));
  const task = app.task('any', { queue }, (index: number, job) => {
    started.push(job.id);
    return handlers[index]?.(job);
  });
  return {
    app,
    name: queue,
    errors,
    submit: (handler, options) => task.submit(handlers.push(handler) - 1, options),
    suspended: async (job, starts = 1) => {
      await runDueJobs();
      await until('the start', () => started.filter((id) => id === job.id).length === starts);
      await until('the wait', async () => (await job.info()).status === 'pending');
    },
  };
}

export function inMemory() {
  const app = new App({ logger: quiet });
  const queue = app.testing();
  return { queue, ...newFixture(app, 'tasks', () => queue.advance(0)) };
}

export function testCases(cases: Record<string, (fixture: Fixture) => Promise<void>>): void {
  Object.entries(cases).forEach(([name, check], index) => {
    test(`test queue: ${name}`, () => check(inMemory()));
    test(`node: ${name}`, (t) => {
      const fixture = newFixture(new App({ logger: quiet }), `case-${index}`);
      work(t, fixture.app, { slots: 1 });
      return check(fixture);
    });
  });
}
