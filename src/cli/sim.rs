//! The `sim` subcommand: runs and checks simulated clusters, each reproducible from its seed.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use clap::{Args, ValueEnum};
use serde_json::{Value, json};

use crate::bench::workloads::Workload;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::Out;
use crate::clock;
use crate::sim::checks::leases::LeaseCounts;
use crate::sim::faults::Groups;
use crate::sim::runner::{self, Setup};
use crate::sim::trials;
use crate::sim::world::{NODES_MAX, Report};

const EXAMPLES: &str = "\
Examples:
  raftq sim                                     one hour, five nodes, all kinds of faults
  raftq sim --seed 7 --nodes 3 --minutes 600 --faults net,time
  raftq sim --seeds 1000 --state hours.json     resume with the next seed

Runs the production consensus, queue, scheduler, log, snapshot and client code in one thread, on \
a virtual network, disk and clock. The same seed always produces the same history. The last line \
of stdout is the hash of that history. If a check fails, the simulator prints a command that \
replays the failure, lists the few faults that are needed to cause it, and exits with code 1.";

/// Interval between progress reports.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);

/// A kind of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Kind {
    /// All of them.
    All,
    /// Messages are delayed, lost or duplicated; nodes are partitioned.
    Net,
    /// Nodes crash; disks are slow, hang, fail, fill up, and are damaged.
    Disk,
    /// Clocks jump; nodes stall.
    Time,
    /// None of them.
    None,
}

/// Options of `sim`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct SimArgs {
    /// The random seed.
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,

    /// Number of nodes, 1 to 7.
    #[arg(long, value_name = "N", default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=NODES_MAX))]
    pub nodes: u64,

    /// Simulated minutes per seed.
    #[arg(long, value_name = "N", default_value_t = 60, value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub minutes: u64,

    /// The kinds of faults to inject.
    #[arg(long, value_name = "KIND,...", value_enum, default_value = "all", value_delimiter = ',')]
    pub faults: Vec<Kind>,

    /// Number of consecutive seeds to run.
    #[arg(long, value_name = "COUNT", default_value_t = 1)]
    pub seeds: u64,

    /// Accumulate totals in this file, and resume after its last seed.
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,

    /// Run only this world; each seed consists of many independent worlds.
    #[arg(long, value_name = "N")]
    pub world: Option<u64>,

    /// Inject only these faults of the world.
    #[arg(long, value_name = "N,...", value_delimiter = ',', requires = "world")]
    pub only: Option<Vec<u32>>,

    /// Report a failure without searching for the faults that cause it.
    #[arg(long)]
    pub no_shrink: bool,

    /// Enable a seeded bug.
    #[cfg(debug_assertions)]
    #[arg(long, value_name = "NAME", hide = true)]
    pub bug: Option<String>,

    /// Run a fixed workload of raftq's own tests.
    #[arg(long, value_name = "NAME", hide = true)]
    trial: Option<String>,

    /// Run a workload of scripts/bench/instructions.sh, and print its size.
    #[arg(long, value_name = "NAME", hide = true)]
    workload: Option<Workload>,
}

impl SimArgs {
    fn fault_groups(&self) -> Groups {
        let has = |kind| self.faults.contains(&Kind::All) || self.faults.contains(&kind);
        Groups { net: has(Kind::Net), disk: has(Kind::Disk), time: has(Kind::Time) }
    }

    fn setup_for_seed(&self, seed: u64) -> Setup {
        Setup {
            seed,
            nodes: self.nodes,
            minutes: self.minutes,
            groups: self.fault_groups(),
            world: self.world,
            only: self.only.clone(),
        }
    }

    /// Returns the command line that replays a seed.
    fn replay_command(&self, seed: u64) -> String {
        let names: Vec<String> = self
            .faults
            .iter()
            .filter_map(|kind| kind.to_possible_value())
            .map(|value| value.get_name().to_string())
            .collect();
        let mut line = format!(
            "raftq sim --seed {seed} --nodes {} --minutes {} --faults {}",
            self.nodes,
            self.minutes,
            names.join(",")
        );
        if let Some(world) = self.world {
            line += &format!(" --world {world}");
        }
        if let Some(only) = &self.only {
            line += &format!(" --only {}", format_list(only.iter()));
        }
        #[cfg(debug_assertions)]
        if let Some(bug) = &self.bug {
            line += &format!(" --bug {bug}");
        }
        line
    }
}

fn format_list<T: ToString>(numbers: impl Iterator<Item = T>) -> String {
    numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(",")
}

/// The command that replays the current run. It is printed if a panic aborts the program.
static REPLAY_COMMAND: Mutex<String> = Mutex::new(String::new());

