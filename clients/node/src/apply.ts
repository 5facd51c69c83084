// Installs an app's queue rules and crons. Workers never do this, so an old one cannot revert them.

import { cronBody, declaredByQueue, rulesBody } from './cluster/job-format.js';
import { type Transport, needsUpgrade } from './cluster/transport.js';
import { RaftqError } from './errors.js';
import type { CheckedRules } from './options.js';
import type { Declaration, Registry } from './registry.js';
import type { Report } from './worker/declarations.js';

/** One step of `apply()`. Setting what is already set changes nothing. */
export interface Applied {
  action: 'set' | 'remove';
  kind: 'queue' | 'cron';
  name: string;
}

/** A rule among a task's options is easily mistaken for a rule of that task alone. */
function warnAboutSharedRules(app: Registry): void {
  const tasks = [...app.tasks.values()];
  for (const { name, queue, rules } of tasks) {
    const keys = (Object.keys(rules) as (keyof CheckedRules)[]).filter((key) => rules[key]);
    const isAffected = (other: Declaration) => keys.some((key) => !(key in other.rules));
    const others = tasks.filter((other) => other.queue === queue && isAffected(other));
    if (others.length === 0) continue;
    app.monitor.logger.warn(
      `task ${name} sets ${keys.join(', ')} for the whole queue ${queue}, and thus also for ` +
        `${others.map((other) => other.name).join(', ')}: give the task its own \`queue\`, ` +
        'or declare a shared rule with app.queue()',
    );
  }
}

/** Lets this release's workers start even after an operator or a later release has made changes. */
async function record(app: Registry, transport: Transport): Promise<void> {
  for (const [queue, body] of declaredByQueue(app.rules, app.crons, app.name)) {
    try {
      await transport.request('POST', `queues/${queue}/declarations`, { body });
    } catch (error) {
      if (!(error instanceof RaftqError)) throw error;
      if (!needsUpgrade(error)) {
        const what = `cannot record the declarations of queue ${queue}, which are installed`;
        throw new RaftqError(error.code, `${what}: ${error.message}`, error);
      }
      app.monitor.logger.warn(
        'the declarations are installed but not recorded, because the cluster is below level 14: ' +
          'run `apply` again after its upgrade',
      );
      return;
    }
  }
}

/** The steps of a dry run include those that change nothing, so they cannot show an override. */
async function logDifferences(app: Registry, transport: Transport): Promise<void> {
  const { logger } = app.monitor;
  try {
    for (const [queue, body] of declaredByQueue(app.rules, app.crons, app.name)) {
      const path = `queues/${queue}/declarations/check`;
      const report = await transport.request<Report>('POST', path, { body, isRead: true });
      for (const text of [...report.unapplied, ...report.changed]) logger.warn(`differs: ${text}`);
    }
  } catch (error) {
    if (!(error instanceof RaftqError)) throw error;
    logger.warn(`cannot compare the declarations with the cluster: ${error.message}`);
  }
}

/**
 * Removals come last. After a failure, calling it again completes the rest.
 *
 * @internal
 */
export async function apply(
  app: Registry,
  transport: Transport,
  dryRun: boolean,
): Promise<Applied[]> {
  const source = app.name;
  type Crons = { crons: { name: string; source: string | null }[] };
  const { crons: existing } = await transport.request<Crons>('GET', 'crons');
  const declared = new Set(app.crons.map((cron) => cron.name));
  // A cron without a source is adopted, so that an app can be given a name later.
  const taken = existing.find((it) => declared.has(it.name) && it.source && it.source !== source);
  if (taken?.source) {
    throw new RaftqError(
      'ALREADY_EXISTS',
      `cron ${taken.name} belongs to ${taken.source}, so nothing was changed: ` +
        `rename the cron, or run \`raftq cron remove ${taken.name}\``,
    );
  }

  warnAboutSharedRules(app);
  const steps: Applied[] = [];
  const run = async (step: Applied, method: string, body?: unknown) => {
    try {
      if (!dryRun) await transport.request(method, `${step.kind}s/${step.name}`, { body });
    } catch (error) {
      if (!(error instanceof RaftqError)) throw error;
      // The first try may have removed the cron.
      if (step.action !== 'remove' || error.code !== 'NOT_FOUND') {
        const done = steps.map(({ kind, name }) => `${kind} ${name}`).join(', ') || 'nothing';
        const message = `cannot ${step.action} ${step.kind} ${step.name}: ${error.message}`;
        throw new RaftqError(error.code, `${message} (already applied: ${done})`, error);
      }
    }
    steps.push(step);
  };
  for (const [name, rules] of app.rules) {
    await run({ action: 'set', kind: 'queue', name }, 'PATCH', rulesBody(rules));
  }
  for (const cron of app.crons) {
    const body = { ...cronBody(cron), source };
    await run({ action: 'set', kind: 'cron', name: cron.name }, 'PUT', body);
  }
  await (dryRun ? logDifferences : record)(app, transport);
  for (const { name } of existing.filter((cron) => cron.source === source)) {
    if (!declared.has(name)) await run({ action: 'remove', kind: 'cron', name }, 'DELETE');
  }
  return steps;
}
