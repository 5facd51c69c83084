//! Case-insensitive search in job bodies, and matching of partial job ids.

use std::fmt;

use crate::types::JobId;

/// Maximum length of a search text.
pub const TEXT_BYTES_MAX: usize = 256;

/// A search text of 1 to [`TEXT_BYTES_MAX`] bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text {
    /// In lower case.
    needle: String,
}

impl Text {
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self { needle: text.to_lowercase() }
    }

    /// Searches NUL-separated words. A space in the search text matches the boundary between two
    /// words of a command.
    #[must_use]
    pub fn is_in_words(&self, words: &[u8]) -> bool {
        self.occurs_in(words, b' ')
    }

    /// Searches a payload. Invalid UTF-8 never matches.
    #[must_use]
    pub fn is_in_payload(&self, payload: &[u8]) -> bool {
        self.occurs_in(payload, 0)
    }

    /// Searches `bytes`, treating each NUL as `gap`.
    fn occurs_in(&self, bytes: &[u8], gap: u8) -> bool {
        let Ok(text) = std::str::from_utf8(bytes) else { return false };
        if !self.needle.is_ascii() {
            let gap = char::from(gap).to_string();
            return text.to_lowercase().replace('\0', &gap).contains(&self.needle);
        }
        let wanted = self.needle.as_bytes();
        bytes.windows(wanted.len().max(1)).any(|window| {
            let shown = window.iter().map(|byte| if *byte == 0 { gap } else { *byte });
            shown.map(|byte| byte.to_ascii_lowercase()).eq(wanted.iter().copied())
        })
    }
}

/// The first or the last 4 to 31 hexadecimal digits of an id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct IdPart {
    value: u128,
    digits: usize,
}

impl IdPart {
    /// The leading digits of an id that encode its creation time. The rest are random.
    const TIME_DIGITS: usize = 12;

    /// This many random digits identify a job uniquely, even among purged jobs.
    const UNIQUE_DIGITS: usize = 8;

    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let is_part =
            (4..32).contains(&text.len()) && text.bytes().all(|it| it.is_ascii_hexdigit());
        let value = u128::from_str_radix(text, 16).ok().filter(|_| is_part)?;
        Some(Self { value, digits: text.len() })
    }

    /// Returns whether `id` starts or ends with these digits.
    #[must_use]
    pub fn fits(self, id: JobId) -> bool {
        self.is_prefix_of(id) || self.is_suffix_of(id)
    }

    /// Returns whether the match is too long to be a coincidence. A short prefix is not enough,
    /// because all jobs from the same minute share that prefix. The intended job may have been
    /// purged.
    #[must_use]
    pub fn surely_means(self, id: JobId) -> bool {
        self.is_suffix_of(id) && self.digits >= Self::UNIQUE_DIGITS
            || self.is_prefix_of(id) && self.digits >= Self::TIME_DIGITS + Self::UNIQUE_DIGITS
    }

    fn is_prefix_of(self, id: JobId) -> bool {
        u128::from_be_bytes(id.0) >> (128 - 4 * self.digits) == self.value
    }

    fn is_suffix_of(self, id: JobId) -> bool {
        u128::from_be_bytes(id.0) & ((1 << (4 * self.digits)) - 1) == self.value
    }
}

impl fmt::Display for IdPart {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:01$x}", self.value, self.digits)
    }
}

/// Returns an error message if the search text is invalid.
#[must_use]
pub fn fault(text: &str) -> Option<String> {
    match text.len() {
        0 => Some("the search text is empty: leave it out to match every job".into()),
        len if len > TEXT_BYTES_MAX => {
            Some(format!("the search text has {len} bytes; at most {TEXT_BYTES_MAX} are allowed"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_ignores_case_and_matches_across_arguments() {
        let words = b"sh\0-c\0echo Gr\xc3\xbc\xc3\x9fE".as_slice();
        for text in ["ECHO", "sh -c", "-C Echo", "gr\u{fc}\u{df}e", "GR\u{dc}", "h"] {
            assert!(Text::new(text).is_in_words(words), "{text}");
        }
        for text in ["shc", "echo  ", "gruss", "sh\0-c"] {
            assert!(!Text::new(text).is_in_words(words), "{text:?}");
        }
        assert!(Text::new("B").is_in_payload(b"abc"));
        assert!(!Text::new("a b").is_in_payload(b"a\0b"), "a payload has no words");
        assert!(!Text::new("a").is_in_payload(b"a\xff"), "no UTF-8");
        assert!(!Text::new("abc").is_in_payload(b"ab"), "longer than all there is");
    }
}
