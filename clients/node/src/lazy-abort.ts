// An abort controller that creates its signal at first use, because most attempts never need it.

import { inspect } from 'node:util';

interface Holder {
  signal: unknown;
}

export class LazyAbort {
  #controller: AbortController | undefined;
  #reason: Error | undefined;
  #isHandedOut = false;
  #hasInterrupted = false;

  /** If it is first read after the abort, it is already aborted, with the same reason. */
  get signal(): AbortSignal {
    if (!this.#controller) {
      this.#controller = new AbortController();
      if (this.#reason) this.#controller.abort(this.#reason);
    }
    return this.#controller.signal;
  }

  get hasSignal(): boolean {
    return this.#controller !== undefined;
  }

  get isAborted(): boolean {
    return this.#reason !== undefined;
  }

  get reason(): Error | undefined {
    return this.#reason;
  }

  /** Whether the signal has aborted, and the handler has it. */
  get isVisible(): boolean {
    return this.#isHandedOut && this.isAborted;
  }

  /** Whether the abort has made a call of the handler fail. */
  get hasInterrupted(): boolean {
    return this.#hasInterrupted;
  }

  /** Returns the signal for the handler. */
  handOut(): AbortSignal {
    this.#isHandedOut = true;
    return this.signal;
  }

  /** Records that a call of the handler has failed, which an abort may have caused. */
  noteFailedCall(): void {
    this.#hasInterrupted ||= this.isAborted;
  }

  /** `console.log` bypasses the proxy of `withLazySignal`, and finds this object in its place. */
  [inspect.custom](): AbortSignal {
    return this.signal;
  }

  /** The first reason counts. */
  abort(reason: Error): void {
    this.#reason ??= reason;
    this.#controller?.abort(this.#reason);
  }

  throwIfAborted(): void {
    if (!this.#reason) return;
    this.#hasInterrupted = true;
    throw this.#reason;
  }
}

function filled(target: Holder, key: PropertyKey): Holder {
  // The property may have become a mock's getter, which must not be called here.
  const value: unknown = key === 'signal' && Object.getOwnPropertyDescriptor(target, key)?.value;
  if (value instanceof LazyAbort) target.signal = value.handOut();
  return target;
}

/** An assignment reaches `defineProperty`, so it needs no trap of its own. */
const FILL_ON_ACCESS: ProxyHandler<Holder> = {
  get: (target, key, receiver): unknown => Reflect.get(filled(target, key), key, receiver),
  getOwnPropertyDescriptor: (target, key) =>
    Reflect.getOwnPropertyDescriptor(filled(target, key), key),
  defineProperty: (target, key, value) => Reflect.defineProperty(filled(target, key), key, value),
};

/**
 * Returns the object with an ordinary property `signal`, which is created at its first access.
 * A getter would break mocking libraries that replace only data properties, such as Sinon.
 * With `isWatched`, the signal counts as handed out only after that access, even if it exists.
 */
export function withLazySignal<T extends { signal: LazyAbort }>(
  target: T,
  isWatched: boolean,
): Omit<T, 'signal'> & { signal: AbortSignal } {
  if (target.signal.hasSignal && !isWatched) return filled(target, 'signal') as never;
  return new Proxy<Holder>(target, FILL_ON_ACCESS) as never;
}
