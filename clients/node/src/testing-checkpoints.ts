// The steps, cursors and saved failures of one job in the test queue, with the cluster's limits.

import { type Checkpoint, type History, failureKey } from './checkpoints.js';
import { Final } from './errors.js';
import type { SavedFailure } from './step-failures.js';

const CHECKPOINTS_MAX = 1000;
const FAILURES_MAX = 1000;
const VALUE_BYTES_MAX = 1 << 20;

type Failure = History['failures'][number];

function exceeded(name: string, limit: string): Final {
  return new Final(`cannot save ${JSON.stringify(name)}, because a job may have at most ${limit}`);
}

/** Returns the test of a name against a pattern of `redo`, in which `*` matches any text. */
export function matcher(pattern: string): (name: string) => boolean {
  const [first = '', ...middle] = pattern.split('*');
  const last = middle.pop();
  return (name) => {
    if (last === undefined) return name === first;
    let end = name.startsWith(first) ? first.length : Infinity;
    for (const part of middle) {
      const start = name.indexOf(part, end);
      end = start < end ? Infinity : start + part.length;
    }
    return name.endsWith(last) && end <= name.length - last.length;
  };
}

export class MemoryCheckpoints {
  readonly #checkpoints = new Map<string, Checkpoint>();
  /** By `failureKey`. */
  readonly #failures = new Map<string, Failure>();
  /** The keys of all failures that were ever saved. */
  readonly #known = new Set<string>();

  /** In the order of their first saves. */
  get checkpoints(): Checkpoint[] {
    return [...this.#checkpoints.values()];
  }

  get failures(): Failure[] {
    return [...this.#failures.values()];
  }

  save(checkpoint: Checkpoint): { position: number; isProgress: boolean } {
    const { name, value } = checkpoint;
    const old = this.#checkpoints.get(name);
    if (!old && this.#checkpoints.size === CHECKPOINTS_MAX) {
      throw exceeded(name, `${CHECKPOINTS_MAX} steps and cursors: use one cursor for a loop`);
    }
    this.#checkBytes(checkpoint, old);
    this.#checkpoints.set(name, checkpoint);
    const position = [...this.#checkpoints.keys()].indexOf(name);
    return { position, isProgress: old?.value !== value };
  }

  /** Returns whether the save is progress. */
  saveFailure(failure: Failure): boolean {
    const key = failureKey(failure);
    const old = this.#failures.get(key);
    if (!old && this.#failures.size === FAILURES_MAX) {
      throw exceeded(failure.name, `${FAILURES_MAX} saved failures: catch errors inside the steps`);
    }
    this.#checkBytes(failure, old);
    this.#failures.set(key, failure);
    return this.#known.size < this.#known.add(key).size;
  }

  forgetFailure(failure: Pick<SavedFailure, 'name' | 'round'>): void {
    this.#failures.delete(failureKey(failure));
  }

  #checkBytes(added: Checkpoint | Failure, replaced: Checkpoint | Failure | undefined): void {
    let bytes = 0;
    for (const it of [...this.checkpoints, ...this.failures, added]) {
      if (it === replaced) continue;
      bytes += Buffer.byteLength(it.value ?? '') + Buffer.byteLength('error' in it ? it.error : '');
    }
    if (bytes <= VALUE_BYTES_MAX) return;
    const limit = `${VALUE_BYTES_MAX} bytes of saved values: save references to the data`;
    throw exceeded(added.name, limit);
  }
}
