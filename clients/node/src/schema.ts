// Checks an argument against a task's schema, in the submitter and again in the worker.

import { type Check, wrong } from './check.js';
import { isObject } from './error-text.js';

interface Issue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

type Validation = { readonly value: unknown; readonly issues?: undefined } |
  { readonly issues: readonly Issue[] };

/** A Standard Schema (standardschema.dev), as from Zod, Valibot or ArkType. */
export interface Schema<A> {
  readonly '~standard': {
    readonly validate: (value: unknown) => Validation | Promise<Validation>;
    readonly types?: { readonly output: A } | undefined;
  };
}

/** The options of a task whose schema accepts `I`, which may lack the defaults of its output. */
export interface Accepting<I> {
  schema: { readonly '~standard': { readonly types?: { readonly input: I } | undefined } };
}

const ISSUES_SHOWN_MAX = 3;

export const schema: Check<Schema<unknown>> = (value, name) => {
  const standard = (value as Partial<Schema<unknown>> | null)?.['~standard'];
  if (typeof standard?.validate === 'function') return value as Schema<unknown>;
  throw wrong(name, value, 'a Standard Schema, such as one of Zod, Valibot or ArkType');
};

/** Returns the path of the first part of `sent` that `parsed` lacks or has changed. */
function firstLoss(sent: unknown, parsed: unknown): string | undefined {
  if (!isObject(sent) || !isObject(parsed)) return sent === parsed ? undefined : '';
  if (Array.isArray(sent) !== Array.isArray(parsed)) return '';
  for (const [key, item] of Object.entries(sent)) {
    const loss = firstLoss(item, Reflect.get(parsed, key));
    if (loss !== undefined) return `.${key}${loss}`;
  }
  return undefined;
}

function describe({ message, path = [] }: Issue, name: string): string {
  const keys = path.map((part) => String(typeof part === 'object' ? part.key : part));
  return `${[name, ...keys].join('.')}: ${message}`;
}

/** Returns the value with the schema's defaults, or why the schema does not fit all of it. */
export function conform(
  rule: Schema<unknown>,
  json: unknown,
  name = 'argument',
): { value: unknown } | string {
  // A schema may change its input in place.
  const result = rule['~standard'].validate(structuredClone(json));
  if (result instanceof Promise) {
    result.catch(() => undefined);
    return 'the schema is asynchronous: use `parse` instead';
  }
  if (result.issues) {
    return result.issues.slice(0, ISSUES_SHOWN_MAX).map((it) => describe(it, name)).join('; ');
  }
  const loss = firstLoss(json, result.value);
  return loss === undefined ? result : `the schema would drop or change ${name}${loss}`;
}
