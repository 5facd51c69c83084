//! What a command worker offers besides its slots: resources, and files for full output.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf, absolute};
use std::thread::available_parallelism;

use clap::Args;

use crate::format::{resources, values};
use crate::jobs::job::WORKER_SLOTS_MAX;
use crate::jobs::job::owners::CommandAccount;
use crate::jobs::resources::{GPU, MEMORY, Resources, Selection};
use crate::types::WorkerId;
use crate::worker::gpus;
use crate::worker::hung_paths;
use crate::worker::output_files::{KEEP_BYTES_MIN, OutputDir, OutputFiles};

/// The directory of output files within a data directory.
const OUTPUT: &str = "output";

/// Unlike `/tmp`, this directory is rarely in memory.
const TEMPORARY: &str = "/var/tmp";

/// The value of `--slots`, `mem` or `gpu` that asks for detection.
const AUTO: &str = "auto";

/// `mem=auto` leaves a tenth of the memory to the system and to this process. It leaves at least
/// this much, but at most half.
const SPARE_BYTES_MIN: u64 = 128 << 20;
const SPARE_DIVISOR: u64 = 10;

/// The options that a node and a worker have for heavy commands.
#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "Resources and full output")]
pub struct EquipmentArgs {
    /// A resource that jobs can request with submit --need: a quantity such as mem=120GiB, or
    /// devices such as gpu=0,1. For a single device, write gpu=0, with a comma. mem=auto and
    /// gpu=auto detect what this process may use (repeatable, up to 8).
    #[arg(long = "resource", value_name = "NAME=AMOUNT|A,B")]
    resources: Vec<String>,

    /// Keep the full output of commands below this directory [default: the data directory, or else
    /// a temporary one].
    ///
    /// The files are DIR/output-WORKER/JOB.FENCE.log, or in `output` in the data directory. Only
    /// the worker's user can read them, and a failed write never fails a job.
    #[arg(long, value_name = "DIR")]
    pub(crate) output_dir: Option<PathBuf>,

    /// Disk space for full output. 0 keeps none.
    #[arg(long, value_name = "SIZE", default_value = "1GiB", value_parser = parse_output_retention_bytes)]
    output_keep: u64,

    /// Restart this host's jobs at once after a reboot, instead of waiting for their leases.
    ///
    /// Set this only if the host and its data directory are never copied while they run, as by a
    /// snapshot of a virtual machine. A copy would restart jobs that the original is still running.
    /// It needs --data and /etc/machine-id.
    #[arg(long, help_heading = "Reboots")]
    pub(crate) never_cloned: bool,
}

impl Default for EquipmentArgs {
    fn default() -> Self {
        Self { resources: Vec::new(), output_dir: None, output_keep: 1 << 30, never_cloned: false }
    }
}

fn parse_output_retention_bytes(text: &str) -> Result<u64, String> {
    match values::size(text)? {
        1..KEEP_BYTES_MIN => Err("expected at least 1MiB, or 0 to keep no files".into()),
        bytes => Ok(bytes),
    }
}

/// Parses `--slots`. `auto` counts the cores that the affinity mask and the cgroup's quota allow.
pub(crate) fn parse_slots(text: &str) -> Result<u32, String> {
    if text != AUTO {
        return text.parse().map_err(|_invalid| format!("expected a whole number, or {AUTO}"));
    }
    let cores = available_parallelism().map_err(|error| format!("cannot count cores: {error}"))?;
    Ok(u32::try_from(cores.get()).unwrap_or(u32::MAX).min(WORKER_SLOTS_MAX))
}

/// Returns the part of this process's memory limit that `mem=auto` offers, in whole MiB.
fn auto_memory_amount(limit_bytes: u64) -> String {
    let spare = (limit_bytes / SPARE_DIVISOR).max(SPARE_BYTES_MIN).min(limit_bytes / 2);
    format!("{}MiB", (limit_bytes - spare) >> 20)
}

impl EquipmentArgs {
    /// Parses `--resource`, and replaces `auto` with the given memory limit and GPUs.
    fn declared_resources(
        &self,
        memory_bytes: Option<u64>,
        find_gpus: fn() -> Vec<String>,
    ) -> Result<Resources, String> {
        let mut flags = Vec::new();
        for flag in &self.resources {
            match flag.split_once('=').map(|(name, value)| (name.trim(), value.trim())) {
                Some((MEMORY, AUTO)) => {
                    let bytes = memory_bytes.ok_or("mem=auto cannot read /proc/meminfo")?;
                    flags.push(format!("{MEMORY}={}", auto_memory_amount(bytes)));
                }
                Some((GPU, AUTO)) => {
                    let devices = Some(find_gpus()).filter(|it| !it.is_empty());
                    flags.extend(devices.map(|it| format!("{GPU}={},", it.join(","))));
                }
                Some((name, AUTO)) => {
                    return Err(format!("{name} cannot be detected: only {MEMORY} and {GPU} can"));
                }
                Some(_) | None => flags.push(flag.clone()),
            }
        }
        resources::parse_resource_flags(&flags)
    }

