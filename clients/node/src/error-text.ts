// Describes a thrown value from a fixed list of its properties. The others may hold secrets: an
// HTTP client's error refers to the whole request, including its headers.

import { inspect, types } from 'node:util';

import { redact } from './redaction.js';

/** The properties that are shown, if they are strings or numbers. */
export const DETAILS = ['code', 'errno', 'syscall', 'status', 'statusCode', 'exitCode', 'signal'];

/** Maximum number of errors in one description. */
const ERRORS_MAX = 16;

/** Maximum number of property names that describe an object without a message. */
const KEYS_MAX = 8;

/** The cluster's limit for a job's error. */
export const SUMMARY_BYTES_MAX = 1024;

/** The object behind each proxy of a step's error (saved-errors.ts). */
export const behindProxy = new WeakMap<object, object>();

/** Returns the real error of a step, or its plain copy in a replay. Reading it is not recorded. */
export function unwrap<T>(error: T): T {
  return isObject(error) ? ((behindProxy.get(error) as T | undefined) ?? error) : error;
}

export function isObject(value: unknown): value is object {
  return typeof value === 'object' && value !== null;
}

/** Also recognizes an error that was converted to a plain object, as by axios's `toJSON()`. */
export function isError(value: unknown): boolean {
  if (value instanceof Error || types.isNativeError(value)) return true;
  if (!isObject(value)) return false;
  const stack: unknown = Object.getOwnPropertyDescriptor(unwrap(value), 'stack')?.value;
  return typeof stack === 'string' && /\n\s+at /.test(stack) && 'message' in value;
}

/** A getter that throws counts as a missing property. */
function property(value: unknown, name: string): unknown {
  try {
    return Reflect.get(Object(unwrap(value)) as object, name);
  } catch {
    return undefined;
  }
}

function text(value: unknown, name: string): string {
  const found = property(value, name);
  return typeof found === 'string' || typeof found === 'number' ? String(found) : '';
}

function message(error: unknown): string {
  return text(error, 'message') || text(error, 'error') || text(error, 'reason');
}

function details(error: unknown): string {
  const names = DETAILS.filter((name) => text(error, name));
  return names.map((name) => `${name}: ${text(error, name)}`).join(', ');
}

function headline(error: unknown): string {
  if (typeof error === 'string') return `'${error}'`;
  if (!isObject(error) && typeof error !== 'function') return inspect(error);
  // A subclass inherits the name `Error` unless it sets its own.
  const ownName = text(error, 'name').replace(/^Error$/, '');
  const name = ownName || text(property(error, 'constructor'), 'name') || 'Error';
  const what = message(error) || details(error);
  if (what) return `${name}: ${what}`;
  const isNamed = isError(error) || Array.isArray(error);
  const keys = isNamed ? [] : Object.keys(unwrap(error)).slice(0, KEYS_MAX);
  return keys.length > 0 ? `${name} with the properties ${keys.join(', ')}` : name;
}

/** Returns the `cause`, and the members of an `AggregateError` or a `SuppressedError`. */
export function causes(error: unknown, membersMax = ERRORS_MAX): unknown[] {
  const members = Array.isArray(error) ? unwrap(error) : property(error, 'errors');
  return [
    property(error, 'cause'),
    ...['error', 'suppressed'].map((name) => property(error, name)).filter(isObject),
    ...(Array.isArray(members) ? (members as unknown[]).slice(0, membersMax) : []),
  ].filter((cause) => cause !== undefined && cause !== null);
}

/** Returns redacted text as one line of at most `bytesMax` bytes. */
export function oneLine(lines: string, bytesMax: number): string {
  const line = redact(lines).replace(/\s+/g, ' ').trim();
  return line.slice(0, new TextEncoder().encodeInto(line, new Uint8Array(bytesMax)).read);
}

/** Returns one line with the error and its innermost cause. */
export function summarize(error: unknown, bytesMax = SUMMARY_BYTES_MAX): string {
  const chain = [error];
  while (chain.length < ERRORS_MAX) {
    const [cause] = causes(chain.at(-1));
    if (cause === undefined || chain.includes(cause)) break;
    chain.push(cause);
  }
  const [outer, root] = [headline(error), chain.at(-1)];
  // Many errors already quote their cause.
  if (outer.includes(message(root) || headline(root))) return oneLine(outer, bytesMax);
  const ending = `; caused by ${oneLine(headline(root), bytesMax >> 1)}`;
  return oneLine(outer, Math.max(bytesMax - Buffer.byteLength(ending), 0)) + ending;
}

/** Returns the stack traces of the error and its causes. */
export function stackTrace(error: unknown): string {
  const seen = new Set<unknown>();
  const parts: string[] = [];
  const add = (each: unknown, indent: string) => {
    if (seen.has(each) || seen.add(each).size > ERRORS_MAX) return;
    const stack = text(each, 'stack');
    // A stack has the message that the error was created with, which may have changed since.
    const title = stack && stack.includes(message(each)) ? '' : headline(each);
    const part = [title, stack, details(each) && `    ${details(each)}`].filter(Boolean).join('\n');
    parts.push(indent ? `Caused by: ${part}`.replace(/^/gm, indent) : part);
    for (const cause of causes(each)) add(cause, `${indent}  `);
  };
  add(error, '');
  if (seen.size > ERRORS_MAX) parts.push('[raftq: further causes omitted]');
  return redact(parts.join('\n'));
}
