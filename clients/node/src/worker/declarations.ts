// Keeps a worker from registering while a rule or cron of its queues has never been applied.

import type { Declared } from '../cluster/job-format.js';
import { type Transport, needsUpgrade } from '../cluster/transport.js';
import { RaftqError } from '../errors.js';
import type { Settings } from './messages.js';

/** The cluster's descriptions of the declarations that differ from its rules and crons. */
export interface Report {
  unapplied: string[];
  /** Applied once, and then changed by an operator or another release. */
  changed: string[];
}

function applyAdvice(module: string | undefined): string {
  const isPlain = module === undefined || /^[\w./@:+-]+$/.test(module);
  const argument = isPlain ? (module ?? 'MODULE') : `'${module.replaceAll("'", "'\\''")}'`;
  const call = module === undefined ? 'call app.apply() or ' : '';
  const command = `npx raftq-node apply ${argument}`;
  return `If this release belongs here, ${call}run \`${command}\` (--dry-run previews it)`;
}

function check(transport: Transport, queue: string, body: Declared, timeoutMs: number) {
  const options = { body, timeoutMs, isRead: true, isUrgent: true };
  return transport.request<Report>('POST', `queues/${queue}/declarations/check`, options);
}

/** Returns why the worker must not register yet, or else the changed declarations. */
export async function checkDeclarations(
  transport: Transport, { declared, module }: Settings, timeoutMs: number,
): Promise<RaftqError | string[]> {
  const reports: Report[] = [];
  try {
    for (const [queue, body] of declared) {
      reports.push(await check(transport, queue, body, timeoutMs));
    }
  } catch (error) {
    if (!(error instanceof RaftqError)) throw error;
    if (!needsUpgrade(error)) return error;
    const message = 'the node is too old to check the declared limits and crons: upgrade the ' +
      'nodes first';
    return new RaftqError('FAILED_PRECONDITION', message);
  }
  const unapplied = reports.flatMap((report) => report.unapplied);
  if (unapplied.length === 0) return reports.flatMap((report) => report.changed);
  const message = `these declarations have never been applied:\n  ${unapplied.join('\n  ')}`;
  return new RaftqError('FAILED_PRECONDITION', `${message}\n${applyAdvice(module)}`);
}
