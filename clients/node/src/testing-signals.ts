// The waits and signals of one job in the test queue, with the rules of the cluster.

import type { JobStatus, SignalReceipt } from './backend.js';
import { Final, RaftqError } from './errors.js';
import { type Signal, type WaitRequest, nameReused } from './waits.js';

// The cluster's limits for one job.
const WAITS_MAX = 1000;
const EARLY_SIGNALS_MAX = 100;
const JOB_SIGNAL_BYTES_MAX = 1 << 20;

type Wait = Signal & { deadlineMs: number };

export class MemorySignals {
  readonly #waits = new Map<string, Wait>();
  readonly #values = new Map<string, string>();
  #open: Wait | undefined;
  /** The wait that has timed out, if nothing was saved or awaited after it. */
  #lastTimeout: string | undefined;

  /** The wait that has sealed the latest attempt. */
  get open(): Readonly<Wait> | undefined {
    return this.#open;
  }

  /** When a suspended job is due. */
  get wakeMs(): number {
    return this.#open && !this.#values.has(this.#open.name) ? this.#open.deadlineMs : 0;
  }

  waits(): Signal[] {
    return [...this.#waits.values()];
  }

  startAttempt(): void {
    this.#open = undefined;
  }

  /** After progress, a retry replays the timeout. */
  keepLastTimeout(): void {
    this.#lastTimeout = undefined;
  }

  /** Prepares a manual retry, which would otherwise fail on the same timeout. */
  reopenLastTimeout(): void {
    if (this.#lastTimeout !== undefined) this.#waits.delete(this.#lastTimeout);
    this.#open = this.#lastTimeout = undefined;
  }

  /** Starts or continues a wait that has no outcome yet. */
  wait({ name, timeoutMs, sleep }: WaitRequest, nowMs: number): Signal {
    const [started, value] = [this.#waits.get(name), this.#values.get(name)];
    if (started && started.sleep !== sleep) throw nameReused(name);
    if (!started && this.#waits.size >= WAITS_MAX) {
      throw new Final(
        `cannot wait for ${JSON.stringify(name)}, because a job may have at most ${WAITS_MAX} ` +
          'waits and sleeps: continue in a new job',
      );
    }
    const deadlineMs = started?.deadlineMs ?? nowMs + timeoutMs;
    const wait: Wait = { name, state: 'open', sleep, value, deadlineMs };
    if (value !== undefined) wait.state = 'received';
    else if (deadlineMs <= nowMs) wait.state = 'timed_out';
    else this.#open = wait;
    this.#lastTimeout = wait.state === 'timed_out' && !sleep ? name : undefined;
    this.#waits.set(name, wait);
    return wait;
  }

  send(name: string, value: string, status: JobStatus, nowMs: number): SignalReceipt {
    const [first, what] = [this.#values.get(name), `signal ${JSON.stringify(name)}`];
    if (first === value) return { status, duplicate: true };
    if (first !== undefined) {
      const message = `${what} was already sent with another value, and the first one counts`;
      throw new RaftqError('ALREADY_EXISTS', message);
    }
    const reason = this.#rejection(name, value, status, nowMs);
    if (reason) throw new RaftqError('FAILED_PRECONDITION', `${what} was not accepted: ${reason}`);
    this.#values.set(name, value);
    return { status, duplicate: false };
  }

  #rejection(name: string, value: string, status: JobStatus, nowMs: number): string | undefined {
    const wait = this.#waits.get(name);
    if (status === 'completed' || status === 'cancelled') return `the job is ${status}`;
    if (wait && wait.deadlineMs <= nowMs) return 'its wait has timed out';
    const early = [...this.#values.keys()].filter((each) => !this.#waits.has(each));
    if (!wait && early.length >= EARLY_SIGNALS_MAX) {
      return `the job has ${EARLY_SIGNALS_MAX} unread signals; send it once the job waits`;
    }
    const values = [...this.#values.values(), value];
    if (values.reduce((sum, each) => sum + Buffer.byteLength(each), 0) > JOB_SIGNAL_BYTES_MAX) {
      return `a job may have ${JOB_SIGNAL_BYTES_MAX} bytes of signals; send less data`;
    }
    return undefined;
  }
}
