// Hooks around submits and attempts, for tracing, error reporting and connection handling.

import type { JobContext } from './attempt.js';
import { Suspended } from './errors.js';

/** One call of `submit()`. */
export interface Submission {
  /** The names of the tasks that are submitted. A chain or fan-in has several. */
  readonly tasks: readonly string[];
  /** Entries that a hook adds before `next()` become metadata of every submitted job. */
  readonly meta: Record<string, string>;
}

type Hook<C> = (context: C, next: () => Promise<void>) => unknown;

/** Must call `next()`, which rejects if the submit fails. */
export type SubmitHook = Hook<Submission>;

/**
 * Must call `next()`, which rejects with the handler's error. If the attempt ends in a sleep or
 * wait, `next()` resolves, and the job's `waitingFor` is set.
 */
export type RunHook = Hook<JobContext>;

/**
 * Runs `action` inside the hooks, of which the first is the outermost. A hook can replace an error
 * by throwing its own, but cannot turn a failure into a success.
 */
export async function around<C, T>(
  [hook, ...inner]: readonly Hook<C>[],
  context: C,
  action: () => Promise<T>,
): Promise<T> {
  if (!hook) return action();
  const call: { outcome?: Promise<T> } = {};
  await hook(context, () => {
    call.outcome ??= around(inner, context, action);
    const done = call.outcome.then(() => undefined, (error: unknown) => {
      if (!(error instanceof Suspended)) throw error;
    });
    // The error is rethrown below, so a hook that ignores `done` must not crash the process.
    done.catch(() => undefined);
    return done;
  });
  if (!call.outcome) throw new Error('a hook returned without calling next()');
  return call.outcome;
}
