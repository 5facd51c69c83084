// A worker's warning about declared rules and crons that the cluster lacks.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { App } from 'raftq';

import { startRelay } from './relay.mjs';
import { Cluster, Process, path, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
const [node = ''] = cluster.addrs;
const yearly = { schedule: '0 0 1 1 *' };

function newApp(addrs: string) {
  const messages: string[] = [];
  const warn = (message: string) => message.includes('apply') && messages.push(message);
  const app = new App({ addrs, logger: { ...quiet, warn } });
  app.onError((error) => warn(String(error)));
  return { app, messages };
}

test('a worker names exactly what the cluster lacks, and only in its log', async (t) => {
  const { app, messages } = newApp(node);
  const perGroup = { limitPerGroup: 1, ordered: true, ratePerGroup: '1/m' };
  app.queue('applied', { limit: 2, rate: '5/s', retain: { count: 3, age: '1h' }, ...perGroup });
  app.queue('changed', { limit: 1, rate: '5/s' });
  app.cron('old', yearly, () => null);
  await app.apply();
  await app.queue('changed').update({ rate: '5/m' });
  app.queue('new', { limit: null, limitPerGroup: 1 });
  app.cron('nightly', yearly, () => null);
  work(t, app);
  await until('the warning', () => messages.length);
  assert.deepEqual(messages, [
    'the cluster lacks the declared rate of queue changed, limitPerGroup of queue new, ' +
      'cron nightly: run `raftq-node apply` or call app.apply()',
  ]);
});

test('a worker whose token cannot read the rules runs jobs without a warning', async (t) => {
  const relay = await startRelay(t, node);
  const { app, messages } = newApp(relay.address);
  const task = app.task('denied', { queue: 'denied', limit: 1 }, () => 'done');
  work(t, app, { token: await cluster.cli('token', 'add', 'worker', '--role', 'worker') });
  await until('the check', () => relay.calls.some(({ url }) => url.endsWith('queues/denied')));
  assert.deepEqual([await (await task.submit()).result(), messages], ['done', []]);
});

test('a check without a response delays neither jobs nor the exit', async (t) => {
  const relay = await startRelay(t, node);
  const isCheck = (relay.isUnanswered = ({ url }) => url.endsWith('queues/silent'));
  const worker = Process.node(['--eval', `
    const { App } = require(${JSON.stringify(path('../../dist/index.js'))});
    const app = new App({ addrs: '${relay.address}', requestTimeout: '50s' });
    app.task('silent', { queue: 'silent', limit: 1 }, () => 'done');
    app.work();
  `]);
  await worker.printed('is ready');
  await until('the check', () => relay.calls.some(isCheck));
  const task = new App({ addrs: node }).declare<void, string>('silent', { queue: 'silent' });
  assert.equal(await (await task.submit()).result(), 'done');
  assert.equal(await Promise.race([worker.stop(), sleep(30_000, 'late', { ref: false })]), 0);
});
