// Opens connections to nodes, with TLS if a CA is configured.

import { hasSubscribers } from 'node:diagnostics_channel';
import { once } from 'node:events';
import { Agent, ClientRequest, type ClientRequestArgs, OutgoingMessage, request } from 'node:http';
import * as net from 'node:net';
import type { Duplex } from 'node:stream';
import * as tls from 'node:tls';

import { messageOf } from '../errors.js';
import { CONNECT_TIMED_OUT } from '../phrases.js';
import type { Credentials } from './credentials.js';
import { proveUser } from './local-proof.js';
import type { Route } from './route.js';

/** Time for a connection and its handshake. */
const CONNECT_MS = 2000;

/** A node closes an idle connection after 20 s. */
export const IDLE_MS = 10_000;

const HTTP_CHANNELS = [
  'http.client.request.created', 'http.client.request.start', 'http.client.response.finish',
];

/** The peer's certificate or protocol is wrong, so that a quick retry cannot succeed. */
export class TlsFailure extends Error {}

class HandshakeClosed extends Error {
  constructor(options?: ErrorOptions) {
    super('closed during the TLS handshake', options);
  }
}

export interface RoutedRequest extends ClientRequestArgs {
  route: Route;
  /** The value of `route.node` when the request was made. */
  node: string;
}

/** Node.js's own class. nock replaces `http.ClientRequest`. */
const OriginalRequest = (() => {
  for (let it: object | null = ClientRequest.prototype; it; it = Reflect.getPrototypeOf(it)) {
    if (Reflect.getPrototypeOf(it) === OutgoingMessage.prototype) return it.constructor;
  }
  return ClientRequest;
})() as typeof ClientRequest;

/**
 * Calls `http.request`, so that instrumentation sees the request. nock and msw are bypassed: they
 * wrap the agent, and crash if it connects asynchronously.
 */
export function newRequest(options: RoutedRequest): ClientRequest {
  const patched = request(options);
  const { agent } = patched as { agent?: { customAgent?: unknown } };
  if (agent?.customAgent !== options.agent) return patched;
  patched.on('error', () => undefined).destroy();
  return new OriginalRequest(options);
}

/** Node.js's own function, unless it was wrapped before this package was loaded. */
const plainRequest = String(request).includes('return new ClientRequest(') ? request : undefined;

/** Returns whether tracing or monitoring observes `node:http`, which must then not be bypassed. */
export function isInstrumented(): boolean {
  return request !== plainRequest || HTTP_CHANNELS.some((name) => hasSubscribers(name));
}

/** The TCP socket below each TLS socket. */
const carriers = new WeakMap<net.Socket, net.Socket>();

/**
 * Closes a connection and discards its unsent data. After an ordinary close, the kernel keeps
 * retransmitting, and can deliver an obsolete request minutes later.
 */
export function reset(socket: net.Socket): void {
  if (!socket.destroyed) (carriers.get(socket) ?? socket).resetAndDestroy();
}

function isLoopback(socket: net.Socket): boolean {
  return /^(::1$|(::ffff:)?127\.)/.test(socket.remoteAddress ?? '');
}

/** Returns whether a token on this connection is safe from others on the network. */
export function isPrivate(socket: net.Socket): boolean {
  return socket instanceof tls.TLSSocket || isLoopback(socket);
}

/** The CA belongs to one cluster, so any node's name is enough, whatever the address. */
function checkNodeName(_host: string, certificate: tls.PeerCertificate): Error | undefined {
  if (/(^|, )DNS:\d+\.node\.raftq(,|$)/.test(certificate.subjectaltname ?? '')) return undefined;
  return new Error('the server did not present a node certificate');
}

async function ready<S extends net.Socket>(socket: S, event: string): Promise<S> {
  const timer = setTimeout(() => socket.destroy(new Error(CONNECT_TIMED_OUT.text)), CONNECT_MS);
  try {
    await once(socket, event);
    return socket;
  } finally {
    clearTimeout(timer);
  }
}

async function open(route: Route): Promise<net.Socket> {
  const { address: { host, port }, lookup, turn } = route;
  const socket = await ready(net.connect({ host, port, lookup, noDelay: true }), 'connect');
  route.connected(socket.remoteAddress, turn);
  return socket;
}

async function openToNode(route: Route): Promise<net.Socket> {
  const socket = await open(route);
  if (isLoopback(socket) || socket.remoteAddress === socket.localAddress) await proveUser(socket);
  return socket;
}

async function handshake(socket: net.Socket, options: tls.ConnectionOptions): Promise<net.Socket> {
  try {
    // Explicit, so that NODE_TLS_REJECT_UNAUTHORIZED cannot turn verification off.
    const secure = tls.connect({ ...options, socket, rejectUnauthorized: true });
    carriers.set(secure, socket);
    return await ready(secure, 'secureConnect');
  } catch (error) {
    socket.destroy();
    const { code } = error as NodeJS.ErrnoException;
    if (code === 'ECONNRESET' || code === 'EPIPE') throw new HandshakeClosed({ cause: error });
    if (CONNECT_TIMED_OUT.isIn(messageOf(error))) throw error;
    throw new TlsFailure(`TLS failure: ${messageOf(error)}; check the address and RAFTQ_CA`);
  }
}

type Connect = (route: Route, credentials: Credentials) => Promise<net.Socket>;

/** Verifies the server's host name, as a browser does. */
export const connectToUrl: Connect = async (route, credentials) => {
  const socket = await open(route);
  const { host } = route.address;
  const name = net.isIP(host) ? {} : { servername: host };
  return handshake(socket, { host, ...name, secureContext: credentials.urlContext() });
};

export const connectToNode: Connect = async (route, credentials) => {
  const socket = await openToNode(route);
  const secureContext = credentials.tlsContext();
  if (!secureContext) return socket;
  const isLocal = isLoopback(socket);
  try {
    return await handshake(socket, { secureContext, checkServerIdentity: checkNodeName });
  } catch (error) {
    if (!(error instanceof HandshakeClosed && isLocal)) throw error;
  }
  // Like the command line, use plain text with a local node that has no certificate.
  const plain = await openToNode(route);
  if (isLoopback(plain)) return plain;
  plain.destroy();
  throw new HandshakeClosed();
};

/** Pools connections. Idle ones do not keep the process alive. */
export class NodeAgent extends Agent {
  readonly #connect: Connect;
  readonly #credentials: Credentials;

  constructor(connect: Connect, credentials: Credentials) {
    super({ keepAlive: true, timeout: IDLE_MS });
    this.#connect = connect;
    this.#credentials = credentials;
  }

  closeIdle(): void {
    for (const socket of Object.values(this.freeSockets).flat()) socket?.destroy();
  }

  override getName(options?: ClientRequestArgs): string {
    return (options as RoutedRequest).node;
  }

  override createConnection(
    options: ClientRequestArgs,
    done?: (error: Error | null, socket: Duplex) => void,
  ): undefined {
    this.#connect((options as RoutedRequest).route, this.#credentials).then(
      (socket) => done?.(null, socket),
      (error: unknown) => (done as (error: unknown) => void)(error),
    );
  }
}
