// A relay between a worker and a node, which a test can disconnect or make respond differently.

import { type ServerResponse, request as forward } from 'node:http';
import { text } from 'node:stream/consumers';
import type { TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';

import { serve } from './support.mjs';

export interface Call {
  /** For example `heartbeat`. */
  verb: string;
  url: string;
  body: string;
}

export interface Relay {
  address: string;
  port: number;
  /** Requests get no response, as during packet loss. */
  isCut: boolean;
  /** The requests that arrived while the relay was connected. */
  calls: Call[];
  /** A heartbeat's response has granted a long lease. */
  hasSeenLease: boolean;
  /** Returns the message of a 400 response, or nothing to forward the request. */
  rejection?: (call: Call) => string | undefined;
  /** Returns the status and body of a response, or nothing to forward the request. */
  response?: (call: Call) => [number, string] | undefined;
  /** Returns the body to forward instead. */
  rewrite?: (call: Call) => string;
  /** Returns the response's body to deliver instead. */
  reshape?: (body: string) => string;
  /** Returns the items of the `Raftq-Positions` header to deliver instead. */
  reposition?: (positions: string[]) => (string | undefined)[];
  /** Returns whether to forward the request, but drop its response. */
  isUnanswered?: (call: Call) => boolean;
  /** Called when the node has responded. The response waits for the returned promise. */
  delay?: (call: Call) => Promise<unknown> | undefined;
  /** Returns whether the response takes 4 s to transfer. */
  isSlow?: (call: Call) => boolean;
  close(): Promise<void>;
}

async function trickle(response: ServerResponse, body: string): Promise<void> {
  const size = body.length / 40;
  for (let part = 0; part < 40; part++) {
    response.write(body.slice(Math.round(part * size), Math.round((part + 1) * size)));
    await sleep(100);
  }
  response.end();
}

export async function startRelay(t: TestContext, node: string): Promise<Relay> {
  const server = await serve((request, response) => void text(request).then((body) => {
    if (relay.isCut) return;
    const { method, url = '' } = request;
    const call = { verb: url.split(':')[1] ?? '', url, body };
    relay.calls.push(call);
    const message = relay.rejection?.(call);
    const own = message === undefined
      ? relay.response?.(call)
      : ([400, JSON.stringify({ code: 'INVALID_ARGUMENT', message })] as const);
    if (own) {
      response.writeHead(own[0]).end(own[1]);
      return;
    }
    const sent = relay.rewrite?.(call) ?? body;
    const { reshape } = relay;
    const isUnanswered = relay.isUnanswered?.(call);
    const headers = { ...request.headers, 'host': node, 'content-length': Buffer.byteLength(sent) };
    forward(`http://${node}${url}`, { method, headers }, (answer) => {
      answer.on('data', (chunk: Buffer) => (relay.hasSeenLease ||= chunk.includes('"leases":[{')));
      if (isUnanswered) return;
      const listed = answer.headers['raftq-positions']?.toString().split(',') ?? [];
      const positions = listed.length > 0 ? (relay.reposition?.(listed) ?? listed) : [];
      if (positions.length > 0) response.setHeader('raftq-positions', positions.join());
      response.writeHead(answer.statusCode ?? 502);
      const delay = relay.delay?.(call);
      if (delay) void Promise.all([text(answer), delay]).then(([it]) => response.end(it));
      else if (relay.isSlow?.(call)) void text(answer).then((it) => trickle(response, it));
      else if (reshape) text(answer).then((it) => response.end(reshape(it)), () => response.end());
      else answer.pipe(response);
    }).on('error', () => response.destroy()).end(sent);
  }, () => undefined));
  let closing: Promise<void> | undefined;
  const close = () => (closing ??= server.close());
  const relay: Relay = { ...server, close, isCut: false, hasSeenLease: false, calls: [] };
  t.signal.addEventListener('abort', () => void close());
  return relay;
}
