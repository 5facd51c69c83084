// Chooses among the IP addresses of one configured address, whose name may stand for several nodes.

import type { LookupAddress } from 'node:dns';
import type { LookupFunction } from 'node:net';

import type { Address } from './addresses.js';
import { resolve } from './resolver.js';

export class Route {
  readonly address: Address;
  /** The name's addresses, starting with the one in use. Empty if the host is an IP address. */
  #ring: LookupAddress[] = [];
  #turn = 0;

  constructor(address: Address) {
    this.address = address;
  }

  /** Identifies the node in use, so that its connections are not mixed with those of others. */
  get node(): string {
    return this.size > 1 ? `${this.address.text} ${this.#ring[0]?.address}` : this.address.text;
  }

  get size(): number {
    return Math.max(1, this.#ring.length);
  }

  /** How often `advance` has changed the node. */
  get turn(): number {
    return this.#turn;
  }

  /** Moves to the name's next address. `net.connect` would not: a frozen node still accepts. */
  advance(): void {
    if (this.size === 1) return;
    this.#turn++;
    this.#startAt(1);
  }

  /** Notes the address that has accepted a connection, which may not be the first one tried. */
  connected(ip: string | undefined, turn: number): void {
    const index = this.#ring.findIndex(({ address }) => address === ip);
    if (turn === this.#turn && index > 0) this.#startAt(index);
  }

  /** The `lookup` option of `net.connect`. */
  readonly lookup: LookupFunction = (host, { all }, done) => {
    resolve(host).then((found) => {
      this.#update(found);
      const [first] = this.#ring;
      if (first && !all) done(null, first.address, first.family);
      else done(null, this.#ring);
    }, (error: unknown) => done(error as Error, []));
  };

  /** Keeps the order of known addresses, because a name server may shuffle its answers. */
  #update(found: LookupAddress[]): void {
    const kept = this.#ring.filter((it) => found.some(({ address }) => address === it.address));
    this.#ring = [...new Map([...kept, ...found].map((it) => [it.address, it])).values()];
  }

  #startAt(index: number): void {
    this.#ring = [...this.#ring.slice(index), ...this.#ring.slice(0, index)];
  }
}
