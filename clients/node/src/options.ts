// The options of the public API, and their run-time checks.

import type { JobStatus } from './backend.js';
import {
  type Check, type Checked, abortSignal, boolean, callable, checked, integer, list, matching,
  nullable, oneOf, text, wrong,
} from './check.js';
import { type Duration, durationMs, rate, remainingMs } from './duration.js';
import { jobId } from './ids.js';
import { isPlainObject } from './json.js';
import { type Amount, type Resources, need, resources } from './resources.js';
import { type Schema, schema } from './schema.js';

/** Makes each property optional, also under `exactOptionalPropertyTypes`. */
type Optional<T> = { [K in keyof T]?: T[K] | undefined };

/** A group or a unique key. An integer is the same as its decimal text. */
type Label = string | number;

/** Receives the package's own messages. `console`, pino and winston all fit. */
export interface Logger {
  info(message: string): void;
  warn(message: string): void;
  /** Receives the failures after which no retry follows. Default: `warn`. */
  error?(message: string): void;
}

export type AppOptions = Optional<{
  /**
   * Owns the app's crons, so that `apply` can remove those that are no longer declared. In the
   * queue `tasks`, an app with another name does not run a job that this app submits and can run.
   */
  name: string;
  /** Options for all tasks, which each task can override. */
  defaults: JobOptions & { queue?: string | undefined };
  /** Nodes as `HOST:PORT`, or the `https://` URL of a proxy. Default: `RAFTQ_ADDRS`. */
  addrs: string | readonly string[];
  /** Default: `RAFTQ_TOKEN`, `RAFTQ_TOKEN_FILE` or `~/.config/raftq/token`. */
  token: string;
  /** The path of the CA, or `null` for plain text. Default: `RAFTQ_CA` or the user's `ca.crt`. */
  caFile: string | null;
  /** The path of a client certificate. Default: `RAFTQ_CERT` or the user's `client.pem`. */
  certFile: string;
  /**
   * How long a request keeps trying the nodes. Default 15 s, at most 50 s. If the cluster is full,
   * the last try starts at this deadline, and may take up to 4 s more.
   */
  requestTimeout: Duration;
  /** Default: lines on stderr. */
  logger: Logger;
}>;

/** Options that a task declares and that a submit can override. */
export type JobOptions = Optional<{
  /** 0 (last) to 9 (first). Default 5. */
  priority: number;
  /** Number of retries after a failed attempt. Default 0. */
  retries: number;
  /** Delay before the first retry, which doubles each time. Default 1 s. */
  backoff: Duration;
  /** Maximum delay between retries. Default 10 min. */
  backoffMax: Duration;
  /** Time limit of each attempt. */
  timeout: Duration;
  /**
   * How long a handler has to stop after `job.signal` aborts. Default 5 s. In a shutdown, running
   * steps can use the first half before the abort.
   */
  killAfter: Duration;
  /**
   * How long an attempt may run without contact with the cluster: 3 s to 24 h, or `'auto'`, which
   * grows with the attempt's running time. Default: the cluster's setting.
   *
   * Without contact, `job.signal` aborts about `killAfter` before the lease ends, but at most half
   * a lease early. With a lease of 3 s, it aborts after 2.5 s.
   */
  lease: Duration;
  /**
   * The job fails instead of starting a second time, even if its worker is lost.
   *
   * Excludes `retries`. `RetryAfter` and an abort by a stopping worker also fail the job.
   */
  atMostOnce: boolean;
  /** For a job that `raftq worker --exec` runs: the exit codes that mean success. Default 0. */
  okCodes: readonly number[];
  /** For a job that `raftq worker --exec` runs: the exit codes that fail it without a retry. */
  finalCodes: readonly number[];
  /** How many of its worker's slots the job takes. Default 1. */
  slots: number;
  /**
   * The job waits for these resources of a worker, such as `{ gpu: 1, mem: '24GiB' }`.
   *
   * A submit's value replaces the task's. A submit warns if no live worker is large enough.
   */
  need: Readonly<Record<string, Amount>>;
  /** The job fails unless it starts within this time. */
  ttl: Duration;
  /** Only a worker with all of these tags runs the job. */
  tags: readonly string[];
  /** Holds the unique key for this long after the submit. */
  uniqueFor: Duration;
  /** With `'started'`, a key can have one running and one waiting job. */
  uniqueUntil: 'started' | 'finished';
  /**
   * Strings that travel with the job, such as `traceparent`.
   *
   * Above 2 KiB in total, `baggage` and `tracestate` are dropped with a warning.
   */
  meta: Readonly<Record<string, string>>;
}>;

