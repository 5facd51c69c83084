// The attempts that a worker holds: their slots, leases, timeouts, aborts and logs.

import {
  type Assignment, KILL_AFTER_MS_DEFAULT, type Outcome, type RetryBudget, failedAttempt, isFailure,
  label, outputBytesMax, timeoutMessage,
} from '../attempt.js';
import { durationText } from '../duration.js';
import type { AbortCause } from '../errors.js';
import { JobLog } from '../job-log.js';
import { WORKER_STOPPED } from '../phrases.js';
import { type Grant, devicesOf } from '../resources.js';
import { GIVE_UP_MS, ORDINARY_LEASE_MS, abortAfterMs } from './lease.js';
import type { Logged } from './live-logs.js';
import { PULSE_MS, SHUTDOWN_MESSAGE, type Settings, type ToRunner } from './messages.js';
import { HOLD_MS, type Pace } from './pace.js';
import type { AttemptId, Reporter } from './reporter.js';

/** Maximum number of jobs in one heartbeat. */
const HELD_MAX = 256;

/** How long an attempt waits for the handler of its job's earlier attempt, or for a device. */
const PREDECESSOR_MS = 10_000;

/** Maximum wait for a running step after the grace period. */
const STEP_WAIT_MS_MAX = 5000;

/** `uncaught` means that code which the handler started has thrown an error that nothing caught. */
type Cause = AbortCause | 'uncaught';

interface Attempt {
  key: string;
  job: Assignment;
  log: JobLog;
  /** The log has only the package's advice, which must not change the result's bytes. */
  isOnlyAdvice?: boolean;
  leaseMs: number;
  /** The runner has said that it called the handler. */
  isStarted?: true;
  /**
   * When the current stage ends: the wait for a slot or a predecessor, the timeout, the time to
   * stop after an abort, or the wait for rejections after the handler has returned.
   */
  deadline: number;
  /** When the grace period ended. */
  overdueAt?: number;
  /** A step is running, or has run since `overdueAt`. A blocked runner could not be asked. */
  isInStep?: boolean;
  aborted?: { why: Cause; message: string };
  /** An uncaught error spoils the result, even if a cancellation came first. */
  hasUncaught?: true;
}

/** A handler that has not returned, and since when it has delayed a later attempt. */
interface Handler {
  job: Assignment;
  blocksSince?: number;
}

/** What the attempts need from the worker. */
export interface Owner {
  send(message: ToRunner): void;
  /** The time since the last acknowledged heartbeat or registration was sent. */
  silenceMs(): number;
  /** Returns a job that has not started to the cluster. */
  giveBack(job: Assignment, reason: string): void;
}

const isLeased = ({ leaseMs }: Attempt) => leaseMs > ORDINARY_LEASE_MS;
const killAfterMs = ({ job }: Attempt) => job.kill_after_ms ?? KILL_AFTER_MS_DEFAULT;
const stepWaitMs = (attempt: Attempt) => Math.min(killAfterMs(attempt) / 2, STEP_WAIT_MS_MAX);
const idOf = ({ job: { id, fence } }: Attempt): AttemptId => ({ id, fence });

/** Returns what the handler is told. Programs may switch exhaustively over `AbortCause`. */
function abortReason(why: Cause, message: string): { why: AbortCause; message: string } {
  if (why !== 'uncaught') return { why, message };
  return { why: 'shutdown', message: `the attempt is stopped after an ${message}` };
}

export class Attempts {
  readonly #slots: number;
  readonly #resources: Grant;
  readonly #reporter: Reporter;
  readonly #pace: Pace;
  readonly #owner: Owner;
  /** Jobs that were assigned ahead, or to the slot of a handler that has not stopped yet. */
  readonly #waiting = new Map<string, Attempt>();
  readonly #running = new Map<string, Attempt>();
  /** Handlers that have just returned. A rejection that they left behind can still fail them. */
  readonly #returned = new Map<string, Attempt & { outcome: Outcome }>();
  /** Handlers that have ignored their abort. Their attempts are over. */
  readonly #stuck = new Map<string, Assignment>();
  /** By job id: the running and stuck handlers. */
  readonly #handlers = new Map<string, Handler>();
  #isHoldCheckScheduled = false;
  #heldOffset = 0;
  #isAbandoned = false;

  constructor({ slots, resources }: Settings, reporter: Reporter, pace: Pace, owner: Owner) {
    this.#slots = slots;
    this.#resources = resources;
    this.#reporter = reporter;
    this.#pace = pace;
    this.#owner = owner;
  }

  get size(): number {
    return this.#waiting.size + this.#running.size + this.#returned.size;
  }

