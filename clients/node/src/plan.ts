// Turns a graph of prepared jobs into jobs with ids, and divides them among requests.

import { createHash } from 'node:crypto';
import { isDeepStrictEqual } from 'node:util';

import type { NewJob } from './backend.js';
import { newJobId } from './ids.js';
import { META_MEMBERS, RELAY_TASK, internalValue } from './meta.js';

/** Maximum prerequisites of a job. A larger fan-in uses a batch. */
const AFTER_MAX = 64;

// The cluster accepts 1,024 jobs and 2 MiB atomically.
const REQUEST_JOBS_MAX = 1024;
const REQUEST_BYTES_MAX = 1536 << 10;

/** A job without its id and prerequisites, so that a flow can be submitted more than once. */
export interface Step {
  task: string;
  job: Omit<NewJob, 'id'> & { id?: string };
  /** The steps whose results are this step's argument. */
  from?: Step | Step[];
}

export type Request =
  | { kind: 'submit'; jobs: NewJob[]; bytes?: number }
  | { kind: 'open'; jobs: [NewJob] }
  | { kind: 'close'; id: string; jobs: [] };

/** A step whose inputs are being added. */
interface Visit {
  step: Step;
  from: Step[];
  /** The jobs for the first items of `from`. */
  inputs: Set<string>;
  /** The step's job, if it is the callback of a batch. It is submitted before its inputs. */
  callback?: NewJob;
}

function append(requests: Request[], job: NewJob): void {
  const bytesOf = (value: unknown) => Buffer.byteLength(JSON.stringify(value));
  const last = requests.at(-1);
  if (last?.kind === 'submit' && last.jobs.length < REQUEST_JOBS_MAX) {
    // The size of a request's first job matters only once there is a second.
    last.bytes = (last.bytes ?? bytesOf(last.jobs)) + bytesOf(job);
    if (last.bytes <= REQUEST_BYTES_MAX) return void last.jobs.push(job);
  }
  requests.push({ kind: 'submit', jobs: [job] });
}

/** The digest has the format of a job id. */
function digest(parts: Iterable<string | number>): string {
  return createHash('sha256').update([...parts].join()).digest('hex').slice(0, 32);
}

/** A repeated step would run only once. With an `id`, that is what the program has asked for. */
export function checkListedOnce(steps: Step[]): void {
  const seen = new Set<Step>();
  for (const step of steps) {
    if (seen.has(step) && step.job.id === undefined) {
      throw new TypeError(
        `the same prepared job of ${step.task} is listed twice, but would run once: ` +
          'to run it several times, call with() or pipe() for each',
      );
    }
    seen.add(step);
  }
}

function checkDistinctIds(from: Step[]): void {
  const ids = [...new Set(from)].flatMap(({ job }) => job.id ?? []);
  if (new Set(ids).size === ids.length) return;
  throw new TypeError('two jobs of a fan-in have the same `id`: give each job its own');
}

/** The requests of one submit, in an order in which every job follows the jobs that it names. */
export class Plan {
  readonly requests: Request[] = [];
  readonly jobs = new Map<string, NewJob>();
  /** The ids that no other submit can have used. */
  readonly generated = new Set<string>();
  readonly #ids = new Map<Step, string>();

