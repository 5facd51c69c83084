// The Node.js workloads of compare.py. Prints the number of jobs per second.
//
// Usage: compare_node.cjs raftq|bullmq|bullmq-waitaof submit|work ADDRESSES JOBS PACKAGE_DIRECTORY
//
// NODE_SLOTS and NODE_HANDLER_MS change the workers' slots, and how long a handler waits.
'use strict';

const { setImmediate: nextTurn, setTimeout: sleep } = require('node:timers/promises');

const QUEUE = 'jobs';
const ARGUMENT = { text: 'x'.repeat(100) };

/** The default of raftq. BullMQ's default is 1. */
const SLOTS = Number(process.env.NODE_SLOTS ?? 10);
const HANDLER_MS = Number(process.env.NODE_HANDLER_MS ?? 0);

const CHECK_INTERVAL_MS = 100;

/** The worker has failed if it calls no handler for this long. */
const STALL_MS = 30_000;

const [name, action, addresses, count, directory] = process.argv.slice(2);
const jobs = Number(count);
const library = require(directory);

/** The time of each handler call. */
const calls = [];

async function handler() {
  calls.push(performance.now());
  if (HANDLER_MS > 0) await sleep(HANDLER_MS);
}

/** Resolves when the handler has been called for all jobs, or when the worker stalls. */
async function waitForCalls() {
  const started = performance.now();
  while (calls.length < jobs && performance.now() - (calls.at(-1) ?? started) < STALL_MS) {
    await sleep(CHECK_INTERVAL_MS);
  }
}

function raftq() {
  const app = new library.App({ addrs: addresses });
  const task = app.task('empty', { queue: QUEUE }, handler);
  const work = async () => {
    const stopping = new AbortController();
    void waitForCalls().then(() => stopping.abort());
    await app.work({ slots: SLOTS, signal: stopping.signal });
  };
  return { submit: () => task.submit(ARGUMENT), work, close: () => undefined };
}

/** Returns a connection whose scripts resolve once the server and one replica have synced them. */
function replicatedConnection(options) {
  const { Redis } = require(require.resolve('ioredis', { paths: [directory] }));
  class Replicated extends Redis {
    sendCommand(command, stream) {
      const result = super.sendCommand(command, stream);
      if (!command.name.startsWith('eval')) return result;
      // WAITAOF covers all earlier writes of its connection, so concurrent scripts share one.
      this.synced ??= nextTurn().then(() => {
        this.synced = undefined;
        // Without WAIT, a replica acknowledges before its sync, and then only a second later.
        return Promise.all([this.call('WAIT', 1, 0), this.call('WAITAOF', 1, 1, 0)]);
      });
      return Promise.all([result, this.synced]).then(([value]) => value);
    }
  }
  return new Replicated({ ...options, maxRetriesPerRequest: null });
}

function bullmq(connect = (options) => options) {
  const [host, port] = addresses.split(':');
  const connection = connect({ host, port: Number(port) });
  const queue = new library.Queue(QUEUE, { connection });
  const work = async () => {
    const worker = new library.Worker(QUEUE, handler, { connection, concurrency: SLOTS });
    await waitForCalls();
    await worker.close();
    const completed = await queue.getCompletedCount();
    if (completed !== jobs) throw new Error(`${completed} of ${jobs} jobs have completed`);
  };
  const close = async () => {
    await queue.close();
    await connection.quit?.();
  };
  return { submit: () => queue.add('empty', ARGUMENT), work, close };
}

async function submitRate({ submit }) {
  // The first submit opens the connection.
  await submit();
  const started = performance.now();
  await Promise.all(Array.from({ length: jobs - 1 }, submit));
  return ((jobs - 1) * 1000) / (performance.now() - started);
}

/** Counts from the first handler call to the last, so that start and stop are excluded. */
async function workRate({ work }) {
  await work();
  if (calls.length !== jobs) throw new Error(`${calls.length} handler calls for ${jobs} jobs`);
  return ((jobs - 1) * 1000) / (calls.at(-1) - calls[0]);
}

async function main() {
  const system = { raftq, bullmq, 'bullmq-waitaof': () => bullmq(replicatedConnection) }[name]();
  console.log(await { submit: submitRate, work: workRate }[action](system));
  await system.close();
}

void main();
