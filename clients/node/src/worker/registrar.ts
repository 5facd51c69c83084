// Registers a worker's incarnations, with clusters that support leases and with older ones.

import { randomBytes } from 'node:crypto';

import { RaftqError } from '../errors.js';
import type { Settings } from './messages.js';
import type { AttemptId } from './reporter.js';

/** Maximum number of attempts that a registration can keep. */
const KEPT_MAX = 4096;

/** How long a registration that got no response is assumed to be able to take effect. */
const STRAY_MS = 120_000;

export interface Withdrawn {
  fence: number | string;
  status: string | null;
}

export interface Registered {
  incarnation: number | string;
  /** The cluster has adopted the kept attempts, except those in `withdrawn`. */
  leases?: boolean;
  withdrawn?: Withdrawn[];
  /** When the request was sent, on the lease clock. */
  sent: number;
}

/** Sends a registration. `body` is called for each try. */
type Send = (body: () => object) => Promise<Omit<Registered, 'sent'> | RaftqError>;

export class Registrar {
  readonly #settings: Settings;
  readonly #send: Send;
  readonly #leaseNow: () => number;
  /** Proves that a registration comes from the process that runs the kept attempts. */
  readonly #secret = randomBytes(16).toString('hex');
  #previous: Registered['incarnation'] | undefined;
  #strayUntil = -Infinity;

  constructor(settings: Settings, send: Send, leaseNow: () => number) {
    this.#settings = settings;
    this.#send = send;
    this.#leaseNow = leaseNow;
  }

  /** Whether a delayed request of this process may have replaced the current incarnation. */
  get hasStrayRequest(): boolean {
    return this.#leaseNow() < this.#strayUntil;
  }

  async register(kept: () => AttemptId[]): Promise<Registered | RaftqError> {
    const keys = () => ({ process: this.#secret, kept: kept().slice(0, KEPT_MAX) });
    const response = await this.#request(keys);
    // An older node rejects the keys that it does not know.
    const isRejected = response instanceof RaftqError && response.code === 'INVALID_ARGUMENT';
    return isRejected ? this.#request(() => ({})) : response;
  }

  async #request(keys: () => object): Promise<Registered | RaftqError> {
    const { queues, slots, tags } = this.#settings;
    let [sent, tries] = [0, 0];
    const response = await this.#send(() => {
      sent = this.#leaseNow();
      tries++;
      return { queues, slots, tags, gave_up: this.#previous, ...keys() };
    });
    if (response instanceof RaftqError ? response.unknown : tries > 1) {
      this.#strayUntil = this.#leaseNow() + STRAY_MS;
    }
    if (response instanceof RaftqError) return response;
    this.#previous = response.incarnation;
    return { ...response, sent };
  }
}