  /** Whether a slot that becomes free finds a job here. */
  get hasSpare(): boolean {
    return this.#waiting.size > 0;
  }

  /** The number of running attempts that can outlive the worker's incarnation. */
  get leased(): number {
    return [...this.#running.values()].filter(isLeased).length;
  }

  get stuck(): string[] {
    return [...this.#stuck.values()].map(label);
  }

  /** Whether attempts were stopped without a report, so that the worker must not release them. */
  get isAbandoned(): boolean {
    return this.#isAbandoned;
  }

  /** If the worker does nothing but wait for stuck handlers, returns since when it has waited. */
  get stalledSince(): number {
    if (this.#running.size > 0) return Infinity;
    const since = ({ job }: Attempt) => this.#blocker(job)?.blocksSince ?? Infinity;
    return Math.min(...[...this.#waiting.values()].map(since));
  }

  /** Returns the jobs for the next heartbeat. If there are too many, they take turns. */
  held(): AttemptId[] {
    const all = [...this.#running.values(), ...this.#waiting.values()].filter((it) => !it.aborted);
    const start = this.#heldOffset < all.length ? this.#heldOffset : 0;
    this.#heldOffset = start + HELD_MAX;
    return all.slice(start, start + HELD_MAX).map(idOf);
  }

  /** Returns the attempts that the next incarnation adopts. Those that still run come first. */
  kept(): AttemptId[] {
    const unreported = [...this.#running.values(), ...this.#returned.values()].map(idOf);
    return [...unreported, ...this.#reporter.unacknowledged()];
  }

  add(job: Assignment): void {
    const key = String(job.fence);
    const leaseMs = job.lease_ms ?? ORDINARY_LEASE_MS;
    this.#mustWait(job);
    const deadline = performance.now() + (job.ahead ? HOLD_MS : PREDECESSOR_MS);
    if (job.ahead && !this.#isHoldCheckScheduled) this.#scheduleHoldCheck(HOLD_MS);
    this.#waiting.set(key, { key, job, log: new JobLog(), leaseMs, deadline });
  }

  /** Starts waiting attempts. A process that was frozen or suspended must not start any. */
  fill(): void {
    if (this.#waiting.size === 0 || this.#owner.silenceMs() >= GIVE_UP_MS) return;
    const jobs: Assignment[] = [];
    const now = performance.now();
    for (const [key, attempt] of this.#waiting) {
      if (this.#running.size >= this.#slots) break;
      if (attempt.job.ahead && now >= attempt.deadline) {
        this.#returnJobsAhead();
        continue;
      }
      if (this.#mustWait(attempt.job)) continue;
      attempt.deadline = Infinity;
      this.#waiting.delete(key);
      this.#running.set(key, attempt);
      this.#handlers.set(attempt.job.id, { job: attempt.job });
      jobs.push(attempt.job);
    }
    if (jobs.length > 0) this.#owner.send({ type: 'start', jobs });
  }

  started(key: string): void {
    const attempt = this.#running.get(key);
    if (!attempt || attempt.isStarted) return;
    attempt.isStarted = true;
    if (!attempt.aborted) {
      attempt.deadline = performance.now() + (attempt.job.timeout_ms ?? Infinity);
    }
  }

  /** A lease never shrinks, but acknowledgements can arrive out of order. */
  extendLease(key: string, leaseMs: number): void {
    const attempt = this.#running.get(key) ?? this.#waiting.get(key);
    if (attempt) attempt.leaseMs = Math.max(attempt.leaseMs, leaseMs);
  }

  /** Returns an attempt that has started, and has not been reported. */
  find(key: string): Logged | undefined {
    return this.#running.get(key) ?? this.#returned.get(key);
  }

  log(key: string, text: string, omitted: number, isOnlyAdvice: boolean): void {
    const attempt = this.#running.get(key) ?? this.#returned.get(key);
    if (!attempt) return;
    attempt.log.append(text, omitted);
    attempt.isOnlyAdvice = isOnlyAdvice;
  }

  progress(key: string, percent: number, note: string): void {
    const attempt = this.#running.get(key);
    if (attempt && !attempt.aborted) this.#reporter.progress(attempt.job, percent, note);
  }

  revised(key: string, budget: RetryBudget): void {
    const attempt = this.#running.get(key);
    if (attempt) Object.assign(attempt.job, budget);
  }

  noteSteps(key: string, isRunning: boolean): void {
    const attempt = this.#running.get(key);
    if (attempt && (isRunning || attempt.overdueAt === undefined)) attempt.isInStep = isRunning;
  }

  /** The runner's next pulse refills the slot, together with the others that have become free. */
  finished(key: string, outcome: Outcome, stands: boolean, tookMs: number | undefined): void {
    const attempt = this.#running.get(key);
    const job = attempt?.job ?? this.#stuck.get(key);
    if (job) this.#handlers.delete(job.id);
    this.#stuck.delete(key);
    this.#running.delete(key);
    if (attempt && tookMs !== undefined) {
      const now = performance.now();
      this.#pace.finished(tookMs, now);
      if (!attempt.aborted && now >= attempt.deadline) {
        attempt.aborted = { why: 'timeout', message: timeoutMessage(attempt.job) };
      }
      const why = attempt.aborted?.why;
      if (stands && (why === 'timeout' || why === 'shutdown')) delete attempt.aborted;
      this.#returned.set(key, Object.assign(attempt, { outcome, deadline: now + PULSE_MS }));
    } else if (attempt) {
      this.#skip(attempt, 'error' in outcome ? outcome.error : 'not started');
    }
  }

  /** Reports the handlers that have returned, once the event loop has turned or is overdue. */
  reportReturned(dueBy = Infinity): void {
    for (const [key, attempt] of this.#returned) {
      if (attempt.deadline > dueBy) return;
      this.#returned.delete(key);
      this.#report(attempt, attempt.outcome);
    }
  }

  uncaught(key: string, message: string): void {
    const returned = this.#returned.get(key);
    const attempt = returned ?? this.#running.get(key);
    if (attempt) attempt.hasUncaught = true;
    if (!returned) this.abort(key, 'uncaught', message);
    else if ('output' in returned.outcome) returned.aborted ??= { why: 'uncaught', message };
  }

  abort(key: string, why: Cause, message: string): void {
    const attempt = this.#running.get(key) ?? this.#waiting.get(key);
    if (!attempt || attempt.aborted) return;
    attempt.aborted = { why, message };
    // Only the wait for a step comes on top of `killAfter`, and not that for a blocked event loop.
    const since = attempt.isInStep ? undefined : attempt.overdueAt;
    attempt.deadline = (since ?? performance.now()) + killAfterMs(attempt);
    if (this.#waiting.delete(key)) this.#skip(attempt, message);
    else this.#owner.send({ type: 'abort', key, ...abortReason(why, message) });
  }

  abortAll(why: AbortCause, message: string): void {
    for (const key of [...this.#waiting.keys(), ...this.#running.keys()]) {
      this.abort(key, why, message);
    }
  }

  /** Called at every tick after the grace period. */
  abortOverdue(): void {
    const now = performance.now();
    for (const attempt of [...this.#waiting.values(), ...this.#running.values()]) {
      const { key, job, isStarted, overdueAt } = attempt;
      const isLimited = job.at_most_once === true || job.has_interruption_limit === true;
      const waitMs = isLimited || !isStarted ? 0 : stepWaitMs(attempt);
      attempt.overdueAt ??= now;
      if (now >= attempt.overdueAt + waitMs) this.abort(key, 'shutdown', SHUTDOWN_MESSAGE);
      else if (overdueAt === undefined) this.#owner.send({ type: 'overdue', key });
    }
  }

  /** Ends the attempts that cannot outlive the incarnation. */
  abortUnleased(message: string): void {
    const ordinary = [...this.#running.values()].filter((attempt) => !isLeased(attempt));
    for (const { key } of [...this.#waiting.values(), ...ordinary]) {
      this.abort(key, 'lost', message);
    }
  }

  /** Lets the cluster count the jobs that the shutdown aborts as lost with their worker. */
  abandon(): void {
    this.#isAbandoned ||= [...this.#running.values()].some((attempt) => !attempt.aborted);
  }

  checkLeases(silenceMs: number): void {
    for (const attempt of this.#running.values()) {
      const { key, job, leaseMs, aborted } = attempt;
      if (aborted || silenceMs < abortAfterMs(leaseMs, killAfterMs(attempt))) continue;
      const message = `its lease of ${durationText(leaseMs)} expired`;
      this.#owner.send({ type: 'warn', message: `stopping ${label(job)}: ${message}` });
      this.abort(key, 'lost', message);
    }
  }

  checkDeadlines(): void {
    const now = performance.now();
    this.reportReturned(now);
    for (const attempt of this.#running.values()) {
      const { key, job, deadline, aborted } = attempt;
      if (now < deadline) continue;
      if (!aborted) {
        this.abort(key, 'timeout', timeoutMessage(job));
        continue;
      }
      const message = `${label(job)} is still running after its abort (${aborted.message}): ` +
        'pass job.signal to everything that the handler awaits';
      this.#owner.send({ type: 'warn', message });
      attempt.log.append(`[raftq: ${message}]\n`);
      this.#running.delete(key);
      this.#stuck.set(key, job);
      this.#report(attempt, { error: aborted.message });
    }
    for (const { key, job, deadline } of this.#waiting.values()) {
      if (now < deadline || job.ahead || !this.#blocker(job)) continue;
      const reason = this.#handlers.has(job.id)
        ? 'its worker still runs an earlier attempt'
        : 'another job still uses its device';
      this.#owner.send({ type: 'warn', message: `returning ${label(job)}: ${reason}` });
      this.#waiting.delete(key);
      this.#owner.giveBack(job, reason);
    }
    this.fill();
  }

  #scheduleHoldCheck(delayMs: number): void {
    this.#isHoldCheckScheduled = true;
    setTimeout(() => this.#checkHold(), delayMs);
  }

  /** Returns all jobs that wait ahead, once the oldest is overdue. */
  #checkHold(): void {
    this.#isHoldCheckScheduled = false;
    const oldest = [...this.#waiting.values()].find(({ job }) => job.ahead);
    if (!oldest) return;
    const leftMs = oldest.deadline - performance.now();
    if (leftMs > 0) this.#scheduleHoldCheck(leftMs);
    else this.#returnJobsAhead();
  }

  #returnJobsAhead(): void {
    this.#pace.pause();
    for (const { key, job } of this.#waiting.values()) {
      if (!job.ahead) continue;
      this.#waiting.delete(key);
      this.#owner.giveBack(job, 'its worker had no free slot');
    }
  }

  /** Returns a handler that the job must wait for. The cluster considers its attempt over. */
  #blocker({ id, resources }: Assignment): Handler | undefined {
    const predecessor = this.#handlers.get(id);
    if (predecessor || !resources) return predecessor;
    const handlers = [...this.#handlers.values()];
    for (const name of Object.keys(resources)) {
      for (const device of devicesOf(resources, name)) {
        const count = (part?: Grant) => devicesOf(part, name).filter((it) => it === device).length;
        const held = handlers.reduce((sum, { job }) => sum + count(job.resources), 0);
        if (held + count(resources) <= count(this.#resources)) continue;
        return handlers.find(({ job }) => count(job.resources) > 0);
      }
    }
    return undefined;
  }

  /** Returns whether the job must wait, and records when its blocker first caused a wait. */
  #mustWait(job: Assignment): boolean {
    const blocker = this.#blocker(job);
    if (blocker) blocker.blocksSince ??= performance.now();
    return blocker !== undefined;
  }

  /** Ends an attempt whose handler was never called. */
  #skip({ job, aborted }: Attempt, reason: string): void {
    if (aborted?.why === 'cancelled') this.#reporter.report(job, { error: aborted.message });
    else this.#owner.giveBack(job, aborted?.message ?? reason);
  }

  /**
   * After an abort, the handler's outcome is ignored, because its work may be incomplete. The
   * report of a withdrawn attempt is rejected, but it confirms the stop and delivers the log. Only
   * a child whose handler has not learned of its cancellation keeps its result.
   */
  #report(attempt: Attempt, own: Outcome): void {
    const { job, log, aborted } = attempt;
    const isKept = aborted?.why === 'cancelled' && 'undisturbed' in own && !attempt.hasUncaught;
    const outcome = aborted && !isKept ? { error: aborted.message } : own;
    const resultBytes = 'output' in outcome ? Buffer.byteLength(outcome.output) : 0;
    const stderr = log.text(outputBytesMax(job) - resultBytes - 1);
    if (aborted?.why === 'shutdown' && this.#isAbandoned) return this.#reporter.forget(job);
    if (aborted?.why === 'lost' || aborted?.why === 'shutdown') {
      const error = aborted.why === 'lost' ? aborted.message : WORKER_STOPPED.text;
      return this.#reporter.report(job, { error, interrupted: true }, stderr, isLeased(attempt));
    }
    // `raftq logs` shows the log directly after the result.
    const hasLog = stderr && !attempt.isOnlyAdvice;
    const ended =
      hasLog && 'output' in outcome ? { ...outcome, output: `${outcome.output}\n` } : outcome;
    this.#reporter.report(job, ended, stderr, isLeased(attempt));
    if ('error' in outcome && isFailure(job, outcome) && aborted?.why !== 'cancelled') {
      const message = `${label(job)} failed in attempt ${job.attempt}: ${outcome.error}`;
      const timeout = aborted?.why === 'timeout' ? aborted.message : undefined;
      this.#owner.send({ type: 'failed', message, attempt: failedAttempt(job, outcome), timeout });
    }
  }
}
