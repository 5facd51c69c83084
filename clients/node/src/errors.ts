// The errors that the package throws, and those that a handler throws to steer retries.

import type { JobInfo } from './backend.js';
import { boolean, checked, wrong } from './check.js';
import { type Duration, durationMs, remainingMs } from './duration.js';
import { RETRY_AFTER } from './phrases.js';

/** The longest delay that an attempt may request: 30 days. */
const RETRY_AFTER_MS_MAX = 30 * 86_400_000;

/** A request failed. */
export class RaftqError extends Error {
  override name = 'RaftqError';
  /** The cluster's error code, such as `NOT_FOUND`, `PERMISSION_DENIED` or `UNAVAILABLE`. */
  readonly code: string;
  /** The request may have taken effect. To repeat a submit safely, pass the same `id`. */
  readonly unknown: boolean;
  /** The ids of the jobs in a failed submit. */
  jobIds: string[] = [];

  constructor(code: string, message: string, options: { unknown?: boolean | undefined } = {}) {
    super(message);
    this.code = code;
    this.unknown = options.unknown ?? false;
  }
}

/** A job has no result, because it failed or was cancelled. */
export class JobFailed extends Error {
  override name = 'JobFailed';
  /** The job, with its `status`, `error` and `attempt`. */
  readonly job: JobInfo;
  /** In a chain or fan-in: the earlier step whose own failure made this job fail. */
  declare cause?: JobFailed;

  constructor(job: JobInfo, cause?: JobFailed) {
    const outcome = job.status === 'cancelled' ? 'was cancelled' : 'failed';
    const reason = job.error === null ? '' : `: ${job.error}`;
    const message = `job ${job.id} (${job.task ?? job.queue}) ${outcome}${reason}`;
    super(cause ? `${message}; caused by ${cause.message}` : message, cause && { cause });
    this.job = job;
  }
}

/** `result()` reached its timeout. The job is not affected. */
export class ResultTimeout extends Error {
  override name = 'ResultTimeout';
  readonly jobId: string;

  constructor(jobId: string, ms: number, isUnanswered = false) {
    super(isUnanswered
      ? `the state of job ${jobId} is unknown, because the cluster did not respond within ` +
        `${ms} ms; check it with \`raftq cluster status\``
      : `job ${jobId} did not finish within ${ms} ms; \`raftq why ${jobId}\` shows the reason`);
    this.jobId = jobId;
  }
}

/** Throw this in a handler to fail the job now, whatever retries it has left. */
export class Final extends Error {
  override name = 'Final';
}

/** `job.waitFor()` or a call of a child has reached its timeout. If uncaught, it fails the job. */
export class WaitTimeout extends Final {
  override name = 'WaitTimeout';
}

/** The child of a call did not complete. If uncaught, it fails the job. */
export class ChildFailed extends Final {
  override name = 'ChildFailed';
  /** The child. For `callAll()`, the array of all children. */
  readonly jobId: string;
  readonly status: 'failed' | 'cancelled';
  /** The child's error, which ends with the innermost cause. It may be shortened. */
  readonly error: string;

  constructor(jobId: string, status: 'failed' | 'cancelled', error: string) {
    const outcome = status === 'cancelled' ? 'was cancelled' : 'failed';
    super(`child ${jobId} ${outcome}${error && `: ${error}`}`);
    this.jobId = jobId;
    this.status = status;
    this.error = error;
  }
}

/**
 * Unwinds a handler whose job must sleep or wait, or must first retry a parallel step. Rethrow it:
 * a handler that returns or throws `Final` after the start of a wait fails the job.
 */
export class Suspended extends Error {
  override name = 'Suspended';
}

interface RetryAfterOptions {
  holdGroup?: boolean | undefined;
  counts?: boolean | undefined;
  /** A step's saved error, or an `AggregateError` of several. Those steps then run again. */
  cause?: unknown;
}

const RETRY_AFTER_OPTIONS = { holdGroup: boolean, counts: boolean, cause: (it: unknown) => it };

/** Throw this in a handler to run the job again after a delay. By default, that uses no retry. */
export class RetryAfter extends Error {
  override name = 'RetryAfter';
  readonly delayMs: number;
  /** The other jobs of the job's group wait too. */
  readonly holdGroup: boolean;
  /** The delay uses up a retry, and the job fails if none is left. */
  readonly counts: boolean;

  constructor(delay: Duration, options: RetryAfterOptions = {}) {
    const delayMs = remainingMs(delay, 'RetryAfter: the delay');
    if (delayMs > RETRY_AFTER_MS_MAX) throw wrong('RetryAfter: the delay', delay, 'up to 30 days');
    const { holdGroup, counts, cause } = checked('RetryAfter', options, RETRY_AFTER_OPTIONS);
    super(`${RETRY_AFTER.text}${delayMs} ms`, cause === undefined ? undefined : { cause });
    this.delayMs = delayMs;
    this.holdGroup = holdGroup ?? false;
    this.counts = counts ?? false;
  }

  /**
   * Reads an HTTP `Retry-After` header, which holds seconds or a date. If the header is missing,
   * invalid or over 30 days, the delay is `fallback` (30 s by default).
   */
  static fromHeader(
    header: string | null | undefined,
    options: RetryAfterOptions & { fallback?: Duration | undefined } = {},
  ): RetryAfter {
    const checks = { fallback: durationMs, ...RETRY_AFTER_OPTIONS };
    const { fallback = 30_000, ...rest } = checked('RetryAfter.fromHeader', options, checks);
    const text = header?.trim() ?? '';
    let ms = NaN;
    if (/^\d+(\.\d+)?$/.test(text)) ms = Number(text) * 1000;
    else if (text.endsWith(' GMT')) ms = Math.max(0, Date.parse(text) - Date.now());
    return new RetryAfter(ms <= RETRY_AFTER_MS_MAX ? ms : fallback, rest);
  }
}

/**
 * Why an attempt must stop. After `lost`, another worker may be running the job. `shutdown` also
 * follows an uncaught error in code that the handler started.
 */
export type AbortCause = 'timeout' | 'cancelled' | 'lost' | 'shutdown';

/** The `reason` of an aborted `job.signal`. */
export class Aborted extends Error {
  // Libraries recognize an abort by this name.
  override name = 'AbortError';
  readonly why: AbortCause;

  constructor(why: AbortCause, message: string) {
    super(message);
    this.why = why;
  }
}

/**
 * Makes `instanceof` accept the errors of another copy of the package, as in a monorepo or a
 * bundle. A subclass keeps the test of `Error`, which knows saved errors.
 */
function brand(kind: abstract new (...values: never[]) => Error, name: string): void {
  const key = Symbol.for(`raftq.${name}`);
  Object.defineProperty(kind.prototype, key, { value: true });
  Object.defineProperty(kind, Symbol.hasInstance, {
    value(this: unknown, value: unknown): boolean {
      if (this !== kind) return Error[Symbol.hasInstance].call(this, value);
      return typeof value === 'object' && value !== null && key in value;
    },
  });
}

const BRANDED = {
  Aborted, ChildFailed, Final, JobFailed, RaftqError, ResultTimeout, RetryAfter, Suspended,
  WaitTimeout,
};
for (const [name, kind] of Object.entries(BRANDED)) brand(kind, name);

export function messageOf(error: unknown): string {
  return error instanceof Error ? error.message : String(error);
}
