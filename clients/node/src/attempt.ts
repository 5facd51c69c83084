// Runs one attempt of a task: decodes its argument, calls its handler and judges the outcome.

import { AsyncLocalStorage } from 'node:async_hooks';
import { inspect } from 'node:util';

import { type CallOptions, Calls, type Settled } from './calls.js';
import { wrong } from './check.js';
import {
  type CheckpointStore, Checkpoints, type Cursor, type Saved, failedStepLine, isFromStep,
} from './checkpoints.js';
import type { Duration } from './duration.js';
import { SUMMARY_BYTES_MAX, stackTrace, summarize, unwrap } from './error-text.js';
import { Aborted, Final, RetryAfter, Suspended, messageOf } from './errors.js';
import type { Flow, Parallel } from './flow.js';
import { around } from './hooks.js';
import { type IfStorable, fromJson, toJson } from './json.js';
import { type LazyAbort, withLazySignal } from './lazy-abort.js';
import { formatLog } from './log-format.js';
import { META_VERSION, RELAY_TASK, ownerOf, readInternal, visibleMeta } from './meta.js';
import type { FailedAttempt } from './monitor.js';
import { NEEDS_VERSION, NOT_UNDERSTOOD, OTHER_APPLICATION, TIMED_OUT } from './phrases.js';
import type { Declaration, Registry } from './registry.js';
import { type Grant, devicesOf } from './resources.js';
import { conform } from './schema.js';
import { RetryFirst, StepFailures, whyFinal } from './step-failures.js';
import { StepOrder } from './step-order.js';
import { type Ending, type StepHost, StepScope } from './step-scope.js';
import { type WaitOptions, Waits, signalOf } from './waits.js';

/** The mean wait before another worker is asked, if this worker does not understand a job. */
export const DECLINED_MS = 2000;

/** The cluster counts further requests for a delay as ordinary failures. */
export const RETRY_AFTERS_MAX = 1000;

export const KILL_AFTER_MS_DEFAULT = 5000;

/** The payloads of a chain or fan-in step that has no arguments of its own. */
const NO_ARGUMENTS = /^\s*(?:(?:null|\{\s*\})\s*)?$/;

/** Explains a deadlock, which the attempt cannot tell from a slow step. */
const STEPS_DELAY_WAIT =
  '[raftq: running steps finish before the wait, so they must not await it]\n';

const NOTE_BYTES_MAX = 256;

/** The kept output of a job that does not set `keep-output`. */
const OUTPUT_BYTES_DEFAULT = 16 << 10;

/** The running attempt, which a handler receives as its second parameter. */
export interface JobContext {
  /** The same in every attempt, so it can serve as an idempotency key. */
  readonly id: string;
  readonly task: string;
  readonly queue: string;
  readonly group: string | null;
  /** The number of this run, from 1. Runs that ended in `RetryAfter` or a wait count too. */
  readonly attempt: number;
  /** No retry follows if this attempt fails. Saving a step or cursor can restore the retries. */
  readonly isLastAttempt: boolean;
  /** The fencing token, which is higher than that of every earlier attempt. */
  readonly fence: bigint;
  readonly meta: Readonly<Record<string, string>>;
  /** The time for which a cron scheduled the job. */
  readonly slot: Date | null;
  /** The name of the sleep, signal or call that the job will wait for, once that is known. */
  readonly waitingFor?: string;
  /** Aborts with an `Aborted` when the attempt must stop, such as on a timeout or lost lease. */
  readonly signal: AbortSignal;
  /** Like `signal.throwIfAborted()`, but also works while the handler blocks the event loop. */
  readonly throwIfAborted: () => void;
  /**
   * Adds a line to the job's log, like `console.log`. An error appears as its stack trace.
   *
   * Because they may hold secrets, `headers` are hidden, an HTTP message shows only its class and
   * status, and an error only the properties `code`, `errno`, `syscall`, `status`, `statusCode`,
   * `exitCode` and `signal`.
   *
   * The log keeps its first and last lines, up to 64 KiB or the part of 1 MiB that the result
   * leaves free. `info()` has it once the attempt has ended.
   */
  readonly log: (...values: unknown[]) => void;
  /** Reports progress, clamped to 0 to 100. Frequent reports are coalesced. */
  readonly progress: (percent: number, note?: string) => void;
}

