//! The token format: `rq_ID_SECRET` followed by a checksum. The format lets secret scanners find
//! leaked tokens, and lets clients detect typos locally.

use sha2::{Digest, Sha256};

use crate::jobs::access::{Secret, TOKEN_ID_CHARS, TokenId};

pub const TOKEN_PREFIX: &str = "rq_";

/// Length of the secret part: 256 random bits.
const SECRET_CHARS: usize = 43;

/// The number of base-62 digits needed for 128 bits.
const NUMBER_CHARS: usize = 22;

/// Length of the trailing checksum.
const CHECKSUM_CHARS: usize = 6;

const ALPHABET: &[u8; 62] = b"0123456789abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ";

/// Ids use only digits and lower-case letters.
const ID_ALPHABET_LEN: u8 = 36;

/// Generates a token.
pub fn make(mut random: impl FnMut() -> u8) -> Secret {
    let mut text = String::from(TOKEN_PREFIX);
    let mut letter = |count: u8| loop {
        // Rejection sampling avoids modulo bias.
        let byte = random();
        if byte < u8::MAX / count * count {
            return ALPHABET.get(usize::from(byte % count)).copied().map_or('0', char::from);
        }
    };
    text.extend((0..TOKEN_ID_CHARS).map(|_| letter(ID_ALPHABET_LEN)));
    text.push('_');
    text.extend((0..SECRET_CHARS).map(|_| letter(62)));
    text.extend(checksum(&text));
    Secret::new(&text)
}

/// Builds a well-formed token whose secret part encodes two numbers.
pub(crate) fn encode_token(id: &str, numbers: [u128; 2]) -> Secret {
    let mut text = format!("{TOKEN_PREFIX}{id}_");
    for (mut number, digits) in numbers.into_iter().zip([NUMBER_CHARS, SECRET_CHARS - NUMBER_CHARS])
    {
        for _ in 0..digits {
            text.extend(ALPHABET.get((number % 62) as usize).copied().map(char::from));
            number /= 62;
        }
    }
    text.extend(checksum(&text));
    Secret::new(&text)
}

/// Decodes the first of the two numbers that [`encode_token`] encoded in a token.
pub(crate) fn decode_first_secret_number(secret: &Secret) -> Option<u128> {
    let digits = secret.expose().rsplit_once('_')?.1.as_bytes().get(..NUMBER_CHARS)?;
    digits.iter().rev().try_fold(0_u128, |number, digit| {
        let value = ALPHABET.iter().position(|letter| letter == digit)?;
        number.checked_mul(62)?.checked_add(value as u128)
    })
}

fn checksum(text: &str) -> [char; CHECKSUM_CHARS] {
    let mut rest = crc32fast::hash(text.as_bytes());
    std::array::from_fn(|_| {
        let letter = ALPHABET.get(rest as usize % ALPHABET.len()).copied().unwrap_or(b'0');
        rest /= 62;
        char::from(letter)
    })
}

/// Returns an error message if the token is malformed.
#[must_use]
pub fn fault(secret: &Secret) -> Option<&'static str> {
    let text = secret.expose();
    let is_form = id(secret).is_some()
        && text.len() == TOKEN_PREFIX.len() + TOKEN_ID_CHARS + 1 + SECRET_CHARS + CHECKSUM_CHARS;
    let Some((before, written)) = text.split_at_checked(text.len().saturating_sub(CHECKSUM_CHARS))
    else {
        return Some("not a token: expected 61 characters starting with rq_");
    };
    match is_form {
        false => Some("not a token: expected 61 characters starting with rq_"),
        true if !written.chars().eq(checksum(before)) => {
            Some("the token's checksum is wrong: check it for typos")
        }
        true => None,
    }
}

/// Returns the public part of a token, or `None` if it is malformed.
#[must_use]
pub fn id(secret: &Secret) -> Option<TokenId> {
    let rest = secret.expose().strip_prefix(TOKEN_PREFIX)?;
    rest.split_once('_')?.0.parse().ok()
}

/// Returns the hash that the cluster stores. A token has too much entropy to be brute-forced.
#[must_use]
pub fn digest(secret: &Secret) -> [u8; 32] {
    Sha256::digest(secret.expose().as_bytes()).into()
}

/// Compares two digests in constant time.
#[must_use]
pub fn is_same(one: &[u8; 32], other: &[u8; 32]) -> bool {
    let differing = one.iter().zip(other).fold(0, |all, (one, other)| all | (one ^ other));
    std::hint::black_box(differing) == 0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn generated_tokens_are_valid_and_any_changed_character_is_detected() {
        let mut drawn = 7_u8;
        for _ in 0..20 {
            let token = make(|| {
                drawn = drawn.wrapping_mul(141).wrapping_add(93);
                drawn
            });
            assert_eq!((fault(&token), token.expose().len()), (None, 61));
            assert_eq!(id(&token).unwrap().as_str(), &token.expose()[3..11]);
            for at in 0..61 {
                let mut text = token.expose().as_bytes().to_vec();
                text[at] = if text[at] == b'x' { b'y' } else { b'x' };
                assert!(fault(&Secret::new(std::str::from_utf8(&text).unwrap())).is_some(), "{at}");
            }
        }
        for wrong in ["", "rq_", "ü", "rq_k7qm2xpa_short", "password"] {
            assert!(fault(&Secret::new(wrong)).is_some(), "{wrong:?}");
        }
    }

    #[test]
    fn digest_comparison_covers_the_last_byte() {
        let digest = digest(&Secret::new("rq_"));
        let mut other = digest;
        assert!(is_same(&digest, &other));
        other[31] ^= 1;
        assert!(!is_same(&digest, &other));
    }

    /// S7: debug output never contains a token.
    #[test]
    fn formatting_a_token_hides_its_secret() {
        assert!(!format!("{:?}", make(|| 3)).contains("rq_"));
    }
}
