// Calls to child jobs, in the test queue and on a node.

import assert from 'node:assert/strict';
import { randomUUID } from 'node:crypto';
import { once } from 'node:events';
import { type TestContext, after, test } from 'node:test';

import {
  App, type CallingJob, ChildFailed, Final, type Flow, type Job, RetryAfter, type Task,
  WaitTimeout,
} from 'raftq';

import { startRelay } from './relay.mjs';
import { Cluster, latch, quiet, stopAll, until, work } from './support.mjs';
import {
  type Fixture, type Handler, LONG, REJECTED, errorOf, ignore, inMemory, newFixture, testCases,
} from './wait-fixture.mjs';
import { orElse } from './world.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const numbers = (count: number) => [...Array(count).keys()];

/** A child task that records its runs, and fails for the arguments in `broken`. */
function doubler({ app, queue }: Pick<Fixture, 'app'> & { queue: string }) {
  const [runs, broken] = [[] as number[], new Set<number>()];
  const task = app.task('double', { queue }, (n: number) => {
    runs.push(n);
    if (broken.has(n)) throw new Error(`cannot double ${n}`);
    return n * 2;
  });
  return { task, runs, broken };
}

async function childOf(app: App, parent: Job): Promise<Job> {
  const saved = await until('the step', async () => (await parent.checkpoints())[0]);
  return app.job((saved.value as { child: string }).child);
}

const statusOf = async (job: Job) => (await job.info()).status;

/** Tries to go on after any error, which only a timeout and a failed child allow. */
function withFallback(call: Handler, fallbacks: unknown[]): Handler {
  return async (job) => {
    try {
      return await call(job);
    } catch (error) {
      await job.step('fallback', () => fallbacks.push(error));
      return 'fallback';
    }
  };
}

type Case = (fixture: Fixture, child: ReturnType<typeof doubler>) => Promise<void>;

