// Installing and bundling the package, and its development command.

import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, renameSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { after, test } from 'node:test';

import { buildSync } from 'esbuild';
import { App } from 'raftq';

import { CLI, Cluster, Process, directory, freePorts, path, stopAll, until } from './support.mjs';

after(stopAll);

/** Returns a directory in which the package is installed. */
function project(name: string): string {
  const root = join(directory, name);
  mkdirSync(join(root, 'node_modules'), { recursive: true });
  symlinkSync(path('../..'), join(root, 'node_modules/raftq'));
  return root;
}

test('the manifest for installs from Git matches the package', () => {
  const read = (file: string) => JSON.parse(
    readFileSync(path(file), 'utf8').replaceAll('clients/node/', ''),
  ) as Record<string, unknown>;
  const [root, own] = [read('../../../../package.json'), read('../../package.json')];
  for (const key of Object.keys(root).filter((it) => it !== 'files' && it !== 'scripts')) {
    assert.deepEqual(root[key], own[key], key);
  }
});

test('a worker runs inside a bundle', async () => {
  const cluster = await Cluster.start(1);
  const root = project('bundled');
  writeFileSync(join(root, 'main.mjs'), `
    import { App } from 'raftq';
    const app = new App();
    app.task('add', (n) => n + 1).submit(4).then((job) => job.result()).then(console.log);
    app.work();
  `);
  for (const [format, ending] of [['esm', 'mjs'], ['cjs', 'cjs']] as const) {
    const outfile = join(directory, `bundle.${ending}`);
    const entryPoints = [join(root, 'main.mjs')];
    buildSync({ entryPoints, outfile, format, bundle: true, minify: true, platform: 'node' });
    const program = Process.node([outfile], cluster.env);
    await program.printed('is ready');
    await until('the result', () => /^5$/m.test(program.output));
    assert.equal(await program.stop(), 0);
  }
});

test('dev starts a node, applies the rules, and reloads the worker', async (t) => {
  const root = project('dev');
  const module = join(root, 'tasks.mjs');
  // Editors replace a file instead of writing to it.
  const save = (name: string, text: string) => {
    writeFileSync(join(root, 'new'), text);
    renameSync(join(root, 'new'), join(root, name));
  };
  save('word.mjs', 'export default "one";');
  save('tasks.mjs', `
    import { App } from 'raftq';
    import word from './word.mjs';
    export const app = new App();
    app.task('word', { limit: 1 }, () => word);
  `);
  const [port = 0, probe = 0] = await freePorts(2);
  const flags = ['--port', String(port), '--probe', `127.0.0.1:${probe}`];
  const env = { RAFTQ_BINARY: process.env.RAFTQ, RAFTQ_ADDRS: undefined };
  const dev = Process.node([CLI, 'dev', module, ...flags], env, root);
  t.after(() => dev.stop());
  await dev.printed('is ready');
  assert.match(dev.output, /set queue tasks/);
  await until('the probe', async () => (await fetch(`http://127.0.0.1:${probe}/`)).ok);
  const task = new App({ addrs: `127.0.0.1:${port}` }).declare<void, string>('word');
  const word = async () => (await task.submit()).result();
  assert.equal(await word(), 'one');

  save('word.mjs', 'export default "two');
  await dev.printed('waiting for a file to change');
  save('word.mjs', 'export default "two";');
  assert.equal(await word(), 'two');
  assert.equal(await dev.stop('SIGINT'), 0);
  await assert.rejects(fetch(`http://127.0.0.1:${port}/healthz`));
});

test('dev explains a missing server', async () => {
  const dev = Process.node([CLI, 'dev', 'tasks.mjs'], { PATH: directory }, directory);
  assert.equal(await dev.exited, 1);
  assert.match(dev.output, /no raftq server found.*docs\/install\.md/);
});

test('the probe fails while the worker has no cluster', async () => {
  const [port = 0, probe = 0] = await freePorts(2);
  const args = [CLI, 'worker', path('blocking-app.mjs'), '--probe', `127.0.0.1:${probe}`];
  const worker = Process.node(args, { RAFTQ_ADDRS: `127.0.0.1:${port}` });
  await worker.printed('cannot register');
  const response = await fetch(`http://127.0.0.1:${probe}/`);
  assert.deepEqual([response.status, await response.text()], [503, 'connecting\n']);
  assert.equal(await worker.stop(), 0);
});
