// Wrong options, arguments and settings fail at the call, with their name.

import assert from 'node:assert/strict';
import { chmodSync, readFileSync, writeFileSync } from 'node:fs';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { test } from 'node:test';

import * as raftq from 'raftq';
import { App, RetryAfter } from 'raftq';

import { directory, path, serve } from './support.mjs';

function setUp() {
  const app = new App();
  return { app, queue: app.testing(), echo: app.task('echo', (value: unknown) => value) };
}

test('require and import return the same classes', () => {
  const required = createRequire(import.meta.url)('raftq') as Record<string, unknown>;
  assert.equal(required.App, App);
  for (const name of Object.keys(required)) assert.equal(Reflect.get(raftq, name), required[name]);
});

test('an argument that JSON would change is rejected with its path', async () => {
  const { queue, echo } = setUp();
  const cycle: unknown[] = [];
  cycle.push(cycle);
  const cases: [unknown, RegExp][] = [
    [{ at: new Date() }, /echo\.submit: .* argument\.at, a Date/],
    [{ items: [1, NaN] }, /argument\.items\[1\], NaN/],
    [[undefined], /argument\[0\], undefined/],
    [new Array(1), /argument\[0\], undefined/],
    [/a/.exec('a'), /named properties/],
    [{ id: 1n }, /argument\.id, a bigint/],
    [new Map(), /an instance of Map/],
    [Buffer.of(1), /binary data/],
    [{ toJSON: () => 1 }, /argument\.toJSON, a function/],
    [{ [Symbol()]: 1 }, /symbol/],
    [{ user: Promise.resolve() }, /await it/],
    [cycle, /circular/],
    ['x'.repeat((1 << 20) - 1), /1048577 bytes/],
  ];
  for (const [value, message] of cases) await assert.rejects(echo.submit(value), message);
  assert.throws(() => echo.map([1, Infinity]), /items\[1\], Infinity/);
  assert.deepEqual(queue.jobs, []);

  const shared = { text: '🎉'.slice(0, 1) };
  const job = await echo.submit({ a: shared, b: shared, missing: undefined });
  assert.deepEqual(await job.result(), { a: shared, b: shared });
});

test('a wrong option is rejected with its name', async () => {
  const { app, queue, echo } = setUp();
  const submits: [object, RegExp][] = [
    [{ retrys: 3 }, /unknown option `retrys`/],
    [{ attempts: 3 }, /use `retries`/],
    [{ priority: 10 }, /`priority` is 10/],
    [{ delay: '90' }, /`delay` is '90'/],
    [{ delay: '1M' }, /`delay`/],
    [{ delay: NaN }, /`delay`/],
    [{ jobId: 'order-7' }, /use `unique`/],
    [{ delay: 1, at: new Date() }, /not both/],
    [{ at: new Date(NaN) }, /`at`/],
    [{ id: '12' }, /`id`/],
    [{ group: 'é'.repeat(129) }, /`group`/],
    [{ meta: { task: 'other' } }, /reserved/],
    [{ meta: { count: 1 } }, /`meta`\.count/],
    [{ replace: true }, /`replace` needs/],
    [{ backoff: '1h' }, /`backoffMax`/],
    [{ lease: 2999 }, /`lease` is 2999: expected 'auto', or a duration from 3 s to 24 h/],
    [{ lease: '24h 1ms' }, /`lease` is '24h 1ms'/],
    [{ lease: 'forever' }, /`lease` is 'forever': expected 'auto'/],
    [{ lockDuration: 30_000 }, /use `lease`/],
    [{ atMostOnce: 'yes' }, /`atMostOnce` is 'yes'/],
    [{ atMostOnce: true, retries: 1 }, /`retries` is 1, but a job with `atMostOnce`/],
  ];
  for (const [options, message] of submits) await assert.rejects(echo.submit(1, options), message);
  assert.deepEqual(queue.jobs, []);

  const run = () => 1;
  assert.throws(() => app.task('echo', run), /already has/);
  assert.throws(() => app.task('a b', run), /`name`/);
  assert.throws(() => app.task('a', { ratePerGroup: '5' }, run), /`ratePerGroup`/);
  assert.throws(() => app.task('a', { ordered: true }, run), /needs `limitPerGroup`/);
  assert.throws(() => app.cron('a', {} as never, run), /`schedule`/);
  const once = { atMostOnce: true, retries: 2 };
  assert.throws(() => app.task('a', once, run), /`atMostOnce`/);
  assert.throws(() => app.cron('a', { schedule: '@daily', ...once }, run), /`atMostOnce`/);
  const retried = app.task('retried', { retries: 2 }, run);
  await assert.rejects(retried.submit(undefined, { atMostOnce: true }), /set `retries` to 0/);
  await retried.submit(undefined, { atMostOnce: true, retries: 0 });
  app.task('a', { limit: 1 }, run);
  assert.throws(() => app.task('b', { limit: 2 }, run), /`limit` conflicts/);
  assert.throws(() => new App({ addrs: 'http://node:1' }), /invalid address/);
  const withPassword = { addrs: 'https://ann:secret@jobs.example' };
  assert.throws(() => new App(withPassword), /^(?!.*secret).*invalid address/);
  assert.throws(() => app.task('c', { retain: {} }, run), /`retain` is {}/);
  assert.throws(() => app.task('c', { schema: {} as never }, run), /Standard Schema/);
  assert.throws(() => app.declare('echo'), /already has/);
  assert.throws(() => new App({ token: 'secret' }), /^(?!.*secret).*`token` is not a token/);
  await assert.rejects(app.work({ concurrency: 2 } as never), /use `slots`/);

  const grouped = app.task('grouped', { group: (value: unknown) => value as string }, run);
  await assert.rejects(grouped.submit(0.5), /`group` is 0.5/);
  assert.equal((await (await grouped.submit(7)).info()).group, '7');
  assert.throws(() => echo.with(1).pipe(grouped), /pass `group`/);
  assert.throws(() => echo.with(1, { unique: 'key' }).pipe(echo), /`unique`/);
});