    /// Returns an error message if the options are invalid for a worker with this many slots.
    pub(crate) fn validation_error(&self, slots: u32) -> Option<String> {
        if slots == 0 && !self.resources.is_empty() {
            return Some("--resource needs slots: remove it, or raise --slots".into());
        }
        let missing = self.run_on_output_dir_with_timeout(|dir| {
            (!dir.is_dir()).then(|| format!("--output-dir {}: no such directory", dir.display()))
        });
        // The options are valid or not, whatever this host has.
        let declared = self.declared_resources(Some(1 << 30), || vec!["0".into()]);
        declared.err().map(|why| format!("--resource: {why}")).or(missing.flatten())
    }

    /// Runs `work` on `--output-dir`. Returns `None` if that option is not set, or if the directory
    /// does not respond.
    fn run_on_output_dir_with_timeout<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Path) -> T + Clone + Send + 'static,
    ) -> Option<T> {
        let dir = self.output_dir.as_ref()?;
        let owned = dir.clone();
        hung_paths::run_with_path_timeout("--output-dir", dir, move || work(&owned))
    }

    /// Returns the resources of `--resource`. `memory_bytes` is the most that jobs may use.
    pub(crate) fn resources(&self, memory_bytes: Option<u64>) -> Result<Resources, String> {
        self.declared_resources(memory_bytes, gpus::detect)
    }

    pub(crate) fn has_resources(&self) -> bool {
        !self.resources.is_empty()
    }

    /// Returns whether the output files are on the disk of this directory.
    pub(crate) fn output_shares_disk_with(&self, data: &Path) -> bool {
        let device = |path: &Path| path.metadata().map(|it| it.dev()).ok();
        self.output_dir.is_none()
            || self.run_on_output_dir_with_timeout(device) == Some(device(data))
    }

    /// Creates the equipment of a worker. `is_named` says that a restart keeps the worker's name.
    /// `memory_bytes` is the most that this process and its commands may use together.
    pub(crate) fn build_worker_setup(
        &self,
        worker: &WorkerId,
        is_named: bool,
        data: Option<&Path>,
        memory_bytes: Option<u64>,
    ) -> Result<WorkerSetup, String> {
        let (path, is_temporary) = match (&self.output_dir, data) {
            // Each worker deletes the files that are not its own, so it needs its own directory.
            (Some(dir), _) => (dir.join(format!("{OUTPUT}-{worker}")), !is_named),
            (None, Some(data)) => (data.join(OUTPUT), false),
            (None, None) => {
                let parent = std::env::var_os("TMPDIR").filter(|dir| !dir.is_empty());
                let name = format!("raftq-{OUTPUT}-{:016x}", fastrand::u64(..));
                (PathBuf::from(parent.unwrap_or_else(|| TEMPORARY.into())).join(name), true)
            }
        };
        let path =
            absolute(path).map_err(|error| format!("cannot find the output directory: {error}"))?;
        let dir =
            (self.output_keep > 0).then(|| OutputDir::new(path, self.output_keep, is_temporary));
        let files = OutputFiles::new(dir.clone());
        if let Some(dir) = dir.filter(|_| self.output_dir.is_some()) {
            // Until the directory responds, a write to it would block its command.
            files.suspend();
            let suspended = files.clone();
            let created = self.run_on_output_dir_with_timeout(move |_parent| {
                let created = dir.create();
                suspended.resume_cleanup();
                created
                    .map_err(|error| format!("cannot create {}: {error}", dir.path().display()))
                    // The start may have continued without this result.
                    .inspect_err(|error| log::warn!("{error}"))
            });
            created.transpose()?;
        }
        Ok(WorkerSetup {
            resources: self.resources(memory_bytes)?,
            selection: Selection::default(),
            files,
            is_never_cloned: self.never_cloned,
            owner_group: None,
            account: None,
        })
    }
}

/// A worker's resources and output files. By default it has neither.
#[derive(Clone, Debug)]
pub(crate) struct WorkerSetup {
    pub(crate) resources: Resources,
    /// Only for a command worker.
    pub(crate) selection: Selection,
    /// The Unix group whose members' commands run in their own accounts.
    pub(crate) owner_group: Option<String>,
    /// Only for a command worker.
    pub(crate) account: Option<CommandAccount>,
    pub(crate) files: OutputFiles,
    pub(crate) is_never_cloned: bool,
}

impl Default for WorkerSetup {
    fn default() -> Self {
        Self {
            resources: Resources::default(),
            selection: Selection::default(),
            files: OutputFiles::new(None),
            is_never_cloned: false,
            owner_group: None,
            account: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn auto_memory_resource_leaves_headroom_below_the_limit() {
        let offered = [100 << 20, 512 << 20, 10 << 30].map(auto_memory_amount);
        assert_eq!(offered, ["50MiB", "384MiB", "9216MiB"]);
    }

    #[test]
    fn auto_resource_is_validated_like_an_explicit_one() {
        let fault = |flags: &[&str]| {
            let resources = flags.iter().map(ToString::to_string).collect();
            EquipmentArgs { resources, ..EquipmentArgs::default() }
                .validation_error(1)
                .unwrap_or_default()
        };
        assert_eq!(fault(&["gpu=auto", "mem=auto"]), "");
        assert!(fault(&["gpu=auto", "gpu=0,1"]).contains("twice"));
        assert!(fault(&["gpus=auto"]).contains("only mem and gpu"));
    }
}
