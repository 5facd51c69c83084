// How long attempts may run without contact with the cluster (wire-spec.md §12).
//
// All times count from when the worker sent its last acknowledged heartbeat or registration.

/** The lease of an attempt for which the cluster has granted no other. */
export const ORDINARY_LEASE_MS = 3000;

/** When the worker gives up its incarnation, and stops its ordinary attempts. */
export const GIVE_UP_MS = 2500;

/** Returns when to abort a handler, so that it has time to stop before its lease expires. */
export function abortAfterMs(leaseMs: number, killAfterMs: number): number {
  // The hundredth allows for clock drift.
  const stoppedMs = leaseMs - (ORDINARY_LEASE_MS - GIVE_UP_MS) - leaseMs / 100;
  return Math.max(GIVE_UP_MS, stoppedMs - Math.min(killAfterMs, leaseMs / 2));
}
