// The Node.js client of `scripts/faults/links_clients.py`, which has its usage.

import assert from 'node:assert/strict';
import { existsSync } from 'node:fs';
import { createRequire } from 'node:module';
import { setTimeout as sleep } from 'node:timers/promises';

const { App } = createRequire(import.meta.url)(process.env.NODE_PACKAGE);

const app = new App({ name: 'links' });
const hold = app.task('hold', { queue: 'node' }, async (gate) => {
  while (!existsSync(gate)) await sleep(100);
});
const fill = app.task('fill', { queue: 'node' }, (size) => 'x'.repeat(size));
const measure = app.task('measure', { queue: 'node' }, (text) => text.length);

const [mode, argument] = process.argv.slice(2);
if (mode === 'work') await app.work();
if (mode === 'hold') await hold.submit(argument);
if (mode === 'fetch') {
  const job = await fill.submit(Number(argument));
  assert.ok((await job.result()) === 'x'.repeat(Number(argument)));
}
if (mode === 'send') {
  const job = await measure.submit('x'.repeat(Number(argument)));
  assert.equal(await job.result(), Number(argument));
}
if (mode === 'repeat') {
  // A submit takes no signal.
  for (const job = await fill.submit(1); ; await sleep(200)) {
    const call = job.result({ signal: AbortSignal.timeout(1000) });
    console.log(await call.then(() => 'ok', (error) => `failed: ${error}`));
  }
}
