// Keeps an attempt's steps inside the attempt: decides when one may start, and waits for them.
//
// A wait begins only when no step is running, and no step starts until the queue has responded.

import { AsyncLocalStorage } from 'node:async_hooks';
import { setMaxListeners } from 'node:events';

import { nextTurn } from './clock.js';
import { unwrap } from './error-text.js';
import { Aborted, Suspended } from './errors.js';
import type { LazyAbort } from './lazy-abort.js';

/** What the steps need from the worker or the test queue. */
export interface StepHost {
  aborter: LazyAbort;
  /** Delivers a pending abort without waiting for the event loop. */
  poll(): void;
  /** Aborts the attempt. The handler's outcome stands. */
  abort(reason: Aborted): void;
  /** Called when the first step starts, and when the last running one ends. */
  noteSteps?(isRunning: boolean): void;
}

/** How a handler has ended. */
export type Ending = 'returned' | 'threw';

type CallKind = 'step' | 'wait' | 'cursor';

/** A call of a step's function. */
interface Frame {
  scope: StepScope;
  isRunning: boolean;
  /** Shared by a step and its nested steps, which all fail if one of them seals the attempt. */
  nest: { rejection?: Error };
}

/** A job has at most this many steps and waits, so a handler that calls more is in a loop. */
const SUSPENSIONS_MAX = 2000;

/** After `killAfter`, a slow cleanup may still call a step or two, but a retry loop calls more. */
const LATE_CALLS_MAX = 2;

const frames = new AsyncLocalStorage<Frame>();

const ended = () => new Error('the attempt has ended: await every step and save');

export class StepScope {
  /** The errors of steps that outlasted a failed handler, which cannot receive them. */
  readonly lateErrors: unknown[] = [];
  readonly #host: StepHost;
  readonly #killAfterMs: number;
  readonly #storing = new AbortController();
  /** The number of steps, saves and waits that have been called, and have not settled. */
  #active = 0;
  /** The number of those that have settled. */
  #settled = 0;
  /** The active waits that have yet to begin, oldest first. */
  readonly #queuedWaits: object[] = [];
  #isRequestingWait = false;
  /** The number of steps that have started, and have neither failed nor returned. */
  #running = 0;
  /** Calls that wait for a change of the fields. */
  readonly #waiters = new Set<() => void>();
  /** Set while the attempt waits for the steps that its handler has left behind. */
  #ending: Ending | undefined;
  #isOver = false;
  /** Aborts the attempt for a shutdown. It is set once the grace period has ended. */
  #interrupt: (() => void) | undefined;
  /** The shutdown has kept a step from starting, so the handler's outcome does not count. */
  #hasHeldStep = false;
  /** How the handler had ended before any abort, if only its steps have delayed the outcome. */
  #endedInTime: Ending | undefined;
  /** When the wait for those steps ends, on the clock of `performance.now()`. */
  #waitEndMs = 0;
  #suspension: Suspended | undefined;
  #rejection: Error | undefined;
  #suspensionsThrown = 0;
  /** When the first suspension was thrown, on the clock of `performance.now()`. */
  #unwindingSince = Infinity;
  #lateCalls = 0;
  readonly #abandon: (reason: Error) => void;

