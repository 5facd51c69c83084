//! The `recover` subcommand, for a cluster that has permanently lost its quorum. It creates a new
//! cluster from the best surviving directory.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, BufRead, Read};
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use crate::cli::backup::new_cluster::{
    DataDir, NewClusterArgs, format_time_and_age, is_listening, next_steps_text, quote_path,
};
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::{Column, Out, Table};
use crate::collections;
use crate::format::display::format_job_count;
use crate::format::number::Number;
use crate::format::values;
use crate::raft::quorum::majority;
use crate::storage::backup::Head;
use crate::storage::backup::new_cluster;
use crate::storage::backup::survivor::Survivor;
use crate::storage::contradiction;
use crate::storage::disk::Directory;
use crate::storage::disk::read_only::ReadOnly;
use crate::storage::identity;
use crate::types::{ClusterId, Index, Term};

/// Maximum length of the typed confirmation.
const LINE_BYTES_MAX: u64 = 256;

const EXAMPLES: &str = "\
Examples:
  raftq recover data --dry-run   on each survivor: show its term and index
  raftq recover data             on the survivor with the highest term, then the highest index

This is a last resort, because it can lose acknowledged jobs. If a majority of nodes remains, \
replace the lost nodes instead. Recovery deletes nothing. If the recovery is interrupted, run the \
command again.";

/// Options of `recover`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct RecoverArgs {
    /// The data directories of the surviving nodes, which must be stopped. The most up-to-date
    /// directory is recovered in place, and the others are only read.
    #[arg(value_name = "DIR", required = true)]
    pub dirs: Vec<PathBuf>,

    /// Show what each directory contains, and change nothing.
    #[arg(long, conflicts_with = "confirm")]
    pub dry_run: bool,

    /// The old cluster's id. This confirms the recovery without a prompt.
    #[arg(long, value_name = "CLUSTER_ID")]
    pub confirm: Option<ClusterId>,

    /// Skip the check that this member is down (repeatable). Use this if another program now
    /// listens on the member's address.
    #[arg(long, value_name = "ID", value_parser = values::count, allow_negative_numbers = true)]
    pub ignore_member: Vec<u64>,

    /// Options for the new cluster.
    #[command(flatten)]
    pub new: NewClusterArgs,
}

/// A summary of one directory.
struct DirSummary<'a> {
    dir: &'a DataDir,
    head: Head,
    last_term: Term,
    commit_index: Index,
    can_vote: bool,
    /// The other nodes have continued without some of its committed entries.
    is_contradicted: bool,
    missing_tail: Option<String>,
    /// The loaded state. `None` if there are several directories, because their states might not
    /// all fit in memory.
    survivor: Option<Survivor<File>>,
}

pub fn run(args: &RecoverArgs, json: bool, out: &mut Out) -> Outcome {
    let mut seen = BTreeSet::new();
    let paths = args
        .dirs
        .iter()
        .filter(|path| fs::canonicalize(path).ok().is_none_or(|it| seen.insert(it)));
    let dirs = paths.map(|path| lock_data_dir(path)).collect::<Result<Vec<_>, _>>()?;
    for dir in &dirs {
        if has_interrupted_recovery(dir.disk.path())? {
            return resume_recovery(dir, args.dry_run);
        }
    }
    let mut all = dirs
        .iter()
        .map(|dir| summarize_dir(dir, dirs.len() == 1))
        .collect::<Result<Vec<_>, _>>()?;
    // Prefer the log that would win an election (Raft paper §5.4.1).
    collections::sort_by_key(&mut all, |it| std::cmp::Reverse((it.last_term, it.head.index)));
    let best = all.first().ok_or_else(|| Failure::usage("specify a data directory"))?;
    check_same_cluster(best, &all)?;
    check_one_history(&all)?;
    // JSON output contains either the survivors or the result, never both.
    if args.dry_run || !json {
        print_dir_summaries(&all, json, out)?;
    }
    check_recovery_needed(best, &all)?;
    warn_about_risks(best, &all);
    if args.dry_run {
        return Ok(Exit::Ok);
    }
    check_no_member_listens(&best.head, &args.ignore_member)?;
    confirm_cluster_id(best.head.cluster, args.confirm)?;
    if args.confirm.is_none() {
        // A host may have come back up during the prompt.
        check_no_member_listens(&best.head, &args.ignore_member)?;
    }
    let survivor = match &best.survivor {
        Some(survivor) => survivor,
        None => &read_node_state(best.dir)?,
    };
    let rebased =
        args.new.rebase_state_to_new_cluster(survivor.machine.clone(), best.head.taken_ms)?;
    let addr = args.new.advertise.as_deref().or(own_addr(&best.head));
    best.dir.bootstrap_and_report(&best.head, rebased, best.head.node, addr, json, out)?;
    out.flush().map(|()| Exit::Ok)
}

