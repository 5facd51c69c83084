// Keeps an attempt's steps inside the attempt: decides when one may start, and waits for them.

import { AsyncLocalStorage } from 'node:async_hooks';
import { setMaxListeners } from 'node:events';
import * as timers from 'node:timers/promises';

import { Aborted } from './errors.js';

/** What the steps need from the worker or the test queue. */
export interface StepHost {
  signal: AbortSignal;
  /** Delivers a pending abort without waiting for the event loop. */
  poll(): void;
  /** Aborts `signal`. The handler's outcome stands. */
  abort(reason: Aborted): void;
  /** Returns whether the attempt should end before its next step, because the worker stops. */
  isStopping?(): boolean;
  /** Requeues the job without waiting for its handler. */
  requeue?(): void;
}

/** How a handler has ended. */
export type Ending = 'returned' | 'threw';

/** A step's function, or the handler's code outside of its steps. */
interface Frame {
  scope: StepScope;
  isRunningStep: boolean;
  /** The code could have noticed an abort, so what it returns afterwards may be incomplete. */
  mayKnowAbort: boolean;
}

/** Taken now, because an application's tests may replace the timers. */
export const nextTurn = timers.setImmediate;

const frames = new AsyncLocalStorage<Frame>();

const ended = () => new Error('the attempt has ended: await every step and save');

/** Each call creates a promise, so that the code that awaits it can be collected. */
const forever = () => new Promise<never>(() => undefined);

/** Calls `note` whenever code reads the signal's state or subscribes to it. */
function observe(signal: AbortSignal, note: () => void): void {
  const { prototype } = AbortSignal;
  const isAborted = () => Reflect.get(prototype, 'aborted', signal);
  const method = (value: unknown) => ({ value, configurable: true, writable: true });
  Object.defineProperties(signal, {
    aborted: {
      configurable: true,
      // A false value counts too, because `AbortSignal.any()` leaves no other trace.
      get: () => {
        note();
        return isAborted();
      },
    },
    addEventListener: method((...values: Parameters<AbortSignal['addEventListener']>) => {
      note();
      prototype.addEventListener.apply(signal, values);
    }),
    throwIfAborted: method(() => {
      if (!isAborted()) return;
      note();
      throw signal.reason;
    }),
  });
}

export class StepScope {
  /** The errors of steps that outlasted a failed handler, which cannot receive them. */
  readonly lateErrors: unknown[] = [];
  readonly #host: StepHost;
  readonly #killAfterMs: number;
  readonly #storing = new AbortController();
  readonly #handler: Frame = { scope: this, isRunningStep: false, mayKnowAbort: false };
  /** The number of steps and saves that have been called, and have not settled. */
  #active = 0;
  /** The number of calls that wait in `interrupt`. */
  #interrupts = 0;
  /** The cursors whose loops may be in the middle of an item. */
  readonly #loops = new Set<string>();
  /** Calls that wait for a change of the fields. */
  readonly #waiters = new Set<() => void>();
  #isAborted: boolean;
  /** Set while the attempt waits for the steps that its handler has left behind. */
  #ending: Ending | undefined;
  #isOver = false;
  #isRequeued = false;
  #killTimer: NodeJS.Timeout | undefined;

