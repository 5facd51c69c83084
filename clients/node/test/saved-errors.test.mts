// What a replay can ask a saved error, and what the record must never hold.

import assert from 'node:assert/strict';
import { test } from 'node:test';
import { inspect } from 'node:util';

import { Final } from 'raftq';

import type * as savedErrors from '../dist/saved-errors.js';
import { path } from './support.mjs';
import { type Handler, errorOf, ignore, inMemory } from './wait-fixture.mjs';
import { orElse } from './world.mjs';

const { recordError, restoreError } =
  (await import(path('../../dist/saved-errors.js'))) as typeof savedErrors;

class Declined extends Error {
  readonly #status = 402;
  readonly reason = 'funds';

  get status(): number {
    return this.#status;
  }

  allows(method: string): boolean {
    return method === 'invoice';
  }
}

class Soft extends Declined {}
class Fatal extends Final {}
class Unrelated extends Error {}

/** Has the properties that the questions below read. */
interface Asked extends Declined {
  [key: string]: unknown;
  data: { [key: string]: unknown; list: number[]; at: Date; link: URL };
  errors: unknown[];
}

const withData = () => Object.assign(new Error('no'), {
  data: { list: [1, 2], at: new Date(5), link: new URL('http://shop.example/a'), why: 'funds' },
});

const having = (fields: object) => () => Object.assign(new Error('no'), fields);

type Question = [thrown: () => unknown, ask: (error: Asked) => unknown];

/** Asks the real error, the recording proxy and the replay. */
function answers([thrown, ask]: Question) {
  const misses: string[] = [];
  const [record, error] = recordError(thrown(), (it) => misses.push(it));
  const [real, first] = [ask(thrown() as Asked), ask(error as Asked)];
  const json = JSON.stringify(record.root);
  const miss = (expression: string) => assert.fail(expression);
  const replay = () => ask(restoreError(JSON.parse(json) as never, miss) as Asked);
  assert.deepEqual(first, real);
  return { real, misses, json, replay };
}

const REPEATED: Record<string, Question> = {
  'classes': [() => new Soft(), (it) => [Soft, Declined, Error, Unrelated, TypeError].map(
    (kind) => it instanceof kind,
  )],
  'a subclass of Final': [() => new Fatal(), (it) => [it instanceof Fatal, it instanceof Final]],
  'fields, getters and methods': [() => new Soft(), (it) => (
    [it.reason, it.status, it.allows('invoice'), it.allows('card'), it.constructor.name]
  )],
  'text': [() => new TypeError('no'), (it) => [String(it), it.message, it.name]],
  'absent keys': [withData, (it) => [it.other, it.data.other, 'x' in it, 'x' in it.data]],
  'present keys': [withData, (it) => ['data' in it, 'why' in it.data, Object.hasOwn(it, 'data')]],
  'arrays': [withData, ({ data: { list } }) => [Array.isArray(list), [...list], list.includes(2)]],
  'dates and URLs': [withData, ({ data }) => [data.at > new Date(4), String(data.link)]],
  'causes': [() => new Error('a', { cause: new Soft() }), (it) => (
    [it.cause instanceof Declined, (it.cause as Soft).reason, it.cause === it.cause]
  )],
  'members': [() => new AggregateError([new Soft(), 'text']), (it) => (
    [it instanceof AggregateError, it.errors.map((each) => each instanceof Soft)]
  )],
  'writes': [withData, (it) => [(it.message += '!'), it.message, (it.note = 1), it.note]],
  'a frozen error': [() => Object.freeze(withData()), (it) => [it.data.why, { ...it.data }.why]],
  'a string': [() => 'nope', (it) => it],
  'undefined': [ignore, (it) => it],
  'a plain object': [() => ({ body: { why: 'funds' } }), (it) => (
    [it instanceof Error, (it.body as Asked).why]
  )],
  'an id': [having({ requestId: 'req_3MtwBwLkdIwHu7ix28a3tqPa' }), (it) => it.requestId],
  'a time': [having({ at: 1799417287002 }), (it) => it.at],
  'a key named __proto__': [having({ data: JSON.parse('{"__proto__":1}') as object }), (it) => (
    it.data.__proto__
  )],
};

for (const [name, question] of Object.entries(REPEATED)) {
  test(`a replay repeats the answers about ${name}`, () => {
    const { real, misses, replay } = answers(question);
    assert.deepEqual([misses, replay()], [[], real]);
  });
}