const CASES: Record<string, Case> = {
  'nested calls share one slot, and each child runs once': async ({ app, name, submit }, child) => {
    const middle = app.task('middle', { queue: name }, async (n: number, { call }) => (
      (await call('leaf', child.task.with(n), LONG)) + 1
    ));
    let starts = 0;
    const job = await submit(async ({ call, callAll }) => [
      await call('a', middle.with(Math.min(++starts, 1)), LONG),
      await callAll('b', [middle.with(10), child.task.with(20)], LONG),
      await callAll('none', [], LONG),
      await callAll('empty', child.task.map([]), LONG),
    ]);
    assert.deepEqual(await job.result(), [3, [21, 40], [], []]);
    assert.deepEqual([starts, child.runs.toSorted((a, b) => a - b)], [3, [1, 10, 20]]);
    const saved = (await job.checkpoints()).map(({ value }) => JSON.stringify(value));
    assert.match(saved.slice(0, 2).join(), /^{"child":"\w{32}"},{"child":"\w{32}","count":2}$/);
    assert.equal((await job.workflow()).counts.completed, 7);
  },

  'a failed child is retried with its parent, and not alone': async ({ app, submit }, child) => {
    child.broken.add(1);
    const job = await submit(({ call }) => call('a', child.task.with(1), LONG), { retries: 3 });
    const error = await errorOf(job);
    const called = await childOf(app, job);
    assert.match(error, new RegExp(`^ChildFailed: child ${called.id} failed: .*cannot double 1$`));
    child.broken.clear();
    await assert.rejects(called.retry(), { ...REJECTED, message: /its call has ended/ });
    await job.retry();
    assert.deepEqual([await job.result(), child.runs], [2, [1, 1]]);
  },

  'an error ends with its innermost cause, which a retry reaches': async (fixture, child) => {
    const { app, name: queue, submit } = fixture;
    const nest: Task<number, number[]> = app.task('nest', { queue }, (depth: number, job) => (
      depth === 0
        ? job.callAll('leaves', child.task.map([0, 1, 2]), LONG)
        : job.call('deeper', nest.with(depth - 1), LONG)
    ));
    child.broken.add(1);
    const job = await submit(({ call }) => call('a', nest.with(5), LONG));
    const error = await errorOf(job);
    const leaf = (await job.workflow()).firstFailure?.id ?? '';
    assert.ok(error.endsWith(`job ${leaf}: Error: cannot double 1`), error);
    child.broken.clear();
    await job.retry();
    assert.deepEqual([await job.result(), child.runs], [[0, 2, 4], [0, 1, 2, 1]]);
  },

  'a repair of the workflow reruns only the failed elements': async (fixture, child) => {
    const { app, submit, errors } = fixture;
    child.broken.add(1);
    const job = await submit(({ callAll }) => callAll('a', child.task.map([0, 1, 2]), LONG));
    assert.match(await errorOf(job), /1 failed of 3 elements; job \w+: Error: cannot double 1$/);
    const thrown = errors.at(-1);
    assert.ok(thrown instanceof ChildFailed && thrown instanceof Final);
    assert.deepEqual([thrown.jobId, thrown.status], [(await childOf(app, job)).id, 'failed']);
    assert.match(thrown.error, /^1 failed of 3/);
    const { firstFailure, stages } = await job.workflow();
    assert.equal(firstFailure?.error, 'Error: cannot double 1');
    assert.deepEqual(stages.map((it) => [it.name, it.after]), [['double', []], ['any', [0]]]);
    child.broken.clear();
    assert.equal(await job.retryWorkflow(), 3);
    assert.deepEqual([await job.result(), child.runs], [[0, 2, 4], [0, 1, 2, 1]]);
  },

  'a repair skips a child whose failure was handled': async ({ app, submit }, child) => {
    const fallbacks: unknown[] = [];
    child.broken.add(1);
    const handle = withFallback(({ call }) => call('a', child.task.with(1), LONG), fallbacks);
    const job = await submit(async (it) => {
      const result = await handle(it);
      if (child.broken.has(1)) throw new Error('later');
      return result;
    });
    assert.equal(await errorOf(job), 'Error: later');
    child.broken.clear();
    assert.equal(await job.retryWorkflow(), 1);
    assert.deepEqual([await job.result(), child.runs, fallbacks.length], ['fallback', [1], 1]);
    assert.equal((await (await childOf(app, job)).info()).status, 'failed');
  },

  'a redo reopens a handled call, and retries its child': async ({ app, submit }, child) => {
    child.broken.add(1);
    const handle = withFallback(({ call }) => call('a', child.task.with(1), LONG), []);
    const job = await submit(async (it) => {
      const result = await handle(it);
      if (result === 'fallback') throw new Error('later');
      return result;
    });
    await errorOf(job);
    await job.retry();
    assert.deepEqual([await errorOf(job), child.runs], ['Error: later', [1]]);
    child.broken.clear();
    await assert.rejects((await childOf(app, job)).retry(), { message: /call has ended.*redo/ });
    await job.retryWorkflow({ redo: 'a' });
    assert.deepEqual([await job.result(), child.runs], [2, [1, 1]]);
  },

  'a restart submits a new child, and never the old one': async ({ app, submit }, child) => {
    child.broken.add(1);
    const job = await submit(({ call }) => call('a', child.task.with(1), LONG));
    await errorOf(job);
    const first = await childOf(app, job);
    await job.retry({ restart: true });
    await errorOf(job);
    child.broken.clear();
    assert.equal(await job.retryWorkflow(), 2);
    assert.deepEqual([await job.result(), await statusOf(first)], [2, 'failed']);
    await assert.rejects(first.retry(), { message: /its call has ended/ });
  },

  'a timeout cancels the child, and a retry revives it': async ({ app, submit }, child) => {
    let timeout = 0;
    const job = await submit(({ call }) => (
      call('a', child.task.with(1, { delay: '1d' }), { timeout })
    ));
    assert.match(await errorOf(job), /^WaitTimeout: child \w{32} of the call "a" did not finish/);
    const called = await childOf(app, job);
    assert.equal(await statusOf(called), 'cancelled');
    timeout = 2 * 86_400_000;
    await job.retry();
    await until('the revival', async () => (await statusOf(called)) === 'pending');
    await called.runNow().catch(ignore);
    assert.deepEqual([await job.result(), child.runs], [2, [1]]);
  },

  'a queued child never starts after its timeout': async ({ app, name, submit }) => {
    const charge = app.declare('charge', { queue: `${name}-paused` });
    await app.queue(charge.queue).pause();
    const call: Handler = (job) => job.call('a', charge.with(), { timeout: 200 });
    const fallbacks: unknown[] = [];
    const job = await submit(withFallback(call, fallbacks));
    assert.equal(await job.result(), 'fallback');
    assert.ok(fallbacks[0] instanceof WaitTimeout);
    const called = await childOf(app, job);
    await assert.rejects(called.retry(), { message: /its call has ended/ });
    assert.deepEqual([await job.retryWorkflow(), await statusOf(called)], [0, 'cancelled']);
  },

  'no signal ends a call, but a cancellation does': async (fixture, child) => {
    const { app, submit, suspended } = fixture;
    const job = await submit(({ callAll }) => (
      callAll('a', child.task.map([1, 2], { delay: '1d' }), LONG)
    ), { delay: '1h' });
    // An unread value has the name of the call, but is not its record.
    await job.send('a', 1);
    await job.runNow();
    await suspended(job);
    await job.send('a', 2, { key: 'second' });
    assert.equal((await job.info()).waitingFor, 'a');
    assert.equal(await (await childOf(app, job)).cancel(), true);
    assert.match(await errorOf(job), /^ChildFailed: child \w{32} was cancelled/);
    assert.deepEqual([(await job.info()).attempt, child.runs], [2, []]);
  },

  'a cancellation reaches the whole tree, and a retry revives it': async (fixture, child) => {
    const { app, name: queue, submit, suspended } = fixture;
    const leaf = app.declare<number, number>('leaf', { queue: `${queue}-leaves` });
    await app.queue(leaf.queue).pause();
    const middle = app.task('middle', { queue }, async (n: number, job) => {
      await job.call('first', child.task.with(n), LONG);
      return job.callAll('leaves', leaf.map([1, 2]), LONG);
    });
    const job = await submit(({ callAll }) => callAll('a', middle.map([1, 2]), LONG));
    await suspended(job);
    // Each list has an array.
    const leaves = (status: 'pending' | 'cancelled') => (
      until(status, async () => (await app.queue(leaf.queue).counts())[status] === 6)
    );
    await leaves('pending');
    assert.equal(await job.cancel(), true);
    await leaves('cancelled');
    // An array finishes in a later entry than its last element.
    await until('the outer array', async () => (await job.workflow()).counts.pending === 0);
    const { pending, running, completed } = (await job.workflow()).counts;
    assert.deepEqual([pending, running, completed], [0, 0, 2]);
    await job.retry();
    await leaves('pending');
    assert.deepEqual(child.runs.toSorted(), [1, 2]);
    await job.cancel();
  },

  "a waiting parent shows its children's progress": async ({ submit, suspended }, { task }) => {
    const children = [task.with(1), task.with(2, { delay: '1d' })];
    const job = await submit(({ callAll }) => callAll('a', children, LONG));
    await suspended(job);
    await until('the first child', async () => (await job.info()).progress?.percent === 50);
    assert.equal((await job.info()).progress?.note, '1 of 2 children have finished');
  },

  'each result goes to its own input, in any order': async ({ submit }, child) => {
    let starts = 0;
    const job = await submit(async ({ callAll, sleep }) => {
      const items = [1, 2, 2, 3, 4];
      items.push(...items.splice(0, starts++));
      const results = await callAll('a', child.task.map(items), LONG);
      assert.deepEqual(results, items.map((n) => n * 2));
      await sleep('replay', 100);
      if (starts === 2) throw new RetryAfter(0);
      return items.length;
    });
    assert.deepEqual([await job.result(), child.runs.length, starts], [5, 5, 3]);
  },

  'a list of the newest files must not change': async ({ submit }, child) => {
    const files = [1, 2, 3];
    const job = await submit(({ callAll }) => {
      const newest = files.slice(-3);
      files[3] = 4;
      return callAll('a', child.task.map(newest), LONG);
    }, { retries: 3 });
    assert.match(await errorOf(job), /^Final: .*\b2\b.* in a step/);
    assert.deepEqual([(await job.info()).attempt, child.runs], [2, [1, 2, 3]]);
  },

  'a fresh id as an argument fails at once, except from a step': async ({ app, name, submit }) => {
    const echo = app.task('echo', { queue: name }, (id: string) => id);
    const fresh = await submit(({ call }) => call('a', echo.with(randomUUID()), LONG));
    assert.match(await errorOf(fresh), /^Final: .*"a".* in a step/);
    const saved = await submit(async ({ call, step }) => {
      const id = await step('id', () => randomUUID() as string);
      return id === (await call('a', echo.with(id), LONG));
    });
    assert.equal(await saved.result(), true);
  },

  'settled results hold the failures beside the values': async ({ app, name, submit }, child) => {
    child.broken.add(1);
    const job = await submit(async ({ callAllSettled, sleep }) => {
      const outcomes = await callAllSettled('a', child.task.map([0, 1, 2]), LONG);
      await sleep('replay', 100);
      assert.deepEqual(await callAllSettled('none', [], LONG), []);
      return outcomes.map((it) => {
        if (it.status === 'fulfilled') return it;
        assert.ok(it.reason instanceof ChildFailed);
        return [it.reason.jobId, it.reason.status, it.reason.error];
      });
    });
    const outcomes = await job.result();
    let failed = '';
    for await (const it of app.queue(name).jobs({ status: 'failed' })) {
      if (it.meta.index === '1') failed = it.id;
    }
    assert.deepEqual(outcomes, [
      { status: 'fulfilled', value: 0 },
      [failed, 'failed', 'Error: cannot double 1'],
      { status: 'fulfilled', value: 4 },
    ]);
    assert.equal((await job.workflow()).firstFailure, null);
    const late = child.task.map([1], { delay: '1d' });
    const timedOut = await submit((it) => it.callAllSettled('a', late, { timeout: 0 }));
    assert.match(await errorOf(timedOut), /^WaitTimeout/);
  },

  "a call can drop its task's unique key": async ({ app, name: queue, submit }) => {
    const keyed = app.task('keyed', { queue, unique: 'key', uniqueFor: '1h' }, (n: number) => n);
    const refused = await submit(({ call }) => call('a', keyed.with(1), LONG));
    assert.match(await errorOf(refused), /pass `{ unique: null }` to with\(\) or map\(\)$/);
    const job = await submit((it) => it.callAll('a', keyed.map([1, 2], { unique: null }), LONG));
    assert.deepEqual(await job.result(), [1, 2]);
    assert.throws(() => keyed.with(1, { unique: null, replace: true }), /`replace` needs a key/);
  },

  'misuse fails the job at once, and submits nothing': async ({ app, name, submit }, { task }) => {
    const large = app.declare<string>('large', { queue: name }).with('x'.repeat(800_000));
    const one = (child: unknown): Handler => (job) => job.call('a', child as Flow<0>, LONG);
    const both = (first: Handler): Handler => (job) =>
      Promise.all([first(job), job.call('b', task.with(2), LONG)]);
    const cases: [RegExp, Handler, object?][] = [
      [/cannot have `id`/, one(task.with(1, { id: '1'.repeat(32) }))],
      [/cannot have `unique`/, (job) => job.callAll('a', task.map([1], { unique: 'k' }), LONG)],
      [/cannot be a chain/, one(task.with(1).pipe(task))],
      [/expected the result of task.with/, one(task)],
      [/expected an array/, (job) => job.callAll('a', task.with(1) as never, LONG)],
      [/`timeout` is undefined/, (job) => job.call('a', task.with(1), undefined as never)],
      [/at most 1000 children/, (job) => job.callAll('a', task.map(numbers(1001)), LONG)],
      [/exceed 2 MiB/, (job) => job.callAll('a', [large, large, large], LONG)],
      [/inside a step/, (job) => job.step('outer', () => one(task.with(1))(job))],
      [/omit `atMostOnce`/, one(task.with(1)), { atMostOnce: true, retries: 0 }],
      [/"a" has not returned/, both(one(task.with(1)))],
      [/while the job is sleeping/, both((job) => job.sleep('nap', '1d'))],
      [/used twice/, (job) => job.step('a', ignore).then(() => one(task.with(1))(job))],
      [/used twice/, (job) => job.sleep('a', 0).then(() => one(task.with(1))(job))],
    ];
    const fallbacks: unknown[] = [];
    for (const [expected, call, options] of cases) {
      const job = await submit(withFallback(call, fallbacks), { retries: 3, ...options });
      assert.match(await errorOf(job), expected);
      assert.equal((await job.info()).attempt, 1);
    }
    const { pending, running, completed, failed } = await app.queue(name).counts();
    assert.deepEqual([pending + running + completed, failed, fallbacks], [0, cases.length, []]);
  },

  'a replay must make the same call': async ({ submit }, { task }) => {
    const list = ({ callAll }: CallingJob) => callAll('a', task.map([1]), LONG);
    const changes: [Handler, Handler, RegExp][] = [
      [list, (job) => job.callAll('a', task.map([1, 2]), LONG), /list of 1, and now has a list of/],
      [list, (job) => job.call('a', task.with(1), LONG), /now has one child/],
      [list, (job) => job.callAll('a', task.map([2]), LONG), /^Final: .*\b0\b.* in a step/],
      [list, (job) => job.waitFor('a', LONG), /used twice/],
      [(job) => job.step('a', () => 1), list, /saved as a step/],
    ];
    for (const [before, changed, expected] of changes) {
      let handler = before;
      const job = await submit(async (it) => {
        await handler(it);
        handler = changed;
        throw new Error('deploy');
      }, { retries: 1, backoff: 1 });
      assert.match(await errorOf(job), expected);
    }
  },

  'submit hooks apply once, and elements have an index': async ({ app, name, submit }) => {
    const meta = app.task('meta', { queue: name }, (_: number, job) => ({ ...job.meta }));
    const job = await submit((it) => it.callAll('a', meta.map([0, 0]), LONG), { delay: '1h' });
    let hooks = 0;
    app.aroundSubmit((submission, next) => {
      submission.meta.trace = String(++hooks);
      return next();
    });
    await job.runNow();
    const expected = ['0', '1'].map((index) => ({ task: 'meta', trace: '1', index }));
    assert.deepEqual([await job.result(), hooks], [expected, 1]);
  },
};

