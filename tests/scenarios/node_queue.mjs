// Runs the task `waits` in the test queue. Each line of stdin is a call from `wait_queues.py`.

import { createInterface } from 'node:readline';
import { setTimeout as sleep } from 'node:timers/promises';

import { app, waits } from './tasks.mjs';

const queue = app.testing();
const contexts = new Map();
let running = Promise.resolve();

app.aroundRun((job, next) => {
  contexts.set(job.id, job);
  return next();
});

const advance = (ms) => (running = running.then(() => queue.advance(ms)));

const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase());

const calls = {
  async submit(argument, options) {
    const named = Object.entries(options).map(([name, value]) => [camelCase(name), value]);
    const defaults = { id: argument.name, retries: 0, killAfter: '2m' };
    await waits.submit(argument, { ...defaults, ...Object.fromEntries(named) });
  },
  advance,
  pause: () => app.queue(waits.queue).pause(),
  resume: () => app.queue(waits.queue).resume(),
  info: (id) => queue.jobs.find((job) => job.id === id),
  waitingFor: (id) => contexts.get(id).waitingFor,
  send: (id, ...signal) => app.job(id).send(...signal).then((it) => it.status, (it) => it.code),
  cancel: (id) => app.job(id).cancel(),
  retry: (id, restart) => app.job(id).retry({ restart }).then(() => '', (it) => it.message),
};

async function runDueJobs() {
  for (;;) await sleep(20).then(() => advance(0));
}

void runDueJobs();
for await (const line of createInterface(process.stdin)) {
  const [name, ...parameters] = JSON.parse(line);
  process.stdout.write(`${JSON.stringify((await calls[name](...parameters)) ?? null)}\n`);
}
process.exit();
