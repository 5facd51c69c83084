// The tasks of the scenarios, in Node.js. `scenarios.py` specifies them.

import { appendFileSync, existsSync, readFileSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const { App, ChildFailed, Final, WaitTimeout } =
  createRequire(import.meta.url)(process.env.SCENARIO_NODE_PACKAGE);

export const app = new App({ name: 'scenarios' });
const isNew = process.env.SCENARIO_VERSION === 'new';
const speeds = isNew ? ['standard', 'express'] : ['standard'];

const record = (name, event) => appendFileSync(`${name}.events`, `${event}\n`);

app.task('hold', async ({ name, obeys }, job) => {
  record(name, 'start');
  let isNotified = false;
  while (!existsSync(`${name}.release`)) {
    if (job.signal.aborted && !isNotified) {
      isNotified = true;
      record(name, 'notified');
      if (obeys) {
        await sleep(50);
        break;
      }
    }
    await sleep(20);
  }
  record(name, 'end');
  return process.pid;
});

app.task('fail', ({ url }) => {
  throw new Error('cannot charge', { cause: new Error(`no route to ${url}`) });
});

app.task('crash', () => process.exit(70));

app.task('quotes', ({ count }) => '"'.repeat(count));

app.task('steps', async ({ name, count, pause_ms: pauseMs, hold_at: holdAt }, job) => {
  const work = async (number) => {
    record(name, `run:${number}:${job.fence}`);
    job.log(`in step ${number}`);
    await sleep(pauseMs);
    while (number === holdAt && !existsSync(`${name}.release`)) await sleep(20);
    return `${number}:${job.fence}`;
  };
  const starts = await job.cursor('starts', 0);
  await starts.save(starts.value + 1);
  const values = [];
  for (let number = 0; number < count; number++) {
    values.push(await job.step(String(number), () => work(number)));
  }
  return values;
});

app.task('phases', async ({ name, shape, cleanup_ms: cleanupMs }, job) => {
  const note = (event) => record(name, `${event}@${Date.now()}`);
  const pause = (ms) => sleep(ms, undefined, { signal: job.signal });
  const run = async (...actions) => {
    for (const action of actions) await action();
  };
  const step = (stepName, ...actions) => () =>
    job.step(stepName, () => run(() => note(`run:${stepName}`), ...actions));
  const hang = async () => {
    note('hang');
    for (;;) await pause(1000);
  };
  const wait = async () => {
    note('wait');
    while (!existsSync(`${name}.release`)) await pause(20);
  };
  const commit = () => pause(300).then(() => note('commit'));
  let saves;
  const save = async () => {
    saves ??= await job.cursor('saves', 0);
    await saves.save(saves.value + 1);
    note('save');
  };
  const branches = {
    outside: [[hang]],
    inside: [[step('a', hang)]],
    commit: [[step('a', wait), commit]],
    next: [[step('a', wait), commit, step('b', commit)]],
    nested: [[step('a', wait, step('b', commit), save), save, hang]],
    parallel: [[step('a', wait, commit), commit], [wait, step('b', commit)]],
  }[shape];
  try {
    await Promise.all(branches.map((actions) => run(...actions)));
  } catch (error) {
    note('abort');
    for (const end = Date.now() + cleanupMs; Date.now() < end; await sleep(100)) note('cleaning');
    note('cleaned');
    throw error;
  }
  return null;
});

app.task('misuse', async ({ bytes }, job) => {
  for (let round = 0; round < 2; round++) await job.step('twice', () => 'x'.repeat(bytes));
});

function parseString(value) {
  if (typeof value !== 'string') throw new TypeError('expected a string');
  return value;
}

const words = (path) => readFileSync(path, 'utf8').trim().split(/\s+/);

// A task has a fixed queue, and the worker serves all queues of its app.
const unservedTask = (queue) => new App({ name: 'other' }).task('waits', { queue }, () => null);

function prepareChild({ argument, options }) {
  const { after, queue, kill_after: killAfter, ...named } = Object.assign({}, ...options);
  if (killAfter) named.killAfter = killAfter;
  delete named.keep_output; // A task keeps its whole result.
  const prepared = (queue === waits.queue ? waits : unservedTask(queue)).with(argument, named);
  return after ? prepared.pipe(waits) : prepared;
}

export const waits = app.task('waits', async ({ name, actions, ms }, job) => {
  const values = [];
  const step = (label) => job.step(label, () => record(name, `run:${label}`));
  const holdUntil = async (signal) => {
    record(name, 'hold');
    while (!existsSync(`${name}.release`)) await sleep(20, undefined, { signal });
  };
  const hold = () => holdUntil(job.signal);
  const need = async (label, options) => {
    values.push(await job.waitFor(label, { timeout: ms, parse: parseString, ...options }));
  };
  const wait = (label, options) => need(label, options).catch((error) => {
    if (!(error instanceof WaitTimeout)) throw error;
    values.push('timeout');
  });
  const charge = async (label) => {
    const isRepeated = words(`${name}.events`).includes(`run:${label}`);
    record(name, `run:${label}`);
    if (!isRepeated || label.startsWith('down')) throw new Error('declined');
  };
  const ignoreDeclined = (error) => {
    if (error.message !== 'declined') throw error;
  };
  const fail = () => {
    if (!existsSync(`${name}.release`)) throw new Error('not released');
  };
  const results = async (label, method = 'callAll') => {
    const { is_list: isList, children } = JSON.parse(readFileSync(`${name}.${label}.call`, 'utf8'));
    const [prepared, options] = [children.map(prepareChild), { timeout: ms }];
    return isList ? job[method](label, prepared, options) : job.call(label, prepared[0], options);
  };
  const call = async (label) => values.push(...(await results(label)).flat());
  let earlyResult;
  const undo = async (error) => {
    await hold();
    await step('undo').catch(() => undefined);
    throw error;
  };
  const verbs = {
    step,
    hold,
    need,
    fail,
    bill: (label) => job.step(label, () => {
      record(name, `run:${label}`);
      fail();
    }),
    deny: (label) => job.step(label, () => {
      record(name, `run:${label}`);
      if (!existsSync(`${name}.release`)) throw new Final('not released');
    }),
    work: (label) => job.step(label, () => {
      record(name, `run:${label}`);
      return hold();
    }),
    trip: (label) => {
      const starts = words(`${name}.events`).filter((event) => event === 'start');
      if (starts.length === Number(label)) throw new Error('tripped');
    },
    say: (label) => values.push(label),
    big: (label) => values.push('x'.repeat(Number(label))),
    ignore: () => holdUntil(undefined),
    poll: () => hold().catch(() => holdUntil(undefined)),
    call,
    settle: async (label) => {
      for (const it of await results(label, 'callAllSettled')) {
        values.push(...(it.value ?? [it.reason.status]));
      }
    },
    measure: async (label) => {
      values.push(String((await results(label)).flat().reduce((sum, it) => sum + it.length, 0)));
    },
    rescue: (label) => call(label).catch((error) => {
      if (error instanceof WaitTimeout) return values.push('timeout');
      if (!(error instanceof ChildFailed)) throw error;
      writeFileSync(`${name}.error`, `child ${error.jobId} is ${error.status}: ${error.error}`);
      return values.push('failed');
    }),
    'call-catch': (label) => call(label).catch(undo),
    'call-inside': (label) => job.step('outer', () => call(label)),
    'call-both': (label) => Promise.all([call(label), call('other')]),
    sleep: (label) => job.sleep(label, ms),
    wait,
    round: (label) => wait(label, { signal: 'message' }),
    peek: (label) => wait(label, { signal: 'message', timeout: 0 }),
    try: (label) =>
      job.step(label, () => charge(label)).then(() => (earlyResult = [label]), ignoreDeclined),
    decide: (label) => job.step(label, () => charge(label).catch(ignoreDeclined)),
    ask: (label) => Promise.all([
      job.step('slow', () => hold().then(() => charge('slow'))),
      label === 'nap' ? job.sleep(label, ms) : need(label),
    ]),
    race: async (label) => {
      const slow = job.step('slow', () => hold().then(() => 'done'));
      const first = await Promise.race([slow, job.sleep(label, ms)]);
      await step(first === 'done' ? 'confirm' : 'refund');
    },
    swallow: (label) => need(label).catch(() => undefined),
    insist: async (label) => {
      while (!existsSync(`${name}.release`)) {
        if (await need(label).then(() => true, () => sleep(50))) return;
      }
    },
    catch: (label) => need(label).catch(undo),
    inside: (label) => job.step('outer', () => need(label)),
    both: (label) => Promise.all([need(label), need('other')]),
    beside: (label) => Promise.all([
      job.step('slow', async () => {
        await hold();
        if (existsSync(`${name}.fail`)) throw new Final('slow failed');
      }),
      need(label),
    ]),
  };
  appendFileSync(`${name}.ids`, `${job.id}\n`);
  record(name, 'start');
  job.log('started');
  try {
    const deployed = existsSync(`${name}.actions`) ? words(`${name}.actions`) : actions;
    for (const [verb, label] of deployed.map((action) => action.split(':'))) {
      await verbs[verb](label);
      if (earlyResult) return earlyResult;
    }
    return values;
  } finally {
    record(name, 'finally');
  }
});

// A Standard Schema, as Zod would provide.
const validate = (value) =>
  speeds.includes(value.speed) ? { value } : { issues: [{ message: 'unknown speed' }] };

app.task('ship', { schema: { '~standard': { validate } } }, ({ speed }) => speed);

if (isNew) app.task('added', () => 'added');