/** Adds resources, steps, sleeps and waits to `JobContext`. */
export interface DurableJob extends JobContext {
  /** How many of its worker's slots the job has. */
  readonly slots: number;
  /** For each resource that the job needs: the amount, or the devices that it has received. */
  readonly resources: Grant;
  /** Returns the job's devices of a resource. The array is empty if it has none. */
  readonly devices: (resource: string) => readonly string[];
  /**
   * Runs `work` and saves its result, unless an earlier attempt has done so. Either way, returns
   * the value as it is decoded from JSON.
   *
   * Once the job goes on after a failed step, with another step, a wait or a cursor, **the failure
   * is saved,** and later attempts get a copy of the error. That error is then final. To try again,
   * call the step again, or throw a `RetryAfter` with the error as its `cause`. If the step has
   * overlapped another step or a wait, the job first uses its retries.
   *
   * The copy has the error's class names, its message, and what the handler has read from it by
   * name, except secrets. Any other question, or another branch than the first, fails the job.
   *
   * A step runs **at least once**: if the worker dies before the save, the step runs again. If the
   * handler ends first, the attempt waits up to `killAfter` for the step.
   *
   * During that wait, only nested steps can start. The handler's outcome stands, except that a
   * step's `Final` replaces its error. A step that is no longer awaited still runs, and keeps its
   * name. Once `signal` has aborted, steps throw its reason, and are not saved.
   *
   * Overlapping steps return one at a time, in the order of their saves, in every attempt. A `Date`
   * becomes a string, and no value becomes `null`. `tsc` cannot check a type parameter, so a
   * generic wrapper calls `step<unknown>()`.
   *
   * @throws {Final} if the name was already used in this attempt, or if the value cannot be stored.
   */
  readonly step: <T>(
    name: string,
    work: (() => T | PromiseLike<T>) & IfStorable<T>,
  ) => Promise<Saved<T>>;
  /** Opens a cursor, which has the last saved value, or else `initial`. */
  // On `initial`, the intersection would give a cursor that starts at 0 the type `0`.
  readonly cursor: <T>(name: string & IfStorable<T>, initial: T) => Promise<Cursor<T>>;
  /**
   * Sleeps for up to 10 years, without holding a slot or using a retry. **The handler then starts
   * again from the top,** so put its earlier work into steps. A signal of the same name ends the
   * sleep early.
   *
   * The sleep begins once no step is running, and not at all if the handler ends first. The call
   * then rejects with `Suspended`, so `catch` and `finally` blocks run, but no further step starts.
   * **Rethrow it:** a handler that returns or throws `Final` fails the job. Any other error is
   * ignored. A running step that awaits this call hangs until the job's `timeout`.
   *
   * A handler that keeps catching `Suspended` loses its slot at its third step or wait after
   * `killAfter`. A race with steps has the same winner in every attempt.
   *
   * @throws {Final} inside a step, beside another open wait, in an `atMostOnce` job, or if the name
   * was already used in this attempt. If a wait cannot be made, no further step starts, and the
   * attempt fails even if the handler catches the error.
   */
  readonly sleep: (name: string, time: Duration) => Promise<void>;
  /**
   * Returns the value that a handle's `send()` has sent under this name. Until there is one, the
   * job waits as in `sleep()`. `T` alone checks nothing at run time, so pass `schema` or `parse`.
   *
   * @throws {WaitTimeout} if no signal has arrived in time.
   * @throws {Final} if `schema` or `parse` rejects the value.
   */
  readonly waitFor: <T = unknown>(name: string, options: WaitOptions<T>) => Promise<T>;
}

