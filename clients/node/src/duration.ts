// Parses durations and rates in the formats of the command line.

import { inspect } from 'node:util';

/** Milliseconds, or text with a unit such as `'90s'`, `'1.5h'` or `'1h 30m'`. */
export type Duration = number | string;

const DAY_MS = 86_400_000;

/** The longest duration that the cluster accepts. */
const DURATION_MS_MAX = 10 * 366 * DAY_MS;

const RATE_COUNT_MAX = 1_000_000;

const UNITS: [RegExp, number][] = [
  [/^(w|wks?|weeks?)$/, 7 * DAY_MS],
  [/^(d|days?)$/, DAY_MS],
  [/^(h|hrs?|hours?)$/, 3_600_000],
  [/^(m|mins?|minutes?)$/, 60_000],
  [/^(s|secs?|seconds?)$/, 1000],
  [/^(ms|msecs?|milliseconds?)$/, 1],
];

/** Returns the milliseconds in `text`, or NaN. */
function sum(text: string): number {
  const term = /(\d+(?:\.\d*)?|\.\d+)\s*([a-z]+)\s*(?:(?:,|and)\s+(?=[\d.]))?/iy;
  let total = 0;
  do {
    const [, number, unit] = term.exec(text) ?? [];
    // In systemd and Grafana, a capital M means a month.
    if (unit === undefined || unit === 'M') return NaN;
    total += Number(number) * (UNITS.find(([names]) => names.test(unit.toLowerCase()))?.[1] ?? NaN);
  } while (term.lastIndex < text.length);
  // Remove the error of binary fractions, or 1.1h would be a millisecond too long.
  return Number(total.toPrecision(15));
}

/** Returns whole milliseconds, rounded up. `name` identifies the value in an error. */
export function durationMs(value: unknown, name: string): number {
  const ms = typeof value === 'string' ? sum(value.trim()) : value;
  if (typeof ms !== 'number' || !(ms >= 0 && ms <= DURATION_MS_MAX)) {
    throw new TypeError(
      `${name} is ${inspect(value)}: expected a duration of up to 10 years, such as '90s', ` +
        `'1h 30m' or a number of milliseconds`,
    );
  }
  return Math.ceil(ms);
}

/** Like `durationMs`, for the time until an event. It is 0 if the event has passed. */
export function remainingMs(value: unknown, name: string): number {
  const hasPassed = typeof value === 'number' && value < 0 && Number.isFinite(value);
  return hasPassed ? 0 : durationMs(value, name);
}

/** Returns for example `5m`, in the largest unit that is exact. */
export function durationText(ms: number): string {
  const units = [['h', 3_600_000], ['m', 60_000], ['s', 1000]] as const;
  const [unit, unitMs] = units.find(([, each]) => ms % each === 0) ?? ['ms', 1];
  return `${ms / unitMs}${unit}`;
}

export interface Rate {
  count: number;
  per_ms: number;
}

/** Parses `100/1m` or `5/s`. */
export function rate(value: unknown, name: string): Rate {
  const [, digits, time = ''] = /^(\d+)\/(.+)$/.exec(typeof value === 'string' ? value : '') ?? [];
  const count = Number(digits);
  const ms = Math.ceil(sum(/\d/.test(time) ? time.trim() : `1${time.trim()}`));
  if (!(count >= 1 && count <= RATE_COUNT_MAX && ms >= 1 && ms <= DURATION_MS_MAX)) {
    throw new TypeError(`${name} is ${inspect(value)}: expected a rate such as '100/1m' or '5/s'`);
  }
  return { count, per_ms: ms };
}
