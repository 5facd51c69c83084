//! The host of `raftq worker --exec`. The host finds the leader, checks the program and logs each
//! job.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, File, TryLockError};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use rustix::fs::{Access, access};

use crate::cli::support::exit::narrate;
use crate::client::client::{CallOptions, Client};
use crate::client::clock;
use crate::client::error::Error;
use crate::jobs::job::{EXIT_TRY_LATER, Verdict};
use crate::jobs::reason::roughly;
use crate::phrases::NOT_BEGUN;
use crate::storage::identity::LOCK;
use crate::storage::permissions::{restrict_worker_files, unwritable_dir_advice};
use crate::types::{Fence, JobId};
use crate::wire::message::{Reply, Request};
use crate::worker::clock::Moment;
use crate::worker::guard_link::FromGuard;
use crate::worker::guard_protocol::{Event, Start};
use crate::worker::runner::Host;

/// Maximum size of the command. The command and the largest payload must fit in one message to the
/// guard.
pub const WORDS_BYTES_MAX: usize = 512 << 10;

/// Checks that a program can be executed, searching `PATH` as the system does.
pub fn look_up(program: &str) -> Result<(), String> {
    let may_run = |path: &Path| path.is_file() && access(path, Access::EXEC_OK).is_ok();
    if program.contains('/') {
        let path = Path::new(program);
        return match (may_run(path), path.is_file()) {
            (true, _) => Ok(()),
            (false, true) => Err(format!("{program} is not executable: chmod +x {program}")),
            (false, false) => Err(format!("there is no program {program}")),
        };
    }
    // Without `PATH`, the system uses its own default.
    let Some(path) = std::env::var_os("PATH") else { return Ok(()) };
    match std::env::split_paths(&path).any(|folder| may_run(&folder.join(program))) {
        true => Ok(()),
        false => Err(format!("there is no program {program} in PATH: give its full path")),
    }
}

/// Creates and locks the worker's directory. Nodes use the same lock, because processes that share
/// a directory would kill each other's commands.
pub(crate) fn create_and_lock_dir(dir: &Path) -> Result<File, String> {
    let failed = |error: std::io::Error| {
        let advice =
            unwritable_dir_advice(&error, dir).map(|it| format!(". {it}")).unwrap_or_default();
        format!("--data {}: {error}{advice}", dir.display())
    };
    // Job output is private.
    DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(failed)?;
    let lock = File::options().create(true).append(true).open(dir.join(LOCK)).map_err(failed)?;
    restrict_worker_files(dir);
    match lock.try_lock() {
        Ok(()) => Ok(lock),
        Err(TryLockError::WouldBlock) => {
            Err(format!("{} is in use: give each worker its own --data", dir.display()))
        }
        Err(TryLockError::Error(error)) => Err(failed(error)),
    }
}

pub(crate) struct ExecHost {
    client: Client,
    /// See [`Request::needs_separate_connection`].
    bulk_client: Client,
    is_verbose: bool,
    /// The job, attempt and start time of each running command, for logging. The map has at most
    /// one entry per slot.
    running: BTreeMap<Fence, (JobId, u32, Moment)>,
}

impl ExecHost {
    /// With `is_verbose`, logs one line per job to stderr.
    pub(crate) fn new(client: Client, is_verbose: bool) -> Self {
        Self {
            bulk_client: client.clone_with_new_connections(),
            client,
            is_verbose,
            running: BTreeMap::new(),
        }
    }

    pub(super) fn record_job_start(&mut self, start: &Start) {
        if self.is_verbose {
            self.running.insert(start.fence, (start.job, start.attempt, Moment::now()));
        }
    }
}

impl Host for ExecHost {
    fn call(
        &self,
        request: Request,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Reply, Error>> {
        let client =
            if request.needs_separate_connection() { &self.bulk_client } else { &self.client }
                .clone();
        async move { client.call(request, CallOptions::timeout(timeout)).await }.boxed()
    }

    fn starting(&mut self, start: &Start) -> Option<Verdict> {
        // The program existed at startup. If it is missing now, an upgrade is probably in progress,
        // so the job is not at fault.
        if let Some(Err(why)) = start.argv.first().map(|program| look_up(program)) {
            log::warn!("job {} will be retried later: {why}", start.job);
            let failed = Verdict::failed(format!("{NOT_BEGUN}{why}"));
            return Some(Verdict { exit_code: Some(EXIT_TRY_LATER), ..failed });
        }
        self.record_job_start(start);
        None
    }

    fn observe(&mut self, from: &FromGuard) {
        let (fence, how) = match from {
            FromGuard::Event(Event::Ended { fence, verdict, .. }) => {
                (fence, verdict.error.as_deref().unwrap_or("done"))
            }
            FromGuard::Event(Event::Unfit { fence, why }) => (fence, why.as_str()),
            FromGuard::Event(_) => return,
            FromGuard::Gone { .. } => return self.running.clear(),
        };
        if let Some((job, attempt, began)) = self.running.remove(fence) {
            let after = roughly(clock::ceil_ms(Moment::now().since(began)));
            narrate(&format!("raftq: job {job} attempt {attempt}: {how}, after {after}"));
        }
    }
}
