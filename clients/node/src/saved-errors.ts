// Lets a later attempt answer what the handler has asked a step's error in the first one.
//
// An error cannot be serialized: it may refer to a whole request, with its credentials. So a record
// starts with the class names and the fields that a job's stored error also shows. The handler gets
// the real error behind a proxy, which adds whatever it reads by name, unless that may be a secret.
// Loggers and serializers list keys, and add nothing. A later attempt gets a proxy of the record.
//
// A question that the record cannot answer is a *miss*. The caller decides when that fails the job.

import { createHash } from 'node:crypto';
import { inspect } from 'node:util';

import { DETAILS, behindProxy, isObject, unwrap } from './error-text.js';
import * as errors from './errors.js';
import { mayBeSecret, redactStrictly } from './redaction.js';

/** Maximum size of one string. */
const TEXT_MAX = 1024;

/** Maximum size of the parts that are added to a record, whose limit is 64 KiB. */
const RECORD_BYTES_MAX = 16 << 10;

/** Maximum number of causes in a record, unless the handler reads further. */
const CAUSES_MAX = 3;

/** The fields that are saved even if the handler has not read them. */
const FIELDS = [...DETAILS, 'type', 'kind', 'delayMs'];

/** An error's own text. It is redacted, and reading it is never a miss. */
const TEXTS = ['name', 'message'];

/** Generic code reads these from any value, so they are not recorded. */
const UNRECORDED = ['constructor', 'then', 'toJSON', 'stack'];

/** A value as JSON. `undefined` is an empty array. */
export type Part = [] | [string | number | boolean | null] | { date: number } | Composite;

interface Composite {
  /** By property name. A function's are by the digest of its arguments. */
  parts: Record<string, Part>;
  kind?: 'array' | 'function' | undefined;
  /** The handler has listed the keys, so a replay may list the saved ones. */
  isListed?: true;
  /** Of an error: the names of its classes, the most specific first. */
  classes?: string[];
  /** Of an error: the most specific class that JavaScript or this package defines. */
  base?: string | undefined;
  /** Of an error: its further keys. Any other key is known to be absent. */
  unsaved?: string[];
}

/** A thrown value, as it is saved. */
export interface ErrorRecord {
  readonly root: Part;
  /** Rises whenever `root` changes. */
  readonly revision: () => number;
  /** Whether the handler may have seen something that `root` lacks, without a miss. */
  readonly isPartial: () => boolean;
}

/** Receives the expression that a record cannot answer, such as `error.response.data`. */
type Miss = (expression: string) => void;

/** The state that the proxies of one record share. */
interface Session {
  miss: Miss;
  /** The size of the parts that were added. */
  bytes: number;
  /** The message was cut or redacted, or a serializer has read the error. */
  isPartial?: boolean;
}

type Class = abstract new (...values: never[]) => unknown;

/** What a handler's error, or a part of it, stands for. `real` is missing in a replay. */
const subjects = new WeakMap<object, { saved: Composite; session: Session; real?: object }>();

// ---- Classes

const hooked = new WeakSet<object>();

function builtIn(name: string): Class | undefined {
  const isGlobal = /Error$|^DOMException$/.test(name);
  const found: unknown = Reflect.get(errors, name) ?? (isGlobal && Reflect.get(globalThis, name));
  return typeof found === 'function' ? (found as Class) : undefined;
}

const isBuiltIn = (kind: Class) => builtIn(kind.name) === kind;

/** Returns the classes of a prototype and of its ancestors, without `Object`. */
function classesOf(prototype: unknown): Class[] {
  const parent: unknown = isObject(prototype) && Object.getPrototypeOf(prototype);
  if (!parent) return [];
  const kind: unknown = Object.getOwnPropertyDescriptor(prototype, 'constructor')?.value;
  return [...(typeof kind === 'function' ? [kind as Class] : []), ...classesOf(parent)];
}

