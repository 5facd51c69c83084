// The handle through which an application inspects and controls a queue.

import type { Backend, JobInfo, QueueCounts } from './backend.js';
import { checked } from './check.js';
import { LIST, type ListOptions } from './options.js';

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

  /** Stops starting the queue's jobs, on all workers. Needs an admin's token. */
  async pause(): Promise<void> {
    await this.#backend().setPaused(this.name, true);
  }

  /** Ends a pause or a drain. Needs an admin's token. */
  async resume(): Promise<void> {
    await this.#backend().setPaused(this.name, false);
  }
}
