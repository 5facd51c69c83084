// The application of `declarations.py`, in Node.js.

import { appendFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const { App } = createRequire(import.meta.url)(process.env.SCENARIO_NODE_PACKAGE);
const { name, version, rules, crons } = JSON.parse(process.env.SCENARIO_RELEASE);

export const app = new App({ name });
const record = (...words) => appendFileSync('ledger.events', `${words.join(' ')}\n`);
const camelCase = ([key, value]) => [key.replace('_per_group', 'PerGroup'), value];
const options = Object.fromEntries(Object.entries(rules).map(camelCase));

app.task('send', { queue: 'mail', ...options }, async ({ limit }) => {
  record('start', version, limit);
  await sleep(200);
  record('end', version, limit);
  return version;
});

for (const cron of crons) app.cron(cron, { schedule: '0 6 29 2 *', queue: 'mail' }, () => {});
