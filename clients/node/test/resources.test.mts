// Jobs that take several slots, or a worker's resources.

import assert from 'node:assert/strict';
import { json } from 'node:stream/consumers';
import { after, test } from 'node:test';

import { App, type JobOptions, type Resources, type DurableJob } from 'raftq';

import { failure } from './behaviour.mjs';
import {
  CLI, Cluster, Process, latch, path, quiet, serve, stopAll, until, work,
} from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1);
Object.assign(process.env, cluster.env);

const grant = (job: DurableJob) => [job.slots, job.resources, job.devices('gpu')] as unknown[];

function declare(queue: string, addrs?: string) {
  const warnings: string[] = [];
  const app = new App({ addrs, logger: { ...quiet, warn: (text) => warnings.push(text) } });
  const options = { queue, slots: 2, need: { gpu: 1, mem: '1.5GiB' } };
  return { app, warnings, task: app.task('granted', options, (_: null, job) => grant(job)) };
}

test('options: invalid slots, needs and resources are rejected', () => {
  const { app, task } = declare('invalid');
  task.with(null, { slots: 4096, need: { ['a'.repeat(32)]: 2 ** 53 - 1, mem: 1 << 20 } });
  const needs = [
    ...[0, 2 ** 53, true, 1.5, '0.5', '', 'GiB', '1e3', '-1', ['0']].map((gpu) => ({ gpu })),
    ...['GPU', '1a', 'a'.repeat(33), 'slots'].map((name) => ({ [name]: 1 })),
    { mem: (1 << 20) - 1 }, 'gpu=1', Object.fromEntries(Array.from('abcdefghi', (it) => [it, 1])),
  ];
  for (const options of [{ slots: 0 }, { slots: 4097 }, ...needs.map((need) => ({ need }))]) {
    assert.throws(() => task.with(null, options as JobOptions), /`(slots|need)`/);
  }
  const devices = (count: number) => new Array<string>(count).fill('0');
  app.testing({ resources: { gpu: devices(64) } });
  const offers = [0, [], devices(65), [0], ['a b'], '0,1'].map((gpu) => ({ gpu }));
  for (const resources of [...offers, { mem: ['a'] }] as Resources[]) {
    assert.throws(() => app.testing({ resources }), /`resources`/);
  }
  assert.throws(() => app.task('a', { concurrency: 2 } as never, () => 1), /use `limit`/);
});

test('options: the test queue grants amounts or the first devices', async () => {
  const { app, task } = declare('memory');
  const run = async (options: JobOptions) => (await task.submit(null, options)).result();
  app.testing({ resources: { gpu: ['a', 'b'] } });
  for (const mem of ['1536MiB', '1536m', '1536Mi', ' 1.5 GiB ', '1.610612736GB', '1610612736.0']) {
    assert.deepEqual(await run({ need: { mem } }), [2, { mem: 1536 << 20 }, []]);
  }
  assert.deepEqual(await run({ slots: 1, need: { gpu: 1 } }), [1, { gpu: ['a'] }, ['a']]);
  await assert.rejects(run({ need: { gpu: 3 } }), /gpu=3/);
});

test('mock: checks are bounded, and neither fail nor delay a submit', async (t) => {
  let checks = 0;
  const node = await serve((request, response) => {
    if (request.url?.endsWith('/why')) {
      checks++;
      return;
    }
    void json(request).then((body) => {
      const { jobs } = body as { jobs: { id: string }[] };
      response.end(JSON.stringify({ jobs: jobs.map(({ id }) => ({ id, created: true })) }));
    });
  });
  t.after(node.close);
  const { app, task } = declare('bounded', node.address);
  const amounts = Array.from({ length: 600 }, (_, n) => 1 + (n >> 1));
  const flows = amounts.map((a) => task.with(null, { need: { a } }));
  await app.all(flows).submit();
  await until('the checks', () => checks >= 256);
  await app.all(flows).submit();
  assert.equal(checks, 256);
});

test('a task and a cron get their slots and resources', async (t) => {
  const { app, task } = declare('granted');
  let scheduled: unknown;
  app.cron('tick', { queue: 'granted', schedule: '@daily', need: { gpu: 2 } }, (job) => {
    scheduled = grant(job);
  });
  await app.apply();
  work(t, app, { resources: { gpu: ['7', '8'], mem: '2GiB' } });
  const job = await task.submit(null);
  assert.deepEqual(await job.result(), [2, { gpu: ['7'], mem: 1536 << 20 }, ['7']]);
  await cluster.cli('cron', 'trigger', 'tick');
  assert.deepEqual(await until('the cron', () => scheduled), [1, { gpu: ['7', '8'] }, ['7', '8']]);
});

test('a job waits for the abandoned handlers that have its device', async (t) => {
  const { app, task } = declare('devices');
  const release = latch();
  t.after(release.open);
  const options = { queue: 'devices', need: { gpu: 1 }, timeout: 100, killAfter: 0 };
  const hold = app.task('hold', options, () => release.opened);
  work(t, app, { resources: { gpu: ['0', '0'], mem: '2GiB' } });
  // The second shares the device with the first.
  for (let n = 0; n < 2; n++) {
    assert.match(String((await failure(await hold.submit())).error), /timed out/);
  }
  const job = await task.submit(null);
  await until('the assignment', async () => (await job.info()).status === 'running');
  assert.deepEqual(await (await task.submit(null, { need: {} })).result(), [2, {}, []]);
  await assert.rejects(job.result({ timeout: 300 }), { name: 'ResultTimeout' });
  release.open();
  assert.deepEqual((await job.result())[2], ['0']);
});

test('a submit warns once if no worker is large enough', async (t) => {
  const { app, task, warnings } = declare('warned');
  work(t, app, { name: 'small', slots: 4, resources: { gpu: 1, mem: '2GiB' } });
  await until('the worker', async () => (await cluster.cli('workers')).includes('small'));
  await (await task.submit(null)).result();
  for (let n = 0; n < 2; n++) await task.submit(null, { need: { gpus: 1 } });
  await until('a warning', () => warnings.length > 0);
  await task.submit(null, { slots: 5, delay: '1h' });
  await until('another warning', () => warnings.some((text) => text.includes('5 slots')));
  assert.match(warnings[0] ?? '', /none declares the resource `gpus` \(only gpu, mem\)/);
  assert.equal(warnings.length, 2);
});

test('the command line declares resources', async () => {
  const shop = path('../example/shop.mjs');
  assert.equal(await Process.node([CLI, 'apply', shop]).exited, 0);
  const command = [CLI, 'worker', shop];
  const start = (...flags: string[]) =>
    Process.node([...command, ...flags.map((it) => `--resource=${it}`)]);
  for (const [flags, message] of [
    [['gpu=0'], /"gpu=0,"/], [['gpu'], /for example/], [['a=1', 'a=2'], /twice/],
  ] as const) {
    const worker = start(...flags);
    assert.equal(await worker.exited, 2);
    assert.match(worker.output, message);
  }
  const worker = start('card=0,', 'mem=3GiB');
  await worker.printed('is ready');
  assert.match(await cluster.cli('workers'), /card=1\/1.*mem=3GiB/);
  assert.equal(await worker.stop(), 0);
});
