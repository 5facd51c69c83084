// Merges a worker's concurrent saves of steps and cursors into few requests.
//
// A merged request is only a shortcut, and gets one try. Whatever it has not saved is sent alone,
// which is safe to repeat, and which handles every error and outage for that save only.

import { AsyncResource } from 'node:async_hooks';

import { nextTick, realNow } from '../clock.js';
import type { Positions, Transport } from '../cluster/transport.js';
import type { Position } from '../step-order.js';

const IN_FLIGHT_MAX = 2;

/** A node reports no positions for more saves, because a proxy limits the size of headers. */
const BATCH_SAVES_MAX = 500;

/** A merged request stays below the default body limit of nginx. */
const BATCH_BYTES_MAX = 512 << 10;

// After a failed request, merging pauses. The pause doubles from the first to the second value, so
// it is short after a change of leader, and long with a proxy that lacks the route.
const PAUSE_MS = 250;
const PAUSE_MS_MAX = 60_000;

/** Confirms a save. */
interface Result {
  position: Position;
}

interface Entry {
  item: object;
  /** Without a result, the item is not known to be saved. */
  settle(result?: Result): void;
}

export class SaveMerger {
  readonly #transport: Transport;
  /** Bounded by the running steps and cursors. */
  readonly #queue = new Set<Entry>();
  /** A merged request belongs to no attempt, so it must not run in the context of one. */
  readonly #flushInWorker = AsyncResource.bind(() => this.#flush());
  /** The number of unsettled saves, including those that are sent alone. */
  #pending = 0;
  #inFlight = 0;
  #pauseMs = PAUSE_MS;
  #pausedUntil = 0;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Saves an item of `jobs:save-checkpoints`, or else calls `saveAlone`. */
  async save(item: object, signal: AbortSignal, saveAlone: () => Promise<Result>): Promise<Result> {
    signal.throwIfAborted();
    this.#pending++;
    try {
      const result = await this.#enqueue(item, signal);
      signal.throwIfAborted();
      return result ?? (await saveAlone());
    } finally {
      this.#pending--;
    }
  }

  #enqueue(item: object, signal: AbortSignal): Promise<Result | undefined> {
    return new Promise((resolve) => {
      const abort = () => entry.settle();
      const entry: Entry = {
        item,
        settle: (result) => {
          this.#queue.delete(entry);
          signal.removeEventListener('abort', abort);
          resolve(result);
        },
      };
      signal.addEventListener('abort', abort);
      // The tick follows the promise callbacks, in which other handlers reach their saves.
      if (this.#queue.add(entry).size === 1) nextTick(this.#flushInWorker);
    });
  }

  #flush(): void {
    if (this.#pending === 1 || realNow() < this.#pausedUntil) {
      for (const entry of this.#queue) entry.settle();
    }
    while (this.#queue.size > 0 && this.#inFlight < IN_FLIGHT_MAX) void this.#sendBatch();
  }

  async #sendBatch(): Promise<void> {
    const [batch, items]: [Entry[], string[]] = [[], []];
    let bytes = 0;
    for (const entry of this.#queue) {
      const json = JSON.stringify(entry.item);
      bytes += Buffer.byteLength(json);
      if (batch.length === BATCH_SAVES_MAX || (batch.length > 0 && bytes > BATCH_BYTES_MAX)) break;
      this.#queue.delete(entry);
      batch.push(entry);
      items.push(json);
    }
    this.#inFlight++;
    const saved = await this.#request(items);
    this.#inFlight--;
    batch.forEach((entry, index) => entry.settle(saved[index]));
    this.#flush();
  }

  /** Returns the result of each item that is known to be saved. Never rejects. */
  async #request(items: string[]): Promise<(Result | undefined)[]> {
    type Results = Positions & { results: { refusal?: unknown }[] };
    const body = Buffer.from(`{"checkpoints":[${items.join()}]}`);
    const options =
      { body, isUrgent: true, isFrequent: true, isSingleTry: true, wantsPosition: true };
    try {
      const { results, positions } =
        await this.#transport.request<Results>('POST', 'jobs:save-checkpoints', options);
      const saved = results.map(({ refusal }, index) => (
        refusal === undefined ? { position: positions?.[index] } : undefined
      ));
      this.#pauseMs = PAUSE_MS;
      return saved;
    } catch {
      this.#pausedUntil = realNow() + this.#pauseMs;
      this.#pauseMs = Math.min(this.#pauseMs * 2, PAUSE_MS_MAX);
      return [];
    }
  }
}
