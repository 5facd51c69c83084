// The errors of real libraries keep their branch in another process, and their secrets stay out.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { type AddressInfo, createServer } from 'node:net';
import { join } from 'node:path';
import { after, test } from 'node:test';

import type { Job } from 'raftq';

import { CARD, EARLY, LATE, SAME, TOKEN, collect } from './library-errors-app.mjs';
import {
  CLI, Cluster, Process, directory, freePorts, path, serve, stopAll, until,
} from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const DECLINED = JSON.stringify({
  why: 'funds',
  error: {
    type: 'card_error', code: 'card_declined', decline_code: 'insufficient_funds',
    message: `The card ${CARD} was declined.`,
    payment_intent: { status: 'canceled', client_secret: `pi_1_secret_${TOKEN}` },
  },
});

const http = await serve((request, response) => {
  if (request.resume().url === '/slow') return;
  const headers = { 'content-type': 'application/json', 'retry-after': '1' };
  response.writeHead(402, { ...headers, 'set-cookie': `s=${TOKEN}` }).end(DECLINED);
});
after(http.close);

/** Responds to PostgreSQL's startup message with a violated constraint. */
const postgres = createServer((socket) => socket.on('error', () => undefined).once('data', () => {
  const fields = `SERROR\0C23505\0Mduplicate key\0DKey (n)=(${CARD}) exists.\0ncards_key\0\0`;
  const header = Buffer.from('E....');
  header.writeInt32BE(fields.length + 4, 1);
  socket.end(Buffer.concat([header, Buffer.from(fields)]));
})).listen(0, '127.0.0.1').unref();
await once(postgres, 'listening');

const trace = join(directory, 'trace');
const SERVICES = JSON.stringify({
  http: http.port, postgres: (postgres.address() as AddressInfo).port,
  closed: (await freePorts(1))[0], trace,
});

const jobs = new Map<string, Job<string>>();
for (const name of Object.keys({ ...SAME, ...EARLY, ...LATE })) {
  jobs.set(name, await collect.submit(name));
}

/** Runs a worker process until every job has finished, or else is waiting if `mayWait`. */
async function runWorker(mayWait: boolean): Promise<void> {
  const worker = Process.node([CLI, 'worker', path('library-errors-app.mjs')], { SERVICES });
  for (const job of jobs.values()) {
    await until('the job', async () => {
      const { finishedAt, waitingFor } = await job.info();
      return finishedAt ?? (mayWait && waitingFor);
    });
  }
  await worker.stop();
}

await runWorker(true);
for (const job of jobs.values()) await job.send('go');
await runWorker(false);

async function checkJob(name: string, status: string, attempt: number): Promise<string> {
  const job = jobs.get(name) as Job;
  const info = await job.info();
  const effects = readFileSync(trace, 'utf8').split('\n').filter((it) => it.startsWith(`${name} `));
  assert.deepEqual([info.status, info.attempt], [status, attempt], info.error ?? '');
  assert.deepEqual(effects, [`${name} card`, `${name} invoice`]);
  const saved = await cluster.get(`jobs/${job.id}/checkpoints`);
  assert.match(saved, /"failures":\[{.*"value":/);
  assert.doesNotMatch(saved + (info.error ?? ''), new RegExp(`PLANT|${CARD}`));
  return info.error ?? '';
}

for (const name of Object.keys(SAME)) {
  test(`${name} takes the same branch in another process`, async () => {
    await checkJob(name, 'completed', 2);
    assert.equal(await jobs.get(name)?.result(), 'invoice');
  });
}

for (const name of Object.keys(EARLY)) {
  test(`${name} fails before the wait, with the remedy`, async () => {
    assert.match(await checkJob(name, 'failed', 1), /cannot repeat `error\..*inside the step/);
  });
}

for (const name of Object.keys(LATE)) {
  test(`${name} fails at the wake-up, with the remedy`, async () => {
    assert.match(await checkJob(name, 'failed', 2), /went on with "invoice".*inside the step/);
  });
}
