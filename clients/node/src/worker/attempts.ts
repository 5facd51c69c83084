// The attempts that a worker holds: their slots, timeouts, aborts and logs.

import {
  type Assignment, KILL_AFTER_MS_DEFAULT, type Outcome, outputBytesMax, timeoutMessage,
} from '../attempt.js';
import type { AbortCause } from '../errors.js';
import { JobLog } from '../job-log.js';
import type { ToRunner } from './messages.js';
import type { Reporter } from './reporter.js';

/** Maximum number of jobs in one heartbeat. */
const HELD_MAX = 256;

interface Attempt {
  key: string;
  job: Assignment;
  log: JobLog;
  /** When the timeout expires or, after an abort, when the handler counts as stuck. */
  deadline: number;
  aborted?: { why: AbortCause; message: string };
}

function label({ id, meta }: Assignment): string {
  return `job ${id} (${meta?.task ?? 'no task'})`;
}

export class Attempts {
  readonly #slots: number;
  readonly #reporter: Reporter;
  readonly #send: (message: ToRunner) => void;
  /** The leader refills a cancelled job's slot before the handler has stopped. */
  readonly #waiting = new Map<string, Attempt>();
  readonly #running = new Map<string, Attempt>();
  /** Handlers that have ignored their abort. Their attempts are over. */
  readonly #stuck = new Map<string, Assignment>();
  #heldOffset = 0;

  constructor(slots: number, reporter: Reporter, send: (message: ToRunner) => void) {
    this.#slots = slots;
    this.#reporter = reporter;
    this.#send = send;
  }

  get size(): number {
    return this.#waiting.size + this.#running.size;
  }

  get stuck(): string[] {
    return [...this.#stuck.values()].map(label);
  }

  /** Returns the jobs for the next heartbeat. If there are too many, they take turns. */
  held(): Pick<Assignment, 'id' | 'fence'>[] {
    const all = [...this.#running.values(), ...this.#waiting.values()].filter((it) => !it.aborted);
    const start = this.#heldOffset < all.length ? this.#heldOffset : 0;
    this.#heldOffset = start + HELD_MAX;
    return all.slice(start, start + HELD_MAX).map(({ job: { id, fence } }) => ({ id, fence }));
  }

  add(job: Assignment): void {
    const key = String(job.fence);
    this.#waiting.set(key, { key, job, log: new JobLog(), deadline: Infinity });
    this.#fill();
  }

  started(key: string): void {
    const attempt = this.#running.get(key);
    if (attempt && !attempt.aborted) {
      attempt.deadline = performance.now() + (attempt.job.timeout_ms ?? Infinity);
    }
  }

  log(key: string, text: string, omitted: number): void {
    this.#running.get(key)?.log.append(text, omitted);
  }

  progress(key: string, percent: number, note: string): void {
    const attempt = this.#running.get(key);
    if (attempt && !attempt.aborted) this.#reporter.progress(attempt.job, percent, note);
  }

  finished(key: string, outcome: Outcome): void {
    this.#stuck.delete(key);
    const attempt = this.#running.get(key);
    if (!attempt) return;
    if (!attempt.aborted && performance.now() >= attempt.deadline) {
      attempt.aborted = { why: 'timeout', message: timeoutMessage(attempt.job) };
    }
    this.#end(attempt, outcome);
  }

  abort(key: string, why: AbortCause, message: string): void {
    const attempt = this.#running.get(key) ?? this.#waiting.get(key);
    if (!attempt || attempt.aborted) return;
    attempt.aborted = { why, message };
    attempt.deadline = performance.now() + (attempt.job.kill_after_ms ?? KILL_AFTER_MS_DEFAULT);
    if (this.#waiting.delete(key)) this.#end(attempt, { error: message });
    else this.#send({ type: 'abort', key, why, message });
  }

  abortAll(why: AbortCause, message: string): void {
    this.#waiting.clear();
    for (const key of this.#running.keys()) this.abort(key, why, message);
  }

  checkDeadlines(): void {
    const now = performance.now();
    for (const attempt of this.#running.values()) {
      const { key, job, deadline, aborted } = attempt;
      if (now < deadline) continue;
      if (!aborted) {
        this.abort(key, 'timeout', timeoutMessage(job));
        continue;
      }
      const message = `${label(job)} is still running after its abort (${aborted.message}): ` +
        'pass job.signal to everything that the handler awaits';
      this.#send({ type: 'warn', message });
      attempt.log.append(`[raftq: ${message}]\n`);
      this.#stuck.set(key, job);
      this.#end(attempt, { error: aborted.message });
    }
  }

  /** After an abort, the handler's outcome is ignored, because its work may be incomplete. */
  #end({ key, job, log, aborted }: Attempt, own: Outcome): void {
    this.#running.delete(key);
    // After `lost` and `shutdown` the job is requeued, and a report would use up its attempt. After
    // `cancelled` the report is rejected, but it confirms that the job has stopped.
    if (aborted?.why !== 'lost' && aborted?.why !== 'shutdown') {
      const outcome = aborted ? { error: aborted.message } : own;
      const resultBytes = 'output' in outcome ? Buffer.byteLength(outcome.output) : 0;
      const stderr = log.text(outputBytesMax(job) - resultBytes - 1);
      // `raftq logs` shows the log directly after the result.
      const ending = stderr && 'output' in outcome ? { output: `${outcome.output}\n` } : {};
      this.#reporter.report(job, { ...outcome, ...ending }, stderr);
      if ('error' in outcome && !('retry_after_ms' in outcome) && aborted?.why !== 'cancelled') {
        const message = `${label(job)} failed in attempt ${job.attempt}: ${outcome.error}`;
        this.#send({ type: 'warn', message });
      }
    }
    this.#fill();
  }

  #fill(): void {
    for (const [key, attempt] of this.#waiting) {
      if (this.#running.size >= this.#slots) return;
      this.#waiting.delete(key);
      this.#running.set(key, attempt);
      this.#send({ type: 'start', key, job: attempt.job });
    }
  }
}
