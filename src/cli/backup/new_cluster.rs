//! Code shared by `backup restore`, `recover` and `cluster init`: options, the directory lock and
//! final notes.

use std::fs::{self, DirBuilder, File, TryLockError};
use std::io;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, lchown};
use std::path::Path;
use std::time::Duration;

use clap::{ArgAction, Args};
use rustix::process::geteuid;
use serde_json::json;

use crate::cli::support::exit::{Failure, narrate};
use crate::cli::support::output::Out;
use crate::clock;
use crate::format::display::{format_job_count, moment, plain, quote};
use crate::format::number::Number;
use crate::format::values;
use crate::queue::machine::Machine;
use crate::queue::snapshot::rebase::{ENTRIES_PER_MS, Rebase, Rebased};
use crate::raft::message::SnapshotMeta;
use crate::storage::backup::Head;
use crate::storage::backup::file::parent_of;
use crate::storage::backup::new_cluster::{self, RETIRED, STAGED};
use crate::storage::disk::{Directory, Disk};
use crate::storage::error::OpenError;
use crate::storage::identity::LOCK;
use crate::storage::permissions::{DIRECTORY_MODE, FILE_MODE, restrict_data_directory};
use crate::types::{Fence, Millis, NodeId, QueueName};

/// The default advertised address.
const ADDR: &str = "127.0.0.1:7101";

/// Timeout for connecting to a member's address.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Options for the new cluster.
#[derive(Clone, Debug, Args)]
pub struct NewClusterArgs {
    /// The new node's address [default: 127.0.0.1:7101 after a restore, its old address after a
    /// recovery].
    #[arg(long, value_name = "HOST:PORT", value_parser = values::address)]
    pub advertise: Option<String>,

    /// Pause all queues, so that you can inspect them before any job runs.
    ///
    /// With `--paused=false`, jobs and crons start as soon as the node does.
    #[arg(long, value_name = "BOOL", action = ArgAction::Set, default_value_t = true)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    pub paused: bool,

    /// The highest fence that the old cluster ever issued.
    ///
    /// New fences are derived from the clock. You need this option only if the clock is wrong now,
    /// or was wrong during an earlier restore.
    #[arg(long, value_name = "FENCE", value_parser = values::number, allow_negative_numbers = true)]
    pub fences_above: Option<u64>,
}

impl NewClusterArgs {
    /// Moves the state into a new cluster. `taken_ms` is the source's clock when it was saved.
    pub(in crate::cli) fn rebase_state_to_new_cluster(
        &self,
        machine: Machine,
        taken_ms: Millis,
    ) -> Result<(Machine, Rebased), Failure> {
        let now = clock::wall();
        // If the source's own clock agrees with this one, only the time in its log can be ahead.
        // The new leader corrects that time.
        let is_clock_right =
            taken_ms <= now && machine.applied_index().0 / ENTRIES_PER_MS <= taken_ms.0;
        let fences_above = self.fences_above.or(is_clock_right.then_some(0)).map(Fence);
        let rebased = machine.rebase(Rebase { now, fences_above, pause: self.paused });
        rebased.map_err(|error| Failure::other(error.to_string()))
    }
}

/// A locked data directory, in which no node is running or can start.
pub(in crate::cli) struct DataDir {
    pub(in crate::cli) disk: Directory,
    _lock: File,
}

impl DataDir {
    pub(in crate::cli) fn lock(path: &Path) -> Result<Self, Failure> {
        let disk = Directory::new(path);
        let lock = File::open(path.join(LOCK)).or_else(|_missing| {
            let lock = File::options()
                .write(true)
                .create_new(true)
                .mode(FILE_MODE)
                .open(path.join(LOCK))?;
            inherit_owner_if_root(&path.join(LOCK)).map(|()| lock)
        });
        let lock = lock.map_err(|error| Failure::at_path(path, error))?;
        match lock.try_lock() {
            Ok(()) => Ok(Self { disk, _lock: lock }),
            Err(TryLockError::WouldBlock) => {
                Err(Failure::other(OpenError::InUse(path.into()).to_string()))
            }
            Err(TryLockError::Error(error)) => Err(Failure::at_path(path, error)),
        }
    }

