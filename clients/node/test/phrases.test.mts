// The package's phrases are those of the table that all languages share.

import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';

interface Phrase {
  place: string;
  text: string;
  with(value: string): Phrase;
  isIn(message: string): boolean;
}

const module = new URL('../../dist/phrases.js', import.meta.url).href;
const { default: phrases } = (await import(module)) as { default: Record<string, Phrase> };
const table = new URL('../../../../tests/support/phrases.txt', import.meta.url);
const lines = readFileSync(table, 'utf8').split('\n');
const rows = lines.filter((line) => /^\w/.test(line)).map((line) => line.split('|'));

test('phrases are those of the table', () => {
  const own = rows.filter(([, users = '']) => users.split(' ').includes('node'));
  assert.deepEqual(Object.keys(phrases).sort(), own.map(([name]) => name).sort());
  for (const [name = '', , place, text = '', example = ''] of own) {
    assert.deepEqual([phrases[name]?.place, phrases[name]?.text], [place, text], name);
    const [before = '', after = ''] = text.split('*');
    const value = example.slice(before.length, example.lastIndexOf(after));
    const phrase = phrases[name]?.with(value);
    assert.ok(phrase);
    assert.ok(phrase.isIn(example), name);
    assert.ok(!phrase.isIn(phrase.text.slice(0, -1)), name);
    assert.equal(phrase.isIn(`~${phrase.text}`), place !== 'Start', name);
    assert.equal(phrase.isIn(`${phrase.text}~`), place !== 'End', name);
  }
});
