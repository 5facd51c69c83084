//! Raises the limit on open files, and divides it between the node and its clients.

use std::fs;
use std::sync::OnceLock;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::net::shared::{CONNECTIONS_MAX, RESERVE};
use crate::raft::quorum::VOTERS_MAX;
use crate::replica::membership::planning::OBSERVERS_MAX;
use crate::storage::disk::RESERVE_FILES;
use crate::storage::log::LOG_FILES_MAX;
use crate::storage::snapshot::SNAPSHOT_FILES_MAX;

/// A node requests this file limit, which allows ten thousand connections and thousands of
/// commands.
const FILES_MAX: usize = 65_536;

/// The node assumes this many inherited descriptors if it cannot count them.
const INHERITED_FILES: usize = 3;

/// Descriptors for the executor, signals, the listeners, and the data directory with its lock. The
/// number includes a margin for libraries.
const PROCESS_FILES: usize = 18;

/// Descriptors for the guard. They cover its two pipes, a restart, and reading `/proc` after its
/// death.
const GUARD_FILES: usize = 8;

/// Descriptors per node: two for the link, two for a snapshot transfer, and one for the built-in
/// worker. The remaining descriptors cover DNS lookups and a second attempt at each connection.
const NODE_FILES: usize = 10;

/// Descriptors for the file being scrubbed, the fetched payloads, and an abandoned snapshot.
const REPAIR_FILES: usize = 3;

/// Descriptors that a node needs apart from clients and peers.
const OWN_FILES: usize = PROCESS_FILES
    + GUARD_FILES
    + LOG_FILES_MAX
    + SNAPSHOT_FILES_MAX
    + REPAIR_FILES
    + RESERVE_FILES
    + RESERVE;

/// Minimum number of client connections that a node needs to be useful.
const CONNECTIONS_MIN: usize = 16;

/// Descriptors that the guard needs for itself. The guard is a separate process with the same
/// limit.
const GUARD_OWN_FILES: usize = 16;

/// The guard's descriptors per command: the two output pipes and the process.
const COMMAND_FILES: usize = 3;

static ORIGINAL_LIMIT: OnceLock<u64> = OnceLock::new();

/// Returns the original soft limit, if it was raised. Commands get this limit.
pub(crate) fn original_limit() -> Option<u64> {
    ORIGINAL_LIMIT.get().copied()
}

/// Returns the number of nodes to reserve descriptors for. The cluster may grow, so the result is
/// normally the maximum cluster size. An unusually low file limit reduces the result.
pub(super) fn node_count_for_fd_budget(files: usize, founders: usize) -> usize {
    match founders {
        _ if files >= 1024 => VOTERS_MAX + OBSERVERS_MAX,
        0 => 3,
        named => named,
    }
}

/// Raises the soft limit towards [`FILES_MAX`], as far as the hard limit allows. Returns the new
/// soft limit.
pub(crate) fn raise_open_file_limit() -> usize {
    let limit = getrlimit(Resource::Nofile);
    let files = |limit: Option<u64>| {
        limit.map_or(usize::MAX, |files| usize::try_from(files).unwrap_or(usize::MAX))
    };
    let wanted = files(limit.maximum).min(FILES_MAX);
    if files(limit.current) >= wanted {
        return files(limit.current);
    }
    let raised = Rlimit { current: u64::try_from(wanted).ok(), maximum: limit.maximum };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => {
            limit.current.map(|found| ORIGINAL_LIMIT.get_or_init(|| found));
            wanted
        }
        Err(error) => {
            log::warn!("cannot raise the limit on open files to {wanted}: {error}");
            files(limit.current)
        }
    }
}

/// Returns the maximum number of connections that a limit of `files` allows. Warns if the result is
/// below the usual maximum. Fails if the result is too low for the node to work.
pub(super) fn checked_connection_limit(
    files: usize,
    nodes: usize,
    slots: u32,
) -> Result<usize, String> {
    let inherited = fs::read_dir("/proc/self/fd").map_or(INHERITED_FILES, Iterator::count);
    let (connections, warnings) =
        compute_connection_limit(files, inherited + nodes * NODE_FILES, slots)?;
    for warning in warnings {
        log::warn!("{warning}");
    }
    Ok(connections)
}

/// Returns the connection limit and any warnings. `special` counts the open files beyond
/// [`OWN_FILES`].
fn compute_connection_limit(
    files: usize,
    special: usize,
    slots: u32,
) -> Result<(usize, Vec<String>), String> {
    let own = OWN_FILES + special;
    let how = |files: usize| {
        format!("`ulimit -n {files}` as root, or LimitNOFILE={files} in its systemd unit")
    };
    let connections = files.saturating_sub(own).min(CONNECTIONS_MAX);
    if connections < CONNECTIONS_MIN {
        return Err(format!(
            "this process can open only {files} files, but a node needs at least {}: raise the \
             limit with {}",
            own + CONNECTIONS_MIN,
            how(own + CONNECTIONS_MAX)
        ));
    }
    let mut warnings = Vec::new();
    if connections < CONNECTIONS_MAX {
        warnings.push(format!(
            "this process can open only {files} files, so this node accepts {connections} \
             connections instead of {CONNECTIONS_MAX}: raise the limit with {}",
            how(own + CONNECTIONS_MAX)
        ));
    }
    let commands = files.saturating_sub(GUARD_OWN_FILES) / COMMAND_FILES;
    if usize::try_from(slots).is_ok_and(|slots| slots > commands) {
        warnings.push(format!(
            "a limit of {files} open files allows only {commands} commands, but --slots is {slots}"
        ));
    }
    Ok((connections, warnings))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn high_open_file_limit_gives_no_warning() {
        let shared = compute_connection_limit(FILES_MAX, 33, 4096).unwrap();
        assert_eq!(shared, (CONNECTIONS_MAX, Vec::new()));
    }

    #[test]
    fn low_limit_warns_with_a_remedy() {
        let (connections, warnings) = compute_connection_limit(1024, 33, 4).unwrap();
        assert_eq!(connections, 1024 - OWN_FILES - 33);
        let [warning] = warnings.as_slice() else { panic!("{warnings:?}") };
        let enough = OWN_FILES + 33 + CONNECTIONS_MAX;
        for part in
            ["1024 files", &format!("{connections} connections"), &format!("LimitNOFILE={enough} ")]
        {
            assert!(warning.contains(part), "{part}: {warning}");
        }
        assert_eq!(
            compute_connection_limit(enough, 33, 4),
            Ok((CONNECTIONS_MAX, Vec::new())),
            "what is advised is enough"
        );
        let (_, warnings) = compute_connection_limit(1024, 33, 600).unwrap();
        assert!(warnings.len() == 2 && warnings[1].contains("336 commands"), "{warnings:?}");
    }

    #[test]
    fn too_low_open_file_limit_prevents_startup() {
        let least = OWN_FILES + 33 + CONNECTIONS_MIN;
        assert_eq!(compute_connection_limit(least, 33, 0).unwrap().0, CONNECTIONS_MIN);
        let why = compute_connection_limit(least - 1, 33, 0).unwrap_err();
        assert!(why.contains(&format!("needs at least {least}")), "{why}");
    }

    /// 256 is the lowest default of any system, and seven nodes are the largest cluster.
    #[test]
    fn largest_cluster_fits_in_256_descriptors() {
        assert!(compute_connection_limit(256, INHERITED_FILES + 1 + 7 * NODE_FILES, 0).is_ok());
    }
}