/** What a handler receives. A helper or a test can use a narrower interface that this extends. */
export interface CallingJob extends DurableJob {
  /**
   * Submits a child job once, and returns its result. Until the child has finished, the job waits
   * as in `sleep()`, and **the handler then starts again from the top.**
   *
   * A call is a step and a wait, both named `name`. **The child ends with its call:** the timeout,
   * or the end of this job, cancels it with its descendants. A retry of this job retries the child
   * at which it stopped, and a restart submits a new one. Every attempt must pass the same task and
   * argument, so compute a timestamp or a random id in a step.
   *
   * Only the first two errors can be handled. After any other, no further step starts, and the
   * attempt fails even if the handler catches the error.
   *
   * @throws {ChildFailed} if the child has failed or was cancelled.
   * @throws {WaitTimeout} if the child has not finished in time, once it has stopped.
   * @throws {Final} where `sleep()` does, beside another call, if the child is a chain, has `id` or
   * `unique`, or differs from the first attempt's, or if its result was purged or truncated.
   * @throws {RaftqError} if the token may not submit the child. A retry submits it again.
   */
  readonly call: <R>(name: string, child: Flow<R>, options: CallOptions) => Promise<R>;
  /**
   * Like `call()`, for up to 1,000 children that run in parallel, with 2 MiB of arguments in total.
   * Returns their results in order, or throws `ChildFailed`, once all have finished. Every attempt
   * must pass the same children, in any order.
   */
  readonly callAll: {
    <R extends readonly unknown[]>(
      name: string, children: Parallel<R>, options: CallOptions,
    ): Promise<R>;
    <const F extends readonly Flow<unknown>[]>(
      name: string, children: F, options: CallOptions,
    ): Promise<{ -readonly [K in keyof F]: F[K] extends Flow<infer R> ? R : never }>;
  };
  /**
   * Like `callAll()`, but returns every child's outcome, as `Promise.allSettled()` does. The
   * `reason` of a failed or cancelled child is a `ChildFailed`. A timeout is still thrown.
   */
  readonly callAllSettled: {
    <R extends readonly unknown[]>(
      name: string, children: Parallel<R>, options: CallOptions,
    ): Promise<{ -readonly [K in keyof R]: Settled<R[K]> }>;
    <const F extends readonly Flow<unknown>[]>(
      name: string, children: F, options: CallOptions,
    ): Promise<{ -readonly [K in keyof F]: Settled<F[K] extends Flow<infer R> ? R : never> }>;
  };
}

/** The part of an assignment that changes when the attempt uses checkpoints or waits. */
export interface RetryBudget {
  retries_left: number;
  /** The number of attempts before the job's last progress. The cluster does not send it. */
  forgiven?: number;
  /** A wait is open, so only a final error is a failure. The cluster does not send it. */
  isSealed?: true;
}

/** An item of the response to `reserve`. Integers above 2^53 are strings. */
export interface Assignment extends RetryBudget {
  id: string;
  queue: string;
  attempt: number;
  fence: number | string;
  payload?: string;
  meta?: Record<string, string>;
  group: string | null;
  retries: number;
  has_checkpoints?: boolean;
  timeout_ms?: number | null | undefined;
  kill_after_ms?: number;
  lease_ms?: number | null;
  at_most_once?: boolean;
  has_interruption_limit?: boolean;
  /** The job is the child of a call, so its report may be `undisturbed`. */
  is_child?: boolean;
  /** The worker had no free slot, and returns the job unless one becomes free soon. */
  ahead?: boolean;
  keep_output?: number;
  slot_ms?: number;
  slots?: number | null;
  resources?: Grant;
}

/** The fields of a report that describe how an attempt ended. */
export type Outcome =
  /** `undisturbed`: a child's handler has not learned of a cancellation, so its result counts. */
  | { output: string; undisturbed?: true }
  | { error: string; final?: true; retry_after_ms?: number; hold_group?: true; counts?: true };

/** An item of `GET jobs/ID/inputs`. */
export interface Input {
  id: string;
  status: string;
  stdout: string;
  stdout_cut?: boolean;
  stdout_base64?: string;
}

/** An error that nothing in the handler has caught. */
export interface Uncaught {
  error: unknown;
  summary: string;
  trace: string;
  /** The application has its own listener, so the error is only logged. */
  isHandled: boolean;
}

/** Connects an attempt to the worker or the test queue that runs it. */
export interface Host extends StepHost {
  /** Advice alone adds no newline to the stored result. */
  log(text: string, isAdvice?: true): void;
  /** Logs a flaw of the task's code. The `onError` hooks do not receive it. */
  advise(message: string): void;
  progress(percent: number, note: string): void;
  inputs(): Promise<Input[]>;
  /** Separates the returns of new steps and waits. Default: a turn of the event loop. */
  quickTurn?: () => Promise<void>;
  /** Called at the first use of a step, cursor or wait. */
  checkpoints(scope: StepScope): CheckpointStore;
  /** Records a change of the assignment. */
  revised?(budget: RetryBudget): void;
  /** Records why the job is left to another worker. */
  declined?(reason: string): void;
  /** Records an uncaught error from the attempt's context. Returns whether the handler runs. */
  uncaught?(error: Uncaught): boolean;
}

