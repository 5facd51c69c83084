// Starts nodes and workers for tests, and keeps the user's own cluster and credentials out of them.

import { type ChildProcess, execFile, spawn } from 'node:child_process';
import { randomInt } from 'node:crypto';
import { createSocket } from 'node:dgram';
import { once } from 'node:events';
import { mkdtempSync, rmSync } from 'node:fs';
import { type IncomingMessage, type RequestListener, createServer, get } from 'node:http';
import { type AddressInfo, connect } from 'node:net';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { text as readText } from 'node:stream/consumers';
import type { TestContext } from 'node:test';
import { setTimeout as sleep } from 'node:timers/promises';
import { fileURLToPath } from 'node:url';
import { promisify } from 'node:util';

import type { App, Logger, WorkOptions } from 'raftq';

const DEADLINE_MS = 60_000;

/** Below the kernel's ephemeral range, from which any connection could take a node's port. */
const PORTS = [32_000, 32_768] as const;

export const directory = mkdtempSync(join(tmpdir(), 'raftq-node-'));
export const path = (relative: string) => fileURLToPath(new URL(relative, import.meta.url));
export const CLI = path('../../dist/cli.js');
export const quiet: Logger = { info: () => undefined, warn: () => undefined };

for (const name of Object.keys(process.env).filter((each) => each.startsWith('RAFTQ_'))) {
  Reflect.deleteProperty(process.env, name);
}
// Tests match the output of child processes, which must be plain text.
delete process.env.FORCE_COLOR;
process.env.XDG_CONFIG_HOME = join(directory, 'config');
// An app without addresses fails, instead of contacting the default address.
process.env.RAFTQ_ADDRS = '';
// If a test removes RAFTQ_ADDRS, a client fails instead of searching for `.cluster`.
process.env.CLUSTER_DIR = directory;

const children = new Set<ChildProcess>();
process.on('exit', () => {
  for (const child of children) child.kill('SIGKILL');
  rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
});
for (const signal of ['SIGTERM', 'SIGINT']) process.on(signal, () => process.exit(1));

/** Polls until `probe` returns a truthy value, and returns that value. */
export async function until<T>(what: string, probe: () => T | Promise<T>): Promise<NonNullable<T>> {
  for (const deadline = performance.now() + DEADLINE_MS; ;) {
    // The last probe starts after the deadline, in case this process was stalled.
    const isLate = performance.now() >= deadline;
    const value = await probe();
    if (value) return value;
    if (isLate) throw new Error(`timed out waiting for ${what}`);
    await sleep(25);
  }
}

export function latch(): { opened: Promise<void>; open: () => void } {
  let open = () => undefined as void;
  const opened = new Promise<void>((resolve) => (open = resolve));
  return { opened, open };
}

export type Callback = (...args: unknown[]) => void;

/** Makes this process's timeouts 7 s longer, so that a loaded machine does not fail a try. */
export function extendTimeouts(t: TestContext): void {
  const { setTimeout } = globalThis;
  t.mock.method(globalThis, 'setTimeout', (callback: Callback, ms = 0, ...args: unknown[]) => (
    setTimeout(callback, ms + 7000, ...args)
  ));
}

/** Starts a worker in this process, and returns a function that stops it. */
export function work(t: TestContext, app: App, options?: WorkOptions): () => Promise<void> {
  const stopping = new AbortController();
  const done = app.work({ signal: stopping.signal, handleSignals: false, ...options });
  const stop = () => {
    stopping.abort();
    return done;
  };
  t.after(stop);
  return stop;
}

export class Process {
  output = '';
  /** Resolves to the exit code or the signal. */
  readonly exited: Promise<number | string>;
  readonly #child: ChildProcess;

  constructor(program: string, args: string[], env: NodeJS.ProcessEnv = {}, cwd?: string) {
    const child = spawn(program, args, { env: { ...process.env, ...env }, cwd, stdio: 'pipe' });
    this.#child = child;
    children.add(child);
    for (const stream of [child.stdout, child.stderr]) {
      stream.on('data', (chunk: Buffer) => (this.output += chunk.toString()));
    }
    this.exited = once(child, 'close').then(([code, signal]) => {
      children.delete(child);
      return (code ?? signal) as number | string;
    });
  }

  static node(args: string[], env: NodeJS.ProcessEnv = {}, cwd?: string): Process {
    return new Process(process.execPath, args, env, cwd);
  }