testCases(Object.fromEntries(Object.entries(CASES).map(([name, check]) => [
  name, (fixture: Fixture) => check(fixture, doubler({ app: fixture.app, queue: fixture.name })),
])));

test('children that differ only in group or tags keep their results', async () => {
  for (const options of [(it: string) => ({ group: it }), (it: string) => ({ tags: [it] })]) {
    const { app, submit } = inMemory();
    const task = app.task('who', (_: number, job) => job.meta['label']);
    let starts = 0;
    const job = await submit(({ callAll }) => {
      const isFirst = starts++ === 0;
      const children = (isFirst ? ['a', 'b'] : ['b', 'a']).map((label) => (
        task.with(1, { ...options(label), meta: { label } })
      ));
      // Equal children may still change their options together.
      const twin = task.with(2, { ...options(isFirst ? 'old' : 'new'), meta: { label: 'c' } });
      return callAll('a', [...children, twin, twin], LONG);
    });
    assert.deepEqual(await job.result(), ['b', 'a', 'c', 'c']);
  }
});

test('the test queue times a call out on its own clock', async () => {
  const { app, queue, submit } = inMemory();
  const { task } = doubler({ app, queue: 'tasks' });
  const job = await submit(({ callAll }) => (
    callAll('a', task.map([1], { delay: '2h' }), { timeout: '1h' })
      .catch(orElse((error) => error instanceof WaitTimeout))
  ));
  await queue.advance('59m');
  assert.equal((await job.info()).waitingFor, 'a');
  await queue.advance('1m');
  assert.deepEqual(queue.jobs.map((it) => it.result), [true, undefined]);
});