type Abandon = (reason: Error) => void;

/** Inside hooks, `abandon` stops the wait for the handler only. */
type Current = AsyncLocalStorage<{ context: DurableJob; host: Host; abandon?: Abandon }>;

// All copies of the package in a process share the storage.
const globals = globalThis as Record<symbol, Current | undefined>;
const current = (globals[Symbol.for('raftq.current')] ??= new AsyncLocalStorage());

/**
 * Returns the attempt on whose behalf the calling code runs, for example in a logger. For steps,
 * waits and calls, use `currentJob<CallingJob>()`. The default admits a hand-built context.
 */
// eslint-disable-next-line @typescript-eslint/no-unnecessary-type-parameters
export function currentJob<J extends JobContext = JobContext>(): J | undefined {
  return current.getStore()?.context as J | undefined;
}

export function currentHost(): Host | undefined {
  return current.getStore()?.host;
}

export function outputBytesMax(job: Assignment): number {
  return job.keep_output ?? OUTPUT_BYTES_DEFAULT;
}

export function label({ id, meta }: Assignment): string {
  return `job ${id} (${meta?.task ?? 'no task'})`;
}

export function timeoutMessage(job: Assignment): string {
  return `${TIMED_OUT.text}${job.timeout_ms ?? 0} ms`;
}

/** The assignment does not count the delays, but they are the attempts that used no retry. */
function hasUsedAllDelays(job: Assignment): boolean {
  // Until the checkpoints are read, any earlier attempt may have made progress.
  const { attempt, retries, retries_left, forgiven = job.has_checkpoints ? attempt - 1 : 0 } = job;
  return attempt - 1 - forgiven - (retries - retries_left) >= RETRY_AFTERS_MAX;
}

/** Returns whether the outcome is a failure, and not a request to wait that the job is granted. */
export function isFailure(job: Assignment, outcome: Outcome): boolean {
  if (!('error' in outcome)) return false;
  if (job.isSealed) return outcome.final === true;
  if (outcome.retry_after_ms === undefined) return true;
  return job.at_most_once === true || (!outcome.counts && hasUsedAllDelays(job));
}

/** Returns whether only the wait for steps can have run into a timeout or shutdown. */
export function isInTime(outcome: Outcome, scope: StepScope | undefined): boolean {
  return scope?.isInTime('output' in outcome ? 'returned' : 'threw') ?? false;
}

export function failedAttempt(job: Assignment, outcome?: Outcome): FailedAttempt {
  const { id, queue, attempt, retries_left } = job;
  const meta = visibleMeta(job.meta);
  const isFinal = retries_left === 0 || (outcome !== undefined && 'final' in outcome);
  return { id, task: meta.task ?? null, queue, attempt, meta, isFinal };
}

/** Leaves a job to a worker of another release or app. */
class Declined extends RetryAfter {
  constructor(reason: string) {
    // Workers take turns, so with a fixed delay, two jobs could each return to the wrong worker.
    super(Math.round(DECLINED_MS * (0.5 + Math.random())));
    this.message = reason;
  }
}

type Served = Declaration & Required<Pick<Declaration, 'handler'>>;

const RELAY: Served = {
  name: RELAY_TASK, queue: '', defaults: {}, rules: {}, version: 1, discardResult: false,
  group: undefined, unique: undefined, finalOn: undefined, parse: undefined, schema: undefined,
  app: undefined, hasChosenQueue: false, handler: (result: unknown) => result,
};

