// Delivers the outcomes and the progress of attempts.

import { setTimeout as sleep } from 'node:timers/promises';

import type { Assignment, Outcome } from '../attempt.js';
import { type Transport, isTemporary } from '../cluster/transport.js';
import { RaftqError } from '../errors.js';

// A request may have 128 reports and 4 MiB. One report, with its escapes, stays below 3 MiB.
const BATCH_REPORTS_MAX = 128;
const BATCH_BYTES_MAX = 1 << 20;

const IN_FLIGHT_MAX = 4;
const RETRY_MS = 200;

/** Minimum time between two progress reports of an attempt. */
const PROGRESS_MS = 250;

type Report = Outcome & Pick<Assignment, 'id' | 'fence'> & { stderr?: string };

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

export class Reporter {
  readonly #transport: Transport;
  readonly #path: string;
  readonly #warn: (message: string) => void;
  readonly #fail: (error: RaftqError) => void;
  /** Bounded by the slots, because the leader refills a slot only after its report. */
  readonly #queue: Pending[] = [];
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
    return this.#inFlight === 0 && this.#queue.length === 0;
  }

  report({ id, fence }: Assignment, outcome: Outcome, stderr: string): void {
    const report = { id, fence, ...outcome, ...(stderr ? { stderr } : {}) };
    const bytes = Buffer.byteLength(JSON.stringify(report));
    this.#queue.push({ report, bytes, stage: 'batched' });
    this.#progress.delete(fence);
    // Attempts that finish together share a request.
    if (this.#queue.length === 1) setImmediate(() => this.#flush());
  }

  progress(job: Assignment, percent: number, note: string): void {
    const isSending = this.#progress.has(job.fence);
    this.#progress.set(job.fence, { percent, note });
    if (!isSending) void this.#sendProgress(job);
  }

  async #sendProgress({ id, fence }: Assignment): Promise<void> {
    for (let latest; (latest = this.#progress.get(fence));) {
      this.#progress.set(fence, null);
      const body = { fence, ...latest };
      // Progress is advisory, and heartbeats detect whatever made this request fail.
      await this.#transport.request('POST', `jobs/${id}:progress`, { body }).catch(() => undefined);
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
      if (!isTemporary(error.code) && batch.length > 1) {
        this.#queue.push(...batch.map((each) => ({ ...each, stage: 'alone' as const })));
        return;
      }
      verdicts = batch.map(() => ({ code: error.code, error: error.message }));
    }
    const again = batch.flatMap((each, index) => this.#next(each, verdicts[index] ?? {}) ?? []);
    if (again.length > 0) await sleep(RETRY_MS);
    this.#queue.push(...again);
  }

  /** Returns what to send again. A job whose report is never accepted would run forever. */
  #next(pending: Pending, { code, error = '' }: Verdict): Pending | undefined {
    const { id, fence } = pending.report;
    if (code === undefined || code === 'STALE_FENCE' || code === 'NOT_FOUND') return undefined;
    if (isTemporary(code)) return pending;
    const message = `the report of job ${id} was rejected: ${error}`;
    this.#warn(message);
    // The token has changed. The lease ends too, and the leader then requeues the job.
    if (code === 'UNAUTHENTICATED' || code === 'PERMISSION_DENIED') return undefined;
    if (pending.stage !== 'plain') {
      return { report: { id, fence, error: message }, bytes: 0, stage: 'plain' };
    }
    this.#fail(new RaftqError(code, message));
    return undefined;
  }
}
