// Decides whether the saves of an attempt's overlapping steps are sent one at a time or together.
//
// One at a time, their order is known. Together, they need one round trip and a read of their
// order. That read returns every saved value, so a read for each few steps has a quadratic cost.
// Once the list is long, saves therefore gather behind the one in flight, and go together only if
// the read is quicker than the round trips that it replaces.

import { realNow, sleep } from './clock.js';

/** Until an attempt has saved this much, a read is cheap, and no save waits. */
const SHORT_LIST_BYTES = 32 << 10;

/** No read is assumed to be faster, because it also costs the node and the network. */
const READ_BYTES_PER_MS = 8 << 10;

/** The size of a step in the response to a read, excluding its name and value. */
const ENTRY_BYTES = 128;

/** A save that takes this long may be waiting for room, and no longer delays the others. */
const STALL_MS = 500;

export class SavePacer {
  /** Bounded by the running steps. */
  readonly #held: (() => void)[] = [];
  #started = 0;
  #finished = 0;
  /** The size of the saved steps, in the response to a read. */
  #listBytes = 0;
  #quickestSaveMs = Infinity;
  #lastReadMs = 0;
  #isWatching = false;
  #isStalled = false;

  /** Whether the save of a step that overlaps others must wait for a `release`. */
  get isPacing(): boolean {
    return this.#listBytes > SHORT_LIST_BYTES && !this.#isStalled;
  }

  async save<T>(bytes: number, isHeld: boolean, send: () => Promise<T>): Promise<T> {
    if (isHeld) await this.#hold();
    else this.#started++;
    const began = realNow();
    try {
      const result = await send();
      this.#quickestSaveMs = Math.min(this.#quickestSaveMs, realNow() - began);
      this.#listBytes += ENTRY_BYTES + bytes;
      return result;
    } finally {
      if (++this.#finished === this.#started) this.#isStalled = false;
    }
  }

  /** Measures a read of the order. */
  async read<T>(request: () => Promise<T>): Promise<T> {
    const began = realNow();
    const response = await request();
    this.#lastReadMs = realNow() - began;
    return response;
  }

  /** Starts the next save or all of them, unless one is in flight. */
  release(): void {
    if (this.#finished < this.#started) return;
    const count = this.#held.length;
    const readMs = Math.max(this.#listBytes / READ_BYTES_PER_MS, this.#lastReadMs);
    this.#start(readMs < (count - 1) * this.#quickestSaveMs ? count : 1);
  }

  #start(count: number): void {
    for (const resolve of this.#held.splice(0, count)) {
      this.#started++;
      resolve();
    }
  }

  #hold(): Promise<void> {
    return new Promise((resolve) => {
      this.#held.push(resolve);
      if (!this.#isWatching) void this.#watch();
    });
  }

  async #watch(): Promise<void> {
    this.#isWatching = true;
    while (this.#held.length > 0) {
      const started = this.#started;
      await sleep(STALL_MS, { ref: false });
      // Without a save in flight, a slow read is the cause, and must not lead to the next one.
      this.release();
      if (started < this.#started || this.#held.length === 0) continue;
      this.#isStalled = true;
      this.#start(this.#held.length);
    }
    this.#isWatching = false;
  }
}
