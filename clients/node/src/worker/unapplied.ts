// Finds the declared queue rules and crons that `apply` has not installed.

import { rulesBody } from '../cluster/job-format.js';
import { type Connection, Transport } from '../cluster/transport.js';
import { isObject } from '../error-text.js';
import { RaftqError } from '../errors.js';
import type { CheckedRules } from '../options.js';

export interface Declared {
  rules: Map<string, CheckedRules>;
  crons: string[];
}

/** Returns whether `actual` has every value that `wanted` sets. */
function includes(actual: unknown, wanted: unknown): boolean {
  if (wanted === undefined || wanted === null || wanted === false) return true;
  if (!isObject(wanted) || !isObject(actual)) return actual === wanted;
  return Object.entries(wanted).every(([key, value]) => includes(Reflect.get(actual, key), value));
}

/** Describes what the cluster lacks, as far as it can be read. Never rejects. */
export async function findUnapplied(connection: Connection, declared: Declared): Promise<string[]> {
  const missing: string[] = [];
  let transport: Transport | undefined;
  const read = (path: string) => {
    // A failure on a shared transport would move the heartbeats to another node.
    transport ??= new Transport(connection, () => undefined);
    return transport.request<Record<string, unknown>>('GET', path).catch((error: unknown) => {
      if (error instanceof RaftqError && error.code === 'NOT_FOUND') return null;
      throw error;
    });
  };
  try {
    for (const [name, rules] of declared.rules) {
      const actual = await read(`queues/${name}`);
      for (const [key, wanted] of Object.entries(rulesBody(rules))) {
        if (includes(actual?.[key], wanted)) continue;
        missing.push(`${key.replace('_per_group', 'PerGroup')} of queue ${name}`);
      }
    }
    for (const name of declared.crons) {
      if (!(await read(`crons/${name}`))) missing.push(`cron ${name}`);
    }
  } catch {
    // A token with the role `worker` cannot read them.
  }
  transport?.close();
  return missing;
}
