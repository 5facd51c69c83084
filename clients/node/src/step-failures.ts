// Saves a step's failure once the job goes on after it, so that every later attempt gets it too.
//
// A failure is *open* until something follows it: a step of another name, a wait, a call or the
// opening of a cursor. It is saved before the job *goes on*, which is when such a thing is new, and
// not replayed. A call of the step after something has followed is a new *round*, which is named
// after that thing, and can have its own saved failure.
//
// A step that is called again after a cursor has changed is inside that cursor's loop. The next
// attempt would resume at this call, so the rounds of the earlier iterations are forgotten.

import { SUMMARY_BYTES_MAX, causes, isObject, oneLine, summarize, unwrap } from './error-text.js';
import { Final, RetryAfter, Suspended } from './errors.js';
import { redactStrictly } from './redaction.js';
import { type ErrorRecord, type Part, recordError, restoreError } from './saved-errors.js';
import type { StepOrder } from './step-order.js';
import type { StepScope } from './step-scope.js';

/** Maximum number of errors that are searched for a job's up to 1,000 saved failures. */
const CAUSES_MAX = 10_000;

const ADVICE = 'catch the error inside the step, and return the decision';

/** A failure, as the queue stores it. */
export interface SavedFailure {
  name: string;
  round: string;
  /** The step, wait, call or cursor that followed. */
  next: string;
  /** One line for people. */
  error: string;
  /** A `Value` as JSON. */
  value?: string | undefined;
}

export type FailureWrite =
  | ({ operation: 'save' } & SavedFailure)
  | { operation: 'forget'; name: string; round: string }
  | { operation: 'go-on'; name: string };

interface Value {
  error: Part;
  /** Places the failure among the steps, so that a race has the same winner in every attempt. */
  position: number;
  /** Set if `next` does not show which branch the handler has taken. */
  isUnchecked?: true | undefined;
}

/** What the failures need from their attempt. */
interface Owner {
  order: StepOrder;
  /** Returns false if the cluster is too old to save failures. */
  write(write: FailureWrite): Promise<boolean>;
  /** Returns whether the job would run again if the attempt ended with this error. */
  isRetried(error: unknown): boolean;
  /** A failure's first save has restored the job's retries. */
  progressed(): void;
}

/** The calls of the handler, or those inside one step. A failure counts only in its own block. */
class Block {
  /** The failures that nothing has followed yet. */
  open: Failure[] = [];
  /** The failures that must be saved before the job goes on. */
  followed: Failure[] = [];
  /** The replayed failures whose `next` this attempt has yet to call. */
  expected: SavedFailure[] = [];
  /** The numbers of steps and waits that were called, and that have settled. */
  called = 0;
  settled = 0;
}

/** A call of a step or wait. */
export interface Call {
  name: string;
  block: Block;
  round: string;
  /** The step's previous call has failed, and nothing has followed. */
  isRepeat: boolean;
  /** The block's `called` after this call, or -1 if another call was running. */
  number: number;
  earlierFailures: number;
  /** The step's failures in earlier iterations of a cursor's loop. */
  obsolete: Failure[] | undefined;
}

/** The rounds of one step. */
interface Rounds {
  current: string;
  names: Set<string>;
  /** One for each round whose failure was replayed or followed. */
  failures: Failure[];
  /** The index of the first of those that a changed cursor has left behind. */
  passed?: number;
}

interface Failure {
  call: Call;
  /** A failure of an earlier attempt has no draft. */
  draft?: Draft;
  isSaved: boolean;
  /** Counts the attempt's failures, from 1. */
  number?: number;
}

interface Draft {
  record: ErrorRecord;
  line: string;
  position: number;
  next?: string;
  isUnchecked?: true;
  /** Only a failure among parallel calls keeps its error, which can hold much memory. */
  parallel?: { error: unknown };
  savedRevision?: number;
}

/** Unwinds a handler that must not go on, because the job retries a parallel step first. */
export class RetryFirst extends Suspended {
  readonly #error: unknown;

  constructor(step: string, error: unknown) {
    super(`the job does not go on, because it first retries the parallel step ${quoted(step)}`);
    this.#error = error;
  }

  /** The attempt's outcome. */
  stepError(): unknown {
    return this.#error;
  }
}

const quoted = (name: string) => JSON.stringify(name);

const isParallel = ({ block, number }: Call) => number !== block.called;

/** Returns to the first round that a cursor has left behind, and returns the failures since. */
function rewind(rounds: Rounds): Failure[] | undefined {
  if (rounds.passed === undefined) return undefined;
  const obsolete = rounds.failures.splice(rounds.passed);
  rounds.current = obsolete[0]?.call.round ?? rounds.current;
  rounds.names = new Set([...rounds.failures.map(({ call }) => call.round), rounds.current]);
  delete rounds.passed;
  return obsolete;
}

