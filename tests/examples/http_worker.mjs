// A worker that uses only the HTTP API, as docs/http-workers.md describes it. For an application,
// use the Node.js package.
//
// Put your code in `work`, and pass `signal` to every operation that it awaits. If it does not stop
// within `kill_after` of the abort, the worker exits with code 1. A handler that blocks the event
// loop also blocks the heartbeats, so move synchronous work of more than 1 s to a thread or a child
// process. To reach a remote node, use `https` and add an `authorization` header in `ask`.
// On SIGTERM, the worker finishes its job and exits with code 0.
// Usage: node http_worker.mjs NAME QUEUE

import { randomBytes, randomInt } from 'node:crypto';
import { setTimeout as sleep } from 'node:timers/promises';
import { inspect } from 'node:util';

const nodes = (process.env.RAFTQ_ADDRS ?? '127.0.0.1:7101').split(',');
const [name, queue] = process.argv.slice(2);
const secret = randomBytes(16).toString('hex');
const above = (number) => number + BigInt(2 ** 20 + randomInt(2 ** 20));
let next = above(BigInt(Date.now()) << 20n); // the incarnation to register next
let incarnation, hasLeases, renewed; // `renewed` is when the last successful heartbeat was sent

// Returns the job's output, or throws its error. `signal` aborts when the job must stop.
async function work(job, signal) {
  signal.throwIfAborted();
  return `did ${job.payload}`;
}

// Tries the nodes in turn until one responds. Every request of a worker is safe to repeat.
async function ask(verb, body, cancel) {
  while (!cancel?.aborted) {
    const [node, sent] = [nodes[0], performance.now()];
    const request = new AbortController();
    const abort = () => request.abort();
    const timer = setTimeout(abort, verb === 'heartbeat' ? 1000 : 2500);
    cancel?.addEventListener('abort', abort);
    try {
      const response = await fetch(`http://${node}/api/v1/workers/${name}:${verb}`, {
        method: 'POST', headers: { 'content-type': 'application/json' },
        body: JSON.stringify(body), signal: request.signal,
      });
      if (response.ok && verb !== 'report') renewed = sent;
      const isFinal = response.status < 429 && response.status !== 408;
      if (isFinal) return { status: response.status, ...await response.json() };
    } catch {
      if (cancel?.aborted) break; // otherwise the node is down
    } finally {
      clearTimeout(timer);
      cancel?.removeEventListener('abort', abort);
    }
    if (nodes[0] === node) nodes.push(nodes.shift());
    await sleep(200);
  }
  return {};
}

function success(result) {
  const isRaw = typeof result === 'string' || result instanceof Uint8Array;
  const isEmpty = result === undefined || result === null;
  const output = Buffer.from(isRaw ? result : isEmpty ? '' : JSON.stringify(result));
  if (output.length > 16384) throw new Error(`the result has ${output.length} bytes; at most 16384`);
  return { output_base64: output.toString('base64') };
}

function failure(error) {
  const isText = typeof error === 'string' || error instanceof Error;
  return { error: (isText ? String(error) : inspect(error)).slice(0, 1024) || 'failed' };
}

// Returns the attempts of `kept` that this worker no longer owns.
async function register(kept, cancel, tries = 20) {
  const body = { queues: [queue], gave_up: incarnation };
  const keys = { incarnation: String(next), process: secret, kept };
  let response = await ask('register', { ...body, ...keys }, cancel);
  if (response.status === 400) response = await ask('register', body, cancel); // an older node
  const current = BigInt(response.incarnation ?? 0);
  const isObsolete = response.status === 409 && current > 0;
  if (isObsolete && incarnation && current > next) throw new Error(`the name ${name} is in use`);
  next = above(current > next ? current : next);
  if (isObsolete) return register(kept, cancel);
  // After a token change, the old token holds the name until its incarnation is declared lost.
  if (response.status === 403 && tries) return sleep(500).then(() => register(kept, cancel, tries - 1));
  if (response.status > 200) throw new Error(response.message);
  ({ incarnation, leases: hasLeases } = response);
  return hasLeases ? response.withdrawn : kept;
}

// Sends heartbeats until `done` aborts, and registers again after an outage.
async function keep(job, attempt, abort, done) {
  while (await sleep(500, true, { signal: done }).catch(() => false)) {
    const { status, leases, withdrawn } = await ask('heartbeat', { incarnation, jobs: [attempt] });
    job.lease_ms = Math.max(job.lease_ms, leases?.[0]?.lease_ms ?? 0);
    const lost = status === 200 ? withdrawn : await register([attempt]);
    if (lost.length) abort.abort('the attempt was withdrawn');
  }
}

async function run(job) {
  job.payload ??= Buffer.from(job.payload_base64, 'base64');
  job.lease_ms ??= 3000;
  const killAfter = job.kill_after_ms ?? 5000;
  const attempt = { id: job.id, fence: job.fence };
  const [abort, done] = [new AbortController(), new AbortController()];
  const deadline = performance.now() + Number(job.timeout_ms ?? Infinity);
  const checkTime = () => {
    if (performance.now() >= deadline) abort.abort(`timed out after ${job.timeout_ms} ms`);
  };
  const expired = 'its lease expired';
  const checkLease = () => {
    const limit = job.lease_ms * 0.99 - 500 - Math.min(killAfter, job.lease_ms / 2);
    if (hasLeases && performance.now() - renewed >= Math.max(2500, limit)) abort.abort(expired);
  };
  const timers = [setInterval(checkTime, 100), setInterval(checkLease, 100)];
  const keeping = keep(job, attempt, abort, done.signal);
  // Only the end of the process can stop a handler that ignores the signal.
  const { signal } = abort;
  const stuck = new Promise((resolve) => signal.addEventListener('abort', () => {
    timers.push(setTimeout(resolve, killAfter, 'stuck'));
  }));

  const outcome = await Promise.race([work(job, signal).then(success).catch(failure), stuck]);
  checkTime();
  const end = signal.aborted ? failure(signal.reason) : outcome;
  if (signal.reason === expired) end.interrupted = true;
  const { status } = await ask('report', { jobs: [{ ...attempt, ...end }] });
  if (status !== 200) {
    await ask('report', { jobs: [{ ...attempt, error: `the report was rejected with ${status}` }] });
  }
  timers.forEach(clearTimeout);
  done.abort();
  await keeping;
  if (outcome === 'stuck') {
    console.error(`exiting, because the handler of job ${job.id} did not stop`);
    process.exitCode = 1;
    stop.abort();
  }
}

const stop = new AbortController();
for (const signal of ['SIGTERM', 'SIGINT']) process.on(signal, () => stop.abort());

await register([], stop.signal);
while (!stop.signal.aborted) {
  const { status, jobs, intake } = await ask('reserve', { incarnation, wait: '1s' }, stop.signal);
  if (stop.signal.aborted) break;
  if (status !== 200) await register([], stop.signal); // the cluster has declared this worker lost
  else if (jobs.length) await run(jobs[0]);
  else if (intake === 'drain') break;
}
if (incarnation) await ask('release', { incarnation, leaving: true }, AbortSignal.timeout(5000));
process.exit();
