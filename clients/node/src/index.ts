// Typed background tasks on raftq. The manual is docs/nodejs.md.

export { App } from './app.js';
export type { Applied } from './apply.js';
export { currentJob } from './attempt.js';
export type { JobContext } from './attempt.js';
export type { JobInfo, JobStatus } from './backend.js';
export type { Duration } from './duration.js';
export { Aborted, Final, JobFailed, RaftqError, ResultTimeout, RetryAfter } from './errors.js';
export type { AbortCause } from './errors.js';
export type { Flow, Parallel } from './flow.js';
export type { RunHook, Submission, SubmitHook } from './hooks.js';
export type { Job } from './job.js';
export type { Stored } from './json.js';
export type {
  AppOptions, CronOptions, JobOptions, Logger, QueueRules, SubmitOptions, TaskOptions, WorkOptions,
} from './options.js';
export type { Handler, Task } from './task.js';
export type { TestQueue } from './testing.js';
