// The summary of a workflow, and how the test queue computes it (docs/workflows.md).

import type { JobInfo, JobStatus } from './backend.js';

/** All jobs that prerequisites, batches and calls connect to one job, in either direction. */
export interface Workflow {
  counts: Record<JobStatus, number>;
  /**
   * The first job that failed by itself, or else the first that was cancelled. A child does not
   * count if its parent has continued without it.
   */
  firstFailure: { id: string; name: string; status: JobStatus; error: string } | null;
  /** The first 500 stages, each after the stages that it waits for. */
  stages: WorkflowStage[];
  omittedStages: number;
  /** Over 100,000 jobs are connected. Only the nearest are described, and no action applies. */
  isTooLarge: boolean;
}

/** The jobs of a workflow that have the same name and depth. */
export interface WorkflowStage {
  /** The jobs' task, or else their program, or else their queue. */
  name: string;
  /** The length of the longest chain of inputs that leads to these jobs. */
  depth: number;
  counts: Record<JobStatus, number>;
  /** The id of the stage's first failure, or else of its first job. */
  job: string;
  /** The indexes of the stages that this one waits for. */
  after: number[];
}

const STAGES_MAX = 500;

/** A job of the test queue. */
export interface Vertex {
  info: JobInfo;
  inputs: Vertex[];
  children: Vertex[];
  /** The job runs nothing, and stands for its `inputs`, which are the children of a call. */
  isArray?: true;
  /** Orders the finished jobs, because the queue's clock does not advance while jobs run. */
  finishOrder: number;
}

/** A parent reads the results of its children, so it comes after them. */
const inputsOf = ({ inputs, children }: Vertex) => [...inputs, ...children];

/** Returns those of `all` that are connected to `origin`. */
export function connected<V extends Vertex>(all: V[], origin: V): V[] {
  const neighbours = new Map<Vertex, Vertex[]>(all.map((job) => [job, inputsOf(job)]));
  for (const job of all) for (const input of inputsOf(job)) neighbours.get(input)?.push(job);
  const found = new Set<Vertex>([origin]);
  // The loop also visits the jobs that it adds.
  for (const job of found) for (const other of neighbours.get(job) ?? []) found.add(other);
  return all.filter((job) => found.has(job));
}

function countsOf(jobs: Vertex[]): Workflow['counts'] {
  const counts = { pending: 0, running: 0, completed: 0, failed: 0, cancelled: 0 };
  for (const { info } of jobs) counts[info.status]++;
  return counts;
}

function firstFailure(jobs: Vertex[]): JobInfo | undefined {
  const rank = ({ info }: Vertex) => (info.status === 'cancelled' ? 1 : info.startedAt ? 0 : 2);
  return jobs.filter(({ info }) => info.status === 'failed' || info.status === 'cancelled')
    .sort((a, b) => rank(a) - rank(b) || a.finishOrder - b.finishOrder)[0]?.info;
}

const nameOf = ({ task, queue }: JobInfo) => task ?? queue;

function depthsOf(jobs: Vertex[]): Map<Vertex, number> {
  const depths = new Map<Vertex, number>();
  // A long chain would overflow the call stack.
  const stack = jobs.toReversed();
  for (let job; (job = stack.pop());) {
    const inputs = inputsOf(job);
    const unknown = inputs.filter((input) => !depths.has(input));
    if (unknown.length > 0) for (const each of [job, ...unknown]) stack.push(each);
    else depths.set(job, inputs.reduce((n, it) => Math.max(n, (depths.get(it) ?? 0) + 1), 0));
  }
  return depths;
}

/** Summarizes connected jobs, which are in the order of submission. */
export function summarize(jobs: Vertex[], repairable: Vertex[]): Workflow {
  const depths = depthsOf(jobs);
  const depthOf = (job: Vertex) => depths.get(job) ?? 0;
  const keyOf = (job: Vertex) => `${depthOf(job)} ${nameOf(job.info)}`;
  const groups = new Map<string, [Vertex, ...Vertex[]]>();
  for (const job of jobs.filter((it) => !it.isArray).sort((a, b) => depthOf(a) - depthOf(b))) {
    if (!groups.get(keyOf(job))?.push(job)) groups.set(keyOf(job), [job]);
  }
  const keys = [...groups.keys()];
  const stages = [...groups.values()].slice(0, STAGES_MAX).map((members) => {
    const awaited = members.flatMap(inputsOf).flatMap((it) => (it.isArray ? it.inputs : it));
    const inputs = new Set(awaited.map(keyOf));
    return {
      name: nameOf(members[0].info),
      depth: depthOf(members[0]),
      counts: countsOf(members),
      job: (firstFailure(members) ?? members[0].info).id,
      after: keys.flatMap((key, index) => (inputs.has(key) ? [index] : [])),
    };
  });
  const first = firstFailure(repairable);
  return {
    counts: countsOf(jobs),
    firstFailure: first
      ? { id: first.id, name: nameOf(first), status: first.status, error: first.error ?? '' }
      : null,
    stages,
    omittedStages: groups.size - stages.length,
    isTooLarge: false,
  };
}
