// Waits take turns with saved steps, so that a race has one winner in all attempts.

import assert from 'node:assert/strict';
import { type TestContext, after, test } from 'node:test';

import { App, type DurableJob } from 'raftq';

import type * as orders from '../dist/step-order.js';
import { type Relay, startRelay } from './relay.mjs';
import { Cluster, extendTimeouts, latch, path, quiet, stopAll, work } from './support.mjs';
import { type Fixture, LONG, ignore, inMemory, newFixture, testCases } from './wait-fixture.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

type Race = (job: DurableJob) => Promise<unknown>[];

const nap = (job: DurableJob, ms = 0) => job.sleep('nap', ms).then(() => 'wait');
const step = (job: DurableJob, before?: Promise<unknown>) =>
  job.step('step', () => Promise.resolve(before).then(() => 'step'));

/** Returns the winners of the first complete run of a race, and of its replay. */
async function winners({ submit }: Fixture, race: Race): Promise<unknown[]> {
  const seen: unknown[] = [];
  const job = await submit(async (it) => {
    const calls = race(it);
    seen.push((await Promise.all([Promise.race(calls), ...calls]))[0]);
    await it.sleep('replay', 1);
  });
  await job.result();
  return seen;
}

const RACES: Record<string, [string, Race]> = {
  'a step beats the sleep after it': ['step', (job) => [step(job), nap(job, 1)]],
  'a step beats the sleep before it': ['step', (job) => [nap(job, 1), step(job)]],
  'a wait beats the step with its position': ['wait', (job) => {
    const ended = latch();
    return [step(job, ended.opened), nap(job).finally(ended.open)];
  }],
  'a wait does not wait for a removed step': ['wait', (job) => (
    job.attempt === 1 ? [step(job), nap(job, 1)] : [nap(job)]
  )],
  'a wait does not wait for a step that now follows it': ['wait', (job) => (
    job.attempt === 1 ? [step(job), nap(job, 1)] : [nap(job).finally(() => void step(job))]
  )],
};

testCases(Object.fromEntries(Object.entries(RACES).map(([name, [winner, race]]) => [
  name, async (fixture) => assert.deepEqual(await winners(fixture, race), [winner, winner]),
])));

let queues = 0;

async function behindRelay(t: TestContext, behaviour: Partial<Relay>, race: Race) {
  extendTimeouts(t);
  const relay = Object.assign(await startRelay(t, cluster.addrs[0] ?? ''), behaviour);
  const fixture = newFixture(new App({ addrs: relay.address, logger: quiet }), `relay-${queues++}`);
  work(t, fixture.app);
  return winners(fixture, race);
}

/** Withholds the response to the verb `first` until the worker has that to `second`. */
function overtaking(first: string, second: string) {
  const [stored, released] = [latch(), latch()];
  const delay: Relay['delay'] = ({ verb }) => {
    if (verb === second) void new App().queue('any').counts().then(released.open);
    if (verb !== first) return undefined;
    stored.open();
    return released.opened;
  };
  return { delay, stored: stored.opened };
}

test("a save's response overtakes that of an earlier wait", async (t) => {
  const { delay, stored } = overtaking('wait-for', 'save-step');
  const race: Race = (job) => [step(job, stored), nap(job)];
  assert.deepEqual(await behindRelay(t, { delay }, race), ['wait', 'wait']);
});

test("a wait's response overtakes that of an earlier save", async (t) => {
  const { delay, stored } = overtaking('save-step', 'wait-for');
  const race: Race = (job) => [stored.then(() => nap(job)), step(job)];
  assert.deepEqual(await behindRelay(t, { delay }, race), ['step', 'step']);
});

test('a wait without a position is replayed at once', async (t) => {
  const reshape = (body: string) => body.replaceAll('"position"', '"unknown"');
  const race: Race = (job) => [job.step('step', ignore), nap(job, 1)];
  assert.equal((await behindRelay(t, { reshape }, race))[1], 'wait');
});

test('a step that awaits its turn when a wait opens still continues its branch', async () => {
  const { submit, suspended } = inMemory();
  let mails = 0;
  await suspended(await submit((job) => Promise.all([
    job.step('first', ignore).then(() => job.waitFor('a', LONG)),
    job.step('draft', ignore).then(() => job.step('mail', () => ++mails)),
  ])));
  assert.equal(mails, 1);
});

test("a step that is saved during a wait's request returns before the seal", async () => {
  const { StepOrder } = (await import(path('../../dist/step-order.js'))) as typeof orders;
  const order = new StepOrder({ signal: new AbortController().signal, runningSteps: 2 } as never);
  const [response, returned] = [latch(), [] as number[]];
  const asking = order.holdDuring(response.opened.then(() => order.beforeSeal()));
  for (const at of [1, 0]) void order.save(() => Promise.resolve(at)).then(() => returned.push(at));
  setImmediate(response.open);
  await asking;
  assert.deepEqual(returned, [0, 1]);
});
