// Outside services that fail on demand, and a record of the calls that reach them.

import { type DurableJob, Suspended } from 'raftq';

export class Declined extends Error {
  readonly code = 'no_funds';
}

/** Returns a `catch` callback that rethrows `Suspended`. */
export function orElse<T>(handle: (error: unknown) => T): (error: unknown) => T {
  return (error) => {
    if (error instanceof Suspended) throw error;
    return handle(error);
  };
}

export class World {
  readonly #calls: string[] = [];
  readonly #failures: Map<string, number>;
  readonly #error: (name: string) => unknown;

  /** `failures` says how often each service fails before it works. */
  constructor(
    failures: Record<string, number> = {},
    error = (name: string): unknown => new Declined(`${name} failed`),
  ) {
    this.#failures = new Map(Object.entries(failures));
    this.#error = error;
  }

  /** The calls so far. `card!` is one that has failed. */
  get effects(): string {
    return this.#calls.join(' ');
  }

  act(name: string): string {
    const left = this.#failures.get(name) ?? 0;
    this.#failures.set(name, left - 1);
    this.#calls.push(left > 0 ? `${name}!` : name);
    if (left > 0) throw this.#error(name);
    return name;
  }

  step(job: DurableJob, name: string, before?: Promise<unknown>): Promise<string> {
    return job.step(name, () => (before ? before.then(() => this.act(name)) : this.act(name)));
  }
}
