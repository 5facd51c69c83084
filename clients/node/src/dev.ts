// `raftq-node dev`: a local node, and a worker that restarts when the source files change.
//
// The command runs `raftq dev -- raftq-node dev-reload`, which runs `raftq-node dev-worker`.

import { type ChildProcess, spawn } from 'node:child_process';
import { once } from 'node:events';
import { readdirSync, statSync } from 'node:fs';
import { constants } from 'node:os';
import { dirname, join, resolve } from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';

import { RaftqError, messageOf } from './errors.js';

const SIGNALS = ['SIGINT', 'SIGTERM', 'SIGHUP'] as const;

/** Files are polled, because `fs.watch` loses a file that an editor has replaced. */
const POLL_MS = 300;

const SOURCE = /\.[cm]?[jt]sx?$/;

/** Maximum number of source files and directories that are polled. */
const WATCHED_MAX = 10_000;

/** Returns the arguments with which Node.js runs a subcommand, under the same loaders. */
const own = (...args: string[]) => [...process.execArgv, join(__dirname, 'cli.js'), ...args];

function findServer(): string {
  if (process.env.RAFTQ_BINARY) return process.env.RAFTQ_BINARY;
  try {
    return require.resolve('raftq-server/bin/raftq', { paths: [process.cwd(), __dirname] });
  } catch {
    return 'raftq';
  }
}

async function exitCode(child: ChildProcess): Promise<number> {
  const [code, signal] = (await once(child, 'exit')) as [number | null, NodeJS.Signals];
  return code ?? 128 + constants.signals[signal];
}

/** Starts the node with the reloading worker, and returns the exit code. */
export async function runNode(nodeArgs: string[], workerArgs: string[]): Promise<number> {
  const command = [process.execPath, ...own('dev-reload', ...workerArgs)];
  const server = spawn(findServer(), ['dev', ...nodeArgs, '--', ...command], { stdio: 'inherit' });
  for (const signal of SIGNALS) process.on(signal, () => server.kill(signal));
  try {
    return await exitCode(server);
  } catch (error) {
    const advice = process.platform === 'linux'
      ? 'install the raftq-server package (see docs/install.md) or set RAFTQ_BINARY'
      : 'the server runs only on Linux, so use the Compose file in docs/install.md';
    throw new RaftqError('NOT_FOUND', `no raftq server found (${messageOf(error)}): ${advice}`);
  }
}

/** Returns the modification times of the source files below the directories, and the count. */
function snapshot(roots: string[]): { times: string; isComplete: boolean } {
  const directories = new Set(roots);
  const times: string[] = [];
  // The loop also visits the directories that it adds.
  for (const directory of directories) {
    if (directories.size + times.length > WATCHED_MAX) {
      return { times: times.join(), isComplete: false };
    }
    try {
      for (const entry of readdirSync(directory, { withFileTypes: true })) {
        const path = join(directory, entry.name);
        if (entry.name.startsWith('.') || entry.name === 'node_modules') continue;
        if (entry.isDirectory()) directories.add(path);
        else if (SOURCE.test(path)) {
          times.push(`${path} ${statSync(path, { throwIfNoEntry: false })?.mtimeMs ?? 0}`);
        }
      }
    } catch {
      // The directory was just removed, or belongs to another user.
    }
  }
  return { times: times.join(), isComplete: true };
}

/** Runs the worker until a signal arrives. After the worker exits, waits for a change. */
export async function reload(module: string, workerArgs: string[]): Promise<void> {
  const roots = [dirname(resolve(module)), process.cwd()];
  if (!snapshot(roots).isComplete) {
    console.error(`raftq: watching only the first ${WATCHED_MAX} files and directories`);
  }
  const stopping = new AbortController();
  const isStopping = () => stopping.signal.aborted;
  let worker: ChildProcess | undefined;
  for (const signal of SIGNALS) {
    process.on(signal, () => {
      stopping.abort();
      worker?.kill('SIGTERM');
    });
  }
  while (!isStopping()) {
    const { times } = snapshot(roots);
    const child = spawn(process.execPath, own('dev-worker', ...workerArgs), { stdio: 'inherit' });
    worker = child;
    const exited = exitCode(child).then((code) => {
      if (child.killed || isStopping()) return;
      console.error(`raftq: the worker exited with code ${code}; waiting for a file to change`);
    });
    while (!isStopping() && snapshot(roots).times === times) await sleep(POLL_MS);
    if (!isStopping()) {
      console.error('raftq: a file has changed; restarting the worker');
      child.kill('SIGTERM');
    }
    await exited;
  }
}
