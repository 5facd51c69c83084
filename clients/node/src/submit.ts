// Turns tasks and their arguments into jobs, and submits them in as few requests as possible.

import {
  type Accepted, type Backend, type ChildJob, type Cron, DATA_BYTES_MAX, type NewJob,
} from './backend.js';
import { wrong } from './check.js';
import { RaftqError } from './errors.js';
import { SubmittedGraph } from './flow-cancel.js';
import { type Submission, around } from './hooks.js';
import { Job } from './job.js';
import { toJson } from './json.js';
import {
  META_APP, META_MEMBERS, META_VERSION, RELAY_TASK, appValue, internalValue, readInternal,
} from './meta.js';
import {
  type CheckedSchedule, type CheckedSubmit, checkCombination, groupName, metaEntries, metaExcess,
  uniqueKey,
} from './options.js';
import { UNIQUE_FOR_FLAG, UNIQUE_UNTIL_FLAG } from './phrases.js';
import { Plan, type Request, type Step, checkListedOnce } from './plan.js';
import type { Declaration, Registry } from './registry.js';
import { conform } from './schema.js';
import { SubmitOrder } from './submit-order.js';

/** What a job can do without, in the order of dropping. The W3C allows it for these headers. */
const OPTIONAL_META = ['baggage', 'tracestate'];

type Input = { value: unknown; name: string } | { from: Step | Step[] };

/** By planned id. The holder of a unique key has another id. */
type Outcomes = Map<string, Accepted>;

/** Also returns the argument with the schema's defaults. */
function encode(call: string, { schema }: Declaration, value: unknown, name: string) {
  const payload = toJson(value, call, name, { bytesMax: DATA_BYTES_MAX });
  const conformed = schema && conform(schema, JSON.parse(payload));
  if (typeof conformed === 'string') throw new TypeError(`${call}: invalid ${name}: ${conformed}`);
  return { payload, argument: conformed ? conformed.value : value };
}

/** Returns a unique key as the cluster stores it. Unrelated tasks share a queue's keys. */
export function storedKey(task: Declaration, key: string): string {
  return `${task.name}:${key}`;
}

