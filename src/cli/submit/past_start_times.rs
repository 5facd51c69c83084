//! Warns about batch jobs whose start time has passed, often because of a mistyped date.

use crate::clock;
use crate::format::times;
use crate::jobs::job::NewJob;

/// Maximum number of lines that are reported individually. One final warning covers the rest.
const SHOWN_MAX: u64 = 10;

/// The number of jobs seen so far whose start time has passed.
#[derive(Debug, Default)]
pub(in crate::cli) struct PastStartTimes(u64);

impl PastStartTimes {
    /// Returns the warning for an accepted job, if any.
    pub(in crate::cli) fn next_warning_if_start_is_past(
        &mut self,
        line: u64,
        job: &NewJob,
    ) -> Option<String> {
        let at = job.options.as_ref()?.at_ms.filter(|at| *at <= clock::wall())?;
        self.0 += 1;
        if self.0 <= SHOWN_MAX {
            return Some(format!(
                "line {line}: job {} is not delayed: its start time is in the past: {}",
                job.id,
                times::written(at)
            ));
        }
        (self.0 == SHOWN_MAX + 1).then(|| {
            format!("line {line}: its start time has also passed; further warnings are omitted")
        })
    }
}
