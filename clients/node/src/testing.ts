// An in-memory queue with its own clock, for testing tasks without a cluster.

import { AsyncLocalStorage, AsyncResource } from 'node:async_hooks';
import { isDeepStrictEqual } from 'node:util';

import {
  type Assignment, KILL_AFTER_MS_DEFAULT, type Outcome, RETRY_AFTERS_MAX, failedAttempt, isInTime,
  label, runAttempt, timeoutMessage,
} from './attempt.js';
import {
  type Accepted, type Backend, type ChildJob, type Cron, DATA_BYTES_MAX, type FailureWatch,
  type JobAction, type JobFilter, type JobInfo, type NewJob, type QueueCounts, type SignalReceipt,
  type StoredCron, type StoredJob, isFinished,
} from './backend.js';
import type { CallPart, CallRequest, CallResponse, ChildResult } from './calls.js';
import type { Checkpoint, CheckpointWrite } from './checkpoints.js';
import { afterMicrotasks, nextTurn } from './clock.js';
import { type Duration, durationMs } from './duration.js';
import { Aborted, Final, RaftqError } from './errors.js';
import { elementId, newJobId } from './ids.js';
import { JobLog } from './job-log.js';
import { LazyAbort } from './lazy-abort.js';
import { visibleMeta } from './meta.js';
import { TIMER_MS_MAX } from './options.js';
import { PREREQUISITE, TIMED_OUT } from './phrases.js';
import type { Registry } from './registry.js';
import type { Grant } from './resources.js';
import type { FailureWrite } from './step-failures.js';
import type { StepScope } from './step-scope.js';
import { MemoryCheckpoints, matcher } from './testing-checkpoints.js';
import {
  DEPTH_MAX, MemoryCall, arrayEnding, childOutcome, childProgress,
} from './testing-children.js';
import { MemorySignals } from './testing-signals.js';
import {
  type Signal, type WaitRequest, isTimeoutOrFailedCall, signalOf, waitLabel,
} from './waits.js';
import { type Vertex, type Workflow, connected, summarize } from './workflow.js';

/** Maximum attempts in one call, so that a task that keeps submitting itself fails its test. */
const ATTEMPTS_MAX = 100_000;

/** Replaces the cluster until it is closed. Jobs run one at a time, and only when asked to. */
export interface TestQueue {
  /** Every submitted job except the array of a `callAll()`, in order, with argument and result. */
  readonly jobs: (JobInfo & { argument: unknown; result: unknown })[];
  /** The queue's clock. `Date.now()` and timers are not affected. */
  readonly now: Date;
  /** Runs all jobs to their end, and skips delays, backoffs and sleeps. Open waits time out. */
  run(): Promise<void>;
  /** Moves the clock forward, and runs the jobs that become due, each up to its next wait. */
  advance(time: Duration): Promise<void>;
  /** Connects the app to its cluster again. */
  close(): void;
}

interface Entry extends Vertex {
  job: NewJob;
  result: string;
  dueMs: number;
  inputs: Entry[];
  children: Entry[];
  /** By name. A restart discards them. */
  calls: Map<string, MemoryCall<Entry>>;
  /** Set for a child, and for an array of children and its elements. */
  caller?: Caller;
  isBatch: boolean;
  isOpenBatch: boolean;
  runs: number;
  failures: number;
  retryAfters: number;
  saved: MemoryCheckpoints;
  signals: MemorySignals;
  abort?: LazyAbort | undefined;
}

interface Caller {
  parent: Entry;
  call: MemoryCall<Entry>;
  /** The number of the child's ancestors. */
  depth: number;
}

/** Returns the wait of a call, unless a restart has discarded it. */
function waitOf({ parent, call }: Caller) {
  return parent.calls.get(call.name) === call ? parent.signals.find(call.name) : undefined;
}

/** Returns whether the job is a child that may no longer run. */
function hasCallEnded({ caller }: Entry): boolean {
  if (!caller) return false;
  const wait = waitOf(caller);
  if (wait?.state !== 'open' || wait.hasTimedOut) return true;
  return isFinished(caller.parent.info.status);
}

/** Returns whether the parent has gone on after the call, so that only a `redo` reopens it. */
function isHandled(caller: Caller): boolean {
  return waitOf(caller)?.state !== 'open' && caller.parent.signals.lastTimeout !== caller.call.name;
}

