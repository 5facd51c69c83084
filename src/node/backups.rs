//! Scheduled backups: saves each one, runs a command on it, and prunes the oldest.

use std::error::Error;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use clap::Args;
use rustix::fs::{Access, access};
use rustix::process::{Pid, Signal, kill_process_group};

use crate::clock;
use crate::format::display::moment;
use crate::format::values;
use crate::net::shared::Ctx;
use crate::storage::backup::file::{BackupFile, PARTIAL};
use crate::storage::disk::{Directory, Disk};
use crate::storage::threads::lower_priority;
use crate::tasks::block_on;
use crate::types::{Index, Millis};
use crate::web::api::backup::Backup;
use crate::wire::reads::Consistency;
use crate::worker::free_space::FreeSpace;
use crate::worker::guard::environment::is_hidden_from_commands;
use crate::worker::hung_paths;

const INTERVAL_DEFAULT: Duration = Duration::from_secs(3600);
const KEEP_DEFAULT: u64 = 24;
const PREFIX: &str = "raftq-";
const SUFFIX: &str = ".backup";

/// Delay before a failed backup is retried. A shorter backup interval replaces this delay.
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// Timeout of the command. A longer backup interval replaces this timeout.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(3600);

/// How often to check whether the command has exited or the node is ready.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Disk space that a backup must leave free, because the log may share the disk.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// A node's options for scheduled backups.
#[derive(Clone, Debug, Default, Args)]
pub struct Timetable {
    /// Save backups in this directory, which is created if missing. Enable backups on two nodes,
    /// and use a different disk than the data directory.
    ///
    /// Files are named raftq-CLUSTER-nodeN-TIME-INDEX.backup. A backup fails without a quorum, or
    /// if it would leave less than 256 MiB free, and is retried within a minute. It also fails
    /// while the cluster has no jobs, crons or queue rules, if the directory holds another
    /// cluster's backups.
    #[arg(long, value_name = "DIR", help_heading = "Backups")]
    pub backup_dir: Option<PathBuf>,

    /// Time between backups. A backup is skipped if nothing has changed [default: 1h].
    #[arg(long, value_name = "DUR", value_parser = parse_interval, allow_hyphen_values = true)]
    #[arg(requires = "backup_dir", help_heading = "Backups")]
    pub backup_every: Option<Duration>,

    /// Number of this node's backups to keep [default: 24].
    #[arg(long, value_name = "N", value_parser = values::count, allow_negative_numbers = true)]
    #[arg(requires = "backup_dir", help_heading = "Backups")]
    pub backup_keep: Option<u64>,

    /// Shell command to run after each backup. "$1" is the path of the backup file, for example
    /// 'rclone copy "$1" remote:raftq'. If the command fails, the backup counts as failed.
    ///
    /// The command runs as the node's user, for up to an hour or --backup-every, whichever is
    /// longer.
    #[arg(long, value_name = "CMD", requires = "backup_dir", help_heading = "Backups")]
    pub backup_then: Option<String>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let period = values::duration(text)?;
    if period < Duration::from_secs(1) { Err("must be at least 1s".into()) } else { Ok(period) }
}

impl Timetable {
    /// Starts the backup thread if a directory is set. It runs until the process exits.
    pub(super) fn start_backup_thread(&self, ctx: &Arc<Ctx>) -> Result<(), String> {
        let Some(dir) = &self.backup_dir else { return Ok(()) };
        let failed = |error: io::Error| format!("--backup-dir {}: {error}", dir.display());
        let saver = BackupTask {
            ctx: Arc::clone(ctx),
            dir: std::path::absolute(dir).map_err(failed)?,
            interval: self.backup_every.unwrap_or(INTERVAL_DEFAULT),
            keep: usize::try_from(self.backup_keep.unwrap_or(KEEP_DEFAULT))
                .unwrap_or(usize::MAX)
                .max(1),
            command: self.backup_then.clone(),
        };
        ctx.metrics().backup_period.set(saver.interval.as_secs());
        let run = move || {
            lower_priority();
            saver.run();
        };
        thread::Builder::new().name("backups".into()).spawn(run).map(drop).map_err(failed)
    }
}

