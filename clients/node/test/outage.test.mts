// What a caller that waits for a result sees while no node responds.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import { App } from 'raftq';

import { freePorts, quiet } from './support.mjs';

const [port] = await freePorts(1);
const addrs = `127.0.0.1:${String(port)}`;
const job = (requestTimeout: string) =>
  new App({ addrs, requestTimeout, logger: quiet }).job('0'.repeat(32));

test('the timeout of a result names the outage', async () => {
  const expected = { name: 'ResultTimeout', message: /cluster did not respond/ };
  await assert.rejects(job('15s').result({ timeout: 0 }), expected);
});

test('a long poll does not extend the request timeout', async () => {
  const started = performance.now();
  await assert.rejects(job('200ms').result(), { code: 'UNAVAILABLE' });
  assert.ok(performance.now() - started < 8000);
});