  constructor(host: StepHost, killAfterMs: number) {
    this.#host = host;
    this.#killAfterMs = killAfterMs;
    // Parallel steps each add a listener.
    setMaxListeners(0, this.#storing.signal);
    this.#isAborted = host.signal.aborted;
    if (this.#isAborted) this.#storing.abort(host.signal.reason);
    else host.signal.addEventListener('abort', () => this.#onAbort());
    observe(host.signal, () => (this.#frame().mayKnowAbort = true));
  }

  /** Aborts once nothing can be read or saved any more. */
  get signal(): AbortSignal {
    return this.#storing.signal;
  }

  /** Throws if the attempt was aborted or has ended. */
  checkRunning(): void {
    this.#host.poll();
    if (this.#isAborted) this.#host.signal.throwIfAborted();
    this.signal.throwIfAborted();
  }

  /** Throws if the handler has ended, unless the caller is a step that is still running. */
  checkOpen(): void {
    if (!this.#ending || this.#frame().isRunningStep) return;
    this.checkRunning();
    throw ended();
  }

  /** Like `checkRunning`, and also stops a parallel branch once the handler has failed. */
  checkMayContinue(): void {
    this.checkRunning();
    if (this.#ending === 'threw') this.checkOpen();
  }

  /** Throws unless the caller's value can be saved. That is still possible after an abort. */
  checkSavable(): void {
    this.#host.poll();
    if (this.#frame().mayKnowAbort || this.signal.aborted) this.checkRunning();
  }

  /**
   * Settles like `action`, unless the job is requeued first. A rejection would then run the error
   * handling of a job that has not failed, and continues on another worker.
   */
  async unlessRequeued<T>(action: () => Promise<T>): Promise<T> {
    try {
      return await action();
    } finally {
      if (this.#isRequeued) await forever();
    }
  }

  /** Makes the attempt wait for `action`. The returned promise's rejection stays unhandled. */
  async track<T>(action: () => Promise<T>): Promise<T> {
    this.#active++;
    try {
      return await action();
    } catch (error) {
      if (this.#isAborted) this.#frame().mayKnowAbort = true;
      if (this.#ending === 'threw' && !this.#frame().isRunningStep) this.lateErrors.push(error);
      throw error;
    } finally {
      if (--this.#active === 0) this.#wake();
    }
  }

  /** Runs a step's function, and checks that its result can be saved. */
  runStep(work: () => unknown): Promise<unknown> {
    const frame = { scope: this, isRunningStep: true, mayKnowAbort: false };
    return frames.run(frame, async () => {
      try {
        const result = await work();
        this.checkSavable();
        return result;
      } finally {
        frame.isRunningStep = false;
      }
    });
  }

  /** Returns whether the caller is between two steps, and must call `interrupt`. */
  mustInterrupt(): boolean {
    if (this.#ending !== undefined || this.#isOver) return false;
    return this.#host.isStopping?.() === true && !this.#frame().isRunningStep;
  }

  /** Lets a cursor's loop start its next item, unless the worker is stopping. */
  async beforeItem(cursor: string): Promise<void> {
    if (!this.mustInterrupt()) return void this.#loops.add(cursor);
    this.#loops.delete(cursor);
    this.#wake();
    await this.interrupt();
  }

  /** Lets the parallel steps finish, and then requeues the job. Rejects only after an abort. */
  async interrupt(): Promise<never> {
    this.#interrupts++;
    // A loop may be over, so it has only a limited time to reach a save.
    await this.#waitWhile(() => this.#loops.size > 0 && !this.#ending && !this.#isAborted);
    do {
      while (!this.#isIdle() && !this.#isAborted) await this.#changed();
      // The error of a step that has just failed must reach the handler before the requeue.
      await nextTurn();
    } while (!this.#isIdle() && !this.#isAborted);
    this.#interrupts--;
    this.#wake();
    if (this.#isAborted) throw this.#host.signal.reason;
    // A failure stands, but the job must not complete without this step.
    if (this.#ending !== 'threw' && !this.#isOver) {
      this.#isRequeued = true;
      this.end();
      this.#host.requeue?.();
    }
    return forever();
  }

  /**
   * Rejects new steps while it waits for the running ones. After `killAfterMs`, gives up on them,
   * and returns the error with which it has aborted the attempt.
   */
  async settle(ending: Ending): Promise<Aborted | undefined> {
    const isBusy = () => !this.#isIdle() || this.#interrupts > 0;
    if (!isBusy() || this.#isOver) return undefined;
    this.#ending = ending;
    this.#wake();
    await this.#waitWhile(isBusy);
    this.#ending = undefined;
    if (this.#isIdle()) return undefined;
    this.end();
    if (this.#isAborted) return undefined;
    const reason = new Aborted(
      'timeout',
      `a step was still running ${this.#killAfterMs} ms after its handler had ended, and is not ` +
        'saved: await every step, for example with Promise.allSettled(), or raise `killAfter`',
    );
    this.#host.abort(reason);
    return reason;
  }

  end(): void {
    this.#isOver = true;
    clearTimeout(this.#killTimer);
    this.#storing.abort(this.#isAborted ? this.#host.signal.reason : ended());
  }

  #isIdle(): boolean {
    return this.#active === 0;
  }

  #frame(): Frame {
    const frame = frames.getStore();
    return frame?.scope === this ? frame : this.#handler;
  }

  #onAbort(): void {
    this.#isAborted = true;
    this.#wake();
    if (this.#isOver) return;
    const reason = this.#host.signal.reason as Aborted;
    const stop = () => this.#storing.abort(reason);
    // The cluster accepts no save from an attempt that it has withdrawn.
    if (reason.why === 'cancelled' || reason.why === 'lost') stop();
    else this.#killTimer = setTimeout(stop, this.#killAfterMs).unref();
  }

  /** Waits for at most `killAfterMs`. */
  async #waitWhile(holds: () => boolean): Promise<void> {
    const wait = { isLate: false };
    const timer = setTimeout(() => {
      wait.isLate = true;
      this.#wake();
    }, this.#killAfterMs);
    while (holds() && !wait.isLate) {
      await this.#changed();
      // The caller of the step that has settled may be about to call its next step.
      await nextTurn();
    }
    clearTimeout(timer);
  }

  #changed(): Promise<void> {
    return new Promise((resolve) => this.#waiters.add(resolve));
  }

  #wake(): void {
    for (const resolve of this.#waiters) resolve();
    this.#waiters.clear();
  }
}
