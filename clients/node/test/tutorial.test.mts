// Follows docs/tutorial-nodejs.md: saves its files, runs its commands and compares their output.

import assert from 'node:assert/strict';
import { mkdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs';
import { join } from 'node:path';
import { test } from 'node:test';

import { CLI, Process, directory, freePorts, path } from './support.mjs';

const PAGE = readFileSync(path('../../../../docs/tutorial-nodejs.md'), 'utf8');
const SEPARATOR = '<end of the output>';

/** `timeout` then ends a terminal with all of its processes, such as a `raftq wait`. */
const DEADLINE = '120s';

/** Job ids, worker names, times, durations and ports differ in every run. */
const VARYING = [
  /\b[0-9a-f]{32}\b/g,
  /\S+-\d+-[0-9a-f]{8}\b/g,
  /\d{4}-\d\d-\d\dT[\d:.]+Z/g,
  /\b(\d[\d.]*(ms|[smh]))+\b/g,
  /127\.0\.0\.1:\d+/g,
];

const blocks = (language: string) =>
  PAGE.split(`\`\`\`${language}\n`).slice(1).map((rest) => rest.slice(0, rest.indexOf('```')));

const masked = (text: string) =>
  VARYING.reduce((rest, each) => rest.replace(each, '*'), text).trim();

/** Compares an output with the page, on which `...` stands for any text. */
function assertShown(output: string, { command, shown }: { command: string; shown: string }): void {
  const parts = masked(shown).split(/\n?\.\.\.\n?/).map((part) => part.replace(/[^\w\s]/g, '\\$&'));
  assert.match(masked(output), new RegExp(`^${parts.join('.*')}$`, 's'), `$ ${command}\n${output}`);
}

/** Creates what installing the two packages would, and returns the project's directory. */
function install(): string {
  const project = join(directory, 'tutorial');
  const programs = join(project, 'node_modules/.bin');
  mkdirSync(programs, { recursive: true });
  symlinkSync(path('../..'), join(project, 'node_modules/raftq'));
  symlinkSync(process.env.RAFTQ ?? assert.fail('set RAFTQ'), join(programs, 'raftq'));
  const launcher = `#!/bin/sh\nexec node '${CLI}' "$@"\n`;
  writeFileSync(join(programs, 'raftq-node'), launcher, { mode: 0o755 });
  return project;
}

test('the commands print what the page shows', async (t) => {
  const project = install();
  const files = [...PAGE.matchAll(/Save this as\s`(.+?)`:\n\n```js\n(.*?)```/gs)];
  assert.equal(files.length, blocks('js').length);
  for (const [, name = '', source = ''] of files) writeFileSync(join(project, name), source);

  const [start, ...steps] = blocks('console').join('').split(/^\$ /m).slice(1).map((part) => {
    const [command = '', ...lines] = part.split('\n');
    return { command, shown: lines.join('\n') };
  });
  assert.ok(start && steps.length > 0);
  const [port = 0] = await freePorts(1);
  const terminal = (script: string) => new Process(
    'timeout', [DEADLINE, 'sh', '-c', `exec 2>&1\n${blocks('sh').join('')}${script}`],
    { RAFTQ_ADDRS: `127.0.0.1:${port}` }, project,
  );

  const first = terminal(`exec ${start.command} --port ${port}`);
  t.after(() => first.stop());
  await first.printed('is ready');
  assertShown(first.output, start);

  const second = terminal(steps.map(({ command }) => `${command}\necho '${SEPARATOR}'\n`).join(''));
  assert.equal(await second.exited, 0, second.output);
  const outputs = second.output.split(SEPARATOR);
  steps.forEach((step, index) => assertShown(outputs[index] ?? '', step));
});
