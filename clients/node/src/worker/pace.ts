// Decides how many jobs a worker asks for beyond its slots, so that no slot waits for a commit.

/** Maximum number of jobs beyond the slots. */
const AHEAD_MAX = 128;

/** A job that was assigned ahead is returned if it has no slot after this time. */
export const HOLD_MS = 50;

/** A quick attempt takes less than this. A worker holds no more than it finishes in this time. */
const QUICK_MS = 20;

/** A worker asks only after this many quick attempts in a row. */
const STREAK_MIN = 32;

/** How long a worker does not ask after it has returned jobs. */
const PAUSE_MS = 1000;

export class Pace {
  /** When the latest attempts finished, as a ring. */
  readonly #finished = new Float64Array(AHEAD_MAX);
  /** The number of attempts since the last slow one. */
  #streak = 0;
  #roundTripMs = 0;
  #pausedUntil = 0;

  finished(tookMs: number, now: number): void {
    if (tookMs >= QUICK_MS) this.#streak = 0;
    else this.#finished[this.#streak++ % AHEAD_MAX] = now;
  }

  responded(roundTripMs: number): void {
    this.#roundTripMs = roundTripMs;
  }

  pause(): void {
    this.#pausedUntil = performance.now() + PAUSE_MS;
  }

  /**
   * Returns how many jobs have finished in the last two round trips. One round trip's jobs are
   * being reported while the next one's run.
   */
  wanted(): number {
    const now = performance.now();
    if (this.#streak < STREAK_MIN || now < this.#pausedUntil) return 0;
    const since = now - Math.min(2 * this.#roundTripMs, QUICK_MS);
    const recent = this.#finished.subarray(0, this.#streak);
    return recent.reduce((count, at) => count + Number(at >= since), 0);
  }
}
