// Sends API requests, and fails over between nodes. Every request must be safe to repeat.
//
// Timeouts and deadlines follow the application's clock, so that its tests can advance them.

import { pauseRequest, realNow } from '../clock.js';
import { RaftqError, messageOf } from '../errors.js';
import { NEEDS_LEVEL, UNKNOWN_FIELD, UNKNOWN_PARAMETER, UNKNOWN_PATH } from '../phrases.js';
import type { Address } from './addresses.js';
import {
  NodeAgent, TlsFailure, connectToNode, connectToUrl, isInstrumented, isPrivate, newRequest, reset,
} from './connect.js';
import { type CredentialOptions, Credentials } from './credentials.js';
import {
  type Call, DirectConnection, type Exchange, RESPONSE_BYTES_MAX, UnsupportedResponse,
} from './direct.js';
import { DirectPool, POLL_CONNECTIONS_MAX, WRITE_CONNECTIONS_MAX } from './direct-pool.js';
import { isUnresolved, prefetch } from './resolver.js';
import { Route } from './route.js';
import { Semaphore } from './semaphore.js';

/** Maximum concurrent requests, not counting long polls. Further requests wait in order. */
const REQUESTS_MAX = 64;

/** Time for one node's response. It doubles after each timeout, in case the cluster is slow. */
const RESPONSE_MS = 2500;

/** Half of 1 Mbit/s. A slower worker may time out while it reports a large result. */
const SLOW_BYTES_PER_MS = 64;

/** A try that gets this much time for its upload can lose that time again. */
const LONG_UPLOAD_MS = 250;

/** A response that is overdue for this long shows that a link is dead, and not slow. */
const SILENT_MS = 2000;

// The pause between tries doubles from the first to the second value.
const PAUSE_MS = 10;
export const PAUSE_MS_MAX = 1000;

/** The part of a try in which the node may retry. That bridges a short overload. */
const NODE_RETRY_SHARE = 0.2;

/** After a full cluster's rejection, the next try may take this much longer than that one did. */
const FULL_SLACK_MS = 1000;

/** Everything that is needed to reach a cluster. It can be sent to another thread. */
export interface Connection {
  addresses: Address[];
  credentials: CredentialOptions;
  requestMs: number;
}

export interface RequestOptions {
  /** A function returns the body of each try, or throws to give up. A `Buffer` is sent as it is. */
  body?: unknown;
  /** Becomes the key `token` of the body, but only on a connection that may carry a token. */
  bodyToken?: string | undefined;
  /** How long the node may hold a long poll. */
  waitMs?: number;
  /** Replaces the connection's time for all tries together. */
  timeoutMs?: number;
  /** Does not wait behind other requests. */
  isUrgent?: boolean;
  /** The request changes nothing, although it is not a GET. */
  isRead?: boolean;
  /** The response can be large, so its transfer may outlast the request's timeout. */
  isLarge?: boolean;
  /** The response may omit a job's payload, and its `output` if the job has completed. */
  isMinimal?: boolean;
  /** Asks for the positions of saved checkpoints, which the result then has as `Positions`. */
  wantsPosition?: boolean;
  /** Each try gets the time that so many bytes take on a slow link, unless the node is silent. */
  uploadBytes?: number;
  /** A request that is repeated all the time, and may use a `DirectConnection`. */
  isFrequent?: boolean;
  /** A failure is not retried, because the caller has another way. */
  isSingleTry?: boolean;
  /** Called after each try that may have taken effect. */
  onUnknown?: () => void;
  signal?: AbortSignal | undefined;
}

/** One item for each save of a request. A proxy may omit the list. */
export interface Positions {
  positions?: (number | undefined)[];
}

/** A rejection with `RESOURCE_EXHAUSTED`. */
interface Full {
  at: number;
  message: string;
  /** The least time for a later try, even beyond its deadline. */
  tryMs: number;
}

type Agents = Record<'node' | 'url', NodeAgent>;