/**
 * Cluster-wide rules of a queue. `apply` installs them, and `null` removes a rule. The queue's
 * workers do not start until its limits and rates have been applied.
 */
export type QueueRules = Optional<{
  /** Maximum number of concurrent jobs. */
  limit: number | null;
  /** Maximum rate of job starts, such as `'100/1m'`. */
  rate: string | null;
  /** Maximum number of concurrent jobs in each group. */
  limitPerGroup: number | null;
  /** Maximum rate of job starts in each group. */
  ratePerGroup: string | null;
  /** A job that waits for a retry keeps its turn in its group. Needs `limitPerGroup`. */
  ordered: boolean;
  /** How many completed and cancelled jobs are kept and for how long, and the same for failed. */
  retain: Retention | null;
}>;

export type Retention =
  Optional<{ count: number; age: Duration; failedCount: number; failedAge: Duration }>;

export type TaskOptions<A> = JobOptions & QueueRules & Optional<{
  /** Default `tasks`. */
  queue: string;
  /** The customer, tenant or resource that a job belongs to. Groups take turns. */
  group: Label | ((argument: A) => Label);
  /** While a job holds this key, a submit of the task with the same key returns that job. */
  unique: Label | ((argument: A) => Label);
  /** Errors of these classes fail the job without a retry. */
  finalOn: readonly (abstract new (...args: never[]) => unknown)[];
  /** Validates the argument in the worker, like a schema's `parse`. A rejection is final. */
  parse: (argument: unknown) => A | PromiseLike<A>;
  /**
   * Checks the argument at the submit and in the worker. If the worker's schema rejects the
   * argument or would drop a part of it, the job waits for a worker of another release.
   *
   * It must be a synchronous Standard Schema, as from Zod, Valibot or ArkType. It may add defaults,
   * but must not change a value. It also checks a result that arrives through `pipe()`.
   */
  schema: Schema<A>;
  /** Raise this when older workers must not run new jobs. Default 1. */
  version: number;
  /** Stores `null` instead of the handler's result. */
  discardResult: boolean;
}>;

export type CronOptions = Omit<TaskOptions<void>, 'parse' | 'schema'> & Timing;

export type ScheduleOptions = JobOptions & Optional<{ group: Label; unique: Label }> & Timing;

type Timing = {
  /** For example `'30 2 * * *'`, `'@hourly'` or `'@every 5m'`. */
  schedule: string;
} & Optional<{
  /** A time zone such as `'Europe/Berlin'`. Default UTC. */
  tz: string;
  /**
   * What to do about slots that the cluster missed. Default `'once'`, which runs the latest one.
   * Without this option, a stored cron that has `'skip'` keeps it.
   */
  missed: 'skip' | 'once' | 'all';
}>;

export type SubmitOptions = JobOptions & Optional<{
  /** A UUID. Submitting the same job twice with one id creates one job. */
  id: string;
  /** Starts the job after this time. */
  delay: Duration;
  /** Starts the job at this time. */
  at: Date;
  group: Label;
  /** `null` drops the key that the task declares, as a child job needs. */
  unique: Label | null;
  /**
   * Cancels the waiting job that holds the unique key, and takes over the key.
   *
   * To debounce, also set `uniqueUntil: 'started'`, or the submit throws while that job runs.
   */
  replace: boolean;
}>;

export type ListOptions = Optional<{ status: JobStatus; task: string; group: Label }>;

/** A worker takes jobs only while it is `ready`. */
export type WorkerState = 'connecting' | 'ready' | 'stuck' | 'stopping' | 'stopped';

