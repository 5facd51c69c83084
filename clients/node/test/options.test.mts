// The package offers the options of the server's table, or says why it does not.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { after, test } from 'node:test';

import { App, JobFailed } from 'raftq';

import { Cluster, Process, path, quiet, stopAll } from './support.mjs';

after(stopAll);

interface Row {
  name: string;
  key: string;
  commands_only: boolean;
}

const OMITTED: Record<string, string> = {
  after: 'a flow sets it',
  after_failed: 'a failure stops a flow',
  batch: 'a flow sets it',
  interruptions: 'deploys interrupt a durable task by design',
  keep_output: 'a task always keeps the maximum',
};

const WAIT = { timeout: '60s' };

const load = (file: string): Promise<unknown> => import(path(`../../dist/${file}`));
const { SUBMIT } = (await load('options.js')) as { SUBMIT: object };
const { jobLine } = (await load('cluster/job-format.js')) as { jobLine: (job: object) => object };
const table = path('../../../../tests/support/options.json');
const rows = JSON.parse(readFileSync(table, 'utf8')) as Row[];

test('every option of a payload job is offered and sent', () => {
  const lacking = rows.filter(({ name, key, commands_only }) => {
    const option = name.replace(/_ms$/, '').replace(/_(.)/g, (_, it: string) => it.toUpperCase());
    return !commands_only && !(option in SUBMIT && key in jobLine({}));
  });
  assert.deepEqual(lacking.map((it) => it.name).sort(), Object.keys(OMITTED));
});

test('exit codes decide the outcome of a task that a script runs', async () => {
  const cluster = await Cluster.start(1);
  Object.assign(process.env, cluster.env);
  const worker = ['worker', '--queue', 'scripts', '--exec', 'sh', '-c', 'echo 1; exit "$(cat)"'];
  new Process(process.env.RAFTQ ?? '', worker, cluster.env);
  const options = { queue: 'scripts', retries: 1, backoff: 0, okCodes: [0, 1], finalCodes: [65] };
  const exit = new App({ logger: quiet }).declare<number, number>('exit', options);
  assert.equal(await (await exit.submit(1)).result(WAIT), 1);
  for (const [code, attempt] of [[65, 1], [66, 2]] as const) {
    const job = await exit.submit(code);
    await assert.rejects(job.result(WAIT), JobFailed);
    assert.equal((await job.info()).attempt, attempt);
  }
  assert.throws(() => exit.with(0, { finalCodes: [256] }), /`finalCodes`\[0\] is 256/);
  await assert.rejects(exit.submit(0, { finalCodes: [1] }), /exit code 1 means success/);
});
