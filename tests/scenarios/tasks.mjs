// The tasks of the scenarios, in Node.js. `scenarios.py` specifies them.

import { appendFileSync, existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const { App } = createRequire(import.meta.url)(process.env.SCENARIO_NODE_PACKAGE);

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

// A Standard Schema, as Zod would provide.
const validate = (value) =>
  speeds.includes(value.speed) ? { value } : { issues: [{ message: 'unknown speed' }] };

app.task('ship', { schema: { '~standard': { validate } } }, ({ speed }) => speed);

if (isNew) app.task('added', () => 'added');
