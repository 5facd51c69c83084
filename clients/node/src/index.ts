// Typed background tasks on raftq. The manual is docs/nodejs.md.

export { App } from './app.js';
export type { Applied } from './apply.js';
export { currentJob } from './attempt.js';
export type { CallingJob, DurableJob, JobContext } from './attempt.js';
export type {
  CheckpointInfo, JobInfo, JobStatus, QueueCounts, ScheduleInfo, SignalReceipt,
} from './backend.js';
export type { CallOptions, Settled } from './calls.js';
export type { Cursor, Saved } from './checkpoints.js';
export type { Duration } from './duration.js';
export {
  Aborted, ChildFailed, Final, JobFailed, RaftqError, ResultTimeout, RetryAfter, Suspended,
  WaitTimeout,
} from './errors.js';
export type { AbortCause } from './errors.js';
export type { Flow, Parallel } from './flow.js';
export type { RunHook, Submission, SubmitHook } from './hooks.js';
export type { Job } from './job.js';
export type { Stored } from './json.js';
export type { ErrorHook, FailedAttempt } from './monitor.js';
export type {
  AppOptions, CronOptions, JobOptions, ListOptions, Logger, QueueRules, Retention, ScheduleOptions,
  SubmitOptions, TaskOptions, WorkOptions, WorkerState,
} from './options.js';
export type { Queue } from './queue.js';
export type { Amount, Grant, Resources } from './resources.js';
export type { Schema } from './schema.js';
export type { DeclaredTask, Handler, Task } from './task.js';
export type { TestQueue } from './testing.js';
export type { WaitOptions } from './waits.js';
export type { Workflow, WorkflowStage } from './workflow.js';
