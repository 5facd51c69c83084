// The direct connections to one node, for either writes or long polls.
//
// Connections open in the background, one at a time. A request that finds none idle does not wait,
// but uses `node:http`.

import type { DirectConnection } from './direct.js';

export const WRITE_CONNECTIONS_MAX = 4;
export const POLL_CONNECTIONS_MAX = 32;

export class DirectPool {
  readonly #sizeMax: number;
  readonly #open: () => Promise<DirectConnection>;
  #connections: DirectConnection[] = [];
  #isOpening = false;

  constructor(sizeMax: number, open: () => Promise<DirectConnection>) {
    this.#sizeMax = sizeMax;
    this.#open = open;
    this.grow();
  }

  get isEmpty(): boolean {
    return !this.#isOpening && this.#connections.every((it) => it.isClosed);
  }

  /** Prefers the oldest connections, so that the others reach their idle timeout. */
  findIdle(): DirectConnection | undefined {
    return this.#connections.find((it) => it.isIdle);
  }

  /** Returns whether it has started to open a connection. */
  grow(): boolean {
    this.#forgetClosed();
    if (this.#isOpening || this.#connections.length >= this.#sizeMax) return false;
    this.#isOpening = true;
    void this.#open()
      .then((opened) => this.#add(opened), () => undefined)
      .then(() => (this.#isOpening = false));
    return true;
  }

  closeIdle(): void {
    for (const connection of this.#connections) if (connection.isIdle) connection.close();
  }

  close(): void {
    for (const connection of this.#connections) connection.close();
  }

  #add(connection: DirectConnection): void {
    this.#connections.push(connection);
    // A closed socket keeps its `AsyncLocalStorage` context, which may refer to the app.
    // The app could then never be collected, because its finalizer refers to this pool.
    connection.onClose(() => this.#forgetClosed());
  }

  #forgetClosed(): void {
    this.#connections = this.#connections.filter((it) => !it.isClosed);
  }
}