/** Returns the job's task, or throws if the job's metadata asks for another worker. */
function taskOf(app: Registry, { meta = {} }: Assignment): Served {
  const { task: name, task_input: input = 'result' } = meta;
  if (name === undefined) throw new Final('the job names no task: submit it with --meta task=NAME');
  const task = app.tasks.get(name) ?? (name === RELAY_TASK ? RELAY : undefined);
  if (!task?.handler) throw new Declined(`${NOT_UNDERSTOOD.text}know the task ${name}`);
  const owner = task.app && ownerOf(meta);
  if (owner && owner !== task.app) {
    throw new Declined(`${OTHER_APPLICATION.text} (name=${owner}): give each its own queue`);
  }
  const version = readInternal(meta, META_VERSION) ?? '1';
  if (!(Number(version) <= task.version)) {
    throw new Declined(`${NEEDS_VERSION.text}${version} of ${name}, not ${task.version}`);
  }
  if (input !== 'result' && input !== 'results') {
    throw new Declined(`${NOT_UNDERSTOOD.text}know the task_input ${inspect(input)}`);
  }
  return task as Served;
}

function conformed({ name, schema }: Declaration, value: unknown): unknown {
  const outcome = schema ? conform(schema, value) : { value };
  if (typeof outcome !== 'string') return outcome.value;
  throw new Declined(`${NOT_UNDERSTOOD.text}understand an argument of ${name}: ${outcome}`);
}

/** Returns why the worker would leave the job to another, without starting an attempt. */
export async function whyDeclined(
  app: Registry,
  job: Assignment,
  inputs: Host['inputs'],
): Promise<string | undefined> {
  try {
    const task = taskOf(app, job);
    if (task.schema) conformed(task, await readArgument(job, inputs));
  } catch (error) {
    // The attempt reports any other error.
    if (error instanceof Declined) return error.message;
  }
  return undefined;
}

/** Most attempts use no checkpoints, so their scope is created on demand. */
interface Lifetime {
  isOver: boolean;
  scope?: StepScope;
  failures?: StepFailures;
  /** The attempt has aborted a step that outlasted the handler. The handler's outcome stands. */
  hasAbandonedStep?: boolean;
  /** The handler of a child has returned, and its `job.signal` has not shown it an abort. */
  hasReturnedUnaware?: boolean;
  /** Stops waiting for the handler or, outside the handler, for the hooks. */
  abandon?: Abandon | undefined;
}

function isUndisturbed({ hasReturnedUnaware }: Lifetime, { aborter }: Host): boolean {
  return hasReturnedUnaware === true && !aborter.hasInterrupted;
}

/** Throws if an abort discards the handler's result, because the hooks must not see a success. */
function throwIfDiscarded(life: Lifetime, host: Host): void {
  const { why } = (host.aborter.reason ?? {}) as Partial<Aborted>;
  if (why !== 'cancelled' || !isUndisturbed(life, host)) host.aborter.throwIfAborted();
}

/** In a sealed attempt, throws what replaces the result or error of the handler or a hook. */
function throwIfSealed({ scope }: Lifetime, task: Served, host: Host, thrown: unknown): void {
  if (scope?.rejection instanceof RetryFirst) {
    // The retry would also run a step whose error is final.
    throw isFromStep(thrown) && isFinalError(thrown, task) ? thrown : scope.rejection.stepError();
  }
  if (scope?.rejection) throw scope.rejection;
  if (!scope?.suspension) return;
  if (thrown !== undefined && !(thrown instanceof Suspended)) {
    host.log(`[raftq: ${scope.suspension.message}, and ignores this: ${summarize(thrown)}]\n`);
  }
  throw scope.suspension;
}

/** Fails the job if the handler has reached an end of its own after a suspension or a failure. */
function checkEnding({ scope, failures }: Lifetime, thrown?: { error: unknown }): void {
  failures?.handlerEnded(thrown);
  // Any other error may come from a `finally` block, and must not end the job.
  if (!scope?.hasThrownSuspension || (thrown && !(thrown.error instanceof Final))) return;
  const message = `${scope.suspension?.message ?? ''}, but its handler has ` +
    `${thrown ? 'thrown `Final`' : 'returned'}: rethrow \`Suspended\` wherever it is caught`;
  scope.reject(new Final(message, thrown && { cause: thrown.error }));
}

