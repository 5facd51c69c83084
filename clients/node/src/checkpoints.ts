// Steps and cursors, with which a handler resumes where an earlier attempt stopped (docs/steps.md).

import type { CallStore } from './calls.js';
import { handlerFunction, text } from './check.js';
import { isObject, unwrap } from './error-text.js';
import { Final, Suspended, messageOf } from './errors.js';
import { type Converted, type Stored, fromJson, toJson } from './json.js';
import { STEP_FAILED } from './phrases.js';
import type { Call, FailureWrite, SavedFailure, StepFailures } from './step-failures.js';
import type { Position, StepOrder } from './step-order.js';
import type { StepScope } from './step-scope.js';
import type { Signal, WaitRequest } from './waits.js';

const VALUE_BYTES_MAX = 64 << 10;

export const checkName = text(128);

/** The type of a step's or cursor's value after it has passed through JSON. */
export type Saved<T> = Stored<Converted<T>>;

/** A position in a loop that outlives the attempt. */
export interface Cursor<T> {
  /** The last saved value, or else the initial one. */
  readonly value: Saved<T>;
  /** Replaces the value, and resolves once a majority of the nodes has stored it. */
  readonly save: (value: T | Saved<T>) => Promise<void>;
}

/** A step or cursor, as it is sent to a queue. */
export interface CheckpointWrite {
  name: string;
  kind: 'step' | 'cursor';
  value: string;
  /** Rises with every save of a cursor. */
  version?: number | undefined;
  durationMs?: number | undefined;
}

export interface Checkpoint extends CheckpointWrite {
  /** The attempt that saved the value. */
  attempt: number;
  savedMs: number;
}

/** What earlier attempts have left. */
export interface History {
  /** In the order of their first saves. */
  checkpoints: Checkpoint[];
  signals: Signal[];
  failures: (SavedFailure & Pick<Checkpoint, 'attempt'>)[];
}

/** Where an attempt's checkpoints, failures, waits and calls are kept. */
export interface CheckpointStore extends CallStore {
  read(): Promise<History>;
  save(write: CheckpointWrite): Promise<Position>;
  /** Returns false if the cluster is too old to save failures. */
  writeFailure(write: FailureWrite): Promise<boolean>;
  /** Returns the outcome of a wait, or else seals the attempt. */
  wait(request: WaitRequest): Promise<Signal>;
}

/** What the checkpoints need from their attempt. */
export interface Owner {
  order: StepOrder;
  failures: StepFailures;
  loaded(history: History): void;
  /** A new step or a changed cursor has restored the job's retries. */
  progressed(): void;
}

/** The errors of a misuse or a failed save. They are not failures of an enclosing step. */
const ownErrors = new WeakSet<object>();

function own<T>(error: T): T {
  if (isObject(error)) ownErrors.add(error);
  return error;
}

/** Runs an action whose failure would only repeat in a retry. */
export function orFinal<T>(action: () => T, prefix = ''): T {
  try {
    return action();
  } catch (cause) {
    throw own(new Final(prefix + messageOf(cause)));
  }
}

function label(kind: CheckpointWrite['kind'], name: string): string {
  return `${kind} ${JSON.stringify(name)}`;
}

/** The innermost step that each error came from. */
const failedSteps = new WeakMap<object, string>();

function noteStepOf(error: unknown, name: string): void {
  if (isObject(error) && !failedSteps.has(unwrap(error))) failedSteps.set(unwrap(error), name);
}

export function isFromStep(error: unknown): boolean {
  return isObject(error) && failedSteps.has(unwrap(error));
}

/** Returns the log line that names the step of an error, if any. The web UI looks for it. */
export function failedStepLine(error: unknown): string {
  const name = isObject(error) ? failedSteps.get(unwrap(error)) : undefined;
  return name === undefined ? '' : `${STEP_FAILED.with(JSON.stringify(name)).text}\n`;
}

function encode(what: string, value: unknown): string {
  const limits = { bytesMax: VALUE_BYTES_MAX, isResult: true };
  return orFinal(() => toJson(value, `cannot save ${what}`, 'value', limits));
}