/** Makes `instanceof` compare class names, for saved errors only. Subclasses inherit the hook. */
function hookInstanceOf(kind: Class): void {
  if (hooked.has(kind)) return;
  hooked.add(kind);
  // Another copy of this package may have its own hook.
  const ordinary = kind[Symbol.hasInstance];
  function value(this: Class, instance: unknown): boolean {
    const subject = isObject(instance) ? subjects.get(instance) : undefined;
    if (!subject?.saved.classes || isBuiltIn(this)) return ordinary.call(this, instance);
    const wanted = classesOf(this.prototype).map(({ name }) => name);
    const isNamed = subject.saved.classes.slice(-wanted.length).join() === wanted.join();
    const answer = subject.real ? ordinary.call(this, subject.real) : isNamed;
    // Another process has hooked only `Error`, from which a function-style class does not inherit.
    const inReplay = isNamed && Object.prototype.isPrototypeOf.call(Error, this);
    if (answer !== inReplay) subject.session.miss(`error instanceof ${this.name}`);
    return answer;
  }
  Reflect.defineProperty(kind, Symbol.hasInstance, { value, configurable: true, writable: true });
}

// ---- Describing values

/** A getter that throws counts as a missing property. */
function peek(value: object, key: string): unknown {
  try {
    return Reflect.get(value, key);
  } catch {
    return undefined;
  }
}

/** Unlike an assignment, this is safe for the key `__proto__`. */
function put(target: object, key: PropertyKey, value: unknown, enumerable = true): void {
  Object.defineProperty(target, key, { value, enumerable, writable: true, configurable: true });
}

const partAt = ({ parts }: Composite, key: string) =>
  (Object.hasOwn(parts, key) ? parts[key] : undefined);

const isComposite = (part: Part): part is Composite => 'parts' in part;

const savedText = (text: string) => redactStrictly(text).slice(0, TEXT_MAX);

/** Returns nothing if the value must not or cannot be saved. `path` leads to it from the error. */
function describe(value: unknown, path: string): Part | undefined {
  if (value === undefined) return [];
  if (value === null || typeof value === 'boolean') return [value];
  if (typeof value === 'string' || (typeof value === 'number' && Number.isFinite(value))) {
    const text = String(value);
    return text.length > TEXT_MAX || mayBeSecret(path, text) ? undefined : [value];
  }
  if (typeof value === 'function') return { parts: {}, kind: 'function' };
  if (!isObject(value) || value instanceof Promise) return undefined;
  if (value instanceof Date) return isNaN(+value) ? undefined : { date: +value };
  if (Array.isArray(value)) return { parts: { length: [value.length] }, kind: 'array' };
  return value instanceof Error ? describeError(value, path, 0) : { parts: {} };
}

/** Copies the fields that are numbers or single words. */
function copyFields(value: object, keys: string[], path: string, saved: Composite): void {
  for (const key of keys) {
    const field = peek(value, key);
    const isShort = typeof field === 'string' ? /^[\w.:-]{0,64}$/.test(field) : !isObject(field);
    const part = field !== undefined && isShort && describe(field, `${path}.${key}`);
    if (part) saved.parts[key] = part;
  }
}