test('the test queue limits the depth of calls', async () => {
  const { app, queue } = inMemory();
  const nest: Task<void, void> = app.task('nest', (_: void, { call }) => (
    call('a', nest.with(), LONG)
  ));
  assert.match(await errorOf(await nest.submit()), /at most 1000 levels deep: use a loop$/);
  assert.equal(queue.jobs.length, 1001);
});

/** What a child does while its call times out, and whether the call then has its result. */
const RACES: Record<string, [(job: CallingJob, late: Promise<void>) => Promise<void>, boolean]> = {
  'ignores the cancellation': [(_, late) => late, true],
  'has saved a step before it': [(job, late) => job.step('a', ignore).then(() => late), true],
  'watches its signal': [({ signal }, late) => late.then(() => assert.ok(signal.aborted)), false],
  'polls': [(job, late) => late.then(job.throwIfAborted).catch(ignore), false],
  'catches an abort': [(job, late) => job.step('a', () => late).then(ignore, ignore), false],
};

/** Declares a parent whose child runs one of `RACES` until `late` opens. */
function racing({ app, name: queue, submit }: Fixture, timeout: string) {
  const [late, started, hooks] = [latch(), new Set<string>(), new Map<string, boolean>()];
  const charge = app.task('charge', { queue, killAfter: '1m' }, async (race: string, job) => {
    started.add(race);
    await RACES[race]?.[0](job, late.opened);
    job.log('charged');
    return 'card';
  });
  app.aroundRun(async (job, next) => {
    const isKept = await next().then(() => true, () => false);
    if (job.task === 'charge') hooks.set(job.id, isKept);
  });
  const start = (race: string) =>
    submit(withFallback(({ call }) => call('a', charge.with(race), { timeout }), []));
  const check = async (race: string, job: Job) => {
    const [isKept, child] = [RACES[race]?.[1], await childOf(app, job)];
    assert.deepEqual(
      [await job.result(), await statusOf(child), hooks.get(child.id)],
      isKept ? ['card', 'completed', true] : ['fallback', 'cancelled', false],
      `a child that ${race}`,
    );
  };
  return { late, started, start, check };
}

