//! Parses numbers, durations, sizes and addresses, with error messages for users.

use std::time::Duration;

use crate::jobs::duration;
use crate::jobs::job::BODY_BYTES_MAX;
use crate::jobs::resources::parse_amount;
use crate::types::NodeId;
pub use crate::wire::address::{ADDRESSES_MAX, Addresses, address, addresses};

/// Maximum duration: 100 years. The limit ensures that adding times cannot overflow.
pub const DURATION_MS_MAX: u64 = 100 * 365 * 24 * 3600 * 1000;

pub fn number(text: &str) -> Result<u64, String> {
    let is_digits = !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    match text.parse() {
        Ok(number) if is_digits => Ok(number),
        Err(_) if is_digits => Err(format!("at most {}", u64::MAX)),
        Ok(_) | Err(_) => Err("expected a whole number: write digits only".into()),
    }
}

/// Parses a log index. Also accepts a position as `watch` prints it (`1042.3`).
pub fn entry(text: &str) -> Result<u64, String> {
    match text.split_once('.') {
        Some((entry, place)) if number(place).is_ok() => number(entry),
        Some(_) | None => number(text),
    }
}

/// Parses a number of 1 or more.
pub fn count(text: &str) -> Result<u64, String> {
    match number(text)? {
        0 => Err("at least 1".into()),
        count => Ok(count),
    }
}

/// Parses a duration up to [`DURATION_MS_MAX`], such as `500ms`, `1m30s`, `10 min` or `1.5h`.
pub fn duration(text: &str) -> Result<Duration, String> {
    match duration::parse_ms(text)? {
        ms @ ..=DURATION_MS_MAX => Ok(Duration::from_millis(ms)),
        _ => Err(format!("`{text}` is too long: the maximum is 100 years")),
    }
}

/// Returns a duration in milliseconds, at most [`DURATION_MS_MAX`].
#[must_use]
pub fn whole_ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(DURATION_MS_MAX).min(DURATION_MS_MAX)
}

/// Parses a time limit: a nonzero duration.
pub fn limit(text: &str) -> Result<Duration, String> {
    let limit = duration(text)?;
    if limit.is_zero() {
        return Err("a time limit cannot be 0: use at least 1ms".into());
    }
    Ok(limit)
}

/// Parses a size such as `4096`, `1.5GiB`, `24Gi` or `10kB`. The size must fit in 63 bits.
pub fn size(text: &str) -> Result<u64, String> {
    match parse_amount(text) {
        Ok(bytes) if bytes <= i64::MAX.unsigned_abs() => Ok(bytes),
        Ok(_) => Err(format!("`{text}` is too large")),
        Err(_) => Err(format!("invalid size `{text}`: write 4096, 16KiB, 64MiB or 1GiB")),
    }
}

/// Peers parsed from `1=HOST:PORT,2=HOST:PORT`. The node checks later that the peers form a valid
/// cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Peers(pub Vec<(NodeId, String)>);

/// Parses 1 to [`ADDRESSES_MAX`] peers, keeping their order.
pub fn peers(text: &str) -> Result<Peers, String> {
    let mut list = Vec::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (id, addr) = part.split_once('=').ok_or_else(|| {
            format!("invalid peer `{part}`: write ID=HOST:PORT, such as 1=127.0.0.1:7101")
        })?;
        let id = id
            .trim()
            .parse::<u64>()
            .map_err(|_not_a_number| format!("invalid peer `{part}`: `{id}` is not a node id"))?;
        list.push((NodeId(id), address(addr.trim())?));
    }
    match list.len() {
        0 => Err("no peer in the list: write 1=HOST:PORT,2=HOST:PORT,3=HOST:PORT".into()),
        1..=ADDRESSES_MAX => Ok(Peers(list)),
        count => Err(format!("too many peers ({count}): at most {ADDRESSES_MAX} are allowed")),
    }
}

pub fn payload(text: &str) -> Result<usize, String> {
    let bytes = size(text)?;
    let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
    if bytes > BODY_BYTES_MAX {
        return Err(format!("a payload can have at most {} bytes", BODY_BYTES_MAX));
    }
    Ok(bytes)
}
