// The calls of the test queue, and how their children end, with the rules of the cluster.

import { type JobInfo, isFinished } from './backend.js';
import type { CallRequest } from './calls.js';
import { Final } from './errors.js';
import type { Signal } from './waits.js';

const CHILD_ERROR_BYTES_MAX = 256;

/** Maximum number of calls between a job and its oldest ancestor. */
export const DEPTH_MAX = 1000;

type Ended = Pick<JobInfo, 'id' | 'status' | 'error'>;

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

/**
 * Returns what a parent learns from its wait, or nothing if the child has not finished. `cause` is
 * the innermost job that has made the child end.
 */
export function childOutcome(
  { id, status, error }: Ended,
  isArray: boolean,
  cause: Ended,
): Pick<Signal, 'child_status' | 'child_error'> | undefined {
  if (status === 'pending' || status === 'running') return undefined;
  if (status === 'completed') return { child_status: status };
  const own = cause.error ?? '';
  const summary = isArray ? `${error ?? ''}; ` : '';
  const text = cause.id === id ? own : `${summary}job ${cause.id}: ${own}`;
  const { read } = new TextEncoder().encodeInto(text, new Uint8Array(CHILD_ERROR_BYTES_MAX));
  return { child_status: status, child_error: text.slice(0, read) };
}

/** Returns what a waiting parent shows of an array's elements, or else of its only child. */
export function childProgress(child: JobInfo, elements: JobInfo[]): JobInfo['progress'] {
  if (elements.length === 0) return child.progress && { ...child.progress, note: '' };
  const [all, finished] = [elements.length, elements.filter((it) => isFinished(it.status)).length];
  const note = `${finished} of ${all} children have finished`;
  return { percent: Math.floor((100 * finished) / all), note };
}

function differs(what: string): Final {
  return new Final(`${what}: compute timestamps, random ids and lists in a step`);
}

/** A call's children, which are of type `C`. */
export class MemoryCall<C> {
  readonly name: string;
  /** That of `child`. An empty list has one too. */
  readonly id: string;
  /** The only child, or the array. An empty list has neither. */
  readonly child: C | undefined;
  readonly count: number | undefined;
  /** In the order of the first request. */
  readonly #first: { digest: string; job: C }[];
  /** In the order of the latest request. */
  #latest: { digest: string; job: C }[];

  constructor(request: CallRequest, id: string, child: C | undefined, jobs: C[]) {
    const { name, isArray, digests } = request;
    this.name = name;
    this.id = id;
    this.child = child;
    this.count = isArray ? jobs.length : undefined;
    this.#latest = this.#first = jobs.map((job, index) => ({ digest: digests[index] ?? '', job }));
  }

  get digests(): string[] {
    return this.#latest.map((it) => it.digest);
  }

  get jobs(): C[] {
    return this.#latest.map((it) => it.job);
  }

  /** Adopts the order of a later request. Throws unless it has the same children. */
  match({ isArray, digests }: CallRequest): void {
    const [call, count] = [`the call ${JSON.stringify(this.name)}`, digests.length];
    if (this.count !== (isArray ? count : undefined)) {
      const describe = (size?: number) => (size === undefined ? 'one child' : `a list of ${size}`);
      const now = describe(isArray ? count : undefined);
      throw differs(`${call} was made with ${describe(this.count)}, and now has ${now}`);
    }
    const unmatched = [...this.#first];
    this.#latest = digests.flatMap((digest, index) => {
      const found = unmatched.findIndex((it) => it.digest === digest);
      if (found >= 0) return unmatched.splice(found, 1);
      throw differs(isArray
        ? `the child at index ${index} of ${call} was not in its first attempt`
        : `${call} has other arguments than in its first attempt`);
    });
  }
}