function decode(what: string, json: string): unknown {
  return orFinal(() => fromJson(json), `cannot read ${what} as JSON: `);
}

/** A checkpoint of an earlier attempt, with its position and the next step's among the saves. */
type Earlier = Checkpoint & { position: number; following: number };

/** What earlier attempts have saved, by name. */
interface Index {
  saved: Map<string, Earlier>;
  signals: Map<string, Signal>;
  /** By `failureKey`. */
  failures: Map<string, SavedFailure>;
}

/** A name has no control characters. */
export function failureKey({ name, round }: Pick<SavedFailure, 'name' | 'round'>): string {
  return `${name}\n${round}`;
}

function byName(checkpoints: Checkpoint[]): Map<string, Earlier> {
  const saved = new Map<string, Earlier>();
  let following = Infinity;
  for (const [position, checkpoint] of [...checkpoints.entries()].reverse()) {
    saved.set(checkpoint.name, { ...checkpoint, position, following });
    if (checkpoint.kind === 'step') following = position;
  }
  return saved;
}

/** The steps and cursors of one attempt. */
export class Checkpoints {
  readonly #store: CheckpointStore;
  readonly #scope: StepScope;
  readonly #owner: Owner;
  /** The names of this attempt's cursors, and of its running and finished steps. */
  readonly #used = new Set<string>();
  /** What earlier attempts have saved. It is read at the first use. */
  #earlier: Promise<Index> | undefined;
  readonly #order: StepOrder;
  readonly #failures: StepFailures;

  constructor(store: CheckpointStore, scope: StepScope, owner: Owner) {
    this.#store = store;
    this.#scope = scope;
    this.#owner = owner;
    this.#order = owner.order;
    this.#failures = owner.failures;
  }