function describeError(error: object, path: string, causes: number): Composite {
  const classes = classesOf(Object.getPrototypeOf(error));
  const names = classes.map(({ name }) => name);
  const base = names.find((name) => builtIn(name)?.[Symbol.hasInstance](error));
  const saved: Composite = { parts: {}, classes: names.slice(-32).map(savedText), base };
  for (const key of TEXTS) {
    const text = peek(error, key);
    if (typeof text === 'string') saved.parts[key] = [savedText(text)];
  }
  copyFields(error, FIELDS, path, saved);
  const custom = classes.filter((kind) => !isBuiltIn(kind) && kind.name !== 'Error');
  const owners = [error, ...custom.map((kind) => kind.prototype as object)];
  const keys = new Set(owners.flatMap((owner) => Object.getOwnPropertyNames(owner)));
  const unsaved: string[] = [];
  for (const key of keys) {
    if (UNRECORDED.includes(key) || key === 'toString' || partAt(saved, key)) continue;
    // A getter may have effects, or be slow.
    const { value } = (Object.getOwnPropertyDescriptor(error, key) ?? {}) as { value?: unknown };
    if (typeof value === 'boolean' && keys.size <= 64) {
      put(saved.parts, key, [value]);
    } else if (key === 'cause' && value instanceof Error && causes > 0) {
      saved.parts.cause = describeError(unwrap(value), `${path}.cause`, causes - 1);
    } else if (key === 'response' && isObject(value)) {
      saved.parts.response = { parts: {} };
      copyFields(value, ['status', 'statusCode'], `${path}.response`, saved.parts.response);
    } else {
      unsaved.push(key);
    }
  }
  // Without the list, every key that was not saved is a miss.
  const list = unsaved.join(' ');
  if (list.length <= TEXT_MAX && redactStrictly(list) === list) saved.unsaved = unsaved;
  return saved;
}

/** The arguments may be secrets. Returns nothing unless all of them are plain values. */
function callKey(values: unknown[]): string | undefined {
  const isPlain = (it: unknown) => ['string', 'number', 'boolean'].includes(typeof it);
  if (!values.every((it) => isPlain(it) || it === undefined || it === null)) return undefined;
  return `(${createHash('sha256').update(JSON.stringify(values)).digest('hex').slice(0, 8)})`;
}

const callPath = (path: string, values: unknown[]) =>
  `${path}(${values.filter((it) => typeof it === 'string').join(', ')})`;

// ---- Proxies

/** Returns an object with the saved plain values, and the nearest built-in prototype. */
function copyOf(saved: Composite): object {
  if (saved.kind) return saved.kind === 'array' ? [] : () => undefined;
  const prototype: unknown = builtIn(saved.base ?? '')?.prototype;
  const copy = prototype ? (Object.setPrototypeOf(new Error(), prototype) as object) : {};
  for (const [key, part] of Object.entries(saved.parts)) {
    if (Array.isArray(part) && part.length > 0 && !key.startsWith('in ')) {
      put(copy, key, part[0], !TEXTS.includes(key));
    }
  }
  const [name] = saved.classes ?? [];
  if (name === undefined) return copy;
  put(copy, 'constructor', { name }, false);
  if (prototype) put(copy, 'stack', `${name}: ${String(peek(copy, 'message'))}`, false);
  // The getter of `DOMException` throws for a copy.
  if (!Object.hasOwn(copy, 'code') && 'code' in copy) put(copy, 'code', undefined, false);
  return copy;
}

/** Returns whether every object of its kind has this property, so that a copy has it too. */
function isGeneric(saved: Composite, key: string, value: unknown): boolean {
  if (UNRECORDED.includes(key) || (saved.classes && key === 'toString')) return true;
  const kind = saved.kind ? { array: Array, function: Function }[saved.kind] : Object;
  return typeof value === 'function' && value === peek(kind.prototype as object, key);
}

