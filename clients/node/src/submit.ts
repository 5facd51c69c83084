// Turns tasks and their arguments into jobs, and submits them in as few requests as possible.

import { type Accepted, type Backend, DATA_BYTES_MAX, type NewJob } from './backend.js';
import { RaftqError } from './errors.js';
import { type SubmitHook, around } from './hooks.js';
import { newJobId } from './ids.js';
import { Job } from './job.js';
import { toJson } from './json.js';
import {
  type CheckedSubmit, checkCombination, fullMeta, groupName, meta, uniqueKey,
} from './options.js';
import type { Declaration } from './registry.js';

/** Maximum prerequisites of a job. A larger fan-in uses a batch. */
const AFTER_MAX = 64;

// The cluster accepts 1,024 jobs and 2 MiB atomically.
const REQUEST_JOBS_MAX = 1024;
const REQUEST_BYTES_MAX = 1536 << 10;

/** Maximum ids in an HTTP request. The cluster cancels them as one operation. */
const CANCEL_IDS_MAX = 10_000;

/** A job without its id and prerequisites, so that a flow can be submitted more than once. */
export interface Step {
  task: string;
  job: Omit<NewJob, 'id'> & { id?: string };
  /** The steps whose results are this step's argument. */
  from?: Step | Step[];
}

type Input = { value: unknown; name: string } | { from: Step | Step[] };

/** Validates one job. The argument is serialized now, so later changes to it have no effect. */
export function newStep(call: string, task: Declaration, input: Input, own: CheckedSubmit): Step {
  const payload = 'from' in input ? 'null' : toJson(input.value, call, input.name, DATA_BYTES_MAX);
  const job: Step['job'] = {
    ...task.defaults,
    ...own,
    queue: task.queue,
    payload,
    meta: { ...task.defaults.meta, ...own.meta, task: task.name },
  };
  for (const [key, check] of [['group', groupName], ['unique', uniqueKey]] as const) {
    const declared = task[key];
    if (own[key] !== undefined || declared === undefined) continue;
    if (typeof declared === 'string') job[key] = declared;
    else if ('value' in input) job[key] = check(declared(input.value), `${call}: \`${key}\``);
    else {
      throw new TypeError(
        `${call}: the task computes \`${key}\` from its argument, which is not known yet: ` +
          (key === 'group' ? 'pass `group` to pipe()' : 'submit the job separately'),
      );
    }
  }
  checkCombination(call, job);
  // The cluster's keys belong to a queue, which unrelated tasks share.
  if (job.unique !== undefined) job.unique = `${task.name}:${job.unique}`;
  if ('value' in input) return { task: task.name, job };

  const { from } = input;
  const isKeyed = (step: Step) => step.job.unique !== undefined;
  // The job that holds the key has another argument or id, so the chain would be broken.
  if (job.unique !== undefined || [from].flat().some(isKeyed)) {
    throw new TypeError(`${call}: a job in a chain or fan-in cannot be \`unique\`: use \`id\``);
  }
  job.meta.task_input = Array.isArray(from) ? 'results' : 'result';
  return { task: task.name, job, from };
}

type Request =
  | { kind: 'submit'; jobs: NewJob[]; bytes: number }
  | { kind: 'open'; jobs: [NewJob] }
  | { kind: 'close'; id: string; jobs: [] };

/** The requests of one submit, in an order in which every job follows the jobs that it names. */
class Plan {
  readonly requests: Request[] = [];
  /** The ids that no other submit can have used. */
  readonly generated = new Set<string>();

  /** Adds a step and the steps before it, and returns the step's id. */
  add({ job: template, from }: Step, batch?: string): string {
    const isBatch = Array.isArray(from) && from.length > AFTER_MAX;
    if (isBatch && template.id !== undefined) {
      throw new TypeError(`a fan-in of more than ${AFTER_MAX} jobs cannot have an \`id\``);
    }
    const after = from && !isBatch && [from].flat().map((step) => this.add(step));
    if (after && new Set(after).size < after.length) {
      throw new TypeError('two jobs of a fan-in have the same `id`: give each job its own');
    }
    const job: NewJob = { ...template, id: template.id ?? newJobId() };
    if (template.id === undefined) this.generated.add(job.id);
    if (after && after.length > 0) job.after = after;
    if (batch !== undefined) job.batch = batch;
    if (isBatch) {
      this.requests.push({ kind: 'open', jobs: [job] });
      for (const step of from) this.add(step, job.id);
      this.requests.push({ kind: 'close', id: job.id, jobs: [] });
    } else {
      this.#append(job);
    }
    return job.id;
  }