/** Runs `action`, and then waits for the steps that it has left behind. */
async function withSteps<T>(
  task: Served,
  life: Lifetime,
  host: Host,
  action: (abandon: Abandon) => Promise<T>,
  isInHooks = false,
): Promise<T> {
  let ending: Ending = 'threw';
  let thrown: unknown;
  const { abandon } = life;
  try {
    const result = await new Promise<T>((resolve, reject) => {
      life.abandon = reject;
      action(reject).then(resolve, reject);
    });
    ending = 'returned';
    return result;
  } catch (error) {
    thrown = error;
    throw error;
  } finally {
    life.abandon = abandon;
    const reason = life.scope && (await life.scope.settle(ending, isInHooks));
    if (reason) {
      life.hasAbandonedStep = true;
      host.log(`[raftq: ${reason.message}]\n`);
    }
    throwIfSealed(life, task, host, thrown);
    if (!reason && isInHooks && ending === 'returned' && !life.scope?.isInTime(ending)) {
      throwIfDiscarded(life, host);
    }
  }
}

function advise(host: Host, message: string): void {
  try {
    host.advise(message);
  } catch {
    // A logger that treats warnings as errors must not change the attempt's outcome.
  }
}

/** Returns whether the job runs again if its attempt ends with this error. */
function isRetried(error: unknown, job: Assignment, task: Served): boolean {
  if (job.at_most_once === true || isFinalError(error, task)) return false;
  const isFree = error instanceof RetryAfter && !error.counts && !hasUsedAllDelays(job);
  return isFree || job.retries_left > 0;
}

function newDurableState(
  job: Assignment, task: Served, host: Host, life: Lifetime, context: JobContext,
) {
  const killAfterMs = job.kill_after_ms ?? KILL_AFTER_MS_DEFAULT;
  const scope = (life.scope = new StepScope(host, killAfterMs, (reason) => {
    advise(host, reason.message);
    // An abandoned handler may go on calling, which must not cut its hooks' cleanup short.
    const caller = current.getStore();
    ((caller?.host === host ? caller.abandon : undefined) ?? life.abandon)?.(reason);
  }));
  const order = new StepOrder(scope, host.quickTurn);
  if (life.isOver) scope.end();
  const revise = (retries_left: number, forgiven: number) => {
    const known = job.has_checkpoints ? job.forgiven : (job.forgiven ?? 0);
    if (retries_left === job.retries_left && forgiven === known) return;
    Object.assign(job, { retries_left, forgiven });
    host.revised?.({ retries_left, forgiven });
  };
  const progressed = () => {
    failures.noteOutcome(false);
    revise(job.retries, job.attempt - 1);
    Object.assign(context, { isLastAttempt: job.retries_left === 0 });
  };
  const store = host.checkpoints(scope);
  const failures: StepFailures = (life.failures = new StepFailures(scope, {
    order,
    write: (write) => store.writeFailure(write),
    isRetried: (error) => isRetried(error, job, task),
    progressed,
  }));
  const checkpoints = new Checkpoints(store, scope, {
    order,
    failures,
    loaded: (history) => {
      // A wait does not record its attempts, so any earlier attempt may have been free.
      if (history.signals.length > 0) return;
      const attempts = [...history.checkpoints, ...history.failures].map((it) => it.attempt);
      revise(job.retries_left, Math.max(1, ...attempts) - 1);
    },
    progressed,
  });
  let waits: Waits | undefined;
  const openWaits = () => (waits ??= new Waits(scope, {
    jobId: job.id,
    order,
    failures,
    earlier: (name) => checkpoints.earlierSignal(name),
    ask: (request) => store.wait(request),
    progressed,
    delayed: () => host.log(STEPS_DELAY_WAIT, true),
    sealed: (request) => {
      Object.assign(context, { waitingFor: signalOf(request) });
      failures.noteOutcome(false);
      job.isSealed = true;
      host.revised?.({ retries_left: job.retries_left, isSealed: true });
    },
  }));
  let calls: Calls | undefined;
  const openCalls = () => (calls ??= new Calls({
    attempt: job.attempt,
    isAtMostOnce: job.at_most_once === true,
    store,
    waits: openWaits(),
    claim: (name) => checkpoints.claimCall(name),
  }));
  return { checkpoints, waits: openWaits, calls: openCalls };
}

