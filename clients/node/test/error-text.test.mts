// What a job's error, its log and the worker's output show of a thrown value.

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { OutgoingMessage } from 'node:http';
import { join } from 'node:path';
import { test } from 'node:test';
import { format, inspect } from 'node:util';

import { App, type JobContext } from 'raftq';

import { CLI, Process, directory, path } from './support.mjs';

const SECRET = 'hunter2';
const request = { header: SECRET, config: { headers: { 'x-custom': SECRET } } };
const httpError = Object.assign(new Error('bad gateway'), request, {
  status: 502,
  toJSON: () => request,
});

async function run(handler: (job: JobContext) => void) {
  const app = new App();
  const task = app.task('any', { retries: 0 }, (_: void, job) => handler(job));
  const queue = app.testing();
  const job = await task.submit();
  await queue.run();
  const { error, logs } = await job.info();
  assert.ok(!`${error ?? ''}${logs}`.includes(SECRET), logs);
  return { error, logs };
}

const thrown = (value: unknown) => run(() => {
  throw value;
});

test('an error is one line with its innermost cause, and without its properties', async () => {
  const cycle = new Error('cycle');
  cycle.cause = cycle;
  const cause = new AggregateError([httpError, request]);
  const ending = '; caused by Error: bad gateway';
  const cases: [unknown, string][] = [
    [httpError, 'Error: bad gateway'],
    [new TypeError('fetch failed', { cause }), `TypeError: fetch failed${ending}`],
    [new Error('sync: bad gateway', { cause }), 'Error: sync: bad gateway'],
    [new Error('é'.repeat(2000), { cause }), `Error: ${'é'.repeat(493)}${ending}`],
    [new Error('[\n  "too short"\n]'), 'Error: [ "too short" ]'],
    [{ ...request, message: 'declined' }, 'Object: declined'],
    [{ ...request, status: 429, code: request }, 'Object: status: 429'],
    [request, 'Object with the properties header, config'],
    [[httpError], `Array${ending}`],
    [cycle, 'Error: cycle'],
    ['text', "'text'"],
    [null, 'null'],
  ];
  for (const [value, expected] of cases) assert.equal((await thrown(value)).error, expected);
});

test('the log has the stack traces of up to 16 errors', async () => {
  const logs = async (count: number) => {
    const others = Array.from({ length: count }, () => new Error('other'));
    return (await thrown(new AggregateError([httpError, ...others]))).logs;
  };
  assert.match(await logs(1), /Caused by: Error: bad gateway\n +at [^]*status: 502[^]*other/);
  assert.doesNotMatch(await logs(14), /omitted/);
  assert.match(await logs(15), /further causes omitted/);
});

test('job.log shows no properties of an error, wherever it is', async () => {
  class Outcome {
    readonly #label = 'failed';
    readonly error = httpError;
    [inspect.custom]() {
      return [this.#label, this.error];
    }
  }
  const cycle: unknown[] = [httpError];
  cycle.push(cycle);
  const cases = [
    ...['failed:', '%s', '%o', '%O', '%j'].map((first) => [first, httpError]),
    ['%j', [[[[[[[[httpError]]]]]]]]],
    [Object.freeze({ httpError }), new Map([[httpError, httpError]]), new Set([httpError]), cycle],
    [{ ...request, message: httpError.message, stack: httpError.stack }],
    [{ message: 'bad gateway', headers: { Authorization: SECRET } }],
    [new Outcome()],
  ];
  for (const values of cases) {
    const { error, logs } = await run((job) => job.log(...values));
    assert.deepEqual([error, logs.includes('bad gateway')], [null, true]);
  }
  assert.equal(cycle[0], httpError);
  const data = ['%d items', 3, { token: 'next', at: new Date(0) }, new URL('https://a.test')];
  assert.equal((await run((job) => job.log(...data))).logs, `${format(...data)}\n`);
  await run((job) => job.progress(1, httpError as never));
});

test('a logged request or response shows no headers', async () => {
  const headers = { 'x-custom': SECRET };
  const sent = new OutgoingMessage().setHeader('x-custom', SECRET);
  const config = { headers, url: `/?api_key=${SECRET}`, data: `{"password":"${SECRET}"}` };
  const response = { status: 503, headers, config, request: sent, data: 'try later' };
  for (const first of ['failed:', '%o', '%j']) {
    assert.match((await run((job) => job.log(first, response))).logs, /503.*try later/s);
  }
  const fetched = [new Response('', { status: 503, headers }), new Headers(headers)];
  assert.equal((await run((job) => job.log(...fetched))).logs, '[Response 503] [Headers]\n');
  const table = { headers: ['id', 'name'] };
  assert.equal((await run((job) => job.log(table))).logs, `${format(table)}\n`);
  assert.equal(response.headers, headers);
});

test('credentials in a message are hidden', async () => {
  const cases = readFileSync(path('../../../../tests/support/redaction.txt'), 'utf8');
  for (const line of cases.trimEnd().split('\n')) {
    const { error, logs } = await thrown(new Error(line.replace(/[«»]/g, '')));
    const expected = `Error: ${line.replace(/«.*?»/g, '(hidden)')}`;
    assert.deepEqual([error, logs.split('\n')[0]], [expected, expected]);
  }
});

test('raftq-node prints no properties of a fatal error', async () => {
  const file = join(directory, 'crash.mjs');
  const error = `const error = new Error('bad gateway');\nerror.header = '${SECRET}';\n`;
  for (const crash of ['throw error', 'Promise.reject(error); await new Promise(() => {})']) {
    writeFileSync(file, error + crash);
    const worker = Process.node([CLI, 'worker', file]);
    assert.equal(await worker.exited, 1);
    assert.match(worker.output, /bad gateway\n +at /);
    assert.ok(!worker.output.includes(SECRET), worker.output);
  }
});
