// Merges concurrent submits of single jobs into few requests.
//
// A submit is sent at once if a request slot is free, so merging adds no delay. Each submit keeps
// its own outcome and its own timeout. Requests can overtake each other, so a submit is held back
// while another request has a job of its group or unique key.

import type { Accepted } from '../backend.js';
import { pauseRequest } from '../clock.js';
import { RaftqError } from '../errors.js';
import { TIMER_MS_MAX } from '../options.js';
import { PAUSE_MS_MAX, type Transport, isTemporary } from './transport.js';

const IN_FLIGHT_MAX = 4;

// A merged request stays below the default body limit of nginx.
const BATCH_JOBS_MAX = 1000;
const BATCH_BYTES_MAX = 512 << 10;

/**
 * Submits share a request only if their timeouts end within this time of each other. Held submits
 * are exempt: a key has one request at a time, which must carry all that arrived during the last.
 */
const DEADLINE_SPREAD_MS = 100;

/** A process that ends after a few bursts must not wait for a direct connection to open. */
const MERGED_BEFORE_DIRECT = 16;

const QUEUED_BYTES_MAX = 1 << 30;

/** The memory of a waiting submit, apart from its job. */
const SUBMIT_BYTES = 4096;

/** With less time left, a request would only turn a certain failure into an unknown outcome. */
const SEND_MS_MIN = 20;

/** The pause before rejected jobs are sent again. It doubles while the cluster is full. */
const RETRY_MS = 100;

interface Entry {
  id: string;
  json: string;
  keys: string[];
  bytes: number;
  deadline: number;
  wasHeld?: true;
  /** The latest rejection. If any try may have taken effect, its `unknown` is set. */
  error?: RaftqError;
  resolve(accepted: Accepted): void;
  reject(error: unknown): void;
}

type Result = Accepted | { code: string; error: string; unknown?: boolean };

/** Each submit needs its own error, because the error lists the submit's jobs. */
function record(entry: Entry, code: string, message: string, unknown = false): RaftqError {
  entry.error = new RaftqError(code, message, { unknown: unknown || entry.error?.unknown });
  return entry.error;
}

function lacksRoom({ error }: Entry): boolean {
  return error?.code === 'RESOURCE_EXHAUSTED';
}