function newContext(job: Assignment, task: Served, host: Host, life: Lifetime): CallingJob {
  let opened: ReturnType<typeof newDurableState> | undefined;
  const durable = (): NonNullable<typeof opened> =>
    (opened ??= newDurableState(job, task, host, life, context));
  const members: Omit<CallingJob, 'signal'> & { signal: LazyAbort } = {
    id: job.id,
    task: task.name,
    queue: job.queue,
    group: job.group,
    attempt: job.attempt,
    isLastAttempt: job.retries_left === 0,
    fence: BigInt(job.fence),
    meta: visibleMeta(job.meta),
    slot: job.slot_ms === undefined ? null : new Date(job.slot_ms),
    slots: job.slots ?? 1,
    resources: job.resources ?? {},
    devices: (resource) => devicesOf(job.resources, resource),
    step: (name, work) => durable().checkpoints.step(name, work) as never,
    cursor: (name, initial) => durable().checkpoints.cursor(name, initial) as never,
    sleep: (name, time) => durable().waits().sleep(name, time),
    waitFor: (name, options) => durable().waits().waitFor(name, options) as never,
    call: (name, child, options) => durable().calls().call('call', name, child, options) as never,
    callAll: (name: string, children: unknown, options: unknown) =>
      durable().calls().call('callAll', name, children, options) as never,
    callAllSettled: (name: string, children: unknown, options: unknown) =>
      durable().calls().call('callAllSettled', name, children, options) as never,
    signal: host.aborter,
    throwIfAborted: () => {
      host.poll();
      host.aborter.throwIfAborted();
    },
    log: (...values) => host.log(`${formatLog(values)}\n`),
    progress: (percent: unknown, note: unknown = '') => {
      if (typeof percent !== 'number') throw wrong('job.progress: `percent`', percent, 'a number');
      if (typeof note !== 'string') throw wrong('job.progress: `note`', note, 'a string');
      const { read } = new TextEncoder().encodeInto(note, new Uint8Array(NOTE_BYTES_MAX));
      // NaN results from 0 / 0, when there is nothing to do.
      host.progress(Math.floor(Math.min(Math.max(percent || 0, 0), 100)), note.slice(0, read));
    },
  };
  const context: CallingJob = withLazySignal(members, job.is_child === true);
  return context;
}

/** Runs a step whose failure would only repeat in a retry. */
async function orFinal<T>(what: string, step: () => T | PromiseLike<T>): Promise<T> {
  try {
    return await step();
  } catch (cause) {
    throw new Final(`${what}: ${messageOf(cause)}`, { cause });
  }
}

function inputValue(input: Input): Promise<unknown> {
  return orFinal(`cannot use the result of job ${input.id}`, () => {
    if (input.status !== 'completed') throw new Error(`its status is ${input.status}`);
    if (input.stdout_cut || input.stdout_base64) throw new Error('it was truncated or is not text');
    return fromJson(input.stdout);
  });
}

async function readArgument(
  { meta, payload }: Assignment,
  inputs: Host['inputs'],
): Promise<unknown> {
  const kind = meta?.task_input;
  if (kind === undefined) {
    if (payload === undefined) throw new Final('the payload is not text: submit JSON');
    return orFinal('cannot read the payload as JSON', () => fromJson(payload));
  }
  if (payload === undefined || !NO_ARGUMENTS.test(payload)) {
    throw new Final(
      'the step has extra arguments, but a Node.js task receives only the previous result: ' +
        'return them from the previous step',
    );
  }
  const results = await Promise.all((await inputs()).map(inputValue));
  if (kind === 'results') return results;
  if (results.length === 1) return results[0];
  throw new Final(`a job in a chain needs one prerequisite, but it has ${results.length}`);
}

function isFinalError(error: unknown, task: Served | undefined): boolean {
  return error instanceof Final || task?.finalOn?.some((kind) => error instanceof kind) === true;
}

