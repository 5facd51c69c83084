//! The syntax of node addresses.

use core::net::Ipv6Addr;

/// Maximum number of addresses or peers in one list.
pub const ADDRESSES_MAX: usize = 64;

/// Maximum length of a host name (RFC 1035).
const HOST_BYTES_MAX: usize = 253;

/// Validates `HOST:PORT` or `[IPV6]:PORT` without resolving it, and returns it unchanged.
pub fn address(text: &str) -> Result<String, String> {
    let wrong = |why: &str| {
        format!("invalid address `{text}` ({why}): write HOST:PORT, such as 127.0.0.1:7101")
    };
    if text.contains("://") {
        return Err(wrong("it has a URL scheme"));
    }
    if text.contains(char::is_whitespace) {
        return Err(wrong("it contains a space; separate addresses with commas"));
    }
    let (host, port) = match text.strip_prefix('[') {
        Some(rest) => {
            let (host, port) =
                rest.split_once("]:").ok_or_else(|| wrong("IPv6 requires [HOST]:PORT"))?;
            host.parse::<Ipv6Addr>().map_err(|error| wrong(&error.to_string()))?;
            (host, port)
        }
        None => {
            let (host, port) = text.rsplit_once(':').ok_or_else(|| wrong("the port is missing"))?;
            if host.contains(':') {
                return Err(wrong("IPv6 requires [HOST]:PORT"));
            }
            (host, port)
        }
    };
    let plain = |c: char| c.is_ascii_alphanumeric() || ".-_:".contains(c);
    if host.is_empty() {
        return Err(wrong("the host is missing"));
    }
    if host.len() > HOST_BYTES_MAX || !host.chars().all(plain) {
        return Err(wrong("invalid host name"));
    }
    let digits = !port.is_empty() && port.bytes().all(|byte| byte.is_ascii_digit());
    match port.parse::<u16>() {
        Ok(number) if digits && number > 0 => Ok(text.to_owned()),
        Ok(_) | Err(_) => Err(wrong("the port must be a number from 1 to 65535")),
    }
}

/// Node addresses, parsed from `HOST:PORT,HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses(pub Vec<String>);

/// Parses 1 to [`ADDRESSES_MAX`] addresses, dropping duplicates.
pub fn addresses(text: &str) -> Result<Addresses, String> {
    let mut list = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let one = address(part)?;
        if !list.contains(&one) {
            list.push(one);
        }
    }
    match list.len() {
        0 => Err("no address in the list: write HOST:PORT,HOST:PORT".into()),
        1..=ADDRESSES_MAX => Ok(Addresses(list)),
        count => Err(format!("too many addresses ({count}): at most {ADDRESSES_MAX} are allowed")),
    }
}
