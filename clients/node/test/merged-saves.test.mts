// Concurrent saves of steps and cursors, which a worker merges into few requests.

import assert from 'node:assert/strict';
import { type TestContext, after, test } from 'node:test';

import { App, type DurableJob } from 'raftq';

import type * as merging from '../dist/worker/save-merger.js';
import { failure } from './behaviour.mjs';
import { type Call, type Relay, startRelay } from './relay.mjs';
import { Cluster, latch, path, quiet, stopAll, until, work } from './support.mjs';

const { SaveMerger } = (await import(path('../../dist/worker/save-merger.js'))) as typeof merging;

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

const INDEXES = [0, 1, 2, 3];
const isMerged = ({ verb }: Call) => verb === 'save-checkpoints';

let queues = 0;

/** Runs one job for each index. After `before`, they all save a step and a cursor at once. */
async function saveTogether(
  t: TestContext,
  behaviour: Partial<Relay>,
  before?: (index: number, job: DurableJob) => unknown,
) {
  const relay = Object.assign(await startRelay(t, cluster.addrs[0] ?? ''), behaviour);
  const responses: string[] = [];
  relay.reshape = (body) => {
    if (body.startsWith('{"results"')) responses.push(body);
    return body;
  };
  const app = new App({ addrs: relay.address, logger: quiet });
  const together = latch();
  let arrived = 0;
  const task = app.task('save', { queue: `saves-${queues++}` }, async (index: number, job) => {
    await before?.(index, job);
    const cursor = await job.cursor('cursor', 0);
    if (++arrived === INDEXES.length) together.open();
    await together.opened;
    await Promise.all([job.step('together', () => `"é${index}`), cursor.save(index)]);
  });
  work(t, app);
  const jobs = await task.map(INDEXES).submit();
  const assertSaved = async (indexes: number[]) => {
    for (const index of indexes) {
      await jobs[index]?.result();
      const saved = (await jobs[index]?.checkpoints())?.map(({ value }) => value);
      assert.deepEqual(new Set(saved), new Set([`"é${index}`, index]));
    }
  };
  return { relay, responses, jobs, assertSaved };
}

test('concurrent saves share a request', async (t) => {
  const { responses, assertSaved } = await saveTogether(t, {});
  await assertSaved(INDEXES);
  const results = INDEXES.flatMap(() => [{}, {}]);
  assert.deepEqual(JSON.parse(await until('the response', () => responses[0])), { results });
});

test('a save that the merged request refuses as stale is repeated alone', async (t) => {
  const rewrite = (call: Call) => (
    isMerged(call) ? call.body.replaceAll(/"fence":\d+(?=[^}]*é1)/g, '"fence":0') : call.body
  );
  const { responses, assertSaved } = await saveTogether(t, { rewrite });
  await assertSaved(INDEXES);
  assert.equal((await until('the response', () => responses[0])).match(/STALE_FENCE/g)?.length, 1);
});

test("a save beyond its job's limit fails alone", async (t) => {
  const { relay, jobs, assertSaved } = await saveTogether(t, {}, (index, job) => (
    Promise.all(Array.from({ length: index === 0 ? 16 : 0 }, (_, part) => (
      job.step(String(part), () => 'x'.repeat((64 << 10) - 2))
    )))
  ));
  assert.match((await failure(jobs[0] ?? assert.fail())).error ?? '', /^Final: cannot save/);
  await assertSaved([1, 2, 3]);
  assert.ok(relay.calls.every(({ body }) => body.length < 1 << 20));
});

const responding = (status: number, body: string): Partial<Relay> => (
  { response: (call) => (isMerged(call) ? [status, body] : undefined) }
);

for (const [name, behaviour] of Object.entries({
  'an old node': responding(404, JSON.stringify({ code: 'NOT_FOUND', message: 'unknown path' })),
  "a proxy's rejection": responding(403, '<html>nginx</html>'),
  "a proxy's empty success": responding(200, '{}'),
  'a lost response': { isUnanswered: isMerged },
})) {
  test(`saves are sent alone after ${name}`, async (t) => {
    const { relay, assertSaved } = await saveTogether(t, behaviour);
    await assertSaved(INDEXES);
    assert.equal(relay.calls.filter(isMerged).length, 1);
  });
}

test('an abort ends a sent or queued save at once, and no other', async () => {
  const [sent, responses] = [[] as string[], latch()];
  const request = async (_method: string, _path: string, { body }: { body: Buffer }) => {
    const { checkpoints } = JSON.parse(String(body)) as { checkpoints: { name: string }[] };
    sent.push(checkpoints.map(({ name }) => name).join());
    await responses.opened;
    return { results: checkpoints.map(() => ({})) };
  };
  const merger = new SaveMerger({ request } as never);
  const abort = new AbortController();
  const save = (name: string, { signal } = new AbortController()) =>
    merger.save({ name }, signal, () => assert.fail(`${name} is sent alone`));
  const [aborted, others] = [[save('sent', abort)], [save('a')]];
  await until('the first request', () => sent.length === 1);
  others.push(save('b'));
  await until('the second request', () => sent.length === 2);
  aborted.push(save('queued', abort));
  others.push(save('c'));
  abort.abort(new Error('stopped'));
  await Promise.all(aborted.map((each) => assert.rejects(each, /stopped/)));
  responses.open();
  await Promise.all(others);
  assert.deepEqual(sent, ['sent,a', 'b', 'c']);
});
