// `job.signal` behaves like an ordinary property, although a worker creates it at first use.

import assert from 'node:assert/strict';
import { after, mock } from 'node:test';
import { inspect } from 'node:util';

import { Aborted, type JobContext } from 'raftq';

import { Cluster, latch, stopAll, until } from './support.mjs';
import { type Fixture, testCases } from './wait-fixture.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);
// A stall of the machine must not restart a job.
await cluster.cli('cluster', 'limits', '--lease', '5m');

function abortOf(job: JobContext): unknown {
  try {
    job.throwIfAborted();
    return undefined;
  } catch (error) {
    return error;
  }
}

const CASES: Record<string, (fixture: Fixture) => Promise<void>> = {
  'copies and wrappers of a job have its signal': async ({ submit }) => {
    const job = await submit((it) => {
      const copies = [
        new Proxy(it, {}), Object.create(it), { ...it }, Object.freeze(it),
        Object.defineProperties({}, Object.getOwnPropertyDescriptors(it)),
      ] as JobContext[];
      const isSame = copies.every(({ signal }) => signal === it.signal);
      const symbols = Object.getOwnPropertySymbols({ ...it });
      return [it.signal instanceof AbortSignal, isSame, symbols.length];
    });
    assert.deepEqual(await job.result(), [true, true, 0]);
  },

  'a signal that is first read after the abort has its reason': async ({ submit }) => {
    const [started, ended, seen] = [latch(), latch(), [] as unknown[]];
    const job = await submit(async (it) => {
      started.open();
      const reason = await until('the abort', () => abortOf(it));
      seen.push(it.signal.aborted, it.signal.reason === reason, reason instanceof Aborted);
      ended.open();
    });
    const cancelled = assert.rejects(job.result(), /cancelled/);
    await started.opened;
    await job.cancel();
    await Promise.all([cancelled, ended.opened]);
    assert.deepEqual(seen, [true, true, true]);
  },

  'an assigned signal affects neither the attempt nor the next job': async ({ submit }) => {
    const other = AbortSignal.abort();
    const first = await submit((it) => {
      const heir = Object.assign(Object.create(it) as JobContext, { signal: other });
      const isOwn = heir.signal === other && it.signal !== other;
      Object.assign(it, { signal: undefined });
      Object.assign(it, { signal: other });
      return [isOwn, { ...it }.signal === other, abortOf(it) === undefined];
    });
    assert.deepEqual(await first.result(), [true, true, true]);
    assert.equal(await (await submit(({ signal }) => signal.aborted)).result(), false);
  },

  'the signal is a data property, which is all that some mocks can replace': async ({ submit }) => {
    const job = await submit((it) => {
      const descriptor = Object.getOwnPropertyDescriptor(it, 'signal');
      const { value, ...rest } = descriptor as { value: unknown };
      return [value instanceof AbortSignal, rest];
    });
    const ordinary = { writable: true, enumerable: true, configurable: true };
    assert.deepEqual(await job.result(), [true, ordinary]);
  },

  'a mocked getter is called once for each read': async ({ submit }) => {
    const job = await submit((it) => {
      let calls = 0;
      Object.defineProperty(it, 'signal', { get: () => ++calls });
      return [it.signal, it.signal] as unknown[];
    });
    assert.deepEqual(await job.result(), [1, 2]);
  },

  'a frozen or printed job has its signal': async ({ submit }) => {
    const frozen = await submit((it) => Object.freeze(it).signal instanceof AbortSignal);
    assert.equal(await frozen.result(), true);
    const printed = await submit((it) => inspect(it));
    assert.match(String(await printed.result()), /signal: AbortSignal \{ aborted: false \}/);
  },

  'a mock of a method of the signal stays in place': async ({ submit }) => {
    const job = await submit((it) => {
      const listen = mock.method(it.signal, 'addEventListener');
      it.signal.addEventListener('abort', () => undefined);
      return listen.mock.callCount();
    });
    assert.equal(await job.result(), 1);
  },
};

testCases(CASES);