/** Validates one job. The argument is serialized now, so later changes to it have no effect. */
export function newStep(call: string, task: Declaration, input: Input, own: CheckedSubmit): Step {
  const { payload, argument } = 'from' in input
    ? { payload: 'null', argument: undefined }
    : encode(call, task, input.value, input.name);
  const meta: Record<string, string> = { task: task.name, ...task.defaults.meta, ...own.meta };
  // `Object.assign` is several times faster than a spread that further properties follow.
  const job = Object.assign({}, task.defaults, own, { queue: task.queue, payload, meta }) as
    Step['job'];
  if (own.unique === null) {
    delete job.unique;
    // The task's other options for its key go with it. The caller's own are rejected below.
    if (own.uniqueFor === undefined) delete job.uniqueFor;
    if (own.uniqueUntil === undefined) delete job.uniqueUntil;
  }
  if (task.version > 1) job.meta[META_VERSION] = internalValue(task.version);
  if (task.app !== undefined && (task.handler || !task.hasChosenQueue)) {
    job.meta[META_APP] ??= appValue(task.app, task.handler !== undefined);
  }
  for (const [key, check] of [['group', groupName], ['unique', uniqueKey]] as const) {
    const declared = task[key];
    if (own[key] !== undefined || declared === undefined) continue;
    if (typeof declared === 'string') job[key] = declared;
    else if ('value' in input) job[key] = check(declared(argument), `${call}: \`${key}\``);
    else {
      throw new TypeError(
        `${call}: the task computes \`${key}\` from its argument, which is not known yet: ` +
          (key === 'group' ? 'pass `group` to pipe()' : 'submit the job separately'),
      );
    }
  }
  checkCombination(call, job);
  if (job.unique !== undefined) job.unique = storedKey(task, job.unique);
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

/** Removes the app's name, which must not take the room of the application's entries. */
function dropAppName(meta: Record<string, string>): boolean {
  return readInternal(meta, META_APP) !== undefined && Reflect.deleteProperty(meta, META_APP);
}

/** Validates a schedule and the job that it submits. */
export function newCron(
  call: string,
  name: string,
  task: Declaration,
  value: unknown,
  { schedule, tz = 'UTC', missed, ...own }: CheckedSchedule,
): Cron {
  if (!schedule) throw wrong(`${call}: \`schedule\``, schedule, "for example '30 2 * * *'");
  const { job } = newStep(call, task, { value, name: 'argument' }, own);
  if (metaExcess(job.meta)) dropAppName(job.meta);
  return { name, schedule, tz, missed, job };
}

/** Adds the ids of the request's jobs to `sent`. */
function send(backend: Backend, request: Request, sent: Set<string>): Promise<Accepted[]> {
  for (const job of request.jobs) sent.add(job.id);
  switch (request.kind) {
    case 'submit':
      return backend.submit(request.jobs);
    case 'open':
      return backend.openBatch(request.jobs[0]).then((accepted) => [accepted]);
    case 'close':
      return backend.closeBatch(request.id).then(() => []);
  }
}

/** Cancels the jobs of a submit that failed after its first request. */
async function rollBack(backend: Backend, ids: string[], error: RaftqError): Promise<RaftqError> {
  let outcome = 'the submitted jobs are cancelled, unless they had finished or were given an `id`';
  try {
    await backend.act('cancel', ids);
  } catch {
    outcome = 'some jobs were submitted and could not be cancelled: see `jobIds`';
  }
  return new RaftqError(error.code, `${error.message}; ${outcome}`, { unknown: true });
}

export class Submitter {
  readonly backend: () => Backend;
  readonly #app: Registry;
  readonly #order: SubmitOrder;
  readonly #dropped = new Set<string>();

  constructor(backend: () => Backend, app: Registry, requestMs: number) {
    this.#order = new SubmitOrder(requestMs, () => app.submitHooks.length > 0);
    this.backend = backend;
    this.#app = app;
  }

  /** Submits the steps with all steps before them, and returns one job for each of `steps`. */
  async submit(steps: Step[]): Promise<Job[]> {
    if (steps.length > 1) checkListedOnce(steps);
    const plan = new Plan();
    const ids = steps.map((step) => plan.add(step));
    const backend = this.backend();
    const jobs = [...plan.jobs.values()];
    const accepted = await this.#order.run(
      jobs,
      (send) => this.#withHooks(jobs, send),
      () => execute(backend, plan),
    );
    let graph: SubmittedGraph | undefined;
    return ids.map((planned, index) => {
      const { id, created } = accepted.get(planned) as Accepted;
      if (steps[index]?.from === undefined) return new Job(backend, id, created);
      graph ??= new SubmittedGraph(backend, plan, ids, accepted);
      return new Job(backend, id, created, undefined, graph);
    });
  }

  /** Passes the jobs of a call to `send`, inside the submit hooks. */
  submitChildren<T>(
    steps: Step[], isArray: boolean, send: (jobs: ChildJob[]) => Promise<T>,
  ): Promise<T> {
    // The cluster would add a missing index, but the other entries must leave room for it.
    const jobs = steps.map(({ job }, index): ChildJob => (
      { ...job, meta: isArray ? { index: String(index), ...job.meta } : job.meta }
    ));
    return this.#order.run(jobs, (inTurn) => this.#withHooks(jobs, inTurn), () => send(jobs));
  }

  #withHooks<T>(jobs: ChildJob[], action: () => Promise<T>): Promise<T> {
    const tasks = new Set(jobs.map((job) => job.meta.task ?? ''));
    tasks.delete(RELAY_TASK);
    const submission: Submission = { tasks: [...tasks], meta: {} };
    return around(this.#app.submitHooks, submission, () => {
      const added = metaEntries(submission.meta, 'aroundSubmit: `meta`');
      for (const job of jobs) job.meta = this.#fitted({ ...added, ...job.meta });
      return action();
    });
  }

  /** A caller's large tracing headers must not fail a submit. */
  #fitted(meta: Record<string, string>): Record<string, string> {
    if (!metaExcess(meta)) return meta;
    const whole = { ...meta };
    dropAppName(meta);
    for (let excess; (excess = metaExcess(meta));) {
      const key = OPTIONAL_META.find((each) => each in meta);
      if (key === undefined) throw new TypeError(`submit: \`meta\` ${excess}`);
      for (const each of [meta, whole]) Reflect.deleteProperty(each, key);
      if (this.#dropped.has(key)) continue;
      this.#dropped.add(key);
      this.#app.monitor.warn(`omitting ${key} from jobs whose metadata would be too large`);
    }
    // A dropped header may have made room for the app's name.
    return metaExcess(whole) ? meta : whole;
  }
}

