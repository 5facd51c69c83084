// Finds the earlier steps of a chain or fan-in in the cluster, so that any handle can reach them.

import type { Backend, JobInfo, JobStatus, StoredJob } from './backend.js';
import { RaftqError } from './errors.js';

/** Yields the jobs whose results a step receives. Purged jobs are omitted. */
async function* inputsOf(
  backend: Backend,
  { info, after, isBatch }: StoredJob,
  status?: JobStatus,
  signal?: AbortSignal,
): AsyncGenerator<StoredJob> {
  // A job that has started has only completed inputs. Other prerequisites are not part of a flow.
  if (info.meta.task_input === undefined || info.startedAt !== null) return;
  const jobs = await Promise.all(after.map((id) => backend.get(id, signal).catch((it: unknown) => {
    if (it instanceof RaftqError && it.code === 'NOT_FOUND') return undefined;
    throw it;
  })));
  for (const job of jobs) if (job && (status ?? job.info.status) === job.info.status) yield job;
  if (isBatch) yield* backend.list({ batch: info.id, status }, signal);
}

/** Returns a job and its earlier steps that have not completed, each before its inputs. */
export async function incompleteSteps(backend: Backend, last: StoredJob): Promise<JobInfo[]> {
  const steps = new Map([[last.info.id, last]]);
  // The loop also visits the entries that it adds.
  for (const step of steps.values()) {
    for await (const input of inputsOf(backend, step)) {
      if (input.info.status !== 'completed') steps.set(input.info.id, input);
    }
  }
  return [...steps.values()].map((step) => step.info);
}

/** Returns the earlier step that made a job fail, if there is one. */
export async function firstFailure(
  backend: Backend,
  last: StoredJob,
  signal?: AbortSignal,
): Promise<JobInfo | undefined> {
  const failedInput = async (step: StoredJob) => {
    if (step.info.status !== 'failed') return undefined;
    for (const status of ['failed', 'cancelled'] as const) {
      for await (const input of inputsOf(backend, step, status, signal)) return input;
    }
    return undefined;
  };
  let cause: StoredJob | undefined;
  for (let input; (input = await failedInput(cause ?? last));) cause = input;
  return cause?.info;
}
