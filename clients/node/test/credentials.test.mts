// Which home directory the token comes from.

import assert from 'node:assert/strict';
import { execFileSync } from 'node:child_process';
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from 'node:fs';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { test } from 'node:test';
import { fileURLToPath } from 'node:url';

const module = fileURLToPath(new URL('../../dist/cluster/credentials.js', import.meta.url));

test('a job with a foreign HOME uses the token of the running user', (t) => {
  const [homedir, token] = [mkdtempSync(join(tmpdir(), 'raftq-home-')), `rq_${'a'.repeat(58)}`];
  t.after(() => { rmSync(homedir, { recursive: true }); });
  mkdirSync(join(homedir, '.config/raftq'), { recursive: true });
  writeFileSync(join(homedir, '.config/raftq/token'), token, { mode: 0o600 });
  const script = `require('node:os').userInfo = () => (${JSON.stringify({ homedir })});
    const { Credentials } = require(${JSON.stringify(module)});
    process.stdout.write(new Credentials({}, console.error).token ?? 'none');`;
  const found = (env: NodeJS.ProcessEnv): string =>
    execFileSync(process.execPath, ['-e', script], { env, encoding: 'utf8' });
  const RAFTQ_JOB_ID = '1'.repeat(32);
  assert.equal(found({ RAFTQ_JOB_ID, HOME: '/another/host' }), token);
  assert.equal(found({ HOME: '/another/host' }), 'none');
  assert.equal(found({ RAFTQ_JOB_ID, HOME: join(homedir, '.config') }), 'none');
});
