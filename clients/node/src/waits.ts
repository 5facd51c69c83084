// Sleeps and waits for signals, which end their attempt unless they already have an outcome.

import { callable, checked } from './check.js';
import { checkName, orFinal } from './checkpoints.js';
import { type Duration, remainingMs } from './duration.js';
import { Final, Suspended, WaitTimeout, messageOf } from './errors.js';
import { fromJson } from './json.js';
import { type Schema, conform, schema } from './schema.js';
import { type Call, type StepFailures, shellWord } from './step-failures.js';
import type { Position, StepOrder } from './step-order.js';
import type { StepScope } from './step-scope.js';

export const SIGNAL_BYTES_MAX = 16 << 10;

const WAIT_OPTIONS = { timeout: remainingMs, signal: checkName, schema, parse: callable };

export interface WaitOptions<T> {
  /** Counts from the job's first call, for up to 10 years. With 0, the job does not wait. */
  timeout: Duration;
  /**
   * The name that `send()` uses. Waits with distinct names can share a signal, and each takes its
   * oldest unread value. A value that arrives between two of them is kept.
   */
  signal?: string | undefined;
  /** Checks the value. The schema may add defaults, but must not drop or change anything. */
  schema?: Schema<T> | undefined;
  /** Validates or converts the value, like a schema's `parse`. */
  parse?: ((value: unknown) => T | PromiseLike<T>) | undefined;
}

export interface WaitRequest {
  name: string;
  signal?: string | undefined;
  timeoutMs: number;
  sleep: boolean;
  /** Set if the wait is for child jobs, and not for a signal. */
  isCall?: true;
}

/** A wait, its signal, or both. A signal is `unread` until a wait has returned it. */
export interface Signal {
  name: string;
  state: 'unread' | 'open' | 'received' | 'timed_out';
  sleep: boolean;
  value?: string | undefined;
  /** Set if the wait has named its signal. */
  signal?: string | undefined;
  key?: string | undefined;
  /** The number of checkpoints at the wait's first outcome. */
  position?: Position;
  child?: string | undefined;
  /** How the child has ended, once an attempt has received that. */
  child_status?: 'completed' | 'failed' | 'cancelled' | 'purged';
  child_error?: string;
  /** The call has no children yet, because the cluster is full. */
  awaits_room?: boolean;
}

/** The requests of a call, which replace those of a plain wait. */
export interface Exchange {
  /** Starts or continues a call that has no outcome yet. No step starts meanwhile. */
  ask(earlier: Signal | undefined): Promise<Signal>;
  replay(earlier: Signal): Promise<Signal>;
}

/** Returns a wait's outcome. */
export type Wait = (request: WaitRequest, exchange?: Exchange) => Promise<Signal>;

/** What the waits need from their attempt. */
interface Owner {
  jobId: string;
  order: StepOrder;
  failures: StepFailures;
  /** Returns a wait that an earlier attempt has started. */
  earlier(name: string): Promise<Signal | undefined>;
  ask(request: WaitRequest): Promise<Signal>;
  /** A wait's first outcome has restored the job's retries. */
  progressed(): void;
  /** Running steps delay a new wait. */
  delayed(): void;
  sealed(request: WaitRequest): void;
}

type Identity = Pick<Signal & WaitRequest, 'name' | 'signal' | 'sleep' | 'isCall'> &
  Pick<Signal, 'child' | 'awaits_room'>;

function isCall(wait: Identity): boolean {
  return wait.isCall === true || wait.child !== undefined || wait.awaits_room === true;
}

/** Returns the name that `send()` needs. */
export function signalOf({ name, signal = name }: Identity): string {
  return signal;
}

export function waitLabel(wait: Identity): string {
  if (wait.awaits_room) return `waiting for room for the call ${JSON.stringify(wait.name)}`;
  if (wait.child !== undefined) return `waiting for child ${wait.child}`;
  return `${wait.sleep ? 'sleeping in' : 'waiting for'} ${JSON.stringify(signalOf(wait))}`;
}

/** Throws unless a call continues the wait that has its name. */
export function checkSameWait(first: Identity, call: Identity): void {
  const isSame = first.sleep === call.sleep && isCall(first) === isCall(call);
  if (!isSame || signalOf(first) !== signalOf(call)) throw nameReused(call.name);
}

/** Returns whether the outcome is one that a manual retry can reopen. */
export function isTimeoutOrFailedCall({ state, sleep, child_status: child }: Signal): boolean {
  return child === undefined ? state === 'timed_out' && !sleep : child !== 'completed';
}

/** A value without a position was received below level 12, and cannot be replaced. */
function correctionAdvice(id: string, received: Signal): string {
  if (received.position === undefined) {
    return "to discard the job's signals and steps, run `raftq dead retry --restart`";
  }
  const key = received.key === undefined ? '' : ` --key ${shellWord(received.key)}`;
  const send = `raftq send ${id} ${shellWord(signalOf(received))} VALUE --replace${key}`;
  return `to correct it, run \`${send}\` and \`raftq dead retry ${id}\``;
}

function nameReused(name: string): Final {
  return new Final(
    `the name ${JSON.stringify(name)} is used twice: give each wait and sleep its own name, for ` +
      "example with the loop's item in it, and pass `signal` to await one signal again",
  );
}

