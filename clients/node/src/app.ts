// The entry point: an application's tasks, and its connection to a cluster.

import { type Applied, apply } from './apply.js';
import type { JobContext } from './attempt.js';
import type { Backend } from './backend.js';
import { type Checked, boolean, callable, checked, wrong } from './check.js';
import { findAddresses } from './cluster/addresses.js';
import { HttpBackend } from './cluster/http-backend.js';
import { type Connection, Transport } from './cluster/transport.js';
import { Flow, Parallel } from './flow.js';
import type { RunHook, SubmitHook } from './hooks.js';
import { jobId } from './ids.js';
import { Job } from './job.js';
import * as options from './options.js';
import type {
  AppOptions, CheckedRules, CheckedTask, CronOptions, Logger, QueueRules, TaskOptions, WorkOptions,
} from './options.js';
import { type Declaration, Registry } from './registry.js';
import { Submitter, newStep } from './submit.js';
import { type Handler, Task } from './task.js';
import { MemoryQueue, type TestQueue } from './testing.js';
import { work } from './worker/runner.js';

const QUEUE_DEFAULT = 'tasks';
const REQUEST_MS_DEFAULT = 15_000;

const toStderr = (message: string) => console.error(`raftq: ${message}`);

/** A set of tasks. Create one for the whole program; it connects at first use. */
export class App {
  readonly #options: Checked<typeof options.APP>;
  readonly #logger: Logger;
  readonly #registry = new Registry();
  readonly #submitter = new Submitter(() => this.#backend(), this.#registry.submitHooks);
  #cluster: HttpBackend | undefined;
  #testQueue: MemoryQueue | undefined;

