//! Keeps callers from flooding the log.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use crate::net::shared::config::ticks_in;
use crate::types::Ticks;

/// Rate-limits log lines that callers can trigger. It allows one line per second, and repeats the
/// same line at most once per minute.
#[derive(Debug, Default)]
pub struct Sparing(Mutex<Option<(String, Ticks)>>);

impl Sparing {
    /// Returns whether the line may be logged now. An allowed line counts against the rate limit.
    pub fn may_say(&self, line: &str, now: Ticks) -> bool {
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = |said: &str| Duration::from_secs(if said == line { 60 } else { 1 });
        let is_early = last.as_ref().is_some_and(|(said, at)| now.0 < at.0 + ticks_in(pause(said)));
        if !is_early {
            *last = Some((line.to_owned(), now));
        }
        !is_early
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_lines_are_rate_limited() {
        let sparing = Sparing::default();
        assert!(sparing.may_say("a", Ticks(0)));
        assert!(!sparing.may_say("b", Ticks(99)));
        assert!(!sparing.may_say("a", Ticks(5999)));
        assert!(sparing.may_say("a", Ticks(6000)));
        assert!(sparing.may_say("b", Ticks(6100)));
    }
}
