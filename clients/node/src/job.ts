// The handle through which an application follows a submitted job.

import {
  type Backend, type CheckpointInfo, type JobInfo, type SignalReceipt,
  type StoredJob, isFinished,
} from './backend.js';
import { checked } from './check.js';
import { checkName } from './checkpoints.js';
import type { Duration } from './duration.js';
import { JobFailed, RaftqError, ResultTimeout, messageOf } from './errors.js';
import type { SubmittedGraph } from './flow-cancel.js';
import { firstFailure, incompleteSteps } from './flow-inputs.js';
import { fromJson, isPlainObject, toJson } from './json.js';
import { RESULT, RETRY, RETRY_WORKFLOW, TIMER_MS_MAX } from './options.js';
import { SIGNAL_BYTES_MAX } from './waits.js';
import type { Workflow } from './workflow.js';

/** Time for the last response after the timeout of `result()`. */
const RESPONSE_MS = 1000;

/** Any value. Unlike `unknown`, it does not hide the other members of a union from an editor. */
// eslint-disable-next-line @typescript-eslint/no-empty-object-type
type Ignored = {} | null;

interface RedoOptions {
  /**
   * The steps whose saved failures the retry forgets, and the timeouts and failed calls that it
   * reopens. `*` matches any text. The retry is rejected if a name matches nothing.
   */
  redo?: string | readonly string[] | undefined;
}

function nonEmpty(names: string[] | undefined): string[] | undefined {
  return names?.length ? names : undefined;
}

function throwIfRejected(reasons: (string | null)[]): void {
  const reason = reasons.find(Boolean);
  if (reason) throw new RaftqError('FAILED_PRECONDITION', reason);
}

function jsonOrText(text: string): unknown {
  try {
    return fromJson(text);
  } catch {
    return text;
  }
}

/** A submitted job whose result has the type `R`. */
export class Job<R = unknown> {
  readonly id: string;
  /** False if the submit found an existing job with the same id or unique key. */
  readonly created: boolean;
  readonly #backend: Backend;
  /** The task that the job must belong to, if the application supplied the id. */
  readonly #task: string | undefined;
  /** Set if the submit of a chain or fan-in returned this handle, which stands for its jobs. */
  readonly #flow: SubmittedGraph | undefined;

  /** @internal */
  constructor(
    backend: Backend, id: string, created: boolean, task?: string, flow?: SubmittedGraph,
  ) {
    this.#backend = backend;
    this.#task = task;
    this.#flow = flow;
    this.id = id;
    this.created = created;
  }

