// Returns an attempt's overlapping steps one per turn, in the order in which they were saved.
//
// A race then has the same winner in every attempt, and each branch reaches its next step before
// the others continue. Concurrent saves can overtake each other, and their responses can too, so a
// response has the step's position in the job's list. If a proxy drops it, the order of the
// responses has to do.
//
// A wait's position is the number of checkpoints at its first outcome. It returns just before the
// step with that position. No step runs during its request, so it never waits for a save. A saved
// failure returns just after whatever had returned before it.

import { nextTurn } from './clock.js';
import type { StepScope } from './step-scope.js';

/** A checkpoint's index in the job's list. A proxy may drop the header that has it. */
export type Position = number | undefined;

/** Places a turn between two positions. */
const justBefore = (position: number) => position - 0.5;

/** Separates the positions of consecutive failures. */
const FAILURE_SPACING = 2 ** -20;

/** A step or wait that is ready to return. */
interface Turn {
  kind: 'replayed' | 'saved' | 'unsaved' | 'wait';
  position: number;
  /** For a replayed step, the position of the next step of the earlier attempts. */
  following: number;
  resolve(): void;
}

export class StepOrder {
  readonly #scope: StepScope;
  readonly #quickTurn: (() => Promise<void>) | undefined;
  /** The position of the step that should follow the last replayed one, until it is overtaken. */
  #nextReplayed = Infinity;
  /** With `quickTurn`, resolves once the ticks of the last real turn have run. */
  #endOfRealTurn: Promise<void> | undefined;
  /** No unacknowledged save of a step can have a position below this one. */
  #frontier = 0;
  /** The known positions beyond the frontier. */
  readonly #ahead = new Set<number>();
  /** The numbers of the saves in flight, in ascending order. */
  readonly #saving = new Set<number>();
  #lastSave = 0;
  /** Steps beyond the frontier, each with the last save that was sent before its response. */
  readonly #gaps: { position: number; lastSave: number }[] = [];
  /** By position, and then by arrival. */
  readonly #waiting: Turn[] = [];
  /** A step is about to return, or has returned in this turn. */
  #isTakingTurns = false;
  /** Saves that wait for the steps about to return, so that the next steps share a request. */
  readonly #held: (() => void)[] = [];
  /** The number of saves that are held, or were released but have not been sent yet. */
  #unsent = 0;
  /** The job has checkpoints of an earlier attempt, or a cursor. */
  #hasHistory = false;
  /** The highest position that has returned. */
  #returned = -1;

  /** `quickTurn` replaces a turn of the event loop, except while a replayed step is waiting. */
  constructor(scope: StepScope, quickTurn?: () => Promise<void>) {
    this.#scope = scope;
    this.#quickTurn = quickTurn;
  }