export type WorkOptions = Optional<{
  /** Maximum number of concurrent jobs. Default 10. */
  slots: number;
  /** Default: the queues of all tasks. */
  queues: readonly string[];
  tags: readonly string[];
  /** What jobs can `need`, such as `{ gpu: ['0', '1'], mem: '64GiB' }`. It limits no handler. */
  resources: Resources;
  /** Must be unique among running workers. Default: the host name, process id and random digits. */
  name: string;
  /** The worker's token, if the app's own token is for submitting from handlers. */
  token: string;
  /**
   * How long running jobs may continue after a request to stop. Default 10 s.
   *
   * A second signal, at least 1 s after the first, aborts them without waiting for their steps.
   */
  grace: Duration;
  /** Stops the worker gracefully. */
  signal: AbortSignal;
  /** Stops the worker on SIGTERM and SIGINT. Default true. */
  handleSignals: boolean;
  /**
   * How long stuck handlers may block the worker before it exits. Default 60 s; `null`: never.
   *
   * A handler is stuck if it still runs `killAfter` after an abort. Its slot is reused, but the
   * worker takes no jobs while it has as many stuck handlers as slots, and never starts a job
   * beside its stuck handler. If either lasts this long, `work()` rejects. If a stuck handler
   * blocks the event loop for this long, the worker kills its own process with SIGKILL.
   */
  stuckTimeout: Duration | null;
  /** Called at the start and after each change, for example for a readiness probe. */
  onState: (state: WorkerState) => unknown;
}>;

/** One check for each option. The compiler reports a missing or extra check. */
type Checks<T> = Record<keyof T, Check<unknown>>;

const META_ENTRIES_MAX = 16;
const META_BYTES_MAX = 2048;
const GROUP_BYTES_MAX = 256;

/** The cluster allows 256 bytes, of which the task's name and a colon take up to 65. */
const UNIQUE_BYTES_MAX = 191;

const LEASE_MS_MIN = 3000;
const LEASE_MS_MAX = 86_400_000;

const SLOTS_MAX = 4096;
const LIMIT_MAX = 1 << 24;
export const WORKER_QUEUES_MAX = 64;

/** After this long, a repeated submit could run a purged job again (wire-spec.md §16). */
const REQUEST_MS_MAX = 50_000;

/** The longest delay of `setTimeout`. */
export const TIMER_MS_MAX = 2 ** 31 - 1;

export const name = matching(/^[\w.-]{1,64}$/, '1 to 64 of the characters A-Z a-z 0-9 . _ -');
export const groupName = label(GROUP_BYTES_MAX);
export const uniqueKey = label(UNIQUE_BYTES_MAX);
const tag = matching(/^[\w.=:/-]{1,64}$/, '1 to 64 of the characters A-Z a-z 0-9 . _ - = : /');
const tags = list(tag, 16);
const exitCodes = list(integer(0, 255), 256);
const path = text(4096);

/** Never shows the value, which may be a secret. */
export const token: Check<string> = (value, origin) => {
  if (typeof value === 'string' && /^rq_[\x21-\x7e]{58}$/.test(value.trim())) return value.trim();
  throw new TypeError(
    `${origin} is not a token: expected 61 characters starting with rq_. ` +
      'Create a token with: raftq token add NAME',
  );
};

function label(bytesMax: number): Check<string> {
  const check = text(bytesMax);
  return (value, option) => check(Number.isSafeInteger(value) ? String(value) : value, option);
}

function durationIn(min: number, max = Infinity): Check<number> {
  return (value, option) => {
    const ms = durationMs(value, option);
    if (ms < min) throw wrong(option, value, `at least ${min} ms`);
    if (ms > max) throw wrong(option, value, `at most ${max / 1000} s`);
    return ms;
  };
}

const lease: Check<number | 'auto'> = (value, option) => {
  if (value === 'auto') return value;
  try {
    return durationIn(LEASE_MS_MIN, LEASE_MS_MAX)(value, option);
  } catch {
    throw wrong(option, value, "'auto', or a duration from 3 s to 24 h such as '10m'");
  }
};

