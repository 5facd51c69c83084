// Calls to child jobs, and their replay from pages of results (wire-spec.md, CALL and READ_CALLS).

import { createHash } from 'node:crypto';

import type { Backend, ChildJob } from './backend.js';
import { checked, wrong } from './check.js';
import { checkName, orFinal } from './checkpoints.js';
import { type Duration, remainingMs } from './duration.js';
import { ChildFailed, Final, RetryAfter, WaitTimeout } from './errors.js';
import { PARTS, type Parts } from './flow.js';
import { fromJson } from './json.js';
import type { Step } from './plan.js';
import type { Submitter } from './submit.js';
import { type Signal, type Wait, type Waits, quietIfSuspended } from './waits.js';

// The children of a call must fit in one atomic submit.
const CHILDREN_MAX = 1000;
const ARGUMENT_BYTES_MAX = 2 << 20;

const DIGEST_DIGITS = 16;

// Below level 14, a job waits longer after each attempt, up to the second value.
const UPGRADE_WAIT_MS = 2000;
const UPGRADE_WAIT_MS_MAX = 300_000;

const CALL_OPTIONS = { timeout: remainingMs };

const RESTART_ADVICE = 'to run the job again with new children, use `raftq dead retry --restart`';

export interface CallOptions {
  /** Counts from the job's first call, for up to 10 years. The child is then cancelled. */
  timeout: Duration;
}

/** An item of `callAllSettled()`. It is a `PromiseSettledResult` whose `reason` has a type. */
export type Settled<R> = PromiseFulfilledResult<R> | { status: 'rejected'; reason: ChildFailed };

export interface CallRequest {
  name: string;
  timeoutMs: number;
  isArray: boolean;
  /** One for each child. From now on, the call's results are in this order. */
  digests: string[];
  /** Omitted if the call already has its children. */
  jobs?: ChildJob[] | undefined;
  /** That of the children's app. */
  backend?: (() => Backend) | undefined;
}

export interface ChildResult {
  id: string;
  status: NonNullable<Signal['child_status']>;
  stdout?: string;
  stdout_cut?: boolean;
  stdout_base64?: string;
  error?: string | null;
}

/** A received call, with a range of its results. */
export interface CallPart {
  name: string;
  /** The length of the list, if the call has one. */
  count?: number | null | undefined;
  /** In the order of the results. Empty if a library of 0.8.0 has made the call. */
  digests: string[];
  results: ChildResult[];
}

export interface CallResponse {
  wait: Signal;
  calls?: CallPart[];
}

/** Where an attempt's calls are kept. A cluster below level 14 gives no response. */
export interface CallStore {
  /** Starts or continues a call. If its wait is open, that seals the attempt. */
  call(request: CallRequest): Promise<CallResponse | undefined>;
  /** Returns a page that starts at the result `from` of a call, and continues with later calls. */
  readCalls(name: string, from: number): Promise<CallPart[] | undefined>;
}

type Method = 'call' | 'callAll' | 'callAllSettled';

interface Children {
  steps: Step[];
  /** That of the children's app. It is missing only if there are no children. */
  submitter: Submitter | undefined;
  /** Set if the children form an array. */
  count?: number | undefined;
}

interface Call extends Children {
  name: string;
  timeoutMs: number;
  sleep: false;
  isCall: true;
  digests: string[];
  isSettled: boolean;
  /** Receives what the call returns. */
  values: unknown[];
}

/** What the calls need from their attempt. */
interface Owner {
  attempt: number;
  isAtMostOnce: boolean;
  store: CallStore;
  waits: Waits;
  /** Takes the name for the step that the queue saves with a call, and replays that step. */
  claim(name: string): Promise<void>;
}

function partsOf(given: unknown): Parts | undefined {
  const hasParts = typeof given === 'object' && given !== null && PARTS in given;
  return hasParts ? (given as { [PARTS](): Parts })[PARTS]() : undefined;
}

function oneChild(given: unknown, name: string): Children {
  const parts = partsOf(given);
  if (!parts || parts.count !== undefined) throw wrong(name, given, 'the result of task.with()');
  return parts;
}

function manyChildren(given: unknown, name: string): Children {
  const parts = partsOf(given);
  if (parts?.count !== undefined) return parts;
  if (!Array.isArray(given)) throw wrong(name, given, 'an array, or the result of task.map()');
  const all = Array.from(given, (each, index) => oneChild(each, `${name}[${index}]`));
  return { steps: all.flatMap((it) => it.steps), submitter: all[0]?.submitter, count: all.length };
}

