//! Tells the user at a terminal that the job of `run` is waiting.

use std::io::{self, IsTerminal};
use std::time::Duration;

use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::narrate;
use crate::cli::support::session::Session;
use crate::client::client::CallOptions;
use crate::format::display::plain;
use crate::jobs::job::{JobView, Status};
use crate::jobs::reason::JobReason;
use crate::types::JobId;
use crate::wire::message::{Reply, Request};

/// A job that has not started after this long gets a notice.
const NOTICE_AFTER: Duration = Duration::from_secs(2);

/// The first and the longest time between two checks for an account problem. Each check costs the
/// node a `why`, and a missing account fails the job after 45 s.
const ACCOUNT_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const ACCOUNT_CHECK_INTERVAL_MAX: Duration = Duration::from_secs(30);

/// The timeout of one check, which delays the job's output.
const ACCOUNT_CHECK_TIMEOUT: Duration = Duration::from_secs(2);

/// When each notice is due. Each is printed at most once, and only on a terminal.
pub(super) struct PendingNotices {
    not_started: Deadline,
    account: Deadline,
    interval: Duration,
}

impl PendingNotices {
    pub(super) fn new() -> Self {
        let due = Deadline::after(io::stderr().is_terminal().then_some(NOTICE_AFTER));
        Self { not_started: due, account: due, interval: ACCOUNT_CHECK_INTERVAL }
    }

    pub(super) fn print_if_due(&mut self, job: &JobView, deadline: Deadline, session: &Session) {
        if job.fence.is_none() && self.not_started.has_passed() {
            self.not_started = Deadline::after(None);
            let (id, program) = (job.id, session.program());
            narrate(&format!("raftq: the job has not started yet; see {program} why {id}"));
        }
        // A job that a worker has returned has a fence.
        let has_account = job.options.as_ref().is_some_and(|it| it.owner_unix_account().is_some());
        if has_account && job.status == Status::Pending && self.account.has_passed() {
            let problem = account_problem(job.id, deadline, session);
            self.account = Deadline::after(problem.is_none().then_some(self.interval));
            self.interval = ACCOUNT_CHECK_INTERVAL_MAX.min(self.interval * 2);
            if let Some(text) = problem {
                narrate(&format!("raftq: job {} is waiting for an account. {text}", job.id));
            }
        }
    }
}

/// Returns what `why` says about the account of a job's owner. A failed request is left to the next
/// check.
fn account_problem(id: JobId, deadline: Deadline, session: &Session) -> Option<String> {
    let options = CallOptions::timeout(deadline.left_at_most(ACCOUNT_CHECK_TIMEOUT));
    let reply = session.client().call(Request::WhyJob { id }, options);
    let Ok(Reply::Explained(why)) = reply else { return None };
    why.reasons.iter().find_map(|reason| {
        let JobReason::OwnerAccount { text, .. } = reason else { return None };
        Some(plain(text))
    })
}