const SECRETS = {
  password: 'PLANT', session: 'PLANT', apiKey: 'PLANT', pin: 4242, number: 4242424242424242,
  note: 'card 4242 4242 4242 4242', url: 'https://user:PLANT@host/',
  text: 'Bearer PLANTPLANTPLANTPLANT', stripe: 'sk_live_PLANT', opaque: 'PLANT0123456789abcdefgh',
};

for (const [key, value] of Object.entries(SECRETS)) {
  test(`a read of the secret \`${key}\` is a miss`, () => {
    const { misses, json } = answers([having({ [key]: value }), (it) => it[key]]);
    assert.deepEqual(misses, [`error.${key}`]);
    assert.doesNotMatch(json, /PLANT|4242/);
  });
}

test('only a read by name adds to a record', () => {
  const message = 'card 4242-4242-4242-4242, password=PLANT, sk_live_PLANT';
  const thrown = having({ message, word: 'PLANT', count: 4242, data: { why: 'PLANT' } });
  const { misses, json, replay } = answers([thrown, (it) => {
    for (const part of [it, it.data]) {
      assert.ok(JSON.stringify(part) && inspect(part) && Object.entries(part));
    }
    return it.other;
  }]);
  assert.deepEqual([misses, replay()], [[], undefined]);
  assert.doesNotMatch(json, /PLANT|4242/);
});

test("a method's arguments are not saved", () => {
  const { json, replay } = answers([() => new Soft(), (it) => it.allows('PLANT')]);
  assert.deepEqual([json.includes('PLANT'), replay()], [false, false]);
});

test('a record stays small', () => {
  const list = Array.from({ length: 5000 }, () => '"é'.repeat(100));
  const thrown = having({ message: '"'.repeat(1e5), data: { list } });
  const { misses, json } = answers([thrown, (it) => it.data.list.join().length]);
  assert.ok(misses.length > 0 && Buffer.byteLength(json) < 32 << 10);
});

test('classes that a replay would confuse are a miss', () => {
  const twin = class Declined extends Error {};
  assert.deepEqual(answers([() => new Soft(), (it) => it instanceof twin]).misses, [
    'error instanceof Declined',
  ]);
  function Legacy(): void {}
  Object.setPrototypeOf(Legacy.prototype, Error.prototype);
  const legacy = () => Reflect.construct(Legacy, []) as unknown;
  assert.deepEqual(answers([legacy, (it) => it instanceof Legacy]).misses, [
    'error instanceof Legacy',
  ]);
});

test('an error with only saved fields is not wrapped, and hooks get the real one', async () => {
  const { app, submit } = inMemory();
  const [plain, rich, seen] = [new Error('plain'), withData(), [] as unknown[]];
  app.aroundRun((_, next) => next().catch((error: unknown) => seen.push(error === rich)));
  await errorOf(await submit(async ({ step }) => {
    await step('a', () => Promise.reject(plain)).catch((it: unknown) => seen.push(it === plain));
    await step('a', () => Promise.reject(rich));
  }));
  assert.deepEqual(seen, [true, true]);
});

/** Handles the failure of a step that throws `withData()`. */
async function handling(handle: (error: Asked, job: Parameters<Handler>[0]) => unknown) {
  return inMemory().submit((job) => (
    job.step('card', () => Promise.reject(withData()))
      .catch(orElse((error) => handle(error as Asked, job)))
  ), { retries: 1 });
}

test('a read after the first save is saved too', async () => {
  const beforeWait = await handling(async (error, job) => {
    await job.step('release', ignore);
    const { why } = error.data;
    await job.sleep('a', 1);
    return why;
  });
  const inFailedStep = await handling((error, job) => job.step('mail', () => {
    const why = String(error.data.why);
    assert.equal(job.attempt, 2);
    return why;
  }));
  assert.deepEqual([await beforeWait.result(), await inFailedStep.result()], ['funds', 'funds']);
});

test('a first read after a wake-up fails the job, even if the handler catches that', async () => {
  const job = await handling(async (error, { sleep, log }) => {
    await sleep('a', 1);
    log('logged', error, { error });
    await Promise.resolve().then(() => error.data.why).catch(ignore);
  });
  assert.match(await errorOf(job), /`error.data` was not saved: catch the error inside the step/);
  assert.match((await job.info()).logs, /^logged Error: no/);
});

test('a miss fails no job that does not wait, and no step that has asked', async () => {
  const ask = (error: Asked) => error.data.link.searchParams.forEach(ignore);
  const saga = await handling((error, job) => {
    ask(error);
    return job.step('undo', () => 'undone');
  });
  const inStep = await handling((error, job) => (
    job.step('read', () => ask(error)).then(() => job.sleep('a', 1))
  ));
  assert.deepEqual([await saga.result(), await inStep.result()], ['undone', null]);
});
