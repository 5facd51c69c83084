// What a worker's two threads tell each other.
//
// Handlers run on the application's event loop (runner.ts). Everything that the cluster expects in
// time runs on the protocol thread (protocol.ts), which a blocked handler cannot delay.

import type { MessagePort } from 'node:worker_threads';

import type { Assignment, Outcome, RetryBudget } from '../attempt.js';
import type { Declared } from '../cluster/job-format.js';
import type { Connection } from '../cluster/transport.js';
import type { AbortCause } from '../errors.js';
import type { FailedAttempt } from '../monitor.js';
import type { WorkerState } from '../options.js';
import type { Grant } from '../resources.js';

/** How often the runner shows that its event loop is turning. It also does so after a handler. */
export const PULSE_MS = 250;

export const SHUTDOWN_MESSAGE = 'the worker is shutting down';

export interface Settings {
  connection: Connection;
  name: string;
  /** The user chose the name, so another process may have it too. */
  isNamed: boolean;
  queues: string[];
  tags: string[];
  slots: number;
  resources: Grant;
  stuckMs: number | null;
  /** By queue, for those of `queues` that have a declaration. */
  declared: Map<string, Declared>;
  /** The argument with which `raftq-node` has loaded the app. */
  module: string | undefined;
}

export interface ThreadData {
  settings: Settings;
  port: MessagePort;
}

/** `key` is the attempt's fence, as text. */
export type ToProtocol =
  | { type: 'pulse' }
  /** Sent only if it matters: for an attempt with a timeout, and just before `stop`. */
  | { type: 'started'; key: string }
  | { type: 'log'; key: string; text: string; omitted: number; isOnlyAdvice: boolean }
  | { type: 'progress'; key: string; percent: number; note: string }
  | { type: 'revised'; key: string; budget: RetryBudget }
  /** Sent only while the worker stops, starting just before `stop`. */
  | { type: 'steps'; key: string; isRunning: boolean }
  /**
   * `stands`: the handler had ended before any timeout or shutdown. Without `tookMs`, it was never
   * called.
   */
  | { type: 'finished'; key: string; outcome: Outcome; stands: boolean; tookMs: number | undefined }
  /** The runner has aborted an overdue attempt. */
  | { type: 'interrupted'; key: string }
  | { type: 'uncaught'; key: string; message: string }
  /** `hasSuspects`: the process must exit after an error that any running job may have caused. */
  | { type: 'stop'; graceMs: number; hasSuspects?: boolean }
  /** A second signal, which skips the grace period and the wait for running steps. */
  | { type: 'hurry' };

export type ToRunner =
  /** One message, so that the jobs finish together and can share a report. */
  | { type: 'start'; jobs: Assignment[] }
  | { type: 'abort'; key: string; why: AbortCause; message: string }
  /** The grace period has ended. The runner aborts the attempt unless a step is running. */
  | { type: 'overdue'; key: string }
  | { type: 'info' | 'warn'; message: string }
  /** `timeout` is set if the attempt has failed for that reason. */
  | { type: 'failed'; message: string; attempt: FailedAttempt; timeout: string | undefined }
  /** Describes the declarations that were applied, and have since been changed in the cluster. */
  | { type: 'changed'; changed: string[] }
  | { type: 'state'; state: WorkerState }
  | { type: 'stopped'; error?: { code: string; message: string } | undefined };
