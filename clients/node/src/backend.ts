// What tasks and job handles need from a queue. A cluster and the test queue both provide it.

import type { CheckedSubmit } from './options.js';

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
  progress: { percent: number; note: string } | null;
  meta: Record<string, string>;
  /** What the last finished attempt logged, and its stack trace if it failed. */
  logs: string;
  createdAt: Date;
  startedAt: Date | null;
  finishedAt: Date | null;
}

export interface NewJob extends CheckedSubmit {
  id: string;
  queue: string;
  payload: string;
  meta: Record<string, string>;
  /** Prerequisites, in the order of their results. */
  after?: string[];
  /** The callback of the batch that this job joins. */
  batch?: string;
}

export interface Accepted {
  id: string;
  created: boolean;
}

export interface StoredJob {
  info: JobInfo;
  /** The result as JSON, or `null` if it was truncated or is not text. */
  result: string | null;
}

export type JobAction = 'cancel' | 'retry' | 'run-now';

export interface Backend {
  /** Accepts all jobs or none. */
  submit(jobs: NewJob[]): Promise<Accepted[]>;
  openBatch(callback: NewJob): Promise<Accepted>;
  closeBatch(id: string): Promise<void>;
  /** Waits for the job to finish, but may return earlier than `waitMs`. */
  get(id: string, waitMs: number, signal?: AbortSignal): Promise<StoredJob>;
  /** Returns for each job the reason why the action did not apply, or `null`. */
  act(action: JobAction, ids: string[]): Promise<(string | null)[]>;
  why(id: string): Promise<string[]>;
}

export function isFinished(status: JobStatus): boolean {
  return status !== 'pending' && status !== 'running';
}