/** A suspension is not an error, so it must not become an unhandled rejection. */
export function quietIfSuspended<T>(call: Promise<T>): Promise<T> {
  const result: Promise<T> = call.catch((error: unknown) => {
    if (error instanceof Suspended) result.catch(() => undefined);
    throw error;
  });
  return result;
}

/** The sleeps and waits of one attempt. */
export class Waits {
  readonly #scope: StepScope;
  readonly #owner: Owner;
  readonly #used = new Set<string>();

  constructor(scope: StepScope, owner: Owner) {
    this.#scope = scope;
    this.#owner = owner;
  }

  sleep(name: string, time: unknown): Promise<void> {
    return quietIfSuspended(this.#sleep(name, time));
  }

  waitFor(name: string, options: unknown): Promise<unknown> {
    return quietIfSuspended(this.#waitFor(name, options));
  }

  async #sleep(name: string, time: unknown): Promise<void> {
    await this.outcome(() => {
      checkName(name, 'job.sleep: `name`');
      return { name, timeoutMs: remainingMs(time, 'job.sleep: `time`'), sleep: true };
    });
  }

  async #waitFor(name: string, given: unknown): Promise<unknown> {
    const options = () => checked('job.waitFor', given, WAIT_OPTIONS);
    const signal = await this.outcome(() => {
      checkName(name, 'job.waitFor: `name`');
      const timeoutMs = remainingMs(options().timeout, 'job.waitFor: `timeout`');
      return { name, signal: options().signal, timeoutMs, sleep: false };
    });
    const { schema, parse } = options();
    const what = `signal ${JSON.stringify(signalOf(signal))}`;
    if (signal.state === 'timed_out') throw new WaitTimeout(`the ${what} did not arrive in time`);
    try {
      const value = fromJson(signal.value ?? '');
      const conformed = schema ? conform(schema, value, 'value') : { value };
      if (typeof conformed === 'string') throw new TypeError(conformed);
      return parse ? await parse(conformed.value) : conformed.value;
    } catch (cause) {
      const advice = correctionAdvice(this.#owner.jobId, signal);
      throw new Final(`invalid ${what}: ${messageOf(cause)}; ${advice}`, { cause });
    }
  }

  /**
   * Returns a wait's outcome, or suspends the attempt. `around` adds work before and after the
   * wait. Any error seals the attempt.
   */
  async outcome<R extends WaitRequest>(
    validate: () => R,
    around?: (request: R, wait: Wait) => Promise<Signal>,
  ): Promise<Signal> {
    const scope = this.#scope;
    // Before the unwinding, this wait runs beside the open one, however early that has opened.
    if ((scope.rejection || scope.isUnwinding) && !scope.isInStep()) return scope.suspend('wait');
    scope.checkOpen();
    const { failures } = this.#owner;
    return scope.track('wait', async () => {
      let call: Call | undefined;
      try {
        const request = orFinal(validate);
        if (scope.isInStep()) {
          const name = JSON.stringify(request.name);
          throw new Final(`cannot wait for ${name} inside a step: wait before or after the step`);
        }
        const own = (call = failures.called(request.name, 'wait'));
        const wait: Wait = (...given) => this.#replayOrAsk(own, ...given);
        const signal = await (around ? around(request, wait) : wait(request));
        failures.follow(call.block, call.name);
        return signal;
      } catch (error) {
        throw error instanceof Suspended ? error : scope.reject(error as Error);
      } finally {
        if (call) failures.settled(call);
      }
    });
  }

  async #replayOrAsk(call: Call, ...[request, exchange]: Parameters<Wait>): Promise<Signal> {
    const [{ name }, { order, failures }] = [request, this.#owner];
    const earlier = await this.#owner.earlier(name);
    this.#scope.checkRunning();
    if (this.#used.has(name)) throw nameReused(name);
    this.#used.add(name);
    let signal: Signal;
    if (earlier?.state === 'received' || earlier?.state === 'timed_out') {
      checkSameWait(earlier, request);
      signal = exchange ? await exchange.replay(earlier) : earlier;
    } else {
      if (this.#scope.runningSteps > 0) this.#owner.delayed();
      const send = () => (exchange ? exchange.ask(earlier) : this.#owner.ask(request));
      const ask = () => this.#ask(call, request, send);
      signal = await this.#scope.beginWait(() => order.nextTurn(), ask);
    }
    if (signal.position !== undefined) await order.waited(signal.position);
    failures.noteOutcome(isTimeoutOrFailedCall(signal));
    return signal;
  }

  /** Returns the outcome of a new wait, or else seals the attempt and throws its suspension. */
  async #ask(call: Call, request: WaitRequest, send: () => Promise<Signal>): Promise<Signal> {
    const scope = this.#scope;
    let signal: Signal;
    try {
      if (scope.rejection) throw scope.rejection;
      if (scope.suspension) {
        throw new Final(
          `cannot wait for ${JSON.stringify(request.name)} while ${scope.suspension.message}: ` +
            'wait for one at a time, since an early signal is kept',
        );
      }
      await this.#owner.failures.goOnToWait(call);
      signal = await send();
      if (signal.state !== 'open') {
        this.#owner.progressed();
        return signal;
      }
    } catch (error) {
      // The steps that were called meanwhile must find the attempt sealed.
      throw error instanceof Suspended ? error : scope.reject(error as Error);
    }
    const suspension = new Suspended(`the job is ${waitLabel(request.isCall ? signal : request)}`);
    scope.seal(suspension);
    this.#owner.sealed(request);
    throw suspension;
  }
}
