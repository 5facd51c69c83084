// A user's program for the Node.js package of 0.8.0: tasks.cjs work|submit.
//
// `submit` runs rounds of tasks until stdin is closed, and prints a line after each round.
'use strict';

const assert = require('node:assert/strict');
const { setTimeout: sleep } = require('node:timers/promises');
const { App, Final, JobFailed, RetryAfter, WaitTimeout } = require('raftq');

const WAIT = { timeout: '90s' };

const app = new App({ name: 'released' });
const queue = 'nodejs';

const square = app.task('square', { queue, group: (n) => n % 2, limitPerGroup: 2 }, (n) => n * n);
const join = app.task('join', { queue }, (numbers) => numbers.join(' '));
const failOnce = app.task('fail-once', { queue, retries: 3, backoff: '50ms' }, (times, job) => {
  if (job.attempt === 1) throw new Error('first attempt');
  return job.meta.trace.repeat(times);
});
const reject = app.task('reject', { queue, retries: 3 }, (address, job) => {
  job.log('checking %s', address);
  throw new Final('no such address');
});
const resumable = { queue, retries: 3, backoff: '50ms', lease: '2m' };
const resume = app.task('resume', resumable, async (target, job) => {
  const savedBy = await job.step('attempt', () => job.attempt);
  const rows = await job.cursor('rows', 0);
  if (rows.value === 0) {
    await rows.save(target);
    throw new Error('interrupted');
  }
  return { skippedStep: savedBy < job.attempt, rows: rows.value };
});
const throttled = app.task('throttled', { queue, retries: 1 }, (delay) => {
  throw new RetryAfter(delay, { counts: true });
});
const approve = app.task('approve', { queue }, async (pause, job) => {
  await job.sleep('cool-off', pause);
  await assert.rejects(job.waitFor('objection', { timeout: pause }), (error) => {
    if (error instanceof WaitTimeout) return true;
    throw error;
  });
  return job.waitFor('approval', { timeout: '1h' });
});
const converse = app.task('converse', { queue }, async (timeout, job) => [
  await job.waitFor('turn-0', { signal: 'message', timeout }),
  await job.waitFor('turn-1', { signal: 'message', timeout }),
]);
const delegate = app.task('delegate', { queue }, async (timeout, job) => {
  const first = await job.call('first', square.with(2), { timeout });
  return job.callAll('rest', [square.with(first), square.with(first + 1)], { timeout });
});

async function runRound() {
  const joined = await square.map([3, 1, 2]).pipe(join).submit();
  const retried = await failOnce.submit(10_000, { meta: { trace: 'ab' } });
  const rejected = await reject.submit('nowhere');
  const resumed = await resume.submit(5);
  const exhausted = await throttled.submit('200ms');
  const approved = await approve.submit('50ms');
  await approved.send('approval', true);
  const conversation = await converse.submit('1h');
  for (const text of ['hello', 'hello', 'bye']) {
    await conversation.send('message', text, { key: text });
  }
  const parent = await delegate.submit('1h');
  const delayed = { delay: '1h', unique: 'later' };
  const first = await square.submit(4, delayed);
  assert.equal((await square.submit(4, delayed)).id, first.id);
  await first.cancel();
  await assert.rejects(first.result(WAIT), JobFailed);
  assert.equal(await joined.result(WAIT), '9 1 4');
  assert.equal(await retried.result(WAIT), 'ab'.repeat(10_000));
  assert.deepEqual(await resumed.result(WAIT), { skippedStep: true, rows: 5 });
  await assert.rejects(rejected.result(WAIT), /no such address/);
  await assert.rejects(exhausted.result(WAIT), JobFailed);
  assert.equal(await approved.result(WAIT), true);
  assert.deepEqual(await conversation.result(WAIT), ['hello', 'bye']);
  assert.deepEqual(await parent.result(WAIT), [16, 25]);
  console.log('round passed');
}

async function submit() {
  process.stdin.resume();
  await app.apply();
  do {
    await runRound();
    await sleep(200);
  } while (!process.stdin.readableEnded);
}

void (process.argv[2] === 'work' ? app.work() : submit());