function failure(
  error: unknown, job: Assignment, task: Served | undefined, host: Host, life: Lifetime,
): Outcome {
  if (error instanceof Declined) host.declined?.(error.message);
  if (error instanceof RetryAfter) {
    if (error.counts && job.retries_left === 0) {
      return { error: `${error.message}, but the job has no retry left`, final: true };
    }
    const hold = error.holdGroup && job.group !== null ? { hold_group: true as const } : {};
    if (error.counts) {
      return { error: error.message, retry_after_ms: error.delayMs, counts: true, ...hold };
    }
    const limit = `; the job has used all of its ${RETRY_AFTERS_MAX} delays`;
    const text = error.message + (hasUsedAllDelays(job) ? limit : '');
    return { error: text, retry_after_ms: error.delayMs, ...hold };
  }
  // An abort's stack trace shows only this package.
  if (!(error instanceof Aborted)) host.log(`${failedStepLine(error)}${stackTrace(error)}\n`);
  const saved = life.failures?.savedStep(error);
  // An error that only wraps a saved failure keeps the job's retries.
  const step = saved ?? life.failures?.causingStep(error);
  const why = step === undefined ? '' : whyFinal(step);
  const text = summarize(error, SUMMARY_BYTES_MAX - Buffer.byteLength(why)) + why;
  const isFinal = saved !== undefined || isFinalError(error, task);
  return { error: text, ...(isFinal && { final: true }) };
}

/** Without these writes, a later attempt replays a failure or fails with a remedy. */
async function beforeReport(life: Lifetime, host: Host, error: unknown, outcome: Outcome) {
  try {
    await life.failures?.beforeReport(error, 'final' in outcome);
  } catch (cause) {
    if (host.aborter.isAborted || cause === error) return;
    host.log(`[raftq: cannot update the job's saved failures: ${summarize(cause)}]\n`);
  }
}

async function callHandler(
  task: Served, job: Assignment, context: CallingJob, host: Host, life: Lifetime,
) {
  const value = conformed(task, await readArgument(job, () => host.inputs()));
  const { parse } = task;
  const argument = parse ? await orFinal('invalid argument', () => parse(value)) : value;
  // A hook or `parse` may have waited, and another worker may have the job by now.
  host.aborter.throwIfAborted();
  let result: unknown;
  try {
    result = await task.handler(argument, context);
  } catch (error) {
    checkEnding(life, { error });
    // The hooks get a step's real error.
    throw unwrap(error);
  }
  checkEnding(life);
  life.hasReturnedUnaware = job.is_child === true && !host.aborter.isVisible;
  host.poll();
  throwIfDiscarded(life, host);
  if (task.discardResult) return 'null';
  const limits = { bytesMax: outputBytesMax(job), isResult: true };
  try {
    return toJson(result, task.name, 'result', limits);
  } catch (cause) {
    const advice = 'if nothing reads the result, set `discardResult`';
    throw new Final(`cannot store the result: ${messageOf(cause)}; ${advice}`, { cause });
  }
}

/** Runs the attempt. Never rejects. */
export async function runAttempt(app: Registry, job: Assignment, host: Host): Promise<Outcome> {
  let task: Served | undefined;
  const life: Lifetime = { isOver: false };
  try {
    const served = (task = taskOf(app, job));
    const context = newContext(job, served, host, life);
    const handle = () => callHandler(served, job, context, host, life);
    // The hooks enclose the handler's steps, and can also start their own.
    const handleInHooks = (abandon: Abandon) => current.run({ context, host, abandon }, handle);
    const inHooks = () => withSteps(served, life, host, handleInHooks, true);
    const hooked = () => around(app.runHooks, context, inHooks);
    const run = () => withSteps(served, life, host, app.runHooks.length > 0 ? hooked : handle);
    const output = await current.run({ context, host }, run);
    return isUndisturbed(life, host) ? { output, undisturbed: true } : { output };
  } catch (thrown) {
    const suspension = life.scope?.suspension;
    // The cluster turns the plain failure of a sealed attempt into the wait.
    if (suspension && thrown === suspension) return { error: suspension.message };
    let error = unwrap(thrown);
    let outcome: Outcome;
    try {
      // A retry would run the step again, although its error is final.
      const errors = [error, ...(life.scope?.lateErrors ?? [])];
      error = errors.find((each) => isFinalError(each, task)) ?? error;
      outcome = failure(error, job, task, host, life);
    } catch {
      outcome = { error: 'the handler threw a value that cannot be printed' };
    }
    // The code that aborted the attempt reports the reason.
    const stands = life.hasAbandonedStep ?? life.scope?.isInTime('threw');
    if (stands === true || !host.aborter.isAborted) {
      if (life.failures) await beforeReport(life, host, error, outcome);
      if (isFailure(job, outcome)) app.monitor.notify(error, failedAttempt(job, outcome));
    }
    return outcome;
  } finally {
    life.isOver = true;
    life.scope?.end();
  }
}
