// The entry point: an application's tasks, and its connection to a cluster.

import { setMaxListeners } from 'node:events';

import { type Applied, apply } from './apply.js';
import type { CallingJob } from './attempt.js';
import type { Backend, JobInfo } from './backend.js';
import { type Checked, boolean, callable, checked, handlerFunction, wrong } from './check.js';
import { findAddresses } from './cluster/addresses.js';
import { HttpBackend } from './cluster/http-backend.js';
import { type Connection, Transport } from './cluster/transport.js';
import { Flow, Parallel } from './flow.js';
import type { RunHook, SubmitHook } from './hooks.js';
import { jobId } from './ids.js';
import { Job } from './job.js';
import type { IfAffected } from './json.js';
import { type ErrorHook, Monitor } from './monitor.js';
import * as options from './options.js';
import type {
  AppOptions, CheckedRules, CheckedTask, CronOptions, QueueRules, TaskOptions, WorkOptions,
} from './options.js';
import { Queue } from './queue.js';
import { type Declaration, Registry } from './registry.js';
import type { Resources } from './resources.js';
import type { Accepting } from './schema.js';
import { Submitter, newCron } from './submit.js';
import { DeclaredTask, type Handler, type Task } from './task.js';
import { MemoryQueue, type TestQueue } from './testing.js';
import { work } from './worker/runner.js';

const QUEUE_DEFAULT = 'tasks';
const REQUEST_MS_DEFAULT = 15_000;

/** @internal A symbol, so that it collides with no property that a program adds to an app. */
export const MODULE = Symbol('raftq.module');

const toStderr = (message: string) => console.error(`raftq: ${message}`);

/**
 * A set of tasks. Create one for the whole program; it connects at first use.
 *
 * Its requests bypass mocks such as nock and msw. It never sends a token to another host without
 * TLS, and reads a token file again after a rejection.
 */
export class App {
  /** @internal The file from which `raftq-node` has loaded the app. */
  [MODULE]: string | undefined;
  readonly #options: Checked<typeof options.APP>;
  readonly #registry: Registry;
  readonly #submitter: Submitter;
  #cluster: HttpBackend | undefined;
  #testQueue: MemoryQueue | undefined;

