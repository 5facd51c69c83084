// The application's side of a worker: starts the protocol thread, and runs handlers for it.

import { AsyncResource } from 'node:async_hooks';
import { randomBytes } from 'node:crypto';
import { existsSync } from 'node:fs';
import { hostname } from 'node:os';
import { join } from 'node:path';
import { MessageChannel, Worker, receiveMessageOnPort } from 'node:worker_threads';

import {
  type Assignment, DECLINED_MS, type Input, type Outcome, type Uncaught, failedAttempt, isInTime,
  label, runAttempt, whyDeclined,
} from '../attempt.js';
import { nextTurn, realNow, sleep } from '../clock.js';
import { declaredByQueue } from '../cluster/job-format.js';
import { type Connection, Transport, isTemporary } from '../cluster/transport.js';
import { Aborted, Final, RaftqError, Suspended } from '../errors.js';
import { LazyAbort } from '../lazy-abort.js';
import { META_APP, ownerOf, readInternal } from '../meta.js';
import { type CheckedWork, WORKER_QUEUES_MAX, type WorkerState } from '../options.js';
import { WORKER_STOPPED } from '../phrases.js';
import type { Registry } from '../registry.js';
import type { StepScope } from '../step-scope.js';
import { ClusterStore } from './checkpoint-store.js';
import {
  PULSE_MS, SHUTDOWN_MESSAGE, type Settings, type ThreadData, type ToProtocol, type ToRunner,
} from './messages.js';
import { Outbox } from './outbox.js';
import { SaveMerger } from './save-merger.js';
import { StartQueue } from './start-queue.js';
import { protect } from './uncaught.js';

const SLOTS_DEFAULT = 10;
const GRACE_MS_DEFAULT = 10_000;
const STUCK_MS_DEFAULT = 60_000;

/** Maximum size of the results that one fan-in receives. They are all held in memory. */
const INPUT_BYTES_MAX = 256 << 20;

/** Maximum number of distinct warnings about declined jobs and jobs of other apps. */
const WARNINGS_MAX = 100;

/** npm and other wrappers forward a signal that the whole process group has already received. */
const REPEATED_SIGNAL_MS = 1000;

/** Time for all `onStop` hooks together. */
const STOP_HOOKS_MS = 10_000;

/** The tasks on which this process has logged advice. */
const advised = new Set<string>();

/** Defined in the build for bundlers, whose output has no files of this package beside it. */
declare const THREAD_SOURCE: string | undefined;

function startThread(workerData: ThreadData): Worker {
  // The application's loaders and agents have no use in the thread, and would delay its start.
  const env = { ...process.env, NODE_OPTIONS: '' };
  const options = { workerData, transferList: [workerData.port], execArgv: [], env };
  if (typeof THREAD_SOURCE === 'string') {
    return new Worker(THREAD_SOURCE, { ...options, eval: true });
  }
  const file = join(__dirname, 'thread.js');
  if (existsSync(file)) return new Worker(file, options);
  throw new Error(`cannot find ${file}: tell your bundler to leave the package raftq external`);
}

function defaultName(): string {
  const host = hostname().replace(/[^\w.-]/g, '-').slice(0, 40);
  return `${host}-${process.pid}-${randomBytes(4).toString('hex')}`;
}

class Runner {
  readonly #app: Registry;
  readonly #onState: (state: WorkerState) => void;
  readonly #transport: Transport;
  readonly #merger: SaveMerger;
  readonly #channel = new MessageChannel();
  readonly #aborts = new Map<string, LazyAbort>();
  /** When each running handler was called. */
  readonly #startedAt = new Map<string, number>();
  /** The attempts that use steps or cursors. */
  readonly #scopes = new WeakMap<LazyAbort, StepScope>();
  readonly #warnings = new Set<string>();
  readonly #starts = new StartQueue();
  /** Handlers call `#poll`, and their context must not reach the code of other attempts. */
  readonly #context = new AsyncResource('raftq.worker');
  #isStopping = false;
  #isPulseScheduled = false;
  #finish: (error?: Error) => void = () => undefined;

  constructor(app: Registry, connection: Connection, onState: (state: WorkerState) => void) {
    this.#app = app;
    this.#onState = onState;
    // This also checks the credentials before the thread starts.
    this.#transport = new Transport(connection, () => undefined);
    this.#merger = new SaveMerger(this.#transport);
  }

