// How arrays and children end in the test queue, with the rules of the cluster.

import { type JobInfo, isFinished } from './backend.js';
import type { Signal } from './waits.js';

const CHILD_ERROR_BYTES_MAX = 256;

/** Returns how an array ends, or nothing if one of its elements has not finished. */
export function arrayEnding(elements: JobInfo[]): Pick<JobInfo, 'status' | 'error'> | undefined {
  if (!elements.every(({ status }) => isFinished(status))) return undefined;
  const counts = (['failed', 'cancelled'] as const)
    .map((status) => ({ status, count: elements.filter((it) => it.status === status).length }))
    .filter(({ count }) => count > 0);
  if (!counts[0]) return { status: 'completed', error: null };
  const text = counts.map(({ status, count }) => `${count} ${status}`).join(' and ');
  return { status: counts[0].status, error: `${text} of ${elements.length} elements` };
}

/** Returns what a parent learns from its wait, or nothing if the child has not finished. */
export function childOutcome(
  { status, error }: JobInfo,
  elements: JobInfo[],
): Pick<Signal, 'child_status' | 'child_error'> | undefined {
  if (status === 'pending' || status === 'running') return undefined;
  if (status === 'completed') return { child_status: status };
  const cause = elements.find((it) => it.status === status);
  const text = (error ?? '') + (cause ? `; job ${cause.id}: ${cause.error ?? ''}` : '');
  const { read } = new TextEncoder().encodeInto(text, new Uint8Array(CHILD_ERROR_BYTES_MAX));
  return { child_status: status, child_error: text.slice(0, read) };
}
