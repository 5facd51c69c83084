// A generated sequential program has the same effects with replay as when it runs once.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import fc from 'fast-check';

import { App, type DurableJob, WaitTimeout } from 'raftq';

import { Cluster, quiet, stopAll, work } from './support.mjs';
import { type Fixture, ignore, inMemory, newFixture } from './wait-fixture.mjs';
import { Declined, orElse } from './world.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const SEED = 20_270_108;

/** `otherwise` runs after a failure or a timeout. */
interface Statement {
  kind: 'a' | 'b' | 'c' | 'd' | 'e' | 'sleep' | 'wait';
  otherwise: Statement[];
}

interface Program {
  statements: Statement[];
  /** How often each step fails before it succeeds. */
  failures: Record<string, number>;
  /** Where an attempt dies. Each statement is a point, and so is the end of each step's body. */
  crashes: number[];
  retries: number;
}

const kind = fc.constantFrom<Statement['kind']>('a', 'b', 'c', 'd', 'e', 'sleep', 'wait');
const block = (depth: number): fc.Arbitrary<Statement[]> => (depth === 0 ? fc.constant([])
  : fc.array(fc.record({ kind, otherwise: block(depth - 1) }), { maxLength: 2 * depth }));
const times = fc.nat(3);
const programs: fc.Arbitrary<Program> = fc.record({
  statements: block(3),
  failures: fc.record({ a: times, b: times, c: times, d: times, e: times }),
  crashes: fc.array(fc.nat(40), { maxLength: 4 }),
  retries: fc.nat(2),
});

type Calls = Pick<DurableJob, 'step' | 'sleep' | 'waitFor'>;

const PLAIN = {
  step: (_: string, body: () => unknown) => Promise.resolve().then(body),
  sleep: () => Promise.resolve(),
  waitFor: () => Promise.reject(new WaitTimeout('late')),
} as Calls;

/** Returns the path that the program has taken. `point` never settles if the attempt dies. */
async function run(program: Program, job: Calls, effects: string[], point: () => unknown) {
  const [path, calls, done] = [[] as string[], new Map<string, number>(), new Set<string>()];
  const step = (name: string, count: number) => job.step(name, async () => {
    effects.push(`${name}${count}`);
    await point();
    if (count < (program.failures[name] ?? 0)) throw new Declined(`${name}${count}`);
  });
  let last = '';
  const runAll = async (statements: Statement[]) => {
    for (const { kind: name, otherwise } of statements) {
      // A replay does not count immediate repeats.
      if (done.has(name) || (name === last && name.length === 1)) continue;
      await point();
      const count = calls.get((last = name)) ?? 0;
      calls.set(name, count + 1);
      const call = name === 'sleep' ? job.sleep(`sleep${count}`, 1)
        : name === 'wait' ? job.waitFor(`wait${count}`, { timeout: 1 })
        : step(name, count).then(() => done.add(name));
      const error = await call.then(ignore, orElse((it) => it));
      path.push(error instanceof Declined ? `${error.message}!` : name);
      if (error) await runAll(otherwise);
    }
  };
  await runAll(program.statements);
  return path;
}

async function check({ submit }: Fixture, program: Program): Promise<void> {
  const [wanted, effects]: [string[], string[]] = [[], []];
  const path = await run(program, PLAIN, wanted, ignore);
  let points = 0;
  const job = await submit((it) => new Promise((resolve, reject) => {
    run(program, it, effects, () => {
      if (!program.crashes.includes(points++)) return undefined;
      effects.push('crash');
      reject(new Error('crash'));
      return new Promise(ignore);
    }).then(resolve, reject);
  }), { retries: program.retries, backoff: 0, killAfter: 20 });
  for (let left = program.crashes.length; left > 0; left--) {
    if (await job.result().catch(ignore)) break;
    await job.retry();
  }
  assert.deepEqual(await job.result(), path);
  // Only the step just before a crash may run again.
  const once = effects.join(' ').replace(/(\w\d)(?:(?: crash)+ \1)+/g, '$1');
  assert.deepEqual(once.split(' ').filter((it) => it && it !== 'crash'), wanted);
}

test('test queue: replay changes no effect', async () => {
  const property = fc.asyncProperty(programs, (program) => check(inMemory(), program));
  await fc.assert(property, { seed: SEED, numRuns: 400 });
});

test('node: replay changes no effect', async (t) => {
  const fixture = newFixture(new App({ logger: quiet }), 'replay');
  work(t, fixture.app, { slots: 40 });
  const samples = fc.sample(programs, { seed: SEED, numRuns: 40 });
  await Promise.all(samples.map((program) => check(fixture, program)));
});
