// Generates and parses job ids (wire-spec.md §16).

import { randomFillSync } from 'node:crypto';

import { wrong } from './check.js';

const RANDOM_BYTES = 10;

/** Random bytes for many ids, because each call of the generator is slow. */
const pool = Buffer.alloc(RANDOM_BYTES * 400);
let used = pool.length;
let last = 0n;

/** Returns 48 bits of time and 80 random bits. A thread's ids ascend, so lists keep their order. */
export function newJobId(): string {
  if (used === pool.length) {
    randomFillSync(pool);
    used = 0;
  }
  const random = BigInt(`0x${pool.toString('hex', used, (used += RANDOM_BYTES))}`);
  const now = BigInt(Date.now());
  last = now > last >> 80n ? (now << 80n) | random : last + 1n + (random >> 32n);
  return last.toString(16).padStart(32, '0');
}

/** Returns the id that the cluster gives to an array's element. */
export function elementId(array: string, position: number): string {
  const low = (BigInt(`0x${array}`) + 1n) * 0x9e37_79b9_7f4a_7c15_f39dn + BigInt(position);
  return array.slice(0, 12) + BigInt.asUintN(80, low).toString(16).padStart(20, '0');
}

/** Accepts 32 hexadecimal digits or a UUID. */
export function jobId(value: unknown, name: string): string {
  const digits = typeof value === 'string' ? value.replaceAll('-', '').toLowerCase() : '';
  if (!/^[0-9a-f]{32}$/.test(digits)) throw wrong(name, value, '32 hexadecimal digits or a UUID');
  return digits;
}