export function shellWord(text: string): string {
  return /^[\w.:/@-]+$/.test(text) ? text : `'${text.replaceAll("'", "'\\''")}'`;
}

const redo = (step: string) => `\`raftq dead retry --redo ${shellWord(step)}\``;

/** Explains why the saved failure of a step has ended the job. */
export function whyFinal(step: string): string {
  return `; the job went on after step ${quoted(step)} failed, so that failure is final: ` +
    `to run the step again, throw \`new RetryAfter(delay, { cause: error })\` or use ${redo(step)}`;
}

/** Another library may have saved the failure. */
function valueOf({ value = '', error }: SavedFailure): Value {
  try {
    const parsed = JSON.parse(value) as Partial<Value>;
    if (isObject(parsed.error) && typeof parsed.position === 'number') return parsed as Value;
  } catch {
    // The line has to do.
  }
  const parts = { message: [error] as Part };
  return { error: { parts, classes: ['Error'], base: 'Error' }, position: -1, isUnchecked: true };
}

/** The failures of one attempt's steps. */
export class StepFailures {
  readonly #scope: StepScope;
  readonly #owner: Owner;
  readonly #handler = new Block();
  /** By the frame of the outer step, so that they end with it. */
  #nested: WeakMap<object, Block> | undefined;
  readonly #rounds = new Map<string, Rounds>();
  /** The number of failures so far. */
  #count = 0;
  /** The failures that this attempt has saved. The handler can still add to their records. */
  #saved: Failure[] = [];
  /** The failures that each error stands for. A nested step shares one with its outer steps. */
  #byObject: WeakMap<object, Failure[]> | undefined;
  readonly #byPrimitive = new Map<unknown, Failure[]>();
  /** The first question about each new failure that a replay could not answer. */
  readonly #misses = new Map<Failure, string>();
  #writing: Promise<void> | undefined;
  /** Set from a timeout or failed call until the next save or wait. */
  #timeout: { wentOnWith?: string } | undefined;
  /** A loop that resumes in the middle meets its earlier failures in other places. */
  #hasResumedCursor = false;
  #hasHandlerEnded = false;

  constructor(scope: StepScope, owner: Owner) {
    this.#scope = scope;
    this.#owner = owner;
  }

