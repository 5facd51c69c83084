// Converts arguments and results to and from JSON, and rejects values that JSON would change.

import { types } from 'node:util';

/** Maximum nesting of arrays and objects. Parsers in other languages have similar limits. */
const DEPTH_MAX = 100;

type Scalar = string | number | boolean | null | undefined;
type HasToJson<J = unknown> = { toJSON(): J };

// The types below stop at a fixed depth, because a type may be recursive.

/** The type of a result after `toJSON()`: a `Date` is a string. */
export type Converted<T, Depth extends unknown[] = []> =
  unknown extends T ? T
  : Depth['length'] extends 8 ? T
  : T extends Scalar | void ? T
  : T extends HasToJson<infer J> ? Converted<J, [...Depth, 0]>
  : { [K in keyof T]: Converted<T[K], [...Depth, 0]> };

/** The type of a result after it has been stored: `undefined` becomes `null`. */
export type Stored<T> = T extends void ? null : T;

/** Includes `true` if a value of the type can be stored. Values of the type `Also` always can. */
type MayBeJson<T, Also, Depth extends unknown[] = []> =
  [T] extends [never] ? true
  : unknown extends T ? true
  : Depth['length'] extends 5 ? true
  : T extends Scalar | void | Also ? true
  : T extends bigint | symbol | ((...args: never[]) => unknown) ? false
  : T extends readonly (infer Item)[] ? MayBeJson<Item, Also, [...Depth, 0]>
  : false extends {
    [K in keyof T]-?: true extends MayBeJson<T[K], Also, [...Depth, 0]> ? true : false;
  }[keyof T] ? false : true;

/** False only if no value of one of the types can be stored. */
type IsJson<A, R> =
  [true, true] extends [MayBeJson<A, never>, MayBeJson<R, HasToJson>] ? true : false;

/**
 * Rest parameters with which an overload matches only if JSON would reject or change a task's
 * values. Such an overload is only deprecated, because the types may overstate the values.
 */
export type IfAffected<A, R> = [IsJson<A, R>, Converted<R>] extends [true, R] ? [never] : [];

/** The parts of a type that a result cannot have. */
type Unstorable<T, Depth extends unknown[] = []> =
  unknown extends T ? never
  : Depth['length'] extends 5 ? never
  : T extends Scalar | void | HasToJson ? never
  : T extends bigint | symbol | ((...args: never[]) => unknown) ? T
  : T extends readonly (infer Item)[] ? Unstorable<Item, [...Depth, 0]>
  : { [K in keyof T]-?: Unstorable<T[K], [...Depth, 0]> }[keyof T];

/** Intersected with a parameter's type, rejects the argument unless JSON can store a `T`. */
export type IfStorable<T> =
  [Unstorable<T>] extends [never] ? unknown : { 'JSON cannot store this type': T };

