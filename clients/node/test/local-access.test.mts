// Which nodes a client finds on its host, and how they identify it without a token.

import assert from 'node:assert/strict';
import { lchownSync, mkdirSync, renameSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';

import { App } from 'raftq';

import { startRelay } from './relay.mjs';
import { Cluster, Process, path, stopAll } from './support.mjs';

const STRANGER = 64_124;
after(stopAll);
const cluster = await Cluster.start(1);
const [node = ''] = cluster.addrs;

const SUBMIT = `const { App } = require(${JSON.stringify(path('../..'))});
  const submit = () => new App().declare('task').submit();`;

test('a forwarder lends nobody its identity', async (t) => {
  const submit = (addrs: string) => new App({ addrs }).declare('task').submit();
  await assert.rejects(submit((await startRelay(t, node)).address), /a token is required/);
  await submit(node);
});

test('a child of node:cluster needs no token', async () => {
  const file = join(cluster.directory, 'primary.cjs');
  writeFileSync(file, `${SUBMIT}
    const cluster = require('node:cluster');
    if (cluster.isPrimary) cluster.fork().on('exit', (code) => process.exit(code));
    else submit().then(() => process.exit(0));`);
  const program = Process.node([file], cluster.env);
  assert.equal(await program.exited, 0, program.output);
});

const skip = process.geteuid?.() !== 0 && 'needs root';

test("another user's addresses file is ignored", { skip }, async (t) => {
  const listener = await startRelay(t, node);
  const work = join(cluster.directory, 'work');
  const [own, foreign] = [join(cluster.directory, '.cluster'), join(work, '.cluster')];
  for (const [state, addrs] of [[own, node], [foreign, listener.address]] as const) {
    mkdirSync(state, { recursive: true });
    writeFileSync(join(state, 'addrs'), addrs);
  }
  const isIgnored = async (CLUSTER_DIR = '') => {
    const env = { RAFTQ_ADDRS: undefined, CLUSTER_DIR };
    const program = Process.node(['-e', `${SUBMIT} submit();`], env, work);
    assert.equal(await program.exited, 0, program.output);
    return program.output.includes('belongs to another user');
  };

  const [file, target] = [join(foreign, 'addrs'), join(foreign, 'target')];
  lchownSync(file, STRANGER, -1);
  assert.ok(await isIgnored());
  renameSync(file, target);
  symlinkSync(target, file);
  for (const [ofLink, ofFile] of [[STRANGER, 0], [0, STRANGER]] as const) {
    lchownSync(file, ofLink, -1);
    lchownSync(target, ofFile, -1);
    assert.ok(await isIgnored());
  }
  lchownSync(join(own, 'addrs'), STRANGER, -1);
  assert.ok(!await isIgnored(own));
  assert.deepEqual(listener.calls, []);
});