  /** Notes the call of a step or wait, which must later be passed to `settled`. */
  called(name: string, kind: 'step' | 'wait'): Call {
    const block = this.#block();
    const { length } = block.open;
    const isStep = kind === 'step';
    if (isStep && length > 0) block.open = block.open.filter((it) => it.call.name !== name);
    const isRepeat = block.open.length < length;
    this.follow(block, name);
    const number = block.called++ === block.settled ? block.called : -1;
    const rounds = isStep ? this.#rounds.get(name) : undefined;
    const obsolete = rounds && rewind(rounds);
    const round = rounds?.current ?? '';
    return { name, block, round, isRepeat, number, earlierFailures: this.#count, obsolete };
  }

  settled({ block }: Call): void {
    block.settled++;
  }

  /** Notes that `next` follows the open failures. A wait does so until it has returned. */
  follow(block: Block, next: string): void {
    if (block.expected.length > 0) block.expected = block.expected.filter((it) => it.next !== next);
    if (block.open.length === 0) return;
    for (const failure of block.open.splice(0)) {
      const [rounds, { draft }] = [this.#roundsWith(failure), failure];
      rounds.current = next;
      for (let count = 2; rounds.names.has(rounds.current); count++) {
        rounds.current = `${next}#${count}`;
      }
      rounds.names.add(rounds.current);
      if (!draft) continue;
      draft.next = next;
      if (draft.parallel ?? this.#hasHandlerEnded) draft.isUnchecked = true;
      block.followed.push(failure);
    }
  }

  /** Notes a step's new failure, just before its caller gets the returned error. */
  failed(call: Call, thrown: unknown): unknown {
    const failure: Failure = { call, isSaved: false };
    const [record, error] = recordError(thrown, (expression) => {
      // A replay does not run the step that has asked, unless that has failed.
      if (this.#block() !== call.block || this.#misses.has(failure)) return;
      this.#misses.set(failure, expression);
    });
    // A cut must not leave the start of a secret.
    const summary = redactStrictly(summarize(thrown, 4 * SUMMARY_BYTES_MAX));
    const line = oneLine(summary, SUMMARY_BYTES_MAX);
    failure.draft = { record, line, position: this.#owner.order.failed() };
    if (isParallel(call)) failure.draft.parallel = { error: unwrap(thrown) };
    return this.#opened(failure, error);
  }

  /**
   * Resolves to the error of a saved failure, in its turn. Returns nothing if the step must return
   * its result instead: beside other calls, timing decides what looks like an immediate repeat.
   */
  replay(call: Call, saved: SavedFailure, hasResult: boolean): Promise<[unknown]> | undefined {
    const { error, position, isUnchecked } = valueOf(saved);
    if (isUnchecked && call.isRepeat && hasResult) return undefined;
    return this.#owner.order.replayedFailure(position).then(() => {
      if (!isUnchecked && !isParallel(call) && !this.#hasResumedCursor) {
        call.block.expected.push(saved);
      }
      return [this.#opened({ call, isSaved: true }, restoreError(error, (expression) => {
        if (this.#hasHandlerEnded) return;
        const what = `\`${redactStrictly(expression)}\` was not saved`;
        this.#fail(call.name, `failed in an earlier attempt, and ${what}`);
      }))];
    });
  }

  /** Forgets the `obsolete` failures of a call. */
  forget({ obsolete = [] }: Call): Promise<void> {
    for (const { call: { block } } of obsolete) {
      block.followed = block.followed.filter((it) => !obsolete.includes(it));
    }
    return this.#inOrder(() => this.#forget(obsolete));
  }

  /** Precedes the start of a new step or wait. Returns a promise if something must be saved. */
  goOn({ block, name }: Pick<Call, 'block' | 'name'>): Promise<void> | undefined {
    this.checkBranch(block);
    if (this.#timeout) this.#timeout.wentOnWith = name;
    if (block.followed.length > 0 || this.#writing) return this.#saveFollowed(block, name);
    return this.#saved.length > 0 ? this.#rewrite() : undefined;
  }

  /** Only a wait makes a replay certain. Before it, a fallback or a compensation must still run. */
  async goOnToWait(call: Call): Promise<void> {
    this.follow(call.block, call.name);
    await this.goOn(call);
    for (const [{ call: { name }, isSaved }, expression] of this.#misses) {
      const what = `a later attempt cannot repeat \`${redactStrictly(expression)}\``;
      if (isSaved) this.#fail(name, `failed, and ${what}`);
    }
  }

  /** Opening a cursor counts as going on, because the code after it need not be in a step. */
  openCursor(name: string, isResumed: boolean): Promise<void> | undefined {
    const block = this.#block();
    this.follow(block, name);
    this.#hasResumedCursor ||= isResumed;
    return this.goOn({ block, name });
  }

  /**
   * Returns the function to call when a cursor that opens now has changed. That says where the next
   * attempt resumes, so a polling loop saves no failure.
   */
  watchCursor(): () => void {
    const earlierFailures = this.#count;
    return () => {
      const block = this.#block();
      block.open = block.open.filter((it) => it.isSaved);
      for (const failure of block.open) this.#roundsWith(failure);
      for (const rounds of this.#rounds.values()) {
        const first = rounds.failures.findIndex(({ number = 0 }) => number > earlierFailures);
        if (first >= 0) rounds.passed = Math.min(rounds.passed ?? first, first);
      }
    };
  }

  /** Notes a wait's outcome, or a save, after which the cluster keeps the last timeout itself. */
  noteOutcome(isTimeout: boolean): void {
    this.#timeout = isTimeout ? {} : undefined;
  }

  /** Fails the job if the caller has left the branch that it first took after a failure. */
  checkBranch(block?: Block): void {
    if (!block && !this.#nested) return;
    const [saved] = (block ?? this.#block()).expected;
    if (!saved) return;
    const what = `the job went on with ${quoted(saved.next)}, but this attempt does not`;
    const error = oneLine(saved.error, 200);
    this.#fail(saved.name, `failed in an earlier attempt (${error}), and ${what}`);
  }

  /** Any other end of the handler than a return or a saved failure keeps the job's retries. */
  handlerEnded(thrown?: { error: unknown }): void {
    this.#hasHandlerEnded = true;
    if (this.#scope.suspension ?? this.#scope.signal.aborted) return;
    if (!thrown || this.savedStep(thrown.error) !== undefined) this.checkBranch(this.#handler);
  }

  /** Returns the step whose saved failure is the error, or is a member of that `AggregateError`. */
  savedStep(error: unknown): string | undefined {
    // A `RetryAfter` reopens its failure.
    if (error instanceof RetryAfter) return undefined;
    const members: unknown = error instanceof AggregateError && unwrap(error).errors;
    const all = [error, ...(Array.isArray(members) ? (members as unknown[]) : [])];
    return all.flatMap((it) => this.#failuresOf(it)).find((it) => it.isSaved)?.call.name;
  }

  /** Tells the queue what it must know before the report of an attempt that did not complete. */
  async beforeReport(error: unknown, isFinal: boolean): Promise<void> {
    const name = this.#timeout?.wentOnWith;
    if (isFinal && name !== undefined) await this.#owner.write({ operation: 'go-on', name });
    if (this.#scope.signal.aborted) return;
    await this.#rewrite();
    if (!(error instanceof RetryAfter)) return;
    const found = new Set<unknown>([error]);
    // The loop also visits the errors that it adds.
    for (const each of found) {
      for (const cause of causes(each, CAUSES_MAX)) if (found.size < CAUSES_MAX) found.add(cause);
    }
    await this.#forget([...new Set([...found].flatMap((it) => this.#failuresOf(it)))]);
  }

  async #forget(failures: Failure[]): Promise<void> {
    await Promise.all(failures.filter((it) => it.isSaved).map(async (failure) => {
      const { name, round } = failure.call;
      await this.#owner.write({ operation: 'forget', name, round });
      failure.isSaved = false;
    }));
    this.#saved = this.#saved.filter((it) => it.isSaved);
  }

  /** Returns the rounds of a failure's step, to which it is added. */
  #roundsWith(failure: Failure): Rounds {
    const { name, round } = failure.call;
    const rounds = this.#rounds.get(name) ?? { current: round, names: new Set(), failures: [] };
    if (rounds.failures.at(-1)?.call.round !== round) rounds.failures.push(failure);
    this.#rounds.set(name, rounds);
    return rounds;
  }

  #block(): Block {
    const frame = this.#scope.currentStep();
    if (!frame) return this.#handler;
    const block = this.#nested?.get(frame) ?? new Block();
    (this.#nested ??= new WeakMap()).set(frame, block);
    return block;
  }

  #failuresOf(error: unknown): Failure[] {
    if (!isObject(error)) return this.#byPrimitive.get(error) ?? [];
    return this.#byObject?.get(unwrap(error)) ?? [];
  }

  #opened(failure: Failure, error: unknown): unknown {
    const { block, earlierFailures } = failure.call;
    block.open.push(failure);
    failure.number = ++this.#count;
    // Separate steps can throw the same constant.
    const isNested = ({ call, number = 0 }: Failure) =>
      call.block !== block && number > earlierFailures;
    const failures = [...this.#failuresOf(error).filter(isNested), failure];
    if (isObject(error)) (this.#byObject ??= new WeakMap()).set(unwrap(error), failures);
    else this.#byPrimitive.set(error, failures);
    return error;
  }

  async #saveFollowed(block: Block, next: string): Promise<void> {
    // An error that nobody has caught must end the handler first, or it would become final.
    await this.#owner.order.nextTurn();
    this.#scope.checkMayStart();
    for (const { call, draft } of block.followed) {
      if (!draft?.parallel || !this.#owner.isRetried(draft.parallel.error)) continue;
      throw this.#scope.reject(new RetryFirst(call.name, draft.parallel.error));
    }
    const failures = block.followed.splice(0);
    await this.#inOrder(async () => {
      const saves = failures.map((failure) => this.#save(failure));
      if (!(await Promise.all(saves)).includes(true)) return;
      this.#saved.push(...failures.filter((it) => it.isSaved));
      this.#timeout = undefined;
      // If an earlier attempt has saved what followed, it has probably saved the failure too.
      if (failures.some(({ draft }) => draft?.next === next)) this.#owner.progressed();
    });
    await this.#rewrite();
  }

  /** Saves what the handler has read since the last save of each failure. */
  #rewrite(): Promise<void> | undefined {
    const isStale = ({ draft }: Failure) => draft?.savedRevision !== draft?.record.revision();
    if (!this.#saved.some(isStale)) return this.#writing;
    return this.#inOrder(async () => {
      await Promise.all(this.#saved.filter(isStale).map((failure) => this.#save(failure)));
    });
  }

  /** Parallel steps must all wait for a write. If it fails, none of them may start. */
  #inOrder(write: () => Promise<void>): Promise<void> {
    const writing = (this.#writing ?? Promise.resolve()).then(write).then(() => {
      if (this.#writing === writing) this.#writing = undefined;
    }, (error: unknown) => {
      throw this.#scope.reject(error as Error);
    });
    return (this.#writing = writing);
  }

  async #save(failure: Failure): Promise<boolean> {
    const { call: { name, round }, draft } = failure;
    const { record, line, next = '', position, isUnchecked } = draft as Draft;
    const value = JSON.stringify({ error: record.root, position, isUnchecked } satisfies Value);
    Object.assign(draft as Draft, { savedRevision: record.revision(), parallel: undefined });
    const write = { operation: 'save', name, round, next, error: line, value } as const;
    return (failure.isSaved = (await this.#owner.write(write)) || failure.isSaved);
  }

  #fail(step: string, what: string): never {
    const remedy = `${ADVICE}; ${redo(step)} then runs the step again`;
    throw this.#scope.reject(new Final(`step ${quoted(step)} ${what}: ${remedy}`));
  }
}
