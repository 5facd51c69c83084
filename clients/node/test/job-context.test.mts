// A context with only the members of 0.2.0 must still compile.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import type { Handler, JobContext } from 'raftq';

type Added = 'slots' | 'resources' | 'devices' | 'step' | 'cursor';

test('a handler accepts a hand-built context of 0.2.0', () => {
  const handler: Handler<number, number> = (value, job) => value + job.attempt;
  const released = { attempt: 2 } as Omit<JobContext, Added>;
  assert.equal(handler(1, released), 3);
});
