//! The flags `--mine` and `--owner`.

use clap::Args;

use crate::cli::support::exit::{Failure, narrate};
use crate::cli::support::session::Session;
use crate::format::display::{format_skipped_jobs, quote};
use crate::jobs::job::JobView;
use crate::types::GroupName;

/// Selects jobs by their owner.
#[derive(Clone, Debug, Default, Args)]
pub struct OwnerFilter {
    /// Only the commands that you own (see auth owners).
    #[arg(long, conflicts_with = "owner")]
    mine: bool,

    /// Only the commands that this person owns.
    #[arg(long, value_name = "NAME")]
    owner: Option<GroupName>,
}

impl OwnerFilter {
    /// Returns the selected owner, if any.
    pub(in crate::cli) fn resolve(&self, session: &Session) -> Result<Option<GroupName>, Failure> {
        if !self.mine {
            return Ok(self.owner.clone());
        }
        let settings = session.fetch_owner_settings()?;
        if !settings.enabled {
            narrate("raftq: new commands have no owner until an admin runs: raftq auth owners on");
        }
        GroupName::new(&settings.caller).map(Some).map_err(|_no_name| {
            Failure::usage("--mine needs credentials that have a name: use a token, or --owner")
        })
    }

    /// Returns the equivalent flag, preceded by a space.
    pub(in crate::cli) fn format_flag(&self) -> String {
        match &self.owner {
            Some(owner) => format!(" --owner={}", quote(owner.as_str())),
            None if self.mine => " --mine".into(),
            None => String::new(),
        }
    }
}

pub(in crate::cli) fn owner_of(job: &JobView) -> Option<&GroupName> {
    job.options.as_ref()?.owner()
}

/// Says that a bulk change has left out other people's jobs, if it has.
pub(in crate::cli) fn report_skipped_jobs(jobs: u64) {
    if let Some(text) = format_skipped_jobs(jobs) {
        narrate(&format!("raftq: {text}"));
    }
}
