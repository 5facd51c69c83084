// Proxies between an application and its cluster, and libraries that intercept HTTP.

import assert from 'node:assert/strict';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import http, { request as forward } from 'node:http';
import { createServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import { join } from 'node:path';
import { after, test } from 'node:test';

import { App } from 'raftq';

import { failure } from './behaviour.mjs';
import { startRelay } from './relay.mjs';
import { Cluster, Process, path, quiet, stopAll, until, work } from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(1, { relayed: true });
const [node = ''] = cluster.addrs;

test('a result that a proxy rejects as too large fails its job', async (t) => {
  const relay = await startRelay(t, node);
  relay.response = ({ body }) => (body.length > 1 << 20 ? [413, '<html>nginx</html>'] : undefined);
  const app = new App({ addrs: relay.address, logger: quiet });
  const quotes = app.task('quotes', { queue: 'large' }, (text: string) => text.repeat(400_000));
  work(t, app);
  assert.match((await failure(await quotes.submit('"'))).error ?? '', /client_max_body_size/);
  await assert.rejects(quotes.submit('"'.repeat(400_000)), { code: 'INVALID_ARGUMENT' });
});

test('a worker that cannot report says so, and keeps trying', async (t) => {
  const relay = await startRelay(t, node);
  relay.response = ({ verb }) => (verb === 'report' ? [502, 'bad gateway'] : undefined);
  const app = new App({ addrs: relay.address, logger: quiet, requestTimeout: 500 });
  const problems: string[] = [];
  app.onError((error) => problems.push(String(error)));
  app.task('one', { queue: 'unreported' }, () => 1);
  work(t, app);
  const job = await new App({ addrs: node }).declare('one', { queue: 'unreported' }).submit();
  await until('the warning', () => problems.some((it) => it.includes(`report job ${job.id}`)));
  delete relay.response;
  assert.equal(await job.result(), 1);
});

test('an https URL is verified by its host name, and may have a path', async (t) => {
  await cluster.cli('cert', 'init', '--all', '--peers', '1=localhost:1', 'proxy');
  const file = (name: string) => join(cluster.directory, 'proxy', name);
  const [cert, key] = ['crt', 'key'].map((ending) => readFileSync(file(`node-1/node.${ending}`)));
  const tokens = new Set<unknown>();
  const proxy = createServer({ cert, key }, (request, response) => {
    const { method, headers: { authorization, ...headers }, url = '' } = request;
    tokens.add(authorization);
    if (!url.startsWith('/jobs/api/')) return void response.writeHead(404).end();
    const target = `http://${node}${url.slice('/jobs'.length)}`;
    request.pipe(forward(target, { method, headers }, (it) => {
      it.pipe(response.writeHead(it.statusCode ?? 502));
    }).on('error', () => response.destroy()));
  });
  const listen = async (host: string) => {
    const server = host === 'localhost' ? proxy : createServer({ cert, key });
    await once(server.listen(0, host), 'listening');
    t.signal.addEventListener('abort', () => server.close().closeAllConnections());
    return `https://${host}:${(server.address() as AddressInfo).port}/jobs/`;
  };
  const addrs = await listen('localhost');
  const [caFile, token] = [file('ca.crt'), `rq_${'a'.repeat(58)}`];
  const app = new App({ addrs, caFile, token, logger: quiet });
  const task = app.task('double', { queue: 'https' }, (n: number) => n * 2);
  const stop = work(t, app);
  assert.equal(await (await task.submit(4)).result(), 8);
  await stop();
  assert.deepEqual([...tokens], [`Bearer ${token}`]);

  const trusting = Process.node([path('../example/first.mjs')], {
    RAFTQ_ADDRS: addrs, NODE_EXTRA_CA_CERTS: caFile,
  });
  await until('the result', () => /^5$/m.test(trusting.output));
  assert.equal(await trusting.stop(), 0);
  await assert.rejects(new App({ addrs }).declare('any').submit(), /TLS failure/);
  const misnamed = new App({ addrs: await listen('127.0.0.2'), caFile });
  await assert.rejects(misnamed.declare('any').submit(), /TLS failure.*does not match/);
});

test('instrumentation that patches http.request sees the requests', async (t) => {
  const { mock } = t.mock.method(http, 'request');
  await new App({ addrs: node }).declare('any', { queue: 'patched' }).submit();
  assert.ok(mock.callCount() > 0);
});

for (const order of ['nock,raftq', 'raftq,nock']) {
  test(`nock does not intercept the package's requests (${order})`, async () => {
    const program = Process.node(['--eval', `
      process.chdir(${JSON.stringify(path('../..'))});
      const load = require('node:module').createRequire(process.cwd() + '/');
      const { nock, raftq } = Object.fromEntries('${order}'.split(',').map((it) => [it, load(it)]));
      nock.disableNetConnect();
      new raftq.App().task('any', { queue: 'nock' }, () => 1).submit();
    `], cluster.env);
    assert.equal(await program.exited, 0, program.output);
  });
}
