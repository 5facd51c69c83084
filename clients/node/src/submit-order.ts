// Keeps the submits of one group or unique key in the order of their calls.
//
// A backend keeps the order of the single jobs that it is given. This file covers the rest: hooks
// that wait before `next()`, and submits of several jobs, which have their own requests.

import { AsyncLocalStorage } from 'node:async_hooks';

import { type ChildJob, orderKeys } from './backend.js';
import { RaftqError } from './errors.js';

/** A moment that later submits can wait for. */
class Milestone {
  isReached = false;
  #reached: Promise<void> | undefined;
  #resolve: (() => void) | undefined;

  get reached(): Promise<void> {
    return (this.#reached ??= new Promise((resolve) => (this.#resolve = resolve)));
  }

  reach(): void {
    this.isReached = true;
    this.#resolve?.();
  }
}

/** Both milestones include the earlier submits of the same keys. */
interface Turn {
  /** A single job that is sent now cannot overtake this submit. */
  queued: Milestone;
  settled: Milestone;
}

/** Returns nothing if there is no need to wait. */
function allReached(milestones: Milestone[]): Promise<unknown> | undefined {
  const open = milestones.filter((each) => !each.isReached);
  return open.length > 0 ? Promise.all(open.map((each) => each.reached)) : undefined;
}

function afterAll(milestones: Milestone[], action: () => void): void {
  const waiting = allReached(milestones);
  if (waiting) void waiting.then(action);
  else action();
}

function within(waiting: Promise<unknown>, timeoutMs: number): Promise<void> {
  return new Promise((resolve, reject) => {
    const timer = setTimeout(() => {
      const message = `the submit waited ${timeoutMs} ms behind others of its group or unique ` +
        'key, and was not sent: check the cluster and the hooks, or raise `requestTimeout`';
      reject(new RaftqError('RESOURCE_EXHAUSTED', message));
    }, timeoutMs);
    void waiting.then(() => {
      clearTimeout(timer);
      resolve();
    });
  });
}

type Send<T> = () => Promise<T>;

/** By key: the latest submit, until it has settled. */
type Latest = Map<string, Turn>;

/**
 * The hooks of one submit. Their own submits follow each other and the predecessors of that submit.
 * Any other submit may be waiting for the hooks, so waiting for it could deadlock.
 */
interface HookScope {
  order: SubmitOrder;
  /** Removed when the hooks have returned. */
  latest?: Latest;
  outer: HookScope | undefined;
}

const hookScopes = new AsyncLocalStorage<HookScope>();

/** Returns the scopes of the running hooks that enclose the caller, from the innermost. */
function openScopes(): HookScope[] {
  const scopes = [];
  for (let scope = hookScopes.getStore(); scope; scope = scope.outer) {
    if (scope.latest) scopes.push(scope);
  }
  return scopes;
}

export class SubmitOrder {
  readonly #timeoutMs: number;
  readonly #hasHooks: () => boolean;
  readonly #latest: Latest = new Map();

  constructor(timeoutMs: number, hasHooks: () => boolean) {
    this.#timeoutMs = timeoutMs;
    this.#hasHooks = hasHooks;
  }

  /** Calls `withHooks` now, with a function that calls `send` once it is this submit's turn. */
  run<T>(jobs: ChildJob[], withHooks: (send: Send<T>) => Promise<T>, send: Send<T>): Promise<T> {
    const keys = jobs.flatMap(orderKeys);
    if (keys.length === 0) return withHooks(send);
    const latest = this.#latestOfCaller();
    const before: Latest = new Map();
    for (const key of keys) {
      const previous = latest.get(key);
      if (previous) before.set(key, previous);
    }
    const earlier = [...new Set(before.values())];
    const [queued, settled] = [earlier.map((it) => it.queued), earlier.map((it) => it.settled)];
    const turn = { queued: new Milestone(), settled: new Milestone() };
    for (const key of keys) latest.set(key, turn);

    const isSingle = jobs.length === 1;
    let sending: Promise<T> | undefined;
    const sendNow = () => {
      const sent = send();
      if (isSingle) turn.queued.reach();
      return sent;
    };
    const sendInTurn = () => {
      const waiting = allReached(isSingle ? queued : settled);
      return (sending = waiting ? within(waiting, this.#timeoutMs).then(sendNow) : sendNow());
    };
    const finish = () => {
      afterAll(queued, () => turn.queued.reach());
      afterAll(settled, () => {
        turn.settled.reach();
        for (const key of keys) if (latest.get(key) === turn) latest.delete(key);
      });
    };
    // A hook can throw while its submit is still being sent.
    return this.#inScope(before, () => withHooks(sendInTurn)).finally(() => {
      if (sending) sending.then(finish, finish);
      else finish();
    });
  }

  #inScope<T>(latest: Latest, hooks: () => Promise<T>): Promise<T> {
    // Once used, an AsyncLocalStorage slows every promise of the process.
    if (!this.#hasHooks()) return hooks();
    const scope: HookScope = { order: this, latest, outer: openScopes()[0] };
    return hookScopes.run(scope, hooks).finally(() => delete scope.latest);
  }

  #latestOfCaller(): Latest {
    return openScopes().find((scope) => scope.order === this)?.latest ?? this.#latest;
  }
}
