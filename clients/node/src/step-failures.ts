// Saves a step's failure once the job goes on after it, so that every later attempt gets it too.
//
// A failure is *open* until something follows it: a step of another name, a wait, a call or the
// opening of a cursor. It is saved before the job *goes on*, which is when such a thing is new, and
// not replayed. A call of the step after something has followed is a new *round*, which is named
// after that thing, and can have its own saved failure.
//
// A step that is called again after a cursor has changed is inside that cursor's loop. The next
// attempt would resume at this call, so the rounds of the earlier iterations are forgotten.

import { createHash } from 'node:crypto';

import { SUMMARY_BYTES_MAX, causes, isObject, oneLine, summarize, unwrap } from './error-text.js';
import { Final, RetryAfter, Suspended } from './errors.js';
import { redactStrictly } from './redaction.js';
import {
  type ErrorRecord, type Part, recordError, restoreError, shortened,
} from './saved-errors.js';
import type { StepOrder } from './step-order.js';
import type { StepScope } from './step-scope.js';

/** Maximum number of errors that are searched for a job's up to 1,000 saved failures. */
const CAUSES_MAX = 10_000;

/** The cluster's limit. */
const ROUND_BYTES_MAX = 256;

/** A job's failures share 1 MiB with its steps. Beyond this size, further ones have short texts. */
const FULL_TEXT_BYTES_MAX = 128 << 10;
const SHORT_TEXT_MAX = 100;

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
  /** How often the step was called in this round. */
  tries?: number;
  /** The last step before the next wait, if the handler may have seen more than the record has. */
  lastStep?: string | undefined;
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
  /** The round of the outer step. */
  outerRound = '';
  /** The last failure, while it is new and only sequential steps have followed it. */
  latest: { draft: Draft; lastStep?: string } | undefined;
}

