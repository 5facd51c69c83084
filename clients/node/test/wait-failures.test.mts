// Waits beside steps, and handlers that swallow or keep catching their suspension.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { App, Final, Suspended } from 'raftq';

import { Cluster, latch, quiet, stopAll, until, work } from './support.mjs';
import {
  type Handler, LONG, errorOf, ignore, inMemory, newFixture, testCases,
} from './wait-fixture.mjs';
import { World } from './world.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

testCases({
  'a wait begins after every branch has run its steps': async ({ submit, suspended }) => {
    const world = new World();
    const job = await submit((it) => Promise.all([
      it.waitFor('a', LONG),
      world.step(it, 'draft', sleep(20)).then(() => world.step(it, 'mail', sleep(20))),
    ]));
    await suspended(job);
    assert.equal(world.effects, 'draft mail');
    await job.send('a', 1);
    assert.deepEqual([await job.result(), world.effects], [[1, 'mail'], 'draft mail']);
  },

  'a wait that loses a race to a step takes no value': async ({ app, submit }) => {
    const job = await submit(async (it) => {
      const render = () => app.job(it.id).send('stop', true).then(() => 'rendered');
      return Promise.race([it.waitFor('stop', LONG), it.step('render', render)]);
    });
    assert.deepEqual([await job.result(), (await job.info()).attempt], ['rendered', 1]);
  },

  'a step that fails without retries keeps the wait from beginning': async ({ submit }) => {
    const world = new World({ ask: 1 });
    const job = await submit((it) => Promise.all([it.waitFor('a', LONG), world.step(it, 'ask')]));
    assert.equal(await errorOf(job), 'Declined: ask failed');
    await job.send('a', 1);
    await job.retry();
    assert.deepEqual(await job.result(), [1, 'ask']);
  },

  'a handler that swallows `Suspended` fails, and a retry resumes the wait': async (fixture) => {
    const swallowers: Handler[] = [
      (job) => job.waitFor('a', LONG).catch(() => null),
      (job) => job.waitFor('a', LONG).catch(() => Promise.reject(new Final('rejected'))),
      (job) => Promise.allSettled([job.waitFor('a', LONG), job.step('ask', ignore)]),
      (job) => job.waitFor('a', LONG).catch(() => job.step('reject', ignore)).catch(ignore),
    ];
    for (const swallow of swallowers) {
      const job = await fixture.submit((it) => (
        it.attempt === 1 ? swallow(it) : it.waitFor('a', LONG)
      ), { retries: 3 });
      assert.match(await errorOf(job), /^Final: the job is waiting for "a", .*rethrow `Suspended`/);
      assert.ok(!(await job.checkpoints()).some(({ name }) => name === 'reject'));
      await job.retry();
      await fixture.suspended(job, 2);
      await job.send('a', 1);
      assert.equal(await job.result(), 1);
    }
  },

  'an error in `finally`, or from a hook, does not end a waiting job': async (fixture) => {
    fixture.app.aroundRun(async (job, next) => {
      await next();
      if (job.waitingFor) throw new Final('the hook has no result');
    });
    const job = await fixture.submit((it) => (
      it.sleep('a', 50).finally(() => assert.ok(it.attempt > 1))
    ));
    assert.deepEqual([await job.result(), fixture.errors], [null, []]);
  },

  'the third late call frees the slot, and cleanup still runs': async ({ app, submit }) => {
    const [events, cleaned] = [[] as unknown[], latch()];
    app.aroundRun((_, next) => next().then(() => events.push('hook')));
    const job = await submit(async (it) => {
      if (await it.sleep('a', 1).then(() => true, ignore)) return;
      const call = () => it.step('b', ignore).catch((error: unknown) => error instanceof Suspended);
      await sleep(5);
      events.push(await call(), await call());
      await sleep(5);
      events.push('third');
      const third = await call();
      await until('the second hook', () => events.length === 5);
      events.push(third, await call());
      cleaned.open();
    }, { killAfter: 1 });
    await job.result();
    await cleaned.opened;
    assert.deepEqual(events, [true, true, 'third', 'hook', 'hook', true, true]);
  },

  'parallel late calls count as one': async ({ submit }) => {
    const events: string[] = [];
    const job = await submit(async (it) => {
      events.push('start');
      await it.sleep('a', 1).finally(async () => {
        await sleep(5);
        await Promise.all(['b', 'c', 'd'].map((name) => it.step(name, ignore)));
      }).finally(() => sleep(200).then(() => events.push('cleanup')));
    }, { killAfter: 1 });
    await job.result();
    assert.deepEqual(events, ['start', 'cleanup', 'start', 'cleanup']);
  },
});

test("an abandoned loop does not cut a hook's cleanup short", async () => {
  const { app, submit } = inMemory();
  const [events, looped] = [[] as string[], latch()];
  app.aroundRun(async (_, next) => {
    events.push('start');
    await next().then(() => looped.opened).then(() => sleep(20));
    events.push('end');
  });
  const job = await submit(async (it) => {
    for (let calls = 1; it.attempt === 1; calls++) {
      await it.sleep('a', 1).catch(ignore);
      if (calls === 2000) looped.open();
    }
  }, { killAfter: 0 });
  await job.result();
  assert.deepEqual(events, ['start', 'end', 'start', 'end']);
});

test('the advice about a delayed wait does not change the bytes of a result', async (t) => {
  const { app, submit } = newFixture(new App({ logger: quiet }), 'bytes');
  work(t, app);
  for (const expected of ['null', 'null\n']) {
    const job = await submit(async (it) => {
      if (expected.endsWith('\n')) it.log('own');
      await Promise.all([it.step('slow', () => sleep(20)), it.sleep('a', 0)]);
    });
    await job.result();
    const { stdout } = JSON.parse(await cluster.get(`jobs/${job.id}`)) as { stdout: string };
    assert.equal(stdout, expected);
    assert.match((await job.info()).logs, /must not await/);
  }
});
