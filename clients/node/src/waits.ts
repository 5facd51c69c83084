// Sleeps and waits for signals, which end their attempt unless they already have an outcome.

import { callable, checked } from './check.js';
import { checkName, orFinal } from './checkpoints.js';
import { type Duration, remainingMs } from './duration.js';
import { Final, Suspended, WaitTimeout, messageOf } from './errors.js';
import { fromJson } from './json.js';
import { type Schema, conform, schema } from './schema.js';
import type { StepScope } from './step-scope.js';

export const SIGNAL_BYTES_MAX = 16 << 10;

const WAIT_OPTIONS = { timeout: remainingMs, schema, parse: callable };

export interface WaitOptions<T> {
  /** Counts from the job's first call, for up to 10 years. With 0, the job does not wait. */
  timeout: Duration;
  /** Checks the value. The schema may add defaults, but must not drop or change anything. */
  schema?: Schema<T> | undefined;
  /** Validates or converts the value, like a schema's `parse`. */
  parse?: ((value: unknown) => T | PromiseLike<T>) | undefined;
}

export interface WaitRequest {
  name: string;
  timeoutMs: number;
  sleep: boolean;
}

/** A wait, its signal, or both. A signal is `unread` until a wait has returned it. */
export interface Signal {
  name: string;
  state: 'unread' | 'open' | 'received' | 'timed_out';
  sleep: boolean;
  value?: string | undefined;
}

/** What the waits need from their attempt. */
interface Owner {
  /** Returns the state of a name at the start of the attempt. */
  earlier(name: string): Promise<Signal | undefined>;
  ask(request: WaitRequest): Promise<Signal>;
  /** A wait's first outcome has restored the job's retries. */
  progressed(): void;
  sealed(name: string): void;
}

export function waitLabel({ name, sleep }: Pick<Signal, 'name' | 'sleep'>): string {
  return `${sleep ? 'sleeping in' : 'waiting for'} ${JSON.stringify(name)}`;
}

export function nameReused(name: string): Final {
  return new Final(
    `the name ${JSON.stringify(name)} is used twice: give each wait and sleep its own name, for ` +
      "example with the loop's item in it",
  );
}

/** A suspension is not an error, so it must not become an unhandled rejection. */
function quietIfSuspended<T>(call: Promise<T>): Promise<T> {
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
  /** Requests take turns, so that each knows whether an earlier one has sealed the attempt. */
  #previous: Promise<unknown> = Promise.resolve();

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
    await this.#outcome(() => {
      checkName(name, 'job.sleep: `name`');
      return { name, timeoutMs: remainingMs(time, 'job.sleep: `time`'), sleep: true };
    });
  }

  async #waitFor(name: string, given: unknown): Promise<unknown> {
    const options = () => checked('job.waitFor', given, WAIT_OPTIONS);
    const signal = await this.#outcome(() => {
      checkName(name, 'job.waitFor: `name`');
      const timeoutMs = remainingMs(options().timeout, 'job.waitFor: `timeout`');
      return { name, timeoutMs, sleep: false };
    });
    const { schema, parse } = options();
    const what = `signal ${JSON.stringify(name)}`;
    if (signal.state === 'timed_out') throw new WaitTimeout(`the ${what} did not arrive in time`);
    try {
      const value = fromJson(signal.value ?? '');
      const conformed = schema ? conform(schema, value, 'value') : { value };
      if (typeof conformed === 'string') throw new TypeError(conformed);
      return parse ? await parse(conformed.value) : conformed.value;
    } catch (cause) {
      const advice = "to discard the job's signals and steps, run `raftq dead retry --restart`";
      throw new Final(`invalid ${what}: ${messageOf(cause)}; ${advice}`, { cause });
    }
  }

  async #outcome(validate: () => WaitRequest): Promise<Signal> {
    const scope = this.#scope;
    // Before the unwinding, this wait runs beside the open one, however early that has opened.
    if ((scope.rejection || scope.isUnwinding) && !scope.isInStep()) return scope.suspend();
    scope.checkOpen();
    const signal = await scope.trackWait(async () => {
      try {
        const request = orFinal(validate);
        if (!scope.isInStep()) return await this.#replayOrAsk(request);
        const name = JSON.stringify(request.name);
        throw new Final(`cannot wait for ${name} inside a step: wait before or after the step`);
      } catch (error) {
        scope.rejectWait(error as Error);
        throw error;
      }
    });
    return signal.state === 'open' ? scope.suspend() : signal;
  }

  async #replayOrAsk(request: WaitRequest): Promise<Signal> {
    const { name, sleep } = request;
    const earlier = await this.#owner.earlier(name);
    this.#scope.checkRunning();
    if (this.#used.has(name)) throw nameReused(name);
    this.#used.add(name);
    if (earlier?.state === 'received' || earlier?.state === 'timed_out') {
      if (earlier.sleep !== sleep) throw nameReused(name);
      return earlier;
    }
    const asking = this.#previous.then(() => this.#ask(request));
    this.#previous = asking.catch((error: unknown) => this.#scope.rejectWait(error as Error));
    return asking;
  }

  async #ask(request: WaitRequest): Promise<Signal> {
    const { rejection, suspension } = this.#scope;
    if (rejection) throw rejection;
    if (suspension) {
      throw new Final(
        `cannot wait for ${JSON.stringify(request.name)} while ${suspension.message}: wait for ` +
          'one at a time, since an early signal is kept',
      );
    }
    this.#scope.checkRunning();
    const signal = await this.#owner.ask(request);
    if (signal.state === 'open') {
      this.#scope.seal(new Suspended(`the job is ${waitLabel(request)}`));
      this.#owner.sealed(request.name);
    } else {
      this.#owner.progressed();
    }
    return signal;
  }
}