fn has_interrupted_recovery(path: &Path) -> Result<bool, Failure> {
    new_cluster::is_interrupted(&Directory::new(path))
        .map_err(|error| Failure::at_path(path, error))
}

fn lock_data_dir(path: &Path) -> Result<DataDir, Failure> {
    if has_interrupted_recovery(path)?
        || identity::is_known(&ReadOnly::new(path), path).is_ok_and(|it| it)
    {
        return DataDir::lock(path);
    }
    Err(Failure::at_path(path, "it is not the data directory of a node: it has no identity file"))
}

fn read_node_state(dir: &DataDir) -> Result<Survivor<File>, Failure> {
    let path = dir.disk.path();
    Survivor::read(&ReadOnly::new(path)).map_err(|why| {
        Failure::at_path(path, why)
            .hint(format!("For details: raftq doctor --data {}", quote_path(path)))
            .hint("Recover from the other directories only, or restore a backup")
    })
}

fn summarize_dir(dir: &DataDir, keeps: bool) -> Result<DirSummary<'_>, Failure> {
    let survivor = read_node_state(dir)?;
    let head = Head { taken_ms: survivor.machine.applied_wall_time(), ..survivor.head() };
    let can_vote = survivor.can_vote();
    if head.cluster.is_unknown() {
        return Err(Failure::at_path(dir.disk.path(), "it contains no cluster data: leave it out"));
    }
    Ok(DirSummary {
        dir,
        head,
        last_term: survivor.last_term,
        commit_index: survivor.commit_index,
        can_vote,
        is_contradicted: contradiction::is_marked(&dir.disk),
        missing_tail: survivor.missing_tail_description().map(Into::into),
        survivor: keeps.then_some(survivor),
    })
}

fn own_addr(head: &Head) -> Option<&str> {
    head.members.iter().find(|(id, _)| *id == head.node).map(|(_, addr)| addr.as_str())
}

/// Finishes an interrupted recovery. The user has already confirmed the recovery.
fn resume_recovery(dir: &DataDir, is_dry: bool) -> Outcome {
    let path = dir.disk.path();
    if is_dry {
        return Err(Failure::at_path(
            path,
            "a restore or recovery was interrupted: to finish it, run again without --dry-run",
        ));
    }
    new_cluster::finish(&dir.disk).map_err(|error| Failure::at_path(path, error))?;
    let head = summarize_dir(dir, false)?.head;
    narrate(&format!(
        "raftq: finished the interrupted step: {} is node {} of the new cluster {}, with {}",
        path.display(),
        head.node,
        head.cluster,
        format_job_count(head.jobs)
    ));
    narrate(&next_steps_text(path, own_addr(&head).unwrap_or("HOST:PORT")));
    Ok(Exit::Ok)
}

fn print_dir_summaries(all: &[DirSummary<'_>], json: bool, out: &mut Out) -> Result<(), Failure> {
    let numbers = ["NODE", "TERM", "INDEX", "COMMITTED", "JOBS"].map(Column::Right);
    let words = ["LAST ENTRY", "BEST", "DIRECTORY"].map(Column::Left);
    let mut table = Table::new(&[&numbers[..], &words].concat());
    for (place, DirSummary { dir, head, last_term, commit_index, .. }) in all.iter().enumerate() {
        let data = dir.disk.path().display().to_string();
        if json {
            out.json(&json!({
                "data": data,
                "cluster_id": head.cluster.to_string(),
                "node": Number(head.node.0),
                "term": Number(last_term.0),
                "index": Number(head.index.0),
                "commit_index": Number(commit_index.0),
                "jobs": Number(head.jobs),
                "last_entry_ms": Number(head.taken_ms.0),
                "is_best": place == 0,
            }))?;
        }
        let numbers = [head.node.0, last_term.0, head.index.0, commit_index.0, head.jobs];
        let words = [
            format_time_and_age(head.taken_ms),
            if place == 0 { "yes" } else { "no" }.into(),
            data,
        ];
        table.row(numbers.iter().map(u64::to_string).chain(words).collect());
    }
    if !json {
        table.write(out, true)?;
    }
    out.flush()
}

fn check_same_cluster(best: &DirSummary<'_>, all: &[DirSummary<'_>]) -> Result<(), Failure> {
    if all.iter().all(|it| it.head.cluster == best.head.cluster) {
        return Ok(());
    }
    let mut failure = Failure::other("these directories belong to different clusters");
    failure.hints.extend(all.iter().map(|DirSummary { dir, head, .. }| {
        format!(
            "{}: cluster {}, voters: {}",
            dir.disk.path().display(),
            head.cluster,
            head.members.len()
        )
    }));
    Err(failure.hint("If one of them has already been recovered, start its node"))
}