test('test queue: a child keeps its result unless it has seen the timeout', async () => {
  for (const race of Object.keys(RACES)) {
    const fixture = inMemory();
    const { late, started, start, check } = racing(fixture, '1h');
    const job = await start(race);
    const running = fixture.queue.advance(0);
    await until('the child', () => started.has(race));
    await fixture.queue.advance('2h');
    // The timeout arrives only after the child has stopped.
    assert.deepEqual(fixture.queue.jobs.map((it) => it.status), ['pending', 'cancelled']);
    late.open();
    await running;
    await check(race, job);
  }
});

test('node: a child keeps its result unless it has seen the timeout', async (t) => {
  const fixture = newFixture(new App({ logger: quiet }), 'races');
  const { late, started, start, check } = racing(fixture, '5s');
  const { app, submit } = fixture;
  const watching = latch();
  let aborted: Promise<unknown> | undefined;
  const witness = await submit(({ signal }) => {
    watching.open();
    return (aborted = once(signal, 'abort'));
  });
  work(t, app);
  await watching.opened;
  const races = Object.keys(RACES);
  const jobs = await Promise.all(races.map(start));
  await until('the children', () => started.size === races.length);
  for (const job of jobs) {
    const child = await childOf(app, job);
    await until('the timeout', async () => (await statusOf(child)) === 'cancelled');
  }
  // The worker learns of the earlier cancellations no later than of this one.
  await witness.cancel();
  await aborted;
  assert.deepEqual(new Set(await Promise.all(jobs.map(statusOf))), new Set(['pending']));
  late.open();
  for (const [index, job] of jobs.entries()) await check(races[index] ?? '', job);
});