/** When it compares two jobs, the cluster ignores their tasks and the members of their batches. */
async function checkSameJob(backend: Backend, { id, meta }: NewJob): Promise<void> {
  const stored = (await backend.get(id)).meta;
  const conflict = (what: string) => new RaftqError(
    'ALREADY_EXISTS', `job ${id} already exists ${what}: give each job its own \`id\``,
  );
  if (stored.task !== meta.task) throw conflict(`for another task (${stored.task ?? 'none'})`);
  if (readInternal(stored, META_MEMBERS) !== readInternal(meta, META_MEMBERS)) {
    throw conflict('with other inputs');
  }
}

/** Returns the stored batches of those jobs that exist, but not in the batch that is planned. */
async function otherBatches(backend: Backend, jobs: NewJob[]) {
  const batches = new Map<string, string | undefined>();
  await Promise.all(jobs.map(async ({ id, batch }) => {
    // The caller reports the rejection of its request instead.
    const stored = await backend.get(id).catch(() => undefined);
    if (stored && stored.batch !== batch) batches.set(id, stored.batch);
  }));
  return batches;
}

/** Replaces a request that failed because its jobs exist in other batches. Rethrows otherwise. */
async function adoptExisting(backend: Backend, plan: Plan, position: number, error: unknown) {
  const isConflict = error instanceof RaftqError && error.code === 'ALREADY_EXISTS';
  if (!isConflict || error.unknown) throw error;
  const { jobs } = plan.requests[position] as Request;
  const batches = await otherBatches(backend, jobs.filter((job) => !plan.generated.has(job.id)));
  if (batches.size === 0) throw error;
  plan.adopt(position, batches);
}

/** The cluster's advice names the options of the command line. */
function withOptionNames(message: string): string {
  const renamed = UNIQUE_UNTIL_FLAG.replacedIn(message, "`uniqueUntil: 'started'`");
  return UNIQUE_FOR_FLAG.replacedIn(renamed, '`uniqueFor`');
}

/** Adds the outcomes of one request to `accepted`, and returns the jobs that already existed. */
function recordOutcomes(plan: Plan, position: number, outcomes: Accepted[], accepted: Outcomes) {
  const repeated: NewJob[] = [];
  for (const [index, job] of (plan.requests[position] as Request).jobs.entries()) {
    const outcome = outcomes[index];
    if (!outcome) throw new RaftqError('INTERNAL', `the response lacks job ${job.id}`);
    const hasSameId = outcome.id === job.id;
    // After a lost response, the retry finds the job that this submit has created.
    const created = outcome.created || (hasSameId && plan.generated.has(job.id));
    if (hasSameId && !created) repeated.push(job);
    accepted.set(job.id, { id: outcome.id, created });
  }
  return repeated;
}

/** Sends the plan's requests. Thousands of calls can wait at once, so keep this function small. */
async function execute(backend: Backend, plan: Plan): Promise<Outcomes> {
  const accepted: Outcomes = new Map();
  const sent = new Set<string>();
  try {
    for (let position = 0; position < plan.requests.length; position++) {
      let outcomes;
      try {
        outcomes = await send(backend, plan.requests[position] as Request, sent);
      } catch (error) {
        await adoptExisting(backend, plan, position, error);
        outcomes = await send(backend, plan.requests[position] as Request, sent);
      }
      const repeated = recordOutcomes(plan, position, outcomes, accepted);
      if (repeated.length > 0) await Promise.all(repeated.map((it) => checkSameJob(backend, it)));
    }
    return accepted;
  } catch (error) {
    if (!(error instanceof RaftqError)) throw error;
    error.message = withOptionNames(error.message);
    const ours = plan.cancelOrder().filter((id) => sent.has(id) && plan.generated.has(id));
    const isPartial = accepted.size > 0 && (sent.size > 1 || ours.length > 0);
    const failure = isPartial ? await rollBack(backend, ours, error) : error;
    failure.jobIds = [...sent];
    throw failure;
  }
}
