// Chooses and registers a worker's incarnations (wire-spec.md §12), also with older nodes.

import { randomBytes, randomInt } from 'node:crypto';

import { ObsoleteIncarnation } from '../cluster/transport.js';
import { RaftqError } from '../errors.js';
import { isEmpty } from '../resources.js';
import type { Settings } from './messages.js';
import type { AttemptId } from './reporter.js';

/** Maximum number of attempts that a registration can keep. */
const KEPT_MAX = 4096;

/** An incarnation is a time in milliseconds times this number, plus a random part below it. */
const STEP = 1 << 20;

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
  /** Changes only when the cluster has accepted or rejected it, so that a retry is idempotent. */
  #next = BigInt(Date.now()) * BigInt(STEP) + BigInt(randomInt(STEP));
  /** The latest incarnation of this process that the cluster has registered, if that is known. */
  #previous: Registered['incarnation'] | undefined;
  /** The process has registered, and knows every incarnation that it may have had. */
  #ownsName = false;

  constructor(settings: Settings, send: Send, leaseNow: () => number) {
    this.#settings = settings;
    this.#send = send;
    this.#leaseNow = leaseNow;
  }

  /** Returns whether a newer process has registered the worker's name. */
  isDisplacedBy({ current }: ObsoleteIncarnation): boolean {
    const isOwn = current === this.#next || current <= BigInt(this.#previous ?? 0);
    return this.#settings.isNamed && this.#ownsName && !isOwn;
  }

  /** Registers a new incarnation, or retries the one whose outcome is unknown. */
  async register(kept: () => AttemptId[]): Promise<Registered | RaftqError> {
    const incarnation = String(this.#next);
    const keys = () => ({ incarnation, ...this.#process(), kept: kept().slice(0, KEPT_MAX) });
    let response = await this.#request(() => ({ gave_up: this.#previous, ...keys() }));
    if (response instanceof RaftqError && response.code === 'INVALID_ARGUMENT') {
      // An older node rejects the keys that it does not know, and chooses the incarnation itself.
      response = await this.#request(() => ({ gave_up: this.#previous }));
      if (response instanceof RaftqError && response.unknown) this.#ownsName = false;
    }
    if (!(response instanceof RaftqError)) {
      this.#ownsName = true;
      this.#previous = response.incarnation;
      this.#advance(BigInt(response.incarnation));
    } else if (response instanceof ObsoleteIncarnation && !this.isDisplacedBy(response)) {
      // An earlier try took effect, and the leader has since declared that incarnation lost.
      if (response.current === this.#next) this.#previous = incarnation;
      this.#advance(response.current);
    }
    return response;
  }

  /** Repeats a live incarnation's registration. Returns whether the cluster now grants leases. */
  async askForLeases(incarnation: Registered['incarnation']): Promise<boolean> {
    const response = await this.#request(() => ({ incarnation, ...this.#process() }));
    return !(response instanceof RaftqError) && response.leases === true;
  }

  #process(): object {
    const { resources } = this.#settings;
    return { process: this.#secret, resources: isEmpty(resources) ? undefined : resources };
  }

  #advance(current: bigint): void {
    const highest = current > this.#next ? current : this.#next;
    this.#next = highest + BigInt(STEP + randomInt(STEP));
  }

  async #request(keys: () => object): Promise<Registered | RaftqError> {
    const { queues, slots, tags } = this.#settings;
    let sent = 0;
    const response = await this.#send(() => {
      sent = this.#leaseNow();
      return { queues, slots, tags, ...keys() };
    });
    return response instanceof RaftqError ? response : { ...response, sent };
  }
}