/// Reports a panic as a failed check, in builds where panics abort.
fn install_panic_hook() {
    std::panic::set_hook(Box::new(|info| {
        if cfg!(panic = "abort") {
            let again = REPLAY_COMMAND.lock().unwrap_or_else(PoisonError::into_inner);
            narrate(&format!("BROKEN: a node panicked: {info}\nagain: {again}"));
            std::process::exit(i32::from(Exit::Failure.code()));
        }
    }));
}

pub(super) fn execute(args: &SimArgs, json: bool, out: &mut Out) -> Outcome {
    if let Some(workload) = &args.workload {
        out.line(&workload.run().to_string())?;
        out.flush()?;
        return Ok(Exit::Ok);
    }
    let Some(name) = &args.trial else { return run(args, json, out) };
    trials::run(name, args.seed, args.minutes)
        .ok_or_else(|| Failure::usage(format!("unknown trial {name}")))?
        .map_err(Failure::other)?;
    Ok(Exit::Ok)
}

pub fn run(args: &SimArgs, json: bool, out: &mut Out) -> Outcome {
    #[cfg(debug_assertions)]
    if let Some(name) = &args.bug {
        use crate::seeded_bugs::{Bug, plant};
        let bug = Bug::ALL.into_iter().find(|bug| bug.name() == name);
        let bug = bug.ok_or_else(|| Failure::usage(format!("unknown bug {name}")))?;
        plant(Some(bug));
    }
    install_panic_hook();
    let mut sums = match &args.state {
        Some(path) => load_totals(path)?,
        None => BTreeMap::new(),
    };
    let first = sums.get("next_seed").copied().unwrap_or(args.seed);
    for seed in first..first.saturating_add(args.seeds) {
        let setup = args.setup_for_seed(seed);
        let mut progress = Progress::new(seed, args.minutes);
        let again = args.replay_command(seed);
        let result = setup.run_with_lease_counts(&mut |world, sum| {
            REPLAY_COMMAND.lock().unwrap_or_else(PoisonError::into_inner).clone_from(&again);
            progress.print_periodically(world, sum);
        });
        match result {
            Ok((report, leases)) => {
                progress.print_summary(&report, leases);
                print_report(seed, &report, leases, json, out)?;
                if let Some(path) = &args.state {
                    add_report_to_totals(&mut sums, seed, &report, leases);
                    save_totals(path, &sums)?;
                }
            }
            Err(failure) => return report_failed_simulation(args, &setup, &failure, json, out),
        }
    }
    Ok(Exit::Ok)
}