test("test queue: a unique job starts after its predecessor's children have stopped", async () => {
  const { app, queue } = inMemory();
  const [late, events] = [latch(), [] as string[]];
  const slow = app.task('slow', async (_: void, { signal }) => {
    events.push('child');
    await late.opened;
    events.push(`stopped ${signal.aborted}`);
  });
  const parent = app.task('parent', { unique: 'key' }, async (isFirst: boolean, { call }) => {
    if (isFirst) await call('a', slow.with(), LONG);
    else events.push('second');
  });
  const first = await parent.submit(true);
  const running = queue.advance(0);
  await until('the child', () => events.length > 0);
  await first.cancel();
  await parent.submit(false);
  await queue.advance(0);
  late.open();
  await running;
  assert.deepEqual(events, ['child', 'stopped true', 'second']);
});

/** Starts a worker whose requests pass a relay. With one slot, every call suspends its job. */
async function relayed(t: TestContext, queue: string, slots = 1) {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const app = new App({ addrs: relay.address, logger: quiet });
  const [fixture, child] = [newFixture(app, queue), doubler({ app, queue })];
  work(t, app, { slots });
  const calls = () => relay.calls.filter(({ verb }) => verb === 'call');
  const submits = () => calls().filter(({ body }) => body.includes('"jobs"')).length;
  const reads = () => relay.calls.filter(({ url }) => url.includes('/calls?')).length;
  return { relay, calls, submits, reads, ...fixture, ...child };
}

const rejection = (code: string, message = 'no'): [number, string] =>
  [400, JSON.stringify({ code, message })];

test('1,000 children take two attempts, with one request each', async (t) => {
  const { task, submit, calls, submits, reads } = await relayed(t, 'many', 50);
  const job = await submit(({ callAll }) => callAll('a', task.map(numbers(1000)), LONG));
  assert.deepEqual(await job.result(), numbers(1000).map((n) => n * 2));
  assert.deepEqual([calls().length, submits(), reads()], [2, 1, 0]);
});

test('an attempt replays its earlier calls from one read', async (t) => {
  const { task, submit, calls, reads } = await relayed(t, 'loop');
  const job = await submit(async ({ call }) => {
    let sum = 0;
    for (const n of numbers(10)) sum += await call(`call & ${n}`, task.with(n), LONG);
    return sum;
  });
  assert.deepEqual([await job.result(), calls().length, reads()], [90, 20, 9]);
});

