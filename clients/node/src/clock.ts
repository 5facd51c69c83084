// Real time, for workers and pauses. An application's tests may install fake timers, before or
// after they load this package, but a cluster does not stop with them.

import * as timers from 'node:timers/promises';
import { callbackify } from 'node:util';

// `jest.mock()` replaces the imported module. Node.js 21 to 22.2 lack `getBuiltinModule`.
const { scheduler } =
  'getBuiltinModule' in (process as object) ? process.getBuiltinModule('timers/promises') : timers;

/** A monotonic time in ms. Fake timers replace `hrtime` and every `performance`, but not this. */
export function realNow(): number {
  return process.uptime() * 1000;
}

interface SleepOptions {
  signal?: AbortSignal;
  ref?: boolean;
}

interface Scheduler {
  wait?: (ms: number, options?: SleepOptions) => Promise<void>;
}

// Fake timers replace the functions of `node:timers`, and some also shadow `scheduler.wait`.
const { wait = scheduler.wait.bind(scheduler) } = Object.getPrototypeOf(scheduler) as Scheduler;

export function sleep(ms: number, options?: SleepOptions): Promise<void> {
  return wait.call(scheduler, ms, options);
}

/** Pauses a request. Its deadline follows fake timers, so they can also end the pause. */
export async function pauseRequest(ms: number): Promise<void> {
  const ended = new AbortController();
  const timer = setTimeout(() => ended.abort(), ms);
  await sleep(ms, { signal: ended.signal }).catch(() => undefined);
  clearTimeout(timer);
}

/** Resolves in its own immediate. */
export function nextTurn(): Promise<void> {
  return scheduler.yield();
}

/** Resolves in the `nextTick` that Node.js's own modules use. Sinon can replace it, Jest cannot. */
function builtinTick(): Promise<unknown> {
  return new Promise((resolve) => callbackify(() => Promise.resolve())(resolve));
}

/** Like `process.nextTick`. A fake has a `clock`, and hides the original. */
export const nextTick: (callback: () => void) => void = 'clock' in Reflect.get(process, 'nextTick')
  ? (callback) => void Promise.race([builtinTick(), nextTurn()]).then(callback)
  : process.nextTick.bind(process);

/** Resolves once no promise callback is pending, without a turn of the event loop. */
export async function afterMicrotasks(): Promise<void> {
  // A tick runs after all microtasks only if a microtask has requested it.
  await Promise.resolve();
  return new Promise((resolve) => nextTick(resolve));
}
