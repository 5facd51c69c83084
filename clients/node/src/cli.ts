#!/usr/bin/env node
// The command `raftq-node`, which runs or applies the app that a module exports.

import { resolve } from 'node:path';
import { pathToFileURL } from 'node:url';
import { parseArgs } from 'node:util';

import { App } from './app.js';
import { stackTrace } from './error-text.js';
import { RaftqError, messageOf } from './errors.js';
import { watchUncaught } from './worker/uncaught.js';

const USAGE = `Usage: raftq-node worker MODULE [OPTIONS]    run the app's tasks until SIGTERM
       raftq-node apply MODULE [--dry-run]   install the app's queue rules and crons

MODULE is a file that exports an App as \`app\` or by default.

Options of worker:
  --slots N      maximum number of concurrent jobs (default 10)
  --queue NAME   serve only this queue; repeatable
  --tag TAG      offer this tag; repeatable
  --name NAME    a name that no other running worker has
  --grace TIME   how long jobs may continue after SIGTERM (default 10s)
`;

const FLAGS = {
  worker: {
    slots: { type: 'string' },
    queue: { type: 'string', multiple: true },
    tag: { type: 'string', multiple: true },
    name: { type: 'string' },
    grace: { type: 'string' },
  },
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
  return app;
}

async function main([command, ...args]: string[]): Promise<void> {
  if ([command, ...args].some((each) => each === '--help' || each === '-h')) {
    process.stdout.write(USAGE);
  } else if (command === 'worker') {
    const config = { args, options: FLAGS.worker, allowPositionals: true };
    const { values, positionals } = await usage(() => parseArgs(config));
    const { slots, queue: queues, tag: tags, name, grace } = values;
    const app = await load(positionals);
    const count = slots === undefined ? undefined : Number(slots);
    await usage(() => app.work({ slots: count, queues, tags, name, grace }));
  } else if (command === 'apply') {
    const config = { args, options: FLAGS.apply, allowPositionals: true };
    const { values: { 'dry-run': dryRun }, positionals } = await usage(() => parseArgs(config));
    const app = await load(positionals);
    const steps = await usage(() => app.apply({ dryRun }));
    for (const { action, kind, name } of steps) {
      console.log(`${dryRun ? 'would ' : ''}${action} ${kind} ${name}`);
    }
    if (steps.length === 0) console.log('The app declares no queue rules or crons.');
  } else {
    throw new UsageError(`expected worker or apply\n\n${USAGE.trimEnd()}`);
  }
}

/** Exits even if the application still has open connections or stuck handlers. */
function exit(code: number): void {
  process.stdout.write('', () => process.stderr.write('', () => process.exit(code)));
}

// Node.js would print all properties of an uncaught error, also before the worker starts.
watchUncaught();

main(process.argv.slice(2)).then(() => exit(0), (error: unknown) => {
  const isExpected = error instanceof UsageError || error instanceof RaftqError;
  console.error('raftq-node:', isExpected ? messageOf(error) : stackTrace(error));
  exit(error instanceof UsageError ? 2 : 1);
});
