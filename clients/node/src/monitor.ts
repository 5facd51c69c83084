// Passes failures and the package's own messages to the application's logger and hooks.

import { stackTrace } from './error-text.js';
import { RaftqError } from './errors.js';
import type { Logger } from './options.js';

/** The attempt that an error belongs to. */
export interface FailedAttempt {
  readonly id: string;
  readonly task: string | null;
  readonly queue: string;
  readonly attempt: number;
  readonly meta: Readonly<Record<string, string>>;
  /** No retry follows, so the job has failed. */
  readonly isFinal: boolean;
}

/** Without an `attempt`, the error is a problem of the worker or of its connection. */
export type ErrorHook = (error: unknown, attempt: FailedAttempt | undefined) => unknown;

export class Monitor {
  readonly hooks: ErrorHook[] = [];
  readonly logger: Logger;

  constructor(logger: Logger) {
    this.logger = logger;
  }

  /** Logs a problem that belongs to no attempt, and passes it to the hooks. */
  warn(message: string): void {
    this.logger.warn(message);
    if (this.hooks.length > 0) this.notify(new RaftqError('WARNING', message));
  }

  /** Logs a failed attempt. */
  logFailure(message: string, isFinal: boolean): void {
    if (isFinal && typeof this.logger.error === 'function') this.logger.error(message);
    else this.logger.warn(message);
  }

  notify(error: unknown, attempt?: FailedAttempt): void {
    for (const hook of this.hooks) void this.guard('onError', () => hook(error, attempt));
  }

  /** Runs one of the application's hooks, whose failure is only logged. */
  async guard(name: string, hook: () => unknown): Promise<void> {
    try {
      await hook();
    } catch (error) {
      this.logger.warn(`an ${name} hook failed: ${stackTrace(error)}`);
    }
  }
}
