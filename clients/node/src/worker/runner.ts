// The application's side of a worker: starts the protocol thread, and runs handlers for it.

import { randomBytes } from 'node:crypto';
import { existsSync } from 'node:fs';
import { hostname } from 'node:os';
import { join } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { MessageChannel, Worker, receiveMessageOnPort } from 'node:worker_threads';

import {
  type Assignment, type Input, type Outcome, UNKNOWN_TASK_MS, type Uncaught, label, runAttempt,
} from '../attempt.js';
import { type Connection, Transport, isTemporary } from '../cluster/transport.js';
import { Aborted, Final, RaftqError } from '../errors.js';
import { type CheckedWork, type Logger, WORKER_QUEUES_MAX } from '../options.js';
import type { Registry } from '../registry.js';
import {
  PULSE_MS, type Settings, type ThreadData, type ToProtocol, type ToRunner,
} from './messages.js';
import { Outbox } from './outbox.js';
import { protect } from './uncaught.js';

const SLOTS_DEFAULT = 10;
const GRACE_MS_DEFAULT = 10_000;
const STUCK_MS_DEFAULT = 60_000;

/** Maximum size of the results that one fan-in receives. They are all held in memory. */
const INPUT_BYTES_MAX = 256 << 20;

/** Maximum number of unknown tasks that are logged. */
const UNKNOWN_TASKS_MAX = 100;

function defaultName(): string {
  const host = hostname().replace(/[^\w.-]/g, '-').slice(0, 40);
  return `${host}-${process.pid}-${randomBytes(4).toString('hex')}`;
}

class Runner {
  readonly #app: Registry;
  readonly #logger: Logger;
  readonly #transport: Transport;
  readonly #channel = new MessageChannel();
  readonly #aborts = new Map<string, AbortController>();
  readonly #unknownTasks = new Set<string>();
  #isPulseScheduled = false;
  #finish: (error?: Error) => void = () => undefined;

  constructor(app: Registry, connection: Connection, logger: Logger) {
    this.#app = app;
    this.#logger = logger;
    // This also checks the credentials before the thread starts.
    this.#transport = new Transport(connection, () => undefined);
  }

  send(message: ToProtocol): void {
    this.#channel.port1.postMessage(message);
  }

  async run(settings: Settings): Promise<void> {
    const { port1, port2 } = this.#channel;
    const file = join(__dirname, 'thread.js');
    if (!existsSync(file)) {
      throw new Error(`cannot find ${file}: tell your bundler to leave the package raftq external`);
    }
    const workerData: ThreadData = { settings, port: port2 };
    // The application's loaders and agents have no use in the thread, and would delay its start.
    const env = { ...process.env, NODE_OPTIONS: '' };
    const thread = new Worker(file, { workerData, transferList: [port2], execArgv: [], env });
    const pulse = setInterval(() => this.send({ type: 'pulse' }), PULSE_MS);
    try {
      await new Promise<void>((resolve, reject) => {
        this.#finish = (error) => (error ? reject(error) : resolve());
        thread.on('error', reject);
        port1.on('message', (message: ToRunner) => this.#receive(message));
      });
    } finally {
      clearInterval(pulse);
      port1.close();
      const reason = new Aborted('shutdown', 'the worker has stopped');
      for (const abort of this.#aborts.values()) abort.abort(reason);
      this.#transport.close();
      await thread.terminate();
    }
  }

  #receive(message: ToRunner): void {
    switch (message.type) {
      case 'start': {
        const abort = new AbortController();
        this.#aborts.set(message.key, abort);
        setImmediate(() => void this.#attempt(message.key, message.job, abort.signal));
        break;
      }
      case 'abort':
        this.#aborts.get(message.key)?.abort(new Aborted(message.why, message.message));
        break;
      case 'info':
      case 'warn':
        this.#logger[message.type](message.message);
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
      this.#receive(received.message as ToRunner);
    }
  }

  async #attempt(key: string, job: Assignment, signal: AbortSignal): Promise<void> {
    this.#poll();
    const outcome = signal.aborted ? { error: 'not started' } : await this.#run(key, job, signal);
    this.#aborts.delete(key);
    this.send({ type: 'finished', key, outcome });
    // By the next turn, Node.js has raised the rejections that the handler has left behind.
    if (this.#isPulseScheduled) return;
    this.#isPulseScheduled = true;
    setImmediate(() => {
      this.#isPulseScheduled = false;
      this.send({ type: 'pulse' });
    });
  }

  async #run(key: string, job: Assignment, signal: AbortSignal): Promise<Outcome> {
    const task = job.meta?.task;
    if (task !== undefined && !this.#app.tasks.has(task)) {
      this.#noteUnknownTask(task);
      // Asking for a retry would fail this job, so it waits here and is returned as unstarted.
      if (job.at_most_once) {
        await sleep(UNKNOWN_TASK_MS, undefined, { signal }).catch(() => undefined);
        return { error: `this worker does not know the task ${task}` };
      }
    }
    this.send({ type: 'started', key });
    const outbox = new Outbox(key, (message) => this.send(message));
    const outcome = await runAttempt(this.#app, job, {
      signal,
      poll: () => this.#poll(),
      log: (text) => outbox.log(text),
      progress: (percent, note) => outbox.progress(percent, note),
      inputs: () => this.#inputs(job, signal),
      uncaught: (error) => this.#uncaught(key, job, outbox, error),
    });
    outbox.flush();
    return outcome;
  }