test('results that exceed one page are read in parts, also in a replay', async (t) => {
  const { app, task, submit, reads } = await relayed(t, 'large');
  const text = (n: number) => String(n).repeat(900_000);
  const large = app.task('text', { queue: 'large' }, text);
  const job = await submit(async ({ call, callAll, attempt }) => {
    const items = attempt % 2 ? numbers(5) : numbers(5).reverse();
    const before = await call('before', task.with(1), LONG);
    const texts = await callAll('a', large.map(items), LONG);
    assert.ok(texts.length === 5 && texts.every((it, index) => it === text(items[index] ?? 0)));
    return before + (await call('after', task.with(2), LONG));
  });
  assert.equal(await job.result(), 6);
  assert.ok(reads() >= 5);
});

test('a call whose response is lost submits its children once', async (t) => {
  const { relay, task, submit, runs, submits } = await relayed(t, 'lost');
  relay.isUnanswered = ({ verb }) => verb === 'call' && submits() === 1;
  const job = await submit(({ callAll }) => callAll('a', task.map([1, 2]), LONG));
  assert.deepEqual([await job.result(), runs, submits()], [[2, 4], [1, 2], 2]);
});

test('a purged child is not submitted again, and starts no fallback', async (t) => {
  const { app, task, submit, broken, submits } = await relayed(t, 'purged');
  const fallbacks: unknown[] = [];
  broken.add(1);
  // The first parent's retry reopens its call. The second parent replays a completed one.
  for (const n of [1, 2]) {
    const call = (job: CallingJob) => job.call('a', task.with(n), LONG);
    let handler: Handler = (job) => call(job).then(() => Promise.reject(new Error('later')));
    const job = await submit((it) => handler(it));
    await errorOf(job);
    const body = JSON.stringify({ ids: [(await childOf(app, job)).id] });
    const options = { method: 'POST', headers: { 'content-type': 'application/json' }, body };
    const purge = await fetch(`http://${cluster.addrs[0] ?? ''}/api/v1/jobs:purge`, options);
    assert.match(await purge.text(), /purged/);
    handler = withFallback(call, fallbacks);
    await job.retry();
    assert.match(await errorOf(job), /^Final: job \w+ of the call "a" was purged.*retry --restart/);
  }
  assert.deepEqual([submits(), fallbacks], [2, []]);
});

test('a call that cannot be made or read fails the attempt', async (t) => {
  const { relay, task, submit } = await relayed(t, 'faults');
  const fallbacks: unknown[] = [];
  const handler = withFallback(async ({ call }) => {
    await call('a', task.with(1), LONG);
    await call('b', task.with(2), LONG);
  }, fallbacks);
  const run = async () => errorOf(await submit(handler));

  relay.reshape = (body) => body.replace('"stdout":"2"', '"stdout":"2","stdout_cut":true');
  assert.match(await run(), /^Final: .* truncated \(see keep-output\)/);
  delete relay.reshape;

  relay.response = ({ url }) => (url.includes('/calls?') ? rejection('NOT_FOUND') : undefined);
  assert.equal(await run(), 'RaftqError: no');

  const errors = {
    FAILED_PRECONDITION: 'RaftqError: cannot call "a": no',
    PERMISSION_DENIED: 'RaftqError: cannot call "a": no',
    INVALID_ARGUMENT: 'Final: no',
  };
  for (const [code, error] of Object.entries(errors)) {
    relay.response = ({ verb }) => (verb === 'call' ? rejection(code) : undefined);
    assert.equal(await run(), error);
  }
  assert.deepEqual(fallbacks, []);
});

test('below level 14, a call requeues its job without a retry or a fallback', async (t) => {
  const { relay, task, submit, runs } = await relayed(t, 'level');
  const fallbacks: unknown[] = [];
  const handler = withFallback(async ({ call }) => (
    (await call('a', task.with(1), LONG)) + (await call('b', task.with(2), LONG))
  ), fallbacks);
  const low = rejection('FAILED_PRECONDITION', 'this request needs level 14');
  const unknown = rejection('NOT_FOUND', 'unknown path');
  const refusals = [[':call', low], [':call', unknown], ['/calls?', low]] as const;
  const reports = () => relay.calls.filter(({ body }) => body.includes('needs cluster level 14'));
  for (const [index, [route, response]] of refusals.entries()) {
    relay.response = ({ url }) => (url.includes(route) ? response : undefined);
    const job = await submit(handler);
    const report = await until('a report', () => reports().find((it) => it.body.includes(job.id)));
    delete relay.response;
    assert.match(report.body, new RegExp(`"retry_after_ms":${index < 2 ? 2000 : 6000}\\b`));
    await until('the delay', () => job.runNow().then(() => true, () => runs.length > 2 * index));
    assert.equal(await job.result(), 6);
  }
  assert.deepEqual([runs.length, fallbacks], [6, []]);
});

