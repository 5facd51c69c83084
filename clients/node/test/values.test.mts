// An equal value arrives, or the submit fails. The seed is fixed, so that every run is the same.

import assert from 'node:assert/strict';
import { after, test } from 'node:test';

import fc from 'fast-check';
import { App, JobFailed } from 'raftq';

import { numbers } from './behaviour.mjs';
import { Cluster, quiet, stopAll, work } from './support.mjs';

after(stopAll);
const seed = Number(process.env.SEED ?? 1);

class Point {
  x = 1;
}
class List extends Array<unknown> {}

const strings = fc.oneof(
  fc.string({ unit: 'binary' }),
  fc.constantFrom('\ud83c', '\0', '"\\', '__proto__', 'toJSON', '9007199254740993'),
);

const anything = fc.letrec((tie) => ({
  value: fc.oneof(
    { arbitrary: fc.jsonValue({ maxDepth: 2 }), weight: 3 },
    fc.anything({
      key: strings, maxDepth: 2, withBigInt: true, withBoxedValues: true, withDate: true,
      withMap: true, withSet: true, withNullPrototype: true, withSparseArray: true,
      withTypedArray: true,
    }),
    strings, fc.double(), fc.constantFrom(new Point(), Symbol(), () => 1, new Error('e'), /a/),
    fc.tuple(tie('value')).map((items) => List.from(items)),
    fc.tuple(strings, tie('value')).map((entry) => Object.fromEntries([entry])),
    tie('value').map((a) => ({ __proto__: { __proto__: null, a: [a] } })),
  ),
})).value;

/** Equal for a handler: `0` is `-0`, and a missing property is `undefined`. */
function isEqual(sent: unknown, received: unknown, isResult = false): boolean {
  if (isResult && sent instanceof Date) return sent.toISOString() === received;
  if (typeof sent !== 'object' || sent === null) return sent === received;
  if (typeof received !== 'object' || received === null) return false;
  const kind = (value: object) => Object.prototype.toString.call(value);
  if (kind(sent) !== kind(received) || sent instanceof Point) return false;
  if (Array.isArray(sent) && sent.length !== (received as unknown[]).length) return false;
  const keys = Object.keys(received);
  for (const key in sent) keys.push(key);
  const read = (value: object, key: string): unknown =>
    key === '__proto__' && !Object.hasOwn(value, key) ? undefined : Reflect.get(value, key);
  return keys.every((key) => {
    const own = Object.hasOwn(received, key) ? read(received, key) : undefined;
    return isEqual(read(sent, key), own, isResult);
  });
}

/** Returns how many values were accepted. */
async function checkArguments(app: App, numRuns: number, start: () => unknown): Promise<number> {
  const received = new Map<string, unknown>();
  const echo = app.task('echo', (value: unknown, job) => received.set(job.id, value).get(job.id));
  start();
  await fc.assert(fc.asyncProperty(anything, async (value) => {
    const job = await echo.submit(value).catch((error: unknown) => error);
    if (job instanceof Error) return assert.match(job.message, /JSON cannot represent argument/);
    const { id } = job as { id: string };
    const result = await echo.job(id).result();
    assert.ok(isEqual(value ?? null, received.get(id)), 'the argument differs');
    assert.ok(isEqual(value ?? null, result), 'the result differs');
  }), { seed, numRuns });
  return received.size;
}

test('an argument arrives equal in the test queue, or its submit fails', async () => {
  const app = new App();
  const accepted = await checkArguments(app, 1500, () => app.testing());
  assert.ok(accepted > 500 && accepted < 1400, `${accepted} values were accepted`);
});

test('an argument arrives equal through a cluster, or its submit fails', async (t) => {
  const app = new App({ addrs: (await Cluster.start(1)).addrs, logger: quiet });
  assert.ok((await checkArguments(app, 150, () => work(t, app))) > 50);
});

test('every JSON value is accepted', async () => {
  const app = new App();
  const echo = app.task('echo', (value: unknown) => value);
  await fc.assert(fc.asyncProperty(fc.jsonValue({ stringUnit: 'binary' }), async (value) => {
    app.testing();
    assert.ok(isEqual(value, await (await echo.submit(value)).result()));
  }), { seed, numRuns: 500 });
});

test('a result arrives equal, except that a Date becomes a string, or the job fails', async () => {
  await fc.assert(fc.asyncProperty(anything, async (value) => {
    const app = new App();
    app.testing();
    const job = await app.task('constant', () => value).submit();
    const result = await job.result().catch((error: unknown) => error);
    if (result instanceof JobFailed) assert.match(result.message, /cannot represent result/);
    else assert.ok(isEqual(value ?? null, result, true), 'the result differs');
  }), { seed, numRuns: 500 });
});

test('a result that JSON would change fails its job without a retry', async () => {
  const values = [
    NaN, -Infinity, 1n, new Map([[1, 2]]), new Set([1]), new Point(), new Error('e'), [undefined],
    new Uint8Array(1), new Date(NaN), () => 1, { toJSON: () => NaN }, { toJSON: () => undefined },
  ];
  for (const value of values) {
    const app = new App();
    app.testing();
    const job = await app.task('constant', { retries: 1 }, (): unknown => ({ value })).submit();
    await assert.rejects(job.result(), /cannot represent result\.value/);
    assert.equal((await job.info()).attempt, 1);
  }
});

test("a result and a step's value keep their inherited data", async () => {
  const app = new App();
  app.testing();
  const row: unknown = { __proto__: { __proto__: null, a: 0, b: 2, save: () => 1 }, a: 1 };
  const task = app.task('row', async (_: void, job) => [row, await job.step('row', () => row)]);
  assert.deepEqual(await (await task.submit()).result(), [{ a: 1, b: 2 }, { a: 1, b: 2 }]);
});

test('a schema never passes on less than was submitted', async () => {
  const app = new App();
  const task = app.task('refund', { schema: numbers('a', 'b') }, (refund) => refund);
  const field = fc.oneof({ arbitrary: fc.integer(), weight: 4 }, fc.jsonValue({ maxDepth: 1 }));
  let accepted = 0;
  const refunds = fc.record({ a: field, b: field, c: field }, { requiredKeys: ['a', 'b'] });
  await fc.assert(fc.asyncProperty(refunds, async (refund) => {
    app.testing();
    const job = await task.submit(refund).catch(() => undefined);
    if (!job) return;
    accepted++;
    assert.ok(isEqual(refund, await job.result()));
  }), { seed, numRuns: 300 });
  assert.ok(accepted > 10);
});

test('an argument may inherit methods, or have a hidden toJSON()', async () => {
  const app = new App();
  app.testing();
  const echo = app.task('echo', (value: unknown) => value);
  const row = { __proto__: { __proto__: null, a: 0, b: 2, save: () => 1 }, a: 1 };
  assert.deepEqual(await (await echo.submit(row)).result(), { a: 1, b: 2 });
  const user = Object.defineProperty({ id: 1, secret: 2 }, 'toJSON', { value: () => ({ id: 1 }) });
  assert.deepEqual(await (await echo.submit(user)).result(), { id: 1 });
});

test('a getter is read once', async () => {
  const app = new App();
  app.testing();
  const values = [1, new Date(0)];
  const job = await app.task('echo', (value: unknown) => value).submit({
    get next() {
      return values.shift();
    },
  });
  assert.deepEqual(await job.result(), { next: 1 });
});