function childrenFault(steps: Step[]): string | undefined {
  if (steps.length > CHILDREN_MAX) {
    return `a call has at most ${CHILDREN_MAX} children, not ${steps.length}: use several calls`;
  }
  let bytes = 0;
  for (const { job, from } of steps) {
    if (from) return 'a child cannot be a chain or fan-in: call its jobs one after the other';
    if (job.id !== undefined) return 'a child cannot have `id`, which the call chooses: omit it';
    if (job.unique !== undefined) {
      return 'a child cannot have `unique`, because a call submits it only once: to drop the ' +
        "task's key for this call, pass `{ unique: null }` to with() or map()";
    }
    bytes += Buffer.byteLength(job.payload);
  }
  if (bytes <= ARGUMENT_BYTES_MAX) return undefined;
  return `the arguments exceed ${ARGUMENT_BYTES_MAX >> 20} MiB in total: use several calls`;
}

function hash(text: string): string {
  return createHash('sha256').update(text).digest('hex').slice(0, DIGEST_DIGITS);
}

/**
 * Identifies each child by its task and argument. A deploy may change options, so the queue, group
 * and tags count only where nothing else tells children apart.
 */
function digestsOf(steps: Step[]): string[] {
  const digests = steps.map(({ task, job }) => hash(`${task}\0${job.payload}`));
  if (new Set(digests).size === digests.length) return digests;
  const routes = steps.map(({ job: { queue, group, tags } }) => (
    JSON.stringify([queue, group, [...new Set(tags)].sort()])
  ));
  const last = new Map(digests.map((digest, index) => [digest, routes[index]]));
  const mixed = new Set(digests.filter((digest, index) => routes[index] !== last.get(digest)));
  return digests.map((it, index) => (mixed.has(it) ? hash(it + (routes[index] ?? '')) : it));
}

function isSameCall({ count, digests }: Call, stored: CallPart): boolean {
  if (count !== (stored.count ?? undefined)) return false;
  return stored.digests.every((digest, index) => digest === digests[index]);
}

function purged(name: string, id: string): Final {
  const what = `job ${id} of the call ${JSON.stringify(name)}`;
  return new Final(`${what} was purged, so its result is unknown: ${RESTART_ADVICE}`);
}

function settle(name: string, result: ChildResult): Settled<unknown> {
  const { id, status, stdout = '' } = result;
  if (status === 'purged') throw purged(name, id);
  if (status !== 'completed') {
    return { status: 'rejected', reason: new ChildFailed(id, status, result.error ?? '') };
  }
  const what = `the result of child ${id}`;
  if (result.stdout_cut || result.stdout_base64) {
    throw new Final(`${what} is truncated (see keep-output) or is not text: ${RESTART_ADVICE}`);
  }
  const value = orFinal(() => fromJson(stdout || 'null'), `cannot read ${what} as JSON: `);
  return { status: 'fulfilled', value };
}

function valueOf(outcome: Settled<unknown>): unknown {
  if (outcome.status === 'rejected') throw outcome.reason;
  return outcome.value;
}

function timedOut(name: string, { child = '', child_error: why, awaits_room }: Signal): Error {
  // The cluster recognizes the call that has ended a job by the child's id in the error.
  const what = `child ${child} of the call ${JSON.stringify(name)}`;
  if (awaits_room) return new WaitTimeout(`${what} did not start in time: ${why ?? 'no room'}`);
  return new WaitTimeout(`${what} did not finish in time`);
}

/** The calls of one attempt. */
export class Calls {
  readonly #owner: Owner;
  /** The name of the call that has not returned yet. */
  #current: string | undefined;
  /** The calls on the latest page that have not been replayed yet. */
  #page = new Map<string, CallPart>();

  constructor(owner: Owner) {
    this.#owner = owner;
  }

