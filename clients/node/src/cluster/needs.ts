// Warns about submitted jobs for which no live worker is large enough.

import type { ChildJob } from '../backend.js';
import { isEmpty } from '../resources.js';
import type { Transport } from './transport.js';

const INTERVAL_MS = 60_000;

/** Maximum number of distinct needs that are checked in one interval. */
const CHECKS_MAX = 256;

const TIMEOUT_MS = 2000;

/** The reasons for which a job waits until another worker starts. */
const MISFITS = ['no_worker_large_enough', 'no_worker_with_tags', 'no_worker'];

export function isSized({ slots = 1, need }: ChildJob): boolean {
  return slots > 1 || (need !== undefined && !isEmpty(need));
}

export class NeedsChecker {
  readonly #transport: Transport;
  /** When each combination was checked, oldest first. */
  readonly #checked = new Map<string, number>();

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  /** Returns at once, and ignores failures. `id` is that of the accepted job. */
  check(job: ChildJob, id: string): void {
    if (!isSized(job)) return;
    const now = performance.now();
    for (const [key, at] of this.#checked) {
      if (now - at < INTERVAL_MS) break;
      this.#checked.delete(key);
    }
    const key = JSON.stringify([job.queue, job.tags?.toSorted(), job.slots, job.need]);
    if (this.#checked.has(key) || this.#checked.size >= CHECKS_MAX) return;
    this.#checked.set(key, now);
    this.#ask(job.queue, id).catch(() => undefined);
  }

  /** HTTP has no route for CHECK_NEEDS, but a job's reasons include its warning. */
  async #ask(queue: string, id: string): Promise<void> {
    type Why = { reasons: { reason: string; text: string }[] };
    const options = { timeoutMs: TIMEOUT_MS, isUrgent: true };
    const { reasons } = await this.#transport.request<Why>('GET', `jobs/${id}/why`, options);
    const misfit = reasons.find(({ reason }) => MISFITS.includes(reason));
    if (misfit) this.#transport.warn(`job ${id} of queue ${queue} cannot start. ${misfit.text}`);
  }
}
