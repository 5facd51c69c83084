// Submits and reads jobs through the HTTP API (docs/http.md).

import {
  type Accepted, type Backend, type ChildJob, type Cron, type FailureWatch, type JobAction,
  type JobFilter, type NewJob, type QueueCounts, type SignalReceipt, type StoredCron,
  type StoredJob, orderKeys,
} from '../backend.js';
import type { Checkpoint } from '../checkpoints.js';
import { RaftqError } from '../errors.js';
import type { CheckedRules } from '../options.js';
import type { Workflow } from '../workflow.js';
import { watchFailures } from './failures.js';
import {
  type CheckpointsBody, type JobBody, checkpointsOf, cronBody, jobLine, rulesBody, stored,
} from './job-format.js';
import { NeedsChecker, isSized } from './needs.js';
import { SubmitQueue } from './submit-queue.js';
import type { Transport } from './transport.js';
import { Waiters } from './waiters.js';

const PAGE_JOBS = 1000;

/** Maximum ids in a request. The cluster changes them as one operation. */
const ACTION_IDS_MAX = 10_000;

interface CronBody {
  name: string;
  spec: string;
  tz: string;
  next_ms: number | null;
  source: string | null;
  options?: { meta?: Record<string, string> };
}

interface WorkflowBody extends Pick<Workflow, 'counts' | 'stages'> {
  first_failure: Workflow['firstFailure'];
  omitted_stages: number;
  too_large: boolean;
}

function storedCron({ name, spec, tz, next_ms, source, options }: CronBody): StoredCron {
  const next = next_ms === null ? null : new Date(next_ms);
  return { info: { name, schedule: spec, tz, next }, task: options?.meta?.task, source };
}

export class HttpBackend implements Backend {
  readonly warn: (message: string) => void;
  readonly #transport: Transport;
  readonly #submits: SubmitQueue;
  readonly #waiters: Waiters;
  readonly #needs: NeedsChecker;

  constructor(transport: Transport) {
    this.warn = transport.warn;
    this.#transport = transport;
    this.#submits = new SubmitQueue(transport);
    this.#waiters = new Waiters(transport);
    this.#needs = new NeedsChecker(transport);
  }

