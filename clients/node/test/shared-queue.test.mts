// Named apps in the default queue do not run each other's tasks, unless the submitter means that.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { App, type Job, type TaskOptions } from 'raftq';

import { Cluster, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not fail an at-most-once job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

/** The handlers of all apps have the same source. */
function newApp(name: string | undefined, task: string, options: TaskOptions<void> = {}) {
  const warnings: string[] = [];
  const logger = { ...quiet, warn: (message: string) => warnings.push(message) };
  const app = new App({ name, logger });
  const hasDeclined = () => warnings.some((it) => it.includes('application (name=billing)'));
  return { app, warnings, hasDeclined, task: app.task(task, options, () => name ?? 'unnamed') };
}

const submitWith = async (app: App, task: string, meta: string) => app.job(await cluster.cli(
  'submit', '--queue=tasks', `--meta=task=${task}`, `--meta=${meta}`, '--payload=null',
));

type Submit = (billing: ReturnType<typeof newApp>) => Promise<Job>;

const OWNED: Record<string, [TaskOptions<void>, Submit?]> = {
  'plain': [{}],
  'at-most-once': [{ atMostOnce: true }],
  'chosen-queue': [{ queue: 'tasks' }],
  'large-baggage': [{ meta: { baggage: 'b'.repeat(2000) } }, ({ app, task }) => {
    app.aroundSubmit((submission, next) => {
      submission.meta.tracestate = 't'.repeat(100);
      return next();
    });
    return task.submit();
  }],
  'python': [{}, ({ app }) => submitWith(app, 'python', 'task_origin=python name=billing 0a1b')],
};

for (const [name, [options, submit]] of Object.entries(OWNED)) {
  test(`a worker leaves a job to the app that implements it (${name})`, async (t) => {
    const [billing, crm] = [newApp('billing', name, options), newApp('crm', name, options)];
    const stopCrm = work(t, crm.app);
    const job = await (submit?.(billing) ?? billing.task.submit());
    await until('the warning', crm.hasDeclined);
    assert.equal(await (await crm.task.submit()).result(), 'crm');
    await stopCrm();
    work(t, billing.app);
    assert.equal(await job.result(), 'billing');
    assert.ok(!crm.warnings.some((it) => it.includes('this worker runs')));
  });
}

test("a worker runs the job of an app that has no handler for it, and warns once", async (t) => {
  const { app, warnings } = newApp('crm', 'declared');
  work(t, app);
  const jobs = [
    ...await new App({ name: 'billing' }).declare<number>('declared').map([1, 2]).submit(),
    await new App({ name: 'web' }).declare('declared', { queue: 'tasks' }).submit(),
    await submitWith(app, 'declared', 'task_origin=python name=billing'),
    await submitWith(app, 'declared', 'task_origin=python project=billing 0a1b2c3d'),
  ];
  for (const job of jobs) assert.equal(await job.result(), 'crm');
  const others = warnings.flatMap((it) => /for the app (\w+)/.exec(it)?.[1] ?? []);
  assert.deepEqual(others, ['billing']);
});

test('apps share a task if one has no name, or in another queue', async (t) => {
  const pairs = [['billing', undefined], [undefined, 'crm'], ['billing', 'crm', 'joint']] as const;
  for (const [submitter, worker, queue] of pairs) {
    const stop = work(t, newApp(worker, 'shared', { queue }).app);
    const job = await newApp(submitter, 'shared', { queue }).task.submit();
    assert.equal(await job.result(), worker ?? 'unnamed');
    await stop();
  }
});
