// Keeps one job's uncaught error from failing the other jobs of the process.
//
// The error is charged to the attempt in whose asynchronous context it occurred. A job's unhandled
// rejection has no further effect. Any other error may have left shared state inconsistent, so the
// process still exits, but only after its workers have stopped.

import { currentHost } from '../attempt.js';
import { stackTrace, summarize } from '../error-text.js';

/**
 * Stops a worker gracefully. `hasSuspects` means that no running job was charged, and `unreported`
 * that the error belongs to no job at all.
 */
type Stop = (hasSuspects: boolean, unreported?: { error: unknown }) => void;

const workers = new Set<Stop>();
let watchers = 0;
let mustExit = false;

function describe(error: unknown, isRejection: boolean): { summary: string; trace: string } {
  const kind = isRejection ? 'unhandled rejection' : 'uncaught exception';
  try {
    return { summary: `${kind}: ${summarize(error)}`, trace: `${kind}: ${stackTrace(error)}` };
  } catch {
    const text = `${kind}: a value that cannot be printed`;
    return { summary: text, trace: text };
  }
}

function monitor(error: unknown, origin: string): void {
  const isRejection = origin === 'unhandledRejection';
  const text = describe(error, isRejection);
  const host = currentHost();
  if (process.listenerCount('uncaughtException') > 0 ||
    process.hasUncaughtExceptionCaptureCallback()) {
    host?.uncaught?.({ error, ...text, isHandled: true });
    return;
  }
  // The listener is added at the last moment, because error reporters do not exit the process if
  // they find another listener.
  process.once('uncaughtException', () => {
    const isCharged = host?.uncaught?.({ error, ...text, isHandled: false });
    const isFromJob = isCharged !== undefined;
    if (isFromJob && isRejection) return;
    // If stderr is a closed pipe, each of these messages would raise the next uncaught error.
    if (!mustExit) process.stderr.on('error', () => undefined);
    console.error(`raftq: exiting after an ${isFromJob ? text.summary : text.trace}`);
    mustExit = true;
    process.exitCode = 1;
    for (const stop of workers) stop(!isCharged, isFromJob ? undefined : { error });
    exitIfDue();
  });
}

function exitIfDue(): void {
  if (mustExit && workers.size === 0) process.exit(1);
}

/** Handles uncaught errors, unless the application does. Returns a function that ends this. */
export function watchUncaught(): () => void {
  if (watchers++ === 0) process.on('uncaughtExceptionMonitor', monitor);
  return () => {
    if (--watchers === 0) process.off('uncaughtExceptionMonitor', monitor);
  };
}

/** Delays the exit after an uncaught error, until the worker calls the returned function. */
export function protect(stop: Stop): () => void {
  const unwatch = watchUncaught();
  workers.add(stop);
  if (mustExit) stop(false);
  return () => {
    workers.delete(stop);
    unwatch();
    exitIfDue();
  };
}