    /// Fails if the directory is not empty. Files left by a failed restore are ignored.
    pub(in crate::cli) fn check_empty(path: &Path) -> Result<(), Failure> {
        let disk = Directory::new(path);
        let names = match disk.list() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            names => names.map_err(|error| Failure::at_path(path, error))?,
        };
        if new_cluster::is_interrupted(&disk).map_err(|error| Failure::at_path(path, error))? {
            let hint = format!("To finish it: raftq recover {}", quote_path(path));
            return Err(Failure::at_path(
                path,
                "a restore or recovery was interrupted in its last step",
            )
            .hint(hint));
        }
        if names.iter().all(|name| name == LOCK || name == "lost+found" || name.starts_with(STAGED))
        {
            return Ok(());
        }
        Err(Failure::at_path(path, "it is not empty, and a new cluster never overwrites data")
            .hint("Use a new directory, or stop the node and move its directory aside"))
    }

    /// Creates a directory, or uses an empty one.
    pub(in crate::cli) fn create(path: &Path) -> Result<Self, Failure> {
        if !parent_of(path).exists() {
            return Err(Failure::other(OpenError::NoParent(parent_of(path).into()).to_string()));
        }
        if !path.exists() {
            let made = DirBuilder::new()
                .mode(DIRECTORY_MODE)
                .create(path)
                .and_then(|()| inherit_owner_if_root(path));
            made.and_then(|()| File::open(parent_of(path))?.sync_all())
                .map_err(|error| Failure::at_path(path, error))?;
        }
        let dir = Self::lock(path)?;
        Self::check_empty(path).map(|()| dir)
    }

    /// Bootstraps a new cluster in the directory, and prints the consequences and next steps.
    pub(in crate::cli) fn bootstrap_and_report(
        &self,
        origin: &Head,
        (machine, rebased): (Machine, Rebased),
        node: NodeId,
        addr: Option<&str>,
        json: bool,
        out: &mut Out,
    ) -> Result<(), Failure> {
        let (path, addr) = (self.disk.path(), addr.unwrap_or(ADDR));
        let notes = post_restore_notes(origin, &machine, &rebased);
        let (meta, retired) = self.install(origin, machine, node, addr)?;
        let cluster = meta.configuration.cluster;
        narrate(&format!(
            "raftq: {} is node {node} of the new cluster {cluster}, with {}",
            path.display(),
            format_job_count(origin.jobs)
        ));
        let kept = retired.map(|it| format!("The old files are in {}.", path.join(it).display()));
        notes.iter().chain(&kept).for_each(|note| narrate(&format!("  - {note}")));
        narrate(&next_steps_text(path, addr));
        if !rebased.paused.is_empty() {
            let resume = resume_command(&rebased.paused);
            narrate(&format!(
                "  5. The queues are paused. Review the jobs, and resume them:\n       {resume}"
            ));
        }
        if !json {
            return Ok(());
        }
        out.json(&json!({
            "cluster_id": cluster.to_string(),
            "old_cluster_id": origin.cluster.to_string(),
            "data": path.display().to_string(),
            "node": Number(node.0),
            "index": Number(meta.index.0),
            "fences_above": Number(rebased.fence_floor.0),
            "jobs": Number(origin.jobs),
            "interrupted": Number(rebased.interrupted),
            "paused": rebased.paused,
        }))
    }

    /// Makes the directory the only voter of a new cluster. Returns its snapshot, and the
    /// subdirectory that holds the old files, if there were any.
    pub(in crate::cli) fn install(
        &self,
        origin: &Head,
        machine: Machine,
        node: NodeId,
        addr: &str,
    ) -> Result<(SnapshotMeta, Option<String>), Failure> {
        let path = self.disk.path();
        let staged = new_cluster::stage(&self.disk, origin, machine, node, addr);
        let meta = staged.and_then(|meta| self.set_owner_of_new_files().map(|()| meta)).map_err(
            |error| {
                // The staged files may have filled the disk. The next attempt removes any that
                // remain.
                new_cluster::discard(&self.disk).ok();
                Failure::at_path(path, error).hint("The directory is unchanged")
            },
        )?;
        let committed = new_cluster::commit(&self.disk)
            .and_then(|retired| self.set_owner_of_new_files().map(|()| retired));
        let retired = committed
            .map_err(|error| Failure::at_path(path, error).hint("Run the same command again"))?;
        restrict_data_directory(path);
        Ok((meta, retired))
    }

    fn set_owner_of_new_files(&self) -> io::Result<()> {
        let names = self.disk.list()?;
        let mut new = names.iter().filter(|it| it.starts_with(STAGED) || it.starts_with(RETIRED));
        new.try_for_each(|name| inherit_owner_if_root(&self.disk.path().join(name)))
    }
}

