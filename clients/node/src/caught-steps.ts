// Warns if a job that waits goes on after a failed step, because its wake-up runs that step again.

/** The failures of one attempt's steps. Nested steps do not count. */
export class CaughtSteps {
  readonly #warn: (message: string) => void;
  /** The steps that have failed, and have not succeeded since. */
  readonly #failed = new Map<string, { error?: unknown; isBesideWait: boolean }>();
  /** Those that are not yet passed. */
  readonly #recent = new Set<string>();
  /** The steps after whose failure the handler has called another step. */
  readonly #passed = new Set<string>();
  readonly #warned = new Set<string>();
  #waitsCalled = 0;
  #waitsSettled = 0;

  constructor(warn: (message: string) => void) {
    this.#warn = warn;
  }

  /** Returns the function that records the failure of this call. */
  stepCalled(name: string): (error: unknown) => void {
    for (const other of this.#recent) {
      if (other === name) continue;
      this.#recent.delete(other);
      this.#passed.add(other);
    }
    const settled = this.#waitsSettled;
    return (error) => {
      const isBesideWait = this.#waitsCalled > settled;
      // An error can hold much memory, such as the body of a request.
      this.#failed.set(name, isBesideWait ? { error, isBesideWait } : { isBesideWait });
      this.#recent.add(name);
    };
  }

  stepSucceeded(name: string): void {
    this.#failed.delete(name);
    this.#recent.delete(name);
  }

  waitCalled(): void {
    this.#waitsCalled++;
    for (const name of [...this.#passed, ...this.#failed.keys()]) this.#warnOnce(name);
  }

  waitSettled(): void {
    this.#waitsSettled++;
  }

  /** Called if the job completes or waits. Only then is a failure beside a wait known as caught. */
  wentOn(): void {
    for (const [name, { isBesideWait }] of this.#failed) if (isBesideWait) this.#warnOnce(name);
  }

  isFailureBesideWait(error: unknown): boolean {
    return [...this.#failed.values()].some((it) => it.isBesideWait && it.error === error);
  }

  #warnOnce(name: string): void {
    if (this.#warned.has(name)) return;
    this.#warned.add(name);
    this.#warn(
      `step ${JSON.stringify(name)} failed, and the job went on. A retry or wake-up runs it ` +
        'again, and may take another branch. Unless you want that, catch the error inside the ' +
        'step and return a value. The task option `warnCaughtSteps: false` turns this warning off.',
    );
  }
}
