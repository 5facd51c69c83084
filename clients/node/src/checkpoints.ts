// Steps and cursors, with which a handler resumes where an earlier attempt stopped (docs/steps.md).

import type { CaughtSteps } from './caught-steps.js';
import { handlerFunction, text } from './check.js';
import { isObject } from './error-text.js';
import { Final, messageOf } from './errors.js';
import { type Converted, type Stored, fromJson, toJson } from './json.js';
import { STEP_FAILED } from './phrases.js';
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
}

/** Where an attempt's checkpoints and waits are kept. */
export interface CheckpointStore {
  read(): Promise<History>;
  save(write: CheckpointWrite): Promise<Position>;
  /** Returns the outcome of a wait, or else seals the attempt. */
  wait(request: WaitRequest): Promise<Signal>;
}

/** What the checkpoints need from their attempt. */
export interface Owner {
  order: StepOrder;
  caught: CaughtSteps;
  loaded(history: History): void;
  /** A new step or a changed cursor has restored the job's retries. */
  progressed(): void;
}

/** Runs an action whose failure would only repeat in a retry. */
export function orFinal<T>(action: () => T, prefix = ''): T {
  try {
    return action();
  } catch (cause) {
    throw new Final(prefix + messageOf(cause));
  }
}

function label(kind: CheckpointWrite['kind'], name: string): string {
  return `${kind} ${JSON.stringify(name)}`;
}

/** The innermost step that each error came from. */
const failedSteps = new WeakMap<object, string>();

/** Returns the log line that names the step of an error, if any. The web UI looks for it. */
export function failedStepLine(error: unknown): string {
  const name = isObject(error) ? failedSteps.get(error) : undefined;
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
  #earlier: Promise<{ saved: Map<string, Earlier>; signals: Map<string, Signal> }> | undefined;
  readonly #order: StepOrder;

  constructor(store: CheckpointStore, scope: StepScope, owner: Owner) {
    this.#store = store;
    this.#scope = scope;
    this.#owner = owner;
    this.#order = owner.order;
  }

  async step(name: string, work: unknown): Promise<unknown> {
    const run = orFinal(() => handlerFunction(work, 'job.step: `work`'));
    if (this.#scope.isSealedForCaller()) return this.#scope.suspend('step');
    this.#scope.checkOpen();
    const value = await this.#scope.track(() => this.#stepValue(name, run));
    return decode(label('step', name), value);
  }

  /** Saves or replays the step of a call, which the scope already tracks. Returns its JSON. */
  stepOfCall(name: string, value: () => unknown): Promise<string> {
    return this.#stepValue(name, value);
  }

  async cursor(name: string, initial: unknown): Promise<Cursor<unknown>> {
    const scope = this.#scope;
    if (scope.isSealedForCaller()) return scope.suspend('cursor');
    const earlier = await this.#claim('cursor', name);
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
          last = value;
          cursor.value = decode(what, value);
        });
        previous = saving.catch(() => undefined);
        await scope.track(() => saving.then(() => scope.checkMayContinue()));
      },
    };
    return cursor;
  }

  /** Returns a wait that an earlier attempt has started. */
  async earlierSignal(name: string): Promise<Signal | undefined> {
    return (await this.#read()).signals.get(name);
  }

  #read() {
    return (this.#earlier ??= this.#store.read().then((history) => {
      this.#owner.loaded(history);
      for (const position of history.checkpoints.keys()) this.#order.noteTaken(position);
      // An unread value can have the name of a wait. It has a deadline if it has reached that wait.
      const waits = history.signals.filter((it) => it.state !== 'unread' || 'until_ms' in it);
      return {
        saved: byName(history.checkpoints),
        signals: new Map(waits.map((it) => [it.name, it])),
      };
    }));
  }

  /** Returns a step's value as JSON. */
  async #stepValue(name: string, run: () => unknown): Promise<string> {
    const { caught } = this.#owner;
    const noteFailure = this.#scope.isInStep() ? undefined : caught.stepCalled(name);
    const earlier = await this.#claim('step', name);
    if (earlier) {
      await this.#order.replayed(earlier.position, earlier.following);
      return earlier.value;
    }
    const started = performance.now();
    const work = async () => {
      try {
        return encode(label('step', name), await run());
      } catch (error) {
        this.#used.delete(name);
        if (isObject(error) && !failedSteps.has(error)) failedSteps.set(error, name);
        throw error;
      }
    };
    try {
      // A step counts as running until its turn, so that a stopping worker lets it return.
      const saved = await this.#scope.runStep(work, (value) => {
        const durationMs = Math.round(performance.now() - started);
        return this.#order.save(() => this.#save({ name, kind: 'step', value, durationMs }, true));
      });
      caught.stepSucceeded(name);
      return saved;
    } catch (error) {
      const turn = this.#order.afterReady();
      if (turn) await turn;
      if (!this.#scope.signal.aborted) noteFailure?.(error);
      throw error;
    }
  }

  /** Marks a name as used, and returns what an earlier attempt has saved under it. */
  async #claim(kind: CheckpointWrite['kind'], name: string): Promise<Earlier | undefined> {
    orFinal(() => checkName(name, `job.${kind}: \`name\``));
    const earlier = (await this.#read()).saved.get(name);
    this.#scope.checkRunning();
    if (earlier && earlier.kind !== kind) {
      throw new Final(
        `${JSON.stringify(name)} was saved as a ${earlier.kind}: use another name, or discard ` +
          "the job's checkpoints with `raftq dead retry --restart`",
      );
    }
    if (this.#used.has(name)) {
      throw new Final(
        `the name ${JSON.stringify(name)} is used twice in this attempt: give each step and ` +
          "cursor its own name, for example with the loop's item in it",
      );
    }
    this.#used.add(name);
    return earlier;
  }

  async #save(write: CheckpointWrite, isProgress: boolean): Promise<Position> {
    // After an abort, the value may be incomplete.
    this.#scope.checkRunning();
    const position = await this.#store.save(write);
    if (isProgress) this.#owner.progressed();
    return position;
  }
}
