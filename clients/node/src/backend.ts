// What tasks and job handles need from a queue. A cluster and the test queue both provide it.

import type { Checkpoint } from './checkpoints.js';
import type { CheckedRules, CheckedSubmit } from './options.js';
import type { Workflow } from './workflow.js';

/** Maximum size of an argument, and of a result and its log together. */
export const DATA_BYTES_MAX = 1 << 20;

export type JobStatus = 'pending' | 'running' | 'completed' | 'failed' | 'cancelled';

/** A job's state at one moment. */
export interface JobInfo {
  id: string;
  /** The task's name, or `null` if the job is not a task. */
  task: string | null;
  queue: string;
  group: string | null;
  status: JobStatus;
  /** The number of the latest attempt, from 1. */
  attempt: number;
  error: string | null;
  /**
   * Why the job did not complete or, while it is unfinished, why its last attempt failed, such as
   * `timeout` or `worker_lost`. A task's exception is `error`.
   */
  cause?: string;
  /** The name of the token that submitted a command, if the cluster records owners. */
  owner?: string;
  /** The name of the sleep, signal or call that the job waits for. */
  waitingFor?: string;
  progress: { percent: number; note: string } | null;
  meta: Record<string, string>;
  /** What the last finished attempt logged, and its stack trace if it failed. */
  logs: string;
  createdAt: Date;
  startedAt: Date | null;
  finishedAt: Date | null;
}

/** A step or cursor that a job has saved. */
export interface CheckpointInfo {
  name: string;
  kind: 'step' | 'cursor';
  /** A value that is not JSON, such as the output of a shell script's step, is a string. */
  value: unknown;
  /** The attempt that saved the value. */
  attempt: number;
  savedAt: Date;
  /** How long a step ran. */
  durationMs: number | null;
}

/** Confirms that a signal is stored. */
export interface SignalReceipt {
  /** The job's status. A failed job receives the signal only if it is retried. */
  status: JobStatus;
  /** The job already had this signal, key and value, possibly from a retry of this request. */
  duplicate: boolean;
}

export interface NewJob extends CheckedSubmit {
  id: string;
  unique?: string;
  queue: string;
  payload: string;
  meta: Record<string, string>;
  /** Prerequisites, in the order of their results. */
  after?: string[];
  /** The callback of the batch that this job joins. */
  batch?: string | undefined;
}

/** A job of a call. The queue chooses its id. */
export type ChildJob = Omit<NewJob, 'id'>;

/** Identifies the job's group and unique key, within which submits keep their order. */
export function orderKeys({ queue, group, unique }: ChildJob): string[] {
  const keys = group === undefined ? [] : [`${queue} group ${group}`];
  if (unique !== undefined) keys.push(`${queue} unique ${unique}`);
  return keys;
}

export interface Accepted {
  id: string;
  created: boolean;
}

export interface StoredJob {
  info: JobInfo;
  /** The result as JSON, or `null` if it was truncated or is not text. */
  result: string | null;
  /** The unique key, with the task's name. */
  unique: string | undefined;
  after: string[];
  /** The callback of the job's batch. */
  batch: string | undefined;
  /** The job is the callback of a batch. */
  isBatch: boolean;
  /** Includes the package's own entries. */
  meta: Record<string, string>;
}

export type JobFilter =
  Partial<Record<'queue' | 'batch' | 'task' | 'group', string | undefined>> &
  { status?: JobStatus | undefined };

/** The jobs that a queue has now. Purged jobs do not count. */
export interface QueueCounts {
  pending: number;
  /** The pending jobs that wait for a time or for other jobs. */
  held: number;
  running: number;
  completed: number;
  failed: number;
  cancelled: number;
  isPaused: boolean;
}

export interface Cron {
  name: string;
  schedule: string;
  tz: string;
  /** Unless the app declares it, the cluster chooses. */
  missed: string | undefined;
  job: Omit<NewJob, 'id'>;
}

/** A schedule that `task.schedule()` has created. */
export interface ScheduleInfo {
  name: string;
  schedule: string;
  tz: string;
  /** The next run, or `null` if there is none. */
  next: Date | null;
}

export interface StoredCron {
  info: ScheduleInfo;
  task: string | undefined;
  /** The app or file that declares the cron. */
  source: string | null;
}

export interface FailureWatch {
  queue: string;
  signal: AbortSignal;
  /** Never rejects. */
  failed(job: JobInfo): Promise<void>;
  warn(message: string): void;
}

/** `restart` is a retry that discards the checkpoints. */
export type JobAction = 'cancel' | 'retry' | 'restart' | 'run-now';

export interface Backend {
  /** Accepts all jobs or none. Calls with one job keep their order within its `orderKeys`. */
  submit(jobs: NewJob[]): Promise<Accepted[]>;
  /** Returns the token with which the app submits. With `isStale`, first reads its file again. */
  token?(isStale: boolean): string | undefined;
  /** Warns, without a delay, if no worker is large enough for a job that a call has submitted. */
  checkNeeds?(job: ChildJob, id: string): void;
  openBatch(callback: NewJob): Promise<Accepted>;
  closeBatch(id: string): Promise<void>;
  /** With `isMinimal`, as in `wait`, a completed job may lack its logs. */
  get(id: string, signal?: AbortSignal, isMinimal?: boolean): Promise<StoredJob>;
  /** Returns the job once it has finished, or nothing after the timeout. */
  wait(id: string, timeoutMs: number, signal: AbortSignal): Promise<StoredJob | undefined>;
  /** Lists the members of a batch oldest first, and other jobs newest first. */
  list(filter: JobFilter, signal?: AbortSignal): AsyncIterable<StoredJob>;
  /**
   * Returns for each job the reason why the action did not apply, or `null`. A retry first reopens
   * what matches `redo`, and throws if a name matches in none of the jobs.
   */
  act(action: JobAction, ids: string[], redo?: string[]): Promise<(string | null)[]>;
  sendSignal(id: string, name: string, json: string, key?: string): Promise<SignalReceipt>;
  why(id: string): Promise<string[]>;
  /** Returns a job's steps and cursors, in the order of their first saves. */
  checkpoints(id: string): Promise<Checkpoint[]>;
  workflow(id: string): Promise<Workflow>;
  /** Returns the number of changed jobs, or nothing if the cluster does not know workflows. */
  actOnWorkflow(action: 'cancel' | 'retry', id: string, redo?: string[]): Promise<number>;
  counts(queue: string): Promise<QueueCounts>;
  setPaused(queue: string, isPaused: boolean): Promise<void>;
  setRules(queue: string, rules: CheckedRules): Promise<void>;
  /** Returns all crons, or only the one with this name. */
  crons(name?: string): Promise<StoredCron[]>;
  putCron(cron: Cron): Promise<void>;
  removeCron(name: string): Promise<void>;
  /** Resolves once the watch has started. `done` resolves after its signal has aborted. */
  watchFailures(watch: FailureWatch): Promise<{ done: Promise<void> }>;
  /** Passes a warning to the app's logger and hooks. */
  warn(message: string): void;
}

export function isFinished(status: JobStatus): boolean {
  return status !== 'pending' && status !== 'running';
}
