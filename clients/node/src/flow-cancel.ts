// Cancels the jobs of a submitted flow, except those that another live flow needs.

import type { Accepted, Backend, JobFilter } from './backend.js';
import { RaftqError } from './errors.js';
import type { Plan } from './plan.js';
import type { Workflow } from './workflow.js';

interface Node {
  inputs: string[];
  /** The callback of the job's batch, which may belong to another flow. */
  batch: string | undefined;
  hasChosenId: boolean;
  isCreated: boolean;
}

/** Returns searches that find a workflow's waiting jobs. The cluster cannot list dependents. */
async function searchesFor(backend: Backend, workflow: Workflow): Promise<JobFilter[]> {
  const isComplete = workflow.omittedStages === 0;
  const stages = workflow.stages.filter((it) => !isComplete || (it.depth && it.counts.pending));
  const examples = new Map(stages.map(({ name, job }) => [name, job]));
  const searches = new Map<string, JobFilter>();
  for (const id of examples.values()) {
    const { queue, task } = (await backend.get(id)).info;
    const search = { queue, task: (isComplete ? task : null) ?? undefined };
    searches.set(JSON.stringify(search), { ...search, status: 'pending' });
  }
  return [...searches.values()];
}

/** The jobs of one submit, without their arguments. The handles of its flows share it. */
export class SubmittedGraph {
  readonly #backend: Backend;
  /** Each job precedes its inputs. */
  readonly #nodes = new Map<string, Node>();
  /** The jobs for which the submit has returned handles. */
  readonly #lastJobs: Set<string>;

  constructor(backend: Backend, plan: Plan, lastJobs: string[], accepted: Map<string, Accepted>) {
    this.#backend = backend;
    this.#lastJobs = new Set(lastJobs);
    for (const id of plan.cancelOrder()) {
      const { after = [], batch } = plan.jobs.get(id) ?? {};
      const isCreated = accepted.get(id)?.created ?? false;
      const hasChosenId = !plan.generated.has(id);
      this.#nodes.set(id, { inputs: [...after], batch, hasChosenId, isCreated });
      if (batch !== undefined) this.#nodes.get(batch)?.inputs.push(id);
    }
  }

  async cancel(last: string): Promise<void> {
    const flow = this.#withInputs([last]);
    const siblings = this.#withInputs([...this.#lastJobs].filter((id) => id !== last));
    const mayBeShared = (id: string) =>
      id !== last && (siblings.has(id) || this.#nodes.get(id)?.hasChosenId);
    const shared = this.#withInputs([...flow].filter(mayBeShared));
    // These go first, so that of two flows that are cancelled together, one finds no other.
    await this.#cancel((id) => flow.has(id) && !shared.has(id));
    if (shared.size === 0) return;
    const needed = this.#withInputs(await this.#neededByOthers(last, flow, shared));
    await this.#cancel((id) => shared.has(id) && !needed.has(id));
  }

  async #cancel(isChosen: (id: string) => boolean): Promise<void> {
    await this.#backend.act('cancel', [...this.#nodes.keys()].filter(isChosen));
  }

  #withInputs(ids: Iterable<string>): Set<string> {
    const found = new Set(ids);
    // The loop also visits the jobs that it adds.
    for (const id of found) for (const input of this.#nodes.get(id)?.inputs ?? []) found.add(input);
    return found;
  }

  /** Returns those of `shared` that a job or a handle outside of `flow` waits for. */
  async #neededByOthers(last: string, flow: Set<string>, shared: Set<string>): Promise<string[]> {
    const waiting = new Set<string>();
    const read = new Set<string>();
    let isOnlyFlow: boolean;
    try {
      const workflow = await this.#backend.workflow(last);
      if (workflow.isTooLarge) return [...shared];
      isOnlyFlow = Object.values(workflow.counts).reduce((sum, n) => sum + n) <= flow.size;
      for (const search of await searchesFor(this.#backend, workflow)) {
        for await (const { info, after } of this.#backend.list(search)) {
          if (flow.has(info.id)) continue;
          waiting.add(info.id);
          for (const id of after) if (shared.has(id)) read.add(id);
        }
      }
    } catch (error) {
      // A token for fewer queues or a purge hides the other flows.
      const codes = ['PERMISSION_DENIED', 'NOT_FOUND'];
      if (error instanceof RaftqError && codes.includes(error.code)) return [...shared];
      throw error;
    }
    // Without another flow, a job that was there before this one was submitted by itself.
    const sparesOlder = isOnlyFlow && this.#nodes.get(last)?.isCreated === true;
    return [...shared].filter((id) => {
      const { batch = '', isCreated } = this.#nodes.get(id) as Node;
      return read.has(id) || waiting.has(batch) || this.#lastJobs.has(id) ||
        (sparesOlder && !isCreated);
    });
  }
}