/** Returns the jobs that a retry of their workflow reaches. A parent precedes its children. */
function repairable(entries: Entry[]): Entry[] {
  const found = new Set<Entry>();
  for (const entry of entries.filter((it) => isApplicable('retry', it))) {
    const { caller } = entry;
    const isReopened = caller && found.has(caller.parent) && waitOf(caller) && !isHandled(caller);
    if (isReopened || !hasCallEnded(entry)) found.add(entry);
  }
  return [...found];
}

function retryRefusal(id: string, caller: Caller): string {
  const { parent: { info }, call: { name } } = caller;
  const redo = isHandled(caller) ? `{ redo: ${JSON.stringify(name)} }` : '';
  let advice = `use retryWorkflow(${redo})`;
  if (!isFinished(info.status)) advice = `its parent ${info.id} continues without it`;
  if (!waitOf(caller) || info.status === 'completed') advice = 'submit the work as a new job';
  return `job ${id} cannot be retried, because its call has ended: ${advice}`;
}

/** Follows the failed elements and calls that have made a job end. */
function innermostCause(entry: Entry): Entry {
  for (let cause = entry; ;) {
    const { info, isArray, inputs, calls, signals } = cause;
    const name = signals.lastTimeout ?? '';
    const child = signals.find(name)?.state === 'received' ? calls.get(name)?.child : undefined;
    const next = isArray ? inputs.find((it) => it.info.status === info.status) : child;
    if (!next) return cause;
    cause = next;
  }
}

function partOf({ name, count, digests, jobs }: MemoryCall<Entry>, from: number): CallPart {
  const results = jobs.slice(from).map(({ info: { id, status, error }, result }) => (
    { id, status: status as ChildResult['status'], stdout: result, error }
  ));
  return { name, count, digests, results };
}

function isBlocked({ isOpenBatch, inputs }: Entry): boolean {
  return isOpenBatch || !inputs.every(({ info }) => isFinished(info.status));
}

function isApplicable(action: JobAction, { info: { status } }: Entry): boolean {
  if (action === 'run-now') return status === 'pending';
  return action === 'cancel' ? !isFinished(status) : status === 'failed' || status === 'cancelled';
}

function infoOf({ info, calls, signals: { open, wakeMs } }: Entry): JobInfo {
  if (!open || wakeMs === 0 || info.status !== 'pending') return { ...info };
  const child = calls.get(open.name)?.child;
  const progress = child && childProgress(child.info, child.inputs.map((it) => it.info));
  return { ...info, waitingFor: signalOf(open), progress: progress ?? info.progress };
}

function stored(entry: Entry): StoredJob {
  const { job, result, isBatch } = entry;
  const { unique, after = [], batch, meta } = job;
  return { info: infoOf(entry), result, unique, after, batch, isBatch, meta };
}

/** Like a worker, stops waiting for a handler that still runs `killAfterMs` after its abort. */
function unlessStuck(running: Promise<Outcome>, signal: AbortSignal, killAfterMs: number) {
  return new Promise<Outcome>((resolve) => {
    let timer: NodeJS.Timeout | undefined;
    const onAbort = () => (timer = setTimeout(resolve, killAfterMs, { error: 'stuck' }));
    if (signal.aborted) onAbort();
    else signal.addEventListener('abort', onAbort);
    void running.then((outcome) => {
      signal.removeEventListener('abort', onAbort);
      clearTimeout(timer);
      resolve(outcome);
    });
  });
}

export class MemoryQueue implements Backend, TestQueue {
  readonly close: () => void;
  readonly #app: Registry;
  readonly #resources: Map<string, Grant[string]>;
  readonly #entries = new Map<string, Entry>();
  /** The children that were cancelled while they ran, until their handlers have ended. */
  readonly #withdrawn = new Set<Entry>();
  readonly #paused = new Set<string>();
  readonly #crons = new Map<string, Cron>();
  readonly #watches: FailureWatch[] = [];
  /** Every attempt starts in the context of `app.testing()`, whichever code runs the queue. */
  readonly #inContext = AsyncLocalStorage.snapshot();
  #nowMs = Date.now();
  #fence = 0;
  #finishes = 0;

  constructor(app: Registry, resources: Grant, close: () => void) {
    this.#app = app;
    this.#resources = new Map(Object.entries(resources));
    this.close = close;
  }