  constructor(appOptions?: AppOptions) {
    this.#options = checked('new App', appOptions, options.APP);
    const { logger = { info: toStderr, warn: toStderr } } = this.#options;
    this.#registry = new Registry(new Monitor(logger), this.#options.name);
    const { requestTimeout = REQUEST_MS_DEFAULT } = this.#options;
    this.#submitter = new Submitter(() => this.#backend(), this.#registry, requestTimeout);
    if (this.#options.addrs !== undefined) findAddresses(this.#options.addrs, logger);
  }

  /**
   * @deprecated JSON rejects or changes the argument or the result. A `Date` result arrives as a
   * string, as the types of `app.declare()` show. If nothing reads the result, set `discardResult`.
   */
  task<A = void, R = void>(
    name: string,
    handler: Handler<A, R>,
    ...onlyIf: IfAffected<A, R>
  ): Task<A, R>;
  /** Declares a task with a schema, whose result is not stored. */
  task<A = void, I = A>(
    name: string,
    taskOptions: TaskOptions<A> & Accepting<I> & { discardResult: true },
    handler: Handler<A, unknown>,
  ): Task<A | I, void>;
  /** Declares a task whose result is not stored. */
  task<A = void>(
    name: string,
    taskOptions: TaskOptions<A> & { discardResult: true },
    handler: Handler<A, unknown>,
  ): Task<A, void>;
  /**
   * @deprecated JSON rejects or changes the argument or the result. A `Date` result arrives as a
   * string, as the types of `app.declare()` show. If nothing reads the result, set `discardResult`.
   */
  task<A = void, R = void>(
    name: string,
    taskOptions: TaskOptions<A>,
    handler: Handler<A, R>,
    ...onlyIf: IfAffected<A, R>
  ): Task<A, R>;
  /** Declares a task with a schema. A submit can omit the fields that have a default. */
  task<A = void, R = void, I = A>(
    name: string,
    taskOptions: TaskOptions<A> & Accepting<I>,
    handler: Handler<A, R>,
  ): Task<A | I, R>;
  /** Declares a task. The handler's types become those of `submit()` and `result()`. */
  task<A = void, R = void>(name: string, handler: Handler<A, R>): Task<A, R>;
  task<A = void, R = void>(
    name: string,
    taskOptions: TaskOptions<A>,
    handler: Handler<A, R>,
  ): Task<A, R>;
  task(name: string, ...rest: unknown[]): unknown {
    const call = `app.task('${options.name(name, 'app.task: `name`')}')`;
    const [given, handler] = rest.length < 2 ? [undefined, rest[0]] : rest;
    const taskOptions = checked(call, given, options.TASK);
    const run = handlerFunction(handler, `${call}: \`handler\``);
    const task = this.#declare(call, name, taskOptions);
    task.handle(run);
    return task;
  }

  /**
   * Declares a task without its handler, so that a submitter need not import the handler. `I` is
   * the type for a submit, if the schema adds defaults.
   */
  declare<A = void, R = void, I = A>(
    name: string,
    taskOptions?: TaskOptions<A>,
  ): DeclaredTask<A, R, I> {
    const call = `app.declare('${options.name(name, 'app.declare: `name`')}')`;
    return this.#declare(call, name, checked(call, taskOptions, options.TASK));
  }

  cron(
    name: string,
    cronOptions: CronOptions & { discardResult: true },
    handler: (job: CallingJob) => unknown,
  ): Task<void, void>;
  /** @deprecated JSON rejects or changes the result. If nothing reads it, set `discardResult`. */
  cron<R = void>(
    name: string,
    cronOptions: CronOptions,
    handler: (job: CallingJob) => R | PromiseLike<R>,
    ...onlyIf: IfAffected<void, R>
  ): Task<void, R>;
  /** Declares a task that runs on a schedule. `apply()` installs the schedule. */
  cron<R = void>(
    name: string,
    cronOptions: CronOptions,
    handler: (job: CallingJob) => R | PromiseLike<R>,
  ): Task<void, R>;
  cron(name: string, cronOptions: CronOptions, handler: (job: CallingJob) => unknown): unknown {
    const call = `app.cron('${options.name(name, 'app.cron: `name`')}')`;
    const given = checked(call, cronOptions, options.CRON);
    const { schedule, tz = 'UTC', missed, ...rest } = given;
    if (!schedule) throw wrong(`${call}: \`schedule\``, schedule, "for example '30 2 * * *'");
    handlerFunction(handler, `${call}: \`handler\``);
    const task = this.#declare<void, unknown>(call, name, rest);
    task.handle((_, job) => handler(job));
    const timing = { schedule, tz, ...(missed && { missed }) };
    this.#registry.crons.push(newCron(call, name, task.declaration, undefined, timing));
    return task;
  }

  /** Returns a queue's handle. `rules` declares shared rules, which `apply()` installs. */
  queue(name: string, rules?: QueueRules): Queue {
    const call = `app.queue('${options.name(name, 'app.queue: `name`')}')`;
    this.#registry.addRules(call, name, checked(call, rules, options.RULES));
    return new Queue(() => this.#backend(), name);
  }

  /**
   * Prepares different tasks or chains to run in parallel. A prepared job runs once, so the submit
   * throws if the same one is listed twice, unless it has an `id`.
   */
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

  /**
   * Adds a hook around every attempt.
   *
   * `next()` rejects with the handler's error, or with the reason of an abort. The hook can throw
   * another error instead, such as `Final`, but cannot turn a failure into a success.
   */
  aroundRun(hook: RunHook): void {
    this.#registry.runHooks.push(callable(hook, 'app.aroundRun: `hook`'));
  }

  /**
   * Adds a hook for every failed attempt in this process, and for the package's warnings.
   *
   * It receives what the handler threw, or an `Aborted` after a timeout. A problem of the worker
   * itself has no `attempt`.
   */
  onError(hook: ErrorHook): void {
    this.#registry.monitor.hooks.push(callable(hook, 'app.onError: `hook`'));
  }

  /** Adds a hook that runs after a worker has stopped, for example to flush telemetry. */
  onStop(hook: () => unknown): void {
    this.#registry.stopHooks.push(callable(hook, 'app.onStop: `hook`'));
  }

  /**
   * Calls `listener` for each job of the app's tasks that fails permanently from now on, on any
   * worker and for any reason. Resolves to a function that stops this. Needs a reader's token.
   *
   * Every listening process gets every failure, but only while it runs. To find earlier ones, use
   * `queue.jobs({ status: 'failed' })`.
   */
  async onFailure(listener: (job: JobInfo) => unknown): Promise<() => Promise<void>> {
    callable(listener, 'app.onFailure: `listener`');
    const { tasks, monitor } = this.#registry;
    if (tasks.size === 0) throw new TypeError('app.onFailure: declare a task first');
    const failed = async (job: JobInfo) => {
      const isOwn = tasks.get(job.task ?? '')?.queue === job.queue;
      if (isOwn) await monitor.guard('onFailure', () => listener(job));
    };
    const stopping = new AbortController();
    const watch = { signal: stopping.signal, failed, warn: (text: string) => monitor.warn(text) };
    const queues = [...new Set([...tasks.values()].map((task) => task.queue))];
    setMaxListeners(0, stopping.signal);
    try {
      const start = (queue: string) => this.#backend().watchFailures({ queue, ...watch });
      const watches = await Promise.all(queues.map(start));
      return async () => {
        stopping.abort();
        await Promise.all(watches.map(({ done }) => done));
      };
    } catch (error) {
      stopping.abort();
      throw error;
    }
  }

  /**
   * Runs jobs, and resolves after a graceful shutdown.
   *
   * The worker starts only if the limits, rates and crons that the app declares for its queues are
   * in the cluster, or have been applied before. It waits for the cluster to check that.
   *
   * Every attempt starts in the `AsyncLocalStorage` context of this call. A bundler must use the
   * `module` export condition, as esbuild does, or leave `raftq` external.
   *
   * An uncaught error fails the attempt whose handler started the failing code, or is logged if
   * that attempt has ended. After a job's unhandled rejection, the worker continues. After any
   * other uncaught error, the jobs have `grace` to finish, and the process exits with code 1. The
   * unfinished jobs are requeued, but count as lost unless a running job was responsible. With the
   * application's own `uncaughtException` listener, the worker only adds the stack trace to the
   * job's log. An `unhandledRejection` listener receives rejections instead of the worker.
   *
   * @throws {RaftqError} if a declaration has never been applied, if the cluster rejects the
   * worker, or if stuck handlers fill its slots.
   */
  async work(workOptions?: WorkOptions): Promise<void> {
    const given = checked('app.work', workOptions, options.WORK);
    this.#checkNotTesting('app.work');
    const connection = this.#connection();
    if (given.token !== undefined) connection.credentials.token = given.token;
    await work(this.#registry, connection, given, this[MODULE]);
  }

  /**
   * Installs the declared queue rules and crons, and records them in the cluster, so that this
   * release's workers still start after a later change. Needs an admin's token.
   *
   * It leaves undeclared rules and the crons of `task.schedule()` alone. If the app has a `name`,
   * it removes the app's crons that are no longer declared.
   */
  async apply(applyOptions?: { dryRun?: boolean | undefined }): Promise<Applied[]> {
    const { dryRun = false } = checked('app.apply', applyOptions, { dryRun: boolean });
    this.#checkNotTesting('app.apply');
    return apply(this.#registry, this.#transport(), dryRun);
  }

  /**
   * Sends all jobs to a new in-memory queue, until that queue is closed or replaced. A job receives
   * the first devices of `resources`, and otherwise the amounts that it needs.
   *
   * Every attempt starts in the `AsyncLocalStorage` context of this call. To test a cron, call
   * `submit()` on the result of `app.cron()`. To test the cleanup of a deploy, use a `timeout`.
   */
  testing(testOptions?: { resources?: Resources | undefined }): TestQueue {
    const { resources = {} } = checked('app.testing', testOptions, options.TESTING);
    const queue: MemoryQueue = new MemoryQueue(this.#registry, resources, () => {
      if (this.#testQueue === queue) this.#testQueue = undefined;
    });
    return (this.#testQueue = queue);
  }

  #declare<A, R, I = A>(call: string, name: string, own: CheckedTask): DeclaredTask<A, R, I> {
    const shared = this.#options.defaults;
    // The app's retries cannot apply to a task that runs at most once.
    const retries = own.atMostOnce && shared?.retries ? { retries: 0 } : {};
    const given = { ...shared, ...retries, ...own, meta: { ...shared?.meta, ...own.meta } };
    const { queue = QUEUE_DEFAULT, group, unique, finalOn, parse, schema, ...others } = given;
    const { version = 1, discardResult = false, ...rest } = others;
    if (parse && schema) throw new TypeError(`${call}: specify \`schema\` or \`parse\`, not both`);
    const isRule = ([key]: [string, unknown]) => key in options.RULES;
    const rules: CheckedRules = Object.fromEntries(Object.entries(rest).filter(isRule));
    const defaults = Object.fromEntries(Object.entries(rest).filter((entry) => !isRule(entry)));
    // A submit can still supply the unique key.
    options.checkCombination(call, { ...defaults, unique: 'any' });
    const declaration: Declaration = {
      name, queue, defaults, rules, group, unique, finalOn, parse, schema, version, discardResult,
      app: queue === QUEUE_DEFAULT ? this.#options.name : undefined,
      hasChosenQueue: given.queue !== undefined,
    };
    this.#registry.addTask(call, declaration);
    return new DeclaredTask(this.#submitter, declaration);
  }

  #checkNotTesting(call: string): void {
    if (this.#testQueue) throw new Error(`${call} needs a cluster: close the test queue first`);
  }

  #connection(): Connection {
    const { addrs, token, caFile, certFile, requestTimeout = REQUEST_MS_DEFAULT } = this.#options;
    const credentials = { token, caFile, certFile };
    const addresses = findAddresses(addrs, this.#registry.monitor);
    return { addresses, credentials, requestMs: requestTimeout };
  }

  #transport(): Transport {
    const { monitor } = this.#registry;
    const transport = new Transport(this.#connection(), (message) => monitor.warn(message));
    let warnedFor: MemoryQueue | undefined;
    transport.onRequest = () => {
      if (!this.#testQueue || this.#testQueue === warnedFor) return;
      warnedFor = this.#testQueue;
      // Not for the `onError` hooks, which a test may expect to stay silent.
      monitor.logger.warn(
        'a job handle or listener from before app.testing() sends requests to the real cluster',
      );
    };
    return transport;
  }

  #backend(): Backend {
    return this.#testQueue ?? (this.#cluster ??= new HttpBackend(this.#transport()));
  }
}
