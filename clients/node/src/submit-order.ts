// Keeps the submits of one group or unique key in the order of their calls.
//
// A backend keeps the order of the single jobs that it is given. This file covers the rest: hooks
// that wait before `next()`, and submits of several jobs, which have their own requests.

import { type NewJob, orderKeys } from './backend.js';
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

export class SubmitOrder {
  readonly #timeoutMs: number;
  /** By key: the latest submit, until it has settled. */
  readonly #latest = new Map<string, Turn>();

  constructor(timeoutMs: number) {
    this.#timeoutMs = timeoutMs;
  }

  /** Calls `withHooks` now, with a function that calls `send` once it is this submit's turn. */
  run<T>(jobs: NewJob[], withHooks: (send: Send<T>) => Promise<T>, send: Send<T>): Promise<T> {
    const keys = jobs.flatMap(orderKeys);
    if (keys.length === 0) return withHooks(send);
    const earlier = [...new Set(keys.flatMap((key) => this.#latest.get(key) ?? []))];
    const [queued, settled] = [earlier.map((it) => it.queued), earlier.map((it) => it.settled)];
    const turn = { queued: new Milestone(), settled: new Milestone() };
    for (const key of keys) this.#latest.set(key, turn);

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
        for (const key of keys) if (this.#latest.get(key) === turn) this.#latest.delete(key);
      });
    };
    // A hook can throw while its submit is still being sent.
    return withHooks(sendInTurn).finally(() => {
      if (sending) sending.then(finish, finish);
      else finish();
    });
  }
}