  get jobs(): TestQueue['jobs'] {
    const entries = [...this.#entries.values()].filter((it) => !it.isArray);
    return entries.map(({ job, info, result }) => ({
      ...info,
      argument: JSON.parse(job.payload) as unknown,
      result: info.status === 'completed' ? (JSON.parse(result) as unknown) : undefined,
    }));
  }

  get now(): Date {
    return new Date(this.#nowMs);
  }

  run(): Promise<void> {
    return this.#runUntil(Infinity);
  }

  async advance(time: Duration): Promise<void> {
    const endMs = this.#nowMs + durationMs(time, 'advance: `time`');
    await this.#runUntil(endMs);
    this.#nowMs = Math.max(this.#nowMs, endMs);
    this.#expireCalls();
  }

  async submit(jobs: NewJob[]): Promise<Accepted[]> {
    await Promise.resolve();
    for (const job of jobs) this.#check(job);
    return jobs.map((job) => this.#add(job, false));
  }

  openBatch(callback: NewJob): Promise<Accepted> {
    this.#check(callback);
    return Promise.resolve(this.#add(callback, true));
  }

  closeBatch(id: string): Promise<void> {
    this.#find(id).isOpenBatch = false;
    return Promise.resolve();
  }

  async get(id: string): Promise<StoredJob> {
    await Promise.resolve();
    return stored(this.#find(id));
  }

  /** Waiting for a job runs the queue, so that `result()` needs no call of `run()`. */
  async wait(id: string, timeoutMs: number, signal: AbortSignal): Promise<StoredJob | undefined> {
    const entry = this.#find(id);
    const isDone = () => isFinished(entry.info.status);
    for (const deadline = performance.now() + timeoutMs; !isDone();) {
      signal.throwIfAborted();
      if (performance.now() >= deadline) return undefined;
      await this.#runUntil(Infinity, isDone);
      // Another caller may be running the job.
      if (!isDone()) await nextTurn();
    }
    return stored(entry);
  }

  async *list({ batch, ...filter }: JobFilter): AsyncGenerator<StoredJob> {
    await Promise.resolve();
    const entries = batch ? this.#find(batch).inputs : [...this.#entries.values()].reverse();
    const keys = Object.keys(filter) as (keyof typeof filter)[];
    const fits = ({ info }: Entry) => keys.every((key) => (filter[key] ?? info[key]) === info[key]);
    yield* entries.filter(fits).map(stored);
  }

  warn(message: string): void {
    this.#app.monitor.warn(message);
  }

  async act(action: JobAction, ids: string[], redo: string[] = []): Promise<(string | null)[]> {
    await Promise.resolve();
    const named = redo.length > 0 ? ids.map((id) => this.#find(id)) : [];
    this.#redo(named.flatMap((it) => (it.isArray ? it.inputs : it)), redo);
    return ids.map((id) => {
      if (action === 'cancel' && !this.#entries.has(id)) return `there is no job ${id}`;
      const entry = this.#find(id);
      if (!isApplicable(action, entry)) return `job ${id} is ${entry.info.status}`;
      const isRetry = action === 'retry' || action === 'restart';
      if (isRetry && entry.caller && hasCallEnded(entry)) return retryRefusal(id, entry.caller);
      this.#apply(action, entry);
      return null;
    });
  }

  async sendSignal(id: string, name: string, value: string, key?: string): Promise<SignalReceipt> {
    await Promise.resolve();
    const entry = this.#find(id);
    const { signals, info } = entry;
    const receipt = signals.send({ signal: name, key, value }, info.status, this.#nowMs);
    if (signals.open) entry.dueMs = Math.min(entry.dueMs, signals.wakeMs);
    return receipt;
  }

  async why(id: string): Promise<string[]> {
    const { status } = (await this.get(id)).info;
    const { dueMs, signals: { open } } = this.#find(id);
    if (open && status === 'pending' && dueMs > this.#nowMs) {
      return [`The job is ${waitLabel(open)} until ${new Date(open.deadlineMs).toISOString()}.`];
    }
    return [`The job is ${status} in the test queue.`];
  }

  async checkpoints(id: string): Promise<Checkpoint[]> {
    await Promise.resolve();
    return this.#find(id).saved.checkpoints;
  }

  async workflow(id: string): Promise<Workflow> {
    await Promise.resolve();
    const entries = this.#connected(id);
    return summarize(entries, repairable(entries));
  }

  async actOnWorkflow(action: 'cancel' | 'retry', id: string, redo?: string[]): Promise<number> {
    if (redo) this.#redo(this.#connected(id), redo);
    const all = this.#connected(id);
    const entries =
      action === 'retry' ? repairable(all) : all.filter((it) => isApplicable(action, it));
    // An action also reaches elements and children, so the results would not count those.
    await this.act(action, entries.map(({ job }) => job.id));
    return entries.length;
  }

  counts(queue: string): Promise<QueueCounts> {
    const counts = { pending: 0, held: 0, running: 0, completed: 0, failed: 0, cancelled: 0 };
    for (const entry of this.#entries.values()) {
      if (entry.job.queue !== queue) continue;
      counts[entry.info.status]++;
      const isHeld = entry.dueMs > this.#nowMs || isBlocked(entry);
      if (entry.info.status === 'pending' && isHeld) counts.held++;
    }
    return Promise.resolve({ ...counts, isPaused: this.#paused.has(queue) });
  }

  setPaused(queue: string, isPaused: boolean): Promise<void> {
    if (isPaused) this.#paused.add(queue);
    else this.#paused.delete(queue);
    return Promise.resolve();
  }

  /** The test queue ignores limits and rates, and keeps all jobs. */
  setRules(): Promise<void> {
    return Promise.resolve();
  }

  crons(only?: string): Promise<StoredCron[]> {
    const crons = [...this.#crons.values()].filter(({ name }) => (only ?? name) === name);
    return Promise.resolve(crons.map(({ name, schedule, tz, job }) => (
      { info: { name, schedule, tz, next: null }, task: job.meta.task, source: null }
    )));
  }

  putCron(cron: Cron): Promise<void> {
    this.#crons.set(cron.name, cron);
    return Promise.resolve();
  }

  removeCron(name: string): Promise<void> {
    this.#crons.delete(name);
    return Promise.resolve();
  }

  watchFailures(watch: FailureWatch): Promise<{ done: Promise<void> }> {
    this.#watches.push(watch);
    return Promise.resolve({ done: Promise.resolve() });
  }

  #find(id: string): Entry {
    const entry = this.#entries.get(id);
    if (!entry) throw new RaftqError('NOT_FOUND', `the test queue has no job ${id}`);
    return entry;
  }

  #connected(id: string): Entry[] {
    return connected([...this.#entries.values()], this.#find(id));
  }

  /** Forgets the matching saved failures, and reopens the matching timeouts and failed calls. */
  #redo(entries: Entry[], patterns: string[]): void {
    const ended = entries.filter((it) => isApplicable('retry', it));
    for (const pattern of patterns) {
      const matches = matcher(pattern);
      let count = 0;
      for (const { saved, signals } of ended) {
        const failures = saved.failures.filter(({ name }) => matches(name));
        const waits = signals.waits().filter((it) => isTimeoutOrFailedCall(it) && matches(it.name));
        for (const failure of failures) saved.forgetFailure(failure);
        for (const wait of waits) signals.reopen(wait);
        count += failures.length + waits.length;
      }
      if (count > 0) continue;
      const message = `no saved failure, timeout or failed call matches ${JSON.stringify(pattern)}`;
      throw new RaftqError('FAILED_PRECONDITION', message);
    }
  }

  /** Also applies a cancellation or a retry to the descendants that it concerns. */
  #apply(action: JobAction, first: Entry): void {
    if (action === 'run-now') return void (first.dueMs = this.#nowMs);
    // The loop also visits the jobs that it adds, because a deep tree would overflow the stack.
    const entries = [first];
    for (const entry of entries) {
      if (!isApplicable(action, entry)) continue;
      if (entry.isArray) entries.push(...entry.inputs);
      else if (action === 'cancel') entries.push(...this.#cancel(entry));
      else entries.push(...this.#retry(entry, action === 'restart'));
    }
  }

  /** Returns the job's children. */
  #cancel(entry: Entry): Entry[] {
    const error = hasCallEnded(entry) ? "cancelled because its parent's call has ended" : null;
    this.#end(entry, 'cancelled', error);
    entry.signals.keepLastTimeout();
    if (entry.abort && entry.caller) this.#withdrawn.add(entry);
    entry.abort?.abort(new Aborted('cancelled', 'the job was cancelled'));
    return entry.children;
  }

  /** Returns the children of the calls that the retry has reopened. */
  #retry(entry: Entry, isRestart: boolean): Entry[] {
    for (const { info } of new Set([entry, this.#arrayOf(entry) ?? entry])) {
      Object.assign(info, { status: 'pending', error: null, finishedAt: null });
    }
    entry.failures = 0;
    if (entry.signals.open) entry.dueMs = this.#nowMs;
    entry.signals.reopenForRetry();
    if (isRestart) {
      entry.saved = new MemoryCheckpoints();
      entry.signals = this.#newSignals();
      entry.calls = new Map();
    }
    return entry.children.filter((child) => !hasCallEnded(child));
  }

  #newSignals(): MemorySignals {
    return new MemorySignals((id) => {
      const child = this.#entries.get(id);
      // An empty list has an id, but no job.
      if (!child) return { child_status: 'completed' };
      return childOutcome(child.info, child.isArray === true, innermostCause(child).info);
    });
  }

  #arrayOf({ job: { batch } }: Entry): Entry | undefined {
    const callback = batch === undefined ? undefined : this.#find(batch);
    return callback?.isArray && callback;
  }

  /** Cancels the unfinished children of the calls whose deadlines have passed. */
  #expireCalls(): boolean {
    let hasExpired = false;
    for (const entry of this.#entries.values()) {
      const { caller, info } = entry;
      if (caller?.call.child !== entry || isFinished(info.status)) continue;
      if ((waitOf(caller)?.deadlineMs ?? Infinity) > this.#nowMs) continue;
      caller.parent.signals.expire(caller.call.name);
      this.#apply('cancel', entry);
      hasExpired = true;
    }
    return hasExpired;
  }

  /** Returns a test for the jobs that must wait until a cancelled child has stopped. */
  #heldByStops(): (entry: Entry) => boolean {
    const stopping = new Set(this.#withdrawn);
    if (stopping.size === 0) return () => false;
    // The loop also visits the jobs that it adds.
    for (const { caller } of stopping) if (caller) stopping.add(caller.parent);
    const keyOf = ({ job }: Entry) => job.unique && `${job.queue} ${job.unique}`;
    const keys = new Set([...stopping].map(keyOf).filter(Boolean));
    return (it) => keys.has(keyOf(it)) || [it, ...it.inputs].some((each) => stopping.has(each));
  }

  /** Throws if the cluster would reject the job, or could never start it. */
  #check(job: NewJob): void {
    this.#grant(job);
    const identity = (it: NewJob) => ({ ...it, batch: it.batch, meta: null });
    const known = this.#entries.get(job.id)?.job;
    if (known && !isDeepStrictEqual(identity(known), identity(job))) {
      throw new RaftqError('ALREADY_EXISTS', `job ${job.id} exists with other content`);
    }
  }

  /** Returns a job's resources. Throws if the job could never start. */
  #grant({ need = {} }: ChildJob): Grant {
    return Object.fromEntries(Object.entries(need).map(([name, amount]) => {
      const offer = this.#resources.get(name) ?? amount;
      const most = typeof offer === 'number' ? offer : offer.length;
      if (amount > most) {
        throw new TypeError(`the job needs ${name}=${amount}, but the test queue has only ${most}`);
      }
      return [name, typeof offer === 'number' ? amount : offer.slice(0, amount)];
    }));
  }

  #keyHolder({ queue, unique }: NewJob): Entry | undefined {
    if (unique === undefined) return undefined;
    return [...this.#entries.values()].findLast(({ job, info }) => {
      if (job.queue !== queue || job.unique !== unique) return false;
      if (job.uniqueFor) return this.#nowMs < info.createdAt.getTime() + job.uniqueFor;
      return job.uniqueUntil === 'started' ? info.startedAt === null && info.status === 'pending'
        : !isFinished(info.status);
    });
  }

  #add(job: NewJob, isOpenBatch: boolean): Accepted {
    const { id, queue } = job;
    const meta = visibleMeta(job.meta);
    if (this.#entries.has(id)) return { id, created: false };
    const holder = this.#keyHolder(job);
    if (holder) {
      const { status } = holder.info;
      if (!job.replace) return { id: holder.job.id, created: false };
      if (status === 'running' || status === 'completed') {
        throw new RaftqError('FAILED_PRECONDITION', `job ${holder.job.id} is ${status}`);
      }
      if (status === 'pending') this.#finish(holder, 'cancelled', `replaced by job ${id}`);
    }
    const entry: Entry = {
      job,
      info: {
        id, task: meta.task ?? null, queue, group: job.group ?? null, status: 'pending', attempt: 1,
        error: null, progress: null, meta, logs: '', createdAt: this.now, startedAt: null,
        finishedAt: null,
      },
      result: '',
      dueMs: job.at ?? this.#nowMs + (job.delay ?? 0),
      inputs: (job.after ?? []).map((each) => this.#find(each)),
      children: [],
      calls: new Map(),
      isBatch: isOpenBatch,
      isOpenBatch,
      finishOrder: 0,
      runs: 0,
      failures: 0,
      retryAfters: 0,
      saved: new MemoryCheckpoints(),
      signals: this.#newSignals(),
    };
    this.#entries.set(id, entry);
    if (job.batch !== undefined) this.#find(job.batch).inputs.push(entry);
    return { id, created: true };
  }

  /** Chooses by start time, then by priority, then in submission order. */
  #next(): Entry | undefined {
    const startMs = (entry: Entry) => Math.max(entry.dueMs, this.#nowMs);
    const priority = (entry: Entry) => entry.job.priority ?? 5;
    const isHeld = this.#heldByStops();
    let best: Entry | undefined;
    for (const entry of this.#entries.values()) {
      if (entry.info.status !== 'pending' || this.#paused.has(entry.job.queue)) continue;
      if (isBlocked(entry) || isHeld(entry)) continue;
      if (!best || (startMs(entry) - startMs(best) || priority(best) - priority(entry)) < 0) {
        best = entry;
      }
    }
    return best;
  }

  async #runUntil(endMs: number, isDone = () => false): Promise<void> {
    for (let attempts = 0; attempts < ATTEMPTS_MAX; attempts++) {
      const entry = this.#next();
      if (!entry || entry.dueMs > endMs || isDone()) return;
      if (entry.dueMs > this.#nowMs) {
        this.#nowMs = entry.dueMs;
        if (this.#expireCalls()) continue;
      }
      const failed = entry.inputs.find(({ info }) => info.status !== 'completed')?.info;
      if (failed) {
        this.#finish(entry, 'failed', `${PREREQUISITE.text}${failed.id} is ${failed.status}`);
      }
      else await this.#inContext(() => AsyncResource.bind(() => this.#attempt(entry))());
      if (entry.info.status !== 'failed') continue;
      for (const watch of this.#watches) {
        const { queue, signal } = watch;
        if (queue === entry.job.queue && !signal.aborted) await watch.failed({ ...entry.info });
      }
    }
    throw new Error(`jobs remain after ${ATTEMPTS_MAX} attempts: use advance() to limit the time`);
  }

  async #attempt(entry: Entry): Promise<void> {
    const { job, info } = entry;
    Object.assign(info, { status: 'running', attempt: ++entry.runs, startedAt: this.now });
    // A woken job has all its retries.
    if (entry.signals.open && entry.signals.wakeMs <= this.#nowMs) entry.failures = 0;
    entry.signals.startAttempt();
    const { checkpoints, failures } = entry.saved;
    const history = { checkpoints, failures, signals: entry.signals.waits() };
    const killAfterMs = job.killAfter ?? KILL_AFTER_MS_DEFAULT;
    const assignment: Assignment = {
      id: job.id, queue: job.queue, attempt: info.attempt, fence: ++this.#fence,
      payload: job.payload, meta: job.meta, group: info.group, timeout_ms: job.timeout,
      retries_left: (job.retries ?? 0) - entry.failures, keep_output: DATA_BYTES_MAX,
      retries: job.retries ?? 0, at_most_once: job.atMostOnce ?? false,
      slots: job.slots ?? 1, resources: this.#grant(job),
      has_checkpoints: Object.values(history).some((it) => it.length > 0),
      kill_after_ms: killAfterMs, is_child: entry.caller !== undefined,
    };
    const abort = (entry.abort = new LazyAbort());
    const { signal } = abort;
    const deadline = performance.now() + (job.timeout ?? Infinity);
    let timeout: Aborted | undefined;
    const expire = () => {
      abort.abort((timeout ??= new Aborted('timeout', timeoutMessage(assignment))));
    };
    const poll = () => {
      if (performance.now() >= deadline) expire();
    };
    const timer = job.timeout && setTimeout(expire, Math.min(job.timeout, TIMER_MS_MAX));
    const log = new JobLog();
    let steps: StepScope | undefined;
    const running = runAttempt(this.#app, assignment, {
      aborter: abort,
      poll,
      abort: (reason) => abort.abort(reason),
      log: (text) => log.append(text),
      advise: (message) => this.#app.monitor.logger.warn(`${label(assignment)}: ${message}`),
      progress: (percent, note) => (info.progress = { percent, note }),
      inputs: () => Promise.resolve(entry.inputs.map(({ info: { id, status }, result }) => (
        { id, status, stdout: result }
      ))),
      // A test may advance its fake timers in the next turn, so the handler must have set its own.
      quickTurn: afterMicrotasks,
      checkpoints: (scope) => {
        steps = scope;
        return {
          read: () => Promise.resolve(history),
          wait: (request) => Promise.resolve().then(() => this.#waitForSignal(entry, request)),
          call: (request) => Promise.resolve().then(() => {
            scope.checkRunning();
            return this.#call(entry, request);
          }),
          readCalls: (name, from) => {
            const call = entry.calls.get(name);
            return Promise.resolve(call ? [partOf(call, from)] : []);
          },
          save: (write) => Promise.resolve().then(() => this.#save(entry, write)),
          writeFailure: (write) => Promise.resolve().then(() => this.#writeFailure(entry, write)),
        };
      },
    });
    const outcome = await unlessStuck(running, signal, killAfterMs);
    clearTimeout(timer);
    poll();
    info.logs = log.text(DATA_BYTES_MAX);
    if (entry.abort !== abort) return;
    entry.abort = undefined;
    const isKept = this.#withdrawn.delete(entry) && 'undisturbed' in outcome && !timeout;
    if (info.status !== 'running' && !isKept) return;
    if (isInTime(outcome, steps)) timeout = undefined;
    if (timeout && !entry.signals.open) {
      this.#app.monitor.notify(timeout, failedAttempt(assignment));
    }
    this.#settle(entry, timeout ? { error: timeout.message } : outcome);
  }

  /** Returns the checkpoint's position. */
  #save(entry: Entry, write: CheckpointWrite): number {
    const checkpoint = { ...write, attempt: entry.info.attempt, savedMs: this.#nowMs };
    const { position, isProgress } = entry.saved.save(checkpoint);
    if (isProgress) {
      entry.failures = entry.retryAfters = 0;
      entry.signals.keepLastTimeout();
    }
    return position;
  }

  #writeFailure(entry: Entry, write: FailureWrite): true {
    const { saved, signals, info: { attempt } } = entry;
    if (write.operation === 'forget') saved.forgetFailure(write);
    else signals.keepLastTimeout();
    if (write.operation === 'save' && saved.saveFailure({ ...write, attempt })) {
      entry.failures = entry.retryAfters = 0;
    }
    return true;
  }

  #call(entry: Entry, request: CallRequest): CallResponse {
    const { name, timeoutMs } = request;
    const waitRequest = { name, timeoutMs, sleep: false, isCall: true } as const;
    entry.signals.check(waitRequest);
    const known = entry.calls.get(name);
    known?.match(request);
    const call = known ?? this.#startCall(entry, request);
    const earlier = entry.signals.find(name);
    const wait =
      earlier?.state === 'received' ? earlier : this.#waitForSignal(entry, waitRequest, call.id);
    // With a timeout of 0, the children have not been cancelled yet.
    if (wait.state === 'timed_out' && call.child) this.#apply('cancel', call.child);
    return { wait, calls: wait.state === 'received' ? [partOf(call, 0)] : [] };
  }

  #startCall(parent: Entry, request: CallRequest): MemoryCall<Entry> {
    const { name, isArray, jobs = [] } = request;
    const depth = (parent.caller?.depth ?? 0) + 1;
    const refusal = (why: string) => new Final(`cannot call ${JSON.stringify(name)}: ${why}`);
    if (parent.saved.checkpoints.some((it) => it.name === name)) {
      throw refusal('the name was saved as a step: give the call another name');
    }
    if (depth > DEPTH_MAX) throw refusal(`calls nest at most ${DEPTH_MAX} levels deep: use a loop`);
    for (const job of jobs) this.#grant(job);
    const [id, [first]] = [newJobId(), jobs];
    // The step comes first, because it can exceed a limit.
    const value = JSON.stringify({ child: id, count: isArray ? jobs.length : undefined });
    this.#save(parent, { name, kind: 'step', value });
    const add = (job: NewJob) => this.#find(this.#add(job, false).id);
    const meta = { task: first?.meta.task ?? '' };
    const array =
      isArray && first ? add({ id, queue: first.queue, payload: 'null', meta }) : undefined;
    if (array) Object.assign(array, { isArray, isBatch: true, result: 'null' });
    const children = jobs.map((job, index) => (
      add(array ? { ...job, id: elementId(id, index), batch: id } : { ...job, id })
    ));
    const call = new MemoryCall(request, id, array ?? children[0], children);
    parent.calls.set(name, call);
    if (!call.child) return call;
    for (const each of [call.child, ...children]) each.caller = { parent, call, depth };
    parent.children.push(call.child);
    return call;
  }

  #waitForSignal(entry: Entry, request: WaitRequest, child?: string): Signal {
    if (entry.job.atMostOnce) {
      const reason = 'because a woken job runs again: omit `atMostOnce`';
      throw new Final(`cannot wait for ${JSON.stringify(request.name)}, ${reason}`);
    }
    const signal = entry.signals.wait(request, this.#nowMs, entry.saved.checkpoints.length, child);
    if (signal.state !== 'open') entry.failures = entry.retryAfters = 0;
    return signal;
  }

  #settle(entry: Entry, outcome: Outcome): void {
    const { retries = 0, backoff = 1000, backoffMax = 600_000 } = entry.job;
    const backoffMs = () => Math.min(backoff * 2 ** (entry.failures - 1), backoffMax);
    if (entry.signals.open && !('final' in outcome)) {
      entry.info.status = 'pending';
      delete entry.info.cause;
      entry.dueMs = entry.signals.wakeMs;
      return;
    }
    if (!('final' in outcome)) entry.signals.keepLastTimeout();
    if ('error' in outcome) entry.info.cause = causeOf(outcome.error);
    const retryIn = (ms: number) => {
      entry.info.status = 'pending';
      entry.dueMs = this.#nowMs + ms;
    };
    if ('output' in outcome) {
      entry.result = outcome.output;
      this.#finish(entry, 'completed', null);
    } else if (entry.job.atMostOnce) {
      this.#finish(entry, 'failed', outcome.error);
    } else if (outcome.retry_after_ms !== undefined && outcome.counts) {
      if (++entry.failures > retries) this.#finish(entry, 'failed', outcome.error);
      else retryIn(outcome.retry_after_ms);
    } else if (outcome.retry_after_ms !== undefined && entry.retryAfters++ < RETRY_AFTERS_MAX) {
      retryIn(outcome.retry_after_ms);
    } else if (++entry.failures > retries || outcome.final) {
      this.#finish(entry, 'failed', outcome.error);
    } else {
      retryIn(backoffMs());
    }
  }

  #finish(entry: Entry, status: JobInfo['status'], error: string | null): void {
    this.#end(entry, status, error);
    for (const child of entry.children) this.#apply('cancel', child);
  }

  /** Finishes a job, but leaves its children to the caller. */
  #end(entry: Entry, status: JobInfo['status'], error: string | null): void {
    Object.assign(entry.info, { status, error, finishedAt: this.now });
    if (status === 'completed') delete entry.info.cause;
    else entry.info.cause = status === 'cancelled' ? status : causeOf(error ?? '');
    entry.finishOrder = ++this.#finishes;
    const array = this.#arrayOf(entry);
    const ending = array && arrayEnding(array.inputs.map((it) => it.info));
    if (ending) this.#end(array, ending.status, ending.error);
    const parent = entry.caller?.parent;
    if (parent?.signals.open?.child === entry.job.id) parent.dueMs = this.#nowMs;
  }
}

/** Classifies the errors that the test queue can have, as a cluster does. */
function causeOf(error: string): string {
  if (TIMED_OUT.isIn(error)) return 'timeout';
  return PREREQUISITE.isIn(error) ? 'prerequisite' : 'error';
}
