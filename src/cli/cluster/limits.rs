//! `cluster limits`: shows and changes the limits of a running cluster.

use std::time::Duration;

use clap::Args;
use serde::Serialize;

use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::leases;
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::purge_preview::{Purge, PurgeFlags};
use crate::cli::support::session::Session;
use crate::format::number::Number;
use crate::format::{lease, values};
use crate::jobs::command::Limits;
use crate::jobs::duration::format_ms;
use crate::jobs::lease::Lease;
use crate::jobs::limits::LimitsChange;
use crate::jobs::queue_rules::Retain;

/// Options of `cluster limits`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "Examples:\n  raftq cluster limits\n  \
    raftq cluster limits --finished-keep 1000000 --finished-age 30d\n  \
    raftq cluster limits --dead-bytes 100MiB --dry-run\n  \
    raftq cluster limits --lease auto\n\n\
    Limits that you do not specify are unchanged. Lowering a limit purges the completed, cancelled \
    or failed jobs that exceed it. The command says how many, and asks first on a \
    terminal. Pending and running jobs are never purged.")]
#[non_exhaustive]
pub struct LimitsArgs {
    /// The number of completed and cancelled jobs to keep.
    #[arg(long, value_name = "N", value_parser = values::number, allow_negative_numbers = true)]
    pub finished_keep: Option<u64>,

    /// How long to keep completed and cancelled jobs.
    #[arg(long, value_name = "DUR", value_parser = values::duration, allow_hyphen_values = true)]
    pub finished_age: Option<Duration>,

    /// The total size of the completed and cancelled jobs to keep.
    #[arg(long, value_name = "SIZE", value_parser = values::size, allow_hyphen_values = true)]
    pub finished_bytes: Option<u64>,

    /// How long to keep failed jobs.
    #[arg(long, value_name = "DUR", value_parser = values::duration, allow_hyphen_values = true)]
    pub dead_age: Option<Duration>,

    /// The total size of the failed jobs to keep.
    #[arg(long, value_name = "SIZE", value_parser = values::size, allow_hyphen_values = true)]
    pub dead_bytes: Option<u64>,

    /// The memory limit for all jobs and keys, at least 1MiB. Submits are rejected above this
    /// limit.
    #[arg(long, value_name = "SIZE", value_parser = values::size, allow_hyphen_values = true)]
    pub resident_max: Option<u64>,

    /// The lease of jobs that have no --lease: how long an attempt may run without contact with a
    /// leader. With auto, it grows from 3s to 5m with the running time.
    #[arg(long, value_name = "DUR|auto", value_parser = lease::parse, allow_hyphen_values = true)]
    pub lease: Option<Lease>,

    #[command(flatten)]
    purge: PurgeFlags,
}

/// The output with `--json`. Ages are in milliseconds, and sizes in bytes.
#[derive(Serialize)]
struct LimitsShape {
    finished_keep: Number,
    finished_age_ms: Number,
    finished_bytes: Number,
    dead_age_ms: Number,
    dead_bytes: Number,
    resident_max: Number,
    /// `auto` or a duration, as the flag takes it.
    lease: String,
    /// Absent if the lease is `auto`.
    #[serde(skip_serializing_if = "Option::is_none")]
    lease_ms: Option<Number>,
    #[serde(skip_serializing_if = "Option::is_none")]
    purge: Option<Purge>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    dry_run: bool,
}

pub(in crate::cli) fn run(args: &LimitsArgs, session: &Session, out: &mut Out) -> Outcome {
    let change = LimitsChange {
        finished_count_max: args.finished_keep,
        finished_age_ms_max: args.finished_age.map(values::whole_ms),
        finished_bytes_max: args.finished_bytes,
        dead_age_ms_max: args.dead_age.map(values::whole_ms),
        dead_bytes_max: args.dead_bytes,
        resident_bytes_max: args.resident_max,
        lease: args.lease,
    };
    if let Some(fault) = change.fault() {
        return Err(Failure::usage(fault));
    }
    let lease = match args.lease {
        Some(lease) => lease,
        None => leases::fetch_default_lease(session)?,
    };
    // The lease purges nothing.
    let retention = LimitsChange { lease: None, ..change };
    let (limits, purge) = if args.purge.dry_run {
        (
            change.applied_to(session.fetch_limits()?),
            Some(Purge::preview(retention, None, session)?),
        )
    } else if change == LimitsChange::default() {
        (session.fetch_limits()?, None)
    } else if retention == LimitsChange::default() {
        (session.change_limits(change)?, None)
    } else {
        let purge = args.purge.confirm_purge(Purge::preview(retention, None, session))?;
        (session.change_limits(change)?, purge.inspect(|purge| purge.print_notice()))
    };
    print_limits(&limits, lease, purge, args.purge.dry_run, session, out)?;
    if let Some(warning) = memory_limit_warning(&limits) {
        narrate(&format!("raftq: {warning}"));
    }
    Ok(Exit::Ok)
}

