// Sends an attempt's progress: only the newest value, and at a limited rate.

/** Minimum time between two requests while the attempt runs. */
const INTERVAL_MS = 250;

/** Progress is not worth delaying the attempt's outcome for longer. */
const FINISH_MS = 2000;

export interface Progress {
  percent: number;
  note: string;
}

function waitBriefly(sending: Promise<void>): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, FINISH_MS);
    void sending.then(() => {
      clearTimeout(timer);
      resolve();
    });
  });
}

export class ProgressSender {
  /** Never rejects. Returns false if the value should be sent again. */
  readonly #request: (value: Progress) => Promise<boolean>;
  #unsent: Progress | undefined;
  #last: Progress | undefined;
  #inFlight: Promise<void> | undefined;
  #pause: NodeJS.Timeout | undefined;
  #isStopped = false;

  constructor(request: (value: Progress) => Promise<boolean>) {
    this.#request = request;
  }

  /** The last value, unless it is known to have arrived. */
  get unconfirmed(): Progress | undefined {
    return this.#inFlight ? this.#last : this.#unsent;
  }

  set(value: Progress): void {
    this.#unsent = this.#last = value;
    if (!this.#inFlight && !this.#pause) this.#sendNext();
  }

  stop(): void {
    this.#isStopped = true;
    clearTimeout(this.#pause);
  }

  /** Returns a promise if a value before the last is in flight, which a report could overtake. */
  finishEarlier(): Promise<void> | undefined {
    return this.#unsent && this.#inFlight && waitBriefly(this.#inFlight);
  }

  #sendNext(): void {
    const value = this.#unsent;
    this.#unsent = this.#pause = undefined;
    if (!value) return;
    this.#inFlight = this.#request(value).then((isDone) => {
      this.#inFlight = undefined;
      if (!isDone) this.#unsent ??= value;
      if (!this.#isStopped) this.#pause = setTimeout(() => this.#sendNext(), INTERVAL_MS);
    });
  }
}
