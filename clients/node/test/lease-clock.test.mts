// The clock for a worker's leases, and when they end.

import assert from 'node:assert/strict';
import os from 'node:os';
import { test } from 'node:test';

const module = new URL('../../dist/worker/lease-clock.js', import.meta.url).href;
const { newLeaseClock } = (await import(module)) as { newLeaseClock: () => () => number };

test('the lease clock counts a suspend', { skip: process.platform !== 'linux' }, (t) => {
  const time = { awakeMs: 0, uptimeS: 100 };
  t.mock.method(performance, 'now', () => time.awakeMs);
  t.mock.method(os, 'uptime', () => time.uptimeS);
  const now = newLeaseClock();
  Object.assign(time, { awakeMs: 1000, uptimeS: 101 });
  assert.equal(now(), 1000);
  time.uptimeS += 60;
  assert.equal(now(), 61_000);
  time.awakeMs += 500;
  assert.equal(now(), 61_500, 'it also advances if the uptime does not');
});

test('a handler is aborted in time to stop before its lease ends', async () => {
  type Lease = { abortAfterMs: (leaseMs: number, killAfterMs: number) => number };
  const { abortAfterMs } = (await import(new URL('lease.js', module).href)) as Lease;
  assert.equal(abortAfterMs(3000, 0), 2500);
  assert.equal(abortAfterMs(4000, 5000), 2500);
  assert.equal(abortAfterMs(8000, 5000), 3420);
  assert.equal(abortAfterMs(300_000, 5000), 291_500);
});
