// Interprets the programs of `generator.py` and `handlers.py`. With the arguments SLOTS and
// GRACE_MS, it is a worker. Without them, it submits the programs on stdin.

import { AsyncLocalStorage } from 'node:async_hooks';
import {
  existsSync, mkdirSync, openSync, readdirSync, rmSync, writeFileSync, writeSync,
} from 'node:fs';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';

import { interpretWaits } from './wait_interpreter.mjs';

const { App } = createRequire(import.meta.url)(process.env.PROGRAM_NODE_PACKAGE);

const POLL_MS = 10;
const GATE_POLL_MS = 50;
const CLEANUP_MS = 50;

const defaults = { queue: 'programs', lease: '2m' };
const app = new App({ name: 'programs', defaults, requestTimeout: '50s' });
const events = openSync('events.jsonl', 'a');
const owner = new AsyncLocalStorage();
const setting = new AsyncLocalStorage();
setting.enterWith('imported');

function record(event, job, fields) {
  const origin = { worker: process.env.PROGRAM_WORKER, pid: process.pid, ms: Date.now() };
  writeSync(events, `${JSON.stringify({ event, job, ...fields, ...origin })}\n`);
}

const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

const interpret = app.task('interpret', async ({ name: jobName, ops }, job) => {
  const note = (event, fields) =>
    record(event, jobName, { attempt: job.attempt, fence: String(job.fence), ...fields });
  const isDeployed = () => existsSync(`${jobName.split('.')[0]}.deployed`);
  const [rows, directories, result] = [[], new Set(), []];

  async function effect(name, ms, fails = 0, inner = []) {
    note('begin', { name });
    try {
      await run(inner);
    } catch (error) {
      note('end', { name, outcome: 'aborted' });
      throw error;
    }
    if (ms !== null) await sleep(ms);
    note('end', { name, outcome: job.attempt <= fails ? 'failed' : 'ok' });
    if (job.attempt <= fails) throw new Error('planned');
    rows.push(name);
    for (const path of directories) writeFileSync(`${path}/${name.replace('/', '-')}`, '');
    return `${jobName}/${name}/${job.fence}`;
  }

  async function opensBefore(gate, isStopped) {
    if (job.attempt > 1) return true;
    note('gate');
    while (!existsSync(`${jobName}.${gate}`)) {
      if (isStopped()) return false;
      await sleep(GATE_POLL_MS);
    }
    return true;
  }

  const actions = {
    // A save cannot be interrupted, so `impatient` has no effect.
    async step({ name, ms, fails, ops }, begun) {
      const value = await job.step(name, () => {
        begun?.();
        return effect(name, ms, fails, ops);
      });
      note('saved', { name, value });
    },
    async cursor({ name, count, ms }) {
      const cursor = await job.cursor(name, 0);
      while (cursor.value < count) {
        await effect(`${name}/${cursor.value}`, ms);
        await cursor.save(cursor.value + 1);
      }
    },
    async parallel({ branches }) {
      const running = branches.map(run);
      // The library waits for steps. A cursor's items are plain code, which the handler must await.
      if (branches.flat().some(({ op }) => op === 'cursor')) await Promise.allSettled(running);
      await Promise.all(running);
    },
    async race({ name, branches, helpers }) {
      const through = async (count, ops) => await (count > 0 ? through(count - 1, ops) : run(ops));
      const running = branches.map((ops, index) => through(helpers[index], ops).then(() => index));
      note('won', { name, winner: await Promise.race(running) });
      await Promise.all(running);
    },
    detach: ({ step }) =>
      new Promise((resolve, reject) => actions.step(step, resolve).then(resolve, reject)),
    fail({ fails }) {
      if (job.attempt > fails) return;
      note('fail');
      throw new Error('planned');
    },
    async hang({ cancel }) {
      if (!cancel && job.attempt > 1) return;
      note('hang', { cancel });
      while (!job.signal.aborted) await sleep(POLL_MS);
      await sleep(CLEANUP_MS);
      throw new Error('planned');
    },
    async deploy() {
      note('deploy');
      while (!isDeployed()) await sleep(POLL_MS);
    },
    block({ ms }) {
      note('deploy');
      while (!isDeployed()) block(POLL_MS);
      block(ms);
    },
    context() {
      owner.enterWith(jobName);
      note('context');
    },
    async lock({ name, ops }) {
      const path = `held/${jobName}.lock-${name}`;
      writeFileSync(path, '', { flag: 'wx' });
      try {
        await run(ops);
      } finally {
        // Real cleanup takes more than one turn of the event loop.
        await sleep(POLL_MS);
        rmSync(path);
        note('unlock', { name });
      }
    },
    async transaction({ name, ops }) {
      const first = rows.length;
      try {
        await run(ops);
      } catch (error) {
        note('rollback', { name });
        throw error;
      }
      note('commit', { name, outcome: rows.slice(first).sort().join() });
    },
    async directory({ name, ops }) {
      const path = `held/${jobName}.${job.fence}.directory-${name}`;
      mkdirSync(path);
      directories.add(path);
      try {
        await run(ops);
        result.push(readdirSync(path).sort().join());
      } finally {
        directories.delete(path);
        rmSync(path, { recursive: true });
      }
    },
    async undo({ name, ops }) {
      try {
        await run(ops);
      } catch (error) {
        note('undo', { name, outcome: `${error.name} ${error.why ?? ''}` });
        throw error;
      }
    },
    setting: () => result.push(setting.getStore() ?? 'unset'),
    async gate({ name }) {
      if (await opensBefore(name, () => job.signal.aborted)) return;
      await job.step('aborted', () => note('step after the abort'));
    },
    async scan({ name }) {
      let isStopped = job.signal.aborted;
      job.signal.addEventListener('abort', () => (isStopped = true));
      const work = async () => ((await opensBefore(name, () => isStopped)) ? 'whole' : 'partial');
      result.push(await job.step('scan', work));
    },
  };

  async function run(ops) {
    for (const op of ops) await actions[op.op](op);
  }

  note('start', { inherited: owner.getStore() });
  let outcome;
  try {
    await run(ops);
    outcome = 'ok';
    return result;
  } finally {
    note('exit', { outcome });
  }
});