  #uncaught(key: string, job: Assignment, outbox: Outbox, error: Uncaught): boolean {
    const { summary, trace, isHandled } = error;
    outbox.log(`${trace}\n`);
    outbox.flush();
    if (!isHandled) {
      this.send({ type: 'uncaught', key, message: summary });
      this.#logger.warn(`${label(job)} caused an ${trace}`);
    }
    return this.#aborts.has(key);
  }

  #noteUnknownTask(task: string): void {
    if (this.#unknownTasks.has(task) || this.#unknownTasks.size >= UNKNOWN_TASKS_MAX) return;
    this.#unknownTasks.add(task);
    this.#logger.warn(`unknown task ${JSON.stringify(task)}: its jobs wait for another worker`);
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
        await sleep(PULSE_MS, undefined, { signal });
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
  const declared = new Set([...app.tasks.values()].map((task) => task.queue));
  if (declared.size === 0) throw new TypeError('app.work: declare a task with app.task() first');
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

export async function work(
  app: Registry,
  connection: Connection,
  options: CheckedWork,
  logger: Logger,
): Promise<void> {
  const { name = defaultName(), slots = SLOTS_DEFAULT, tags = [], signal } = options;
  const { grace = GRACE_MS_DEFAULT, stuckTimeout: stuckMs = STUCK_MS_DEFAULT } = options;
  const queues = chooseQueues(app, options.queues);
  if (signal?.aborted) return;
  const runner = new Runner(app, connection, logger);
  const stop = () => runner.send({ type: 'stop', graceMs: grace });
  let signals = 0;
  // A second signal skips the rest of the grace period.
  const onSignal = () => runner.send({ type: 'stop', graceMs: signals++ === 0 ? grace : 0 });
  const names = options.handleSignals === false ? [] : ['SIGTERM', 'SIGINT'];
  for (const each of names) process.on(each, onSignal);
  signal?.addEventListener('abort', stop);
  const release = protect((hasSuspects) => {
    runner.send({ type: 'stop', graceMs: grace, hasSuspects });
  });
  try {
    const isNamed = options.name !== undefined;
    await runner.run({ connection, name, isNamed, queues, tags, slots, stuckMs });
  } finally {
    for (const each of names) process.off(each, onSignal);
    signal?.removeEventListener('abort', stop);
    release();
  }
}