  async printed(text: string): Promise<void> {
    await until(JSON.stringify(text), () => {
      if (this.output.includes(text)) return true;
      if (!children.has(this.#child)) throw new Error(`exited without "${text}":\n${this.output}`);
      return false;
    });
  }

  /** Stops reading, as a log shipper that has died does. */
  closeOutput(): void {
    for (const stream of [this.#child.stdout, this.#child.stderr]) stream?.destroy();
  }

  signal(signal: NodeJS.Signals): void {
    this.#child.kill(signal);
  }

  stop(signal: NodeJS.Signals = 'SIGTERM'): Promise<number | string> {
    this.signal(signal);
    return this.exited;
  }
}

/** Kills every process that is still running. */
export async function stopAll(): Promise<void> {
  for (const child of children) child.kill('SIGKILL');
  await Promise.all([...children].map((child) => once(child, 'close')));
}

/** Serves HTTP on a free port. */
export async function serve(listener?: RequestListener) {
  const server = createServer(listener).listen(0, '127.0.0.1');
  await once(server, 'listening');
  const { port } = server.address() as AddressInfo;
  const close = async () => {
    server.close().closeAllConnections();
    await once(server, 'close');
  };
  return { port, address: `127.0.0.1:${port}`, close };
}

/** A UDP socket with the same number keeps other tests off the port until this process exits. */
async function reserve(port: number): Promise<boolean> {
  const lock = createSocket('udp4').unref();
  const probe = connect(port, '127.0.0.1');
  const [locked, connected] = await Promise.allSettled([
    once(lock.bind(port, '127.0.0.1'), 'listening'), once(probe, 'connect'),
  ]);
  probe.destroy();
  const isFree = locked.status === 'fulfilled' && connected.status === 'rejected';
  if (!isFree) lock.close();
  return isFree;
}

export function freePorts(count: number): Promise<number[]> {
  return Promise.all(Array.from({ length: count }, () => until('a free port', async () => {
    const port = randomInt(...PORTS);
    return (await reserve(port)) ? port : null;
  })));
}

export class Cluster {
  readonly addrs: string[];
  readonly nodes: Process[] = [];
  readonly directory = mkdtempSync(join(directory, 'cluster-'));
  readonly #binary: string;
  readonly #peers: string;
  readonly #isTls: boolean;
  readonly #isRelayed: boolean;

  private constructor(ports: number[], isTls: boolean, isRelayed: boolean) {
    if (!process.env.RAFTQ) throw new Error('set RAFTQ to the path of the raftq binary');
    this.#binary = process.env.RAFTQ;
    this.addrs = ports.map((port) => `127.0.0.1:${port}`);
    this.#peers = this.addrs.map((address, index) => `${index + 1}=${address}`).join(',');
    this.#isTls = isTls;
    this.#isRelayed = isRelayed;
  }

  /** With `relayed`, relays and `fetch` need no token, unless the nodes have `tls`. */
  static async start(size: number, { tls = false, relayed = false } = {}): Promise<Cluster> {
    const cluster = new Cluster(await freePorts(size), tls, relayed);
    if (tls) await cluster.cli('cert', 'init', '--all', '--peers', cluster.#peers, 'tls');
    for (let index = 0; index < size; index++) cluster.startNode(index);
    await cluster.ready();
    return cluster;
  }

  get env(): NodeJS.ProcessEnv {
    const ca = this.#isTls ? { RAFTQ_CA: join(this.directory, 'tls/ca.crt') } : {};
    return { RAFTQ_ADDRS: this.addrs.join(','), ...ca };
  }

  startNode(index: number): void {
    const id = String(index + 1);
    const tls = ['--tls', join(this.directory, `tls/node-${id}`), '--require-token'];
    this.nodes[index] = new Process(this.#binary, [
      'node', '--id', id, '--listen', this.addrs[index] ?? '', '--peers', this.#peers,
      '--data', join(this.directory, id), '--slots', '0', ...(this.#isTls ? tls : []),
    ], { ...this.env, RAFTQ_TRUST_SOCKET_OWNER: String(this.#isRelayed) });
  }

  async ready(): Promise<void> {
    const isReady = () => this.cli('cluster', 'ready').then(() => true, () => false);
    await until('the cluster', isReady).catch((cause: unknown) => {
      throw new Error(this.nodes.map((node) => node.output).join('\n'), { cause });
    });
  }

  /** Runs the command line as an admin, and returns its stdout. */
  async cli(...args: string[]): Promise<string> {
    const { RAFTQ_ADDRS } = this.env;
    const env = { RAFTQ_ADDRS, XDG_CONFIG_HOME: join(this.directory, 'config') };
    const options = { env, cwd: this.directory, maxBuffer: 1 << 28 };
    return (await promisify(execFile)(this.#binary, args, options)).stdout.trim();
  }

  /** Returns the response to a read of the HTTP API. */
  async get(route: string): Promise<string> {
    const socketPath = join(this.directory, '1/raftq.sock');
    const request = get({ socketPath, path: `/api/v1/${route}`, agent: false });
    const [response] = await once(request, 'response') as [IncomingMessage];
    return readText(response);
  }

  /** Waits until the leader has declared a worker lost. */
  async lost(worker: string): Promise<void> {
    const line = new RegExp(`^${worker} .*\\blost\\b`, 'm');
    await until(`the loss of ${worker}`, async () => line.test(await this.cli('workers')));
  }

  /** Returns the leader's index in `nodes`. */
  async leader(): Promise<number> {
    await this.ready();
    const status = JSON.parse(await this.cli('cluster', 'status', '--json')) as { leader: number };
    return status.leader - 1;
  }
}
