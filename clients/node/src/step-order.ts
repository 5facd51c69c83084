// Returns an attempt's overlapping steps one per turn, in the order in which they were saved.
//
// A race then has the same winner in every attempt, and each branch reaches its next step before
// the others continue. Concurrent saves can overtake each other, even inside one request, and their
// responses can too. The order of such saves is therefore read back from the store.

import { nextTurn } from './clock.js';
import { SavePacer } from './save-pacer.js';
import type { StepScope } from './step-scope.js';

/** The position of a step that follows all those whose positions are known. */
const LAST = Number.MAX_SAFE_INTEGER;

/** A step that waits to return. */
interface Turn {
  name: string;
  position: number;
  /** A step is `overlapped` if another was being saved at the same time. */
  kind: 'replayed' | 'saved' | 'overlapped' | 'failed';
  resolve(): void;
  reject(error: unknown): void;
}

export class StepOrder {
  readonly #scope: StepScope;
  readonly #readNames: () => Promise<string[]>;
  readonly #pacer = new SavePacer();
  /** By name, as of the last read. */
  #positions = new Map<string, number>();
  /** The saves in flight, by name. */
  readonly #saving = new Map<string, Promise<void>>();
  #savesStarted = 0;
  /** By position, and then by arrival. */
  readonly #waiting: Turn[] = [];
  /** Steps are waiting, or one has returned in this turn. */
  #isTakingTurns = false;

  /** `readNames` returns the names of the job's checkpoints, in the order of their first saves. */
  constructor(scope: StepScope, readNames: () => Promise<string[]>) {
    this.#scope = scope;
    this.#readNames = readNames;
  }

  /** Resolves when a step of an earlier attempt may return. */
  replayed(name: string, position: number): Promise<void> {
    return this.#wait(name, 'replayed', position);
  }

  /** Saves a running step with `send`, and resolves when the step may return. */
  async save(name: string, bytes: number, send: () => Promise<void>): Promise<void> {
    const isHeld = this.#pacer.isPacing && this.#scope.runningSteps > 1;
    if (isHeld) this.#startTurns();
    let isAlone: boolean;
    try {
      isAlone = await this.#pacer.save(bytes, isHeld, () => this.#track(name, send()));
      if (isAlone && !this.#isTakingTurns) return;
    } finally {
      if (this.#scope.runningSteps > 1) this.#startTurns();
    }
    await this.#wait(name, isAlone ? 'saved' : 'overlapped', this.#position(name));
  }

  /** Returns a promise if a step's error must wait for steps that were saved before it. */
  failed(name: string): Promise<void> | undefined {
    const isBehind = this.#waiting.some(({ kind }) => kind !== 'replayed');
    return isBehind ? this.#wait(name, 'failed', LAST) : undefined;
  }

  /** Returns whether no other save was in flight at the same time. */
  async #track(name: string, saving: Promise<void>): Promise<boolean> {
    const [isFirst, number] = [this.#saving.size === 0, ++this.#savesStarted];
    this.#saving.set(name, saving);
    try {
      await saving;
    } finally {
      this.#saving.delete(name);
    }
    return isFirst && number === this.#savesStarted;
  }

  #position(name: string): number {
    return this.#positions.get(name) ?? LAST;
  }

  #wait(name: string, kind: Turn['kind'], position: number): Promise<void> {
    return new Promise((resolve, reject) => {
      const index = this.#waiting.findLastIndex((each) => each.position <= position) + 1;
      this.#waiting.splice(index, 0, { name, position, kind, resolve, reject });
      this.#startTurns();
    });
  }

  #startTurns(): void {
    if (!this.#isTakingTurns) void this.#takeTurns();
  }

  /** Returns the waiting steps, and then starts the saves that have gathered meanwhile. */
  async #takeTurns(): Promise<void> {
    this.#isTakingTurns = true;
    for (;;) {
      await nextTurn();
      const [next] = this.#waiting;
      if (!next) break;
      const unacknowledged = this.#saveBefore(next.position);
      const hasRival = this.#waiting.length > 1 || this.#saving.size > 0;
      if (unacknowledged) {
        await unacknowledged.catch(() => undefined);
      } else if (next.kind === 'overlapped' && next.position === LAST && hasRival) {
        await this.#readPositions();
      } else {
        this.#waiting.shift();
        next.resolve();
        // Another running step must not return in this turn.
        const own = next.kind === 'saved' || next.kind === 'overlapped' ? 1 : 0;
        if (this.#waiting.length === 0 && this.#scope.runningSteps === own) break;
      }
    }
    this.#isTakingTurns = false;
    this.#pacer.release();
  }

  #saveBefore(position: number): Promise<void> | undefined {
    for (const [name, saving] of this.#saving) if (this.#position(name) < position) return saving;
    return undefined;
  }

  /** The read lists every step that is waiting now, and every save that precedes one of them. */
  async #readPositions(): Promise<void> {
    const overlapped = this.#waiting.filter(({ kind }) => kind === 'overlapped');
    for (const turn of overlapped) turn.kind = 'saved';
    try {
      const names = await this.#pacer.read(this.#readNames);
      this.#positions = new Map(names.map((name, position) => [name, position]));
    } catch (error) {
      // The steps are saved, so only an abort fails them. Otherwise the responses set the order.
      if (this.#scope.signal.aborted) for (const turn of overlapped) turn.reject(error);
      return;
    }
    for (const turn of this.#waiting) turn.position = this.#position(turn.name);
    this.#waiting.sort((a, b) => a.position - b.position);
  }
}
