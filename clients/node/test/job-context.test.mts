// A context with only the members of an earlier release must still compile.

import assert from 'node:assert/strict';
import { test } from 'node:test';

import type { Handler, JobContext, RunningJob, TaskHandler } from 'raftq';

type Added = 'slots' | 'resources' | 'devices' | 'step' | 'cursor';

test('a handler accepts a hand-built context of 0.2.0', () => {
  const handler: Handler<number, number> = (value, job) => value + job.attempt;
  const released = { attempt: 2 } as Omit<JobContext, Added>;
  assert.equal(handler(1, released), 3);
});

test('a handler accepts a hand-built job of 0.5.0', () => {
  const handler: TaskHandler<number, number> = (value, job) => value + job.slots;
  const released = { slots: 2 } as Omit<RunningJob, 'sleep' | 'waitFor' | 'waitingFor'>;
  assert.equal(handler(1, released), 3);
});