interface Message extends Call {
  encodeBody: () => Buffer | undefined;
  bodyToken: string | undefined;
  isRead: boolean;
  isLongPoll: boolean;
  /** A write that this class retries if the cluster is full, so that it learns the reason. */
  awaitsRoom: boolean;
  /** The part of each try's time that is for a long upload, or 0. */
  uploadMs: number;
  /** A healthy node responds at once, as to a heartbeat. */
  isProbe: boolean;
  isFrequent: boolean;
  isSingleTry: boolean;
  onUnknown: (() => void) | undefined;
}

/** A worker's request named an incarnation that has ended. */
export class ObsoleteIncarnation extends RaftqError {
  /** The latest incarnation of the worker's name. */
  readonly current: bigint;

  constructor(message: string, current: bigint) {
    super('FAILED_PRECONDITION', message);
    this.current = current;
  }
}

/** A node does not know what this package has sent. */
class UnknownRequest extends RaftqError {}

/** Returns whether a request needs newer nodes, or a higher level of the cluster. */
export function needsUpgrade(error: unknown): boolean {
  if (!(error instanceof RaftqError) || error.code !== 'FAILED_PRECONDITION') return false;
  return NEEDS_LEVEL.isIn(error.message) || error instanceof UnknownRequest;
}

/** Returns whether repeating the request later may succeed. */
export function isTemporary(code: string): boolean {
  const codes = ['UNAVAILABLE', 'NOT_LEADER', 'DEADLINE_EXCEEDED', 'RESOURCE_EXHAUSTED'];
  return codes.includes(code);
}

/** Returns whether the cluster has rejected the token, as it does for a while after a change. */
export function isDenial(code: string): boolean {
  return code === 'UNAUTHENTICATED' || code === 'PERMISSION_DENIED';
}

/** Returns whether a node does not know what this package has sent. */
function isUnknownRequest(code: string, message: string): boolean {
  if (code === 'NOT_FOUND') return UNKNOWN_PATH.isIn(message);
  const phrases = [UNKNOWN_FIELD, UNKNOWN_PARAMETER.with('by_submission')];
  return code === 'INVALID_ARGUMENT' && phrases.some((phrase) => phrase.isIn(message));
}

function bodyEncoder(body: unknown): Message['encodeBody'] {
  const encode = (value: unknown) => Buffer.from(JSON.stringify(value));
  if (typeof body === 'function') return () => encode((body as () => unknown)());
  const bytes = body === undefined || Buffer.isBuffer(body) ? body : encode(body);
  return () => bytes;
}

/** Adds a key to a JSON object that is not empty. */
function withToken(body: Buffer, token: string): Buffer {
  return Buffer.concat([Buffer.from(`{"token":${JSON.stringify(token)},`), body.subarray(1)]);
}

function preferenceOf({ isMinimal, wantsPosition }: RequestOptions): string | undefined {
  if (wantsPosition) return 'raftq-position';
  return isMinimal ? 'raftq-result' : undefined;
}

function parseObject(text: string): Record<string, unknown> | undefined {
  try {
    const value: unknown = JSON.parse(text);
    return typeof value === 'object' && value ? (value as Record<string, unknown>) : undefined;
  } catch {
    return undefined;
  }
}

