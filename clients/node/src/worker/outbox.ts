// Limits the rate at which an attempt sends its log and progress to the protocol thread.
//
// A port has no backpressure. Without a limit, a tight loop fills memory and delays heartbeats.

import { realNow } from '../clock.js';
import { JobLog } from '../job-log.js';
import type { ToProtocol } from './messages.js';

// The first messages of an interval are not delayed, because the handler may block the event loop.
const INTERVAL_MS = 100;
const MESSAGES_MAX = 64;

export class Outbox {
  readonly #key: string;
  readonly #send: (message: ToProtocol) => void;
  readonly #log = new JobLog();
  #progress: { percent: number; note: string } | undefined;
  #isOnlyAdvice = true;
  #intervalEnd = 0;
  #messages = 0;
  #timer: NodeJS.Timeout | undefined;

  constructor(key: string, send: (message: ToProtocol) => void) {
    this.#key = key;
    this.#send = send;
  }

  log(text: string, isAdvice = false): void {
    this.#isOnlyAdvice &&= isAdvice;
    this.#log.append(text);
    this.#schedule();
  }

  progress(percent: number, note: string): void {
    this.#progress = { percent, note };
    this.#schedule();
  }

  flush(): void {
    clearTimeout(this.#timer);
    this.#timer = undefined;
    const part = this.#log.take();
    const isOnlyAdvice = this.#isOnlyAdvice;
    if (part.text) this.#send({ type: 'log', key: this.#key, ...part, isOnlyAdvice });
    if (this.#progress) this.#send({ type: 'progress', key: this.#key, ...this.#progress });
    this.#progress = undefined;
  }

  #schedule(): void {
    const now = realNow();
    if (now >= this.#intervalEnd) {
      this.#intervalEnd = now + INTERVAL_MS;
      this.#messages = 0;
    }
    if (this.#messages++ < MESSAGES_MAX) this.flush();
    else this.#timer ??= setTimeout(() => this.flush(), INTERVAL_MS).unref();
  }
}
