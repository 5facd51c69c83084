// Serves the logs of running attempts to `raftq logs` and the pages (wire-spec.md, SERVE_OUTPUT).
//
// An attempt without readers costs nothing here, because reads look up the attempts.

import { setTimeout as sleep } from 'node:timers/promises';

import type { Assignment } from '../attempt.js';
import { Transport, isDenial, isTemporary } from '../cluster/transport.js';
import { RaftqError } from '../errors.js';
import type { JobLog } from '../job-log.js';
import type { Settings } from './messages.js';

/** Short, because a frozen node holds the poll for this long. */
const POLL_MS = 5000;

/** Time for a request, in addition to its wait. The reader has given up by then. */
const CALL_MS = 2500;

/** How often a waiting read checks for new lines. Logging therefore never wakes anything. */
const CHECK_MS = 50;

const RETRY_MS = 1000;

/** The pause after a poll whose rejection is likely to last. */
const REJECTED_MS = 30_000;

/** How long a log is kept after a read, so that its reader also gets the attempt's last lines. */
const LINGER_MS = 3000;

/** Maximum reads in progress. The leader times out on further reads. */
const READS_MAX = 256;

interface Read {
  ticket: string;
  id: string;
  fence: number | string;
  from: number;
  wait_ms: number;
}

export interface Logged {
  job: Assignment;
  log: JobLog;
}

function pauseAfter(error: unknown): number {
  if (!(error instanceof RaftqError)) throw error;
  const { code } = error;
  // NOT_FOUND also means that the worker must register again.
  const mayPass = isTemporary(code) || isDenial(code) || code === 'NOT_FOUND';
  return mayPass ? RETRY_MS : REJECTED_MS;
}

export class LiveLogs {
  /** Separate from the worker's, so that a failure here never moves the heartbeats elsewhere. */
  readonly #transport: Transport;
  readonly #path: string;
  readonly #find: (key: string) => Logged | undefined;
  /** By fence: the logs that were read recently. */
  readonly #recent = new Map<string, Logged & { until: number }>();
  #reads = 0;

  /** `find` returns the attempt with a fence, unless it has ended. */
  constructor({ connection, name }: Settings, find: (key: string) => Logged | undefined) {
    this.#transport = new Transport(connection, () => undefined);
    this.#path = `workers/${name}`;
    this.#find = find;
  }

  /** Runs until the thread ends. */
  async serve(): Promise<never> {
    const path = `${this.#path}:await-log-reads`;
    const options = { body: { wait: `${POLL_MS}ms` }, waitMs: POLL_MS, timeoutMs: CALL_MS };
    for (;;) {
      try {
        const { reads } = await this.#transport.request<{ reads?: Read[] }>('POST', path, options);
        for (const read of reads?.slice(0, READS_MAX - this.#reads) ?? []) void this.#answer(read);
        // Two processes with one name would otherwise end each other's polls in a tight loop.
        if (!reads?.length) await sleep(CHECK_MS);
      } catch (error) {
        await sleep(pauseAfter(error));
      }
      const now = performance.now();
      for (const [key, { until }] of this.#recent) if (until < now) this.#recent.delete(key);
    }
  }

  async #answer(read: Read): Promise<void> {
    this.#reads++;
    const body = { ticket: read.ticket, ...(await this.#awaitLines(read)) };
    const options = { body, timeoutMs: CALL_MS };
    // Without an answer, the reader asks again.
    await this.#transport.request('POST', `${this.#path}:answer-log-read`, options).catch(() => 0);
    this.#reads--;
  }

  /** Returns the answer to a read, or nothing if this worker does not have the log. */
  async #awaitLines({ id, fence, from, wait_ms }: Read): Promise<object | undefined> {
    const key = String(fence);
    for (const deadline = performance.now() + wait_ms; ;) {
      const running = this.#find(key);
      const { job, log } = running ?? this.#recent.get(key) ?? {};
      if (job?.id !== id || !log) return undefined;
      const now = performance.now();
      this.#recent.set(key, { job, log, until: now + LINGER_MS });
      const { start, bytes } = log.since(from);
      if (bytes.length === 0 && !running) return { ended: true };
      if (bytes.length > 0 || now >= deadline) {
        return { attempt: job.attempt, from: start, log_base64: bytes.toString('base64') };
      }
      await sleep(CHECK_MS);
    }
  }
}