fn ensure_writable_dir(dir: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    Ok(access(dir, Access::WRITE_OK)?)
}

struct SavedBackup {
    path: PathBuf,
    index: Index,
    /// The last time that the backup was confirmed as current.
    current_at: Millis,
    /// The command has succeeded for this file, or there is no command.
    is_delivered: bool,
}

struct BackupTask {
    ctx: Arc<Ctx>,
    dir: PathBuf,
    interval: Duration,
    keep: usize,
    command: Option<String>,
}

impl BackupTask {
    fn run(&self) {
        // Wait for the rest of the interval, so that a restart loop cannot prune all older backups.
        if let Some(at) = hung_paths::run_and_warn_if_slow("--backup-dir", &self.dir, || {
            self.create_dir_and_read_last_success()
        }) {
            self.ctx.metrics().backup_last_success.set(at.0 / 1000);
            thread::sleep(
                self.interval.saturating_sub(Duration::from_millis(clock::wall().since(at))),
            );
        }
        while !self.ctx.shared.view.load().ready {
            thread::sleep(POLL_INTERVAL);
        }
        let (mut last, mut due) = (None, Duration::ZERO);
        while !self.ctx.shared.view.load().stopping {
            let began = clock::monotonic();
            // A failed command is retried on the same file until the next backup is due.
            let saved = match began >= due {
                true => self
                    .back_up_if_changed(&mut last)
                    .map(|()| due = began.saturating_add(self.interval)),
                false => Ok(()),
            };
            match saved.and_then(|()| {
                last.as_mut().map_or(Ok(()), |it| self.run_hook_and_mark_success(it))
            }) {
                Ok(()) => thread::sleep(due.saturating_sub(clock::monotonic())),
                Err(why) => {
                    let (dir, pause) = (self.dir.display(), RETRY_DELAY.min(self.interval));
                    log::error!("the backup to {dir} failed, retrying in {pause:?}: {why}");
                    thread::sleep(pause);
                }
            }
        }
    }

    /// Creates the directory, and returns the time of the last success. The node neither waits for
    /// this nor stops after an error, because one bad mount could keep most nodes down.
    fn create_dir_and_read_last_success(&self) -> Option<Millis> {
        if let Err(error) = ensure_writable_dir(&self.dir) {
            let dir = self.dir.display();
            log::error!("--backup-dir {dir}: {error}; backups will fail until this is fixed");
        }
        fs::read_to_string(self.success_marker_path()).ok()?.trim().parse().ok().map(Millis)
    }

    /// Returns the prefix of this node's backup files. The prefix excludes other nodes' files.
    /// After a restore, it also excludes the original cluster's files.
    fn file_name_prefix(&self) -> String {
        format!("{}node{}-", self.cluster_prefix(), self.ctx.shared.view.load().node)
    }

    fn cluster_prefix(&self) -> String {
        format!("{PREFIX}{:.8}-", self.ctx.shared.view.load().configuration.cluster.to_string())
    }

    /// A restore takes the newest file, which must not be that of a cluster founded by mistake.
    fn check_no_backup_of_another_cluster(&self) -> Result<(), Box<dyn Error>> {
        let (names, own) = (Directory::new(&self.dir).list()?, self.cluster_prefix());
        let mut backups = names.iter().filter(|it| it.starts_with(PREFIX) && it.ends_with(SUFFIX));
        let Some(other) = backups.find(|name| !name.starts_with(&own)) else { return Ok(()) };
        Err(format!(
            "this cluster has no jobs, crons or queue rules, and {other} is a backup of another \
             cluster: restore that cluster, or move its backups elsewhere"
        )
        .into())
    }

    /// Returns the file that records the time of the last success.
    fn success_marker_path(&self) -> PathBuf {
        self.dir.join(format!(".{}last-success", self.file_name_prefix()))
    }