  constructor(appOptions?: AppOptions) {
    this.#options = checked('new App', appOptions, options.APP);
    this.#logger = this.#options.logger ?? { info: toStderr, warn: toStderr };
    if (this.#options.addrs !== undefined) findAddresses(this.#options.addrs);
  }

  /** Declares a task. The handler's types become those of `submit()` and `result()`. */
  task<A = void, R = void>(name: string, handler: Handler<A, R>): Task<A, R>;
  task<A = void, R = void>(
    name: string,
    taskOptions: TaskOptions<A>,
    handler: Handler<A, R>,
  ): Task<A, R>;
  task(name: string, ...rest: unknown[]): Task<unknown, unknown> {
    const call = `app.task('${options.name(name, 'app.task: `name`')}')`;
    const [given, handler] = rest.length < 2 ? [undefined, rest[0]] : rest;
    return this.#declare(call, name, checked(call, given, options.TASK), handler);
  }

  /** Declares a task that runs on a schedule. `apply()` installs the schedule. */
  cron<R = void>(
    name: string,
    cronOptions: CronOptions,
    handler: (job: JobContext) => R | PromiseLike<R>,
  ): Task<void, R> {
    const call = `app.cron('${options.name(name, 'app.cron: `name`')}')`;
    const given = checked(call, cronOptions, options.CRON);
    const { schedule, tz = 'UTC', missed = 'skip', ...rest } = given;
    if (!schedule) throw wrong(`${call}: \`schedule\``, schedule, "for example '30 2 * * *'");
    callable(handler, `${call}: \`handler\``);
    const task = this.#declare(call, name, rest, (_: unknown, job: JobContext) => handler(job));
    const { job } = newStep(call, task.declaration, { value: undefined, name: 'argument' }, {});
    this.#registry.crons.push({ name, schedule, tz, missed, job: { ...job, id: '' } });
    return task as Task<void, R>;
  }

  /** Declares the rules of a queue that several tasks share. `apply()` installs them. */
  queue(name: string, rules: QueueRules): void {
    const call = `app.queue('${options.name(name, 'app.queue: `name`')}')`;
    this.#registry.addRules(call, name, checked(call, rules, options.RULES));
  }

  /** Prepares different tasks or chains to run in parallel. */
  all<const F extends readonly Flow<unknown>[]>(
    flows: F,
  ): Parallel<{ -readonly [K in keyof F]: F[K] extends Flow<infer R> ? R : never }> {
    const given: unknown = flows;
    if (!Array.isArray(given)) throw wrong('app.all: `flows`', given, 'an array');
    const steps = Array.from(given, (flow: unknown, index) => {
      if (flow instanceof Flow) return flow.step;
      throw wrong(`app.all: \`flows\`[${index}]`, flow, 'the result of with() or pipe()');
    });
    return new Parallel(this.#submitter, steps);
  }

  /** Returns the handle of an earlier job. `task.job(id)` also knows the type of the result. */
  job(id: string): Job {
    return new Job(this.#backend(), jobId(id, 'app.job: `id`'), false);
  }

  /** Adds a hook around every submit. */
  aroundSubmit(hook: SubmitHook): void {
    this.#registry.submitHooks.push(callable(hook, 'app.aroundSubmit: `hook`'));
  }

  /** Adds a hook around every attempt. */
  aroundRun(hook: RunHook): void {
    this.#registry.runHooks.push(callable(hook, 'app.aroundRun: `hook`'));
  }

  /**
   * Runs jobs, and resolves after a graceful shutdown.
   *
   * @throws {RaftqError} if the cluster rejects the worker, or if stuck handlers fill its slots.
   */
  async work(workOptions?: WorkOptions): Promise<void> {
    const given = checked('app.work', workOptions, options.WORK);
    this.#checkNotTesting('app.work');
    const connection = this.#connection();
    if (given.token !== undefined) connection.credentials.token = given.token;
    await work(this.#registry, connection, given, this.#logger);
  }

  /** Installs the declared queue rules and crons. Needs an admin's token. */
  async apply(applyOptions?: { dryRun?: boolean | undefined }): Promise<Applied[]> {
    const { dryRun = false } = checked('app.apply', applyOptions, { dryRun: boolean });
    this.#checkNotTesting('app.apply');
    return apply(this.#registry, this.#transport(), this.#options.name, dryRun);
  }

  /** Sends all jobs to a new in-memory queue, until that queue is closed or replaced. */
  testing(): TestQueue {
    const queue: MemoryQueue = new MemoryQueue(this.#registry, () => {
      if (this.#testQueue === queue) this.#testQueue = undefined;
    });
    return (this.#testQueue = queue);
  }

  #declare(call: string, name: string, given: CheckedTask, handler: unknown) {
    const { queue = QUEUE_DEFAULT, group, unique, finalOn, parse, ...rest } = given;
    const isRule = ([key]: [string, unknown]) => key in options.RULES;
    const rules: CheckedRules = Object.fromEntries(Object.entries(rest).filter(isRule));
    const defaults = Object.fromEntries(Object.entries(rest).filter((entry) => !isRule(entry)));
    // A submit can still supply the unique key.
    options.checkCombination(call, { ...defaults, unique: 'any' });
    const declaration: Declaration = {
      name, queue, defaults, group, unique, finalOn, parse,
      handler: callable(handler, `${call}: \`handler\``),
    };
    this.#registry.addTask(call, declaration, rules);
    return new Task<unknown, unknown>(this.#submitter, declaration);
  }

  #checkNotTesting(call: string): void {
    if (this.#testQueue) throw new Error(`${call} needs a cluster: close the test queue first`);
  }

  #connection(): Connection {
    const { addrs, token, caFile, certFile, requestTimeout = REQUEST_MS_DEFAULT } = this.#options;
    const credentials = { token, caFile, certFile };
    return { addresses: findAddresses(addrs), credentials, requestMs: requestTimeout };
  }

  #transport(): Transport {
    return new Transport(this.#connection(), (message) => this.#logger.warn(message));
  }

  #backend(): Backend {
    return this.#testQueue ?? (this.#cluster ??= new HttpBackend(this.#transport()));
  }
}