/** Returns a proxy that adds the handler's reads to `saved`. `self` receives a function's calls. */
function recorder(
  real: object, saved: Composite, path: string, session: Session, self?: object,
): object {
  /** Keys that were listed just now. The next read of each is that of a serializer. */
  let listed = new Set<PropertyKey>();
  const children = new Map<string, object>();
  const answer = (key: string, where: string, value: unknown): unknown => {
    let part = partAt(saved, key);
    if (!part) {
      // The record already shows that an error lacks the key.
      if (value === undefined && saved.unsaved?.includes(key) === false) return value;
      part = redactStrictly(key) === key ? describe(unwrap(value), where) : undefined;
      const bytes = session.bytes + Buffer.byteLength(JSON.stringify([key, part]));
      if (!part || bytes > RECORD_BYTES_MAX) {
        session.miss(where);
        return value;
      }
      put(saved.parts, key, part);
      session.bytes = bytes;
    }
    if (!isComposite(part) || Object(value) !== value) return value;
    const inner = unwrap(value as object);
    let child = children.get(key);
    if (!child || unwrap(child) !== inner) {
      children.set(key, (child = recorder(inner, part, where, session, real)));
    }
    return child;
  };
  // With the real object as its target, a proxy could not wrap a read-only property.
  const target = copyOf({ parts: {}, kind: saved.kind });
  put(target, inspect.custom, () => real, false);
  const proxy = new Proxy(target, {
    get(_, key) {
      const value: unknown = Reflect.get(real, key);
      const isListed = listed.delete(key);
      if (isListed || (key === 'toJSON' && value)) session.isPartial = true;
      if (isListed) return value;
      if (typeof key === 'string' && !isGeneric(saved, key, value)) {
        return answer(key, `${path}.${key}`, value);
      }
      // An array's methods read its items through the proxy.
      if (typeof value !== 'function' || key === 'constructor' || saved.kind) return value;
      if (key === Symbol.iterator) session.miss(`[...${path}]`);
      return key === 'hasOwnProperty' ? value : (value.bind(real) as unknown);
    },
    apply(_, __, values: unknown[]) {
      const [key, where] = [callKey(values), callPath(path, values)];
      const result: unknown = Reflect.apply(real as () => unknown, self, values.map(unwrap));
      if (key !== undefined) return answer(key, where, result);
      session.miss(where);
      return result;
    },
    has(_, key) {
      const isKnown = typeof key === 'symbol' || saved.kind !== undefined || saved.unsaved;
      if (!isKnown) answer(`in ${key}`, `'${key}' in ${path}`, key in real);
      return key in real;
    },
    ownKeys() {
      const keys = Reflect.ownKeys(real);
      if (saved.kind) return keys;
      listed = new Set(Object.keys(real));
      void Promise.resolve().then(() => listed.clear());
      if (!saved.isListed && !saved.classes) {
        saved.isListed = true;
        session.bytes += ',"isListed":true'.length;
      }
      return keys;
    },
    getOwnPropertyDescriptor(_, key) {
      const own = Reflect.getOwnPropertyDescriptor(real, key);
      if (Array.isArray(target) && key === 'length') return { ...own, writable: true };
      if (typeof key === 'string' && !listed.has(key) && !saved.kind && !saved.unsaved) {
        answer(`in ${key}`, `'${key}' in ${path}`, key in real);
      }
      return own && { ...own, configurable: true };
    },
    set: (_, key, value) => Reflect.set(real, key, value),
    deleteProperty: (_, key) => Reflect.deleteProperty(real, key),
    defineProperty: (_, key, descriptor) =>
      Reflect.defineProperty(real, key, descriptor) &&
      (descriptor.configurable !== false || Reflect.defineProperty(target, key, descriptor)),
    getPrototypeOf: () => Reflect.getPrototypeOf(real),
  });
  behindProxy.set(proxy, real);
  return register(proxy, saved, session, real);
}