  /**
   * Waits for the job, through all of its retries, and returns its result.
   *
   * The result arrives unchanged, with these exceptions: an object with `toJSON()`, such as a
   * `Date` or `Buffer`, becomes that method's result, an undefined or non-enumerable property is
   * omitted, `-0` becomes `0`, and `undefined` itself becomes `null`.
   *
   * With more than 32 waiting calls, a result can arrive about 0.2 s late, and later with more than
   * 4,000. After an outage of `requestTimeout`, to which a frozen node can add 10 s, the call
   * throws a `RaftqError`, and can be repeated.
   *
   * @throws {JobFailed} if the job failed or was cancelled. In a flow, `cause` is the failed job.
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
    const expire = () => stop.abort(new ResultTimeout(this.id, timeout, true));
    const limit = timeout + RESPONSE_MS;
    const timer = limit <= TIMER_MS_MAX ? setTimeout(expire, limit) : undefined;
    try {
      const job = await this.#finished(deadline, stop.signal);
      if (!job) throw new ResultTimeout(this.id, timeout);
      if (job.info.status === 'completed') return this.#parse(job.result);
      // Without its cause, the error still names the prerequisite that failed.
      const cause = await firstFailure(this.#backend, job, stop.signal).catch(() => undefined);
      throw new JobFailed(job.info, cause && new JobFailed(cause));
    } catch (error) {
      throw stop.signal.aborted && !(error instanceof JobFailed) ? stop.signal.reason : error;
    } finally {
      clearTimeout(timer);
      signal?.removeEventListener('abort', forward);
    }
  }

  /** Returns the job's current status, progress, error and logs. */
  async info(): Promise<JobInfo> {
    return (await this.#get()).info;
  }

  /** Explains why the job is waiting, as `raftq why` does. */
  async why(): Promise<string[]> {
    await this.#checkTask();
    return this.#backend.why(this.id);
  }

  /** Returns the job's saved steps and cursors, in the order of their first saves. */
  async checkpoints(): Promise<CheckpointInfo[]> {
    await this.#checkTask();
    const saved = await this.#backend.checkpoints(this.id);
    return saved.map(({ name, kind, value, attempt, savedMs, durationMs = null }) => (
      { name, kind, value: jsonOrText(value), attempt, savedAt: new Date(savedMs), durationMs }
    ));
  }

  /**
   * Cancels the job and the children of its calls, and aborts their `job.signal`. Returns false if
   * it had completed or failed. The handle from a flow's `submit()` also cancels the flow's other
   * unfinished jobs, whatever it returns, but not those that another live flow needs.
   */
  async cancel(): Promise<boolean> {
    await this.#checkTask();
    await (this.#flow?.cancel(this.id) ?? this.#backend.act('cancel', [this.id]));
    const { status } = await this.info();
    if (isFinished(status)) return status === 'cancelled';
    throw new RaftqError('FAILED_PRECONDITION', `job ${this.id} was not cancelled: try again`);
  }

  /**
   * Runs a failed or cancelled job again, with the unfinished children of the call at which it
   * stopped. `restart` discards its checkpoints and signals. The handle from a flow's `submit()`
   * retries all such jobs of the flow. A child whose call has ended is rejected: retry its parent.
   */
  async retry(options?: RedoOptions & { restart?: boolean | undefined }): Promise<void> {
    const given = checked('job.retry', options, RETRY);
    const [action, redo] = [given.restart ? 'restart' : 'retry', nonEmpty(given.redo)] as const;
    if (redo && given.restart) {
      throw new TypeError('job.retry: specify `redo` or `restart`, not both');
    }
    // If nothing can be retried, the cluster explains why below.
    if (this.#flow && (await this.#retryFlow(action, redo)) > 0) return;
    const cause = await firstFailure(this.#backend, await this.#get()).catch(() => undefined);
    throwIfRejected(await this.#backend.act(action, [this.id], redo));
    if (!cause) return;
    this.#backend.warn(
      `job ${this.id} waits until its ${cause.status} input ${cause.id} is retried too: ` +
        'use retryWorkflow() to retry all of them',
    );
  }

  /** Summarizes all jobs that are connected to this one, in either direction. */
  async workflow(): Promise<Workflow> {
    await this.#checkTask();
    return this.#backend.workflow(this.id);
  }

  /**
   * Retries the failed and cancelled jobs of the `workflow()`, and returns their number. The child
   * of an ended call runs only if its parent's retry reopens the call.
   */
  async retryWorkflow(options?: RedoOptions): Promise<number> {
    const { redo } = checked('job.retryWorkflow', options, RETRY_WORKFLOW);
    return this.#actOnWorkflow('retry', nonEmpty(redo));
  }

  /** Cancels the unfinished jobs of the `workflow()`, and returns their number. */
  cancelWorkflow(): Promise<number> {
    return this.#actOnWorkflow('cancel');
  }

  /**
   * Sends up to 16 KiB of JSON to the job's `waitFor()` of this name, or ends its `sleep()`. An
   * early signal is kept, and sending the same value again is harmless. A flow's handle sends to
   * the flow's last job.
   *
   * A signal has one value per `key`, such as an event's id, and no key counts as one key. Waits
   * with the option `signal` receive the values in order. A third argument without a `key`
   * property is ignored, so that this method can serve as a callback.
   *
   * @throws {RaftqError} `ALREADY_EXISTS` if the key has another value, or a wait without `signal`
   * has its value. `FAILED_PRECONDITION` if such a wait has timed out, or if the job has completed,
   * was cancelled or has 1,000 unread values.
   */
  async send(
    name: string, value?: unknown, options?: { key?: string | undefined } | Ignored,
  ): Promise<SignalReceipt> {
    checkName(name, 'job.send: `name`');
    const hasOptions = isPlainObject(options) && 'key' in options;
    const { key } = checked('job.send', hasOptions ? options : undefined, { key: checkName });
    const json = toJson(value, 'job.send', 'value', { bytesMax: SIGNAL_BYTES_MAX });
    await this.#checkTask();
    return this.#backend.sendSignal(this.id, name, json, key);
  }

  /** Skips the job's remaining delay or backoff. Only `send()` ends a sleep or wait early. */
  async runNow(): Promise<void> {
    await this.#checkTask();
    throwIfRejected(await this.#backend.act('run-now', [this.id]));
  }

  async #actOnWorkflow(action: 'cancel' | 'retry', redo?: string[]): Promise<number> {
    await this.#checkTask();
    return this.#backend.actOnWorkflow(action, this.id, redo);
  }

  /** Retries this job and the earlier jobs of its flow, and returns their number. */
  async #retryFlow(action: 'retry' | 'restart', redo?: string[]): Promise<number> {
    const ids = (await incompleteSteps(this.#backend, await this.#get()))
      .filter(({ status }) => status !== 'completed' && isFinished(status))
      .map(({ id }) => id);
    throwIfRejected(await this.#backend.act(action, ids, redo));
    return ids.length;
  }

  async #get(signal?: AbortSignal, isMinimal = false): Promise<StoredJob> {
    const job = await this.#backend.get(this.id, signal, isMinimal);
    if (this.#task === undefined || job.info.task === this.#task) return job;
    throw new RaftqError('NOT_FOUND', `job ${this.id} is not a job of task ${this.#task}`);
  }

  async #checkTask(): Promise<void> {
    if (this.#task !== undefined) await this.#get();
  }

  async #finished(deadline: number, signal: AbortSignal): Promise<StoredJob | undefined> {
    const job = this.#task === undefined ? undefined : await this.#get(signal, true);
    if (job && isFinished(job.info.status)) return job;
    return this.#backend.wait(this.id, Math.max(0, deadline - performance.now()), signal);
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
