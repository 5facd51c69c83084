// A reporter for `node --test` that prints one JSON object for each test. See run.py.

import { basename } from 'node:path';
import { inspect } from 'node:util';

export default async function* report(events) {
  const names = [];
  for await (const { type, data } of events) {
    if (type === 'test:start') names.splice(data.nesting, Infinity, data.name);
    if (type === 'test:stdout' || type === 'test:stderr') process.stderr.write(data.message);
    if (type !== 'test:pass' && type !== 'test:fail') continue;

    const { error, type: kind } = data.details;
    const isOnlyParent = error ? error.failureType === 'subtestsFailed' : kind === 'suite';
    if (isOnlyParent) continue;
    const name = [basename(data.file), ...names.slice(0, data.nesting), data.name].join(' > ');
    const failures = error ? [inspect(error.cause ?? error)] : [];
    yield `${JSON.stringify({ name, failures, skipped: data.skip ? String(data.skip) : null })}\n`;
  }
}
