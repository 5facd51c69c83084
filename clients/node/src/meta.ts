// The metadata that this package adds to a job, and hides from the application.

type Meta = Readonly<Record<string, string>>;

/** The entry with a task's `version`, if that is above 1. */
export const META_VERSION = 'raftq.version';

/** The entry with the app's name, if the job is in the queue that all apps share. */
export const META_APP = 'raftq.app';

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

export function visibleMeta(meta: Meta = {}): Record<string, string> {
  const visible = { ...meta };
  for (const name of [META_VERSION, META_APP, META_MEMBERS] as const) {
    if (readInternal(meta, name) !== undefined) Reflect.deleteProperty(visible, name);
  }
  return visible;
}