app.task('interpret_waits', interpretWaits);

const grouped = app.task('grouped', { queue: 'groups' }, ({ name }) => record('ran', name));
const keyed = app.task('keyed', { queue: 'keys' }, ({ name }) => record('ran', name));

const node = app.task('node', (inputs, job) => {
  record('ran', job.meta.node, { id: job.id, inputs: [inputs].flat() });
  return job.id;
});

function prepareJob({ name, id, ops, retries, ...job }) {
  const times = { timeout: job.timeout_ms ?? undefined, killAfter: job.kill_after_ms };
  const options = { id, retries, backoff: 0, backoffMax: 0, lease: job.lease_ms, ...times };
  return interpret.with({ name, ops }, options);
}

function submitCall({ name, bytes, group, key, replace }) {
  const argument = { name, padding: 'x'.repeat(bytes) };
  if (group) return grouped.submit(argument, { group });
  return keyed.submit(argument, { unique: key, replace });
}

async function submitFlow({ nodes, has_ids: hasIds }) {
  const steps = [];
  for (const { name, id, inputs } of nodes) {
    const options = { id: hasIds ? id : undefined, meta: { node: name } };
    const sources = inputs.map((position) => steps[position]);
    if (sources.length === 0) steps.push(node.with([], options));
    else steps.push((sources.length === 1 ? sources[0] : app.all(sources)).pipe(node, options));
  }
  await steps.at(-1).submit();
}

async function submitRivals({ id, shared, cancelled, kept }) {
  const first = node.with([], { id, delay: '1h', meta: { node: shared } });
  const handle = await first.pipe(node, { meta: { node: cancelled } }).submit();
  await first.pipe(node, { meta: { node: kept } }).submit();
  await handle.cancel();
  await app.job(id).runNow();
}

async function submit(program) {
  const calls = {
    jobs: () => [app.all(program.jobs.map(prepareJob)).submit()],
    submits: () => program.calls.map(submitCall),
    flow: () => [submitFlow(program)],
    rivals: () => [submitRivals(program)],
  }[program.kind]();
  const name = String(program.number);
  for (const { reason } of await Promise.allSettled(calls)) {
    if (reason) record('rejected', name, { error: String(reason), is_unknown: !!reason.unknown });
  }
  record('submitted', name);
}

const [slots, grace] = process.argv.slice(2).map(Number);
if (slots) {
  await app.work({ slots, grace });
} else {
  const submits = [];
  for await (const line of createInterface(process.stdin)) submits.push(submit(JSON.parse(line)));
  await Promise.all(submits);
}
