// The log of a running task, as the command line and the HTTP API show it.

import assert from 'node:assert/strict';
import { type TestContext, after, test } from 'node:test';

import { App } from 'raftq';

import { Cluster, Process, latch, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
Object.assign(process.env, cluster.env);

/** Submits a job that logs `before`, waits for `finish()`, and then logs `last`. */
async function start(t: TestContext, queue: string, before: string[], last: string) {
  const app = new App({ logger: quiet });
  const { opened, open: finish } = latch();
  t.after(finish);
  const task = app.task('talks', { queue, lease: '1m' }, async (_: void, job) => {
    for (const line of before) job.log(line);
    await opened;
    job.log(last);
    return 'the result';
  });
  work(t, app);
  return { job: await task.submit(), finish };
}

test('a log is visible while its task runs, and a follower then gets the result', async (t) => {
  const { job, finish } = await start(t, 'short', ['één', 'two'], 'three');
  await until('the log', async () => (await cluster.cli('logs', job.id)) === 'één\ntwo');
  const follower = new Process(process.env.RAFTQ ?? '', ['logs', '-f', job.id]);
  await follower.printed('two\n');
  finish();
  assert.equal(await follower.exited, 0);
  assert.equal(follower.output.replace(/^raftq: .*\n/gm, ''), 'één\ntwo\nthree\n"the result"\n');
});

test('a follower gets the end of a long log, and the size of the gap', async (t) => {
  // A burst of many lines is shortened before it reaches the protocol thread, and others there.
  for (const length of [1000, 10]) await followLongLog(t, length);
});

async function followLongLog(t: TestContext, length: number): Promise<void> {
  const lines = Array.from({ length }, (_, line) => `line ${line}`.padStart(500_000 / length, '.'));
  const { job, finish } = await start(t, `long-${length}`, lines, 'last');
  const last = `line ${length - 1}`;
  await until('the log', async () => (await cluster.cli('logs', job.id)).endsWith(last));
  const route = `jobs/${job.id}/output?follow=true`;
  const response = await fetch(`http://${cluster.addrs[0] ?? ''}/api/v1/${route}`);
  finish();
  const [, dropped, end = ''] = /(\d+) bytes dropped\n([^]*)/.exec(await response.text()) ?? [];
  assert.equal(end, `${lines.join('\n')}\nlast\n"the result"\n`.slice(Number(dropped)));
  assert.ok(end.length > 48_000);
}