/** Returns why the cluster would reject metadata as too large, if it would. */
export function metaExcess(entries: Record<string, string>): string | undefined {
  let [count, bytes] = [0, 0];
  for (const [key, item] of Object.entries(entries)) {
    count++;
    bytes += Buffer.byteLength(key + item);
  }
  if (count <= META_ENTRIES_MAX && bytes <= META_BYTES_MAX) return undefined;
  return `has ${count} entries and ${bytes} bytes: the limit is ${META_ENTRIES_MAX} entries and ` +
    `${META_BYTES_MAX} bytes, including the task's name`;
}

const metaValue = matching(/^[^\0\p{Cs}]*$/u, 'a string of valid Unicode without a zero byte');
const RESERVED_META = ['task', 'task_input'];

/** Checks the names and values of metadata, but not its size. */
export const metaEntries: Check<Record<string, string>> = (value, option) => {
  if (!isPlainObject(value)) throw wrong(option, value, 'an object of strings');
  return Object.fromEntries(Object.entries(value).map(([key, item]) => {
    if (RESERVED_META.includes(key)) {
      throw new TypeError(`${option}.${key} is reserved: choose another name`);
    }
    return [name(key, `${option}: a name`), metaValue(item, `${option}.${key}`)];
  }));
};

const meta: Check<Record<string, string>> = (value, option) => {
  const entries = metaEntries(value, option);
  const excess = metaExcess(entries);
  if (excess) throw new TypeError(`${option} ${excess}`);
  return entries;
};

const date: Check<number> = (value, option) => {
  if (value instanceof Date && value.getTime() >= 0) return value.getTime();
  throw wrong(option, value, 'a valid Date');
};

const logger: Check<Logger> = (value, option) => {
  const { info, warn } = (value ?? {}) as Record<string, unknown>;
  if (typeof info === 'function' && typeof warn === 'function') return value as Logger;
  throw wrong(option, value, 'an object with the methods info and warn');
};

function orFunction(check: Check<string>): Check<string | ((argument: unknown) => unknown)> {
  return (value, option) => (typeof value === 'function' ? callable : check)(value, option);
}

const addrs: Check<string> = (value, option) =>
  typeof value === 'string' ? value : list(path, 64)(value, option).join(',');

const defaults = (value: unknown, option: string) =>
  checked(option, value, { queue: name, ...JOB });

const retention = (value: unknown, option: string) => {
  const count = integer(0, Number.MAX_SAFE_INTEGER);
  const checks = { count, age: durationMs, failedCount: count, failedAge: durationMs };
  const rule = checked(option, value, checks satisfies Checks<Retention>);
  if (Object.keys(rule).length === 0) throw wrong(option, value, 'at least one limit, or null');
  return rule;
};

export const APP = {
  name,
  defaults,
  addrs,
  token,
  caFile: nullable(path),
  certFile: path,
  requestTimeout: durationIn(1, REQUEST_MS_MAX),
  logger,
} satisfies Checks<AppOptions>;

const JOB = {
  priority: integer(0, 9),
  retries: integer(0, 1000),
  backoff: durationMs,
  backoffMax: durationMs,
  timeout: durationIn(1),
  killAfter: durationIn(0, 3_600_000),
  lease,
  atMostOnce: boolean,
  okCodes: exitCodes,
  finalCodes: exitCodes,
  slots: integer(1, SLOTS_MAX),
  need,
  ttl: durationIn(1),
  tags,
  uniqueFor: durationIn(1),
  uniqueUntil: oneOf('started', 'finished'),
  meta,
} satisfies Checks<JobOptions>;

export const RULES = {
  limit: nullable(integer(1, LIMIT_MAX)),
  rate: nullable(rate),
  limitPerGroup: nullable(integer(1, LIMIT_MAX)),
  ratePerGroup: nullable(rate),
  ordered: boolean,
  retain: nullable(retention),
} satisfies Checks<QueueRules>;

