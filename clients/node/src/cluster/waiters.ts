// Waits for many jobs over few connections.
//
// A waiter with its own long poll learns of its result at once. New waiters get one if there is
// room. The others share requests, which a node holds until all of their jobs have finished, and
// which are therefore short.

import { type StoredJob, isFinished } from '../backend.js';
import { RaftqError } from '../errors.js';
import { type JobBody, stored } from './job-format.js';
import { type Transport, isTemporary } from './transport.js';

/** Maximum long polls for single jobs. */
const SINGLES_MAX = 64;

/** Up to this many waiters all keep their own long polls. */
const FEW_WAITERS = SINGLES_MAX / 2;

/** Length of a long poll. A frozen node delays a result by little more than this. */
const SINGLE_MS = 10_000;

/** Length of a new waiter's long poll if there are many waiters. */
const FIRST_MS = 1000;

const SHARED_MS = 200;
const SHARED_REQUESTS_MAX = 4;
const SHARED_JOBS_MAX = 1024;

interface Waiter {
  id: string;
  deadline: number;
  signal: AbortSignal;
  resolve(job: StoredJob | undefined): void;
  reject(error: unknown): void;
}

export interface Waited {
  jobs: JobBody[];
  errors: { id: string; code: string; error: string }[];
}

export class Waiters {
  readonly #transport: Transport;
  readonly #unsettled = new Set<Waiter>();
  #new: Waiter[] = [];
  /** The waiters that need a request, in turn. */
  readonly #queue = new Set<Waiter>();
  readonly #inFlight = { singles: 0, shared: 0 };
  /** A process that waits only once has no use for a direct connection. */
  #hasPolled = false;

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Returns the finished job, or nothing if a read after the timeout finds it unfinished. */
  async wait(id: string, timeoutMs: number, signal: AbortSignal): Promise<StoredJob | undefined> {
    signal.throwIfAborted();
    return new Promise((resolve, reject) => {
      const settling = <T>(settle: (value: T) => void) => (value: T) => {
        this.#unsettled.delete(waiter);
        this.#queue.delete(waiter);
        signal.removeEventListener('abort', abort);
        settle(value);
      };
      const deadline = performance.now() + timeoutMs;
      const waiter: Waiter =
        { id, deadline, signal, resolve: settling(resolve), reject: settling(reject) };
      const abort = () => waiter.reject(signal.reason);
      signal.addEventListener('abort', abort);
      this.#unsettled.add(waiter);
      if (this.#new.push(waiter) === 1) void Promise.resolve().then(() => this.#admit());
    });
  }

  #admit(): void {
    const arrived = this.#new.filter((waiter) => this.#unsettled.has(waiter));
    this.#new = [];
    const hasRoom = this.#inFlight.singles + arrived.length <= SINGLES_MAX;
    for (const waiter of arrived) {
      if (!hasRoom || this.#unsettled.size <= FEW_WAITERS) this.#queue.add(waiter);
      else void this.#poll('singles', [waiter], FIRST_MS);
    }
    this.#dispatch();
  }

  #dispatch(): void {
    while (this.#queue.size > 0) {
      if (this.#unsettled.size <= FEW_WAITERS) void this.#poll('singles', this.#take(1), SINGLE_MS);
      else if (this.#inFlight.shared >= SHARED_REQUESTS_MAX) return;
      else void this.#poll('shared', this.#take(SHARED_JOBS_MAX), SHARED_MS);
    }
  }

  #take(count: number): Waiter[] {
    const taken: Waiter[] = [];
    for (const waiter of this.#queue) {
      this.#queue.delete(waiter);
      if (taken.push(waiter) === count) break;
    }
    return taken;
  }

  async #poll(kind: 'singles' | 'shared', waiters: Waiter[], waitMsMax: number): Promise<void> {
    const leftMs = Math.max(...waiters.map((waiter) => waiter.deadline)) - performance.now();
    // If callers abort every long poll, a plain read shows whether the node still responds.
    const isCheck = kind === 'singles' && this.#transport.isInDoubt;
    const waitMs = isCheck ? 0 : Math.ceil(Math.max(0, Math.min(leftMs, waitMsMax)));
    this.#inFlight[kind]++;
    try {
      const outcomes = await this.#request(waiters, waitMs);
      for (const waiter of waiters.filter((each) => this.#unsettled.has(each))) {
        const outcome = outcomes.get(waiter.id);
        const isLate = performance.now() >= waiter.deadline;
        if (outcome instanceof RaftqError && !isTemporary(outcome.code)) waiter.reject(outcome);
        else if (outcome instanceof RaftqError || !(outcome ?? isLate)) this.#queue.add(waiter);
        else waiter.resolve(outcome);
      }
    } catch (error) {
      // The queued waiters have been waiting during the same outage.
      const isOutage = error instanceof RaftqError && isTemporary(error.code);
      for (const waiter of [...waiters, ...(isOutage ? this.#queue : [])]) waiter.reject(error);
    }
    this.#inFlight[kind]--;
    this.#dispatch();
  }

  /** Returns the finished and the unreadable jobs by id. */
  async #request(waiters: Waiter[], waitMs: number) {
    const outcomes = new Map<string, StoredJob | RaftqError>();
    const [first] = waiters;
    const wait = `${waitMs}ms`;
    if (first && waiters.length === 1) {
      const path = waitMs > 0 ? `jobs/${first.id}?wait=${wait}` : `jobs/${first.id}`;
      const options =
        { waitMs, isMinimal: true, isFrequent: this.#hasPolled, signal: first.signal };
      this.#hasPolled = true;
      const job = await this.#transport.request<JobBody>('GET', path, options);
      return isFinished(job.status) ? outcomes.set(first.id, stored(job)) : outcomes;
    }
    const body = { ids: [...new Set(waiters.map((waiter) => waiter.id))], wait };
    const options = { body, waitMs, isRead: true, isMinimal: true };
    const { jobs, errors } = await this.#transport.request<Waited>('POST', 'jobs:wait', options);
    for (const job of jobs) outcomes.set(job.id, stored(job));
    for (const { id, code, error } of errors) outcomes.set(id, new RaftqError(code, error));
    return outcomes;
  }
}
