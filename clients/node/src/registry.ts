// The tasks, crons, queue rules and hooks that an app has declared.

import { isDeepStrictEqual } from 'node:util';

import type { CallingJob } from './attempt.js';
import type { Cron } from './backend.js';
import type { RunHook, SubmitHook } from './hooks.js';
import type { Monitor } from './monitor.js';
import type { CheckedJob, CheckedRules, CheckedTask } from './options.js';

export interface Declaration {
  name: string;
  queue: string;
  group: CheckedTask['group'];
  unique: CheckedTask['unique'];
  finalOn: CheckedTask['finalOn'];
  parse: CheckedTask['parse'];
  schema: CheckedTask['schema'];
  version: number;
  /** The app's name, if the task is in the queue that all apps share. */
  app: string | undefined;
  hasChosenQueue: boolean;
  discardResult: boolean;
  defaults: CheckedJob;
  /** The queue rules that the task has declared itself. */
  rules: CheckedRules;
  /** Missing if only another process runs the task. */
  handler?: (argument: unknown, job: CallingJob) => unknown;
}

export class Registry {
  readonly tasks = new Map<string, Declaration>();
  readonly rules = new Map<string, CheckedRules>();
  readonly crons: Cron[] = [];
  readonly submitHooks: SubmitHook[] = [];
  readonly runHooks: RunHook[] = [];
  readonly stopHooks: (() => unknown)[] = [];
  readonly monitor: Monitor;
  /** The app's name, which is also the source of its crons. */
  readonly name: string | undefined;

  constructor(monitor: Monitor, name: string | undefined) {
    this.monitor = monitor;
    this.name = name;
  }

  addTask(call: string, task: Declaration): void {
    if (this.tasks.has(task.name)) {
      throw new TypeError(`${call}: the app already has a task with this name`);
    }
    this.addRules(call, task.queue, task.rules);
    this.tasks.set(task.name, task);
  }

  /** Merges rules. Tasks that share a queue share its rules, so they must not disagree. */
  addRules(call: string, queue: string, rules: CheckedRules): void {
    const earlier = this.rules.get(queue) ?? {};
    const keys = Object.keys(rules) as (keyof CheckedRules)[];
    const differs = (key: keyof CheckedRules) => !isDeepStrictEqual(earlier[key], rules[key]);
    const conflict = keys.find((key) => key in earlier && differs(key));
    if (conflict) {
      throw new TypeError(
        `${call}: \`${conflict}\` conflicts with an earlier rule of queue ${queue}: ` +
          'rules apply to a whole queue, so give the task its own `queue`',
      );
    }
    const merged = { ...earlier, ...rules };
    if (merged.ordered && !merged.limitPerGroup) {
      throw new TypeError(`${call}: \`ordered\` needs \`limitPerGroup\``);
    }
    if (keys.length > 0) this.rules.set(queue, merged);
  }
}
