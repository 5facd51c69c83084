// Submits and reads jobs through the HTTP API (docs/http.md).

import {
  type Accepted, type Backend, DATA_BYTES_MAX, type JobAction, type JobStatus, type NewJob,
  type StoredJob,
} from '../backend.js';
import { Semaphore } from './semaphore.js';
import type { Transport } from './transport.js';

/** Maximum concurrent long polls, each of which needs a connection. Further waiters poll. */
const WAITS_MAX = 128;

/** Length of one long poll. A frozen node delays a result by little more than this. */
const WAIT_MS_MAX = 10_000;

// Waiters without a long poll together send at most 200 requests a second.
const POLL_MS_MIN = 200;
const POLL_MS_PER_WAITER = 5;

interface JobBody {
  id: string;
  queue: string;
  status: JobStatus;
  attempt: number;
  error: string | null;
  output: string;
  stdout: string;
  stdout_cut?: boolean;
  stdout_base64?: string;
  group?: string;
  meta?: Record<string, string>;
  progress?: { percent: number; note: string };
  created_ms: number;
  started_ms: number | null;
  finished_ms: number | null;
}

/** Returns a job in the format of a batch line, without its id. */
export function jobLine(job: NewJob): Record<string, unknown> {
  const time = (ms: number | undefined) => (ms === undefined ? undefined : `${ms}ms`);
  return {
    'queue': job.queue,
    'payload': job.payload,
    'meta': job.meta,
    'keep-output': DATA_BYTES_MAX,
    'priority': job.priority,
    'in': time(job.delay),
    'at': job.at === undefined ? undefined : new Date(job.at).toISOString(),
    'ttl': time(job.ttl),
    'job-timeout': time(job.timeout),
    'kill-after': time(job.killAfter),
    ...(job.lease === 'auto' ? { lease: job.lease } : { lease_ms: job.lease }),
    // An older node rejects the key, whatever its value.
    'at-most-once': job.atMostOnce ? true : undefined,
    'retries': job.retries,
    'backoff': time(job.backoff),
    'backoff-max': time(job.backoffMax),
    'tag': job.tags,
    'group': job.group,
    'unique': job.unique,
    'unique-for': time(job.uniqueFor),
    'unique-until': job.uniqueUntil,
    'replace': job.replace,
    'after': job.after,
    'in-batch': job.batch,
  };
}

function stored(job: JobBody): StoredJob {
  const { id, queue, status, attempt, error, output, stdout, meta = {}, progress } = job;
  const date = (ms: number | null) => (ms === null ? null : new Date(ms));
  let logs = output;
  if (output.startsWith(stdout)) logs = output.slice(stdout.length);
  else if (output.endsWith(stdout)) logs = output.slice(0, -stdout.length);
  return {
    info: {
      id, task: meta.task ?? null, queue, group: job.group ?? null, status, attempt, error,
      progress: progress ? { percent: progress.percent, note: progress.note } : null,
      meta, logs,
      createdAt: new Date(job.created_ms),
      startedAt: date(job.started_ms),
      finishedAt: date(job.finished_ms),
    },
    result: job.stdout_cut || job.stdout_base64 ? null : stdout,
  };
}

export class HttpBackend implements Backend {
  readonly #transport: Transport;
  readonly #waits = new Semaphore(WAITS_MAX);

  constructor(transport: Transport) {
    this.#transport = transport;
  }

  async submit(jobs: NewJob[]): Promise<Accepted[]> {
    const [first] = jobs;
    if (first && jobs.length === 1) {
      return [await this.#transport.request('PUT', `jobs/${first.id}`, { body: jobLine(first) })];
    }
    const body = { atomic: true, jobs: jobs.map((job) => ({ id: job.id, ...jobLine(job) })) };
    type Results = { jobs: Accepted[] };
    return (await this.#transport.request<Results>('POST', 'jobs:batch', { body })).jobs;
  }

  openBatch(callback: NewJob): Promise<Accepted> {
    // By default, a callback also runs if members of its batch have failed.
    const body = { ...jobLine(callback), 'after-failed': 'fail' };
    return this.#transport.request('PUT', `batches/${callback.id}`, { body });
  }

  async closeBatch(id: string): Promise<void> {
    await this.#transport.request('POST', `batches/${id}:close`, { body: {} });
  }

  async get(id: string, wantedMs: number, signal?: AbortSignal): Promise<StoredJob> {
    const deadline = performance.now() + wantedMs;
    const pollMs = Math.max(POLL_MS_MIN, this.#waits.waiting * POLL_MS_PER_WAITER);
    const mayWait = wantedMs > 0 && (await this.#waits.acquire(Math.min(pollMs, wantedMs), signal));
    try {
      const leftMs = Math.max(0, Math.ceil(deadline - performance.now()));
      const waitMs = mayWait ? Math.min(leftMs, WAIT_MS_MAX) : 0;
      const path = waitMs > 0 ? `jobs/${id}?wait=${waitMs}ms` : `jobs/${id}`;
      return stored(await this.#transport.request('GET', path, { waitMs, signal }));
    } finally {
      if (mayWait) this.#waits.release();
    }
  }

  async act(action: JobAction, ids: string[]): Promise<(string | null)[]> {
    type Results = { jobs: { error?: string }[] };
    const body = { ids };
    const { jobs } = await this.#transport.request<Results>('POST', `jobs:${action}`, { body });
    return jobs.map((job) => job.error ?? null);
  }

  async why(id: string): Promise<string[]> {
    type Why = { reasons: { text: string }[] };
    const { reasons } = await this.#transport.request<Why>('GET', `jobs/${id}/why`);
    return reasons.map((reason) => reason.text);
  }
}
