// Converts jobs, checkpoints, crons and rules to and from the JSON of the HTTP API.

import {
  type Cron, DATA_BYTES_MAX, type JobStatus, type NewJob, type StoredJob,
} from '../backend.js';
import type { Checkpoint, History } from '../checkpoints.js';
import { visibleMeta } from '../meta.js';
import type { CheckedRules } from '../options.js';
import { isEmpty } from '../resources.js';
import type { Signal } from '../waits.js';

export interface JobBody {
  id: string;
  queue: string;
  status: JobStatus;
  attempt: number;
  error: string | null;
  cause?: string;
  owner?: string | null;
  waiting_for?: { name: string };
  output: string;
  stdout: string;
  stdout_cut?: boolean;
  stdout_base64?: string;
  group?: string;
  unique?: string | null;
  after?: string[];
  batch?: string | null;
  members?: object;
  meta?: Record<string, string>;
  progress?: { percent: number; note: string };
  created_ms: number;
  started_ms: number | null;
  finished_ms: number | null;
}

export interface CheckpointsBody {
  checkpoints: (Pick<Checkpoint, 'name' | 'kind' | 'attempt'> & {
    value?: string;
    value_base64?: string;
    version?: number;
    saved_ms: number;
    duration_ms?: number;
  })[];
  signals?: Signal[];
  failures?: History['failures'];
}

/** Returns a job in the format of a batch line. */
export function jobLine(job: Omit<NewJob, 'id'>, id?: string): Record<string, unknown> {
  const time = (ms: number | undefined) => (ms === undefined ? undefined : `${ms}ms`);
  return {
    id,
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
    'lease': job.lease === 'auto' ? job.lease : undefined,
    'lease_ms': job.lease === 'auto' ? undefined : job.lease,
    'at-most-once': job.atMostOnce ? true : undefined,
    'ok-codes': job.okCodes,
    'final-codes': job.finalCodes,
    'slots': job.slots === 1 ? undefined : job.slots,
    'need': job.need && !isEmpty(job.need) ? job.need : undefined,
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

export function stored(job: JobBody): StoredJob {
  const { id, queue, status, attempt, error, output, stdout, meta = {}, progress } = job;
  const date = (ms: number | null) => (ms === null ? null : new Date(ms));
  let logs = output;
  if (output.startsWith(stdout)) logs = output.slice(stdout.length);
  else if (output.endsWith(stdout)) logs = output.slice(0, -stdout.length);
  return {
    info: {
      id, task: meta.task ?? null, queue, group: job.group ?? null, status, attempt, error,
      ...(job.cause === undefined ? {} : { cause: job.cause }),
      ...(job.owner ? { owner: job.owner } : {}),
      ...(job.waiting_for ? { waitingFor: job.waiting_for.name } : {}),
      progress: progress ? { percent: progress.percent, note: progress.note } : null,
      meta: visibleMeta(meta), logs,
      createdAt: new Date(job.created_ms),
      startedAt: date(job.started_ms),
      finishedAt: date(job.finished_ms),
    },
    result: job.stdout_cut || job.stdout_base64 ? null : stdout,
    unique: job.unique ?? undefined,
    after: job.after ?? [],
    batch: job.batch ?? undefined,
    isBatch: job.members !== undefined,
    meta,
  };
}

export function checkpointsOf({ checkpoints }: CheckpointsBody): Checkpoint[] {
  return checkpoints.map(({ name, kind, attempt, version, ...it }) => {
    const value = it.value ?? Buffer.from(it.value_base64 ?? '', 'base64').toString();
    const times = { savedMs: it.saved_ms, durationMs: it.duration_ms };
    return { name, kind, value, version, attempt, ...times };
  });
}

export function cronBody({ schedule, tz, missed, job }: Cron): Record<string, unknown> {
  return { ...jobLine(job), spec: schedule, tz, missed, replace: true };
}

/** The rules and schedules that an app declares for one queue. */
export type Declared = Record<string, unknown>;

/** Returns the queues that have a declaration. Retention and removed rules are not declarations. */
export function declaredByQueue(
  rules: ReadonlyMap<string, CheckedRules>,
  crons: readonly Cron[],
  source: string | undefined,
): Map<string, Declared> {
  const queues = new Map<string, Declared & { crons: object[] }>();
  for (const [queue, each] of rules) {
    const entries = Object.entries(rulesBody({ ...each, retain: null })).filter(([, it]) => it);
    if (entries.length > 0) queues.set(queue, { ...Object.fromEntries(entries), crons: [] });
  }
  for (const { name, schedule, tz, missed, job: { queue } } of crons) {
    const declared = queues.get(queue) ?? { crons: [] };
    declared.crons.push({ name, spec: schedule, tz, missed, source });
    queues.set(queue, declared);
  }
  return queues;
}

export function rulesBody(rules: CheckedRules): Record<string, unknown> {
  const { limit, rate, limitPerGroup, ratePerGroup, ordered = false } = rules;
  const order = limitPerGroup ? { ordered } : {};
  const perGroup = { limit_per_group: limitPerGroup, ...order, rate_per_group: ratePerGroup };
  const { count, age, failedCount, failedAge } = rules.retain ?? {};
  const retain = { count, age_ms: age, dead_count: failedCount, dead_age_ms: failedAge };
  return { limit, rate, ...perGroup, retain: rules.retain && retain };
}
