// Reads and saves an attempt's checkpoints, failures, waits and calls, through any outage.

import { type Assignment, label } from '../attempt.js';
import type { CallPart, CallRequest, CallResponse } from '../calls.js';
import type { CheckpointStore, CheckpointWrite, History } from '../checkpoints.js';
import { sleep } from '../clock.js';
import { type CheckpointsBody, checkpointsOf, jobLine } from '../cluster/job-format.js';
import { isSized } from '../cluster/needs.js';
import {
  type Positions, type RequestOptions, type Transport, isDenial, isTemporary, needsUpgrade,
} from '../cluster/transport.js';
import { Final, RaftqError } from '../errors.js';
import { elementId } from '../ids.js';
import type { FailureWrite } from '../step-failures.js';
import type { Position } from '../step-order.js';
import type { Signal, WaitRequest } from '../waits.js';
import type { SaveMerger } from './save-merger.js';

const RETRY_MS = 250;

/** Time for a `go-on` after an abort, since the handler's final error can still be reported. */
const LAST_REQUEST_MS = 2000;

const FAILURE_VERBS = { 'save': 'save-failure', 'forget': 'forget-failure', 'go-on': 'go-on' };

/** A call names a record and a child's queue, so these rejections are not about its attempt. */
const CALL_REJECTIONS = ['NOT_FOUND', 'PERMISSION_DENIED', 'UNAUTHENTICATED'];

type Options = RequestOptions & {
  /** The codes that end the request, although they are otherwise retried. */
  definite?: string[];
};

/** A parent makes these requests in every attempt, and their responses can be large. */
const WAKE_UP = { isLarge: true, isFrequent: true };

let hasWarnedOfLevel = false;

export class ClusterStore implements CheckpointStore {
  readonly #transport: Transport;
  readonly #merger: SaveMerger;
  readonly #job: Assignment;
  readonly #signal: AbortSignal;
  readonly #warn: (message: string) => void;
  #hasWarned = false;

  /** `signal` must abort when the attempt is aborted or has ended. */
  constructor(
    transport: Transport,
    merger: SaveMerger,
    job: Assignment,
    signal: AbortSignal,
    warn: (message: string) => void,
  ) {
    this.#transport = transport;
    this.#merger = merger;
    this.#job = job;
    this.#signal = signal;
    this.#warn = warn;
  }

  async read(): Promise<History> {
    const { id, fence, has_checkpoints } = this.#job;
    if (!has_checkpoints) return { checkpoints: [], signals: [], failures: [] };
    const path = `jobs/${id}/checkpoints?fence=${fence}`;
    const body = await this.#request<CheckpointsBody>('GET', path, WAKE_UP);
    const { signals = [], failures = [] } = body;
    return { checkpoints: checkpointsOf(body), signals, failures };
  }

