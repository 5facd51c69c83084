// Interprets the programs of `language.py`. With the arguments SLOTS and GRACE_MS, it is a worker.
// Without them, it serves `queues.TestQueue`.

import { appendFileSync, readFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { createInterface } from 'node:readline';
import { setTimeout as pause } from 'node:timers/promises';

const { App, ChildFailed, Final, RetryAfter, WaitTimeout } =
  createRequire(import.meta.url)(process.env.PROGRAM_NODE_PACKAGE);

const SHORT_MS = 100;
const RETRIED = '|';

const defaults = { queue: 'programs', lease: '2m' };
const app = new App({ name: 'replay', defaults, requestTimeout: '50s' });

class Outage extends Error {}
class Slow extends Error {}
class Fatal extends Final {}

class Declined extends Error {
  constructor(message, code) {
    super(message);
    this.code = code;
  }
}

class HttpError extends Error {
  response = { status: 402, data: { why: 'http' } };
}

const CLASSES = {
  outage: Outage, declined: Declined, expired: Declined, http: HttpError, slow: Slow, final: Fatal,
  timeout: WaitTimeout, child: ChildFailed,
};

/** The ways to run branches, each of which is a function. Only a race has a result. */
const PARALLEL = {
  all: async (branches) => void await Promise.all(branches.map((start) => start())),
  async settled(branches) {
    const results = await Promise.allSettled(branches.map((start) => start()));
    for (const { status, reason } of results) if (status === 'rejected') throw reason;
  },
  async pool(branches, limit) {
    const running = [];
    for (const start of branches) running.push(running.at(-limit)?.then(start, start) ?? start());
    await Promise.all(running);
  },
  async later([first, second]) {
    const later = first();
    later.catch(() => undefined);
    await second();
    await later;
  },
  race: (branches) => Promise.race(branches.map((start) => start())),
};

async function interpret({ journal, fails, ops: program }, job) {
  const [cursors, errors] = [new Map(), []];
  const record = (event) => appendFileSync(journal, `${event}\n`);
  const count = (event) =>
    readFileSync(journal, 'utf8').split('\n').filter((each) => each === event).length;

  const conditions = {
    seen: ({ name }) => count(name) + count(`${name}!`) > 0,
    attempt: ({ least }) => job.attempt >= least,
    cursor: ({ name, least }) => cursors.get(name).value >= least,
    caught: () => errors.length > 0,
    code: ({ name }, caught) => caught.code === name,
    response: ({ name }, caught) => caught.response.data.why === name,
  };

  const raised = {
    rethrow: (_, caught) => caught,
    error: (_, caught) => new Error('the program has failed', caught && { cause: caught }),
    final: () => new Final('the program has given up'),
    retry: ({ counts }) => new RetryAfter(SHORT_MS, { counts }),
    'retry-from': ({ counts }) => {
      const cause = errors.length > 1 ? new AggregateError(errors) : errors[0];
      return new RetryAfter(SHORT_MS, { counts, cause });
    },
  };

  // An action returns true to leave its loop.
  const actions = {
    do({ name }) {
      const { times, kind } = fails[name] ?? { times: 0 };
      const hasFailed = times === null ? count(RETRIED) === 0 : count(`${name}!`) < times;
      record(hasFailed ? `${name}!` : name);
      if (hasFailed) throw new CLASSES[kind](`planned ${kind}`, kind);
    },
    pause: ({ ms }) => pause(ms),
    async crash({ name }) {
      if (count(name) > 0) return;
      record(name);
      await new Promise(() => undefined);
    },
    async step({ name, body, fallback }) {
      const work = () => run(body).then(() => true);
      const hasSucceeded = await job.step(name, fallback ? () => work().catch(() => false) : work);
      return !hasSucceeded && run(fallback);
    },
    async try({ body, catch: kinds, handler, otherwise, cleanup }, caught) {
      try {
        try {
          if (await run(body, caught)) return true;
        } catch (error) {
          if (!kinds.some((kind) => error instanceof CLASSES[kind])) throw error;
          errors.push(error);
          return await run(handler, error);
        }
        return await run(otherwise, caught);
      } finally {
        await run(cleanup, caught);
      }
    },
    raise(op, caught) {
      throw raised[op.how](op, caught);
    },
    async wait({ name, ms, signal }) {
      await job.waitFor(name, { timeout: ms, signal: signal ?? undefined });
    },
    sleep: ({ name, ms }) => job.sleep(name, ms),
    send: ({ name }) => app.job(job.id).send(name, true),
    async call({ name, branches, is_array: isArray, ms: timeout }) {
      const children = branches.map((ops) => tasks.replay.with({ journal, fails, ops }));
      if (isArray) await job.callAll(name, children, { timeout });
      else await job.call(name, children[0], { timeout });
    },
    cursor: async ({ name }) => cursors.set(name, await job.cursor(name, 0)),
    save: ({ name, value }) => cursors.get(name).save(value ?? cursors.get(name).value + 1),
    if: (op, caught) => run(conditions[op.test](op, caught) ? op.body : op.otherwise, caught),
    block: async ({ body }, caught) => void await run(body, caught),
    break: () => true,
    parallel: ({ how, branches, limit }) =>
      PARALLEL[how](branches.map((ops) => () => run(ops)), limit),
  };

  async function run(ops, caught) {
    for (const op of ops) if ((await actions[op.op](op, caught)) === true) return true;
    return false;
  }

  await run(program);
}

const tasks = {
  replay: app.task('replay', interpret),
  replay_final_on: app.task('replay_final_on', { finalOn: [Declined] }, interpret),
};

/** Each job gets a new test queue. */
async function serve() {
  let queue, job;
  const methods = {
    async submit({ task, argument, retries }) {
      queue?.close();
      queue = app.testing();
      job = await tasks[task].submit(argument, { retries, backoff: 0 });
    },
    async state() {
      await queue.advance(SHORT_MS);
      const { status, error, waitingFor } = await job.info();
      const isIdle = queue.jobs.every((each) => each.status !== 'pending');
      return { status, error, waiting_for: waitingFor ?? null, is_idle: isIdle };
    },
    send: ({ signal }) => job.send(signal, true),
    cancel: () => job.cancel(),
    async retry({ redo, restart, workflow }) {
      if (workflow) await job.retryWorkflow();
      else await job.retry(redo ? { redo } : { restart });
    },
  };
  for await (const line of createInterface(process.stdin)) {
    const { method, ...options } = JSON.parse(line);
    const response = await methods[method](options).then(
      (result) => ({ result: result ?? null }),
      (error) => ({ refusal: String(error) }),
    );
    process.stdout.write(`${JSON.stringify(response)}\n`);
  }
  queue?.close();
}

const [slots, grace] = process.argv.slice(2).map(Number);
await (slots ? app.work({ slots, grace }) : serve());
