// Starts a worker's handlers, and lets the event loop deliver signals after one that blocked it.

import { AsyncLocalStorage } from 'node:async_hooks';

import { nextTurn, realNow } from '../clock.js';

/** No further handler starts if the event loop has not polled for this long. */
const BLOCKED_MS = 10;

export class StartQueue {
  /** Bounded by the worker's slots. */
  readonly #starts: (() => void)[] = [];
  /** Every handler starts in the context of `app.work()`, whichever code has queued it. */
  readonly #inContext = AsyncLocalStorage.snapshot();
  #isScheduled = false;

  add(start: () => void): void {
    this.#starts.push(start);
    if (!this.#isScheduled) this.#schedule(false);
  }

  /** If `isOverdue`, one handler starts even if others keep blocking the event loop. */
  #schedule(isOverdue: boolean): void {
    this.#isScheduled = true;
    // The loop polls between these two levels of immediates.
    void this.#inContext(() => nextTurn().then(() => {
      const beforePoll = realNow();
      let started = 0;
      const startNext = () => {
        const isBlocked = realNow() - beforePoll > BLOCKED_MS;
        if (isBlocked && (started > 0 || !isOverdue)) return;
        started++;
        this.#starts.shift()?.();
      };
      // Each has its own immediate, so that it runs until it waits, and has its own context.
      for (let count = this.#starts.length; count > 0; count--) void nextTurn().then(startNext);
      void nextTurn().then(() => {
        this.#isScheduled = false;
        if (this.#starts.length > 0) this.#schedule(started === 0);
      });
    }));
  }
}
