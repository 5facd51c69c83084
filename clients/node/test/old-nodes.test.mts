// Workflow actions through a relay that responds like a node of release 0.2.0.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import { App } from 'raftq';

import { startRelay } from './relay.mjs';
import { Cluster, quiet, stopAll } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);

test('without workflows, the actions reach the earlier jobs of a flow', async (t) => {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const unknownPath = JSON.stringify({ code: 'NOT_FOUND', message: 'unknown path' });
  relay.response = ({ url }) => (/workflow|checkpoint/.test(url) ? [404, unknownPath] : undefined);
  const app = new App({ addrs: relay.address, logger: quiet });
  const echo = app.declare<unknown, unknown>('echo');
  const job = echo.job((await echo.map([1, 2]).pipe(echo).pipe(echo).submit()).id);
  const tooOld = { code: 'FAILED_PRECONDITION', message: /need cluster level 8/ };
  await assert.rejects(job.workflow(), tooOld);
  await assert.rejects(job.checkpoints(), tooOld);
  assert.deepEqual([await job.retryWorkflow(), await job.cancelWorkflow()], [0, 4]);
  assert.deepEqual([await job.cancelWorkflow(), await job.retryWorkflow()], [0, 4]);
  assert.equal((await app.queue('tasks').counts()).pending, 4);
});
