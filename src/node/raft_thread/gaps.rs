//! Reports long gaps between the turns of the Raft thread, which can explain an election.

use std::time::Duration;

/// Even an idle thread takes a turn more often than this.
const GAP_MIN: Duration = Duration::from_millis(100);

/// Minimum time between two reports. The gaps in between are reported together.
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, Default)]
pub(super) struct TurnGaps {
    last_turn_at: Option<Duration>,
    next_report_at: Duration,
    /// The number of gaps that are not reported yet.
    count: u64,
    /// The longest of those gaps, and when it ended.
    longest: (Duration, Duration),
}

impl TurnGaps {
    /// Records the start of a turn, and returns a line for the log if one is due.
    pub(super) fn record_turn(&mut self, now: Duration) -> Option<String> {
        let gap = now.saturating_sub(self.last_turn_at.replace(now)?);
        if gap > GAP_MIN {
            (self.count, self.longest) = (self.count + 1, self.longest.max((gap, now)));
        }
        if self.count == 0 || now < self.next_report_at {
            return None;
        }
        self.next_report_at = now + REPORT_INTERVAL;
        let (gap, ended_at) = std::mem::take(&mut self.longest);
        let when = match now.saturating_sub(ended_at).as_millis() {
            0 => String::new(),
            ms => format!(", until {ms} ms ago"),
        };
        let others = match std::mem::take(&mut self.count) {
            1 => String::new(),
            count => format!(" (the longest of {count} gaps)"),
        };
        Some(format!(
            "the Raft thread took no turn for {} ms{when}{others}. A gap can cause an election: \
             check this host's CPU load and swapping",
            gap.as_millis()
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_gap_over_100_ms_is_reported_at_a_bounded_rate() {
        let mut gaps = TurnGaps::default();
        let turns = [9000, 9100, 9201, 9551, 9700].into_iter().chain((9750..30_000).step_by(50));
        let lines: Vec<String> =
            turns.filter_map(|ms| gaps.record_turn(Duration::from_millis(ms))).collect();
        assert_eq!(lines.len(), 2, "{lines:?}");
        assert!(lines[0].contains(" for 101 ms. "), "{lines:?}");
        assert!(lines[1].contains(" 350 ms, until 4699 ms ago (the longest of 2 "), "{lines:?}");
    }
}
