// Parses durations and rates in the formats of the command line.
//
// The grammar is that of src/jobs/duration.rs. The tests of both read tests/durations.json.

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

const SPACES = String.raw`\p{White_Space}*`;
const TERM = new RegExp(
  String.raw`(?:^${SPACES})?(?=\.?\d)(\d*)(?:\.(\d{0,20}))?${SPACES}([A-Za-z]+)${SPACES}` +
    String.raw`(?:(?:,|[Aa][Nn][Dd]) (?=[\d.]))?`,
  'uy',
);

/** Returns the milliseconds in `text`, or NaN. It uses integers, because 1.1h is inexact. */
function sum(text: string): number {
  let total = 0n;
  TERM.lastIndex = 0;
  do {
    const [term, whole = '', fraction = '', unit = ''] = TERM.exec(text) ?? [];
    const unitMs = UNITS.find(([names]) => names.test(unit.toLowerCase()))?.[1];
    // In systemd and Grafana, `1M` is a month.
    if (unitMs === undefined || (unit === 'M' && term === text)) return NaN;
    const scale = 10n ** BigInt(fraction.length);
    total += (BigInt(whole + fraction) * BigInt(unitMs) + scale - 1n) / scale;
  } while (TERM.lastIndex < text.length);
  return Number(total);
}

/** Returns whole milliseconds, rounded up. `name` identifies the value in an error. */
export function durationMs(value: unknown, name: string): number {
  const ms = typeof value === 'string' ? sum(value) : value;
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
  const ms = sum(/\d/.test(time) ? time : `1${time}`);
  if (!(count >= 1 && count <= RATE_COUNT_MAX && ms >= 1 && ms <= DURATION_MS_MAX)) {
    throw new TypeError(`${name} is ${inspect(value)}: expected a rate such as '100/1m' or '5/s'`);
  }
  return { count, per_ms: ms };
}