  async step(name: string, work: unknown): Promise<unknown> {
    const run = orFinal(() => handlerFunction(work, 'job.step: `work`'));
    if (this.#scope.isSealedForCaller()) return this.#scope.suspend('step');
    this.#scope.checkOpen();
    orFinal(() => checkName(name, 'job.step: `name`'));
    const value = await this.#scope.track('step', () => this.#stepValue(name, run));
    return decode(label('step', name), value);
  }

  /** Takes the name of a call, whose step the queue saves. The scope already tracks the call. */
  async claimCall(name: string): Promise<void> {
    const earlier = this.#claim('step', name, await this.#read());
    if (earlier) await this.#order.replayed(earlier.position, earlier.following);
  }

  async cursor(name: string, initial: unknown): Promise<Cursor<unknown>> {
    const scope = this.#scope;
    if (scope.isSealedForCaller()) return scope.suspend('cursor');
    orFinal(() => checkName(name, 'job.cursor: `name`'));
    let index: Index;
    try {
      index = await this.#read();
    } finally {
      // If an abort has ended the read, this records that the handler knows of it.
      scope.checkRunning();
    }
    const earlier = this.#claim('cursor', name, index);
    const saving = this.#failures.openCursor(name, earlier !== undefined);
    if (saving) await scope.track('cursor', () => saving);
    const changed = this.#failures.watchCursor();
    const what = label('cursor', name);
    let [last, version] = [earlier?.value, earlier?.version ?? 0];
    let previous: Promise<unknown> = Promise.resolve();
    const cursor = {
      value: decode(what, last ?? encode(what, initial)),
      save: async (given: unknown) => {
        if (scope.isSealedForCaller()) await scope.suspend('cursor');
        const value = encode(what, given);
        // The cluster rejects a save that a later one has overtaken.
        const saving = previous.then(async () => {
          const write = { name, kind: 'cursor', value, version: ++version } as const;
          this.#order.noteTaken(await this.#save(write, value !== last));
          if (value !== last) changed();
          last = value;
          cursor.value = decode(what, value);
        });
        previous = saving.catch(() => undefined);
        await scope.track('cursor', () => saving.then(() => scope.checkMayContinue()));
      },
    };
    return cursor;
  }

  /** Returns a wait that an earlier attempt has started. */
  async earlierSignal(name: string): Promise<Signal | undefined> {
    return (await this.#read()).signals.get(name);
  }

  #read(): Promise<Index> {
    return (this.#earlier ??= this.#store.read().then((history) => {
      this.#owner.loaded(history);
      this.#failures.loaded(history.failures);
      for (const position of history.checkpoints.keys()) this.#order.noteTaken(position);
      // An unread value can have the name of a wait. It has a deadline if it has reached that wait.
      const waits = history.signals.filter((it) => it.state !== 'unread' || 'until_ms' in it);
      return {
        saved: byName(history.checkpoints),
        signals: new Map(waits.map((it) => [it.name, it])),
        failures: new Map(history.failures.map((it) => [failureKey(it), it])),
      };
    }));
  }

  /** Returns a step's value as JSON. */
  async #stepValue(name: string, run: () => unknown): Promise<string> {
    const [scope, failures] = [this.#scope, this.#failures];
    const call = failures.called(name, 'step');
    try {
      const index = await this.#read();
      const earlier = this.#claim('step', name, index);
      if (call.obsolete) {
        for (const it of call.obsolete) index.failures.delete(failureKey(it.call));
        await failures.forget(call);
      }
      const failure = index.failures.size > 0 ? index.failures.get(failureKey(call)) : undefined;
      if (failure) {
        const [error] = await failures.replay(call, failure, earlier !== undefined);
        this.#used.delete(name);
        noteStepOf(error, name);
        throw error;
      }
      if (earlier) return await this.#replay(earlier);
      const held = scope.afterWaitRequest();
      if (held) await held;
      const saving = failures.goOn(call);
      if (saving) await saving;
      return await this.#run(name, run, call);
    } finally {
      failures.settled(call);
    }
  }

  async #replay({ position, following, value }: Earlier): Promise<string> {
    await this.#order.replayed(position, following);
    return value;
  }

  /** Runs and saves a new step. */
  async #run(name: string, run: () => unknown, call: Call): Promise<string> {
    const started = performance.now();
    const body = { hasThrown: false };
    const work = async () => {
      try {
        this.#failures.entered(call);
        const value = await run();
        this.#failures.checkBranch();
        return encode(label('step', name), value);
      } catch (error) {
        body.hasThrown = true;
        this.#used.delete(name);
        noteStepOf(error, name);
        throw error;
      }
    };
    try {
      // A step counts as running until its turn, so that a stopping worker lets it return.
      return await this.#scope.runStep(work, (value) => {
        const durationMs = Math.round(performance.now() - started);
        return this.#order.save(() => this.#save({ name, kind: 'step', value, durationMs }, true));
      });
    } catch (error) {
      const turn = this.#order.afterReady();
      if (turn) await turn;
      const isOwn = error instanceof Suspended || (isObject(error) && ownErrors.has(error));
      const isOver = this.#scope.signal.aborted || this.#scope.rejection !== undefined;
      if (!body.hasThrown || isOwn || isOver) throw error;
      throw this.#failures.failed(call, error);
    }
  }

  /** Marks a name as used, and returns what an earlier attempt has saved under it. */
  #claim(kind: CheckpointWrite['kind'], name: string, { saved }: Index): Earlier | undefined {
    const earlier = saved.get(name);
    this.#scope.checkRunning();
    if (earlier && earlier.kind !== kind) {
      throw own(new Final(
        `${JSON.stringify(name)} was saved as a ${earlier.kind}: use another name, or discard ` +
          "the job's checkpoints with `raftq dead retry --restart`",
      ));
    }
    if (this.#used.has(name)) {
      throw own(new Final(
        `the name ${JSON.stringify(name)} is used twice in this attempt: give each step and ` +
          "cursor its own name, for example with the loop's item in it",
      ));
    }
    this.#used.add(name);
    return earlier;
  }

  async #save(write: CheckpointWrite, isProgress: boolean): Promise<Position> {
    // After an abort, the value may be incomplete.
    this.#scope.checkRunning();
    try {
      const position = await this.#store.save(write);
      if (isProgress) this.#owner.progressed();
      return position;
    } catch (error) {
      throw own(error);
    }
  }
}
