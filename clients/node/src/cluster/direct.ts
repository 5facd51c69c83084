// Sends frequent requests straight to a socket, which needs less CPU time than `node:http`.
//
// Only one form of response is understood: a length and a body. Anything else is a failed request.

import type { Socket } from 'node:net';

import type { Address } from './addresses.js';
import { IDLE_MS, connectToNode, isPrivate, reset } from './connect.js';
import type { Credentials } from './credentials.js';
import type { Route } from './route.js';

const HEAD_BYTES_MAX = 16 << 10;

export const RESPONSE_BYTES_MAX = 128 << 20;

interface Response {
  status: number;
  text: string;
  /** The value of the `Raftq-Positions` header. */
  positions: string | undefined;
}

export type Exchange =
  | (Response & { isTokenWithheld: boolean })
  | { error: Error; isSent: boolean; isTimeout: boolean };

export interface Call {
  method: string;
  path: string;
  signal: AbortSignal | undefined;
  /** The value of the `Prefer` header. */
  preference: string | undefined;
  /** How long the node may retry if the cluster is full. */
  nodeRetryMs: number | undefined;
  /** Until then, only a pause in the transfer of a response is a timeout. */
  transferEnd: number;
}

interface Head extends Omit<Response, 'text'> {
  /** The offsets of the body in the response. */
  start: number;
  end: number;
  isLast: boolean;
}

/** A response that only `node:http` can read, such as a proxy's chunks. */
export class UnsupportedResponse extends Error {
  override message = 'unexpected form of response';
}

/** Returns nothing if the head is incomplete. */
function parseHead(bytes: Buffer): Head | Error | undefined {
  const length = bytes.indexOf('\r\n\r\n');
  if (length < 0 && bytes.length <= HEAD_BYTES_MAX) return undefined;
  const head = bytes.toString('latin1', 0, length + 2);
  const status = /^HTTP\/1\.1 ([2-5]\d\d)/.exec(head)?.[1];
  const size = Number(/\r\ncontent-length: *(\d+)\r/i.exec(head)?.[1]);
  if (!status || !(size <= RESPONSE_BYTES_MAX)) return new UnsupportedResponse();
  const isLast = /\r\nconnection:[^\r]*\bclose\b/i.test(head);
  const positions = /\r\nraftq-positions: *([^\r]*)/i.exec(head)?.[1];
  return { status: Number(status), positions, start: length + 4, end: length + 4 + size, isLast };
}

/** Sends one request at a time. Any failure closes it. */
export class DirectConnection {
  readonly #socket: Socket;
  readonly #host: string;
  #chunks: Buffer[] = [];
  #bytes = 0;
  #head: Head | undefined;
  #settle: ((result: Response | Error) => void) | undefined;
  #extendTimeout: (() => void) | undefined;

  private constructor(socket: Socket, { host, port }: Address) {
    this.#socket = socket;
    this.#host = `${host.includes(':') ? `[${host}]` : host}:${port}`;
    socket.on('data', (chunk: Buffer) => this.#receive(chunk));
    socket.on('error', (error) => this.close(error));
    for (const event of ['end', 'close']) socket.on(event, () => this.close());
    socket.setTimeout(IDLE_MS).on('timeout', () => this.isIdle && this.close());
  }

  static async open(route: Route, credentials: Credentials): Promise<DirectConnection> {
    const socket = await connectToNode(route, credentials);
    return new DirectConnection(socket.unref(), route.address);
  }

  get isIdle(): boolean {
    return this.#settle === undefined && !this.isClosed;
  }

  get isClosed(): boolean {
    return this.#socket.destroyed;
  }

  onClose(listener: () => void): void {
    this.#socket.once('close', listener);
  }

  close(error = new Error('the connection was closed')): void {
    this.#socket.destroy();
    this.#settle?.(error);
  }

  send(call: Call, token: string | undefined, body: Buffer | undefined, timeoutMs: number) {
    const { method, path, signal, preference, nodeRetryMs, transferEnd } = call;
    return new Promise<Exchange>((resolve) => {
      const isTokenWithheld = token !== undefined && !isPrivate(this.#socket);
      const authorization = token && !isTokenWithheld ? `authorization: Bearer ${token}\r\n` : '';
      let isTimeout = false;
      const expire = () => {
        if (this.#settle !== settle) return;
        isTimeout = true;
        reset(this.#socket);
        this.close(new Error('no response in time'));
      };
      // If the event loop was blocked, first read a response that has arrived meanwhile.
      const startTimer = (ms: number) => setTimeout(() => setImmediate(expire), ms);
      let timer = startTimer(timeoutMs);
      this.#extendTimeout = () => {
        clearTimeout(timer);
        timer = startTimer(Math.max(1, Math.min(timeoutMs, transferEnd - performance.now())));
      };
      const abort = () => this.close();
      signal?.addEventListener('abort', abort);
      const settle = (this.#settle = (result) => {
        this.#settle = this.#extendTimeout = undefined;
        this.#socket.unref();
        clearTimeout(timer);
        signal?.removeEventListener('abort', abort);
        if (result instanceof Error) resolve({ error: result, isSent: true, isTimeout });
        else resolve(Object.assign(result, { isTokenWithheld }));
      });
      const content =
        body ? `content-type: application/json\r\ncontent-length: ${body.length}\r\n` : '';
      const retry = nodeRetryMs === undefined ? '' : `raftq-retry-ms: ${nodeRetryMs}\r\n`;
      const prefer = preference ? `prefer: ${preference}\r\n` : '';
      const head = `${method} /api/v1/${path} HTTP/1.1\r\nhost: ${this.#host}\r\n${authorization}` +
        `${prefer}${retry}${content}\r\n`;
      // The timer alone would not keep the process alive if an application's tests replace it.
      this.#socket.ref().write(body ? Buffer.concat([Buffer.from(head), body]) : head);
    });
  }

  #receive(chunk: Buffer): void {
    if (!this.#settle) return this.close();
    this.#chunks.push(chunk);
    this.#bytes += chunk.length;
    const received = () => (this.#chunks.length === 1 ? chunk : Buffer.concat(this.#chunks));
    const head = this.#head ?? parseHead(received());
    if (head instanceof Error) return this.close(head);
    this.#head = head;
    if (!head) return;
    if (this.#bytes < head.end) return this.#extendTimeout?.();
    const { status, positions, start, end } = head;
    this.#settle({ status, positions, text: received().toString('utf8', start, end) });
    if (head.isLast || this.#bytes > head.end) this.close();
    [this.#chunks, this.#bytes, this.#head] = [[], 0, undefined];
  }
}