test('a draining queue admits the calls of its jobs', async (t) => {
  const { task, submit } = await relayed(t, 'draining');
  const job = await submit(({ call }) => call('a', task.with(1), LONG), { delay: '1h' });
  await cluster.cli('queue', 'drain', 'draining');
  await job.runNow();
  assert.equal(await job.result(), 2);
});

test('in a full cluster, parents wait for room without a retry', async (t) => {
  const own = await Cluster.start(1);
  await own.cli('cluster', 'limits', '--lease', '5m', '--resident-max', '1MiB');
  const app = new App({ addrs: own.addrs, logger: quiet });
  const { submit, errors } = newFixture(app, 'parents');
  const length = app.task('length', { queue: 'children' }, (text: string) => text.length);
  const children = length.map(Array<string>(20).fill('x'.repeat(3500)));
  // So small a cluster soon purges a completed parent.
  const results = new Map<string, number[]>();
  const parent = (timeout: string): Handler => async (job) => {
    results.set(job.id, await job.callAll('a', children, { timeout }));
  };
  const jobs = await Promise.all(numbers(20).map(() => submit(parent('1h'))));
  const late = await submit(parent('100ms'), { delay: '1h' });
  work(t, app, { queues: ['parents'] });
  for (const job of jobs) await until('the call', async () => (await job.info()).attempt > 1);
  assert.ok((await app.queue('children').counts()).pending < 20 * 20);
  await late.runNow();
  assert.match(await errorOf(late), /^WaitTimeout: child \w{32} .* not start .*--resident-max/);
  work(t, app, { queues: ['children'] });
  await until('every result', () => results.size === jobs.length);
  for (const it of results.values()) assert.deepEqual(it, Array(20).fill(3500));
  assert.equal(errors.length, 1);
});

test("a child cannot join its parent's ordered group", async (t) => {
  const { app, task, submit } = await relayed(t, 'ordered');
  await app.queue('ordered').update({ limitPerGroup: 1, ordered: true });
  const options = { group: 'ada', retries: 3 };
  const job = await submit(({ call }) => call('a', task.with(1, options), LONG), options);
  assert.match(await errorOf(job), /^Final: .*ordered group/);
});

test("a call needs only the worker's token, and a submitter's token can allow more", async (t) => {
  const own = await Cluster.start(1, { tls: true });
  const newToken = (role: string, ...queues: string[]) => own.cli(
    'token', 'add', [role, ...queues].join('-'), '--role', role,
    ...queues.map((queue) => `--queue=${queue}`),
  );
  const connection = { addrs: own.addrs, caFile: own.env.RAFTQ_CA, logger: quiet };
  const declare = (token?: string) => {
    const app = new App({ ...connection, token });
    const { task } = doubler({ app, queue: 'children' });
    const parent = app.task('parent', { queue: 'parents' }, async (_: void, job) => (
      [await job.callAll('a', task.map([1, 2]), LONG), await job.call('b', task.with(3), LONG)]
    ));
    return { app, parent };
  };
  const submitter = declare(await newToken('submitter', 'parents', 'children'));
  const [plain, results] = [declare().app, [[2, 4], 6]];
  work(t, plain, { queues: ['children'], token: await newToken('worker', 'children') });

  const both = await newToken('worker', 'parents', 'children');
  let stop = work(t, plain, { queues: ['parents'], token: both });
  assert.deepEqual(await (await submitter.parent.submit()).result(), results);
  await stop();

  const narrow = await newToken('worker', 'parents');
  stop = work(t, plain, { queues: ['parents'], token: narrow });
  const job = await submitter.parent.submit();
  assert.match(await errorOf(job), /^RaftqError: cannot call "a": /);
  await stop();

  work(t, submitter.app, { queues: ['parents'], token: narrow });
  await job.retry();
  assert.deepEqual(await job.result(), results);
});
