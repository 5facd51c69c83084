// The tasks, crons, queue rules and hooks that an app has declared.

import { isDeepStrictEqual } from 'node:util';

import type { JobContext } from './attempt.js';
import type { NewJob } from './backend.js';
import type { RunHook, SubmitHook } from './hooks.js';
import type { CheckedJob, CheckedRules, CheckedTask } from './options.js';

export interface Declaration {
  name: string;
  queue: string;
  group: CheckedTask['group'];
  unique: CheckedTask['unique'];
  finalOn: CheckedTask['finalOn'];
  parse: CheckedTask['parse'];
  defaults: CheckedJob;
  handler: (argument: unknown, job: JobContext) => unknown;
}

export interface Cron {
  name: string;
  schedule: string;
  tz: string;
  missed: string;
  job: NewJob;
}

export class Registry {
  readonly tasks = new Map<string, Declaration>();
  readonly rules = new Map<string, CheckedRules>();
  readonly crons: Cron[] = [];
  readonly submitHooks: SubmitHook[] = [];
  readonly runHooks: RunHook[] = [];

  addTask(call: string, task: Declaration, rules: CheckedRules): void {
    if (this.tasks.has(task.name)) {
      throw new TypeError(`${call}: the app already has a task with this name`);
    }
    this.addRules(call, task.queue, rules);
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
