// What a worker offers and a job needs, checked by the cluster's rules.

import { type Check, matching, wrong } from './check.js';
import { isPlainObject } from './json.js';

/** A whole number, or a size such as `'24GiB'`. */
export type Amount = number | string;

/** What a worker offers by name: an amount, or devices. Two jobs can share a repeated device. */
export type Resources = Readonly<Record<string, Amount | readonly string[]>>;

/** What an attempt has received by name: an amount, or devices. */
export type Grant = Readonly<Record<string, number | readonly string[]>>;

const NAMES_MAX = 8;
const DEVICES_MAX = 64;
const MEMORY_BYTES_MIN = 1 << 20;

const resourceName = matching(
  /^[a-z][a-z\d_]{0,31}$/,
  'up to 32 lowercase letters, digits and _, starting with a letter',
);
const device = matching(/^[\w.:/-]{1,64}$/, 'a string of 1 to 64 letters, digits and _-.:/');

/** Returns NaN if the text is invalid. As in Slurm and Docker, one letter is a power of 1,024. */
function parseAmount(text: string): number {
  const pattern = /^(?=\.?\d)(\d{0,20})(?:\.(\d{0,20}))?\s*(?:b|([kmgt])(b|ib|i)?)?$/;
  const [, whole, fraction = '', prefix, suffix] = pattern.exec(text.trim().toLowerCase()) ?? [];
  if (whole === undefined || (!prefix && Number(fraction) > 0)) return NaN;
  const factor = (suffix === 'b' ? 1000n : 1024n) ** BigInt(' kmgt'.indexOf(prefix ?? ' '));
  const divisor = 10n ** BigInt(fraction.length);
  return Number((BigInt(whole + fraction) * factor + divisor - 1n) / divisor);
}

function amount(value: unknown, option: string, name: string): number {
  const parsed = typeof value === 'string' ? parseAmount(value) : value;
  if (typeof parsed !== 'number' || !Number.isSafeInteger(parsed) || parsed < 1) {
    throw wrong(option, value, "an amount from 1 to 2^53 - 1, such as 2 or '24GiB'");
  }
  if (name !== 'mem' || parsed >= MEMORY_BYTES_MIN) return parsed;
  throw wrong(option, value, "at least 1 MiB, with a unit as in '4GiB'");
}

function offer(value: unknown, option: string, name: string): number | string[] {
  if (value === 0 || value === '0') {
    throw wrong(option, value, `at least 1; for the device 0, write ['0'], or "${name}=0,"`);
  }
  if (!Array.isArray(value) || name === 'mem') return amount(value, option, name);
  if (value.length === 0 || value.length > DEVICES_MAX) {
    throw wrong(option, value, `1 to ${DEVICES_MAX} devices`);
  }
  return Array.from(value, (each, index) => device(each, `${option}[${index}]`));
}

function byName<T>(check: (value: unknown, option: string, name: string) => T) {
  return (value: unknown, option: string): Record<string, T> => {
    if (!isPlainObject(value) || Object.keys(value).length > NAMES_MAX) {
      throw wrong(option, value, `an object of at most ${NAMES_MAX} resources`);
    }
    return Object.fromEntries(Object.keys(value).sort().map((name) => {
      if (name === 'slots') throw new TypeError(`${option}.slots is not a resource: use \`slots\``);
      const item: unknown = Reflect.get(value, resourceName(name, `${option}: a name`));
      return [name, check(item, `${option}.${name}`, name)];
    }));
  };
}

export const need: Check<Record<string, number>> = byName(amount);
export const resources: Check<Grant> = byName(offer);

export function isEmpty(grant: Grant = {}): boolean {
  return Object.keys(grant).length === 0;
}

/** Returns the devices of one resource. An amount has none. */
export function devicesOf(grant: Grant | undefined, name: string): readonly string[] {
  const part = grant && Object.hasOwn(grant, name) ? grant[name] : undefined;
  return typeof part === 'object' ? part : [];
}

/** Parses the values of `--resource`. A comma or a first letter marks devices. */
export function fromFlags(flags: string[] = []): Resources {
  const parsed = new Map<string, string | string[]>();
  for (const flag of flags) {
    const [, name, value = ''] = /^\s*(.*?)\s*=\s*(.*?)\s*$/.exec(flag) ?? [];
    if (name === undefined) throw wrong('--resource', flag, 'for example gpu=0,1 or mem=8GiB');
    if (parsed.has(name)) {
      throw new TypeError(`--resource ${name} is given twice: list all devices in one flag`);
    }
    const devices = value.replace(/,$/, '').split(',').map((each) => each.trim());
    parsed.set(name, /^[a-z]|,/i.test(value) ? devices : value);
  }
  return Object.fromEntries(parsed);
}
