// Turns the bytes of a user's file into text.

const decoder = new TextDecoder('utf-8', { fatal: true });

/** Decodes UTF-8, with or without a byte order mark. */
export function decodeFile(bytes: Uint8Array, path: string): string {
  try {
    return decoder.decode(bytes);
  } catch (cause) {
    throw new TypeError(`${path} is not valid UTF-8: save it as UTF-8`, { cause });
  }
}
