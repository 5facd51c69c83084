// Validates option objects at run time, for callers that the compiler has not checked.

import { inspect, types } from 'node:util';

import { isError, summarize } from './error-text.js';
import { isPlainObject } from './json.js';

/** Returns the parsed value, or throws a `TypeError` that starts with `name`. */
export type Check<T> = (value: unknown, name: string) => T;

export type Checked<C> = { [K in keyof C]?: C[K] extends Check<infer T> ? T : never };

/** The names that other job queues use for our options. */
const SYNONYMS = new Map([
  ['attempts', 'retries'],
  ['concurrency', 'slots'],
  ['jobId', 'unique'],
  ['deduplication', 'unique'],
  ['limiter', 'rate'],
  ['pattern', 'schedule'],
  ['lockDuration', 'lease'],
  ['key', 'group'],
  ['limitPerKey', 'limitPerGroup'],
  ['ratePerKey', 'ratePerGroup'],
  ['holdKey', 'holdGroup'],
]);

/** The options of earlier releases, with their upgrade steps. */
const REMOVED = new Map([
  [
    'warnCaughtSteps',
    'a job that goes on after a failed step now keeps that failure. Delete the option, and where ' +
      'the step must run again, call it again or throw `new RetryAfter(delay, { cause: error })`',
  ],
]);

export function wrong(name: string, value: unknown, expected: string): TypeError {
  const shown = isError(value)
    ? summarize(value)
    : inspect(value, { depth: 0, maxStringLength: 80, breakLength: Infinity });
  return new TypeError(`${name} is ${shown}: expected ${expected}`);
}

/** Parses each option with its check. An undefined option is omitted, and an unknown one fails. */
export function checked<C extends Record<string, Check<unknown>>>(
  call: string,
  options: unknown,
  checks: C,
): Checked<C> {
  if (options === undefined) return {};
  if (!isPlainObject(options)) throw wrong(`${call}: \`options\``, options, 'a plain object');
  const parsed: Record<string, unknown> = {};
  for (const [key, value] of Object.entries(options)) {
    const check = Object.hasOwn(checks, key) ? checks[key] : undefined;
    if (!check) {
      const upgrade = REMOVED.get(key);
      if (upgrade) throw new TypeError(`${call}: \`${key}\` was removed, because ${upgrade}`);
      const known = Object.keys(checks);
      // A job's `slots`, unlike a worker's, is not a concurrency.
      const synonym = key === 'concurrency' && 'need' in checks ? 'limit' : SYNONYMS.get(key);
      const meant = known.find((name) => name === synonym);
      const advice = meant ? `use \`${meant}\`` : `expected one of ${known.join(', ')}`;
      throw new TypeError(`${call}: unknown option \`${key}\`: ${advice}`);
    }
    if (value !== undefined) parsed[key] = check(value, `${call}: \`${key}\``);
  }
  return parsed as Checked<C>;
}

export const boolean: Check<boolean> = (value, name) => {
  if (typeof value !== 'boolean') throw wrong(name, value, 'true or false');
  return value;
};

export const callable: Check<(...args: unknown[]) => unknown> = (value, name) => {
  if (typeof value !== 'function') throw wrong(name, value, 'a function');
  return value as (...args: unknown[]) => unknown;
};

/** Calling a generator function does not run its body. */
export const handlerFunction: typeof callable = (value, name) => {
  if (!types.isGeneratorFunction(value)) return callable(value, name);
  throw new TypeError(`${name} is a generator, whose body would never run: use an async function`);
};

export const abortSignal: Check<AbortSignal> = (value, name) => {
  if (!(value instanceof AbortSignal)) throw wrong(name, value, 'an AbortSignal');
  return value;
};

export function integer(min: number, max: number): Check<number> {
  return (value, name) => {
    if (typeof value === 'number' && Number.isInteger(value) && value >= min && value <= max) {
      return value;
    }
    throw wrong(name, value, `an integer from ${min} to ${max}`);
  };
}

export function matching(pattern: RegExp, expected: string): Check<string> {
  return (value, name) => {
    if (typeof value !== 'string' || !pattern.test(value)) throw wrong(name, value, expected);
    return value;
  };
}

/** Accepts nonempty, valid Unicode without control characters. */
export function text(bytesMax: number): Check<string> {
  return (value, name) => {
    const isText = typeof value === 'string' && /^[^\p{Cc}\p{Cs}]+$/u.test(value);
    if (isText && Buffer.byteLength(value) <= bytesMax) return value;
    throw wrong(name, value, `a string of 1 to ${bytesMax} bytes without control characters`);
  };
}

export function oneOf<const T extends string>(...choices: T[]): Check<T> {
  return (value, name) => {
    const choice = choices.find((each) => each === value);
    if (choice === undefined) throw wrong(name, value, `'${choices.join("' or '")}'`);
    return choice;
  };
}

export function list<T>(item: Check<T>, lengthMax: number): Check<T[]> {
  return (value, name) => {
    if (!Array.isArray(value) || value.length > lengthMax) {
      throw wrong(name, value, `an array of at most ${lengthMax} items`);
    }
    return Array.from(value, (each, index) => item(each, `${name}[${index}]`));
  };
}

export function nullable<T>(check: Check<T>): Check<T | null> {
  return (value, name) => (value === null ? null : check(value, name));
}
