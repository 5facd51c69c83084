// The in-memory test queue.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { App } from 'raftq';

import { CASES } from './behaviour.mjs';
import { quiet } from './support.mjs';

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
