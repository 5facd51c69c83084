//! The `backup` subcommand: saves, inspects and restores backups.

pub mod new_cluster;
pub mod recover;
pub mod save;

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde_json::json;

use crate::cli::backup::new_cluster::{DataDir, NewClusterArgs, format_time_and_age};
use crate::cli::backup::save::SaveArgs;
use crate::cli::support::exit::{Exit, Failure, Outcome};
use crate::cli::support::output::Out;
use crate::cli::support::session::Session;
use crate::format::display::plain;
use crate::format::number::Number;
use crate::format::values;
use crate::queue::machine::Machine;
use crate::storage::backup::{self, BackupError, Verified};
use crate::types::NodeId;

const EXAMPLES: &str = "\
Examples:
  raftq backup save queue.backup                 while the cluster runs
  raftq backup save - | gzip > queue.backup.gz
  raftq backup inspect queue.backup
  raftq backup restore queue.backup --data data  create a single-node cluster

To schedule backups, use raftq node --backup-dir. If a node's disk has survived, raftq recover \
loses less data than a restore.";

/// Options of `backup`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct BackupArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: BackupVerb,
}

/// The subcommands of `backup`.
#[derive(Clone, Debug, Subcommand)]
pub enum BackupVerb {
    /// Save and verify a backup of everything acknowledged so far (requires the admin role).
    ///
    /// The backup comes from a node in --addrs, preferably a follower. If that node fails, another
    /// is tried, unless output has gone to stdout. A node whose disk is nearly full aborts the
    /// backup.
    Save(SaveArgs),
    /// Check that a backup can be restored, and summarize its contents.
    ///
    /// This rebuilds the queue, so it needs as much memory as a node.
    Inspect {
        /// The backup.
        file: PathBuf,
    },
    /// Create a new single-node cluster from a backup; other nodes can then join it.
    Restore(RestoreArgs),
}

/// Options of `backup restore`.
#[derive(Clone, Debug, Args)]
pub struct RestoreArgs {
    /// The backup.
    pub file: PathBuf,

    /// The new data directory, which must be empty or missing.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// The node's id.
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = values::count, allow_negative_numbers = true)]
    pub id: u64,

    /// Options for the new cluster.
    #[command(flatten)]
    pub new: NewClusterArgs,
}

/// Runs `backup`. Only `save` opens a session.
pub fn run(
    args: &BackupArgs,
    open: impl FnOnce() -> Result<Session, Failure>,
    json: bool,
    out: &mut Out,
) -> Outcome {
    match &args.verb {
        BackupVerb::Save(args) => save::run(args, &open()?, out)?,
        BackupVerb::Inspect { file } => run_inspect(file, json, out)?,
        BackupVerb::Restore(args) => run_restore(args, json, out)?,
    }
    out.flush().map(|()| Exit::Ok)
}

fn load_backup(path: &Path) -> Result<(Verified, Machine), Failure> {
    if path == Path::new("-") || fs::metadata(path).is_ok_and(|found| !found.is_file()) {
        return Err(Failure::usage(format!("{}: a backup must be a regular file", path.display())));
    }
    let file = File::open(path).map_err(|error| Failure::at_path(path, error))?;
    backup::load(file, &path.display().to_string()).map_err(|error| {
        let is_newer = matches!(error, BackupError::Newer(_) | BackupError::Version(_));
        let exit = if is_newer { Exit::OtherProgram } else { Exit::Failure };
        Failure { exit, ..Failure::at_path(path, error) }
    })
}

fn run_inspect(path: &Path, json: bool, out: &mut Out) -> Result<(), Failure> {
    let (Verified { head, bytes }, machine) = load_backup(path)?;
    let counts = machine.counts();
    let members: Vec<_> = head.members.iter().map(|(id, addr)| format!("{id}={addr}")).collect();
    let numbers = [
        ("node", head.node.0),
        ("index", head.index.0),
        ("term", head.term.0),
        ("level", head.level.0.into()),
        ("bytes", bytes),
        ("jobs", head.jobs),
        ("pending", counts.pending),
        ("running", counts.running),
        ("completed", counts.completed),
        ("failed", counts.failed),
        ("cancelled", counts.cancelled),
        ("queues", machine.queues().count() as u64),
        ("crons", machine.crons().len() as u64),
        ("tokens", machine.keys().len() as u64),
    ];
    if json {
        let rest = [
            ("cluster_id", json!(head.cluster.to_string())),
            ("members", json!(members)),
            ("taken_ms", json!(Number(head.taken_ms.0))),
            ("last_entry_ms", json!(Number(machine.applied_wall_time().0))),
            ("is_stale", json!(head.is_stale)),
        ];
        let numbers = numbers.map(|(key, number)| (key, json!(Number(number))));
        return out.json(&rest.into_iter().chain(numbers).collect::<serde_json::Value>());
    }
    let texts = [
        ("cluster", head.cluster.to_string()),
        ("members", plain(&members.join(","))),
        ("taken", format_time_and_age(head.taken_ms)),
        ("last entry", format_time_and_age(machine.applied_wall_time())),
        ("stale", if head.is_stale { "yes: no leader confirmed it" } else { "no" }.into()),
    ];
    let mut lines = texts.into_iter().chain(numbers.map(|(key, it)| (key, it.to_string())));
    lines.try_for_each(|(key, value)| out.line(&format!("{key:<11} {value}")))
}

fn run_restore(args: &RestoreArgs, json: bool, out: &mut Out) -> Result<(), Failure> {
    // Check the directory before reading a large file, and create it only once the file is valid.
    DataDir::check_empty(&args.data)?;
    let (Verified { head, .. }, machine) = load_backup(&args.file)?;
    let rebased = args.new.rebase_state_to_new_cluster(machine, head.taken_ms)?;
    let dir = DataDir::create(&args.data)?;
    dir.bootstrap_and_report(
        &head,
        rebased,
        NodeId(args.id),
        args.new.advertise.as_deref(),
        json,
        out,
    )
}
