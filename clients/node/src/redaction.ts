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

/** Well-known tokens: Stripe's, JSON web tokens, GitHub's, Slack's and AWS's. */
const TOKEN = new RegExp(
  String.raw`\b(?:[sr]k_(?:live|test)_|whsec_|[a-z]+_[a-z\d]+_secret_|eyJ|gh[pousr]_|xox[a-z]-|` +
    String.raw`AKIA)[\w.-]{4,}`,
  'gi',
);

/** From 13 to 19 digits, also in groups. */
const CARD_NUMBER = /(?<!\d)\d(?:[ -]?\d){12,18}(?!\d)/g;

/** A path with such a name leads to a secret, as does one into the body of a request. */
const SECRET_PATH = new RegExp(
  `${NAMES}|credential|session|passw|passphrase|private|jwt|(?:access|card)[_-]?(?:key|num)|` +
    String.raw`\.(?:auth|key|pass|pwd|pin|otp|cvc|cvv|pan|card|iban|ssn)$|\.auth\.|` +
    String.raw`\.(?:config|request|req|options)\.(?:data|body|json|form|params)\b`,
  'i',
);

/** Any other header may authenticate. */
const SECRET_HEADER = /headers?\b(?!.*(?:retry|rate-?limit|content-|request-id))/i;

const UUID = /[\da-f]{8}(?:-[\da-f]{4}){3}-[\da-f]{12}/gi;

export function redact(text: string): string {
  return PATTERNS.reduce((result, pattern) => result.replace(pattern, '$1(hidden)'), text);
}

/** Also hides card numbers and well-known tokens. It is for errors that the job has handled. */
export function redactStrictly(text: string): string {
  const hideCard = (digits: string) => (hasCheckDigit(digits) ? '(hidden)' : digits);
  return redact(text).replace(TOKEN, '(hidden)').replace(CARD_NUMBER, hideCard);
}

/** Judges a part of an error by its text, and by a path such as `error.response.data.why`. */
export function mayBeSecret(path: string, text: string): boolean {
  if (SECRET_PATH.test(path) || SECRET_HEADER.test(path)) return true;
  if (redactStrictly(text) !== text) return true;
  const words = /id$/i.test(path) ? [] : text.replace(UUID, '').match(/[a-z\d+=]{20,}/gi) ?? [];
  return words.some((word) => /\d/.test(word));
}

/** The Luhn test. No card number starts with 1, as a time in milliseconds does. */
function hasCheckDigit(number: string): boolean {
  const digits = number.match(/\d/g)?.map(Number).reverse() ?? [];
  const sum = digits.reduce((total, digit, index) => (
    total + (index % 2 === 0 ? digit : digit * 2 - (digit > 4 ? 9 : 0))
  ), 0);
  return sum % 10 === 0 && !number.startsWith('1');
}
