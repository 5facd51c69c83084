// A worker's life cycle: registration, lease, reservations and shutdown (wire-spec.md §12).

import { writeSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import type { Assignment } from '../attempt.js';
import { type RequestOptions, Transport, isTemporary } from '../cluster/transport.js';
import { RaftqError } from '../errors.js';
import { Attempts } from './attempts.js';
import { newLeaseClock } from './lease-clock.js';
import type { Settings, ToProtocol, ToRunner } from './messages.js';
import { Reporter } from './reporter.js';

/** How often deadlines are checked. */
const TICK_MS = 50;

const HEARTBEAT_MS = 500;

/** Jobs may run this long after the last acknowledged heartbeat was sent. The leader waits 3 s. */
const LEASE_MS = 2500;

/** Short, because the node keeps the lease alive during a long poll, even for a frozen worker. */
const RESERVE_WAIT_MS = 1000;

const RETRY_MS = 200;

/** How long outstanding reports may delay a new registration, which would invalidate them. */
const FLUSH_MS = 1000;

/** How long a stopping worker tries to send its last reports, and again to deregister. */
const LEAVE_MS = 3000;

/** After a token change, the old token owns the worker's name until the leader expires it. */
const TAKEOVER_MS = 15_000;

/** An event loop that is silent for this long is blocked, and other workers get the new jobs. */
const BLOCKED_MS = 1500;

/** Further time for a blocked event loop before SIGKILL, since the host may only be overloaded. */
const KILL_MS = 5000;

const WARNING_INTERVAL_MS = 60_000;

/** One registration of the worker. */
interface Lease {
  incarnation: number | string;
  /** A time of the lease clock. */
  expires: number;
  /** The wall-clock time of the last acknowledgement. */
  renewedAt: number;
  isOver: boolean;
}

interface Acknowledgement {
  intake: string;
  withdrawn: { fence: number | string; status: string | null }[];
}

export class Protocol {
  readonly #settings: Settings;
  readonly #send: (message: ToRunner) => void;
  readonly #transport: Transport;
  readonly #reporter: Reporter;
  readonly #attempts: Attempts;
  readonly #leaseNow = newLeaseClock();
  #lease: Lease | undefined;
  #heartbeatDue = 0;
  #isHeartbeatPending = false;
  #lastPulse = performance.now();
  #lastWarning = -Infinity;
  #stuckSince: number | undefined;
  /** An operator has asked the worker to exit once it is idle. */
  #isDrained = false;
  /** The end of the grace period, once the worker is stopping. */
  #graceEnd: number | undefined;
  readonly #stopping = new AbortController();
  #error: RaftqError | undefined;

  constructor(settings: Settings, send: (message: ToRunner) => void) {
    this.#settings = settings;
    this.#send = send;
    const warn = (message: string) => this.#warn(message);
    this.#transport = new Transport(settings.connection, warn);
    this.#reporter = new Reporter(this.#transport, settings.name, warn, (it) => this.#stop(0, it));
    this.#attempts = new Attempts(settings.slots, this.#reporter, send);
  }

  receive(message: ToProtocol): void {
    switch (message.type) {
      case 'pulse':
        this.#lastPulse = performance.now();
        return;
      case 'started':
        return this.#attempts.started(message.key);
      case 'log':
        return this.#attempts.log(message.key, message.text, message.omitted);
      case 'progress':
        return this.#attempts.progress(message.key, message.percent, message.note);
      case 'finished':
        return this.#attempts.finished(message.key, message.outcome);
      case 'stop':
        return this.#stop(message.graceMs);
    }
  }

  async run(): Promise<void> {
    setInterval(() => this.#tick(), TICK_MS);
    while (!this.#stopping.signal.aborted) {
      const lease = await this.#register();
      if (!lease) break;
      this.#lease = lease;
      void this.#reserve(lease);
      await this.#until(() => lease.isOver || this.#stopping.signal.aborted);
      if (lease.isOver) await this.#until(() => this.#reporter.isIdle, FLUSH_MS);
    }
    await this.#until(() => this.#attempts.size === 0);
    await this.#leave();
    const error = this.#error && { code: this.#error.code, message: this.#error.message };
    if (error && this.#stuckSince !== undefined) await this.#killIfBlocked(error.message);
    this.#send({ type: 'stopped', error });
  }

  /** Nothing else can end a process whose event loop never turns again. */
  async #killIfBlocked(reason: string): Promise<void> {
    await this.#until(() => !this.#isBlocked(), KILL_MS);
    if (!this.#isBlocked()) return;
    writeSync(2, `raftq: killing the process, because ${reason}\n`);
    process.kill(process.pid, 'SIGKILL');
  }

  #warn(message: string): void {
    this.#send({ type: 'warn', message });
  }

  #call<T>(verb: string, body: object, options: RequestOptions): Promise<T | RaftqError> {
    const path = `workers/${this.#settings.name}:${verb}`;
    return this.#transport.request<T>('POST', path, { body, isUrgent: true, ...options }).catch(
      (error: unknown) => {
        if (error instanceof RaftqError) return error;
        throw error;
      },
    );
  }

  async #until(isDone: () => boolean, timeoutMs = Infinity): Promise<void> {
    const deadline = performance.now() + timeoutMs;
    while (!isDone() && performance.now() < deadline) await sleep(TICK_MS);
  }

  #isExpired(lease: Lease): boolean {
    return this.#leaseNow() >= lease.expires;
  }

  #isBlocked(): boolean {
    return performance.now() - this.#lastPulse > BLOCKED_MS;
  }

  /** Returns whether the leader should assign no more jobs to this worker. */
  #isDraining(): boolean {
    return this.#stopping.signal.aborted || this.#stuckSince !== undefined || this.#isBlocked();
  }

  #stop(graceMs: number, error?: RaftqError): void {
    this.#error ??= error;
    if (this.#graceEnd === undefined && !error) {
      const message = `worker ${this.#settings.name} is stopping; ` +
        `${this.#attempts.size} running jobs have ${graceMs / 1000} s to finish`;
      this.#send({ type: 'info', message });
    }
    this.#graceEnd = Math.min(this.#graceEnd ?? Infinity, performance.now() + graceMs);
    this.#stopping.abort();
    this.#heartbeatDue = 0;
    this.#tick();
  }

  #tick(): void {
    const now = performance.now();
    const lease = this.#lease;
    if (lease && this.#isExpired(lease)) this.#lose(lease, 'no leader acknowledged a heartbeat');
    if (lease && !lease.isOver && now >= this.#heartbeatDue) void this.#heartbeat(lease);
    if (now >= (this.#graceEnd ?? Infinity)) {
      this.#attempts.abortAll('shutdown', 'the worker is shutting down');
    }
    this.#attempts.checkDeadlines();
    if (this.#graceEnd !== undefined) return;
    if (this.#isDrained && this.#attempts.size === 0) return this.#stop(0);

    const { stuck } = this.#attempts;
    const isFull = stuck.length >= (this.#isBlocked() ? 1 : this.#settings.slots);
    this.#stuckSince = isFull ? (this.#stuckSince ?? now) : undefined;
    if (now - (this.#stuckSince ?? Infinity) >= (this.#settings.stuckMs ?? Infinity)) {
      const message = `stuck handlers block the worker: ${stuck.slice(0, 10).join(', ')}`;
      this.#stop(0, new RaftqError('HANDLERS_STUCK', message));
    }
  }

  /** Retries while the cluster is unavailable. Returns nothing if the worker must stop. */
  async #register(): Promise<Lease | undefined> {
    const { name, queues, slots, tags } = this.#settings;
    const body = { queues, slots, tags, gave_up: this.#lease?.incarnation };
    let deniedSince: number | undefined;
    while (!this.#stopping.signal.aborted) {
      const sent = this.#leaseNow();
      type Registered = Pick<Lease, 'incarnation'>;
      const response = await this.#call<Registered>('register', body, { timeoutMs: LEAVE_MS });
      if (!(response instanceof RaftqError)) {
        const message = `worker ${name} is ready: ${slots} slots for ${queues.join(', ')}`;
        this.#send({ type: 'info', message });
        this.#lastWarning = -Infinity;
        this.#heartbeatDue = 0;
        // A registration counts as a heartbeat.
        const { incarnation } = response;
        return { incarnation, expires: sent + LEASE_MS, renewedAt: Date.now(), isOver: false };
      }
      const isTakeover = this.#lease && response.code === 'PERMISSION_DENIED' &&
        sent - (deniedSince ??= sent) < TAKEOVER_MS;
      if (!isTemporary(response.code) && !isTakeover) {
        const message = `cannot register worker ${name}: ${response.message}`;
        this.#stop(0, new RaftqError(response.code, message));
      } else if (sent - this.#lastWarning >= WARNING_INTERVAL_MS) {
        this.#lastWarning = sent;
        this.#warn(`cannot register worker ${name}, and will keep trying: ${response.message}`);
      }
      await sleep(RETRY_MS);
    }
    return undefined;
  }

  /** Stops all jobs, because the leader may have given them to other workers. */
  #lose(lease: Lease, reason: string): void {
    if (lease.isOver) return;
    lease.isOver = true;
    const { name } = this.#settings;
    this.#warn(`worker ${name} lost its lease, and stops ${this.#attempts.size} jobs: ${reason}`);
    this.#attempts.abortAll('lost', `the worker lost its lease: ${reason}`);
  }

  async #heartbeat(lease: Lease): Promise<void> {
    const sent = this.#leaseNow();
    this.#heartbeatDue = performance.now() + HEARTBEAT_MS;
    // A frozen node accepts requests, but never responds. The earlier heartbeat stays in flight, in
    // case the node is only slow.
    if (this.#isHeartbeatPending) this.#transport.rotate();
    this.#isHeartbeatPending = true;
    const { incarnation } = lease;
    const body = { incarnation, jobs: this.#attempts.held(), draining: this.#isDraining() };
    const response = await this.#call<Acknowledgement>('heartbeat', body, { timeoutMs: LEASE_MS });
    this.#isHeartbeatPending = false;
    if (response instanceof RaftqError) {
      this.#rejected(lease, response);
      return;
    }
    if (lease.isOver) return;
    lease.expires = Math.max(lease.expires, sent + LEASE_MS);
    lease.renewedAt = Date.now();
    this.#isDrained = response.intake === 'drain';
    for (const { fence, status } of response.withdrawn) {
      const reason = status === 'cancelled' ? 'the job was cancelled' : 'the attempt was withdrawn';
      this.#attempts.abort(String(fence), 'cancelled', reason);
    }
  }

  #rejected(lease: Lease, error: RaftqError): void {
    if (isTemporary(error.code) || lease.isOver) return;
    // Registering again would only repeat the rejection.
    if (error.code === 'INVALID_ARGUMENT') return this.#stop(0, error);
    this.#lose(lease, error.message);
    // The leader does not end a lease early, unless another process has registered the name. The
    // older process exits, or the two would keep taking each other's jobs. The pause of a virtual
    // machine may show only on the wall clock.
    const isEarly = !this.#isExpired(lease) && Date.now() < lease.renewedAt + LEASE_MS;
    if (error.code === 'FAILED_PRECONDITION' && isEarly && this.#settings.isNamed) {
      const message = `a newer worker is also named ${this.#settings.name}: use distinct names`;
      this.#stop(0, new RaftqError('ALREADY_EXISTS', message));
    }
  }

  async #reserve(lease: Lease): Promise<void> {
    const { incarnation } = lease;
    const isOver = () => lease.isOver;
    let after: Assignment['fence'] = 0;
    while (!isOver()) {
      const wait = `${RESERVE_WAIT_MS}ms`;
      const max = this.#settings.slots;
      const body: object = { incarnation, after, max, wait, draining: this.#isDraining() };
      const options = { waitMs: RESERVE_WAIT_MS, timeoutMs: LEASE_MS };
      type Reserved = { jobs: Assignment[]; intake: string };
      const response = await this.#call<Reserved>('reserve', body, options);
      // A process that was frozen or suspended must not start jobs.
      if (this.#isExpired(lease)) this.#tick();
      if (isOver()) return;
      if (response instanceof RaftqError) {
        this.#rejected(lease, response);
        await sleep(RETRY_MS);
        continue;
      }
      const { jobs, intake } = response;
      after = jobs.at(-1)?.fence ?? after;
      if (this.#stopping.signal.aborted) await this.#release(lease, jobs);
      else for (const job of jobs) this.#attempts.add(job);
      // A node responds at once to a drained worker.
      if (intake === 'drain') await sleep(RETRY_MS);
    }
  }

  /** Returns jobs that arrived during the shutdown. If this fails, leaving releases them. */
  async #release({ incarnation }: Lease, assigned: Assignment[]): Promise<void> {
    const jobs = assigned.map(({ id, fence }) => ({ id, fence }));
    if (jobs.length === 0) return;
    await this.#call('release', { incarnation, jobs }, { timeoutMs: LEASE_MS });
  }

  /** Deregisters, which requeues the remaining jobs without using up their attempts. */
  async #leave(): Promise<void> {
    const lease = this.#lease;
    if (!lease) return;
    await this.#until(() => this.#reporter.isIdle, LEAVE_MS);
    if (!this.#reporter.isIdle) this.#warn('some results were not reported; their jobs run again');
    // Heartbeats that arrive after the request would be rejected.
    lease.isOver = true;
    const body = { incarnation: lease.incarnation, leaving: true };
    const response = await this.#call('release', body, { timeoutMs: LEAVE_MS });
    if (response instanceof RaftqError && isTemporary(response.code)) {
      this.#warn(`cannot deregister worker ${this.#settings.name}: ${response.message}`);
    }
  }
}
