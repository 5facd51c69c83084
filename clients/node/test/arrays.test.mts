// Cancel and retry of an array's id.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { App } from 'raftq';

import { Cluster, quiet, stopAll } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);

test('cancel and retry reach the elements', async () => {
  const id = await cluster.cli('submit', '--array', '1-3', '--tag', 'absent', '--', 'true');
  const count = async (status: string) =>
    (await cluster.cli('list', '--batch', id, '--status', status, '--json')).split('\n').length;
  const job = new App({ logger: quiet }).job(id);
  assert.equal(await job.cancel(), true);
  assert.equal(await count('cancelled'), 3);
  await job.retry();
  assert.equal(await count('pending'), 3);
});
