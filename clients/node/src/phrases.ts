// Every part of a message that this package, or another program, recognizes by its wording.
//
// Stored errors and released programs make this text a protocol, so no phrase may change.
// tests/support/phrases.txt fixes it for all languages. Give a new distinction a field.

/** A fixed part of a message. A `*` in its text stands for a value. */
class Phrase {
  constructor(readonly place: 'Start' | 'Anywhere' | 'End', readonly text: string) {}

  /** Returns the phrase with its value. */
  with(value: string): Phrase {
    return new Phrase(this.place, this.text.replace('*', () => value));
  }

  isIn(message: string): boolean {
    if (this.place === 'Anywhere') return message.includes(this.text);
    return this.place === 'Start' ? message.startsWith(this.text) : message.endsWith(this.text);
  }

  replacedIn(message: string, replacement: string): string {
    return message.replace(this.text, replacement);
  }
}

// Responses by which an older node shows that it lacks a route, a parameter or a field.
export const UNKNOWN_PATH = new Phrase('Start', 'unknown path');
export const UNKNOWN_PARAMETER = new Phrase('Anywhere', 'unknown parameter `*`');
export const UNKNOWN_FIELD = new Phrase('Anywhere', 'unknown field `');

/** The node knows a request, but the cluster's level is too low for it. */
export const NEEDS_LEVEL = new Phrase('Anywhere', 'needs level');

// A node's advice names these options of the command line.
export const UNIQUE_UNTIL_FLAG = new Phrase('Anywhere', '--unique-until started');
export const UNIQUE_FOR_FLAG = new Phrase('Anywhere', '`unique-for`');

// Stored errors. With the last three, a worker declines a job, and the scheduler prefers another.
export const PREREQUISITE = new Phrase('Start', 'prerequisite ');
export const TIMED_OUT = new Phrase('Start', 'timed out after ');
export const RETRY_AFTER = new Phrase('Start', 'retry after ');
export const WORKER_STOPPED = new Phrase('End', 'its worker was stopped');
export const NOT_UNDERSTOOD = new Phrase('Anywhere', 'this worker does not ');
export const NEEDS_VERSION = new Phrase('Anywhere', 'the job needs version ');
export const OTHER_APPLICATION = new Phrase('Anywhere', 'the job belongs to another application');

/** A line in an attempt's log. The value is the step's name in double quotes. */
export const STEP_FAILED = new Phrase('Anywhere', 'raftq: step * failed');

export const CONNECT_TIMED_OUT = new Phrase('Start', 'connect timed out');