  async save({ kind, name, value, version, durationMs }: CheckpointWrite): Promise<Position> {
    const { id, fence } = this.#job;
    const item = { id, kind, fence, name, value, version, duration_ms: durationMs };
    const { position } = await this.#merger.save(item, this.#signal, async () => {
      const body = { ...item, id: undefined, kind: undefined };
      const options = { body, isFrequent: true, wantsPosition: true };
      const saved = await this.#request<Positions>('POST', `jobs/${id}:save-${kind}`, options);
      return { position: saved.positions?.[0] };
    });
    return position;
  }

  /** Asks every time, because the cluster's level can rise. */
  async writeFailure(write: FailureWrite): Promise<boolean> {
    const isWritten = await this.#sendFailure(write);
    if (!isWritten && write.operation === 'save' && !hasWarnedOfLevel) {
      hasWarnedOfLevel = true;
      this.#warn(
        `${label(this.#job)} goes on without saving the failure of a step, which a later attempt ` +
          'runs again, because the cluster is below level 14: finish its upgrade',
      );
    }
    return isWritten;
  }

  /** Omits `call`, because `Waits` itself detects the second use of a name. */
  wait({ timeoutMs, ...wait }: WaitRequest): Promise<Signal> {
    const { id, fence } = this.#job;
    const body = { fence, ...wait, timeout_ms: timeoutMs };
    return this.#request('POST', `jobs/${id}:wait-for`, { body });
  }

  async call(request: CallRequest): Promise<CallResponse | undefined> {
    const { name, isArray, jobs } = request;
    let response: CallResponse;
    try {
      response = await this.#sendCall(request);
    } catch (error) {
      if (needsUpgrade(error)) return undefined;
      if (!(error instanceof RaftqError)) throw error;
      const message = `cannot call ${JSON.stringify(name)}: ${error.message}`;
      throw new RaftqError(error.code, message, error);
    }
    const { child, awaits_room } = response.wait;
    if (child === undefined || awaits_room) return response;
    for (const [index, job] of jobs?.entries() ?? []) {
      if (!isSized(job)) continue;
      request.backend?.().checkNeeds?.(job, isArray ? elementId(child, index) : child);
    }
    return response;
  }

  async readCalls(name: string, from: number): Promise<CallPart[] | undefined> {
    const { id, fence } = this.#job;
    const path = `jobs/${id}/calls?fence=${fence}&name=${encodeURIComponent(name)}&from=${from}`;
    try {
      const options = { ...WAKE_UP, definite: ['NOT_FOUND'] };
      return (await this.#request<{ calls: CallPart[] }>('GET', path, options)).calls;
    } catch (error) {
      if (needsUpgrade(error)) return undefined;
      throw error;
    }
  }

  /** The token of the children's app goes along, because it may allow more than the worker's. */
  async #sendCall(request: CallRequest): Promise<CallResponse> {
    const [{ name, timeoutMs, isArray, digests, jobs }, { id, fence }] = [request, this.#job];
    const lines = jobs?.map((job) => jobLine(job));
    const body = { fence, name, timeout_ms: timeoutMs, is_array: isArray, digests, jobs: lines };
    const backend = jobs && request.backend?.();
    const send = (token: string | undefined) => {
      const bodyToken = token === this.#transport.token() ? undefined : token;
      const options = { ...WAKE_UP, body, bodyToken, definite: CALL_REJECTIONS };
      return this.#request<CallResponse>('POST', `jobs/${id}:call`, options);
    };
    const token = backend?.token?.(false);
    try {
      return await send(token);
    } catch (error) {
      if (!(error instanceof RaftqError && isDenial(error.code))) throw error;
      const renewed = backend?.token?.(true);
      if (renewed === token) throw error;
      return send(renewed);
    }
  }

  async #sendFailure({ operation, ...write }: FailureWrite): Promise<boolean> {
    const { id, fence } = this.#job;
    const isLast = operation === 'go-on' && this.#signal.aborted;
    const signal = isLast ? AbortSignal.timeout(LAST_REQUEST_MS) : this.#signal;
    try {
      const path = `jobs/${id}:${FAILURE_VERBS[operation]}`;
      await this.#request('POST', path, { body: { fence, ...write } }, signal);
      return true;
    } catch (error) {
      if (error instanceof RaftqError && error.code === 'FAILED_PRECONDITION') return false;
      throw error;
    }
  }

  async #request<T>(
    method: string, path: string, options: Options, signal = this.#signal,
  ): Promise<T> {
    for (;;) {
      try {
        return await this.#transport.request<T>(method, path, { ...options, signal });
      } catch (error) {
        signal.throwIfAborted();
        if (!(error instanceof RaftqError) || options.definite?.includes(error.code)) throw error;
        this.#checkRetryable(error);
      }
      await sleep(RETRY_MS, { signal }).catch(() => undefined);
    }
  }

  #checkRetryable(error: RaftqError): void {
    const { code, message } = error;
    if (code === 'ALREADY_EXISTS' || code === 'INVALID_ARGUMENT') throw new Final(message);
    // The attempt was withdrawn. The next heartbeat aborts it, with the right reason.
    if (code === 'STALE_FENCE' || code === 'NOT_FOUND') return;
    // A denial lasts until the worker has its new token, or has exited.
    if (!isTemporary(code) && !isDenial(code)) throw error;
    if (!this.#hasWarned) this.#warn(`${label(this.#job)} is waiting for the cluster: ${message}`);
    this.#hasWarned = true;
  }
}
