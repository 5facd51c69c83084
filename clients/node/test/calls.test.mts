// Calls to child jobs, in the test queue and on a node.

import assert from 'node:assert/strict';
import { type TestContext, after, test } from 'node:test';

import {
  App, type CallingJob, ChildFailed, Final, type Flow, type Job, WaitTimeout,
} from 'raftq';

import { startRelay } from './relay.mjs';
import { Cluster, quiet, stopAll, until, work } from './support.mjs';
import {
  type Fixture, type Handler, LONG, errorOf, ignore, inMemory, newFixture, testCases,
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
      await call('a', middle.with(++starts), LONG),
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

  'a failed child fails its parent until both are retried': async ({ app, submit }, child) => {
    child.broken.add(1);
    const job = await submit(({ call }) => call('a', child.task.with(1), LONG), { retries: 3 });
    const error = await errorOf(job);
    const called = await childOf(app, job);
    assert.equal(error, `ChildFailed: child ${called.id} failed: Error: cannot double 1`);
    child.broken.clear();
    await job.retry();
    assert.deepEqual([await errorOf(job), child.runs], [error, [1]]);
    await called.retry();
    await job.retry();
    assert.deepEqual([await job.result(), child.runs], [2, [1, 1]]);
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
    assert.equal((await job.workflow()).firstFailure?.error, 'Error: cannot double 1');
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

  'a restart submits a new child, and abandons the old one': async ({ app, submit }, child) => {
    child.broken.add(1);
    const job = await submit(({ call }) => call('a', child.task.with(1), LONG));
    await errorOf(job);
    const first = await childOf(app, job);
    await job.retry({ restart: true });
    await errorOf(job);
    child.broken.clear();
    assert.equal(await job.retryWorkflow(), 2);
    assert.deepEqual([await job.result(), (await first.info()).status], [2, 'failed']);
  },

  'a child outlives a timeout, and a retry gets its result': async ({ app, submit }, child) => {
    let timeout = 0;
    const job = await submit(({ call }) => (
      call('a', child.task.with(1, { delay: '1d' }), { timeout })
    ));
    assert.match(await errorOf(job), /^WaitTimeout: child \w{32} of the call "a" did not finish/);
    timeout = 2 * 86_400_000;
    await job.retry();
    await (await childOf(app, job)).runNow();
    assert.deepEqual([await job.result(), child.runs], [2, [1]]);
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

  'only the cancellation of the workflow reaches a child': async (fixture, child) => {
    const { app, submit, suspended } = fixture;
    const job = await submit(({ call }) => call('a', child.task.with(1, { delay: '1d' }), LONG));
    await suspended(job);
    await job.cancel();
    assert.equal((await (await childOf(app, job)).info()).status, 'pending');
    assert.equal(await job.cancelWorkflow(), 1);
    assert.equal(await job.retryWorkflow(), 2);
    await (await childOf(app, job)).runNow();
    assert.equal(await job.result(), 2);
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

/** Starts a worker whose requests pass a relay. With one slot, every call suspends its job. */
async function relayed(t: TestContext, queue: string, slots = 1) {
  const relay = await startRelay(t, cluster.addrs[0] ?? '');
  const app = new App({ addrs: relay.address, logger: quiet });
  const [fixture, child] = [newFixture(app, queue), doubler({ app, queue })];
  work(t, app, { slots });
  const sent = (path: string) => relay.calls.filter(({ url }) => url.endsWith(path));
  const submits = () => sent('jobs:batch').filter(({ body }) => body.includes('"parent"')).length;
  return { relay, sent, submits, ...fixture, ...child };
}

const rejection = (code: string): [number, string] =>
  [400, JSON.stringify({ code, message: 'no' })];

test('1,000 children take one submit, two attempts and one read', async (t) => {
  const { task, submit, sent, submits } = await relayed(t, 'many', 50);
  const job = await submit(({ callAll }) => callAll('a', task.map(numbers(1000)), LONG));
  assert.deepEqual(await job.result(), numbers(1000).map((n) => n * 2));
  assert.deepEqual([submits(), sent('jobs:wait').length], [1, 1]);
  assert.ok((await job.info()).attempt <= 2);
});

test('results that exceed one response are read in parts', async (t) => {
  const { app, submit, sent } = await relayed(t, 'large');
  const text = (n: number) => String(n).repeat(1_000_000);
  const task = app.task('text', { queue: 'large' }, text);
  const job = await submit(async ({ callAll }) => (
    (await callAll('a', task.map(numbers(9)), LONG)).every((it, n) => it === text(n))
  ));
  assert.equal(await job.result(), true);
  assert.ok(sent('jobs:wait').length > 1);
});

test('a retry between the submit and the wait finds the child', async (t) => {
  const { relay, task, submit, runs, submits } = await relayed(t, 'between');
  relay.response = ({ verb }) => (
    verb === 'wait-for' && submits() === 1 ? rejection('FAILED_PRECONDITION') : undefined
  );
  const job = await submit(({ callAll, attempt }) => (
    callAll('a', task.map([attempt, attempt]), LONG)
  ), { retries: 1, backoff: 1 });
  assert.deepEqual([await job.result(), runs, submits()], [[2, 2], [1, 1], 2]);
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
  const { relay, app, task, submit, submits } = await relayed(t, 'faults');
  const fallbacks: unknown[] = [];
  const handler = withFallback(({ call }) => call('a', task.with(1), LONG), fallbacks);
  const run = async () => errorOf(await submit(handler));

  relay.reshape = (body) => body.replace('"stdout":"2"', '"stdout":"2","stdout_cut":true');
  assert.match(await run(), /^Final: .* truncated \(see keep-output\)/);
  delete relay.reshape;

  relay.response = ({ url }) => (url.includes('?fence') ? rejection('INTERNAL') : undefined);
  assert.equal(await run(), 'RaftqError: no');
  assert.equal(submits(), 2);
  delete relay.response;

  relay.rejection = ({ body }) => (body.includes('"parent"') ? 'no' : undefined);
  assert.match(await run(), /^Final: cannot submit child .*no/);
  delete relay.rejection;

  await cluster.cli('queue', 'drain', 'closed');
  const closed = app.declare('closed', { queue: 'closed' });
  const job = await submit(withFallback(({ call }) => call('a', closed.with(), LONG), fallbacks));
  assert.match(await errorOf(job), /^RaftqError: cannot submit child .*drain/);
  assert.deepEqual(fallbacks, []);
});

test("a child cannot join its parent's ordered group", async (t) => {
  const { app, task, submit } = await relayed(t, 'ordered');
  await app.queue('ordered').update({ limitPerGroup: 1, ordered: true });
  const options = { group: 'ada', retries: 3 };
  const job = await submit(({ call }) => call('a', task.with(1, options), LONG), options);
  assert.match(await errorOf(job), /^Final: .*ordered group/);
});

test('tokens that are limited to some queues can call', async (t) => {
  const own = await Cluster.start(1, { tls: true });
  const queueFlag = (queue: string) => `--queue=${queue}`;
  const newToken = (role: string, ...queues: string[]) =>
    own.cli('token', 'add', queues.join('-'), '--role', role, ...queues.map(queueFlag));
  const token = await newToken('submitter', 'parents', 'children');
  const app = new App({ addrs: own.addrs, caFile: own.env.RAFTQ_CA, token, logger: quiet });
  const { task } = doubler({ app, queue: 'children' });
  const { submit } = newFixture(app, 'parents');
  // The parent's worker cannot read the child's queue.
  for (const queue of ['parents', 'children']) {
    work(t, app, { queues: [queue], token: await newToken('worker', queue) });
  }
  const job = await submit(async ({ call, callAll }) => (
    [await callAll('a', task.map([1, 2]), LONG), await call('b', task.with(3), LONG)]
  ));
  assert.deepEqual(await job.result(), [[2, 4], 6]);
});
