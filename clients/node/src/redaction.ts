// Hides recognizable credentials in an error's text, by the same rules as the other libraries.

const NAMES = 'authorization|cookie|password|secret|token|signature|api[_-]?key';
const HEADERS = 'authorization|cookie|api-?key|-(?:password|secret|token|signature)';

/** The first group of each pattern precedes the secret. */
const PATTERNS = [
  String.raw`(://)[^\s/?#"']+(?=@)`,
  String.raw`([?&][\w.-]*(?:${NAMES}|key|sig)=)[^\s&"'()]+`,
  String.raw`((?:${NAMES})=)(?![[\\])[^\s&"'()]+`,
  String.raw`((?:${HEADERS}): *)(?![ [])[^"'\\\r\n]+`,
  String.raw`((?:${NAMES})\\*["']?[:=][ []*\\*")[^"\n]{4,}`,
  String.raw`((?:${NAMES})\\*["']?[:=][ []*\\*')[^'\n]{4,}`,
  String.raw`(bearer )[\w.~+/=-]{16,}`,
].map((pattern) => new RegExp(pattern, 'gi'));

export function redact(text: string): string {
  return PATTERNS.reduce((result, pattern) => result.replace(pattern, '$1(hidden)'), text);
}
