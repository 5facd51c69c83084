// The in-memory test queue.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { App, Final, RetryAfter } from 'raftq';

import { CASES } from './behaviour.mjs';
import { path, quiet } from './support.mjs';

for (const [name, declare] of Object.entries(CASES)) {
  test(`test queue: ${name}`, () => {
    const app = new App({ logger: quiet });
    app.testing();
    return declare(app, 'tasks')();
  });
}

test('an empty fan-in has the format of any other', async () => {
  const app = new App();
  const echo = app.task('echo', (value: unknown) => value);
  const queue = app.testing();
  await echo.map([]).pipe(echo).submit();
  const [job] = queue.jobs;
  assert.deepEqual([job?.argument, job?.meta.task_input], [null, 'results']);
});

test('the test queue has its own clock, and runs jobs only when asked', async () => {
  const app = new App();
  const order: string[] = [];
  const note = app.task('note', (text: string) => order.push(text));
  const parent = app.task('parent', async () => (await note.submit('child')).result());
  const queue = app.testing();
  await note.submit('tomorrow', { delay: '1d' });
  await note.submit('normal');
  await note.submit('urgent', { priority: 9 });
  assert.deepEqual(queue.jobs.map((job) => job.argument), ['tomorrow', 'normal', 'urgent']);
  assert.equal(order.length, 0);
  await queue.advance('23h');
  assert.deepEqual(order, ['urgent', 'normal']);
  await parent.submit();
  await queue.run();
  assert.deepEqual(order.slice(2), ['child', 'tomorrow']);
  assert.deepEqual(queue.jobs.map((job) => job.result), [4, 2, 1, 3, 3]);
  queue.close();
  await assert.rejects(note.submit('for the cluster'), /RAFTQ_ADDRS has no address/);
});

test('a job that runs out of delays says so', async () => {
  const app = new App({ logger: quiet });
  const finals: unknown[] = [];
  app.onError((_, attempt) => finals.push([attempt?.attempt, attempt?.isFinal]));
  const task = app.task('waits', { retries: 2 }, (_: null, { attempt }) => {
    throw attempt === 1 ? new Error('no') : new RetryAfter(0);
  });
  app.testing();
  await assert.rejects((await task.submit(null)).result(), /has used all of its 1000 delays/);
  assert.deepEqual(finals, [[1, false], [1002, false], [1003, true]]);
});

test('a generator is not a handler', () => {
  const app = new App();
  const options = { discardResult: true } as const;
  async function* steps() {
    yield await Promise.resolve(1);
  }
  assert.throws(() => app.task('a', options, steps), /generator/);
  assert.throws(() => app.cron('a', { ...options, schedule: '@daily' }, steps), /generator/);
  assert.throws(() => app.declare<null, unknown>('a').handle(steps), /generator/);
});

test("a submit can omit a schema's defaults, which its group sees", async () => {
  type Input = { id: string; soft?: boolean };
  const validate = (value: unknown) => ({ value: { soft: false, ...(value as Input) } });
  const types = undefined as { input: Input; output: Required<Input> } | undefined;
  const schema = { '~standard': { validate, types } };
  const app = new App();
  const task = app.task('a', { schema, group: (it) => String(it.soft) }, (it) => it.soft);
  const silent = app.task('b', { schema, discardResult: true }, (it) => new Date(it.id));
  const queue = app.testing();
  const soft: boolean = await (await task.submit({ id: 'a' })).result();
  assert.deepEqual([soft, queue.jobs[0]?.group], [false, 'false']);
  silent.with({ id: 'a' });
  app.declare<Required<Input>, boolean, Input>('c', { schema }).with({ id: 'a' });
  // @ts-expect-error: only the default is optional
  task.with({ soft: true });
});

test('errors and the current job work across two copies of the package', async () => {
  // The build for bundlers has its own classes.
  const copy = await import(path('../../dist/bundlers.mjs')) as typeof import('raftq');
  assert.notEqual(copy.Final, Final);
  const app = new App({ logger: quiet });
  const task = app.task('foreign', (_: void, { attempt }) => {
    throw attempt === 1 ? new copy.RetryAfter(1) : new copy.Final(copy.currentJob()?.task);
  });
  app.testing();
  for (const retries of [0, 3]) {
    const job = await task.submit(undefined, { retries });
    const error = await job.result().catch((it: unknown) => it);
    assert.ok(error instanceof copy.JobFailed);
    assert.deepEqual([error.job.attempt, error.job.error], [2, 'Final: foreign']);
  }
  class Special extends Final {}
  const values: unknown[] = [new Special(), new Final(), new Error(), null];
  assert.deepEqual(values.map((it) => it instanceof Special), [true, false, false, false]);
  assert.deepEqual(values.map((it) => it instanceof copy.Final), [true, true, false, false]);
});