  /** `abandon` ends a sealed attempt without its handler. */
  constructor(host: StepHost, killAfterMs: number, abandon: (reason: Error) => void) {
    this.#abandon = abandon;
    this.#host = host;
    this.#killAfterMs = killAfterMs;
    // Parallel steps each add a listener.
    setMaxListeners(0, this.#storing.signal);
    const forward = () => this.#close(host.aborter.signal.reason);
    if (host.aborter.isAborted) forward();
    else host.aborter.signal.addEventListener('abort', forward);
  }

  /** Aborts once nothing can be read or saved any more. */
  get signal(): AbortSignal {
    return this.#storing.signal;
  }

  /** Set once the attempt is sealed: a wait is open, and any end of the attempt stands for it. */
  get suspension(): Suspended | undefined {
    return this.#suspension;
  }

  /** Why the job must not go on, as after a wait that could not be made. It seals the attempt. */
  get rejection(): Error | undefined {
    return this.#rejection;
  }

  /** Whether a call has rejected because a wait is open. */
  get hasThrownSuspension(): boolean {
    return this.#suspension !== undefined && this.#suspensionsThrown > 0;
  }

  /** Whether the handler of a sealed attempt has received its suspension, or has ended. */
  get isUnwinding(): boolean {
    if (!this.#suspension) return false;
    return this.#suspensionsThrown > 0 || this.#ending !== undefined;
  }

  get runningSteps(): number {
    return this.#running;
  }

  /** Identifies the running step to which the caller belongs. */
  currentStep(): object | undefined {
    const frame = frames.getStore();
    return frame?.scope === this && frame.isRunning ? frame : undefined;
  }

  isInStep(): boolean {
    return this.currentStep() !== undefined;
  }

  /** A running step may still use nested steps and cursors, or it could not finish. */
  isSealedForCaller(): boolean {
    return (this.#rejection ?? this.#suspension) !== undefined && !this.isInStep();
  }

  seal(suspension: Suspended): void {
    this.#suspension = suspension;
  }

  /** Seals the attempt with an error, unless it was aborted or has ended. Returns the error. */
  reject(error: Error): Error {
    if (this.signal.aborted) return error;
    this.#rejection ??= error;
    this.#nest().rejection = error;
    return error;
  }

  /** Unwinds a sealed attempt once its running steps have ended, so no cleanup overlaps them. */
  async suspend(call: CallKind): Promise<never> {
    const isLate = performance.now() - this.#unwindingSince > this.#killAfterMs;
    const earlierCalls = this.#lateCalls;
    while (this.#active > 0 && !this.signal.aborted) await this.#changed();
    // A loop that catches everything must not starve the event loop.
    await nextTurn();
    if (!this.#rejection) this.#unwindingSince = Math.min(this.#unwindingSince, performance.now());
    const isEndless = ++this.#suspensionsThrown > SUSPENSIONS_MAX;
    // Parallel calls count as one, because none of them follows another's suspension.
    const counts = isLate && call !== 'cursor' && earlierCalls === this.#lateCalls;
    if (isEndless || (counts && this.#lateCalls++ === LATE_CALLS_MAX)) {
      this.#abandon(new Error('a loop keeps catching `Suspended`, and is abandoned: rethrow it'));
    }
    // Until then, an abandoned handler can still reach its `finally` blocks.
    if (isEndless) await new Promise(() => undefined);
    this.#host.aborter.throwIfAborted();
    throw (this.#rejection ?? this.#suspension) as Error;
  }

  /** Returns whether an outcome counts despite a timeout or shutdown, because it came first. */
  isInTime(ending: Ending): boolean {
    const { why } = (this.#host.aborter.signal.reason ?? {}) as Partial<Aborted>;
    if (this.#hasHeldStep || why === 'cancelled' || why === 'lost') return false;
    return this.#endedInTime === ending;
  }

  /** Throws if the attempt was aborted or has ended. */
  checkRunning(): void {
    this.#host.poll();
    this.#host.aborter.throwIfAborted();
    this.signal.throwIfAborted();
  }

  /** Throws if the handler has ended, unless the caller is a step that is still running. */
  checkOpen(): void {
    if (!this.#ending || this.isInStep()) return;
    this.checkRunning();
    throw ended();
  }

  /** Stops a parallel branch once the handler has failed. */
  checkMayContinue(): void {
    if (this.#ending === 'threw') this.checkOpen();
  }

  /** Throws if a step that has been delayed must no longer start. */
  checkMayStart(): void {
    this.checkRunning();
    if (this.isSealedForCaller()) throw (this.#rejection ?? this.#suspension) as Error;
    this.checkMayContinue();
  }

  /**
   * Makes the attempt wait for `action`. The returned promise's rejection stays unhandled. A
   * suspension is thrown only once nothing else is running.
   */
  async track<T>(call: CallKind, action: () => Promise<T>): Promise<T> {
    this.#active++;
    try {
      return await action();
    } catch (error) {
      this.#host.aborter.noteFailedCall();
      const isLate = this.#ending === 'threw' && !this.isInStep();
      // An abort may have caused the error.
      if (isLate && !this.signal.aborted) this.lateErrors.push(unwrap(error));
      if (!(error instanceof Suspended && this.isSealedForCaller())) throw error;
    } finally {
      this.#settled++;
      if (--this.#active === this.#queuedWaits.length) this.#wake();
    }
    return this.suspend(call);
  }

  /**
   * Calls `request` for a tracked wait, once nothing else is running, and no branch has made a
   * further call within a `turn`. If the handler ends first, the wait never begins.
   */
  async beginWait<T>(turn: () => Promise<void>, request: () => Promise<T>): Promise<T> {
    const [queue, own] = [this.#queuedWaits, {}];
    const isBusy = () => queue[0] !== own || this.#active > queue.length;
    if (queue.push(own) === this.#active) this.#wake();
    try {
      for (let settled = -1; settled !== this.#settled || isBusy();) {
        while (isBusy() && !this.#ending && !this.signal.aborted) await this.#changed();
        settled = this.#settled;
        await turn();
        this.checkRunning();
        // A wait that is queued behind an open one is a misuse, which `request` reports.
        if (this.#suspension) break;
        if (this.#ending) throw new Suspended('the handler has ended before its wait began');
      }
    } finally {
      queue.splice(queue.indexOf(own), 1);
    }
    this.#isRequestingWait = true;
    try {
      return await request();
    } finally {
      this.#isRequestingWait = false;
      this.#wake();
    }
  }

  /** Returns a promise if a new step must first learn whether a wait seals the attempt. */
  afterWaitRequest(): Promise<void> | undefined {
    if (!this.#isRequestingWait && !this.#suspension) return undefined;
    return (async () => {
      while (this.#isRequestingWait) await this.#changed();
      this.checkMayStart();
    })();
  }

  /** Runs a step and saves it. After the grace period, only a nested step starts. */
  async runStep<T>(work: () => Promise<T>, save: (value: T) => Promise<void>): Promise<T> {
    // An earlier step may have blocked the event loop.
    this.checkRunning();
    if (this.#interrupt && !this.isInStep()) {
      this.#hasHeldStep = true;
      this.#interruptUnlessInStep();
      // An earlier rejection would run the handler's cleanup while its other steps still run.
      while (!this.signal.aborted) await this.#changed();
      this.checkRunning();
    }
    const nest = this.#nest();
    if (nest.rejection) throw nest.rejection;
    const frame = { scope: this, isRunning: true, nest };
    if (this.#running++ === 0) this.#host.noteSteps?.(true);
    try {
      const value = await frames.run(frame, work);
      frame.isRunning = false;
      // A retry would replay the saved step, and so skip its wait.
      if (frame.nest.rejection) throw frame.nest.rejection;
      await save(value);
      return value;
    } finally {
      frame.isRunning = false;
      if (--this.#running === 0) this.#host.noteSteps?.(false);
      // A handler that has not ended continues, because a commit may follow the step.
      if (this.#ending && this.#hasHeldStep) this.#interruptUnlessInStep();
    }
  }

  /**
   * Ends the grace period. If a step is running, `interrupt` is called only once nothing can follow
   * but another step. The worker limits that wait.
   */
  stop(interrupt: () => void): void {
    this.#interrupt = interrupt;
    if (!this.#ending) this.#interruptUnlessInStep();
  }

  /**
   * Rejects new steps while it waits for the running ones. After `killAfterMs`, gives up on them,
   * and returns the error with which it has aborted the attempt. Inside hooks, an abort ends the
   * wait, because the remaining time is for their cleanup.
   */
  async settle(ending: Ending, isInHooks: boolean): Promise<Aborted | undefined> {
    const isBusy = () => this.#active > 0 && !(isInHooks && this.signal.aborted);
    if (!isBusy() || this.#isOver) return undefined;
    this.#host.poll();
    if (!this.#endedInTime) this.#waitEndMs = performance.now() + this.#killAfterMs;
    if (!this.signal.aborted) this.#endedInTime = ending;
    this.#ending = ending;
    this.#wake();
    if (this.#hasHeldStep) this.#interruptUnlessInStep();
    await this.#waitWhile(isBusy);
    this.#ending = undefined;
    // An abort can still cut the hooks short.
    if (isInHooks && !this.signal.aborted) this.#endedInTime = undefined;
    if (!isBusy() || this.signal.aborted) return undefined;
    this.end();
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
    this.#close(ended());
  }

  #nest(): Frame['nest'] {
    return this.isInStep() ? (frames.getStore() as Frame).nest : {};
  }

  #close(reason: unknown): void {
    this.#storing.abort(reason);
    this.#wake();
  }

  #interruptUnlessInStep(): void {
    if (this.#running === 0 && !this.signal.aborted) this.#interrupt?.();
  }

  async #waitWhile(holds: () => boolean): Promise<void> {
    const wait = { isLate: false };
    const timer = setTimeout(() => {
      wait.isLate = true;
      this.#wake();
    }, Math.max(this.#waitEndMs - performance.now(), 0));
    while (holds() && !wait.isLate) {
      // The host's own deadline follows an abort, and the process may exit then.
      if (this.signal.aborted) timer.unref();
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