fn print_limits(
    limits: &Limits,
    lease: Lease,
    purge: Option<Purge>,
    dry_run: bool,
    session: &Session,
    out: &mut Out,
) -> Result<(), Failure> {
    if session.json() {
        out.json(&LimitsShape {
            finished_keep: Number(limits.finished_count_max),
            finished_age_ms: Number(limits.finished_age_ms_max),
            finished_bytes: Number(limits.finished_bytes_max),
            dead_age_ms: Number(limits.dead_age_ms_max),
            dead_bytes: Number(limits.dead_bytes_max),
            resident_max: Number(limits.resident_bytes_max),
            lease: lease.to_string(),
            lease_ms: if let Lease::Fixed(ms) = lease { Some(Number(ms)) } else { None },
            purge,
            dry_run,
        })?;
        return out.flush();
    }
    let mut table = Table::new(&[Column::Left("LIMIT"), Column::Left("VALUE")]);
    for (name, value) in [
        ("finished-keep", limits.finished_count_max.to_string()),
        ("finished-age", format_ms(limits.finished_age_ms_max)),
        ("finished-bytes", format_exact_size(limits.finished_bytes_max)),
        ("dead-age", format_ms(limits.dead_age_ms_max)),
        ("dead-bytes", format_exact_size(limits.dead_bytes_max)),
        ("resident-max", format_exact_size(limits.resident_bytes_max)),
        ("lease", lease.to_string()),
    ] {
        table.row(vec![name.into(), value]);
    }
    table.write(out, true)?;
    if let Some(purge) = purge.filter(|_| dry_run) {
        out.line(&purge.dry_run_line())?;
    }
    out.flush()
}

/// Writes a size exactly, in the largest unit that divides it.
fn format_exact_size(bytes: u64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    let unit = units.into_iter().find(|(shift, _)| bytes > 0 && bytes.trailing_zeros() >= *shift);
    unit.map_or_else(|| bytes.to_string(), |(shift, name)| format!("{}{name}", bytes >> shift))
}

/// Returns a warning if the memory limit would purge jobs before they reach `--finished-bytes` or
/// `--dead-bytes`.
pub(crate) fn memory_limit_warning(limits: &Limits) -> Option<String> {
    let share = limits.finished_memory_bytes_max();
    let flags =
        [("--finished-bytes", limits.finished_bytes_max), ("--dead-bytes", limits.dead_bytes_max)];
    let above: Vec<&str> =
        flags.into_iter().filter(|(_, bytes)| *bytes > share).map(|it| it.0).collect();
    (!above.is_empty()).then(|| {
        format!(
            "{} can be reached only by payloads on disk. In memory, finished jobs and failed jobs \
             are each limited to a quarter of --resident-max ({})",
            above.join(" and "),
            format_exact_size(share)
        )
    })
}

/// Warns wherever a cluster limit overrides a queue's retention rule.
pub(in crate::cli) fn warn_if_retention_overridden(rule: &Retain, session: &Session) {
    // The rule is already set, and a token may not be allowed to read the limits.
    let Ok(limits) = session.fetch_limits() else { return };
    let count: fn(u64) -> String = |count| count.to_string();
    for (asked, limit, flag, write) in [
        (rule.count, limits.finished_count_max, "--finished-keep", count),
        (rule.age_ms, limits.finished_age_ms_max, "--finished-age", format_ms),
        (rule.dead_age_ms, limits.dead_age_ms_max, "--dead-age", format_ms),
    ] {
        if let Some(asked) = asked.filter(|asked| *asked > limit) {
            let (asked, limit, program) = (write(asked), write(limit), session.program());
            narrate(&format!(
                "raftq: the cluster's limit {flag} {limit} overrides this rule. To keep more: {program} \
                 cluster limits {flag} {asked}"
            ));
        }
    }
}