test('an empty filter is an error, and an absent one is not sent', async (t) => {
  const urls: unknown[] = [];
  const node = await serve((request, response) => {
    urls.push(request.url);
    response.end('{"jobs":[],"next":null}');
  });
  t.after(node.close);
  const remote = new App({ addrs: node.address });
  for (const app of [remote, setUp().app]) {
    assert.throws(() => app.queue(''), /`name` is ''/);
    assert.throws(() => app.job(''), /`id` is ''/);
    for (const key of ['status', 'task', 'group']) {
      for (const empty of ['', [], null]) {
        await assert.rejects(app.queue('q').jobs({ [key]: empty }).next(), TypeError);
      }
    }
  }
  remote.task('echo', () => 1);
  await assert.rejects(remote.work({ queues: [] }), /choose 1 to/);
  await remote.queue('q').jobs({ status: undefined, task: undefined, group: undefined }).next();
  assert.deepEqual(urls, ['/api/v1/jobs?limit=1000&by_submission=true&queue=q']);
});

test('durations match the shared table', async () => {
  const table = JSON.parse(readFileSync(path('../../../../tests/durations.json'), 'utf8')) as
    { accepted_ms: Record<string, number>; rejected: string[] };
  const { queue } = setUp();
  for (const [text, ms] of Object.entries(table.accepted_ms)) {
    const before = queue.now.getTime();
    await queue.advance(text);
    assert.equal(queue.now.getTime() - before, ms, text);
  }
  for (const text of table.rejected) {
    await assert.rejects(queue.advance(text), /expected a duration/, text);
  }
});

test('RetryAfter reads durations and headers', () => {
  const delays = ['1.1h', '1h 30m', '5 min', 0.5].map((delay) => new RetryAfter(delay).delayMs);
  assert.deepEqual(delays, [3_960_000, 5_400_000, 300_000, 1]);
  assert.throws(() => new RetryAfter('31d'), /30 days/);
  const headers = ['7', 'Wed, 21 Oct 2015 07:28:00 GMT', '-1', null];
  const read = (header: string | null) => RetryAfter.fromHeader(header, { fallback: 9 }).delayMs;
  assert.deepEqual(headers.map(read), [7000, 0, 9, 9]);
});

