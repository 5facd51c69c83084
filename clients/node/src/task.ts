// A declared task, from which jobs are submitted.

import type { JobContext } from './attempt.js';
import { checked, wrong } from './check.js';
import { Flow, Parallel } from './flow.js';
import { jobId } from './ids.js';
import { Job } from './job.js';
import type { Stored } from './json.js';
import { SUBMIT, type SubmitOptions } from './options.js';
import type { Declaration } from './registry.js';
import { type Submitter, newStep } from './submit.js';

export type Handler<A, R> = (argument: A, job: JobContext) => R | PromiseLike<R>;

/** A task with an argument of type `A` and a result of type `R`. */
export class Task<in A, out R> {
  readonly name: string;
  readonly queue: string;
  /** @internal */
  readonly declaration: Declaration;
  readonly #submitter: Submitter;

  /** @internal */
  constructor(submitter: Submitter, declaration: Declaration) {
    this.name = declaration.name;
    this.queue = declaration.queue;
    this.declaration = declaration;
    this.#submitter = submitter;
  }

  /**
   * Submits a job, and resolves once a majority of the nodes has stored it.
   *
   * @throws {TypeError} if an option is wrong, or if JSON cannot represent the argument.
   * @throws {RaftqError} if the cluster rejects the job or cannot be reached.
   */
  async submit(argument: A, options?: SubmitOptions): Promise<Job<Stored<R>>> {
    return this.#flow(`${this.name}.submit`, argument, options).submit();
  }

  /** Prepares a job as the start of a chain, or as a member of `app.all()`. */
  with(argument: A, options?: SubmitOptions): Flow<Stored<R>> {
    return this.#flow(`${this.name}.with`, argument, options);
  }

  /** Prepares one job for each argument. */
  map(items: Iterable<A>, options?: Omit<SubmitOptions, 'id'>): Parallel<Stored<R>[]> {
    const call = `${this.name}.map`;
    if (typeof items !== 'object' || !(Symbol.iterator in Object(items))) {
      throw wrong(`${call}: \`items\``, items, 'an array or another iterable');
    }
    const shared = checked(call, options, SUBMIT);
    if (shared.id) throw new TypeError(`${call}: jobs cannot share an \`id\`: use app.all()`);
    const steps = Array.from(items, (value, index) =>
      newStep(call, this.declaration, { value, name: `items[${index}]` }, shared));
    return new Parallel(this.#submitter, steps);
  }

  /** Returns the handle of an earlier job of this task. Another task's job is `NOT_FOUND`. */
  job(id: string): Job<Stored<R>> {
    const digits = jobId(id, `${this.name}.job: \`id\``);
    return new Job(this.#submitter.backend(), digits, false, this.name);
  }

  #flow(call: string, value: unknown, options: unknown): Flow<Stored<R>> {
    const own = checked(call, options, SUBMIT);
    const step = newStep(call, this.declaration, { value, name: 'argument' }, own);
    return new Flow(this.#submitter, step);
  }
}
