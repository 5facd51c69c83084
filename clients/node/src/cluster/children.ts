// Submits the children of a call and reads their results. An outage does not use up the attempt.

import type { ChildLink, NewJob, StoredJob } from '../backend.js';
import { sleep } from '../clock.js';
import { Final, RaftqError } from '../errors.js';
import { jobLine, stored } from './job-format.js';
import { type RequestOptions, type Transport, isTemporary } from './transport.js';
import type { Waited } from './waiters.js';

const RETRY_MS = 250;

/** Repeats a request until its signal aborts. A full cluster's rejection of a write is definite. */
async function post<T>(
  transport: Transport, path: string, options: RequestOptions & { signal: AbortSignal },
): Promise<T> {
  for (const { signal, isRead } = options; ;) {
    try {
      return await transport.request<T>('POST', path, options);
    } catch (error) {
      if (!(error instanceof RaftqError && isTemporary(error.code))) throw error;
      if (error.code === 'RESOURCE_EXHAUSTED' && !isRead && !error.unknown) throw error;
    }
    await sleep(RETRY_MS, { signal }).catch(() => undefined);
  }
}

export async function submitChildren(
  transport: Transport, jobs: NewJob[], { id, parent, isArray }: ChildLink, signal: AbortSignal,
): Promise<void> {
  const body = isArray
    ? { array: { id, parent }, jobs: jobs.map((job) => jobLine(job)) }
    : { atomic: true, jobs: jobs.map((job) => ({ ...jobLine(job, id), parent })) };
  try {
    await post(transport, 'jobs:batch', { body, signal });
  } catch (error) {
    if (!(error instanceof RaftqError)) throw error;
    // An earlier attempt has submitted the child, with other arguments.
    if (error.code === 'ALREADY_EXISTS') return;
    const message = `cannot submit child ${id}: ${error.message}`;
    if (error.code === 'INVALID_ARGUMENT') throw new Final(message);
    throw new RaftqError(error.code, message, error);
  }
}

export async function* readFinished(
  transport: Transport, ids: string[], signal: AbortSignal,
): AsyncGenerator<StoredJob> {
  for (let unread = ids; unread.length > 0;) {
    const options = { body: { ids: unread }, isRead: true, isMinimal: true, isLarge: true, signal };
    const { jobs, errors } = await post<Waited>(transport, 'jobs:wait', options);
    yield* jobs.map(stored);
    const failed = errors.find(({ code }) => code !== 'NOT_FOUND' && !isTemporary(code));
    if (failed) throw new RaftqError(failed.code, `cannot read job ${failed.id}: ${failed.error}`);
    // A response holds a few MiB of results.
    unread = errors.filter(({ code }) => isTemporary(code)).map((it) => it.id);
    if (jobs.length === 0 && unread.length > 0) {
      await sleep(RETRY_MS, { signal }).catch(() => undefined);
    }
  }
}