  /** Records the position of a cursor, or of a step of an earlier attempt. */
  noteTaken(position: Position): void {
    this.#hasHistory = true;
    this.#advance(position);
    if (this.#waiting.length > 0) this.#startTurns();
  }

  /** Resolves when a step of an earlier attempt may return. */
  replayed(position: number, following: number): Promise<void> {
    return this.#wait('replayed', position, following);
  }

  /** Resolves when a failure of an earlier attempt may be thrown. */
  replayedFailure(position: number): Promise<void> {
    return this.replayed(Math.min(position, this.#frontier - FAILURE_SPACING), this.#nextReplayed);
  }

  /** Returns the position of a new failure that is thrown now. */
  failed(): number {
    return (this.#returned += FAILURE_SPACING);
  }

  /** Resolves when a wait with an outcome may return. */
  waited(position: number): Promise<void> {
    // The save of a cursor may be unacknowledged, or a proxy may have dropped positions.
    this.#frontier = Math.max(this.#frontier, position);
    this.#advance(undefined);
    return this.#wait('wait', justBefore(position));
  }

  /** Saves a running step with `send`, and resolves when the step may return. */
  async save(send: () => Promise<Position>): Promise<void> {
    // After a quick turn, a branch can get here before the saves that the turn has released.
    const mayOvertake = this.#quickTurn && this.#hasHistory && this.#unsent > 0;
    if (this.#isTakingTurns || mayOvertake) {
      this.#unsent++;
      await new Promise<void>((resolve) => {
        if (this.#isTakingTurns) this.#held.push(resolve);
        else resolve();
      });
      this.#unsent--;
    }
    const number = ++this.#lastSave;
    this.#saving.add(number);
    let position: Position;
    let isNext: boolean;
    try {
      position = await send();
      isNext = !this.#isTakingTurns && this.#waiting.length === 0;
      if (position !== undefined && position > this.#frontier) {
        this.#gaps.push({ position, lastSave: this.#lastSave });
      }
    } finally {
      this.#saving.delete(number);
      this.#advance(position);
      if (this.#scope.runningSteps > 1) this.#startTurns();
    }
    position ??= justBefore(this.#frontier);
    if (!isNext || position >= this.#frontier) await this.#wait('saved', position);
    this.#returned = Math.max(this.#returned, position);
    // An abort has ended the wait for a step that may precede this one.
    if (position >= this.#frontier) this.#scope.signal.throwIfAborted();
  }

  /** Returns a promise if an error must wait for the saved steps and waits before it. */
  afterReady(): Promise<void> | undefined {
    const last = this.#waiting.findLast(({ kind }) => kind !== 'replayed');
    return last && this.#wait('unsaved', last.position);
  }

  /**
   * Resolves once the branches that have just continued have reached their next calls. A replayed
   * step may have been slow, so other branches may need more than their microtasks.
   */
  nextTurn(): Promise<void> {
    if (!this.#quickTurn) return nextTurn();
    if (!this.#hasHistory) return this.#quickTurn();
    if (this.#isReplaying()) return this.#realTurn();
    return this.#quickTurn().then(() => {
      if (this.#isReplaying()) return this.#realTurn();
      return this.#endOfRealTurn?.then(() => (this.#isReplaying() ? this.#realTurn() : undefined));
    });
  }

  /** Moves the frontier past known positions, and past gaps that no save in flight can fill. */
  #advance(position: Position): void {
    if (position !== undefined && position >= this.#frontier) this.#ahead.add(position);
    const [oldest = Infinity] = this.#saving;
    // An aborted save may still have been stored.
    while (this.#gaps[0] && this.#gaps[0].lastSave < oldest && !this.#scope.signal.aborted) {
      this.#frontier = Math.max(this.#frontier, this.#gaps[0].position);
      this.#gaps.shift();
    }
    while (this.#ahead.delete(this.#frontier)) this.#frontier++;
  }

  /** The two immediates are adjacent, so a test cannot advance its fake clock between them. */
  #realTurn(): Promise<void> {
    const turn = nextTurn();
    this.#endOfRealTurn = nextTurn();
    return turn;
  }

  /** Returns whether a replayed step is waiting, or would be overtaken before its call. */
  #isReplaying(): boolean {
    return this.#waiting.some((it) => it.kind === 'replayed' || it.position > this.#nextReplayed);
  }

  #wait(kind: Turn['kind'], position: number, following = Infinity): Promise<void> {
    return new Promise((resolve) => {
      const index = this.#waiting.findLastIndex((each) => each.position <= position) + 1;
      this.#waiting.splice(index, 0, { kind, position, following, resolve });
      this.#startTurns();
    });
  }

  #startTurns(): void {
    if (!this.#isTakingTurns) void this.#takeTurns();
  }

  /** Returns the waiting steps up to the frontier. */
  async #takeTurns(): Promise<void> {
    this.#isTakingTurns = true;
    for (;;) {
      await this.nextTurn();
      const [next] = this.#waiting;
      if (!next || (next.position >= this.#frontier && !this.#scope.signal.aborted)) break;
      // Only saved steps are worth the wait: a replay is long, and failures can go on for ever.
      if (next.kind !== 'saved') this.#releaseSaves();
      this.#waiting.shift();
      if (next.kind === 'replayed' || next.position > this.#nextReplayed) {
        this.#nextReplayed = next.following;
      }
      this.#returned = Math.max(this.#returned, next.position);
      next.resolve();
      // Another running step must not return in this turn.
      const own = next.kind === 'saved' ? 1 : 0;
      if (this.#waiting.length === 0 && this.#scope.runningSteps === own) break;
    }
    this.#isTakingTurns = false;
    this.#releaseSaves();
  }

  #releaseSaves(): void {
    for (const resolve of this.#held.splice(0)) resolve();
  }
}