  submit(jobs: NewJob[]): Promise<Accepted[]> {
    if (!jobs.some(isSized)) return this.#send(jobs);
    return this.#send(jobs).then((accepted) => {
      for (const [index, job] of jobs.entries()) {
        this.#needs.check(job, accepted[index]?.id ?? job.id);
      }
      return accepted;
    });
  }

  #send(jobs: NewJob[]): Promise<Accepted[]> {
    const line = (job: NewJob) => jobLine(job, job.id);
    const [first] = jobs;
    if (first && jobs.length === 1) {
      const json = JSON.stringify(line(first));
      return this.#submits.submit(first.id, json, orderKeys(first)).then((it) => [it]);
    }
    const body = { atomic: true, jobs: jobs.map(line) };
    type Results = { jobs: Accepted[] };
    return this.#transport.request<Results>('POST', 'jobs:batch', { body }).then((it) => it.jobs);
  }

  token(isStale: boolean): string | undefined {
    return this.#transport.token(isStale);
  }

  checkNeeds(job: ChildJob, id: string): void {
    this.#needs.check(job, id);
  }

  async openBatch(callback: NewJob): Promise<Accepted> {
    // By default, a callback also runs if members of its batch have failed.
    const body = { ...jobLine(callback), 'after-failed': 'fail' };
    const path = `batches/${callback.id}`;
    const accepted = await this.#transport.request<Accepted>('PUT', path, { body });
    this.#needs.check(callback, accepted.id);
    return accepted;
  }

  async closeBatch(id: string): Promise<void> {
    await this.#transport.request('POST', `batches/${id}:close`, { body: {} });
  }

  async get(id: string, signal?: AbortSignal, isMinimal = false): Promise<StoredJob> {
    return stored(await this.#transport.request('GET', `jobs/${id}`, { signal, isMinimal }));
  }

  wait(id: string, timeoutMs: number, signal: AbortSignal): Promise<StoredJob | undefined> {
    return this.#waiters.wait(id, timeoutMs, signal);
  }

  async *list({ task, ...filter }: JobFilter, signal?: AbortSignal): AsyncGenerator<StoredJob> {
    type Page = { jobs: JobBody[]; next: string | null };
    const query = new URLSearchParams({ limit: String(PAGE_JOBS), by_submission: 'true' });
    for (const [key, value] of Object.entries({ ...filter, meta: task && `task=${task}` })) {
      if (value !== undefined) query.set(key, value);
    }
    for (;;) {
      const page = await this.#transport.request<Page>('GET', `jobs?${String(query)}`, { signal });
      yield* page.jobs.map(stored);
      if (page.next === null) return;
      query.set(filter.batch === undefined ? 'before' : 'after', page.next);
    }
  }

  async act(action: JobAction, ids: string[], redo?: string[]): Promise<(string | null)[]> {
    type Results = { jobs: { error?: string }[] };
    const reasons: (string | null)[] = [];
    const [verb, mode] = action === 'restart' ? ['retry', { restart: true }] : [action, {}];
    for (let start = 0; start < ids.length; start += ACTION_IDS_MAX) {
      const body = { ids: ids.slice(start, start + ACTION_IDS_MAX), ...mode, redo };
      const { jobs } = await this.#transport.request<Results>('POST', `jobs:${verb}`, { body });
      for (const job of jobs) reasons.push(job.error ?? null);
    }
    return reasons;
  }

  async sendSignal(id: string, name: string, json: string, key?: string): Promise<SignalReceipt> {
    const keyed = key === undefined ? '' : `"key":${JSON.stringify(key)},`;
    const body = Buffer.from(`{"name":${JSON.stringify(name)},${keyed}"value":${json}}`);
    const path = `jobs/${id}:send`;
    const receipt = await this.#transport.request<SignalReceipt>('POST', path, { body });
    return { status: receipt.status, duplicate: receipt.duplicate };
  }

  async why(id: string): Promise<string[]> {
    type Why = { reasons: { text: string }[] };
    const { reasons } = await this.#transport.request<Why>('GET', `jobs/${id}/why`);
    return reasons.map((reason) => reason.text);
  }

  async checkpoints(id: string): Promise<Checkpoint[]> {
    const path = `jobs/${id}/checkpoints`;
    return checkpointsOf(await this.#transport.request<CheckpointsBody>('GET', path));
  }

  async workflow(id: string): Promise<Workflow> {
    const body = await this.#transport.request<WorkflowBody>('GET', `workflows/${id}`);
    const { counts, stages, first_failure: firstFailure, omitted_stages: omittedStages } = body;
    return { counts, firstFailure, stages, omittedStages, isTooLarge: body.too_large };
  }

  async actOnWorkflow(action: 'cancel' | 'retry', id: string, redo?: string[]): Promise<number> {
    const path = `workflows/${id}:${action}`;
    const body = { redo };
    return (await this.#transport.request<{ changed: number }>('POST', path, { body })).changed;
  }

  async counts(queue: string): Promise<QueueCounts> {
    type Body = Partial<Omit<QueueCounts, 'isPaused'> & { paused_ms: number | null }>;
    const found = (await this.#ifFound<Body>('GET', `queues/${queue}`)) ?? {};
    const { pending = 0, held = 0, running = 0, completed = 0, failed = 0, cancelled = 0 } = found;
    const isPaused = (found.paused_ms ?? null) !== null;
    return { pending, held, running, completed, failed, cancelled, isPaused };
  }

  async setPaused(queue: string, paused: boolean): Promise<void> {
    await this.#transport.request('PATCH', `queues/${queue}`, { body: { paused } });
  }

  async setRules(queue: string, rules: CheckedRules): Promise<void> {
    await this.#transport.request('PATCH', `queues/${queue}`, { body: rulesBody(rules) });
  }

  async crons(name?: string): Promise<StoredCron[]> {
    if (name !== undefined) {
      const cron = await this.#ifFound<CronBody>('GET', `crons/${name}`);
      return cron ? [storedCron(cron)] : [];
    }
    const { crons } = await this.#transport.request<{ crons: CronBody[] }>('GET', 'crons');
    return crons.map(storedCron);
  }

  async putCron(cron: Cron): Promise<void> {
    await this.#transport.request('PUT', `crons/${cron.name}`, { body: cronBody(cron) });
  }

  async removeCron(name: string): Promise<void> {
    await this.#ifFound('DELETE', `crons/${name}`);
  }

  watchFailures(watch: FailureWatch): Promise<{ done: Promise<void> }> {
    return watchFailures(this.#transport, watch);
  }

  async #ifFound<T>(method: string, path: string): Promise<T | undefined> {
    try {
      return await this.#transport.request<T>(method, path);
    } catch (error) {
      if (error instanceof RaftqError && error.code === 'NOT_FOUND') return undefined;
      throw error;
    }
  }
}
