#!/usr/bin/env node
// The command `raftq-node`, which runs or applies the app that a module exports.

import { once } from 'node:events';
import { createServer } from 'node:http';
import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';
import { parseArgs } from 'node:util';

import { App, MODULE } from './app.js';
import { reload, runNode } from './dev.js';
import { stackTrace } from './error-text.js';
import { RaftqError, messageOf } from './errors.js';
import type { WorkOptions, WorkerState } from './options.js';
import { fromFlags } from './resources.js';
import { watchUncaught } from './worker/uncaught.js';

const USAGE = `Usage: raftq-node worker MODULE [OPTIONS]    run the app's tasks until SIGTERM
       raftq-node apply MODULE [--dry-run]   install the app's queue rules and crons
       raftq-node dev MODULE [OPTIONS]       start a local node, apply, and run a reloading worker

MODULE is a file that exports an App as \`app\` or by default.

Options of worker and dev:
  --slots N      maximum number of concurrent jobs (default 10)
  --queue NAME   serve only this queue; repeatable
  --tag TAG      offer this tag; repeatable
  --resource NAME=AMOUNT|A,B
                 offer an amount or devices; gpu=0, is one device; repeatable
  --name NAME    a name that no other running worker has
  --grace TIME   how long jobs may continue after SIGTERM (default 10s; dev: 2s)
  --probe [HOST:]PORT
                 respond to HTTP requests with 200 while the worker is ready, and otherwise 503;
                 without HOST, listen on all interfaces

Options of dev:
  --port N       the node's port on 127.0.0.1 (default 7101)
  --data DIR     keep the jobs in this directory

dev restarts the worker, even a crashed one, when a source file changes below the directory of
MODULE or the current one. Its server is RAFTQ_BINARY, the package raftq-server, or raftq on PATH.
For TypeScript without a build step, set NODE_OPTIONS='--import tsx'.
`;

const FLAGS = {
  worker: {
    slots: { type: 'string' },
    queue: { type: 'string', multiple: true },
    tag: { type: 'string', multiple: true },
    resource: { type: 'string', multiple: true },
    name: { type: 'string' },
    grace: { type: 'string' },
    probe: { type: 'string' },
  },
  node: { port: { type: 'string', default: '7101' }, data: { type: 'string' } },
  apply: { 'dry-run': { type: 'boolean' } },
} as const;

class UsageError extends Error {}

/** Runs a step whose `TypeError` means that a flag or variable is wrong. */
async function usage<T>(step: () => T | Promise<T>): Promise<T> {
  try {
    return await step();
  } catch (error) {
    throw error instanceof TypeError ? new UsageError(error.message) : error;
  }
}

async function load([path, ...extra]: string[]): Promise<App> {
  if (path === undefined || extra.length > 0) throw new UsageError('specify one module');
  type Exports = { app?: unknown; default?: Exports } | undefined;
  const exports = (await import(pathToFileURL(resolve(path)).href)) as Exports;
  // `import` puts the exports of CommonJS into `default`.
  const places = [exports, exports?.default].flatMap((each) => [each?.app, each?.default]);
  const app = places.find((each) => each instanceof App);
  if (!app) throw new UsageError(`${path} does not export an App as \`app\` or by default`);
  app[MODULE] = path;
  return app;
}

/** Serves the worker's state, and returns the function that updates it. */
async function serveProbe(address: string): Promise<WorkOptions['onState']> {
  const [, host, port] = /^(?:\[?(.+?)\]?:)?(\d{1,5})$/.exec(address) ?? [];
  if (port === undefined) throw new UsageError(`--probe is ${address}: expected PORT or HOST:PORT`);
  let state: WorkerState = 'connecting';
  const server = createServer((_, response) => {
    response.writeHead(state === 'ready' ? 200 : 503).end(`${state}\n`);
  });
  await once(server.listen(Number(port), host), 'listening');
  return (next) => (state = next);
}

async function apply(app: App, dryRun: boolean | undefined): Promise<number> {
  const steps = await usage(() => app.apply({ dryRun }));
  for (const { action, kind, name } of steps) {
    console.log(`${dryRun ? 'would ' : ''}${action} ${kind} ${name}`);
  }
  return steps.length;
}

/** Also handles the two internal commands of `dev`, which get the same arguments. */
async function serve(command: string, args: string[]): Promise<number> {
  const isDev = command !== 'worker';
  const options = { ...FLAGS.worker, ...FLAGS.node };
  const config = { args, options, allowPositionals: true };
  if (!isDev) await usage(() => parseArgs({ ...config, options: FLAGS.worker }));
  const { values, positionals } = await usage(() => parseArgs(config));
  const [module, ...extra] = positionals;
  if (module === undefined || extra.length > 0) throw new UsageError('specify one module');
  if (command === 'dev') {
    const data = values.data === undefined ? [] : ['--data', values.data];
    return runNode(['--port', values.port, ...data], args);
  }
  if (command === 'dev-reload') return reload(module, args).then(() => 0);
  const { slots, queue: queues, tag: tags, name, grace = isDev ? '2s' : undefined, probe } = values;
  const resources = await usage(() => fromFlags(values.resource));
  const onState = probe === undefined ? undefined : await serveProbe(probe);
  const app = await load(positionals);
  if (isDev) await apply(app, false);
  const count = slots === undefined ? undefined : Number(slots);
  await usage(() => app.work({ slots: count, queues, tags, resources, name, grace, onState }));
  return 0;
}

/** Returns the exit code. */
async function main([command = '', ...args]: string[]): Promise<number> {
  if ([command, ...args].some((each) => each === '--help' || each === '-h')) {
    process.stdout.write(USAGE);
  } else if (['worker', 'dev', 'dev-reload', 'dev-worker'].includes(command)) {
    return serve(command, args);
  } else if (command === 'apply') {
    const config = { args, options: FLAGS.apply, allowPositionals: true };
    const { values: { 'dry-run': dryRun }, positionals } = await usage(() => parseArgs(config));
    const steps = await apply(await load(positionals), dryRun);
    if (steps === 0) console.log('The app declares no queue rules or crons.');
  } else {
    throw new UsageError(`expected worker, apply or dev\n\n${USAGE.trimEnd()}`);
  }
  return 0;
}

/** Exits even if the application still has open connections or stuck handlers. */
function exit(code: number): void {
  process.stdout.write('', () => process.stderr.write('', () => process.exit(code)));
}

// Node.js would print all properties of an uncaught error, also before the worker starts.
watchUncaught();

main(process.argv.slice(2)).then(exit, (error: unknown) => {
  const isExpected = error instanceof UsageError || error instanceof RaftqError;
  console.error('raftq-node:', isExpected ? messageOf(error) : stackTrace(error));
  exit(error instanceof UsageError ? 2 : 1);
});
