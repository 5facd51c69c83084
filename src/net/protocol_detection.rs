//! Detects a connection's protocol from its first byte or first line.

/// The protocol that a connection's first byte indicates (`wire-spec.md`, first byte).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Opening {
    /// Our preamble, then frames.
    Frames,
    /// A text-mode command or an HTTP request.
    Text,
    /// A TLS record. Detection is repeated on the decrypted stream.
    Tls,
    /// Anything else. The connection is counted and closed silently.
    Noise,
}

/// Classifies a first byte. Neither MessagePack nor UTF-8 uses 0xC1. 0xFF starts a telnet
/// negotiation, which is stripped from text.
#[must_use]
pub fn opening(first: u8) -> Opening {
    match first {
        0xC1 => Opening::Frames,
        0x16 => Opening::Tls,
        b'\r' | b'\n' | b'\t' | 0x20..=0x7E | 0xFF => Opening::Text,
        0x00..=0x15 | 0x17..=0x1F | 0x7F..=0xC0 | 0xC2..=0xFE => Opening::Noise,
    }
}

/// Returns whether a first line is an HTTP request: an upper-case method, then a path or `*`. No
/// text-mode argument starts like a path or `*`.
#[must_use]
pub fn is_http(line: &[u8]) -> bool {
    begins_http(line) || strip_http_method(line).is_some_and(ends_with_http_version)
}

/// Like `is_http`, for an incomplete line. A request with an absolute URL is recognized only by the
/// end of its line.
#[must_use]
pub fn begins_http(bytes: &[u8]) -> bool {
    strip_http_method(bytes).is_some_and(|rest| rest.starts_with(b"/") || rest.starts_with(b"*"))
}

/// Returns what follows an HTTP method and a space.
fn strip_http_method(line: &[u8]) -> Option<&[u8]> {
    let at = line.iter().position(|byte| *byte == b' ')?;
    let (method, rest) = line.split_at(at);
    let is_method = !method.is_empty() && method.iter().all(u8::is_ascii_uppercase);
    is_method.then(|| rest.get(1..)).flatten()
}

fn ends_with_http_version(rest: &[u8]) -> bool {
    let trimmed = rest.strip_suffix(b"\r").unwrap_or(rest);
    let version = trimmed.rsplitn(2, |byte| *byte == b' ').next().unwrap_or_default();
    version.starts_with(b"HTTP/")
}

/// Strips telnet negotiation from a line. Removes each `IAC` and its command byte. `WILL`, `WONT`,
/// `DO` and `DONT` also have an option byte, which is removed too. An escaped 0xFF (`IAC IAC`) is
/// also removed, since no command contains one.
#[must_use]
pub fn without_telnet(line: &[u8]) -> Vec<u8> {
    const IAC: u8 = 0xFF;
    const WILL: u8 = 0xFB;
    const DONT: u8 = 0xFE;
    let mut plain = Vec::with_capacity(line.len());
    let mut bytes = line.iter().copied();
    while let Some(byte) = bytes.next() {
        if byte != IAC {
            plain.push(byte);
            continue;
        }
        if bytes.next().is_some_and(|command| (WILL..=DONT).contains(&command)) {
            let _option: Option<u8> = bytes.next();
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_byte_selects_the_protocol() {
        for byte in 0..=255 {
            let expected = match byte {
                0xC1 => Opening::Frames,
                0x16 => Opening::Tls,
                0xFF | 9 | 10 | 13 | 32..=126 => Opening::Text,
                _ => Opening::Noise,
            };
            assert_eq!(opening(byte), expected, "{byte:#04x}");
        }
    }

    #[test]
    fn http_is_distinguished_from_text_commands() {
        for line in [
            "GET / HTTP/1.1\r",
            "HEAD /metrics HTTP/1.0",
            "POST /x HTTP/1.1",
            "GET /",
            "PRI * HTTP/2.0",
        ] {
            assert!(is_http(line.as_bytes()), "{line}");
        }
        for line in
            ["status", "STATUS", "JOBS queue=mail", "get /x", "", " /", "JOB 0192", "CONNECT a:1"]
        {
            assert!(!is_http(line.as_bytes()), "{line}");
        }
        assert!(is_http(b"CONNECT a:1 HTTP/1.1"));
        assert!(begins_http(b"GET /") && !begins_http(b"GET") && !begins_http(b"GET http://a/"));
        assert!(is_http(b"GET http://a/ HTTP/1.1\r"));
    }

    #[test]
    fn telnet_negotiation_is_stripped() {
        assert_eq!(without_telnet(b"\xff\xfd\x03status"), b"status");
        assert_eq!(without_telnet(b"st\xff\xf1atus"), b"status");
        assert_eq!(without_telnet(b"\xff\xf4\xff\xfd\x06"), b"");
        assert_eq!(without_telnet(b"status\xff"), b"status");
    }
}