  send(message: ToProtocol): void {
    this.#channel.port1.postMessage(message);
  }

  stop(graceMs: number, hasSuspects = false): void {
    this.#isStopping = true;
    for (const key of this.#startedAt.keys()) this.send({ type: 'started', key });
    for (const [key, abort] of this.#aborts) {
      if (this.#scopes.get(abort)?.runningSteps) this.#noteSteps(key, true);
    }
    this.send({ type: 'stop', graceMs, hasSuspects });
  }

  async run(settings: Settings): Promise<void> {
    const { port1, port2 } = this.#channel;
    const thread = startThread({ settings, port: port2 });
    const stopped = new AbortController();
    this.#pulse(stopped.signal).catch(() => undefined);
    try {
      await new Promise<void>((resolve, reject) => {
        this.#finish = (error) => (error ? reject(error) : resolve());
        thread.on('error', reject);
        port1.on('message', (message: ToRunner) => this.#receive(message));
      });
    } finally {
      stopped.abort();
      port1.close();
      const reason = new Aborted('shutdown', 'the worker has stopped');
      for (const abort of this.#aborts.values()) abort.abort(reason);
      this.#transport.close();
      await thread.terminate();
    }
  }

  /** Shows the protocol thread that the event loop is not blocked. Rejects after the abort. */
  async #pulse(signal: AbortSignal): Promise<never> {
    for (;;) {
      await sleep(PULSE_MS, { signal });
      this.send({ type: 'pulse' });
    }
  }

  #receive(message: ToRunner): void {
    const { monitor } = this.#app;
    switch (message.type) {
      case 'start':
        for (const job of message.jobs) {
          const [key, abort] = [String(job.fence), new LazyAbort()];
          this.#aborts.set(key, abort);
          this.#starts.add(() => void this.#attempt(key, job, abort));
        }
        break;
      case 'abort':
        this.#aborts.get(message.key)?.abort(new Aborted(message.why, message.message));
        break;
      case 'overdue':
        this.#abortAfterSteps(message.key);
        break;
      case 'info':
        monitor.logger.info(message.message);
        break;
      case 'warn':
        monitor.warn(message.message);
        break;
      case 'failed':
        monitor.logFailure(message.message, message.attempt.isFinal);
        if (message.timeout === undefined) break;
        monitor.notify(new Aborted('timeout', message.timeout), message.attempt);
        break;
      case 'changed':
        monitor.logger.warn(
          'an operator or another release has changed these declarations since they were ' +
            `applied, and the cluster's values hold: ${message.changed.join('; ')}`,
        );
        break;
      case 'state':
        this.#onState(message.state);
        break;
      case 'stopped':
        this.#finish(message.error && new RaftqError(message.error.code, message.error.message));
        break;
    }
  }

  /** Handles the messages that have arrived while the event loop was blocked. */
  #poll(): void {
    for (;;) {
      const received = receiveMessageOnPort(this.#channel.port1);
      if (!received) return;
      this.#context.runInAsyncScope(() => this.#receive(received.message as ToRunner));
    }
  }

  async #attempt(key: string, job: Assignment, abort: LazyAbort): Promise<void> {
    this.#poll();
    const outcome = this.#unstarted(abort) ?? (await this.#run(key, job, abort));
    this.#aborts.delete(key);
    const stands = isInTime(outcome, this.#scopes.get(abort));
    const startedAt = this.#startedAt.get(key);
    this.#startedAt.delete(key);
    const tookMs = startedAt === undefined ? undefined : realNow() - startedAt;
    this.send({ type: 'finished', key, outcome, stands, tookMs });
    // By the next turn, Node.js has raised the rejections that the handler has left behind.
    if (this.#isPulseScheduled) return;
    this.#isPulseScheduled = true;
    void nextTurn().then(() => {
      this.#isPulseScheduled = false;
      this.send({ type: 'pulse' });
    });
  }

  /** Returns an outcome if the handler must not start. */
  #unstarted(abort: LazyAbort): Outcome | undefined {
    if (this.#isStopping) return { error: WORKER_STOPPED.text };
    return abort.isAborted ? { error: 'not started' } : undefined;
  }

  async #run(key: string, job: Assignment, abort: LazyAbort): Promise<Outcome> {
    const inputs = () => this.#inputs(job, abort.signal);
    // Asking for a retry would fail this job, so it waits here and is returned as unstarted.
    const reason = job.at_most_once && (await whyDeclined(this.#app, job, inputs));
    if (reason) {
      this.#noteDeclined(job, reason);
      await sleep(DECLINED_MS, { signal: abort.signal }).catch(() => undefined);
      return { error: reason };
    }
    const unstarted = this.#unstarted(abort);
    if (unstarted) return unstarted;
    this.#noteOtherApp(job);
    this.#startedAt.set(key, realNow());
    if (job.timeout_ms !== null) this.send({ type: 'started', key });
    const outbox = new Outbox(key, (message) => this.send(message));
    const outcome = await runAttempt(this.#app, job, {
      aborter: abort,
      poll: () => this.#poll(),
      abort: (reason) => {
        this.#app.monitor.warn(`${label(job)}: ${reason.message}`);
        abort.abort(reason);
      },
      noteSteps: (isRunning) => this.#noteSteps(key, isRunning),
      log: (text, isAdvice) => outbox.log(text, isAdvice),
      advise: (message) => this.#advise(job, message),
      progress: (percent, note) => outbox.progress(percent, note),
      inputs,
      checkpoints: (scope) => {
        this.#scopes.set(abort, scope);
        const warn = (text: string) => this.#app.monitor.warn(text);
        return new ClusterStore(this.#transport, this.#merger, job, scope.signal, warn);
      },
      revised: (budget) => this.send({ type: 'revised', key, budget }),
      declined: (reason) => this.#noteDeclined(job, reason),
      uncaught: (error) => this.#uncaught(key, job, outbox, error),
    });
    outbox.flush();
    return outcome;
  }

  /** Only the end of the grace period depends on this, and each message wakes the other thread. */
  #noteSteps(key: string, isRunning: boolean): void {
    if (this.#isStopping) this.send({ type: 'steps', key, isRunning });
  }

  #abortAfterSteps(key: string): void {
    const abort = this.#aborts.get(key);
    if (!abort) return;
    const interrupt = this.#context.bind(() => {
      this.send({ type: 'interrupted', key });
      abort.abort(new Aborted('shutdown', SHUTDOWN_MESSAGE));
    });
    const scope = this.#scopes.get(abort);
    if (scope) scope.stop(interrupt);
    else interrupt();
  }

  #uncaught(key: string, job: Assignment, outbox: Outbox, uncaught: Uncaught): boolean {
    const { error, summary, trace, isHandled } = uncaught;
    if (error instanceof Suspended) return this.#aborts.has(key);
    outbox.log(`${trace}\n`);
    outbox.flush();
    if (!isHandled) {
      this.send({ type: 'uncaught', key, message: summary });
      this.#app.monitor.logger.warn(`${label(job)} caused an ${trace}`);
      this.#app.monitor.notify(error, failedAttempt(job));
    }
    return this.#aborts.has(key);
  }