  call(method: Method, name: string, children: unknown, options: unknown): Promise<unknown> {
    return quietIfSuspended(this.#call(method, name, children, options));
  }

  async #call(method: Method, name: string, children: unknown, options: unknown) {
    const values: unknown[] = [];
    const signal = await this.#owner.waits.outcome(
      () => this.#validate(method, name, children, options, values),
      (call, wait) => this.#run(call, wait),
    );
    // A handler may catch these two errors. Any other one has sealed the attempt.
    if (signal.state === 'timed_out') throw timedOut(name, signal);
    const { child = '', child_status: status, child_error: error = '' } = signal;
    if (method !== 'callAllSettled' && (status === 'failed' || status === 'cancelled')) {
      throw new ChildFailed(child, status, error);
    }
    return method === 'call' ? values[0] : values;
  }

  #validate(
    method: Method, name: string, given: unknown, options: unknown, values: unknown[],
  ): Call {
    checkName(name, `job.${method}: \`name\``);
    const { timeout } = checked(`job.${method}`, options, CALL_OPTIONS);
    const timeoutMs = remainingMs(timeout, `job.${method}: \`timeout\``);
    const { steps, submitter, count } = method === 'call'
      ? oneChild(given, 'job.call: `child`')
      : manyChildren(given, `job.${method}: \`children\``);
    let fault = childrenFault(steps);
    if (this.#owner.isAtMostOnce) fault = 'a woken job runs again: omit `atMostOnce`';
    if (this.#current !== undefined) {
      fault = `the call ${JSON.stringify(this.#current)} has not returned: await one call at a ` +
        'time, or use callAll()';
    }
    if (fault) throw new TypeError(`cannot call ${JSON.stringify(name)}: ${fault}`);
    const [digests, isSettled] = [digestsOf(steps), method === 'callAllSettled'];
    return {
      name, timeoutMs, sleep: false, isCall: true, steps, submitter, count, digests, isSettled,
      values,
    };
  }

  async #run(call: Call, wait: Wait): Promise<Signal> {
    this.#current = call.name;
    try {
      await this.#owner.claim(call.name);
      return await wait(call, {
        ask: (earlier) => this.#ask(call, earlier?.child !== undefined && !earlier.awaits_room),
        replay: (earlier) => this.#replay(call, earlier),
      });
    } finally {
      this.#current = undefined;
    }
  }

  async #ask(call: Call, hasChildren: boolean): Promise<Signal> {
    const { name, timeoutMs, digests, steps, submitter, count } = call;
    const [isArray, backend] = [count !== undefined, submitter?.backend];
    const send = (jobs?: ChildJob[]) =>
      this.#owner.store.call({ name, timeoutMs, isArray, digests, jobs, backend });
    const response = hasChildren || !submitter || count === 0
      ? await send(hasChildren ? undefined : [])
      : await submitter.submitChildren(steps, isArray, send);
    if (!response) throw this.#needsUpgrade(name);
    const { wait, calls } = response;
    if (wait.state === 'received') await this.#collect(call, wait, calls?.[0]);
    return wait;
  }

  /** Only the queue can reorder a call's results, or say which child differs. */
  async #replay(call: Call, earlier: Signal): Promise<Signal> {
    if (earlier.state === 'timed_out') return earlier;
    const stored = this.#page.get(call.name) ?? (await this.#read(call.name, 0));
    this.#page.delete(call.name);
    if (!isSameCall(call, stored)) return this.#ask(call, true);
    await this.#collect(call, earlier, stored);
    return earlier;
  }

  /** Fills the call's `values`. `first` has its first results. */
  async #collect(call: Call, wait: Signal, first: CallPart | undefined): Promise<void> {
    const { name, steps: { length }, isSettled, values } = call;
    if (wait.child_status === 'purged') throw purged(name, wait.child ?? '');
    if (wait.child_status !== 'completed' && !isSettled) return;
    for (let part = first; ;) {
      if (part && (part.count ?? undefined) !== call.count) {
        const what = `the call ${JSON.stringify(name)} was made with another number of children`;
        throw new Final(`${what}: compute the list in a step`);
      }
      for (const result of part?.results ?? []) {
        const outcome = settle(name, result);
        values.push(isSettled ? outcome : valueOf(outcome));
      }
      if (values.length >= length) return;
      part = await this.#read(name, values.length);
      if (part.results.length === 0) throw new Error(`${JSON.stringify(name)} lacks results`);
    }
  }

  /** Returns a part of one call, and keeps the rest of its page. */
  async #read(name: string, from: number): Promise<CallPart> {
    const page = await this.#owner.store.readCalls(name, from);
    if (!page) throw this.#needsUpgrade(name);
    const [part, ...later] = page;
    if (part?.name !== name) throw new Error(`the response lacks the call ${JSON.stringify(name)}`);
    this.#page = new Map(later.map((it) => [it.name, it]));
    return part;
  }

  #needsUpgrade(name: string): RetryAfter {
    const delayMs = Math.min(UPGRADE_WAIT_MS * this.#owner.attempt, UPGRADE_WAIT_MS_MAX);
    const message = `the call ${JSON.stringify(name)} needs cluster level 14: upgrade the nodes, ` +
      'and see `raftq cluster level`';
    return Object.assign(new RetryAfter(delayMs), { message });
  }
}
