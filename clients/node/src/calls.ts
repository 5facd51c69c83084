// Calls to child jobs: a step that saves the child's id, a submit, and a wait (wire-spec.md,
// WAIT_FOR_CHILD).

import { checked, wrong } from './check.js';
import { checkName, orFinal } from './checkpoints.js';
import { type Duration, remainingMs } from './duration.js';
import { ChildFailed, Final, WaitTimeout } from './errors.js';
import { PARTS, type Parts } from './flow.js';
import { elementId, newJobId } from './ids.js';
import { fromJson } from './json.js';
import type { Step } from './plan.js';
import type { Call as Tracked } from './step-failures.js';
import type { Submitter } from './submit.js';
import { type Wait, type Waits, quietIfSuspended } from './waits.js';

// The children of a call must fit in one atomic submit.
const CHILDREN_MAX = 1000;
const ARGUMENT_BYTES_MAX = 2 << 20;

/** Maximum size of the results that one call returns. They are all held in memory. */
const RESULT_BYTES_MAX = 256 << 20;

const RESTART_ADVICE = 'to run the job again with new children, use `raftq dead retry --restart`';

export interface CallOptions {
  /** Counts from the job's first call, for up to 10 years. The child keeps running after it. */
  timeout: Duration;
}

/** The value of a call's step. All libraries store the same JSON. */
interface SavedCall {
  child: string;
  /** The size of the array. */
  count?: number | undefined;
}

interface Children {
  steps: Step[];
  /** That of the children's app. It is missing only if there are no children. */
  submitter: Submitter | undefined;
  /** Set if the children form an array. */
  count?: number;
}

interface Call extends Children {
  name: string;
  timeoutMs: number;
  sleep: false;
}

/** What the calls need from their attempt. */
interface Owner {
  jobId: string;
  isAtMostOnce: boolean;
  signal: AbortSignal;
  waits: Waits;
  /** Saves a step, or replays it, and returns its JSON. */
  step(call: Tracked, value: () => unknown): Promise<string>;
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
    const key = (['id', 'unique'] as const).find((each) => job[each] !== undefined);
    if (key) return `a child cannot have \`${key}\`, because a call submits it only once: omit it`;
    bytes += Buffer.byteLength(job.payload);
  }
  if (bytes <= ARGUMENT_BYTES_MAX) return undefined;
  return `the arguments exceed ${ARGUMENT_BYTES_MAX >> 20} MiB in total: use several calls`;
}

function savedId({ name, count }: Call, json: string): string {
  const saved = orFinal(() => (fromJson(json) ?? {}) as Partial<SavedCall>);
  if (typeof saved.child !== 'string' || !/^[0-9a-f]{32}$/.test(saved.child)) {
    throw new Final(`${JSON.stringify(name)} was saved as a step: give the call another name`);
  }
  if (saved.count === count) return saved.child;
  const describe = (size?: number) => (size === undefined ? 'one child' : `a list of ${size}`);
  throw new Final(
    `the call ${JSON.stringify(name)} was made with ${describe(saved.count)}, and now has ` +
      `${describe(count)}: compute the list in a step, so that every attempt gets the same one`,
  );
}

function purged(name: string, id: string): Final {
  const what = `job ${id} of the call ${JSON.stringify(name)}`;
  return new Final(`${what} was purged, so its result is unknown: ${RESTART_ADVICE}`);
}

/** The calls of one attempt. */
export class Calls {
  readonly #owner: Owner;
  /** The name of the call that has not returned yet. */
  #current: string | undefined;

  constructor(owner: Owner) {
    this.#owner = owner;
  }

  call(name: string, child: unknown, options: unknown): Promise<unknown> {
    const children = () => oneChild(child, 'job.call: `child`');
    return quietIfSuspended(this.#call('job.call', name, children, options).then(([it]) => it));
  }

  callAll(name: string, list: unknown, options: unknown): Promise<unknown[]> {
    const children = () => manyChildren(list, 'job.callAll: `children`');
    return quietIfSuspended(this.#call('job.callAll', name, children, options));
  }

  async #call(method: string, name: string, children: () => Children, options: unknown) {
    const results: unknown[] = [];
    const { child = '', child_status: status, child_error: error = '' } =
      await this.#owner.waits.outcome(
        () => this.#validate(method, name, children, options),
        (call, wait, tracked) => this.#run(call, wait, tracked, results),
      );
    // A handler may catch these two errors. Any other one has sealed the attempt.
    if (status === 'failed' || status === 'cancelled') throw new ChildFailed(child, status, error);
    if (status) return results;
    const what = `child ${child} of the call ${JSON.stringify(name)}`;
    throw new WaitTimeout(`${what} did not finish in time`);
  }

  #validate(method: string, name: string, given: () => Children, options: unknown): Call {
    checkName(name, `${method}: \`name\``);
    const { timeout } = checked(method, options, { timeout: remainingMs });
    const timeoutMs = remainingMs(timeout, `${method}: \`timeout\``);
    const children = given();
    let fault = childrenFault(children.steps);
    if (this.#owner.isAtMostOnce) fault = 'a woken job runs again: omit `atMostOnce`';
    if (this.#current !== undefined) {
      fault = `the call ${JSON.stringify(this.#current)} has not returned: await one call at a ` +
        'time, or use callAll()';
    }
    if (fault) throw new TypeError(`cannot call ${JSON.stringify(name)}: ${fault}`);
    return { ...children, name, timeoutMs, sleep: false };
  }

  /** Returns the outcome of the call's wait. If the child has completed, also fills `results`. */
  async #run(call: Call, wait: Wait, tracked: Tracked, results: unknown[]): ReturnType<Wait> {
    const { name, timeoutMs, steps, submitter, count } = call;
    const { jobId: parent, signal } = this.#owner;
    this.#current = name;
    try {
      const newCall = (): SavedCall => ({ child: newJobId(), count });
      const json = await this.#owner.step(tracked, newCall);
      const child = savedId(call, json);
      if (!submitter || count === 0) {
        return { name, state: 'received', sleep: false, child, child_status: 'completed' };
      }
      const isArray = count !== undefined;
      const submit = () => submitter.submitChildren(steps, { id: child, parent, isArray }, signal);
      const state = await wait({ name, timeoutMs, sleep: false, child }, submit);
      if (state.child_status === 'purged') throw purged(name, child);
      if (state.child_status === 'completed') {
        const ids = isArray ? steps.map((_, index) => elementId(child, index)) : [child];
        results.push(...(await this.#read(submitter, name, ids)));
      }
      return { ...state, child };
    } finally {
      this.#current = undefined;
    }
  }

  async #read(submitter: Submitter, name: string, ids: string[]): Promise<unknown[]> {
    const values = new Map<string, unknown>();
    let bytes = 0;
    for await (const { info, result } of submitter.backend().finished(ids, this.#owner.signal)) {
      if (info.status !== 'completed') continue;
      const what = `the result of child ${info.id}`;
      if (result === null) {
        throw new Final(`${what} is truncated (see keep-output) or is not text: ${RESTART_ADVICE}`);
      }
      if ((bytes += Buffer.byteLength(result)) > RESULT_BYTES_MAX) {
        const limit = `${RESULT_BYTES_MAX >> 20} MiB`;
        throw new Final(`the results of the call ${JSON.stringify(name)} exceed ${limit}`);
      }
      const parse = () => fromJson(result || 'null');
      values.set(info.id, orFinal(parse, `cannot read ${what} as JSON: `));
    }
    const missing = ids.find((id) => !values.has(id));
    if (missing !== undefined) throw purged(name, missing);
    return ids.map((id) => values.get(id));
  }
}