  #noteDeclined({ meta: { task = '' } = {} }: Assignment, reason: string): void {
    const isKnown = this.#app.tasks.get(task)?.handler !== undefined;
    const what = isKnown ? reason : `unknown task ${JSON.stringify(task)}`;
    this.#warnOnce(`${what}; such jobs wait for another worker`);
  }

  /** The job runs, because a submitter without a handler may mean this app's task. */
  #noteOtherApp({ meta = {} }: Assignment): void {
    const task = this.#app.tasks.get(meta.task ?? '');
    if (!task?.handler || task.app === undefined || task.hasChosenQueue) return;
    const submitter = readInternal(meta, META_APP);
    if (submitter === undefined || submitter === task.app || ownerOf(meta) !== undefined) return;
    this.#warnOnce(
      `this worker runs ${task.name} for the app ${submitter}: give each app its own \`queue\`, ` +
        'or set the same `queue` in both if they share the task',
    );
  }

  #advise(job: Assignment, message: string): void {
    const key = [job.queue, job.meta?.task].join();
    if (advised.has(key)) return;
    advised.add(key);
    this.#app.monitor.logger.warn(`${label(job)}: ${message}`);
  }

  #warnOnce(message: string): void {
    if (this.#warnings.has(message) || this.#warnings.size >= WARNINGS_MAX) return;
    this.#warnings.add(message);
    this.#app.monitor.warn(message);
  }

  /** Retries until the attempt is aborted, so that an outage does not use up the attempt. */
  async #inputs({ id, fence }: Assignment, signal: AbortSignal): Promise<Input[]> {
    type Page = { inputs: Input[]; next: number | string | null };
    const inputs: Input[] = [];
    let bytes = 0;
    for (let cursor = ''; ;) {
      let page: Page;
      try {
        const path = `jobs/${id}/inputs?fence=${fence}${cursor}`;
        page = await this.#transport.request('GET', path, { signal });
      } catch (error) {
        if (!(error instanceof RaftqError)) throw error;
        if (error.code === 'FAILED_PRECONDITION') throw new Final(error.message);
        if (!isTemporary(error.code)) throw error;
        await sleep(PULSE_MS, { signal });
        continue;
      }
      inputs.push(...page.inputs);
      for (const { stdout } of page.inputs) bytes += Buffer.byteLength(stdout);
      if (bytes > INPUT_BYTES_MAX) {
        throw new Final(`the results for this fan-in exceed ${INPUT_BYTES_MAX >> 20} MiB`);
      }
      if (page.next === null) return inputs;
      cursor = `&cursor=${page.next}`;
    }
  }
}