/// Terms cannot rank two histories, each of which has acknowledged jobs that the other lacks.
fn check_one_history(all: &[DirSummary<'_>]) -> Result<(), Failure> {
    let Some(marked) = all.iter().find(|it| it.is_contradicted && all.len() > 1) else {
        return Ok(());
    };
    let path = marked.dir.disk.path();
    Err(Failure::at_path(path, "its committed state contradicts its cluster's, so none is best")
        .hint(format!("To continue from it alone: raftq recover {}", quote_path(path))))
}

fn check_recovery_needed(best: &DirSummary<'_>, all: &[DirSummary<'_>]) -> Result<(), Failure> {
    let Head { members, cluster, .. } = &best.head;
    let is_here = |id| all.iter().any(|it| it.can_vote && it.head.node == id);
    let (here, voters) = (members.iter().filter(|(id, _)| is_here(*id)).count(), members.len());
    if here < majority(voters) {
        return Ok(());
    }
    let text = format!(
        "no recovery is needed: {here} of {voters} voters of cluster {cluster} is a majority"
    );
    Err(Failure::other(text).hint("Start a node on each of these directories"))
}

fn warn_about_risks(best: &DirSummary<'_>, all: &[DirSummary<'_>]) {
    let Head { members, cluster, index, .. } = &best.head;
    let unseen = members.iter().filter(|(id, _)| all.iter().all(|it| it.head.node != *id));
    let unseen: Vec<_> = unseen.map(|(id, addr)| format!("node {id} at {addr}")).collect();
    narrate(&format!(
        "Recovery abandons cluster {cluster}, and creates a new cluster from {} alone.\n  \
         - Acknowledged jobs may be missing: anything that the other nodes committed after entry {index}.\n  \
         - Jobs that were never acknowledged may appear: {} entries are not known to be committed, and are kept.\n  \
         - Commands may run twice.",
        best.dir.disk.path().display(),
        index.0.saturating_sub(best.commit_index.0),
    ));
    if best.is_contradicted {
        return narrate(
            "  - The other nodes have continued without some of this node's committed entries. The \
             jobs that they have accepted since then are lost, so save a backup of them first.",
        );
    }
    narrate(
        "  - If a majority of the old nodes can still be started, do that instead: it loses nothing.",
    );
    if !unseen.is_empty() {
        narrate(&format!(
            "  - Not compared: {}. If any of these nodes has survived, run this command there with \
             --dry-run. Recover the node with the highest term, then the highest index.",
            unseen.join(", ")
        ));
    }
    if let Some(what) = &best.missing_tail {
        narrate(&format!(
            "  - In this directory, {what}. Everything after entry {index} is lost. If the files \
             were moved, move them back instead."
        ));
    } else if !best.can_vote {
        narrate(
            "  - This node was healing or not a voter, so it may be far behind. Check for a newer \
             backup.",
        );
    }
}

/// Fails if anything is listening at a member's address.
///
/// The directory may be a copy, so its own node is probed too.
fn check_no_member_listens(head: &Head, ignored: &[u64]) -> Result<(), Failure> {
    for (id, addr) in head.members.iter().filter(|(id, _)| !ignored.contains(&id.0)) {
        if is_listening(addr) {
            return Err(Failure::other(format!(
                "node {id} still responds at {addr}; nothing was changed"
            ))
            .hint(format!("The cluster may be alive: raftq --addrs {addr} cluster status"))
            .hint("If the cluster is down, stop that node and add its directory to this command")
            .hint(format!("If another program now uses that address: --ignore-member {id}")));
        }
    }
    Ok(())
}

fn confirm_cluster_id(cluster: ClusterId, given: Option<ClusterId>) -> Result<(), Failure> {
    let given = given.or_else(|| {
        narrate("To continue, type the cluster's id:");
        let mut line = String::new();
        io::stdin().lock().take(LINE_BYTES_MAX).read_line(&mut line).ok()?;
        line.trim().parse().ok()
    });
    if given == Some(cluster) {
        return Ok(());
    }
    Err(Failure::usage("that is not the id of this cluster; nothing was changed")
        .hint("Type the id at the prompt, or pass --confirm CLUSTER_ID"))
}
