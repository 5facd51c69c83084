// Runs many jobs through two leader kills and a worker deploy, and checks every result. Then
// starts ten times as many submits at once.

import assert from 'node:assert/strict';

import { app, cube, list, square } from './soak-app.mjs';
import { CLI, Cluster, Process, path, stopAll, until } from './support.mjs';

const JOBS = Number(process.argv[2] ?? 10_000);
const LANES = 100;
const FAN_IN = 300;
const NEW_TASKS = 20;
assert.ok(Number.isInteger(JOBS) && JOBS >= 1000, 'JOBS must be an integer of at least 1000');

const cluster = await Cluster.start(3);
Object.assign(process.env, cluster.env);
await app.apply();

const range = (length: number) => Array.from({ length }, (_, index) => index);
const args = [CLI, 'worker', path('soak-app.mjs'), '--slots', '32'];
const startWorkers = (env = {}) => range(2).map(() => Process.node(args, env));
const oldWorkers = startWorkers({ OLD_RELEASE: '1' });

const start = performance.now();
const count = { taken: 0, right: 0, slowestSubmitMs: 0, allowed: 0 };
const say = (event: string) => {
  const seconds = ((performance.now() - start) / 1000).toFixed(1);
  console.log(`${seconds} s, ${count.right} results: ${event}`);
};

async function lane(): Promise<void> {
  for (let n; (n = count.taken++) < JOBS;) {
    const index = n;
    if (index >= count.allowed) await until('the next fault', () => index < count.allowed);
    const before = performance.now();
    const job = await square.submit(n);
    count.slowestSubmitMs = Math.max(count.slowestSubmitMs, performance.now() - before);
    assert.deepEqual(await job.result({ timeout: '2m' }), { n, square: n * n });
    count.right++;
  }
}

/** Waits for a share of the results. The lanes stay at most one step ahead of the faults. */
async function reach(share: number): Promise<void> {
  count.allowed = JOBS * (share + 0.25);
  while (count.right < JOBS * share) {
    const before = count.right;
    await until('another result', () => count.right > before);
  }
}

async function killLeader(): Promise<void> {
  const leader = await cluster.leader();
  await cluster.nodes[leader]?.stop('SIGKILL');
  say(`killed the leader, node ${leader + 1}`);
  // A linearizable read needs a leader.
  await until('a new leader', () => cluster.cli('queue', 'list').then(() => true, () => false));
  cluster.startNode(leader);
}

async function faults(): Promise<Process[]> {
  assert.ok(cube);
  await reach(0.25);
  const fanIn = await square.map(range(FAN_IN)).pipe(list).submit();
  await killLeader();
  const cubes = await cube.map(range(NEW_TASKS)).submit();
  await reach(0.5);
  const workers = startWorkers();
  await Promise.all(workers.map((worker) => worker.printed('is ready')));
  assert.deepEqual(await Promise.all(oldWorkers.map((worker) => worker.stop())), [0, 0]);
  say('replaced the workers');
  await reach(0.75);
  await killLeader();
  const timeout = '2m';
  assert.deepEqual(await fanIn.result({ timeout }), range(FAN_IN).map((n) => n * n));
  for (const [n, job] of cubes.entries()) assert.equal(await job.result({ timeout }), n ** 3);
  return workers;
}

const [workers] = await Promise.all([faults(), ...range(LANES).map(lane)]);
assert.equal(count.right, JOBS);
assert.deepEqual(await Promise.all(workers.map((worker) => worker.stop())), [0, 0]);

// A repeated submit must not have created a second job.
const queue = JSON.parse(await cluster.cli('queue', 'list', '--json')) as Record<string, number>;
const { completed, pending, running, failed } = queue;
const expected = { completed: JOBS + FAN_IN + 1 + NEW_TASKS, pending: 0, running: 0, failed: 0 };
assert.deepEqual({ completed, pending, running, failed }, expected);

const logs = [...oldWorkers, ...workers].map((worker) => worker.output).join('');
const lost = logs.match(/lost its lease/g)?.length ?? 0;
say(`all correct; slowest submit ${Math.round(count.slowestSubmitMs)} ms; ${lost} leases lost`);

const flood = app.declare<number>('flood', { queue: 'flood' });
await Promise.all(range(10 * JOBS).map((n) => flood.submit(n)));
assert.equal((await app.queue('flood').counts()).pending, 10 * JOBS);
say(`${10 * JOBS} concurrent submits succeeded`);
await stopAll();
