// Runs the examples of docs/nodejs.md on three nodes, with TLS and tokens that are not admins.

import assert from 'node:assert/strict';
import { readFileSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { json } from 'node:stream/consumers';
import { after, test } from 'node:test';

import { App } from 'raftq';

import {
  CLI, Cluster, Process, directory, freePorts, path, quiet, serve, stopAll, until,
} from './support.mjs';

after(stopAll);
const cluster = await Cluster.start(3, { tls: true });
const SHOP = path('../example/shop.mjs');
const certFile = join(cluster.directory, 'config/raftq/client.pem');
const admin = { ...cluster.env, RAFTQ_CERT: certFile };

const newToken = (name: string, role: string) =>
  cluster.cli('token', 'add', name, '--role', role, '--queue', 'carrier', '--queue', 'tasks');

test('the manual shows the examples as they are', () => {
  const manual = readFileSync(path('../../../../docs/nodejs.md'), 'utf8');
  for (const name of ['first', 'shop', 'web']) {
    const source = readFileSync(path(`../../example/${name}.mts`), 'utf8');
    assert.ok(manual.includes(`\`\`\`ts\n${source}\`\`\``), `${name}.mts differs`);
  }
});

test('the first example prints its result', async () => {
  const program = Process.node([path('../example/first.mjs')], admin);
  await until('the result', () => /^5$/m.test(program.output));
  assert.equal(await program.stop('SIGINT'), 0);
});

test('a node with a certificate of another CA is rejected', async () => {
  await cluster.cli('cert', 'init', '--peers', `1=${cluster.addrs[0] ?? ''}`, 'other');
  const app = new App({ addrs: cluster.addrs, caFile: join(cluster.directory, 'other/ca.crt') });
  await assert.rejects(app.task('any', () => 1).submit(), /TLS failure/);
});

test('revocation lists and unknown blocks are rejected', async () => {
  const files = { caFile: join(cluster.directory, 'config/raftq/ca.crt'), certFile };
  const block = (label: string) => `-----BEGIN ${label}-----\nMAA=\n-----END ${label}-----\n`;
  const cases = [
    [block('X509 CRL'), /revocation list/], [block('PKCS7'), /PKCS7/], ['0\x03\x06', /binary/],
  ] as const;
  for (const [option, valid] of Object.entries(files)) {
    for (const [ending, error] of cases) {
      const file = join(directory, 'extended.pem');
      writeFileSync(file, readFileSync(valid, 'utf8') + ending, { mode: 0o600 });
      const app = new App({ addrs: cluster.addrs, ...files, [option]: file });
      await assert.rejects(app.task('any', () => 1).submit(), error);
    }
  }
});

test('a client picks up a replaced token file', async (t) => {
  const file = (process.env.RAFTQ_TOKEN_FILE = join(directory, 'token'));
  t.after(() => delete process.env.RAFTQ_TOKEN_FILE);
  const old = await newToken('old', 'submitter');
  writeFileSync(file, old, { mode: 0o600 });
  const app = new App({ addrs: cluster.addrs, caFile: cluster.env.RAFTQ_CA, logger: quiet });
  const job = await app.task('later', () => 1).submit(undefined, { delay: '1d' });
  await cluster.cli('token', 'revoke', old.slice(3, 11));
  await assert.rejects(until('the revocation', async () => !(await job.info()).id), /revoked/);
  writeFileSync(file, await newToken('new', 'submitter'));
  assert.equal(await job.cancel(), true);
});

test('the shop limits each customer, obeys a 429, and survives a leader kill', async (t) => {
  const active = new Set<string>();
  const seen = { overlaps: 0, throttled: 0, pickups: 0, isKilled: false };
  const leader = cluster.nodes[await cluster.leader()];
  const carrier = await serve((request, response) => void (async () => {
    if (request.url === '/pickups') return response.end(String(++seen.pickups));
    const { customer, address } = (await json(request)) as { customer: string; address: string };
    if (active.has(customer)) seen.overlaps++;
    active.add(customer);
    // A worker that loses its lease in a stall aborts the request, and the job runs again.
    response.on('close', () => response.writableEnded || active.delete(customer));
    // Ann's first parcel stays in flight until Bob's has arrived, so customers must be concurrent.
    if (address === 'b1') seen.isKilled = (await leader?.stop('SIGKILL')) === 'SIGKILL';
    if (address === 'a1') await until('the kill', () => seen.isKilled);
    active.delete(customer);
    if (address === 'a2' && seen.throttled++ === 0) response.writeHead(429, { 'retry-after': '0' });
    if (address === 'nowhere') response.writeHead(422);
    return response.end(`label for ${address}`);
  })());
  t.after(carrier.close);

  const [port = 0] = await freePorts(1);
  const env = { ...cluster.env, CARRIER_URL: `http://${carrier.address}`, PORT: String(port) };
  const asWorker = { ...env, RAFTQ_TOKEN: await newToken('worker', 'worker') };
  const asWeb = { ...env, RAFTQ_TOKEN: await newToken('web', 'submitter') };
  const denied = ['apply', 'worker'].map((command) => Process.node([CLI, command, SHOP], asWeb));
  const apply = Process.node([CLI, 'apply', SHOP], admin);
  const web = Process.node([path('../example/web.mjs')], asWeb);
  for (const each of denied) {
    assert.equal(await each.exited, 1);
    assert.match(each.output, /role|limited to/);
  }
  assert.equal(await apply.exited, 0, apply.output);
  assert.equal(apply.output, 'set queue carrier\nset cron pickup\n');
  const worker = Process.node([CLI, 'worker', SHOP], asWorker);
  await web.printed('listening');

  const order = async (customer: string, ...addresses: string[]) => {
    const placed = await fetch(`http://127.0.0.1:${port}/customers/${customer}/orders`, {
      method: 'POST',
      headers: { 'content-type': 'application/json' },
      body: JSON.stringify({ addresses }),
    });
    const { order: id } = (await placed.json()) as { order: string };
    return until('the order', async () => {
      const response = await fetch(`http://127.0.0.1:${port}/orders/${id}`);
      const body: unknown = await response.json();
      return response.status === 202 ? null : { status: response.status, body };
    });
  };
  const ann = order('ann', 'a1', 'a2', 'a3');
  await until("Ann's first parcel", () => active.has('ann'));
  assert.deepEqual((await order('bob', 'b1')).body, { labels: ['label for b1'] });
  const labels = ['label for a1', 'label for a2', 'label for a3'];
  assert.deepEqual(await ann, { status: 200, body: { labels } });
  const refused = { status: 422, body: { error: 'Final: no such address: nowhere' } };
  assert.deepEqual(await order('cy', 'c1', 'nowhere'), refused);
  assert.equal((await fetch(`http://127.0.0.1:${port}/orders/${'1'.repeat(32)}`)).status, 404);
  await cluster.cli('cron', 'trigger', 'pickup');
  await until('the pickup', () => seen.pickups > 0);
  assert.equal(seen.overlaps, 0);
  assert.ok(seen.throttled >= 2);
  assert.equal(await worker.stop(), 0);
});