/** Returns the body of a successful response, or else the error. */
function interpret(exchange: Exchange): Record<string, unknown> | RaftqError {
  if ('error' in exchange) {
    const { error, isSent } = exchange;
    // A host with several addresses fails with an `AggregateError` that has only a code.
    const message = error.message || String((error as NodeJS.ErrnoException).code);
    return new RaftqError('UNAVAILABLE', message, { unknown: isSent });
  }
  const { status, text, positions, isTokenWithheld } = exchange;
  const body = parseObject(text);
  if (body && positions) {
    body.positions = positions.split(',').map((it) => (/^ *\d+$/.test(it) ? +it : undefined));
  }
  if (body && status < 300) return body;
  if (typeof body?.code === 'string' && typeof body.message === 'string') {
    const current = String(body.incarnation);
    if (body.code === 'FAILED_PRECONDITION' && /^\d+$/.test(current)) {
      return new ObsoleteIncarnation(body.message, BigInt(current));
    }
    if (isUnknownRequest(body.code, body.message)) {
      // With the node's own code, a caller would conclude that its job is missing or invalid.
      const advice = 'the node may be older than raftq 0.8.0, which this package needs: upgrade it';
      return new UnknownRequest('FAILED_PRECONDITION', `${advice} (${body.message})`);
    }
    const hint = status === 401 && isTokenWithheld
      ? ' (the token is not sent to another host without TLS: set RAFTQ_CA)' : '';
    return new RaftqError(body.code, body.message + hint, { unknown: body.unknown === true });
  }
  // A proxy or another service has responded.
  if (status === 413) {
    const message = 'a proxy rejected the request as too large (HTTP 413): raise its limit to ' +
      '7 MB, in nginx with `client_max_body_size 7m`';
    return new RaftqError('INVALID_ARGUMENT', message);
  }
  const message = `unexpected HTTP response ${status}: ${JSON.stringify(text.slice(0, 100))}`;
  return new RaftqError('UNAVAILABLE', message, { unknown: status < 300 || status >= 500 });
}

// An idle socket keeps its pool and the credentials alive. Neither may refer to the transport,
// which refers to its app, so their callbacks are created outside of the class.

function weakWarn(transport: WeakRef<Transport>): (message: string) => void {
  return (message) => transport.deref()?.warn(message);
}

function opener(route: Route, credentials: Credentials): () => Promise<DirectConnection> {
  return () => DirectConnection.open(route, credentials);
}

function closeIdle(agents: NodeAgent[], direct: Map<string, DirectPool>): void {
  for (const pool of [...agents, ...direct.values()]) pool.closeIdle();
}

/** An app has no `close()`, and many short-lived ones must not run out of files. */
const abandoned =
  new FinalizationRegistry<Parameters<typeof closeIdle>>((pools) => closeIdle(...pools));

export class Transport {
  /** Resolves once every node's host name has been looked up. */
  readonly resolved: Promise<void>;
  readonly warn: (message: string) => void;
  /** Called before each request. */
  onRequest: (() => void) | undefined;
  readonly #connection: Connection;
  readonly #credentials: Credentials;
  readonly #agents: Agents;
  /** Separate, so that a long upload cannot take the only connection that would show a fault. */
  readonly #uploadAgents: Agents;
  readonly #permits = new Semaphore(REQUESTS_MAX);
  readonly #routes: Route[];
  /** Two pools for each node, because long polls must not occupy the connections for writes. */
  readonly #direct = new Map<string, DirectPool>();
  #allowsDirect = true;
  /** For each long upload in flight: what takes its extra time away, and its node. */
  readonly #uploads = new Map<() => void, string>();
  /** The index of the route that gets the next request. */
  #current = 0;
  /** Since when callers have aborted tries at this node, without any response from it. */
  #silentSince: number | undefined;
  #lastFull: Full | undefined;

