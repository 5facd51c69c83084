// Delivers the outcomes and the progress of attempts.

import { setTimeout as sleep } from 'node:timers/promises';

import type { Assignment, Outcome } from '../attempt.js';
import { type Transport, isDenial, isTemporary } from '../cluster/transport.js';
import { RaftqError } from '../errors.js';

// A request may have 128 reports and 4 MiB. One report, with its escapes, stays below 3 MiB.
const BATCH_REPORTS_MAX = 128;
const BATCH_BYTES_MAX = 1 << 20;

const IN_FLIGHT_MAX = 4;
const RETRY_MS = 200;

/** Minimum time between two progress reports of an attempt. */
const PROGRESS_MS = 250;

export type AttemptId = Pick<Assignment, 'id' | 'fence'>;

/** Ends an attempt without using it up. Only a cluster with leases accepts these keys. */
export type Requeue = { error: string } & ({ interrupted: true } | { unstarted: true });

type Report = (Outcome | Requeue) & AttemptId & { stderr?: string };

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

/** A denial lasts until the worker has registered with its new token, or has exited. */
function isRetryable(code: string): boolean {
  return isTemporary(code) || isDenial(code);
}

function requeueKey(report: Report): { interrupted: true } | { unstarted: true } | undefined {
  if ('interrupted' in report) return { interrupted: true };
  return 'unstarted' in report ? { unstarted: true } : undefined;
}

export class Reporter {
  /** Whether the cluster supports leases, according to the latest registration. */
  hasLeases = false;
  readonly #transport: Transport;
  readonly #path: string;
  readonly #warn: (message: string) => void;
  readonly #fail: (error: RaftqError) => void;
  /** Bounded by the slots, because the leader refills a slot only after its report. */
  readonly #queue: Pending[] = [];
  /** By fence: the attempts whose reports are queued or in flight. */
  readonly #unacknowledged = new Map<Assignment['fence'], AttemptId & { isLeased: boolean }>();
  #inFlight = 0;
  /** By fence: the newest unsent progress of each attempt that has sent some recently. */
  readonly #progress = new Map<Assignment['fence'], { percent: number; note: string } | null>();

  constructor(
    transport: Transport,
    worker: string,
    warn: (message: string) => void,
    fail: (error: RaftqError) => void,
  ) {
    this.#transport = transport;
    this.#path = `workers/${worker}:report`;
    this.#warn = warn;
    this.#fail = fail;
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

  /** Without leases, a `Requeue` is dropped. Registering again or leaving then requeues the job. */
  report(job: AttemptId, outcome: Outcome | Requeue, stderr = '', isLeased = false): void {
    const { id, fence } = job;
    const report = { id, fence, ...outcome, ...(stderr ? { stderr } : {}) };
    this.#progress.delete(fence);
    if (!this.#isSupported(report) || this.#unacknowledged.has(fence)) return;
    const bytes = Buffer.byteLength(JSON.stringify(report));
    this.#queue.push({ report, bytes, stage: 'batched' });
    this.#unacknowledged.set(fence, { id, fence, isLeased });
    // Attempts that finish together share a request.
    if (this.#queue.length === 1) setImmediate(() => this.#flush());
  }

  progress(job: Assignment, percent: number, note: string): void {
    const isSending = this.#progress.has(job.fence);
    this.#progress.set(job.fence, { percent, note });
    if (!isSending) void this.#sendProgress(job);
  }

  /** Stops sending the progress of an attempt that ends without a report. */
  forget({ fence }: AttemptId): void {
    this.#progress.delete(fence);
  }

  #isSupported(report: Report): boolean {
    return this.hasLeases || !requeueKey(report);
  }

  async #sendProgress({ id, fence }: Assignment): Promise<void> {
    for (let latest; (latest = this.#progress.get(fence));) {
      this.#progress.set(fence, null);
      const body = { fence, ...latest };
      try {
        await this.#transport.request('POST', `jobs/${id}:progress`, { body });
      } catch (error) {
        // Progress is advisory, and heartbeats detect whatever made this request fail.
        const mayPass = error instanceof RaftqError && isRetryable(error.code);
        if (mayPass && this.#progress.get(fence) === null) this.#progress.set(fence, latest);
      }
      await sleep(PROGRESS_MS);
    }
    this.#progress.delete(fence);
  }

  #flush(): void {
    while (this.#inFlight < IN_FLIGHT_MAX && this.#queue.length > 0) {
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
      const options = { body: { jobs: batch.map((each) => each.report) }, isUrgent: true };
      type Results = { jobs: Verdict[] };
      verdicts = (await this.#transport.request<Results>('POST', this.#path, options)).jobs;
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
      if (!next) this.#unacknowledged.delete(each.report.fence);
      return next ?? [];
    });
    if (again.length > 0) await sleep(RETRY_MS);
    this.#queue.push(...again);
  }

  /** Returns what to send again. A job whose report is never accepted would run forever. */
  #next(pending: Pending, { code, error = '' }: Verdict): Pending | undefined {
    const { id, fence } = pending.report;
    if (code === undefined || code === 'STALE_FENCE' || code === 'NOT_FOUND') return undefined;
    if (!this.#isSupported(pending.report)) return undefined;
    if (isRetryable(code)) return pending;
    const message = `the report of job ${id} was rejected: ${error}`;
    this.#warn(message);
    if (pending.stage !== 'plain') {
      const report = { id, fence, error: message, ...requeueKey(pending.report) };
      return { report, bytes: 0, stage: 'plain' };
    }
    this.#fail(new RaftqError(code, message));
    return undefined;
  }
}
