// Delivers the outcomes and the progress of attempts.

import { setTimeout as sleep } from 'node:timers/promises';

import type { Assignment, Outcome } from '../attempt.js';
import { type Transport, isDenial, isTemporary } from '../cluster/transport.js';
import { RaftqError } from '../errors.js';
import { type Progress, ProgressSender } from './progress.js';

// A request may have 128 reports and 4 MiB. One report, with its escapes, stays below 3 MiB.
const BATCH_REPORTS_MAX = 128;
const BATCH_BYTES_MAX = 1 << 20;

const IN_FLIGHT_MAX = 4;
const RETRY_MS = 200;

/** Minimum time between two warnings about undelivered reports. */
const WARNING_INTERVAL_MS = 60_000;

export type AttemptId = Pick<Assignment, 'id' | 'fence'>;

/** Ends an attempt without using it up. */
export type Requeue = { error: string } & ({ interrupted: true } | { unstarted: true });

type Report = (Outcome | Requeue) & AttemptId & { stderr?: string; progress?: Progress };

interface Pending {
  report: Report;
  bytes: number;
  /** `alone` finds the culprit in a rejected batch. `plain` replaces a rejected report. */
  stage: 'batched' | 'alone' | 'plain';
}

interface Verdict {
  code?: string;
  error?: string;
}

/** Asks for the worker's next jobs in the response to a report. */
export interface Refill {
  request: object;
  receive(jobs: Assignment[]): void;
}

/** What the reporter needs from the worker. */
export interface Owner {
  warn(message: string): void;
  fail(error: RaftqError): void;
  refill(): Refill | undefined;
  /** Returns whether the slots stay busy without the jobs that the next report would bring. */
  hasSpare(): boolean;
  /** The leader has seen reports, and may assign other jobs to their slots. */
  acknowledged(): void;
}

/** A denial lasts until the worker has registered with its new token, or has exited. */
function isRetryable(code: string): boolean {
  return isTemporary(code) || isDenial(code);
}

function isObsolete(code: string): boolean {
  return code === 'STALE_FENCE' || code === 'NOT_FOUND';
}

function requeueKey(report: Report): { interrupted: true } | { unstarted: true } | undefined {
  if ('interrupted' in report) return { interrupted: true };
  return 'unstarted' in report ? { unstarted: true } : undefined;
}

export class Reporter {
  readonly #transport: Transport;
  readonly #path: string;
  readonly #owner: Owner;
  /** Bounded, because the leader counts a job as held until its report. */
  readonly #queue: Pending[] = [];
  /** By fence: the attempts whose reports are queued or in flight. */
  readonly #unacknowledged = new Map<Assignment['fence'], AttemptId & { isLeased: boolean }>();
  /** The progress in flight that the reports of this turn wait for. */
  #awaited: Promise<unknown>[] = [];
  #inFlight = 0;
  #isFlushScheduled = false;
  #warningDue = 0;
  /** By fence: the attempts that have reported progress, until their reports are acknowledged. */
  readonly #progress = new Map<Assignment['fence'], ProgressSender>();

  constructor(transport: Transport, worker: string, owner: Owner) {
    this.#transport = transport;
    this.#path = `workers/${worker}:report`;
    this.#owner = owner;
  }

  /** The number of reports that are queued or in flight. */
  get size(): number {
    return this.#unacknowledged.size;
  }

  get isIdle(): boolean {
    return this.#unacknowledged.size === 0;
  }