  constructor(connection: Connection, warn: (message: string) => void, credentials?: Credentials) {
    this.warn = warn;
    this.#connection = connection;
    this.#routes = connection.addresses.map((address) => new Route(address));
    this.#credentials =
      credentials ?? new Credentials(connection.credentials, weakWarn(new WeakRef(this)));
    const newAgents = () => ({
      node: new NodeAgent(connectToNode, this.#credentials),
      url: new NodeAgent(connectToUrl, this.#credentials),
    });
    this.#agents = newAgents();
    this.#uploadAgents = newAgents();
    this.resolved = prefetch(connection.addresses.map(({ host }) => host));
    abandoned.register(this, [this.#allAgents(), this.#direct]);
  }

  get addresses(): readonly Address[] {
    return this.#connection.addresses;
  }

  /** Returns a transport that has the same credentials, but only this address. */
  at(address: Address): Transport {
    const connection = { ...this.#connection, addresses: [address] };
    return new Transport(connection, this.warn, this.#credentials);
  }

  /** The default time for all tries of a request. */
  get requestMs(): number {
    return this.#connection.requestMs;
  }

  /** Whether the node may be frozen. Only a request that is not a long poll can tell. */
  get isInDoubt(): boolean {
    return this.#silentSince !== undefined;
  }

  /** With `isStale`, first reads the token's file again. */
  token(isStale = false): string | undefined {
    if (isStale) this.#credentials.reloadToken();
    return this.#credentials.token;
  }

  /** Sends further requests to the next node. */
  rotate(): void {
    this.#routes[this.#current]?.advance();
    this.#current = (this.#current + 1) % this.#routes.length;
    this.#silentSince = undefined;
  }

  /** Makes further requests open new connections, because the idle ones may have gone silent. */
  closeIdle(): void {
    closeIdle(this.#allAgents(), this.#direct);
  }

  /** Records that a full cluster has rejected a try that started at `began`. */
  noteFull(message: string, began: number): void {
    const at = performance.now();
    // After so slow a rejection, another try would overrun the deadline by far.
    if (at - began >= RESPONSE_MS) return;
    this.#lastFull = { at, message, tryMs: at - began + FULL_SLACK_MS };
  }

  /** Returns the latest such rejection, unless it precedes the call that has this deadline. */
  fullDuring(deadline: number): Full | undefined {
    const full = this.#lastFull;
    return full && full.at >= deadline - this.requestMs ? full : undefined;
  }

  /** Returns the message for a `request` or `submit` whose deadline has passed in a queue. */
  notSentMessage(what: string, waitedMs: number, deadline: number): string {
    const full = this.fullDuring(deadline);
    return `the ${what} waited ${waitedMs} ms behind others of this process, and was not sent: ` +
      (full?.message ?? 'check the cluster, or raise `requestTimeout`');
  }

  /** Closes all connections, and fails the requests that use them. */
  close(): void {
    for (const agent of this.#allAgents()) agent.destroy();
    for (const pool of this.#direct.values()) pool.close();
  }

  /** Returns the JSON response. `path` is relative to `/api/v1/`. */
  async request<T>(method: string, path: string, options: RequestOptions = {}): Promise<T> {
    this.onRequest?.();
    const { timeoutMs = this.#connection.requestMs, uploadBytes = 0, isUrgent, signal } = options;
    const slowMs = Math.floor(uploadBytes / SLOW_BYTES_PER_MS);
    const waitMs = (options.waitMs ?? 0) + slowMs;
    const deadline = performance.now() + timeoutMs + waitMs;
    const { body, isRead = method === 'GET', onUnknown } = options;
    const { isLarge = false, isSingleTry = false, bodyToken } = options;
    const preference = preferenceOf(options);
    const uploadMs = slowMs >= LONG_UPLOAD_MS ? slowMs : 0;
    const isFrequent =
      options.isFrequent === true && uploadMs === 0 && !bodyToken && !isInstrumented();
    const isProbe = isUrgent === true && waitMs === 0;
    const encodeBody = bodyEncoder(body);
    const transferEnd = isLarge ? Infinity : deadline;
    const isLongPoll = Boolean(options.waitMs);
    // A worker's own requests have short deadlines, and their own retries.
    const awaitsRoom = !isRead && !isLongPoll && !path.startsWith('workers/');
    const message = {
      method, path, encodeBody, signal, isRead, uploadMs, isProbe, transferEnd, isFrequent,
      preference, isSingleTry, onUnknown, isLongPoll, awaitsRoom, nodeRetryMs: undefined, bodyToken,
    };
    const send = () => this.#failOver(message, waitMs, timeoutMs, deadline);
    if (isUrgent || waitMs > 0) return (await send()) as T;
    if (!(await this.#permits.acquire(timeoutMs, signal))) {
      signal?.throwIfAborted();
      const reason = this.notSentMessage('request', timeoutMs, deadline);
      throw new RaftqError('RESOURCE_EXHAUSTED', reason);
    }
    try {
      return (await send()) as T;
    } finally {
      this.#permits.release();
    }
  }

  #allAgents(): NodeAgent[] {
    return [...Object.values(this.#agents), ...Object.values(this.#uploadAgents)];
  }

  async #failOver(message: Message, waitMs: number, retryMs: number, deadline: number) {
    const failures = new Map<string, string>();
    /** The addresses whose latest failure was a full cluster's rejection. */
    const fullAt = new Set<string>();
    const tlsFailures = new Map<Route, number>();
    const isUntrusted = (route: Route) => (tlsFailures.get(route) ?? 0) >= route.size;
    let unknown = false;
    let responseMs = RESPONSE_MS;
    let outageEnd: number | undefined;
    for (let tries = 0; ; tries++) {
      message.signal?.throwIfAborted();
      const index = this.#current;
      const route = this.#routes[index] as Route;
      const { address, node, turn } = route;
      const { token } = this.#credentials;
      const began = performance.now();
      // If the deadline cut this try short, a definite rejection would become an unknown outcome.
      const leastMs = (message.awaitsRoom ? this.fullDuring(deadline)?.tryMs : undefined) ?? 1;
      const timeoutMs = Math.min(waitMs + responseMs, Math.max(deadline - began, leastMs));
      if (message.awaitsRoom) {
        message.nodeRetryMs = Math.floor(NODE_RETRY_SHARE * Math.min(timeoutMs, RESPONSE_MS));
        message.transferEnd = Math.max(message.transferEnd, began + timeoutMs);
      }
      const realBegan = realNow();
      const exchange = await this.#exchange(route, token, message, timeoutMs);
      const isTimeout = 'error' in exchange && exchange.isTimeout;
      // Fake timers have ended a long poll that a healthy node may still hold.
      if (tries === 0 && message.isLongPoll && isTimeout && realNow() - realBegan < waitMs) {
        deadline += performance.now() - began;
        message.transferEnd = Math.max(message.transferEnd, deadline);
      }
      const isCurrent = this.#current === index && route.turn === turn;
      if (isCurrent) {
        if (!('error' in exchange)) this.#silentSince = undefined;
        else if (message.signal?.aborted) this.#noteAborted(began, waitMs > 0);
      }
      message.signal?.throwIfAborted();
      const outcome = interpret(exchange);
      if (!(outcome instanceof RaftqError)) return outcome;
      if (outcome instanceof ObsoleteIncarnation) throw outcome;

      unknown ||= outcome.unknown && !message.isRead;
      if (outcome.unknown) message.onUnknown?.();
      if (outcome.code === 'UNAUTHENTICATED') {
        this.#credentials.reloadToken();
        if (this.#credentials.token !== token) continue;
      }
      if (!isTemporary(outcome.code)) throw Object.assign(outcome, { unknown });
      const { host, text } = address;
      const lookup = `no response from a name server to the lookup of ${host}`;
      failures.set(text, isUnresolved(host) ? lookup : outcome.message);
      if (message.awaitsRoom && outcome.code === 'RESOURCE_EXHAUSTED') {
        fullAt.add(text);
        this.noteFull(outcome.message, began);
      } else {
        fullAt.delete(text);
      }
      // A router that has forgotten this connection has forgotten the idle ones too.
      if ('error' in exchange && exchange.isSent) this.closeIdle();
      if (isTimeout) {
        responseMs *= 2;
        if (timeoutMs >= waitMs + SILENT_MS) this.#noteSilent(node);
      }
      if ('error' in exchange && exchange.error instanceof TlsFailure) {
        tlsFailures.set(route, (tlsFailures.get(route) ?? 0) + 1);
      }
      // Only this node may be overloaded, but leaving it is of no use once another has failed.
      const isBest = fullAt.has(text) && failures.size > fullAt.size;
      // Concurrent requests that fail on the same node move on by one node in total.
      if (isCurrent && !isBest) this.rotate();
      if (message.isSingleTry) throw outcome;

      const pauseMs = Math.min(PAUSE_MS * 2 ** tries, PAUSE_MS_MAX) * (0.5 + Math.random() / 2);
      // The time for a long poll is not time for retries.
      outageEnd ??= Math.min(deadline, performance.now() + retryMs);
      const leftMs = outageEnd - performance.now();
      // Room may appear at any moment, so a full cluster gets its last try at the deadline.
      const hasLastTry = fullAt.size > 0 && this.fullDuring(deadline) && leftMs > 0;
      if ((pauseMs >= leftMs && !hasLastTry) || this.#routes.every(isUntrusted)) {
        const reasons = [...failures].map(([node, reason]) => `${node}: ${reason}`).join('; ');
        const effect = unknown ? '; the request may have taken effect' : '';
        const summary = `no node accepted the request (${reasons})${effect}`;
        const code = fullAt.size > 0 ? 'RESOURCE_EXHAUSTED' : outcome.code;
        throw new RaftqError(code, summary, { unknown });
      }
      await pauseRequest(Math.min(pauseMs, leftMs));
    }
  }

  /** Leaves a frozen node even if callers abort every try before it can time out. */
  #noteAborted(began: number, isLongPoll: boolean): void {
    // A healthy node is also silent during a long poll.
    if (isLongPoll) this.#silentSince ??= performance.now();
    else if (this.#silentSince === undefined) this.#silentSince = began;
    else if (performance.now() - this.#silentSince >= RESPONSE_MS) {
      this.closeIdle();
      this.rotate();
    }
  }

  /** The kernel buffers an upload, so only other requests can tell a dead link from a slow one. */
  #noteSilent(node: string): void {
    for (const [shorten, target] of this.#uploads) if (target === node) shorten();
    for (const agent of Object.values(this.#uploadAgents)) agent.closeIdle();
  }

  /** Starts a pool, once a response has shown that a direct connection can read it. */
  #openDirect(route: Route, key: string, isLongPoll: boolean): void {
    for (const [other, pool] of this.#direct) if (pool.isEmpty) this.#direct.delete(other);
    if (this.#direct.has(key) || !this.#allowsDirect) return;
    const sizeMax = isLongPoll ? POLL_CONNECTIONS_MAX : WRITE_CONNECTIONS_MAX;
    this.#direct.set(key, new DirectPool(sizeMax, opener(route, this.#credentials)));
  }

  #exchange(
    route: Route,
    token: string | undefined,
    message: Message,
    timeoutMs: number,
  ): Promise<Exchange> {
    const { method, path, encodeBody, signal, uploadMs, isProbe, transferEnd, isFrequent } =
      message;
    const { address: { host, port, prefix }, node } = route;
    const key = message.isLongPoll ? `${node} poll` : node;
    return new Promise((resolve) => {
      const body = encodeBody();
      const slowMs = (body?.length ?? 0) / SLOW_BYTES_PER_MS;
      const mayBeDirect = isFrequent && this.#allowsDirect && slowMs < LONG_UPLOAD_MS;
      const pool = mayBeDirect ? this.#direct.get(key) : undefined;
      const direct = pool?.findIdle();
      if (direct) {
        return resolve(direct.send(message, token, body, timeoutMs).then((exchange) => {
          if (!('error' in exchange && exchange.error instanceof UnsupportedResponse)) {
            return exchange;
          }
          this.#allowsDirect = false;
          // A poll can safely be repeated, and the node is not at fault.
          const isPoll = message.isRead || message.isLongPoll;
          return isPoll ? this.#exchange(route, token, message, timeoutMs) : exchange;
        }));
      }
      // The connection opens during this request, so that it does not delay the process's exit.
      const isReplaced = pool && !pool.isEmpty && pool.grow();
      const state = { isSent: false, isSettled: false, isTokenWithheld: false };
      const agents = uploadMs > 0 ? this.#uploadAgents : this.#agents;
      // This precedes the timer for a new connection, whose failure would clear it.
      const probe = isProbe ? setTimeout(() => this.#noteSilent(node), SILENT_MS) : undefined;
      const request = newRequest({
        route, node, host, port, method, path: `${prefix ?? ''}/api/v1/${path}`,
        agent: prefix === undefined ? agents.node : agents.url,
        defaultPort: prefix === undefined ? 80 : 443,
        headers: body ? { 'content-type': 'application/json', 'content-length': body.length } : {},
      });
      const settle = (exchange: Exchange) => {
        state.isSettled = true;
        clearTimeout(timer);
        clearTimeout(probe);
        this.#uploads.delete(shorten);
        signal?.removeEventListener('abort', abort);
        resolve(exchange);
      };
      const fail = (error: unknown, isTimeout = false) => {
        if (state.isSettled) return;
        const failure = error instanceof Error ? error : new Error(messageOf(error));
        settle({ error: failure, isSent: state.isSent, isTimeout });
        if (isTimeout && request.socket) reset(request.socket);
        request.destroy();
      };
      const abort = () => fail('aborted');
      // If the event loop was blocked, first read a response that has arrived meanwhile.
      const expire = () => setImmediate(fail, 'no response in time', true);
      let timer = setTimeout(expire, timeoutMs);
      const shortEnd = performance.now() + timeoutMs - uploadMs;
      const shorten = () => {
        clearTimeout(timer);
        timer = setTimeout(expire, Math.max(1, shortEnd - performance.now()));
      };
      if (uploadMs > 0) this.#uploads.set(shorten, node);
      // A node limits its connections, so a process must not keep two for each of its many polls.
      if (isReplaced && message.isLongPoll) request.setHeader('connection', 'close');
      if (message.preference) request.setHeader('prefer', message.preference);
      const { nodeRetryMs } = message;
      if (nodeRetryMs !== undefined) request.setHeader('raftq-retry-ms', nodeRetryMs);
      // Any other large body gets time for a slow link once the node has shown that this connection
      // works. The body does not wait for that, and time remains for a try at another node.
      const extraMs = Math.min(slowMs, transferEnd - RESPONSE_MS - shortEnd);
      if (uploadMs === 0 && extraMs >= LONG_UPLOAD_MS && prefix === undefined) {
        request.setHeader('expect', '100-continue').once('continue', () => {
          if (state.isSettled) return;
          clearTimeout(probe);
          clearTimeout(timer);
          timer = setTimeout(expire, Math.max(1, shortEnd + extraMs - performance.now()));
        });
      }
      signal?.addEventListener('abort', abort);
      request.on('error', fail);
      // The agent hands over only connected sockets.
      request.on('socket', (socket) => {
        if (state.isSettled) return;
        if (token && isPrivate(socket)) request.setHeader('authorization', `Bearer ${token}`);
        else state.isTokenWithheld = token !== undefined;
        state.isSent = true;
        if (!body || !message.bodyToken || !isPrivate(socket)) return void request.end(body);
        const whole = withToken(body, message.bodyToken);
        request.setHeader('content-length', whole.length).end(whole);
      });
      request.on('response', (response) => {
        clearTimeout(probe);
        // A proxy may respond in chunks.
        const { 'content-length': length, connection } = response.headers;
        const isPlain = length !== undefined && connection !== 'close' && prefix === undefined;
        if (mayBeDirect && isPlain && route.node === node) {
          this.#openDirect(route, key, message.isLongPoll);
        }
        const chunks: Buffer[] = [];
        let bytes = 0;
        response.on('error', fail);
        response.on('data', (chunk: Buffer) => {
          const leftMs = Math.min(timeoutMs, transferEnd - performance.now());
          if (!state.isSettled) {
            clearTimeout(timer);
            timer = setTimeout(expire, Math.max(1, leftMs));
          }
          bytes += chunk.length;
          if (bytes > RESPONSE_BYTES_MAX) fail('the response is too large');
          else chunks.push(chunk);
        });
        response.on('end', () => {
          const text = Buffer.concat(chunks).toString();
          const { isTokenWithheld } = state;
          const positions = response.headers['raftq-positions']?.toString();
          settle({ status: response.statusCode ?? 0, text, positions, isTokenWithheld });
        });
      });
    });
  }
}
