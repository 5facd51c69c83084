// Chains and fan-ins: jobs that receive the results of other jobs.

import { checked, wrong } from './check.js';
import type { Job } from './job.js';
import type { Stored } from './json.js';
import { SUBMIT, type SubmitOptions } from './options.js';
import type { Step } from './plan.js';
import { type Submitter, newStep } from './submit.js';
import type { Task } from './task.js';

function pipe<R>(
  submitter: Submitter,
  from: Step | Step[],
  task: Task<never, unknown>,
  options: unknown,
): Flow<R> {
  const declaration = (task as Partial<typeof task> | null | undefined)?.declaration;
  if (!declaration) throw wrong('pipe: `task`', task, 'a task from app.task()');
  const call = `pipe(${task.name})`;
  return new Flow(submitter, newStep(call, declaration, { from }, checked(call, options, SUBMIT)));
}

// The method is not called `then`, because `await` would mistake a flow for a promise.

/** @internal A symbol, so that it collides with no property that a program adds to a flow. */
export const PARTS = Symbol.for('raftq.parts');

/** @internal */
export interface Parts {
  steps: Step[];
  submitter: Submitter;
  /** Set for parallel jobs. */
  count?: number;
}

/**
 * Jobs that are not submitted yet, and that end in one result of type `R`.
 *
 * A flow that feeds several branches of one submit runs once. A job with an `id` can also be shared
 * between submits, which joins their workflows.
 */
export class Flow<out R> {
  /** @internal */
  readonly step: Step;
  readonly #submitter: Submitter;

  /** @internal */
  constructor(submitter: Submitter, step: Step) {
    this.#submitter = submitter;
    this.step = step;
  }

  /** @internal */
  [PARTS](): Parts {
    return { steps: [this.step], submitter: this.#submitter };
  }

  /**
   * Adds a job whose argument is this flow's result. It fails if an earlier job fails.
   *
   * The job cannot be `unique`, and needs `group` if the task computes that from its argument.
   */
  pipe<N>(task: Task<R, N> | Task<void, N>, options?: SubmitOptions): Flow<Stored<N>> {
    return pipe(this.#submitter, this.step, task, options);
  }

  /** Submits the jobs, and returns the last one. Its `retry()` and `cancel()` apply to all. */
  submit(): Promise<Job<R>> {
    return this.#submitter.submit([this.step]).then(([job]) => job as Job<R>);
  }
}

/** Parallel jobs that are not submitted yet. `R` is the array of their results. */
export class Parallel<R extends readonly unknown[]> {
  readonly #steps: Step[];
  readonly #submitter: Submitter;

  /** @internal */
  constructor(submitter: Submitter, steps: Step[]) {
    this.#submitter = submitter;
    this.#steps = steps;
  }

  /** @internal */
  [PARTS](): Parts {
    return { steps: this.#steps, submitter: this.#submitter, count: this.#steps.length };
  }

  /**
   * Adds a job whose argument is the array of all results, in order. It fails if any job fails.
   *
   * If a fan-in names a job twice, or has more than 64 jobs and shares one, the built-in task
   * `raftq.relay` may pass that result on. It needs a Node.js worker on the queue of `task`.
   */
  pipe<N>(task: Task<R, N> | Task<void, N>, options?: SubmitOptions): Flow<Stored<N>> {
    return pipe(this.#submitter, this.#steps, task, options);
  }

  /** Submits the jobs, and returns them in order. */
  async submit(): Promise<{ [K in keyof R]: Job<R[K]> }> {
    return (await this.#submitter.submit(this.#steps)) as { [K in keyof R]: Job<R[K]> };
  }
}
