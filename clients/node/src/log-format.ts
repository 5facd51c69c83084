// Formats values as `console.log` does, but shows only the stack trace of any error among them, and
// no HTTP headers.

import { IncomingMessage, OutgoingMessage } from 'node:http';
import { format, inspect, types } from 'node:util';

import { isError, isObject, stackTrace, summarize, unwrap } from './error-text.js';
import { redact } from './redaction.js';

/** `%o` prints five levels of an argument, and the name of the sixth. Only `%j` goes deeper. */
const DEPTH_MAX = 6;

/** Like `inspect`, this calls no getters. */
function members(value: object): unknown[] {
  if (ArrayBuffer.isView(value)) return [];
  const entries = types.isMap(value) || types.isSet(value) ? [...value.entries()].flat() : [];
  const own = (key: PropertyKey): unknown => Object.getOwnPropertyDescriptor(value, key)?.value;
  return [...entries, ...Reflect.ownKeys(value).map(own)];
}

/** Such an object has its headers in many places, including its socket. */
function isHttpMessage(value: object): boolean {
  const kinds = ['[object Headers]', '[object Request]', '[object Response]'];
  if (value instanceof IncomingMessage || value instanceof OutgoingMessage) return true;
  return kinds.includes(Object.prototype.toString.call(value));
}

/** Recognizes an HTTP client's options and responses. A list may be the headers of a table. */
function hasHeaders(value: object): boolean {
  const headers: unknown = Object.getOwnPropertyDescriptor(value, 'headers')?.value;
  return isObject(headers) && !Array.isArray(headers);
}

/** Returns whether the object's members are never shown. */
function isOpaque(value: object): boolean {
  return isError(value) || isHttpMessage(value);
}

/** Returns the objects below `root` that may hold secrets, and every object that leads to one. */
function pathsToSecrets(root: object, depthMax: number): Set<object> {
  const visited = new Map([[root, { depth: 0, parents: [] as object[] }]]);
  const found = new Set<object>();
  // Both loops also visit the entries that they add.
  for (const [value, { depth }] of visited) {
    if (isOpaque(value) || hasHeaders(value)) found.add(value);
    if (isOpaque(value) || depth >= depthMax) continue;
    for (const member of members(value).filter(isObject)) {
      if (!visited.has(member)) visited.set(member, { depth: depth + 1, parents: [] });
      visited.get(member)?.parents.push(value);
    }
  }
  for (const value of found) visited.get(value)?.parents.forEach((parent) => found.add(parent));
  return found;
}

/** Returns a replacement for an opaque object, or an empty object of the same kind. */
function substitute(value: object): object {
  if (isError(value)) {
    const trace = () => stackTrace(value);
    return { [inspect.custom]: trace, toString: trace, toJSON: () => summarize(value) };
  }
  if (isHttpMessage(value)) {
    const { status, statusCode } = value as { status?: number; statusCode?: number };
    const label = () => `[${[value.constructor.name, status ?? statusCode].join(' ').trim()}]`;
    return { [inspect.custom]: label, toString: label, toJSON: label };
  }
  if (types.isMap(value)) return new Map();
  if (types.isSet(value)) return new Set();
  return Array.isArray(value) ? [] : (Object.create(Reflect.getPrototypeOf(value)) as object);
}

/** Copies the objects in `paths`, because the caller's values must not change. */
function withoutSecrets(values: unknown[], paths: object[]): unknown[] {
  const copies = new Map(paths.map((it) => [it, substitute(it)]));
  const replaced = (value: unknown) => (isObject(value) ? copies.get(value) ?? value : value);
  for (const [value, copy] of copies) {
    if (isOpaque(value)) continue;
    if (types.isMap(value) && copy instanceof Map) {
      value.forEach((member, key) => copy.set(replaced(key), replaced(member)));
    } else if (types.isSet(value) && copy instanceof Set) {
      value.forEach((member) => copy.add(replaced(member)));
    }
    for (const key of Reflect.ownKeys(value)) {
      const descriptor = Object.getOwnPropertyDescriptor(value, key) ?? {};
      if ('value' in descriptor) descriptor.value = replaced(descriptor.value);
      if (key === 'headers' && hasHeaders(value)) descriptor.value = '(hidden)';
      Object.defineProperty(copy, key, descriptor);
    }
  }
  return values.map(replaced);
}

export function formatLog(given: unknown[]): string {
  const values = given.map(unwrap);
  const hasJson = typeof values[0] === 'string' && values[0].includes('%j');
  try {
    const paths = [...pathsToSecrets(values, hasJson ? Infinity : DEPTH_MAX)];
    const line = format(...withoutSecrets(values, paths));
    // Such an object may be data, or an error that a library threw as a plain object.
    const hasMessage = values.some((value) => isObject(value) && 'message' in value);
    // A request also has credentials in its URL and body.
    return hasMessage || paths.some(hasHeaders) ? redact(line) : line;
  } catch {
    // A copy lacks private fields, which the class's own formatting may need.
    return values.map((value) => (isObject(value) ? stackTrace(value) : String(value))).join(' ');
  }
}