/** A call of a step or wait. */
export interface Call {
  name: string;
  block: Block;
  round: string;
  /** Counts the step's calls in this round, from 1. */
  tries: number;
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
  /** What followed in that attempt, if this call was the last of the round. */
  earlierNext?: string | undefined;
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
  lastStep?: string;
  isShort?: boolean;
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

const roundsKey = (block: Block, name: string) => `${name}\n${block.outerRound}`;

/** A nested step has its own rounds in each round of its outer step. */
function roundIn({ outerRound }: Block, own: string): string {
  const round = outerRound ? `${outerRound}/${own}` : own;
  const fits = Buffer.byteLength(round) <= ROUND_BYTES_MAX;
  return fits ? round : createHash('sha256').update(round).digest('hex');
}

const bytesOf = ({ error, value = '' }: SavedFailure) => Buffer.byteLength(error + value);

/**
 * A serializer's reads are not recorded, and may have chosen a branch beyond `next`. So a replay
 * must then also reach the last step before the wait.
 */
function extendBranch(block: Block, step: string | undefined): void {
  if (!block.latest) return;
  if (step !== undefined) {
    block.latest.lastStep = step;
    return;
  }
  const { draft, lastStep = draft.next } = block.latest;
  block.latest = undefined;
  if (lastStep === undefined || lastStep === draft.next) return;
  if (!draft.isShort && !draft.record.isPartial()) return;
  draft.lastStep = lastStep;
  delete draft.savedRevision;
}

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

/** Explains why a retry does not run a step whose failure is saved. */
export function whyFinal(step: string): string {
  return `; the job went on after step ${quoted(step)} failed, so that failure is final: ` +
    'if it has undone earlier steps, retry it with `--restart`; ' +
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
  /** By `roundsKey`. */
  readonly #rounds = new Map<string, Rounds>();
  /** The number of failures so far. */
  #count = 0;
  /** The size of the job's failures at their first saves. */
  #bytes = 0;
  /** The rounds of each step that earlier attempts have saved, and this one has not reached. */
  readonly #unreplayed = new Map<string, Set<string>>();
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

  /** Notes the failures of earlier attempts. */
  loaded(failures: SavedFailure[]): void {
    for (const failure of failures) {
      this.#bytes += bytesOf(failure);
      const rounds = this.#unreplayed.get(failure.name) ?? new Set();
      this.#unreplayed.set(failure.name, rounds.add(failure.round));
    }
  }

  /** Notes the call of a step or wait, which must later be passed to `settled`. */
  called(name: string, kind: 'step' | 'wait'): Call {
    const block = this.#block();
    const isStep = kind === 'step';
    const previous = isStep ? block.open.find((it) => it.call.name === name) : undefined;
    if (previous) block.open = block.open.filter((it) => it !== previous);
    // Another branch ended the round at this point, and is slower in this attempt.
    if (previous?.earlierNext) this.#endRound(previous, previous.earlierNext);
    this.follow(block, name);
    const number = block.called++ === block.settled ? block.called : -1;
    if (number < 0 || this.#hasHandlerEnded) block.latest = undefined;
    extendBranch(block, isStep ? name : undefined);
    const rounds = isStep ? this.#rounds.get(roundsKey(block, name)) : undefined;
    const obsolete = rounds && rewind(rounds);
    const round = rounds?.current ?? roundIn(block, '');
    const tries = previous?.call.round === round && !obsolete ? previous.call.tries + 1 : 1;
    return { name, block, round, tries, number, earlierFailures: this.#count, obsolete };
  }

  /** Must be called inside a step, before its function. */
  entered({ round }: Call): void {
    if (round) this.#block().outerRound = round;
  }

  settled({ block }: Call): void {
    block.settled++;
  }

  /** Notes that `next` follows the open failures. A wait does so until it has returned. */
  follow(block: Block, next: string): void {
    if (block.expected.length > 0) block.expected = block.expected.filter((it) => it.next !== next);
    if (block.open.length === 0) return;
    for (const failure of block.open.splice(0)) {
      this.#endRound(failure, next);
      const { draft } = failure;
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

  /** Resolves to the error of a saved failure, in its turn. */
  replay(call: Call, saved: SavedFailure, hasResult: boolean): Promise<[unknown]> {
    const { error, position, isUnchecked, tries = Infinity, lastStep } = valueOf(saved);
    const laterRounds = this.#unreplayed.get(call.name);
    laterRounds?.delete(saved.round);
    // A loop with a deadline also repeats more often in a replay, but must not run the step.
    const hasLaterOutcome = hasResult || Boolean(laterRounds?.size);
    const earlierNext = hasLaterOutcome && call.tries >= tries ? saved.next : undefined;
    return this.#owner.order.replayedFailure(position).then(() => {
      if (!isUnchecked && !isParallel(call) && !this.#hasResumedCursor) {
        call.block.expected.push(saved);
        if (lastStep !== undefined) call.block.expected.push({ ...saved, next: lastStep });
      }
      const failure = { call, earlierNext, isSaved: true };
      return [this.#opened(failure, restoreError(error, (expression) => {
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
    block.latest = undefined;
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
    const advice = `read data that can change in a step, or ${ADVICE}`;
    this.#fail(saved.name, `failed in an earlier attempt (${error}), and ${what}`, advice);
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

  /** Returns a step whose saved failure is the error, or is among its causes. */
  causingStep(error: unknown): string | undefined {
    return this.#failuresBehind(error).find((it) => it.isSaved)?.call.name;
  }

  /** Tells the queue what it must know before the report of an attempt that did not complete. */
  async beforeReport(error: unknown, isFinal: boolean): Promise<void> {
    const name = this.#timeout?.wentOnWith;
    if (isFinal && name !== undefined) await this.#owner.write({ operation: 'go-on', name });
    if (this.#scope.signal.aborted) return;
    await this.#rewrite();
    if (error instanceof RetryAfter) await this.#forget(this.#failuresBehind(error));
  }

  #failuresBehind(error: unknown): Failure[] {
    const found = new Set<unknown>([error]);
    // The loop also visits the errors that it adds.
    for (const each of found) {
      for (const cause of causes(each, CAUSES_MAX)) if (found.size < CAUSES_MAX) found.add(cause);
    }
    return [...new Set([...found].flatMap((it) => this.#failuresOf(it)))];
  }

  async #forget(failures: Failure[]): Promise<void> {
    await Promise.all(failures.filter((it) => it.isSaved).map(async (failure) => {
      const { name, round } = failure.call;
      await this.#owner.write({ operation: 'forget', name, round });
      failure.isSaved = false;
    }));
    this.#saved = this.#saved.filter((it) => it.isSaved);
  }

  #endRound(failure: Failure, next: string): void {
    const [rounds, { block }] = [this.#roundsWith(failure), failure.call];
    rounds.current = roundIn(block, next);
    for (let count = 2; rounds.names.has(rounds.current); count++) {
      rounds.current = roundIn(block, `${next}#${count}`);
    }
    rounds.names.add(rounds.current);
  }

  /** Returns the rounds of a failure's step, to which it is added. */
  #roundsWith(failure: Failure): Rounds {
    const { block, name, round } = failure.call;
    const key = roundsKey(block, name);
    const rounds = this.#rounds.get(key) ?? { current: round, names: new Set(), failures: [] };
    if (rounds.failures.at(-1)?.call.round !== round) rounds.failures.push(failure);
    this.#rounds.set(key, rounds);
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
    block.latest = failure.draft && !failure.draft.parallel ? { draft: failure.draft } : undefined;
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
    for (const { call, draft: { parallel } = {} } of block.followed) {
      if (!parallel || !this.#owner.isRetried(parallel.error)) continue;
      const canSave = await this.#canSave(call);
      this.#scope.checkMayStart();
      if (canSave) throw this.#scope.reject(new RetryFirst(call.name, parallel.error));
      break;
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

  /** Asks whether the cluster saves failures. Forgetting an unsaved one changes nothing. */
  async #canSave({ name, round }: Call): Promise<boolean> {
    let canSave = false;
    await this.#inOrder(async () => {
      canSave = await this.#owner.write({ operation: 'forget', name, round });
    });
    return canSave;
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
    const [{ name, round, tries }, draft] = [failure.call, failure.draft as Draft];
    const { record, next = '', position, isUnchecked, lastStep } = draft;
    draft.isShort ??= this.#bytes > FULL_TEXT_BYTES_MAX;
    const [error, line] = draft.isShort
      ? [shortened(record.root, SHORT_TEXT_MAX), oneLine(draft.line, SHORT_TEXT_MAX)]
      : [record.root, draft.line];
    const value = JSON.stringify({ error, position, isUnchecked, tries, lastStep } satisfies Value);
    Object.assign(draft, { savedRevision: record.revision(), parallel: undefined });
    const write = { operation: 'save', name, round, next, error: line, value } as const;
    if (!failure.isSaved) this.#bytes += bytesOf(write);
    return (failure.isSaved = (await this.#owner.write(write)) || failure.isSaved);
  }

  #fail(step: string, what: string, advice = ADVICE): never {
    const remedy = `${advice}; ${redo(step)} then runs the step again`;
    throw this.#scope.reject(new Final(`step ${quoted(step)} ${what}: ${remedy}`));
  }
}