fn named_counters(report: &Report, leases: LeaseCounts) -> [(&'static str, u64); 34] {
    [
        ("simulated_ms", report.simulated_ms),
        ("events", report.events),
        ("faults", report.faults),
        ("starts", report.starts),
        ("snapshots_installed", report.installs),
        ("disks_damaged", report.damaged),
        ("nodes_healed", report.healed),
        ("restores", report.restores),
        ("disks_changed", report.new_disks),
        ("voters_changed", report.reconfigured),
        ("replaced", report.replaced),
        ("told_to_leave", report.retired),
        ("entries_committed", report.committed),
        ("submits_acknowledged", report.acknowledged),
        ("reads_answered", report.reads),
        ("histories_linearizable", report.histories),
        ("operations_checked", report.operations),
        ("cron_slots_fired", report.slots),
        ("changes_watched", report.watched),
        ("attempts_reported", report.reports),
        ("commands_reported", report.commands),
        ("past_reads_repeated", report.reread),
        ("leases_grown", leases.grown),
        ("attempts_detached", leases.detached),
        ("attempts_adopted", leases.adopted),
        ("leases_expired", leases.expired),
        ("leases_forgotten", leases.forgotten),
        ("at_most_once_starts", leases.started_at_most_once),
        ("sized_starts", leases.sized_starts),
        ("starts_ahead", leases.starts_ahead),
        ("checkpoints_saved", leases.checkpoints_saved),
        ("attempts_resumed", leases.resumed),
        ("bulk_comparisons", leases.bulk_comparisons),
        ("releases_checked", leases.releases_checked),
    ]
}

fn print_report(
    seed: u64,
    report: &Report,
    leases: LeaseCounts,
    json: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let hash = format!("{:016x}", report.trace);
    if !json {
        return out.line(&format!("seed={seed} hash={hash}"));
    }
    let mut object = serde_json::Map::new();
    object.insert("seed".into(), json!(seed));
    object.insert("hash".into(), json!(hash));
    for (name, value) in named_counters(report, leases) {
        object.insert(name.into(), json!(value));
    }
    out.line(&Value::Object(object).to_string())
}

/// Reports a failed check and the faults that cause it.
fn report_failed_simulation(
    args: &SimArgs,
    setup: &Setup,
    failure: &runner::Failure,
    json: bool,
    out: &mut Out,
) -> Outcome {
    let runner::Failure { world, broken } = failure;
    let again = args.replay_command(setup.seed);
    narrate(&format!("BROKEN in world {world} of seed {}: {broken}\nagain: {again}", setup.seed));
    let mut object = json!({
        "seed": setup.seed, "world": world, "broken": broken.what, "at_ms": broken.at_ms, "again": again,
    });
    if args.no_shrink {
        return print_violation_line(setup.seed, *world, broken.at_ms, &object, json, out);
    }
    narrate("Searching for the faults that cause it ...");
    match &setup.shrink(failure) {
        None => {
            narrate("The failure did not reproduce on its own, which is a bug in the simulator.")
        }
        Some((faults, last)) => {
            let only = format_list(faults.iter().map(|fault| fault.id));
            let only = if only.is_empty() { "0".to_string() } else { only };
            let shrunk = SimArgs { world: Some(*world), only: None, ..args.clone() };
            let line = format!("{} --only {only}", shrunk.replay_command(setup.seed));
            narrate(&format!("It takes {} faults:", faults.len()));
            faults.iter().for_each(|fault| narrate(&fault.to_string()));
            narrate(&format!("and then: {last}\nagain: {line}"));
            if let Some(object) = object.as_object_mut() {
                let words: Vec<String> = faults.iter().map(ToString::to_string).collect();
                object.insert("faults".into(), json!(words));
                object.insert("again_shrunk".into(), json!(line));
            }
        }
    }
    print_violation_line(setup.seed, *world, broken.at_ms, &object, json, out)
}

fn print_violation_line(
    seed: u64,
    world: u64,
    at_ms: u64,
    object: &Value,
    json: bool,
    out: &mut Out,
) -> Outcome {
    let line = format!("seed={seed} broken world={world} at_ms={at_ms}");
    out.line(&if json { object.to_string() } else { line })?;
    Ok(Exit::Failure)
}

/// Progress reports on stderr.
struct Progress {
    seed: u64,
    minutes: u64,
    started_at: Duration,
    printed_at: Duration,
}

impl Progress {
    fn new(seed: u64, minutes: u64) -> Self {
        Self { seed, minutes, started_at: clock::thread_cpu(), printed_at: clock::monotonic() }
    }

    fn print_periodically(&mut self, world: u64, sum: &Report) {
        let now = clock::monotonic();
        if now.saturating_sub(self.printed_at) >= PROGRESS_INTERVAL {
            self.printed_at = now;
            narrate(&format!("seed {}, world {world}: {}", self.seed, self.format_totals(sum)));
        }
    }

    fn print_summary(&self, sum: &Report, leases: LeaseCounts) {
        let LeaseCounts { grown, detached, adopted, expired, forgotten, .. } = leases;
        narrate(&format!(
            "seed {}: {}; {grown} leases grown, {detached} attempts detached, {adopted} adopted, \
             {expired} expired, {forgotten} forgotten; {} bulk operations compared",
            self.seed,
            self.format_totals(sum),
            leases.bulk_comparisons
        ));
    }

    fn format_totals(&self, sum: &Report) -> String {
        let cpu = clock::thread_cpu().saturating_sub(self.started_at);
        let speed = u128::from(sum.simulated_ms) / cpu.as_millis().max(1);
        format!(
            "{} of {} min, {speed} simulated s per CPU s; {} events, {} faults, {} starts, {} snapshots received, {} \
             nodes healed; {} submits acknowledged, {} histories linearizable, {} slots of \
             crons fired",
            sum.simulated_ms / 60_000,
            self.minutes,
            sum.events,
            sum.faults,
            sum.starts,
            sum.installs,
            sum.healed,
            sum.acknowledged,
            sum.histories,
            sum.slots
        )
    }
}

fn add_report_to_totals(
    sums: &mut BTreeMap<String, u64>,
    seed: u64,
    report: &Report,
    leases: LeaseCounts,
) {
    sums.insert("next_seed".into(), seed + 1);
    *sums.entry("seeds_done".into()).or_default() += 1;
    for (name, value) in named_counters(report, leases) {
        *sums.entry(name.into()).or_default() += value;
    }
}

fn load_totals(path: &Path) -> Result<BTreeMap<String, u64>, Failure> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        Err(error) => return Err(Failure::at_path(path, error)),
    };
    serde_json::from_slice(&bytes).map_err(|error| Failure::at_path(path, error))
}

fn save_totals(path: &Path, sums: &BTreeMap<String, u64>) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(sums).map_err(|error| Failure::at_path(path, error))?;
    let aside = path.with_extension("tmp");
    fs::write(&aside, text + "\n").map_err(|error| Failure::at_path(&aside, error))?;
    fs::rename(&aside, path).map_err(|error| Failure::at_path(path, error))
}
