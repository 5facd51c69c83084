// Real time, for workers and pauses. An application's tests may install fake timers, before or
// after they load this package, but a cluster does not stop with them.

import { scheduler } from 'node:timers/promises';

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

/** Resolves in its own immediate. */
export function nextTurn(): Promise<void> {
  return scheduler.yield();
}

/** Like `process.nextTick`. Jest's replacement has a `clock`, and hides the original. */
export const nextTick: (callback: () => void) => void = 'clock' in Reflect.get(process, 'nextTick')
  ? (callback) => void nextTurn().then(callback)
  : process.nextTick.bind(process);
