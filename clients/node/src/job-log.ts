// Collects what an attempt logs, within a fixed size.

/** Maximum size of an attempt's log. */
export const LOG_BYTES_MAX = 64 << 10;

/** The size of the end that survives when the middle of a log is dropped. */
const TAIL_BYTES = LOG_BYTES_MAX - (LOG_BYTES_MAX >> 2);

/** Room for the notice about omitted output. */
const NOTICE_BYTES = 64;

/** Keeps the first quarter and the end of a long log, because a stack trace comes last. */
export class JobLog {
  #chunks: Buffer[] = [];
  #bytes = 0;
  #omitted = 0;
  /** The number of bytes since the last omission. */
  #tailBytes = 0;

  /** `omitted` counts the bytes that `take()` has dropped from the middle of `text`. */
  append(text: string, omitted = 0): void {
    this.#omitted += omitted;
    const chunk = Buffer.from(text);
    this.#chunks.push(chunk);
    this.#bytes += chunk.length;
    this.#tailBytes += chunk.length;
    if (omitted > 0) this.#tailBytes = chunk.length - (LOG_BYTES_MAX - TAIL_BYTES);
    if (this.#bytes <= 2 * LOG_BYTES_MAX) return;
    this.#chunks = [Buffer.concat(this.#ends(LOG_BYTES_MAX))];
    this.#omitted += this.#bytes - LOG_BYTES_MAX;
    this.#bytes = LOG_BYTES_MAX;
    this.#tailBytes = Math.min(this.#tailBytes, TAIL_BYTES);
  }

  /** Returns the log from an offset on. `start` is later if bytes after the offset were dropped. */
  since(offset: number): { start: number; bytes: Buffer } {
    const total = this.#omitted + this.#bytes;
    const length = Math.max(0, Math.min(total - offset, this.#tailBytes));
    const all = Buffer.concat(length > 0 ? this.#chunks : []);
    return { start: total - length, bytes: all.subarray(all.length - length) };
  }

  /** Empties the log, and returns its content for another log's `append()`. */
  take(): { text: string; omitted: number } {
    if (this.#bytes === 0 && this.#omitted === 0) return { text: '', omitted: 0 };
    const part = { text: Buffer.concat(this.#chunks).toString(), omitted: this.#omitted };
    this.#chunks = [];
    this.#bytes = this.#omitted = this.#tailBytes = 0;
    return part;
  }

  /** Returns the log in at most `room` bytes. */
  text(room: number): string {
    if (this.#bytes === 0 && this.#omitted === 0) return '';
    const limit = Math.min(room, LOG_BYTES_MAX);
    if (this.#omitted === 0 && this.#bytes <= limit) return Buffer.concat(this.#chunks).toString();
    const kept = limit - NOTICE_BYTES;
    if (kept <= 0) return '';
    const [head, tail] = this.#ends(kept);
    const notice = `[raftq: ${this.#omitted + this.#bytes - kept} bytes of the log omitted]`;
    return `${head.toString()}\n${notice}\n${tail.toString()}`;
  }

  #ends(bytes: number): [Buffer, Buffer] {
    const all = Buffer.concat(this.#chunks);
    const head = bytes >> 2;
    return [all.subarray(0, head), all.subarray(all.length - (bytes - head))];
  }
}