/// Returns whether an address accepts connections. This detects a node even if the node is frozen
/// or requires a certificate.
pub(in crate::cli) fn is_listening(addr: &str) -> bool {
    let mut found = addr.to_socket_addrs().into_iter().flatten();
    found.any(|at| TcpStream::connect_timeout(&at, PROBE_TIMEOUT).is_ok())
}

/// When running as root, gives a file the same owner as its directory. The node may run as another
/// user.
fn inherit_owner_if_root(path: &Path) -> io::Result<()> {
    let owner = fs::metadata(parent_of(path))?;
    if geteuid().is_root() { lchown(path, Some(owner.uid()), Some(owner.gid())) } else { Ok(()) }
}

fn post_restore_notes(origin: &Head, machine: &Machine, rebased: &Rebased) -> Vec<String> {
    let mut notes = vec![
        format!(
            "The data is from {}. Jobs that were submitted after that time are missing, and jobs \
             that ran after it will run again.",
            format_time_and_age(origin.taken_ms)
        ),
        format!("{} jobs were running, and those attempts were interrupted.", rebased.interrupted),
        format!("New fences are above {}.", rebased.fence_floor),
        "Expiry, retention and missed cron slots take effect immediately.".into(),
    ];
    if machine.wait_counts(None).waiting > 0 {
        notes.push(
            "Signals that were sent after that time are lost, and waits time out even in paused \
             queues. See: raftq list --status waiting"
                .into(),
        );
    }
    if !machine.keys().is_empty() {
        let tokens = machine.keys().iter().map(|it| format!("{} ({})", it.new.name, it.new.id));
        let tokens = plain(&tokens.collect::<Vec<_>>().join(", "));
        notes.push(format!(
            "These tokens are valid even if they were revoked after that time, so replace them \
            (raftq token revoke ID): {tokens}"
        ));
    }
    notes
}

/// Returns a shell command that resumes exactly these queues. Others may be paused on purpose.
fn resume_command(queues: &[QueueName]) -> String {
    let names: Vec<String> = queues.iter().map(|name| quote(name.as_str())).collect();
    match names.as_slice() {
        [name] => format!("raftq queue resume {name}"),
        names => format!("for q in {}; do raftq queue resume \"$q\"; done", names.join(" ")),
    }
}

pub(in crate::cli) fn next_steps_text(path: &Path, addr: &str) -> String {
    let (data, addr) = (quote_path(path), plain(addr));
    format!(
        "Next:\n  \
         1. Keep the nodes of the old cluster stopped, and set their directories aside: they cannot join.\n  \
         2. Start this node, with its usual options such as --tls:\n       \
         raftq node --data {data} --listen {addr}\n  \
         3. Add each other node, with an empty directory and its usual options:\n       \
         raftq node --join {addr} --data DIR --listen HOST:PORT\n  \
         4. Restart workers and long-running clients: they still use the old cluster's id."
    )
}

/// Formats a time with its age, so that the user notices a wrong file or a wrong clock.
pub(in crate::cli) fn format_time_and_age(at: Millis) -> String {
    let now = clock::wall();
    let age = match now.0.abs_diff(at.0) / 1000 {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ 120..7200 => format!("{} min", seconds / 60),
        seconds @ 7200..172_800 => format!("{} h", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    };
    format!("{} ({age} {})", moment(at), if at > now { "ahead of this clock" } else { "ago" })
}

pub(in crate::cli) fn quote_path(path: &Path) -> String {
    quote(&path.display().to_string())
}
