// A job that goes on after a failed step keeps that failure, in the test queue and on a node.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { setFlagsFromString } from 'node:v8';
import { runInNewContext } from 'node:vm';

import { App, type CallingJob, Final, type Job, RetryAfter, WaitTimeout } from 'raftq';

import { failure } from './behaviour.mjs';
import { Cluster, latch, quiet, stopAll, until } from './support.mjs';
import { LONG, REJECTED, errorOf, ignore, inMemory, testCases } from './wait-fixture.mjs';
import { Declined, World, orElse } from './world.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const RETRIES = { retries: 2, backoff: 0 };

/** Ends the attempt, so that the next one replays everything. */
const wake = (job: CallingJob, name = 'wake') => job.sleep(name, 50);

const alertAndRethrow = (world: World, wrap = (error: unknown) => error) => (job: CallingJob) =>
  world.step(job, 'store').catch(orElse(async (error) => {
    await world.step(job, 'alert');
    throw wrap(error);
  }));

async function retried(job: Job, options?: Parameters<Job['retry']>[0]): Promise<Job> {
  await failure(job);
  await job.retry(options);
  return job;
}

testCases({
  'a wake-up gets the failure again': async ({ submit }) => {
    const [world, seen] = [new World({ card: 1 }), new Set<unknown>()];
    const job = await submit(async (it) => {
      await world.step(it, 'card').catch(orElse((error) => {
        seen.add(error instanceof Declined && `${error.code}, ${error.message}`);
        return world.step(it, 'invoice');
      }));
      await wake(it);
      await world.step(it, 'ship');
    }, RETRIES);
    await job.result();
    assert.equal(world.effects, 'card! invoice ship');
    assert.deepEqual([...seen], ['no_funds, card failed']);
    assert.deepEqual((await job.checkpoints()).map(({ name }) => name), ['invoice', 'ship']);
  },

  'the failure is saved before a fallback that fails too': async ({ submit }) => {
    const world = new World({ primary: 1, backup: 1 });
    const job = await submit((it) => (
      world.step(it, 'primary').catch(orElse(() => world.step(it, 'backup')))
    ));
    await (await retried(job)).result();
    assert.equal(world.effects, 'primary! backup! backup');
  },

  'an error that nothing follows is retried': async ({ submit }) => {
    const world = new World({ store: 3 });
    const job = await submit((it) => (
      world.step(it, 'store').catch(orElse(() => world.step(it, 'store')))
    ), RETRIES);
    await job.result();
    assert.equal(world.effects, 'store! store! store! store');
  },

  'a saved failure is final, and `redo` forgets it': async ({ submit, errors }) => {
    const world = new World({ store: 1 });
    const job = await submit(alertAndRethrow(world), RETRIES);
    for (const attempt of [1, 2]) {
      const info = await failure(job);
      assert.equal(info.attempt, attempt);
      assert.match(info.error ?? '', /^Declined: store failed; the job went on after step "store"/);
      assert.match(info.error ?? '', /RetryAfter\(delay, { cause: error }\).*retry --redo store`/);
      assert.match(info.logs, /step "store" failed\n/);
      await assert.rejects(job.retry({ redo: 'stor' }), REJECTED);
      await job.retry(attempt === 1 ? {} : { redo: 's*e' });
    }
    await job.result();
    assert.equal(world.effects, 'store! alert store');
    assert.deepEqual(errors.map((error) => error instanceof Declined), [true, true]);
  },

  'an error that wraps a saved failure is retried, and names `--redo`': async ({ submit }) => {
    const world = new World({ store: 1 });
    const wrap = (cause: unknown) => new Error('sync', { cause });
    const { attempt, error } = await failure(await submit(alertAndRethrow(world, wrap), RETRIES));
    assert.deepEqual([attempt, world.effects], [3, 'store! alert']);
    assert.match(error ?? '', /^Error: sync; caused by .*RetryAfter.*--redo store`$/);
  },

  'a restart and a retry of the workflow forget it too': async ({ submit }) => {
    for (const repair of [
      (job: Job) => job.retry({ restart: true }),
      (job: Job) => job.retryWorkflow({ redo: ['store'] }),
    ]) {
      const world = new World({ store: 1 });
      const job = await submit(alertAndRethrow(world));
      await failure(job);
      await assert.rejects(job.retry({ redo: 'store', restart: true }), /not both/);
      await assert.rejects(job.retryWorkflow({ redo: 'other' }), REJECTED);
      await repair(job);
      await job.result();
      assert.equal(world.effects, 'store! alert store');
    }
  },

  'a RetryAfter reopens the failures that have caused it': async ({ submit }) => {
    const world = new World({ store: 2 });
    const reopen = (cause: unknown) => new RetryAfter(1, { cause: new Error('outer', { cause }) });
    await (await submit(alertAndRethrow(world, reopen))).result();
    assert.equal(world.effects, 'store! alert store! store');
    const names = Array.from({ length: 20 }, (_, n) => `r${n}`);
    const all = new World(Object.fromEntries(names.map((name) => [name, 1])));
    const job = await submit(async (it) => {
      const errors: unknown[] = [];
      for (const name of names) await all.step(it, name).catch(orElse((it) => errors.push(it)));
      if (errors.length > 0) throw new RetryAfter(1, { cause: new AggregateError(errors) });
    });
    await job.result();
    assert.equal(all.effects, `${names.join('! ')}! ${names.join(' ')}`);
  },

  'a RetryAfter from a step survives its cleanup': async ({ submit }) => {
    const world = new World({ api: 1 }, () => new RetryAfter(1));
    const job = await submit((it) => world.step(it, 'api').finally(() => world.step(it, 'stop')));
    await job.result();
    assert.equal(world.effects, 'api! stop api');
  },

  'a failure that is saved again restores no retries': async ({ submit }) => {
    const world = new World({ store: 9, alert: 9 });
    const job = await submit((it) => world.step(it, 'store').catch(async (cause: unknown) => {
      await world.step(it, 'alert').catch(ignore);
      throw new RetryAfter(1, { cause, counts: true });
    }), RETRIES);
    assert.equal((await failure(job)).attempt, 3);
  },

  'each round of a step has its own failure': async ({ submit }) => {
    const world = new World({ a: 3, b: 3 });
    const job = await submit(async (it) => {
      for (let round = 0; round < 3; round++) {
        for (const name of ['a', 'b']) await world.step(it, name).catch(orElse(ignore));
      }
      await wake(it);
      await world.step(it, 'a');
    });
    await job.result();
    assert.equal(world.effects, 'a! b! a! b! a! b! a');
  },

  'a retry loop is replayed before the branch that ended its round': async ({ submit }) => {
    for (const [card, effects] of [[1, 'card! mail card'], [3, 'card! mail card! card! invoice']]) {
      const world = new World({ card: Number(card) });
      const job = await submit(async (it) => {
        const [paused, paid] = [latch(), latch()];
        const mail = (it.attempt === 1 ? paused : paid).opened.then(() => world.step(it, 'mail'));
        const pay = async () => {
          for (let tries = 0; tries < 3; tries++) {
            if (await world.step(it, 'card').catch(orElse(() => false))) return;
            paused.open();
            if (it.attempt === 1) await mail;
          }
          await world.step(it, 'invoice');
        };
        await Promise.all([pay().then(paid.open), mail]);
        await wake(it);
      });
      await job.result();
      assert.equal(world.effects, effects);
    }
  },

  'a loop that repeats more often in a replay keeps its failure': async ({ submit }) => {
    const world = new World({ card: 1 });
    const job = await submit(async (it) => {
      let isPaid = false;
      for (let tries = 0; tries < it.attempt && !isPaid; tries++) {
        isPaid = Boolean(await world.step(it, 'card').catch(orElse(() => false)));
      }
      if (!isPaid) await world.step(it, 'invoice');
      await wake(it);
    });
    await job.result();
    assert.equal(world.effects, 'card! invoice');
  },

  'a nested step runs again in each round of its outer step': async ({ submit }) => {
    // With the longest names, a nested round is too long for the cluster.
    for (const length of [0, 128]) {
      const [backup, pause] = ['backup'.padEnd(length, '-'), 'pause'.padEnd(length - 1, '-')];
      const world = new World({ card: 3, [backup]: 9 });
      const job = await submit(async (it) => {
        const card = () => world.step(it, 'card');
        const pay = () => card().catch(() => world.step(it, backup).catch(card));
        for (let round = 0; round < 3; round++) {
          if (await it.step('pay', pay).catch(orElse(() => false))) return;
          await wake(it, `${pause}${round}`);
        }
      });
      await job.result();
      assert.equal(world.effects, `card! ${backup}! card! card! ${backup}! card`);
    }
  },

  'a loop that resumes from a cursor tries its step in each round': async ({ submit }) => {
    for (const savesFirst of [true, false]) {
      const world = new World({ export: 3 });
      const job = await submit(async (it) => {
        const rounds = await it.cursor('rounds', 0);
        for (let n = rounds.value; n < 8; n++) {
          if (await world.step(it, 'export').catch(orElse(() => false))) return n;
          if (savesFirst) await rounds.save(n + 1);
          await wake(it, `pause-${n}`);
          await rounds.save(n + 1);
        }
        return 'never';
      });
      await job.result();
      assert.equal(world.effects, 'export! export! export! export');
    }
  },

  "a cursor's loop does not replay the failure of an earlier iteration": async ({ submit }) => {
    const world = new World({ before: 1, card: 2 });
    const job = await submit(async (it) => {
      await world.step(it, 'before').catch(ignore);
      const cursor = await it.cursor('n', 0);
      while (!(await world.step(it, 'card').catch(orElse(() => false)))) {
        await world.step(it, `remind-${cursor.value}`);
        await wake(it, `pause-${cursor.value}`);
        await cursor.save(cursor.value + 1);
      }
      await world.step(it, `thanks-${cursor.value}`);
      await wake(it);
    });
    await job.result();
    assert.equal(world.effects, 'before! card! remind-0 card! remind-1 card thanks-2');
  },

  'opening a cursor saves the failure': async ({ submit }) => {
    const world = new World({ card: 1 });
    const job = await submit(async (it) => {
      await world.step(it, 'card').catch(ignore);
      await it.cursor('sent', 0);
      assert.ok(it.attempt > 1);
    }, RETRIES);
    await job.result();
    assert.equal(world.effects, 'card!');
  },

  'a nested failure counts only inside its outer step': async ({ submit }) => {
    const world = new World({ primary: 1, receipt: 1, inner: 1 });
    const job = await submit(async (it) => {
      await it.step('quiet', () => world.step(it, 'inner').catch(ignore));
      await it.step('pay', async () => {
        await world.step(it, 'primary').catch(() => world.step(it, 'backup'));
        world.act('receipt');
      });
      await world.step(it, 'inner');
    }, RETRIES);
    await job.result();
    assert.equal(world.effects, 'inner! primary! backup receipt! receipt inner');
  },

  'a misuse is not a failure of the step': async ({ submit }) => {
    const job = await submit(async (it) => {
      const value = () => (it.attempt === 1 ? NaN : 1);
      const saved = await it.step('outer', () => it.step('inner', value)).catch(ignore);
      await wake(it);
      return saved;
    });
    assert.equal(await job.result(), 1);
  },

  'a constant that an earlier step has thrown is not final': async ({ submit }) => {
    const world = new World({ a: 1, b: 1 }, () => 'constant');
    const job = await submit((it) => world.step(it, 'a').catch(() => world.step(it, 'b')), RETRIES);
    await job.result();
    assert.equal(world.effects, 'a! b! b');
  },

  'a replay that takes another branch fails with the remedy': async ({ submit }) => {
    const sentinel = new Error('sentinel');
    const others: ((job: CallingJob, world: World, error: unknown) => unknown)[] = [
      ignore,
      (job, world) => world.step(job, 'cancel').catch(ignore),
      (job) => job.sleep('other', 0),
      (_, __, error) => Promise.reject(error as Error),
    ];
    for (const other of others) {
      const world = new World({ card: 1 }, () => sentinel);
      const job = await submit((it) => world.step(it, 'card').catch((error: unknown) => (
        error === sentinel
          ? world.step(it, 'invoice').then(() => wake(it)) : other(it, world, error)
      )), RETRIES);
      assert.match(await errorOf(job), /went on with "invoice".* inside the step.*--redo card/);
      assert.equal(world.effects, 'card! invoice');
    }
  },

  'a branch on an unrecorded read fails after a common step, unlike a log': async ({ submit }) => {
    const rich = () => Object.assign(new Error('no'), { why: 'funds', data: { why: 'funds' } });
    const long = () => new Error(`${'x '.repeat(600)}funds`);
    const reads: [() => Error, (error: ReturnType<typeof rich>) => unknown][] = [
      [rich, (error) => JSON.stringify(error.data)],
      [rich, (error) => Object.assign({}, error).why],
      [long, (error) => error.message],
    ];
    for (const [thrown, read] of reads) {
      for (const isLog of [false, true]) {
        const world = new World({ card: 1 }, thrown);
        const job = await submit(async (it) => {
          const text = String(await world.step(it, 'card').catch(read));
          await world.step(it, 'audit');
          await world.step(it, isLog || text.includes('funds') ? 'invoice' : 'refund');
          await wake(it);
          await world.step(it, 'ship');
        });
        if (isLog) await job.result();
        else assert.match(await errorOf(job), /went on with "invoice".* inside the step/);
        assert.equal(world.effects, `card! audit invoice${isLog ? ' ship' : ''}`);
      }
    }
  },

  'a replay over a changed list is told to read it in a step': async ({ submit }) => {
    const world = new World({ a: 1 });
    const job = await submit(async (it) => {
      for (const row of it.attempt === 1 ? 'ab' : 'ac') await world.step(it, row).catch(ignore);
      throw new Error('passing');
    }, RETRIES);
    assert.match(await errorOf(job), /went on with "b".*read data that can change in a step/);
  },

  'a passing error in a replay keeps the retries': async ({ submit }) => {
    const world = new World({ card: 1 });
    const job = await submit((it) => world.step(it, 'card').catch(async () => {
      assert.notEqual(it.attempt, 2);
      await world.step(it, 'invoice').then(() => wake(it));
    }), RETRIES);
    await job.result();
    assert.equal(world.effects, 'card! invoice');
  },

  'Promise.all uses the retries before its fallback': async ({ submit }) => {
    for (const [times, effects] of [
      [2, 'hotel! flight hotel! hotel'], [9, 'hotel! flight hotel! hotel! undo'],
    ] as const) {
      const world = new World({ hotel: times });
      const job = await submit(async (it) => {
        await Promise.all([world.step(it, 'hotel'), world.step(it, 'flight')])
          .catch(orElse(() => world.step(it, 'undo')));
        await wake(it);
      }, RETRIES);
      await job.result();
      assert.equal(world.effects, effects);
    }
  },

  'a final error among parallel steps uses no retry': async ({ submit }) => {
    const world = new World({ hotel: 1 }, () => new Final('full'));
    const job = await submit(async (it) => {
      const steps = await Promise.allSettled([world.step(it, 'hotel'), world.step(it, 'flight')]);
      await wake(it);
      return steps.map((step) => step.status === 'rejected' && step.reason instanceof Final);
    }, RETRIES);
    assert.deepEqual([await job.result(), world.effects], [[true, false], 'hotel! flight']);
  },

  'a branch of allSettled starts no step after the failure of another': async (fixture) => {
    const [world, failed] = [new World({ a: 1 }), latch()];
    const job = await fixture.submit(async (it) => {
      await Promise.allSettled([
        world.step(it, 'a').finally(failed.open).then(() => world.step(it, 'a2')),
        world.step(it, 'b', failed.opened).then(() => world.step(it, 'b2')),
      ]);
    }, RETRIES);
    await job.result();
    assert.match(world.effects, /^a! b a (a2 b2|b2 a2)$/);
    assert.deepEqual(fixture.errors.map(String), ['Error: a failed']);
  },

  'an uncaught error ends the handler before a queued step saves it': async ({ submit }) => {
    const world = new World({ a: 1 });
    const job = await submit((it) => {
      const first = world.step(it, 'a');
      return Promise.all([first, first.catch(ignore).then(() => world.step(it, 'b'))]);
    }, RETRIES);
    await job.result();
    assert.equal(world.effects, 'a! a b');
  },

  'a race between a failure and a result has one winner': async ({ submit }) => {
    for (const first of ['bad', 'good']) {
      const [world, winners] = [new World({ bad: 1 }), [] as unknown[]];
      const job = await submit(async (it) => {
        const gate = latch();
        // The loser is called first.
        const steps = [first === 'bad' ? 'good' : 'bad', first].map((name) => (
          world.step(it, name, name === first ? undefined : gate.opened).catch(() => name)
        ));
        winners.push(await Promise.race(steps));
        gate.open();
        await Promise.all(steps);
        await wake(it);
      });
      await job.result();
      assert.deepEqual(winners, [first, first]);
    }
  },

  'parallel fallbacks all wait for the save': async ({ submit }) => {
    const world = new World({ charge: 1, x: 1, y: 1 });
    const job = await submit((it) => world.step(it, 'charge').catch(() => (
      Promise.all([world.step(it, 'x'), world.step(it, 'y')])
    )));
    await (await retried(job)).result();
    assert.equal(world.effects, 'charge! x! y! x y');
  },

  'a retry keeps a timeout that the job has handled': async ({ submit }) => {
    const endings: ((job: CallingJob) => Promise<unknown>)[] = [
      () => Promise.reject(new Error('plain')),
      (job) => job.step('release', () => Promise.reject(new Error('plain'))),
      (job) => job.step('release', () => Promise.reject(new Final('final'))),
      (job) => job.cursor('rows', 0).then(() => Promise.reject(new Final('final'))),
    ];
    for (const end of endings) {
      const job = await submit(async (it) => {
        const timeout = it.attempt === 1 ? 0 : '1d';
        const wait = it.waitFor('payment', { timeout, signal: 'paid' });
        const value = await wait.catch(orElse((error) => error instanceof WaitTimeout && 'late'));
        return value === 'late' && it.attempt < 3 ? end(it) : value;
      });
      await failure(job);
      await job.send('paid', 'paid');
      await job.retry();
      assert.equal((await failure(job)).attempt, 2);
      await job.retry({ redo: 'pay*' });
      assert.equal(await job.result(), 'paid');
    }
  },

  '`redo` reopens no sleep': async ({ submit }) => {
    const job = await submit((it) => it.sleep('nap', 0).then(() => assert.fail()));
    await failure(job);
    await assert.rejects(job.retry({ redo: '*' }), REJECTED);
  },

  'a step that fails beside a wait is retried before the wait begins': async (fixture) => {
    for (const combine of [
      (calls: Promise<unknown>[]) => Promise.all(calls),
      (calls: Promise<unknown>[]) => Promise.allSettled(calls).then(() => Promise.all(calls)),
    ]) {
      const world = new World({ ask: 2 });
      const job = await fixture.submit((it) => (
        combine([it.waitFor('a', LONG), world.step(it, 'ask', sleep(5))])
      ), RETRIES);
      await fixture.suspended(job, 3);
      await job.send('a', 1);
      assert.deepEqual([await job.result(), world.effects], [[1, 'ask'], 'ask! ask! ask']);
    }
  },
});

test('`warnCaughtSteps` fails the declaration, with the upgrade step', () => {
  const options = { warnCaughtSteps: false } as object;
  const upgrade = /`warnCaughtSteps` was removed.*Delete the option.*RetryAfter/;
  assert.throws(() => new App({ logger: quiet }).task('any', options, ignore), upgrade);
  assert.throws(() => new App({ defaults: options }), upgrade);
});

test('the test queue saves 1,000 failures', async () => {
  const job = await inMemory().submit(async (it) => {
    for (let count = 1; count <= 1002; count++) {
      await it.step(String(count), () => assert.fail('no')).catch(ignore);
    }
  });
  assert.match(await errorOf(job), /"1001", because a job may have at most 1000 saved failures/);
});

test('900 failures with long messages fit, also across attempts', async () => {
  const lengths: number[] = [];
  const job = await inMemory().submit(async (it) => {
    const fail = () => Promise.reject(new Error('x '.repeat(1024)));
    for (let row = 0; row < 900; row++) {
      const step = it.step(`row-${row}`, fail);
      lengths[row] = await step.catch((error: unknown) => (error as Error).message.length);
      if (row % 100 === 99) await wake(it, `wake-${row}`);
    }
  });
  await job.result();
  assert.deepEqual([lengths[0], lengths[899]], [1024, 100]);
});

test("an attempt does not keep a caught step's error", async () => {
  setFlagsFromString('--expose-gc');
  const collect = runInNewContext('gc') as () => void;
  const job = await inMemory().submit(async (it) => {
    const weak = await new World({ a: 1 }).step(it, 'a').then(ignore, (error: unknown) => (
      new WeakRef(error as Error)
    ));
    await it.step('next', ignore);
    await until('the collection', async () => {
      await sleep(0).then(collect);
      return !weak?.deref();
    });
  });
  await job.result();
});
