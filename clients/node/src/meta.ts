// The metadata that this package adds to a job, and hides from the application.

type Meta = Readonly<Record<string, string>>;

/** The entry with a task's `version`, if that is above 1. */
export const META_VERSION = 'raftq.version';

/**
 * The entry with the app's name, if the job is in the queue that all apps share. A second word
 * follows if the submitter has its own handler for the task.
 */
export const META_APP = 'raftq.app';

/** Python's counterpart is `python name=NAME CHECKSUM`. A task without a body has no checksum. */
const META_PYTHON_ORIGIN = 'task_origin';

/** The entry with a digest of a batch's members, if its callback has a chosen id. */
export const META_MEMBERS = 'raftq.members';

/** The built-in task that returns its argument. */
export const RELAY_TASK = 'raftq.relay';

/** Starts the package's values. Release 0.2.0 did not reserve the names, so apps may use them. */
const MARKER = 'node:';

type Name = typeof META_VERSION | typeof META_APP | typeof META_MEMBERS;

export function internalValue(text: string | number): string {
  return `${MARKER}${text}`;
}

/** Returns an entry's value, unless the entry is missing or belongs to the application. */
export function readInternal(meta: Meta | undefined, name: Name): string | undefined {
  const value = meta?.[name];
  return value?.startsWith(MARKER) ? value.slice(MARKER.length) : undefined;
}

export function appValue(name: string, hasHandler: boolean): string {
  return internalValue(hasHandler ? `${name} handler` : name);
}

/** Returns the name of the app that has submitted a job, if the job is meant for its handler. */
export function ownerOf(meta: Meta): string | undefined {
  const [name, handler] = readInternal(meta, META_APP)?.split(' ') ?? [];
  if (handler) return name;
  const [language, label = '', implementation] = meta[META_PYTHON_ORIGIN]?.split(' ') ?? [];
  return language === 'python' && implementation ? /^name=(.+)/.exec(label)?.[1] : undefined;
}

export function visibleMeta(meta: Meta = {}): Record<string, string> {
  const visible = { ...meta };
  for (const name of [META_VERSION, META_APP, META_MEMBERS] as const) {
    if (readInternal(meta, name) !== undefined) Reflect.deleteProperty(visible, name);
  }
  return visible;
}