  /** Adds a step and the steps before it, each only once, and returns the step's id. */
  add(last: Step): string {
    // A long chain would overflow the call stack.
    const stack = this.#ids.has(last) ? [] : [this.#visit(last)];
    for (let visit; (visit = stack.at(-1));) {
      const input = visit.from[visit.inputs.size];
      if (!input) {
        stack.pop();
        this.#finish(visit, stack.at(-1)?.callback);
        continue;
      }
      const id = this.#ids.get(input);
      if (id === undefined) stack.push(this.#visit(input, visit.callback));
      else visit.inputs.add(this.#asInput(id, visit));
    }
    return this.#ids.get(last) as string;
  }

  /** Returns all ids, each before the jobs that it waits for, so that no cancel releases a job. */
  cancelOrder(): string[] {
    return this.requests.flatMap((request) => {
      // A callback is older than its members, but waits for them.
      if (request.kind === 'open') return [];
      return request.kind === 'close' ? [request.id] : request.jobs.map((job) => job.id);
    }).reverse();
  }

  /**
   * Replaces a request with jobs that already exist in another batch, or in none. `batches` has
   * their stored batches, which are part of their content.
   */
  adopt(position: number, batches: Map<string, string | undefined>): void {
    const requests: Request[] = [];
    const request = this.requests[position] as Request;
    for (const job of request.jobs) {
      const callback = job.batch === undefined ? undefined : this.jobs.get(job.batch);
      const isAdopted = batches.has(job.id);
      if (isAdopted) job.batch = batches.get(job.id);
      if (request.kind === 'open') requests.push(request);
      else append(requests, job);
      if (isAdopted && callback) this.#relay(requests, job.id, job.id, callback, callback.id);
    }
    this.requests.splice(position, 1, ...requests);
  }

  /** `parent` is the callback of the batch that the step joins. */
  #visit(step: Step, parent?: NewJob): Visit {
    const from = Array.isArray(step.from) ? step.from : step.from ? [step.from] : [];
    const visit: Visit = { step, from, inputs: new Set() };
    if (from.length > 1) {
      checkListedOnce(from);
      checkDistinctIds(from);
    }
    if (from.length <= AFTER_MAX || this.jobs.has(step.job.id ?? '')) return visit;
    visit.callback = this.#newJob(step.job, parent?.id);
    this.jobs.set(visit.callback.id, visit.callback);
    this.requests.push({ kind: 'open', jobs: [visit.callback] });
    return visit;
  }

  #finish({ step, inputs, callback }: Visit, parent?: NewJob): void {
    const job = callback ?? this.#newJob(step.job, parent?.id);
    this.#ids.set(step, job.id);
    if (inputs.size <= AFTER_MAX) {
      if (inputs.size > 0) job.after = [...inputs];
    } else if (step.job.id !== undefined) {
      job.meta = { ...job.meta, [META_MEMBERS]: internalValue(digest(inputs)) };
    }
    if (callback) return void this.requests.push({ kind: 'close', id: job.id, jobs: [] });
    const twin = this.jobs.get(job.id);
    if (!twin) {
      this.jobs.set(job.id, job);
      append(this.requests, job);
    } else if (!isDeepStrictEqual({ ...twin, batch: null }, { ...job, batch: null })) {
      throw new TypeError(`two different jobs have the \`id\` ${job.id}: give each job its own`);
    }
  }

  #newJob(template: Step['job'], batch: string | undefined): NewJob {
    const job: NewJob = Object.assign({}, template, { id: template.id ?? newJobId() });
    if (template.id === undefined) this.generated.add(job.id);
    if (batch !== undefined) job.batch = batch;
    return job;
  }

  /** Returns the job itself, or a relay if the job cannot take this place among the inputs. */
  #asInput(id: string, { step, inputs, callback }: Visit): string {
    if (!inputs.has(id) && (!callback || this.jobs.get(id)?.batch === callback.id)) return id;
    return this.#relay(this.requests, id, inputs.size, step.job, callback?.id);
  }

  /**
   * Adds a job that passes a result on, because a job joins only one batch, and only when it is
   * new. `place` tells the relays of one reader apart.
   */
  #relay(
    requests: Request[],
    input: string,
    place: string | number,
    { id: reader, queue, tags, priority }: Step['job'],
    batch: string | undefined,
  ): string {
    const meta = { task: RELAY_TASK, task_input: 'result' };
    const template: Step['job'] = { queue, payload: 'null', meta, after: [input] };
    Object.assign(template, tags && { tags }, priority !== undefined && { priority });
    // A repeated submit of a reader with a chosen id must name the same relays.
    if (reader !== undefined && !this.generated.has(reader)) template.id = digest([reader, place]);
    const job = this.#newJob(template, batch);
    if (!this.jobs.has(job.id)) {
      this.jobs.set(job.id, job);
      append(requests, job);
    }
    return job.id;
  }
}