/** Returns a saved value. An object is a proxy of a copy, which keeps the handler's writes. */
function replayer(saved: Part, path: string, session: Session): unknown {
  if (!isComposite(saved)) return Array.isArray(saved) ? saved[0] : new Date(saved.date);
  const copy = copyOf(saved);
  if (Array.isArray(copy)) copy.length = Number(partAt(saved, 'length'));
  const children = new Map<string, unknown>();
  const answer = (key: string | undefined, where: string): unknown => {
    const part = key === undefined ? undefined : partAt(saved, key);
    if (key === undefined || !part) {
      session.miss(where);
      return undefined;
    }
    if (!children.has(key)) children.set(key, replayer(part, where, session));
    return children.get(key);
  };
  const has = (key: string): boolean => {
    if (Array.isArray(copy)) return Number(key) < copy.length;
    if (saved.unsaved) return partAt(saved, key) !== undefined || saved.unsaved.includes(key);
    return !UNRECORDED.includes(key) && answer(`in ${key}`, `'${key}' in ${path}`) === true;
  };
  const proxy = new Proxy(copy, {
    get(_, key) {
      const value: unknown = Reflect.get(copy, key);
      if (typeof key === 'symbol' || Object.hasOwn(copy, key)) return value;
      const isKnown = saved.unsaved ?? Array.isArray(copy) ? !has(key) : false;
      if (!partAt(saved, key) && (isKnown || isGeneric(saved, key, value))) return value;
      return answer(key, `${path}.${key}`);
    },
    apply: (_, __, values: unknown[]) => answer(callKey(values), callPath(path, values)),
    has: (_, key) => key in copy || (typeof key === 'string' && has(key)),
    ownKeys() {
      if (!saved.isListed && !saved.classes && !saved.kind) session.miss(`Object.keys(${path})`);
      return Reflect.ownKeys(copy);
    },
    getOwnPropertyDescriptor(_, key) {
      const own = Reflect.getOwnPropertyDescriptor(copy, key);
      if (typeof key === 'symbol' || key in copy || !has(key)) return own;
      return { get: () => answer(key, `${path}.${key}`), configurable: true };
    },
  });
  const cause = partAt(saved, 'cause');
  if (cause && isComposite(cause) && cause.classes) {
    put(copy, 'cause', answer('cause', `${path}.cause`), false);
  }
  behindProxy.set(proxy, register(copy, saved, session));
  return register(proxy, saved, session);
}

function register(value: object, saved: Composite, session: Session, real?: object): object {
  subjects.set(value, { saved, session, ...(real && { real }) });
  if (!saved.classes) return value;
  hookInstanceOf(Error);
  // These hooks only detect a question that another process would answer wrongly.
  for (const kind of classesOf(real && Object.getPrototypeOf(real))) {
    const isUnreached = kind[Symbol.hasInstance] === Function.prototype[Symbol.hasInstance];
    if (isUnreached && !isBuiltIn(kind)) hookInstanceOf(kind);
  }
  return value;
}

// ---- Records

function recordOf(root: Part, session: Omit<Session, 'miss'>): ErrorRecord {
  return { root, revision: () => session.bytes, isPartial: () => session.isPartial === true };
}

/** Starts the record of a step's error. Returns it, and the error that the handler must get. */
export function recordError(thrown: unknown, miss: Miss): [ErrorRecord, unknown] {
  if (!isObject(thrown)) {
    const root = describe(thrown, 'error') ?? [savedText(String(thrown))];
    const isPartial = (root as unknown[])[0] !== thrown;
    return [recordOf(root, { bytes: 0, isPartial }), thrown];
  }
  // A step has rethrown the error of another step, or a part of it.
  const known = behindProxy.has(thrown) ? subjects.get(thrown) : undefined;
  if (known) return [recordOf(known.saved, known.session), thrown];
  const root = Array.isArray(thrown)
    ? (describe(thrown, 'error') as Composite) : describeError(thrown, 'error', CAUSES_MAX);
  const message = peek(thrown, 'message');
  const isPartial = typeof message === 'string' && savedText(message) !== message;
  const session = { miss, bytes: 0, isPartial };
  const isComplete = root.unsaved?.length === 0 && !Object.values(root.parts).some(isComposite);
  const error = isComplete
    ? register(thrown, root, session, thrown) : recorder(thrown, root, 'error', session);
  return [recordOf(root, session), error];
}

/** Returns a record whose message, and those of its causes, have at most `length` characters. */
export function shortened(part: Part, length: number): Part {
  if (Array.isArray(part)) return typeof part[0] === 'string' ? [part[0].slice(0, length)] : part;
  if (!isComposite(part)) return part;
  const parts = { ...part.parts };
  for (const key of ['message', 'cause']) {
    if (parts[key]) parts[key] = shortened(parts[key], length);
  }
  return { ...part, parts };
}

/** Returns the error that a later attempt gets. */
export function restoreError(root: Part, miss: Miss): unknown {
  return replayer(root, 'error', { miss, bytes: 0 });
}
