// An abort controller that creates its signal at first use, because most attempts never need it.

const ABORTER = Symbol('raftq.aborter');

/** Shared by all objects. In V8, an object with its own getter costs more than a signal does. */
const SIGNAL_PROPERTY = {
  enumerable: true,
  configurable: true,
  get(this: { [ABORTER]: LazyAbort }): AbortSignal {
    return this[ABORTER].signal;
  },
  set(this: object, value: unknown): void {
    const ordinary = { value, writable: true, enumerable: true, configurable: true };
    Object.defineProperty(this, 'signal', ordinary);
  },
};

export class LazyAbort {
  #controller: AbortController | undefined;
  #reason: Error | undefined;

  /** If it is first read after the abort, it is already aborted, with the same reason. */
  get signal(): AbortSignal {
    if (!this.#controller) {
      this.#controller = new AbortController();
      if (this.#reason) this.#controller.abort(this.#reason);
    }
    return this.#controller.signal;
  }

  get isAborted(): boolean {
    return this.#reason !== undefined;
  }

  /** Adds `signal` as an own, enumerable and assignable property, so that a copy has it too. */
  addSignalTo<T extends object>(target: T): T & { signal: AbortSignal } {
    // Some mocking libraries can replace only an ordinary property.
    if (this.#controller) return Object.assign(target, { signal: this.signal });
    Object.defineProperty(target, ABORTER, { value: this });
    return Object.defineProperty(target, 'signal', SIGNAL_PROPERTY) as T & { signal: AbortSignal };
  }

  /** The first reason counts. */
  abort(reason: Error): void {
    this.#reason ??= reason;
    this.#controller?.abort(this.#reason);
  }

  throwIfAborted(): void {
    if (this.#reason) throw this.#reason;
  }
}
