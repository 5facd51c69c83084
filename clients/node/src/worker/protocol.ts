// A worker's life cycle: registration, heartbeats, reservations and shutdown (wire-spec.md §12).

import { writeSync } from 'node:fs';
import { setTimeout as sleep } from 'node:timers/promises';

import type { Assignment } from '../attempt.js';
import {
  ObsoleteIncarnation, type RequestOptions, Transport, isDenial, isTemporary,
} from '../cluster/transport.js';
import { RaftqError } from '../errors.js';
import type { WorkerState } from '../options.js';
import { WORKER_STOPPED } from '../phrases.js';
import { Attempts } from './attempts.js';
import { checkDeclarations } from './declarations.js';
import { newLeaseClock } from './lease-clock.js';
import { GIVE_UP_MS } from './lease.js';
import { LiveLogs } from './live-logs.js';
import { SHUTDOWN_MESSAGE, type Settings, type ToProtocol, type ToRunner } from './messages.js';
import { HOLD_MS, Pace } from './pace.js';
import { type Registered, Registrar, type Withdrawn, checkLevel } from './registrar.js';
import { type Refill, Reporter } from './reporter.js';

/** How often deadlines are checked. */
const TICK_MS = 50;

const HEARTBEAT_MS = 500;

/** After this silence, two heartbeats are unanswered, and the next uses a new connection. */
const RECONNECT_MS = 2.5 * HEARTBEAT_MS;

/** Short, because the node sends heartbeats during a long poll, even for a frozen worker. */
const RESERVE_WAIT_MS = 1000;

/** How long the response to a report waits for new jobs. A follower learns of them later. */
const REFILL_WAIT_MS = 20;

const RETRY_MS = 200;

/** The level from which a worker can ask for jobs beyond its slots. */
const LEVEL_AHEAD = 14;

/** Maximum number of jobs in one response. */
const RESERVE_JOBS_MAX = 256;

/** How long outstanding reports may delay a new registration, which may invalidate them. */
const FLUSH_MS = 1000;

/** How long the first registration waits for the lookups of all nodes. */
const RESOLVE_MS = 1000;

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
interface Session {
  incarnation: number | string;
  /** The highest fence that this incarnation has received. */
  after: Assignment['fence'];
  /** The slots have been full since the last response without jobs, so more are likely waiting. */
  isBusy: boolean;
  /** When the worker last asked for jobs ahead, unless it has since received all of them. */
  askedAt: number;
  isOver: boolean;
}

interface Acknowledgement {
  intake: string;
  withdrawn: Withdrawn[];
  leases?: { fence: number | string; lease_ms: number }[];
}

interface Reserved {
  jobs: Assignment[];
  intake: string;
}

export class Protocol {
  readonly #settings: Settings;
  readonly #send: (message: ToRunner) => void;
  readonly #transport: Transport;
  readonly #reporter: Reporter;
  readonly #attempts: Attempts;
  readonly #pace = new Pace();
  readonly #leaseNow = newLeaseClock();
  readonly #registrar: Registrar;
  #areDeclarationsChecked = false;
  /** The cluster's level before the first registration. */
  #level = 0;
  #session: Session | undefined;
  /** When the last acknowledged heartbeat or registration was sent, on the lease clock. */
  #renewed = -Infinity;
  #heartbeatDue = 0;
  #isHeartbeatPending = false;
  #wasSilent = false;
  #lastPulse = performance.now();
  #lastWarning = -Infinity;
  #stuckSince: number | undefined;
  /** An operator has asked the worker to exit once it is idle. */
  #isDrained = false;
  /** The end of the grace period, once the worker is stopping. */
  #graceEnd: number | undefined;
  /** The process exits after an error that any running job may have caused. */
  #hasSuspects = false;
  #isLeaving = false;
  #error: RaftqError | undefined;
  #state: WorkerState = 'connecting';
  /** Lets the paused `#reserve` check for a free slot again. */
  #wake: () => void = () => undefined;

