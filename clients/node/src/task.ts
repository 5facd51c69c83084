// A declared task, from which jobs are submitted.

import type { CallingJob } from './attempt.js';
import type { ScheduleInfo, StoredCron } from './backend.js';
import { checked, handlerFunction, wrong } from './check.js';
import { RaftqError } from './errors.js';
import { Flow, Parallel } from './flow.js';
import { jobId } from './ids.js';
import { Job } from './job.js';
import type { Converted, Stored } from './json.js';
import {
  SCHEDULE, SUBMIT, type ScheduleOptions, type SubmitOptions, name as checkName, uniqueKey,
} from './options.js';
import type { Declaration } from './registry.js';
import { type Submitter, newCron, newStep, storedKey } from './submit.js';

export type Handler<A, R> = (argument: A, job: CallingJob) => R | PromiseLike<R>;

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
   * The argument arrives unchanged, with these exceptions: an undefined property is omitted, `-0`
   * becomes `0`, `undefined` itself becomes `null`, and a plain object or array with a
   * non-enumerable `toJSON()` becomes that method's result.
   *
   * Concurrent calls share requests. Within a group or unique key, they are stored in order, except
   * for a submit whose outcome is `unknown` or that a submit hook makes. For 100,000 jobs on a busy
   * host, use `map()` or raise `requestTimeout`.
   *
   * @throws {TypeError} if an option is wrong, or if JSON cannot represent the argument.
   * @throws {RaftqError} if the cluster rejects the job or cannot be reached.
   */
  async submit(argument: A, options?: SubmitOptions): Promise<Job<Stored<R>>> {
    return this.#flow(`${this.name}.submit`, argument, options).submit();
  }

  /** Prepares a job as the start of a chain, as a member of `app.all()`, or for `job.call()`. */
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

  /**
   * Returns the waiting or else the running job with this unique key, for example to cancel it.
   * The search reads the task's unfinished jobs, 1,000 per request.
   */
  async findUnique(key: string | number): Promise<Job<Stored<R>> | undefined> {
    const unique = storedKey(this.declaration, uniqueKey(key, `${this.name}.findUnique: \`key\``));
    // A job that starts during the first search is found by the second.
    for (const status of ['pending', 'running'] as const) {
      const filter = { queue: this.queue, task: this.name, status };
      for await (const job of this.#submitter.backend().list(filter)) {
        if (job.unique === unique) return this.job(job.info.id);
      }
    }
    return undefined;
  }

  /** Creates or replaces a schedule that submits this task. Needs an admin's token. */
  async schedule(name: string, argument: A, options: ScheduleOptions): Promise<void> {
    const call = `${this.name}.schedule`;
    const cron = newCron(call, name, this.declaration, argument, checked(call, options, SCHEDULE));
    await this.#hasSchedule(call, name);
    await this.#submitter.backend().putCron(cron);
  }

  /** Removes a schedule, and returns whether it existed. Needs an admin's token. */
  async unschedule(name: string): Promise<boolean> {
    const exists = await this.#hasSchedule(`${this.name}.unschedule`, name);
    if (exists) await this.#submitter.backend().removeCron(name);
    return exists;
  }

  /** Returns the schedules that `schedule()` has created. Needs a token for all queues. */
  async schedules(): Promise<ScheduleInfo[]> {
    const crons = await this.#submitter.backend().crons();
    return crons.filter((cron) => this.#owns(cron)).map((cron) => cron.info);
  }

  #owns({ task, source }: StoredCron): boolean {
    return task === this.name && source === null;
  }

  /** Fails if the name belongs to another cron, because a cluster has one set of names. */
  async #hasSchedule(call: string, name: string): Promise<boolean> {
    const [cron] = await this.#submitter.backend().crons(checkName(name, `${call}: \`name\``));
    if (!cron || this.#owns(cron)) return cron !== undefined;
    const owner = cron.source ?? (cron.task === undefined ? 'a command' : `task ${cron.task}`);
    const message = `${call}: cron ${name} belongs to ${owner}: choose another name`;
    throw new RaftqError('ALREADY_EXISTS', message);
  }

  #flow(call: string, value: unknown, options: unknown): Flow<Stored<R>> {
    const own = checked(call, options, SUBMIT);
    const step = newStep(call, this.declaration, { value, name: 'argument' }, own);
    return new Flow(this.#submitter, step);
  }
}

/** A task from `app.declare()`. Only the processes that run it need its handler. */
export class DeclaredTask<A, R, I = A> extends Task<I, Converted<R>> {
  /** Sets the handler. Call this before `app.work()`. */
  handle(handler: Handler<A, R>): void {
    const call = `${this.name}.handle`;
    if (this.declaration.handler) throw new TypeError(`${call}: the task already has a handler`);
    this.declaration.handler = handlerFunction(handler, `${call}: \`handler\``);
  }
}