const DECLARATION = {
  queue: name,
  ...JOB,
  group: orFunction(groupName),
  unique: orFunction(uniqueKey),
  finalOn: list(callable, 64),
  version: integer(1, Number.MAX_SAFE_INTEGER),
  discardResult: boolean,
  ...RULES,
};

export const TASK = {
  ...DECLARATION,
  parse: callable,
  schema,
} satisfies Checks<TaskOptions<unknown>>;

const TIMING = { schedule: text(256), tz: text(64), missed: oneOf('skip', 'once', 'all') };

export const CRON = { ...TIMING, ...DECLARATION } satisfies Checks<CronOptions>;

export const SCHEDULE = {
  ...TIMING,
  group: groupName,
  unique: uniqueKey,
  ...JOB,
} satisfies Checks<ScheduleOptions>;

export const LIST = {
  status: oneOf('pending', 'running', 'completed', 'failed', 'cancelled'),
  task: name,
  group: groupName,
} satisfies Checks<ListOptions>;

export const SUBMIT = {
  id: jobId,
  delay: remainingMs,
  at: date,
  group: groupName,
  unique: nullable(uniqueKey),
  replace: boolean,
  ...JOB,
} satisfies Checks<SubmitOptions>;

export const WORK = {
  slots: integer(1, SLOTS_MAX),
  resources,
  queues: list(name, WORKER_QUEUES_MAX),
  tags,
  name,
  token,
  grace: durationIn(0, TIMER_MS_MAX),
  signal: abortSignal,
  handleSignals: boolean,
  stuckTimeout: nullable(durationMs),
  onState: callable,
} satisfies Checks<WorkOptions>;

export const TESTING = { resources };

export const RESULT = { timeout: remainingMs, signal: abortSignal };

const stepPattern = text(128);

const redo: Check<string[]> = (value, name) => (
  typeof value === 'string' ? [stepPattern(value, name)] : list(stepPattern, 64)(value, name)
);

export const RETRY_WORKFLOW = { redo };

export const RETRY = { restart: boolean, redo };

// In the checked forms, durations and dates are milliseconds.
export type CheckedJob = Checked<typeof JOB>;
export type CheckedRules = Checked<typeof RULES>;
export type CheckedTask = Checked<typeof TASK>;
export type CheckedSchedule = Checked<typeof SCHEDULE>;
export type CheckedSubmit = Checked<typeof SUBMIT>;
export type CheckedWork = Checked<typeof WORK>;

/** Rejects options that are valid alone, but not together. */
export function checkCombination(call: string, options: CheckedSubmit): void {
  const { delay, at, backoff = 1000, backoffMax = 600_000 } = options;
  if (delay !== undefined && at !== undefined) {
    throw new TypeError(`${call}: specify \`delay\` or \`at\`, not both`);
  }
  if (backoff > backoffMax) {
    throw new TypeError(
      `${call}: \`backoff\` (${backoff} ms) exceeds \`backoffMax\` (${backoffMax} ms): ` +
        'raise `backoffMax`',
    );
  }
  if (options.atMostOnce && options.retries) {
    throw new TypeError(
      `${call}: \`retries\` is ${options.retries}, but a job with \`atMostOnce\` never runs ` +
        'again: set `retries` to 0',
    );
  }
  const okCodes = options.okCodes?.length ? options.okCodes : [0];
  const both = options.finalCodes?.find((code) => okCodes.includes(code));
  if (both !== undefined) {
    throw new TypeError(
      `${call}: exit code ${both} means success: remove it from \`finalCodes\`, ` +
        'or change `okCodes`',
    );
  }
  if (options.uniqueUntil === 'started' && options.uniqueFor !== undefined) {
    throw new TypeError(`${call}: specify \`uniqueFor\` or \`uniqueUntil\`, not both`);
  }
  const needsKey = (['uniqueFor', 'uniqueUntil', 'replace'] as const).find((key) => options[key]);
  if (needsKey && options.unique === undefined) {
    throw new TypeError(`${call}: \`${needsKey}\` needs a key in \`unique\``);
  }
}