  get hasLeasedAttempt(): boolean {
    return [...this.#unacknowledged.values()].some((each) => each.isLeased);
  }

  unacknowledged(): AttemptId[] {
    return [...this.#unacknowledged.values()].map(({ id, fence }) => ({ id, fence }));
  }

  report(job: Assignment, outcome: Outcome | Requeue, stderr = '', isLeased = false): void {
    const { id, fence } = job;
    // `Object.assign` is several times faster than a spread.
    const report: Report = Object.assign({ id, fence }, outcome);
    if (stderr) report.stderr = stderr;
    if (this.#unacknowledged.has(fence)) return this.forget(job);
    this.#unacknowledged.set(fence, { id, fence, isLeased });
    const sender = this.#progress.get(fence);
    sender?.stop();
    const progress = sender?.unconfirmed;
    if (!progress) return this.#enqueue(report);
    const earlier = sender.finishEarlier();
    const enqueue = () => this.#enqueue({ ...report, progress });
    // The cluster rejects progress that arrives after the outcome.
    if (earlier) void this.#together(earlier).then(enqueue);
    else enqueue();
  }

  progress(job: Assignment, percent: number, note: string): void {
    let sender = this.#progress.get(job.fence);
    sender ??= new ProgressSender((value) => this.#sendProgress(job, value));
    this.#progress.set(job.fence, sender);
    sender.set({ percent, note });
  }

  /** Stops sending the progress of an attempt that has ended. */
  forget({ fence }: AttemptId): void {
    this.#progress.get(fence)?.stop();
    this.#progress.delete(fence);
  }

  /** Attempts that finish together wait together, or each report would need its own log entry. */
  async #together(sending: Promise<void>): Promise<void> {
    const awaited = this.#awaited;
    if (awaited.push(sending) === 1) setImmediate(() => (this.#awaited = []));
    await sending;
    await Promise.all(awaited);
  }

  #enqueue(report: Report): void {
    const bytes = Buffer.byteLength(JSON.stringify(report));
    this.#queue.push({ report, bytes, stage: 'batched' });
    // Attempts that finish together share a request.
    if (this.#isFlushScheduled) return;
    this.#isFlushScheduled = true;
    setImmediate(() => {
      this.#isFlushScheduled = false;
      this.#flush();
    });
  }

  /** Returns false if the request should be repeated. */
  async #sendProgress({ id, fence }: AttemptId, value: Progress): Promise<boolean> {
    // A report may not wait for these requests, so they must not pile up behind it.
    const body = () => {
      if (!this.#progress.has(fence)) throw new Error('the attempt has ended');
      return { fence, ...value };
    };
    try {
      await this.#transport.request('POST', `jobs/${id}:progress`, { body, isFrequent: true });
      return true;
    } catch (error) {
      // Progress is advisory, and heartbeats detect whatever made this request fail.
      return !(error instanceof RaftqError && isRetryable(error.code));
    }
  }

  #flush(): void {
    while (this.#inFlight < IN_FLIGHT_MAX && this.#queue.length > 0) {
      // These reports can wait for the response, and then share a request with later ones.
      if (this.#inFlight > 0 && this.#owner.hasSpare()) return;
      let bytes = 0;
      const end = this.#queue.findIndex((each, index) => {
        bytes += each.bytes;
        return each.stage !== 'batched' || index === BATCH_REPORTS_MAX || bytes > BATCH_BYTES_MAX;
      });
      const batch = this.#queue.splice(0, end < 0 ? Infinity : Math.max(1, end));
      this.#inFlight++;
      void this.#send(batch).then(() => {
        this.#inFlight--;
        this.#flush();
      });
    }
  }

  async #send(batch: Pending[]): Promise<void> {
    let verdicts: Verdict[];
    try {
      verdicts = await this.#request(batch);
    } catch (error) {
      if (!(error instanceof RaftqError)) throw error;
      if (!isRetryable(error.code) && batch.length > 1) {
        this.#queue.push(...batch.map((each) => ({ ...each, stage: 'alone' as const })));
        return;
      }
      verdicts = batch.map(() => ({ code: error.code, error: error.message }));
    }
    const again = batch.flatMap((each, index) => {
      const next = this.#next(each, verdicts[index] ?? {});
      if (next) return next;
      this.#unacknowledged.delete(each.report.fence);
      this.forget(each.report);
      return [];
    });
    this.#owner.acknowledged();
    if (again.length > 0) await sleep(RETRY_MS);
    this.#queue.push(...again);
  }

  async #request(batch: Pending[]): Promise<Verdict[]> {
    type Results = { jobs: Verdict[]; reserved?: Assignment[] };
    const refill = this.#owner.refill();
    const body = { jobs: batch.map((each) => each.report), reserve: refill?.request };
    const uploadBytes = batch.reduce((sum, each) => sum + each.bytes, 0);
    const options = { body, uploadBytes, isUrgent: true, isFrequent: true };
    const results = await this.#transport.request<Results>('POST', this.#path, options);
    refill?.receive(results.reserved ?? []);
    return results.jobs;
  }

  #warnUndelivered(id: string, reason: string): void {
    if (performance.now() < this.#warningDue) return;
    this.#warningDue = performance.now() + WARNING_INTERVAL_MS;
    this.#owner.warn(`cannot report job ${id}, and will keep trying: ${reason}`);
  }

  /** Returns what to send again. A job whose report is never accepted would run forever. */
  #next(pending: Pending, { code, error = '' }: Verdict): Pending | undefined {
    const { id, fence } = pending.report;
    if (code === undefined || isObsolete(code)) return undefined;
    if (isRetryable(code)) {
      this.#warnUndelivered(id, error);
      return pending;
    }
    const message = `the report of job ${id} was rejected: ${error}`;
    this.#owner.warn(message);
    if (pending.stage !== 'plain') {
      const report = { id, fence, error: message, ...requeueKey(pending.report) };
      return { report, bytes: 0, stage: 'plain' };
    }
    this.#owner.fail(new RaftqError(code, message));
    return undefined;
  }
}
