// Limits concurrent requests.

export class Semaphore {
  #free: number;
  /** In order of arrival. Each waiter leaves at its timeout. */
  readonly #waiters = new Set<(isAcquired: boolean) => void>();

  constructor(permits: number) {
    this.#free = permits;
  }

  /** Resolves to false after the timeout or an abort. After true, the caller must `release`. */
  acquire(timeoutMs: number, signal?: AbortSignal): Promise<boolean> {
    if (this.#free > 0) {
      this.#free--;
      return Promise.resolve(true);
    }
    return new Promise((resolve) => {
      const settle = (isAcquired: boolean) => {
        this.#waiters.delete(settle);
        clearTimeout(timer);
        signal?.removeEventListener('abort', giveUp);
        resolve(isAcquired);
      };
      const giveUp = () => settle(false);
      const timer = setTimeout(giveUp, timeoutMs);
      signal?.addEventListener('abort', giveUp);
      this.#waiters.add(settle);
    });
  }

  release(): void {
    const [first] = this.#waiters;
    if (first) first(true);
    else this.#free++;
  }
}
