// The handle through which an application follows a submitted job.

import {
  type Backend, type JobAction, type JobInfo, type StoredJob, isFinished,
} from './backend.js';
import { checked } from './check.js';
import type { Duration } from './duration.js';
import { JobFailed, RaftqError, ResultTimeout, messageOf } from './errors.js';
import { fromJson } from './json.js';
import { RESULT, TIMER_MS_MAX } from './options.js';

/** Time for the last response after the timeout of `result()`. */
const RESPONSE_MS = 1000;

/** A submitted job whose result has the type `R`. */
export class Job<R = unknown> {
  readonly id: string;
  /** False if the submit found an existing job with the same id or unique key. */
  readonly created: boolean;
  readonly #backend: Backend;
  /** The task that the job must belong to, if the application supplied the id. */
  readonly #task: string | undefined;

  /** @internal */
  constructor(backend: Backend, id: string, created: boolean, task?: string) {
    this.#backend = backend;
    this.#task = task;
    this.id = id;
    this.created = created;
  }

  /**
   * Waits for the job, through all of its retries, and returns its result.
   *
   * @throws {JobFailed} if the job failed or was cancelled.
   * @throws {ResultTimeout} after `timeout`. By default there is no limit.
   */
  async result(
    options?: { timeout?: Duration | undefined; signal?: AbortSignal | undefined },
  ): Promise<R> {
    const { timeout = Infinity, signal } = checked('job.result', options, RESULT);
    signal?.throwIfAborted();
    const deadline = performance.now() + timeout;
    const stop = new AbortController();
    const forward = () => stop.abort(signal?.reason);
    signal?.addEventListener('abort', forward);
    // The timeout also holds while no node responds.
    const expire = () => stop.abort(new ResultTimeout(this.id, timeout));
    const limit = timeout + RESPONSE_MS;
    const timer = limit <= TIMER_MS_MAX ? setTimeout(expire, limit) : undefined;
    try {
      for (;;) {
        const waitMs = Math.max(0, Math.ceil(deadline - performance.now()));
        const { info, result } = await this.#get(waitMs, stop.signal);
        if (info.status === 'completed') return this.#parse(result);
        if (isFinished(info.status)) throw new JobFailed(info);
        if (performance.now() >= deadline) throw new ResultTimeout(this.id, timeout);
      }
    } catch (error) {
      throw stop.signal.aborted ? stop.signal.reason : error;
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener('abort', forward);
    }
  }

  /** Returns the job's current status, progress, error and logs. */
  async info(): Promise<JobInfo> {
    return (await this.#get(0)).info;
  }

  /** Explains why the job is waiting, as `raftq why` does. */
  async why(): Promise<string[]> {
    await this.#checkTask();
    return this.#backend.why(this.id);
  }

  /** Cancels the job, and aborts its `job.signal`. Returns false if it had completed or failed. */
  async cancel(): Promise<boolean> {
    await this.#checkTask();
    await this.#backend.act('cancel', [this.id]);
    const { status } = await this.info();
    if (isFinished(status)) return status === 'cancelled';
    throw new RaftqError('FAILED_PRECONDITION', `job ${this.id} was not cancelled: try again`);
  }

  /** Runs a failed or cancelled job again. */
  retry(): Promise<void> {
    return this.#act('retry');
  }

  /** Skips the job's remaining delay or backoff. */
  runNow(): Promise<void> {
    return this.#act('run-now');
  }

  async #get(waitMs: number, signal?: AbortSignal): Promise<StoredJob> {
    const job = await this.#backend.get(this.id, waitMs, signal);
    if (this.#task === undefined || job.info.task === this.#task) return job;
    throw new RaftqError('NOT_FOUND', `job ${this.id} is not a job of task ${this.#task}`);
  }

  async #checkTask(): Promise<void> {
    if (this.#task !== undefined) await this.#get(0);
  }

  async #act(action: JobAction): Promise<void> {
    await this.#checkTask();
    const [reason] = await this.#backend.act(action, [this.id]);
    if (reason) throw new RaftqError('FAILED_PRECONDITION', reason);
  }

  #parse(result: string | null): R {
    try {
      if (result === null) throw new Error('it was truncated or is not text');
      return fromJson(result) as R;
    } catch (error) {
      const message = `cannot read the result of job ${this.id} as JSON: ${messageOf(error)}`;
      throw new RaftqError('FAILED_PRECONDITION', message);
    }
  }
}