  /** Returns all ids, each before the jobs that it waits for, so that no cancel releases a job. */
  cancelOrder(): string[] {
    return this.requests.flatMap((request) => {
      // A callback is older than its members, but waits for them.
      if (request.kind === 'open') return [];
      return request.kind === 'close' ? [request.id] : request.jobs.map((job) => job.id);
    }).reverse();
  }

  #append(job: NewJob): void {
    const bytes = Buffer.byteLength(JSON.stringify(job));
    const last = this.requests.at(-1);
    const hasRoom = last?.kind === 'submit' && last.jobs.length < REQUEST_JOBS_MAX;
    if (hasRoom && last.bytes + bytes <= REQUEST_BYTES_MAX) {
      last.jobs.push(job);
      last.bytes += bytes;
    } else {
      this.requests.push({ kind: 'submit', jobs: [job], bytes });
    }
  }
}

async function send(backend: Backend, request: Request): Promise<Accepted[]> {
  switch (request.kind) {
    case 'submit':
      return backend.submit(request.jobs);
    case 'open':
      return [await backend.openBatch(request.jobs[0])];
    case 'close':
      await backend.closeBatch(request.id);
      return [];
  }
}

/** Cancels the jobs of a submit that failed after its first request. */
async function rollBack(backend: Backend, ids: string[], error: RaftqError): Promise<RaftqError> {
  let outcome = 'the submitted jobs are cancelled, unless they had finished or were given an `id`';
  try {
    for (let start = 0; start < ids.length; start += CANCEL_IDS_MAX) {
      await backend.act('cancel', ids.slice(start, start + CANCEL_IDS_MAX));
    }
  } catch {
    outcome = 'some jobs were submitted and could not be cancelled: see `jobIds`';
  }
  return new RaftqError(error.code, `${error.message}; ${outcome}`, { unknown: true });
}

export class Submitter {
  readonly backend: () => Backend;
  readonly #hooks: readonly SubmitHook[];

  constructor(backend: () => Backend, hooks: readonly SubmitHook[]) {
    this.backend = backend;
    this.#hooks = hooks;
  }

  /** Submits the steps with all steps before them, and returns one job for each of `steps`. */
  async submit(steps: Step[]): Promise<Job[]> {
    const plan = new Plan();
    const ids = steps.map((step) => plan.add(step));
    const jobs = plan.requests.flatMap((request) => request.jobs);
    const tasks = [...new Set(jobs.flatMap((job) => job.meta.task ?? []))];
    const submission = { tasks, meta: {} };
    const backend = this.backend();
    const accepted = await around(this.#hooks, submission, () => {
      const added = meta(submission.meta, 'aroundSubmit: `meta`');
      for (const job of jobs) job.meta = fullMeta({ ...added, ...job.meta }, 'submit: `meta`');
      return execute(backend, plan);
    });
    return ids.map((planned) => {
      const { id, created } = accepted.get(planned) as Accepted;
      return new Job(backend, id, created);
    });
  }
}

/** The cluster ignores metadata when it compares two jobs, so it cannot tell their tasks apart. */
async function checkSameTask(backend: Backend, { id, meta }: NewJob): Promise<void> {
  const { task } = (await backend.get(id, 0)).info;
  if (task === meta.task) return;
  throw new RaftqError(
    'ALREADY_EXISTS',
    `job ${id} already exists for another task (${task ?? 'none'}): give each job its own \`id\``,
  );
}

/** Returns the outcomes by planned id. The holder of a unique key has another id. */
async function execute(backend: Backend, plan: Plan): Promise<Map<string, Accepted>> {
  const accepted = new Map<string, Accepted>();
  const sent: string[] = [];
  try {
    for (const request of plan.requests) {
      sent.push(...request.jobs.map((job) => job.id));
      const outcomes = await send(backend, request);
      const repeated: NewJob[] = [];
      for (const [index, job] of request.jobs.entries()) {
        const outcome = outcomes[index];
        if (!outcome) throw new RaftqError('INTERNAL', `the response lacks job ${job.id}`);
        const hasSameId = outcome.id === job.id;
        // After a lost response, the retry finds the job that this submit has created.
        const created = outcome.created || (hasSameId && plan.generated.has(job.id));
        if (hasSameId && !created) repeated.push(job);
        accepted.set(job.id, { id: outcome.id, created });
      }
      await Promise.all(repeated.map((job) => checkSameTask(backend, job)));
    }
    return accepted;
  } catch (error) {
    if (!(error instanceof RaftqError)) throw error;
    const sentIds = new Set(sent);
    const ours = plan.cancelOrder().filter((id) => sentIds.has(id) && plan.generated.has(id));
    const isPartial = accepted.size > 0 && (sent.length > 1 || ours.length > 0);
    const failure = isPartial ? await rollBack(backend, ours, error) : error;
    failure.jobIds = sent;
    throw failure;
  }
}