export class SubmitQueue {
  readonly #transport: Transport;
  /** In order of their deadlines. */
  #queue: Entry[] = [];
  /** Entries that wait for a request with one of their keys. They are older than `#queue`. */
  #held: Entry[] = [];
  readonly #heldKeys = new Set<string>();
  readonly #keysInFlight = new Set<string>();
  #queuedBytes = 0;
  #inFlight = 0;
  /** A process that submits only once has no use for a direct connection. */
  #hasSubmitted = false;
  #mergedRequests = 0;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** `json` is the job as a batch line, with its id. */
  submit(id: string, json: string, keys: string[]): Promise<Accepted> {
    return new Promise((resolve, reject) => {
      const bytes = Buffer.byteLength(json);
      if (this.#queuedBytes + bytes + SUBMIT_BYTES > QUEUED_BYTES_MAX) {
        const message = `${this.#queue.length + this.#held.length} submits of this process are ` +
          'waiting, so the job was not sent: await some submits before you start more';
        throw new RaftqError('RESOURCE_EXHAUSTED', message);
      }
      this.#queuedBytes += bytes + SUBMIT_BYTES;
      const deadline = performance.now() + this.#transport.requestMs;
      this.#queue.push({ id, json, keys, bytes, deadline, resolve, reject });
      // Not a timer, which an application's tests may have replaced.
      if (this.#queue.length === 1) void Promise.resolve().then(() => this.#flush());
    });
  }

  #flush(): void {
    while (this.#inFlight < IN_FLIGHT_MAX) {
      const batch = this.#takeBatch();
      if (batch.length === 0) return;
      const keys = batch.flatMap((entry) => entry.keys);
      for (const key of keys) this.#keysInFlight.add(key);
      this.#inFlight++;
      void this.#deliver(batch).catch((error: unknown) => {
        for (const entry of batch) entry.reject(error);
      }).then(() => {
        this.#inFlight--;
        this.#release(keys);
        this.#flush();
      });
    }
  }

  /** Removes the jobs for one request from the queue, and holds back those that must wait. */
  #takeBatch(): Entry[] {
    const batch: Entry[] = [];
    let [bytes, taken] = [0, 0];
    for (const entry of this.#queue) {
      if (entry.keys.some((key) => this.#keysInFlight.has(key) || this.#heldKeys.has(key))) {
        entry.wasHeld = true;
        this.#held.push(entry);
        for (const key of entry.keys) this.#heldKeys.add(key);
      } else {
        bytes += entry.bytes;
        const isFull = batch.length === BATCH_JOBS_MAX || bytes > BATCH_BYTES_MAX;
        const isLater = entry.deadline > (batch[0] ?? entry).deadline + DEADLINE_SPREAD_MS;
        if (batch[0] && (isFull || (isLater && !entry.wasHeld))) break;
        batch.push(entry);
        this.#queuedBytes -= entry.bytes + SUBMIT_BYTES;
      }
      taken++;
    }
    this.#queue.splice(0, taken);
    return batch;
  }

  #release(keys: string[]): void {
    for (const key of keys) this.#keysInFlight.delete(key);
    if (!keys.some((key) => this.#heldKeys.has(key))) return;
    this.#queue = this.#held.concat(this.#queue);
    this.#held = [];
    this.#heldKeys.clear();
  }

  /** Settles every entry. */
  async #deliver(entries: Entry[], pauseMs = RETRY_MS): Promise<void> {
    const transport = this.#transport;
    const { requestMs } = transport;
    const now = performance.now();
    const batch = entries.filter((entry) => {
      if (entry.deadline - now >= Math.min(SEND_MS_MIN, requestMs / 10)) return true;
      // Room may have appeared during the pause, and the transport gives this last try its time.
      if (lacksRoom(entry) && transport.fullDuring(entry.deadline)) return true;
      const message = transport.notSentMessage('submit', requestMs, entry.deadline);
      entry.reject(entry.error ?? record(entry, 'RESOURCE_EXHAUSTED', message));
      return false;
    });
    const last = batch.at(-1);
    if (!last) return;
    // The request continues for the later submits, so it may still store an expired one.
    const expire = (entry: Entry) => {
      const message = `no response within ${requestMs} ms; the request may still take effect`;
      entry.reject(record(entry, 'UNAVAILABLE', message, true));
    };
    const leastMs = transport.fullDuring(last.deadline)?.tryMs ?? 0;
    const leftMs = ({ deadline }: Entry) => Math.max(deadline - now, leastMs);
    const timers = batch
      .filter((entry) => entry.deadline < last.deadline - DEADLINE_SPREAD_MS)
      .map((entry) => setTimeout(expire, Math.min(leftMs(entry), TIMER_MS_MAX), entry));
    let results: Result[];
    try {
      results = await this.#request(batch, last.deadline - now).finally(() => {
        for (const timer of timers) clearTimeout(timer);
      });
    } catch (error) {
      if (!(error instanceof RaftqError)) throw error;
      const { code, message, unknown } = error;
      for (const entry of batch) record(entry, code, message, unknown);
      if (batch.length === 1 || isTemporary(code) || code === 'UNAUTHENTICATED') {
        for (const entry of batch) entry.reject(entry.error);
        return;
      }
      // One job can cause the rejection of a whole request.
      await this.#deliver(batch.slice(0, batch.length >> 1));
      return this.#deliver(batch.slice(batch.length >> 1));
    }
    const lastAccepted = new Map<string, number>();
    for (const [index, result] of results.entries()) {
      if ('code' in result) continue;
      for (const key of batch[index]?.keys ?? []) lastAccepted.set(key, index);
    }
    const again = batch.filter((entry, index) => {
      const result = results[index] ?? { code: 'INTERNAL', error: 'no result', unknown: true };
      if (!('code' in result)) {
        entry.resolve(result);
        return false;
      }
      const error = record(entry, result.code, result.error, result.unknown);
      // A retry would store this job after a later one, and could replace it.
      const isOvertaken = entry.keys.some((key) => (lastAccepted.get(key) ?? 0) > index);
      if (lacksRoom(entry)) transport.noteFull(error.message, now);
      const hasTime = performance.now() < entry.deadline;
      if (isTemporary(error.code) && !isOvertaken && hasTime) return true;
      entry.reject(error);
      return false;
    });
    const [first] = again;
    if (!first) return;
    await pauseRequest(Math.min(pauseMs, Math.max(first.deadline - performance.now(), RETRY_MS)));
    const nextMs = again.every(lacksRoom) ? Math.min(2 * pauseMs, PAUSE_MS_MAX) : RETRY_MS;
    return this.#deliver(again, nextMs);
  }

  async #request(batch: Entry[], timeoutMs: number): Promise<Result[]> {
    const options = { timeoutMs, isUrgent: true };
    const [first] = batch;
    if (first && batch.length === 1) {
      const request = { body: Buffer.from(first.json), isFrequent: this.#hasSubmitted, ...options };
      this.#hasSubmitted = true;
      return [await this.#transport.request('PUT', `jobs/${first.id}`, request)];
    }
    const body = Buffer.from(`{"jobs":[${batch.map((entry) => entry.json).join()}]}`);
    // An earlier try of this request may have stored a job that the last try has rejected.
    const onUnknown = () => {
      for (const entry of batch) record(entry, 'UNAVAILABLE', 'a response was lost', true);
    };
    const isFrequent = ++this.#mergedRequests > MERGED_BEFORE_DIRECT;
    const request = { body, onUnknown, isFrequent, ...options };
    return (await this.#transport.request<{ jobs: Result[] }>('POST', 'jobs:batch', request)).jobs;
  }
}
