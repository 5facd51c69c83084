// Chooses and registers a worker's incarnations (wire-spec.md §12).

import { randomBytes, randomInt } from 'node:crypto';

import { ObsoleteIncarnation, type Transport } from '../cluster/transport.js';
import { RaftqError } from '../errors.js';
import { isEmpty } from '../resources.js';
import type { Settings } from './messages.js';
import type { AttemptId } from './reporter.js';

/** The level of raftq 0.8.0. */
const LEVEL_FLOOR = 13;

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

/** The error is temporary, because the level rises once all nodes are upgraded. */
function levelTooLow(symptom: string): RaftqError {
  const advice = 'finish its upgrade (see `raftq cluster level`)';
  return new RaftqError('UNAVAILABLE', `the cluster ${symptom}: ${advice}`);
}

/**
 * Returns the cluster's level, or why a worker must not register yet. An older cluster would accept
 * the worker, and then omit what its guarantees depend on, such as the order of saved steps.
 */
export async function checkLevel(
  transport: Transport, timeoutMs: number,
): Promise<RaftqError | number> {
  type Status = Record<'level' | 'level_max', number>;
  try {
    const status = await transport.request<Status>('GET', 'cluster', { timeoutMs, isUrgent: true });
    if (status.level_max < LEVEL_FLOOR) {
      const message = 'the node is older than raftq 0.8.0: it supports only level ' +
        `${status.level_max}, and this package needs ${LEVEL_FLOOR}. Upgrade the nodes`;
      return new RaftqError('FAILED_PRECONDITION', message);
    }
    if (status.level >= LEVEL_FLOOR) return status.level;
    return levelTooLow(`has level ${status.level}, and this package needs ${LEVEL_FLOOR}`);
  } catch (error) {
    if (error instanceof RaftqError) return error;
    throw error;
  }
}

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
    const response = await this.#request(incarnation, kept);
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

  #advance(current: bigint): void {
    const highest = current > this.#next ? current : this.#next;
    this.#next = highest + BigInt(STEP + randomInt(STEP));
  }

  async #request(incarnation: string, kept: () => AttemptId[]): Promise<Registered | RaftqError> {
    const { queues, slots, tags, resources } = this.#settings;
    let sent = 0;
    const response = await this.#send(() => {
      sent = this.#leaseNow();
      return {
        queues, slots, tags, gave_up: this.#previous, incarnation, process: this.#secret,
        resources: isEmpty(resources) ? undefined : resources, kept: kept().slice(0, KEPT_MAX),
      };
    });
    if (response instanceof RaftqError) return response;
    // Otherwise the cluster has ignored `process`, `resources` and `kept`.
    return response.leases ? { ...response, sent } : levelTooLow('grants no leases');
  }
}
