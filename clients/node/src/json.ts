// Converts arguments and results to and from JSON, and rejects values that JSON would change.

/** Maximum nesting of arrays and objects. Parsers in other languages have similar limits. */
const DEPTH_MAX = 100;

/** The type of a result after it has been stored: `undefined` becomes `null`. */
export type Stored<T> = T extends void ? null : T;

/** Also accepts objects from another realm, such as a test runner's sandbox. */
export function isPlainObject(value: unknown): value is Record<string, unknown> {
  if (typeof value !== 'object' || value === null) return false;
  const prototype: unknown = Object.getPrototypeOf(value);
  return prototype === null || Object.getPrototypeOf(prototype) === null;
}

interface Fault {
  path: string;
  what: string;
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

function findFault(value: unknown, parents: object[]): Fault | undefined {
  if (value === null || typeof value === 'string' || typeof value === 'boolean') return undefined;
  if (Number.isFinite(value)) return undefined;
  const isArray = Array.isArray(value);
  if (!isArray && !isPlainObject(value)) return { path: '', what: describe(value) };
  if (parents.includes(value)) return { path: '', what: 'a circular reference: remove it' };
  if (parents.length >= DEPTH_MAX) {
    return { path: '', what: `nested more than ${DEPTH_MAX} levels deep: flatten it` };
  }
  const isEnumerable = (key: symbol) => Object.prototype.propertyIsEnumerable.call(value, key);
  if (Object.getOwnPropertySymbols(value).some(isEnumerable)) {
    return { path: '', what: 'an object with a symbol as a key: use a string' };
  }
  parents.push(value);
  for (const [key, item] of isArray ? value.entries() : Object.entries(value)) {
    // A missing property reads as undefined, so omitting it changes nothing.
    const fault = item === undefined && !isArray ? undefined : findFault(item, parents);
    if (fault) return { ...fault, path: (isArray ? `[${key}]` : `.${key}`) + fault.path };
  }
  parents.pop();
  if (isArray && Object.keys(value).length > value.length) {
    return { path: '', what: 'an array with named properties: copy it with [...array]' };
  }
  return undefined;
}

/** Serializes a value. `undefined` becomes `null`. An error names the faulty part of `name`. */
export function toJson(value: unknown, call: string, name: string, bytesMax: number): string {
  const fault = findFault(value ?? null, []);
  if (fault) {
    throw new TypeError(`${call}: JSON cannot represent ${name}${fault.path}, ${fault.what}`);
  }
  const json = JSON.stringify(value ?? null);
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
  const value: unknown = JSON.parse(json);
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