    fn back_up_if_changed(&self, last: &mut Option<SavedBackup>) -> Result<(), Box<dyn Error>> {
        let backup = block_on(Backup::capture(&self.ctx, Consistency::Linearizable))
            .map_err(|refusal| refusal.message)?;
        let (index, current_at) = (backup.head.index, backup.head.taken_ms);
        if let Some(same) = last.as_mut().filter(|it| it.index == index && it.path.exists()) {
            same.current_at = current_at;
            return Ok(());
        }
        ensure_writable_dir(&self.dir)?;
        if backup.machine.queues().next().is_none() && backup.machine.crons().is_empty() {
            self.check_no_backup_of_another_cluster()?;
        }
        self.prune_old_backups()?;
        let space = FreeSpace::measure(&self.dir)?;
        if space.lacks_inodes() {
            return Err("the file system has run out of inodes: delete files there".into());
        }
        let needed = backup.machine.bytes() + FREE_BYTES_MIN;
        if let Some(free) = space.bytes.map(|it| it.free).filter(|free| *free < needed) {
            let (free, needed) = (free >> 20, needed >> 20);
            return Err(format!(
                "{free} MiB are free, but {needed} MiB are needed: lower --backup-keep or add space"
            )
            .into());
        }
        let time = moment(current_at).replace(['-', ':'], "");
        let path = self.dir.join(format!("{}{time:.15}Z-{index}{SUFFIX}", self.file_name_prefix()));
        let mut file = BackupFile::create(&path)?;
        backup.write_throttled(&mut file)?;
        let bytes = file.finish()?.bytes;
        log::info!("saved and verified the backup {}, {bytes} bytes", path.display());
        *last = Some(SavedBackup { path, index, current_at, is_delivered: false });
        Ok(self.prune_old_backups()?)
    }

    fn run_hook_and_mark_success(&self, saved: &mut SavedBackup) -> Result<(), Box<dyn Error>> {
        if let Some(command) = self.command.as_ref().filter(|_| !saved.is_delivered) {
            run_hook_command(command, &saved.path, COMMAND_TIMEOUT.max(self.interval))
                .map_err(|why| format!("--backup-then: {why}"))?;
        }
        saved.is_delivered = true;
        fs::write(self.success_marker_path(), format!("{}\n", saved.current_at))?;
        self.ctx.metrics().backup_last_success.set(saved.current_at.0 / 1000);
        Ok(())
    }

    /// Removes partial files and old backups. Sorts backups by log index, so that a wrong clock
    /// cannot get the newest backup deleted.
    fn prune_old_backups(&self) -> io::Result<()> {
        let (dir, prefix) = (Directory::new(&self.dir), self.file_name_prefix());
        let index_in =
            |name: &str| name.strip_suffix(SUFFIX)?.rsplit_once("Z-")?.1.parse::<u64>().ok();
        let mut whole = Vec::new();
        for name in dir.list()?.into_iter().filter(|name| name.starts_with(&prefix)) {
            if name.strip_suffix(PARTIAL).and_then(index_in).is_some() {
                dir.remove(&name)?;
            } else if let Some(index) = index_in(&name) {
                whole.push((index, name));
            }
        }
        whole.sort_unstable();
        whole.iter().rev().skip(self.keep).try_for_each(|(_, name)| dir.remove(name))
    }
}

/// Runs the operator's command on a file. The command's output goes to the node's log.
fn run_hook_command(command: &str, file: &Path, limit: Duration) -> Result<(), Box<dyn Error>> {
    // The command may contain a password. Other users can read arguments, but not the environment.
    let mut child = Command::new("/bin/sh")
        .args(["-c", r#"eval "unset RAFTQ_SCRIPT; $RAFTQ_SCRIPT""#, "backup-then"])
        .arg(file)
        .env_clear()
        .envs(std::env::vars_os().filter(|(name, _)| !is_hidden_from_commands(name)))
        .env("RAFTQ_SCRIPT", command)
        .stdin(Stdio::null())
        .stdout(io::stderr())
        .process_group(0)
        .spawn()?;
    let began = clock::monotonic();
    while clock::monotonic().saturating_sub(began) < limit {
        match child.try_wait()? {
            Some(status) if status.success() => return Ok(()),
            Some(status) => return Err(status.to_string().into()),
            None => thread::sleep(POLL_INTERVAL),
        }
    }
    kill_process_group(Pid::from_child(&child), Signal::KILL)?;
    child.wait()?;
    Err(format!("killed after {limit:?}").into())
}