/** Also accepts objects from another realm, such as a test runner's sandbox. */
export function isPlainObject(value: unknown): value is Record<string, unknown> {
  if (typeof value !== 'object' || value === null) return false;
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

/** A value that JSON would change. The path grows while the error passes through its parents. */
class Fault extends Error {
  path = '';
}

function describe(value: unknown): string {
  if (value === undefined) return 'undefined: use null';
  if (typeof value === 'number') return `${value}: use a finite number, null or a string`;
  if (typeof value === 'bigint') return 'a bigint: use a string';
  if (typeof value !== 'object' || value === null) return `a ${typeof value}: remove it`;
  if (value instanceof Date) return 'a Date: use toISOString() or getTime()';
  if (value instanceof Promise) return 'a Promise: await it';
  if (ArrayBuffer.isView(value)) return 'binary data: use a base64 string';
  const name = (value.constructor as { name?: string } | undefined)?.name ?? 'a class';
  return `an instance of ${name}: use a plain object or an array`;
}

/** Reads every property once, so that a getter cannot change a value after its check. */
function encode(given: unknown, parents: object[], isResult: boolean): string {
  const value = isResult ? converted(given) : given;
  if (value === null || typeof value === 'string' || typeof value === 'boolean') {
    return JSON.stringify(value);
  }
  if (typeof value === 'number' && Number.isFinite(value)) return String(value);
  const isArray = Array.isArray(value);
  if (!isArray && !isPlainObject(value)) throw new Fault(describe(value));
  if (parents.includes(value)) throw new Fault('a circular reference: remove it');
  if (parents.length >= DEPTH_MAX) {
    throw new Fault(`nested more than ${DEPTH_MAX} levels deep: flatten it`);
  }
  const isEnumerable = (key: symbol) => Object.prototype.propertyIsEnumerable.call(value, key);
  if (Object.getOwnPropertySymbols(value).some(isEnumerable)) {
    throw new Fault('an object with a symbol as a key: use a string');
  }
  parents.push(value);
  const parts: string[] = [];
  for (const [key, item] of isArray ? value.entries() : properties(value)) {
    // A missing property reads as undefined, so omitting it changes nothing.
    if (item === undefined && !isArray) continue;
    try {
      const json = encode(item, parents, isResult);
      parts.push(isArray ? json : `${JSON.stringify(key)}:${json}`);
    } catch (error) {
      if (error instanceof Fault) error.path = (isArray ? `[${key}]` : `.${key}`) + error.path;
      throw error;
    }
  }
  parents.pop();
  if (isArray && Object.keys(value).length > value.length) {
    throw new Fault('an array with named properties: copy it with [...array]');
  }
  // Only a hidden `toJSON()` passes the checks. It is deliberate, and may omit a secret.
  if (!isResult && typeof Reflect.get(value, 'toJSON') === 'function') return JSON.stringify(value);
  return isArray ? `[${parts.join()}]` : `{${parts.join()}}`;
}

/** Includes inherited data, which the reader would otherwise miss. */
function properties(value: Record<string, unknown>): [string, unknown][] {
  const entries = Object.entries(value);
  const prototype = Reflect.getPrototypeOf(value);
  if (prototype === null || prototype === Object.prototype) return entries;
  const inherited = Object.keys(prototype).filter((key) => !Object.hasOwn(value, key));
  for (const key of inherited) {
    const item = value[key];
    if (typeof item !== 'function') entries.push([key, item]);
  }
  return entries;
}

function converted(value: unknown): unknown {
  const { toJSON } = (value ?? {}) as Partial<HasToJson>;
  if (typeof toJSON !== 'function') return value;
  if (types.isDate(value) && Number.isNaN(value.getTime())) throw new Fault('an invalid Date');
  return toJSON.call(value);
}

/**
 * Serializes a value. `undefined` becomes `null`. An error names the faulty part of `name`.
 *
 * Only a result may have class instances with `toJSON()`. An argument must arrive with the type
 * that its handler declares.
 */
export function toJson(
  value: unknown,
  call: string,
  name: string,
  { bytesMax, isResult = false }: { bytesMax: number; isResult?: boolean },
): string {
  let json;
  try {
    json = encode(value ?? null, [], isResult);
  } catch (error) {
    if (!(error instanceof Fault)) throw error;
    throw new TypeError(`${call}: JSON cannot represent ${name}${error.path}, ${error.message}`);
  }
  const bytes = Buffer.byteLength(json);
  if (bytes > bytesMax) {
    throw new RangeError(
      `${call}: ${name} has ${bytes} bytes of JSON, but the limit is ${bytesMax}: ` +
        'store the data elsewhere and pass a reference',
    );
  }
  return json;
}

/** Parses JSON, and rejects an integer from another language that a `number` would round. */
export function fromJson(json: string): unknown {
  // The node has decoded the bytes already. A byte order mark counts as white space here.
  const value: unknown = JSON.parse(json.trimStart());
  if (!/\d{16}/.test(json)) return value;
  const outsideStrings = json.replace(/\\./g, '').replace(/"[^"]*"/g, '');
  for (const [token] of outsideStrings.matchAll(/[\d.eE+-]{16,}/g)) {
    const number = Number(token);
    if (!/^-?\d+$/.test(token) || String(number) === token) continue;
    if (!Number.isFinite(number) || BigInt(number) !== BigInt(token)) {
      throw new RangeError(`a number cannot hold ${token.slice(0, 40)} exactly: send a string`);
    }
  }
  return value;
}
