// Waits take turns with saved steps, so that a race has one winner in all attempts.

import assert from 'node:assert/strict';
import { type TestContext, after, test } from 'node:test';

import { App, type DurableJob } from 'raftq';

import { type Relay, startRelay } from './relay.mjs';
import { Cluster, extendTimeouts, latch, quiet, stopAll, work } from './support.mjs';
import { type Fixture, LONG, ignore, inMemory, newFixture, testCases } from './wait-fixture.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

type Race = (job: DurableJob) => Promise<unknown>[];

const nap = (job: DurableJob, ms = 0) => job.sleep('nap', ms).then(() => 'wait');
const step = (job: DurableJob) => job.step('step', () => 'step');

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
  'a step beats a wait that is over at once': ['step', (job) => [nap(job), step(job)]],
  'a wait beats the step with its position': ['wait', (job) => {
    const wait = nap(job);
    return [wait.then(() => step(job)), wait];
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

/** Withholds the response to a wait until `called` has been opened. */
function slowWait() {
  const [stored, called] = [latch(), latch()];
  const delay: Relay['delay'] = ({ verb }) => {
    if (verb !== 'wait-for') return undefined;
    stored.open();
    return called.opened.then(() => new App().queue('any').counts());
  };
  return { delay, stored: stored.opened, called: called.open };
}

for (const ms of [0, 1000]) {
  test(`a step that is called during the request of a ${ms} ms sleep follows it`, async (t) => {
    const { delay, stored, called } = slowWait();
    const attempts: number[] = [];
    const race: Race = (job) => {
      const wait = nap(job, ms);
      const late = (job.attempt === 1 ? stored : wait).then(() => {
        called();
        return job.step('step', () => attempts.push(job.attempt));
      });
      return [late, wait];
    };
    assert.deepEqual(await behindRelay(t, { delay }, race), ['wait', 'wait']);
    assert.deepEqual(attempts, [ms > 0 ? 2 : 1]);
  });
}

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