test('a token file that others can read is rejected', async (t) => {
  const tokens: unknown[] = [];
  const node = await serve((request, response) => {
    tokens.push(request.headers.authorization);
    response.end('{"reasons":[]}');
  });
  t.after(node.close);
  const token = `rq_${'a'.repeat(58)}`;
  const file = (process.env.RAFTQ_TOKEN_FILE = join(directory, 'token'));
  t.after(() => delete process.env.RAFTQ_TOKEN_FILE);
  writeFileSync(file, `\ufeff${token}\r\n`);
  const app = new App({ addrs: node.address });
  chmodSync(file, 0o644);
  assert.throws(() => app.job('0'.repeat(32)), /chmod 600/);
  chmodSync(file, 0o600);
  await app.job('0'.repeat(32)).why();
  assert.deepEqual(tokens, [`Bearer ${token}`]);
});

test('a token file that is empty, malformed or not UTF-8 is rejected', (t) => {
  const token = `rq_${'a'.repeat(58)}`;
  const file = (process.env.RAFTQ_TOKEN_FILE = join(directory, 'bad-token'));
  t.after(() => delete process.env.RAFTQ_TOKEN_FILE);
  const malformed = /the UTF-8 text in \S+bad-token is not a token.*raftq token add/;
  const undecodable = /bad-token is not valid UTF-8: save it as UTF-8/;
  const cases: [string | Buffer, RegExp][] = [
    ['', malformed],
    ['\ufeff\r\n', malformed],
    [`"${token}"`, malformed],
    [`${token}\0`, malformed],
    [`${token.slice(0, 30)}\n${token.slice(30)}`, malformed],
    [Buffer.from(token, 'utf16le'), malformed],
    [Buffer.from(`\ufeff${token}\r\n`, 'utf16le'), undecodable],
    [Buffer.from(`${token}é`, 'latin1'), undecodable],
  ];
  for (const [content, message] of cases) {
    writeFileSync(file, content, { mode: 0o600 });
    assert.throws(() => new App({ addrs: '127.0.0.1:1' }).job('0'.repeat(32)), message);
  }
});

test('a file of addresses must be UTF-8, and may have a byte order mark', async (t) => {
  const node = await serve((_, response) => response.end('{"reasons":[]}'));
  t.after(node.close);
  delete process.env.RAFTQ_ADDRS;
  t.after(() => (process.env.RAFTQ_ADDRS = ''));
  const why = async (encoding: BufferEncoding) => {
    writeFileSync(join(directory, 'addrs'), `\ufeff${node.address}\r\n`, encoding);
    return new App().job('0'.repeat(32)).why();
  };
  assert.deepEqual(await why('utf8'), []);
  await assert.rejects(why('utf16le'), /addrs is not valid UTF-8: save it as UTF-8/);
});

test("a task's options override the app's defaults", async () => {
  const defaults = { queue: 'shop', retries: 2, backoff: 1, meta: { a: '1' } };
  const app = new App({ defaults });
  const queue = app.testing();
  const fail = () => Promise.reject(new Error('no'));
  await app.task('plain', { meta: { b: '2' } }, fail).submit();
  await app.task('own', { queue: 'other', retries: 1 }, fail).submit();
  await app.task('once', { atMostOnce: true }, fail).submit();
  await queue.run();
  const runs = queue.jobs.map((job) => [job.queue, job.attempt]);
  assert.deepEqual(runs, [['shop', 3], ['other', 2], ['shop', 1]]);
  assert.deepEqual(queue.jobs[0]?.meta, { a: '1', b: '2', task: 'plain' });
});

test("the package's metadata is hidden, and leaves names and room to the app", async () => {
  const app = new App({ name: 'shop' });
  app.testing();
  const versioned = await app.task('new', { version: 2 }, (_, job) => job.meta).submit();
  assert.deepEqual(await versioned.result(), { task: 'new' });
  assert.deepEqual((await versioned.info()).meta, { task: 'new' });
  const task = app.task('meta', (_, job) => job.meta);
  const filler = Object.fromEntries(Array.from({ length: 14 }, (_, n) => [`k${n}`, 'v']));
  const full = { ...filler, baggage: 'b' };
  for (const meta of [{ 'raftq.app': 'a', 'raftq.version': '0.2.0' }, full]) {
    const job = await task.submit(undefined, { meta });
    assert.deepEqual(await job.result(), { ...meta, task: 'meta' });
  }
});
