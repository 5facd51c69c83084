// The handle through which an application inspects and controls a queue.

import type { Backend, JobInfo, QueueCounts } from './backend.js';
import { checked } from './check.js';
import { LIST, type ListOptions, type QueueRules, RULES } from './options.js';

export class Queue {
  readonly name: string;
  readonly #backend: () => Backend;

  /** @internal */
  constructor(backend: () => Backend, name: string) {
    this.#backend = backend;
    this.name = name;
  }

  /** Returns the number of jobs with each status. */
  async counts(): Promise<QueueCounts> {
    return this.#backend().counts(this.name);
  }

  /** Lists the jobs, newest first. It reads further pages as the loop advances. */
  async *jobs(options?: ListOptions): AsyncGenerator<JobInfo, void, undefined> {
    const filter = { ...checked('queue.jobs', options, LIST), queue: this.name };
    for await (const job of this.#backend().list(filter)) yield job.info;
  }

  /** Changes rules now. `apply()` resets those that the app declares. Needs an admin's token. */
  async update(rules: QueueRules): Promise<void> {
    const changes = checked('queue.update', rules, RULES);
    if (changes.ordered && !changes.limitPerGroup) {
      throw new TypeError('queue.update: `ordered` needs `limitPerGroup`');
    }
    await this.#backend().setRules(this.name, changes);
  }

  /** Stops starting the queue's jobs, on all workers. Needs an admin's token. */
  async pause(): Promise<void> {
    await this.#backend().setPaused(this.name, true);
  }

  /** Ends a pause or a drain. Needs an admin's token. */
  async resume(): Promise<void> {
    await this.#backend().setPaused(this.name, false);
  }
}
