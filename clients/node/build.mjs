// Writes dist/bundlers.mjs, which bundlers select through the `module` condition. Run after tsc.
//
// The file is an ES module that contains the source of the worker's thread, so it works inside any
// bundle. Node.js itself loads the CommonJS files, whether a program uses `import` or `require`.

import { buildSync } from 'esbuild';

const options = {
  absWorkingDir: import.meta.dirname, bundle: true, platform: 'node', target: 'node20',
};
const thread = buildSync({ ...options, entryPoints: ['src/worker/thread.ts'], write: false });
buildSync({
  ...options,
  entryPoints: ['src/index.ts'],
  format: 'esm',
  define: { THREAD_SOURCE: JSON.stringify(thread.outputFiles[0].text) },
  outfile: 'dist/bundlers.mjs',
});