  constructor(settings: Settings, send: (message: ToRunner) => void) {
    this.#settings = settings;
    this.#send = send;
    const warn = (message: string) => this.#warn(message);
    this.#transport = new Transport(settings.connection, warn);
    this.#reporter = new Reporter(this.#transport, settings.name, {
      warn,
      fail: (error) => this.#stop(0, error),
      refill: () => this.#refill(),
      hasSpare: () => this.#attempts.hasSpare,
      acknowledged: () => this.#wake(),
    });
    this.#attempts = new Attempts(settings, this.#reporter, this.#pace, {
      send,
      silenceMs: () => this.#silenceMs(),
      giveBack: (job, reason) => this.#giveBack([job], reason),
    });
    const register = (body: object) =>
      this.#call<Registered>('register', body, { timeoutMs: LEAVE_MS });
    this.#registrar = new Registrar(settings, register, this.#leaseNow);
  }

  get #isStopping(): boolean {
    return this.#graceEnd !== undefined;
  }

  receive(message: ToProtocol): void {
    switch (message.type) {
      case 'pulse':
        this.#lastPulse = performance.now();
        this.#attempts.reportReturned();
        return this.#attempts.fill();
      case 'started':
        return this.#attempts.started(message.key);
      case 'log':
        return this.#attempts.log(message.key, message.text, message.omitted, message.isOnlyAdvice);
      case 'progress':
        return this.#attempts.progress(message.key, message.percent, message.note);
      case 'revised':
        return this.#attempts.revised(message.key, message.budget);
      case 'steps':
        return this.#attempts.noteSteps(message.key, message.isRunning);
      case 'finished': {
        const { key, outcome, stands, tookMs } = message;
        return this.#attempts.finished(key, outcome, stands, tookMs);
      }
      case 'interrupted':
        return this.#attempts.abort(message.key, 'shutdown', SHUTDOWN_MESSAGE);
      case 'uncaught':
        return this.#attempts.uncaught(message.key, message.message);
      case 'stop':
        this.#hasSuspects ||= message.hasSuspects ?? false;
        return this.#stop(message.graceMs);
      case 'hurry':
        this.#stop(0);
        return this.#attempts.abortAll('shutdown', SHUTDOWN_MESSAGE);
    }
  }

  async run(): Promise<void> {
    setInterval(() => this.#tick(), TICK_MS);
    await Promise.race([this.#transport.resolved, sleep(RESOLVE_MS)]);
    const registering = this.#stayRegistered();
    await this.#until(() => this.#isStopping && this.#attempts.size === 0);
    await this.#finishReports();
    this.#isLeaving = true;
    await registering;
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

  #silenceMs(): number {
    return this.#leaseNow() - this.#renewed;
  }

  #hasLeasedAttempt(): boolean {
    return this.#attempts.leased > 0 || this.#reporter.hasLeasedAttempt;
  }

  #isBlocked(): boolean {
    return performance.now() - this.#lastPulse > BLOCKED_MS;
  }

  /** Returns whether the leader should assign no more jobs to this worker. */
  #isDraining(): boolean {
    return this.#isStopping || this.#stuckSince !== undefined || this.#isBlocked();
  }

  #stop(graceMs: number, error?: RaftqError): void {
    this.#error ??= error;
    if (!this.#isStopping && !error) {
      const message = `worker ${this.#settings.name} is stopping; ` +
        `${this.#attempts.size} running jobs have ${graceMs / 1000} s to finish`;
      this.#send({ type: 'info', message });
    }
    this.#graceEnd = Math.min(this.#graceEnd ?? Infinity, performance.now() + graceMs);
    this.#heartbeatDue = 0;
    this.#tick();
  }

  #tick(): void {
    const now = performance.now();
    this.#checkLeases();
    this.#announceState();
    this.#wake();
    const session = this.#session;
    if (session && !session.isOver && now >= this.#heartbeatDue) void this.#heartbeat(session);
    if (now >= (this.#graceEnd ?? Infinity)) {
      // A release costs nothing, so the job that caused the error would keep crashing workers.
      if (this.#hasSuspects) this.#attempts.abandon();
      if (this.#hasSuspects || this.#error) this.#attempts.abortAll('shutdown', SHUTDOWN_MESSAGE);
      else this.#attempts.abortOverdue();
    }
    this.#attempts.checkDeadlines();
    if (this.#isStopping) return;
    if (this.#isDrained && this.#attempts.size === 0 && this.#reporter.isIdle) return this.#stop(0);

    const { stuck, stalledSince } = this.#attempts;
    const isFull = stuck.length >= (this.#isBlocked() ? 1 : this.#settings.slots);
    this.#stuckSince = isFull ? (this.#stuckSince ?? now) : undefined;
    const since = Math.min(this.#stuckSince ?? Infinity, stalledSince);
    if (now - since >= (this.#settings.stuckMs ?? Infinity)) {
      const message = `stuck handlers block the worker: ${stuck.slice(0, 10).join(', ')}`;
      this.#stop(0, new RaftqError('HANDLERS_STUCK', message));
    }
  }

  #announceState(): void {
    let state: WorkerState = this.#stuckSince === undefined ? 'ready' : 'stuck';
    if (!this.#session || this.#session.isOver) state = 'connecting';
    if (this.#isStopping) state = 'stopping';
    if (state !== this.#state) this.#send({ type: 'state', state: (this.#state = state) });
  }

  /** Must precede every renewal, because an expired attempt stays lost even if contact returns. */
  #checkLeases(): void {
    const silenceMs = this.#silenceMs();
    if (!this.#session || silenceMs < GIVE_UP_MS) return;
    this.#giveUp(this.#session, 'no leader acknowledged a heartbeat');
    this.#attempts.checkLeases(silenceMs);
  }

  #renew(sent: number): void {
    this.#renewed = Math.max(this.#renewed, sent);
  }

  /** A stopping worker registers again only to keep its leased attempts. */
  #needsSession(): boolean {
    if (this.#isLeaving || this.#error) return false;
    return !this.#isStopping || this.#hasLeasedAttempt();
  }

  async #stayRegistered(): Promise<void> {
    while (this.#needsSession()) {
      const registered = await this.#register();
      if (!registered) return;
      if (!this.#session) this.#serveLogs();
      const session = this.#begin(registered);
      void this.#reserve(session);
      await this.#until(() => session.isOver || this.#isLeaving);
      if (!this.#hasLeasedAttempt() && !this.#isLeaving) {
        await this.#until(() => this.#reporter.isIdle, FLUSH_MS);
      }
    }
  }

  /** Must follow the first registration, because the leader rejects an unknown worker. */
  #serveLogs(): void {
    void new LiveLogs(this.#settings, (key) => this.#attempts.find(key)).serve();
  }

  /** Returns why the worker must not make its first registration yet. */
  async #checkCluster(): Promise<RaftqError | undefined> {
    const level = await checkLevel(this.#transport, LEAVE_MS);
    if (level instanceof RaftqError) return level;
    this.#level = level;
    if (this.#areDeclarationsChecked) return undefined;
    const changed = await checkDeclarations(this.#transport, this.#settings, LEAVE_MS);
    if (changed instanceof RaftqError) return changed;
    this.#areDeclarationsChecked = true;
    if (changed.length > 0) this.#send({ type: 'changed', changed });
    return undefined;
  }

  /** Retries while the cluster is unavailable. Returns nothing if the worker must stop. */
  async #register(): Promise<Registered | undefined> {
    const { name } = this.#settings;
    let deniedSince: number | undefined;
    while (this.#needsSession()) {
      const obstacle = this.#session ? undefined : await this.#checkCluster();
      const response = obstacle ?? (await this.#registrar.register(() => this.#attempts.kept()));
      if (!(response instanceof RaftqError)) return response;
      if (response instanceof ObsoleteIncarnation) {
        if (this.#registrar.isDisplacedBy(response)) this.#yieldName();
        await sleep(RETRY_MS);
        continue;
      }
      const now = performance.now();
      const { code } = response;
      deniedSince = isDenial(code) ? (deniedSince ?? now) : undefined;
      // A leased attempt is worth waiting for a token file that is replaced after the revocation.
      const mayChange = code === 'PERMISSION_DENIED' ? this.#session : this.#hasLeasedAttempt();
      const isTakeover = mayChange && now - (deniedSince ?? -Infinity) < TAKEOVER_MS;
      if (!isTemporary(code) && !isTakeover) {
        this.#stop(0, new RaftqError(code, `cannot register worker ${name}: ${response.message}`));
      } else if (now - this.#lastWarning >= WARNING_INTERVAL_MS) {
        this.#lastWarning = now;
        this.#warn(`cannot register worker ${name}, and will keep trying: ${response.message}`);
      }
      await sleep(RETRY_MS);
    }
    return undefined;
  }

  /** Starts a new incarnation, and stops the attempts that it has not adopted. */
  #begin({ incarnation, withdrawn = [], sent }: Registered): Session {
    this.#checkLeases();
    this.#withdraw(withdrawn, 'lost');
    // A registration counts as a heartbeat.
    this.#renew(sent);
    this.#lastWarning = -Infinity;
    this.#heartbeatDue = 0;
    const { name, queues, slots } = this.#settings;
    const message = `worker ${name} is ready: ${slots} slots for ${queues.join(', ')}`;
    this.#send({ type: 'info', message });
    this.#session = { incarnation, after: 0, isBusy: false, askedAt: Infinity, isOver: false };
    return this.#session;
  }

  /** `why` applies to the attempts whose jobs were not cancelled. */
  #withdraw(withdrawn: Withdrawn[], why: 'lost' | 'cancelled'): void {
    for (const { fence, status } of withdrawn) {
      const key = String(fence);
      if (status === 'cancelled') this.#attempts.abort(key, 'cancelled', 'the job was cancelled');
      else this.#attempts.abort(key, why, 'the attempt was withdrawn');
    }
  }

  /** Stops the ordinary attempts, because the leader may have given them to other workers. */
  #giveUp(session: Session, reason: string): void {
    if (session.isOver) return;
    session.isOver = true;
    const { size, leased } = this.#attempts;
    this.#warn(
      `worker ${this.#settings.name} lost contact, stops ${size - leased} jobs and keeps ` +
        `${leased} with longer leases: ${reason}`,
    );
    this.#attempts.abortUnleased(`the worker lost its lease: ${reason}`);
  }

  async #heartbeat(session: Session): Promise<void> {
    const sent = this.#leaseNow();
    this.#heartbeatDue = performance.now() + HEARTBEAT_MS;
    // A frozen node accepts requests, but never responds. The earlier heartbeat stays in flight, in
    // case the node is only slow.
    if (this.#isHeartbeatPending) this.#transport.rotate();
    // A NAT router that restarts forgets every connection.
    const isSilent = this.#silenceMs() >= RECONNECT_MS;
    if (isSilent && !this.#wasSilent) this.#transport.closeIdle();
    this.#wasSilent = isSilent;
    this.#isHeartbeatPending = true;
    const { incarnation } = session;
    const body = { incarnation, jobs: this.#attempts.held(), draining: this.#isDraining() };
    const options = { timeoutMs: GIVE_UP_MS };
    const response = await this.#call<Acknowledgement>('heartbeat', body, options);
    this.#isHeartbeatPending = false;
    if (response instanceof RaftqError) {
      this.#rejected(session, response);
      return;
    }
    this.#checkLeases();
    if (session.isOver) return;
    this.#renew(sent);
    this.#isDrained = response.intake === 'drain';
    for (const lease of response.leases ?? []) {
      this.#attempts.extendLease(String(lease.fence), lease.lease_ms);
    }
    this.#withdraw(response.withdrawn, 'cancelled');
  }

  #rejected(session: Session, error: RaftqError): void {
    if (isTemporary(error.code) || session.isOver) return;
    // Registering again would only repeat the rejection.
    if (error.code === 'INVALID_ARGUMENT') return this.#stop(0, error);
    this.#giveUp(session, error.message);
    const isObsolete = error instanceof ObsoleteIncarnation;
    if (isObsolete && this.#registrar.isDisplacedBy(error)) this.#yieldName();
  }

  /** The older process exits, or the two would keep taking each other's jobs. */
  #yieldName(): void {
    const message = `a newer worker is also named ${this.#settings.name}: use distinct names`;
    this.#stop(0, new RaftqError('ALREADY_EXISTS', message));
  }

  /** Returns whether the leader can assign a job only after another report. */
  #isFull(): boolean {
    return this.#attempts.size + this.#reporter.size >= this.#settings.slots;
  }

  #refill(): Refill | undefined {
    const session = this.#session;
    if (!session?.isBusy || session.isOver || this.#isDraining()) return undefined;
    const { incarnation, after } = session;
    const ahead = this.#level >= LEVEL_AHEAD ? this.#pace.wanted() : 0;
    const sentAt = performance.now();
    if (ahead > 0) session.askedAt = sentAt;
    const wait = `${REFILL_WAIT_MS}ms`;
    return {
      request: { incarnation, after, max: RESERVE_JOBS_MAX, wait, ahead: ahead || undefined },
      receive: (jobs) => {
        const now = performance.now();
        if (ahead > 0) session.askedAt = now;
        // An empty response has waited for jobs.
        if (jobs.length > 0) this.#pace.responded(now - sentAt);
        this.#accept(session, jobs);
      },
    };
  }

  /** Concurrent responses can repeat jobs, but each lists its jobs in order and without gaps. */
  #accept(session: Session, assigned: Assignment[]): void {
    this.#checkLeases();
    const after = BigInt(session.after);
    const jobs = assigned.filter(({ fence }) => BigInt(fence) > after);
    session.after = jobs.at(-1)?.fence ?? session.after;
    if (session.isOver) return this.#giveBack(jobs, 'its worker lost contact');
    if (this.#isStopping) this.#giveBack(jobs, WORKER_STOPPED.text);
    else for (const job of jobs) this.#attempts.add(job);
    session.isBusy = assigned.length > 0 && (session.isBusy || this.#isFull());
    this.#attempts.fill();
  }

  /**
   * Asks for jobs while a slot is free. A full worker gets its next jobs with its reports. If those
   * stop, it looks for jobs that were assigned ahead too late for the last response.
   */
  async #reserve(session: Session): Promise<void> {
    const { incarnation } = session;
    while (!session.isOver) {
      const { askedAt } = session;
      const isAskOver = performance.now() - askedAt >= HOLD_MS;
      if (this.#isFull() && !isAskOver) {
        await new Promise<void>((resolve) => (this.#wake = resolve));
        continue;
      }
      const wait = `${RESERVE_WAIT_MS}ms`;
      const max = RESERVE_JOBS_MAX;
      const body = { incarnation, after: session.after, max, wait, draining: this.#isDraining() };
      const options =
        { waitMs: RESERVE_WAIT_MS, timeoutMs: GIVE_UP_MS, isLarge: true, isFrequent: true };
      const response = await this.#call<Reserved>('reserve', body, options);
      this.#checkLeases();
      if (response instanceof RaftqError) {
        this.#rejected(session, response);
        await sleep(RETRY_MS);
        continue;
      }
      if (isAskOver && response.jobs.length === 0 && session.askedAt === askedAt) {
        session.askedAt = Infinity;
      }
      this.#accept(session, response.jobs);
      // A node responds at once to a drained worker.
      if (response.intake === 'drain') await sleep(RETRY_MS);
    }
  }

  /** Requeues jobs that have not started. A plain release would fail an at-most-once job. */
  #giveBack(jobs: Assignment[], error: string): void {
    for (const job of jobs) this.#reporter.report(job, { error, unstarted: true });
  }

  /** The report of a leased attempt may also use the rest of the grace period. */
  async #finishReports(): Promise<void> {
    const isGraceOver = () => performance.now() >= (this.#graceEnd ?? 0);
    await this.#until(() => !this.#reporter.hasLeasedAttempt || isGraceOver());
    await this.#until(() => this.#reporter.isIdle, LEAVE_MS);
    if (!this.#reporter.isIdle) this.#warn('some results were not reported, and are lost');
  }

  /** Returns the jobs that the worker was assigned, but has not received. */
  async #returnUnreceived({ incarnation, after }: Session): Promise<void> {
    // Without `after`, the node first catches up with the leader.
    const body = { incarnation, max: RESERVE_JOBS_MAX, draining: true };
    const response = await this.#call<Reserved>('reserve', body, { timeoutMs: GIVE_UP_MS });
    if (response instanceof RaftqError) return;
    const unreceived = response.jobs.filter(({ fence }) => BigInt(fence) > BigInt(after));
    this.#giveBack(unreceived, WORKER_STOPPED.text);
    await this.#until(() => this.#reporter.isIdle, LEAVE_MS);
  }

  /** Deregisters, which requeues the remaining jobs without using up their attempts. */
  async #leave(): Promise<void> {
    const session = this.#session;
    if (!session) return;
    if (!session.isOver) await this.#returnUnreceived(session);
    // Heartbeats that arrive after the request would be rejected.
    session.isOver = true;
    if (this.#attempts.isAbandoned) return;
    const body = { incarnation: session.incarnation, leaving: true };
    const response = await this.#call('release', body, { timeoutMs: LEAVE_MS });
    if (response instanceof RaftqError && isTemporary(response.code)) {
      this.#warn(`cannot deregister worker ${this.#settings.name}: ${response.message}`);
    }
  }
}