function chooseQueues(app: Registry, given: string[] | undefined): string[] {
  const served = [...app.tasks.values()].filter((task) => task.handler);
  const declared = new Set(served.map((task) => task.queue));
  if (declared.size === 0) {
    throw new TypeError('app.work: no task has a handler: call app.task() or task.handle() first');
  }
  const queues = [...new Set(given ?? declared)];
  const unused = queues.find((queue) => !declared.has(queue));
  if (unused !== undefined) {
    const known = [...declared].join(', ');
    throw new TypeError(`app.work: \`queues\` has ${unused}, but the tasks use only ${known}`);
  }
  if (queues.length === 0 || queues.length > WORKER_QUEUES_MAX) {
    throw new TypeError(`app.work: choose 1 to ${WORKER_QUEUES_MAX} queues with \`queues\``);
  }
  return queues;
}

async function runStopHooks({ stopHooks, monitor }: Registry): Promise<void> {
  const running = (async () => {
    for (const hook of stopHooks) await monitor.guard('onStop', hook);
  })();
  const done = new AbortController();
  const late = sleep(STOP_HOOKS_MS, { signal: done.signal }).then(() => true);
  const isLate = await Promise.race([running, late]);
  done.abort();
  if (isLate) monitor.logger.warn(`the onStop hooks did not finish within ${STOP_HOOKS_MS} ms`);
}

export async function work(
  app: Registry,
  connection: Connection,
  options: CheckedWork,
  module: string | undefined,
): Promise<void> {
  const { name = defaultName(), slots = SLOTS_DEFAULT, tags = [], signal } = options;
  const { resources = {} } = options;
  const { grace = GRACE_MS_DEFAULT, stuckTimeout: stuckMs = STUCK_MS_DEFAULT } = options;
  const queues = chooseQueues(app, options.queues);
  if (signal?.aborted) return;
  const onState = (state: WorkerState) => {
    void app.monitor.guard('onState', () => options.onState?.(state));
  };
  const runner = new Runner(app, connection, onState);
  const stop = () => runner.stop(grace);
  let firstSignalAt: number | undefined;
  const onSignal = () => {
    firstSignalAt ??= realNow();
    const isSecond = realNow() - firstSignalAt >= REPEATED_SIGNAL_MS;
    if (isSecond) runner.send({ type: 'hurry' });
    else stop();
  };
  const names = options.handleSignals === false ? [] : ['SIGTERM', 'SIGINT'];
  for (const each of names) process.on(each, onSignal);
  signal?.addEventListener('abort', stop);
  const release = protect((hasSuspects, unreported) => {
    if (unreported) app.monitor.notify(unreported.error);
    runner.stop(grace, hasSuspects);
  });
  try {
    onState('connecting');
    const isNamed = options.name !== undefined;
    const all = [...declaredByQueue(app.rules, app.crons, app.name)];
    const declared = new Map(all.filter(([queue]) => queues.includes(queue)));
    await runner.run({
      connection, name, isNamed, queues, tags, slots, resources, stuckMs, declared, module,
    });
  } catch (error) {
    app.monitor.notify(error);
    throw error;
  } finally {
    onState('stopped');
    await runStopHooks(app);
    for (const each of names) process.off(each, onSignal);
    signal?.removeEventListener('abort', stop);
    release();
  }
}
