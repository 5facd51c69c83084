// The waits and signals of one job in the test queue, with the rules of the cluster.

import type { JobStatus, SignalReceipt } from './backend.js';
import { Final, RaftqError } from './errors.js';
import {
  type Signal, type WaitRequest, checkSameWait, isTimeoutOrFailedCall, signalOf,
} from './waits.js';

// The cluster's limits for one job.
const WAITS_MAX = 1000;
const UNREAD_VALUES_MAX = 1000;
const JOB_SIGNAL_BYTES_MAX = 1 << 20;

type Wait = Signal & {
  /** A manual retry resets the deadline of a call to infinity, until the next request. */
  deadlineMs: number;
  /** The deadline of a call has passed before its child had finished. */
  hasTimedOut?: boolean | undefined;
};

/** Returns how a child has ended, or nothing if it has not. */
type ChildOutcome = (id: string) => Pick<Signal, 'child_status' | 'child_error'> | undefined;

interface Sent {
  signal: string;
  key: string | undefined;
  value: string;
  isRead?: true;
}

export class MemorySignals {
  /** In the order of their last requests. */
  readonly #waits = new Map<string, Wait>();
  readonly #sent: Sent[] = [];
  #open: Wait | undefined;
  /** The last timeout or failed call, if the job has not gone on after it. */
  #lastTimeout: string | undefined;
  readonly #childOutcome: ChildOutcome;

  constructor(childOutcome: ChildOutcome) {
    this.#childOutcome = childOutcome;
  }

  /** The wait that has sealed the latest attempt. */
  get open(): Readonly<Wait> | undefined {
    return this.#open;
  }

  /** When a suspended job is due. */
  get wakeMs(): number {
    const open = this.#open;
    if (!open) return 0;
    const isOver = open.child ? this.#childOutcome(open.child) : this.#unread(signalOf(open));
    return isOver ? 0 : open.deadlineMs;
  }

  /** The last timeout or failed call, if the job has not gone on after it. */
  get lastTimeout(): string | undefined {
    return this.#lastTimeout;
  }

  find(name: string): Readonly<Wait> | undefined {
    return this.#waits.get(name);
  }

  /** Ends a call at its deadline. */
  expire(name: string): void {
    const wait = this.#waits.get(name);
    if (wait) wait.hasTimedOut = true;
  }

  waits(): Signal[] {
    return [...this.#waits.values()];
  }

  startAttempt(): void {
    this.#open = undefined;
  }

  /** Once the job has gone on, or has ended for another reason, a retry replays the timeout. */
  keepLastTimeout(): void {
    this.#lastTimeout = undefined;
  }

  /** Prepares a manual retry, which would otherwise fail on the same timeout or call. */
  reopenForRetry(): void {
    for (const wait of this.waits()) {
      const isUnreadCall = wait.child !== undefined && wait.state === 'open';
      if (isUnreadCall || wait.name === this.#lastTimeout) this.reopen(wait);
    }
    this.#open = this.#lastTimeout = undefined;
  }

  reopen({ name, child }: Signal): void {
    // A call keeps its record, so that its child is not submitted again.
    if (child === undefined) this.#waits.delete(name);
    else this.#waits.set(name, { name, child, state: 'open', sleep: false, deadlineMs: Infinity });
  }

  /** Throws if the job cannot start or continue this wait. */
  check(request: WaitRequest): void {
    const started = this.#waits.get(request.name);
    if (started) checkSameWait(started, request);
    if (started || this.#waits.size < WAITS_MAX) return;
    throw new Final(
      `cannot wait for ${JSON.stringify(request.name)}, because a job may have at most ` +
        `${WAITS_MAX} waits and sleeps: continue in a new job`,
    );
  }

  /** Starts or continues a wait that has no outcome yet. A call also names its `child`. */
  wait(request: WaitRequest, nowMs: number, position: number, child?: string): Signal {
    this.check(request);
    const { name, signal, timeoutMs, sleep } = request;
    const started = this.#waits.get(name);
    const sent = child ? undefined : this.#unread(signalOf(request));
    let ended = child ? this.#childOutcome(child) : undefined;
    // A child that has completed in spite of its cancellation gives the call its result.
    if (started?.hasTimedOut && ended?.child_status !== 'completed') ended = undefined;
    const isStarted = started && started.deadlineMs !== Infinity;
    const deadlineMs = isStarted ? started.deadlineMs : nowMs + timeoutMs;
    const { value, key } = sent ?? {};
    const wait: Wait =
      { name, signal, state: 'open', sleep, value, key, position, deadlineMs, child, ...ended };
    if (sent) [wait.state, sent.isRead] = ['received', true];
    else if (ended) wait.state = 'received';
    else if (deadlineMs <= nowMs) wait.state = 'timed_out';
    else this.#open = wait;
    this.#lastTimeout = isTimeoutOrFailedCall(wait) ? name : undefined;
    this.#waits.delete(name);
    this.#waits.set(name, wait);
    return wait;
  }

  send(sent: Sent, status: JobStatus, nowMs: number): SignalReceipt {
    const { signal, key, value } = sent;
    const what = `signal ${JSON.stringify(signal)}`;
    const first = this.#sent.find((it) => it.signal === signal && it.key === key);
    if (first?.value === value) return { status, duplicate: true };
    const latest = [...this.#waits.values()].findLast((it) => !it.child && signalOf(it) === signal);
    const isAwaited = latest?.state === 'open' && !this.#unread(signal);
    // The value or deadline of a wait without `signal` closes the signal.
    const plain = latest?.signal === undefined ? latest : undefined;
    if (first || (plain && plain.state !== 'timed_out' && !isAwaited)) {
      const message = `${what} was already sent with another value, and the first one counts`;
      throw new RaftqError('ALREADY_EXISTS', message);
    }
    const isLate = plain !== undefined && plain.deadlineMs <= nowMs;
    const reason = this.#rejection(sent, status, isLate, isAwaited);
    if (reason) throw new RaftqError('FAILED_PRECONDITION', `${what} was not accepted: ${reason}`);
    this.#sent.push(sent);
    return { status, duplicate: false };
  }

  #unread(signal: string): Sent | undefined {
    return this.#sent.find((it) => it.signal === signal && !it.isRead);
  }

  #rejection(sent: Sent, status: JobStatus, isLate: boolean, isAwaited: boolean) {
    if (status === 'completed' || status === 'cancelled') return `the job is ${status}`;
    if (isLate) return 'its wait has timed out';
    const all = [...this.#sent, sent];
    if (!isAwaited && all.filter((it) => !it.isRead).length > UNREAD_VALUES_MAX) {
      return `the job has ${UNREAD_VALUES_MAX} unread signals; send it once the job has read some`;
    }
    if (all.reduce((sum, it) => sum + Buffer.byteLength(it.value), 0) > JOB_SIGNAL_BYTES_MAX) {
      return `a job may have ${JOB_SIGNAL_BYTES_MAX} bytes of signals; send less data`;
    }
    return undefined;
  }
}
