// The clock for leases, which must also expire while the host is suspended.

import { uptime } from 'node:os';

/**
 * Returns a monotonic clock in milliseconds that includes time spent suspended.
 *
 * On Linux, `performance.now()` stops during a suspend, but the uptime does not. The wall clock is
 * no substitute, because setting it would abort every running job.
 */
export function newLeaseClock(): () => number {
  if (process.platform !== 'linux') return () => performance.now();
  // The order of the reads ensures that a delay between them is never counted as a suspend.
  const start = performance.now();
  const startUptime = uptime();
  let suspendedMs = 0;
  return () => {
    const elapsedMs = (uptime() - startUptime) * 1000;
    const now = performance.now();
    suspendedMs = Math.max(suspendedMs, elapsedMs - (now - start));
    return now + suspendedMs;
  };
}
