//! Starts a cluster on the logs of an earlier release, and kills leaders while its level rises.
//!
//! The logs have unequal ends, and no node knows that the last jobs are committed. Every job that a
//! majority has stored must survive, and the rise must change none of the cluster's defaults.

use crate::jobs::command::{Command, Limits, Stamped};
use crate::jobs::job::NewJob;
use crate::queue::codec;
use crate::queue::machine::Machine;
use crate::raft::configuration;
use crate::raft::effects::Persist;
use crate::raft::message::{Configuration, Entry, EntryKind, HardState, Voter};
use crate::raft::quorum::majority;
use crate::replica::membership::level;
use crate::sim::actors::Actors;
use crate::sim::actors::guard::Script;
use crate::sim::event::{Caller, EventKind, Requester};
use crate::sim::scenarios::{DEADLINE_MS, Scenario, queue_name};
use crate::sim::violation::Violation;
use crate::types::{ClusterId, Index, JobId, Level, Millis, NodeId, Term};
use crate::wire::message::{Code, Reply, Request};

const TERM: Term = Term(1);

/// The last job is only in a minority of the logs.
const JOBS: usize = 3;

const KILLS_MAX: u32 = 3;

pub(super) fn run(scenario: &mut Scenario) -> Result<(), Violation> {
    let nodes = scenario.world.plan.nodes;
    scenario.world.actors = Actors::with_workers(&[], &mut scenario.rng, nodes);
    let mut log = founding_entries(scenario);
    let mut founded = Machine::new();
    log.iter().for_each(|entry| drop(level::pass(&mut founded, entry)));
    let ids: Vec<JobId> = (0..JOBS).map(|_| scenario.new_id()).collect();
    for id in &ids {
        let submit = Command::SubmitJob(vec![new_job(*id)]);
        log.push(command_entry(log.len(), submit, scenario.world.now));
    }
    let holders = majority(scenario.world.nodes.len());
    for (id, place) in (1..=nodes).map(NodeId).zip(0..) {
        let missing = match place {
            0 => 0,
            _ if place < holders => 1,
            _ => scenario.rng.usize(1..=JOBS),
        };
        let entries = log.iter().take(log.len() - missing).cloned().collect();
        let hard_state = Some(HardState { term: TERM, vote: None });
        scenario.world.write_log(id, Persist { hard_state, entries, ..Persist::default() })?;
    }
    rise_under_kills(scenario)?;
    let machine = scenario.world.leader_machine().ok_or("there is no leader; expected one")?;
    if let Some(id) = ids.iter().take(JOBS - 1).find(|id| machine.job(**id).is_none()) {
        return Err(format!("job {id} is missing; expected every job that a majority stored"));
    }
    let defaults = |it: &Machine| (it.keys().are_required(), it.starts_clean(), it.default_lease());
    match (defaults(&founded), defaults(machine)) {
        (before, after) if before == after => Ok(()),
        (before, after) => Err(format!(
            "the rise changed tokens, environment and lease from {before:?} to {after:?}; expected \
             them to stay"
        )),
    }
}

/// Returns the first entries of a cluster below the floor. Its level is on hold.
fn founding_entries(scenario: &mut Scenario) -> Vec<Entry> {
    let level = Level(if scenario.rng.bool() { 1 } else { scenario.rng.u32(2..Level::FLOOR.0) });
    let peers = scenario.world.initial_peers().into_iter();
    let voters = peers.map(|(id, addr)| Voter { id, addr, dir: None }).collect();
    let cluster = ClusterId(scenario.rng.u128(1..).to_be_bytes());
    let first = Configuration { cluster, voters, level, is_held: true, ..Configuration::default() };
    let data = configuration::encode(&first);
    vec![
        command_entry(0, Command::SetLimits(Limits::default()), scenario.world.now),
        Entry { index: Index(2), term: TERM, kind: EntryKind::Configuration, data },
    ]
}

fn command_entry(entries_before: usize, command: Command, now: u64) -> Entry {
    let data = codec::encode(&Stamped { now: Millis(now), command });
    Entry { index: Index(entries_before as u64).next(), term: TERM, kind: EntryKind::Command, data }
}

fn new_job(id: JobId) -> NewJob {
    let body = Script { runs_ms: 1, kills_guard: false }.to_body();
    NewJob { id, queue: queue_name("old"), body, options: None }
}

/// Runs until a leader has applied the floor. Each leader gets a submit at each level that it
/// reaches, and some are then killed.
fn rise_under_kills(scenario: &mut Scenario) -> Result<(), Violation> {
    let deadline = scenario.world.now + DEADLINE_MS;
    let (mut kills, mut seen) = (0, None);
    while scenario.world.leader_machine().is_none_or(|it| it.level() < Level::FLOOR) {
        if scenario.world.now >= deadline {
            return Err("the scenario timed out; expected the level to reach the floor".into());
        }
        scenario.world.run_for(1)?;
        let old = scenario.world.leader_machine().filter(|it| it.level() < Level::FLOOR);
        if let Some(machine) = old.filter(|it| it.counts().pending > JOBS as u64) {
            let level = machine.level();
            return Err(format!(
                "a job was accepted at level {level}; expected none below the floor"
            ));
        }
        let Some(to) = scenario.world.leader() else { continue };
        let now = Some((to, scenario.world.leader_machine().map(Machine::level)));
        if std::mem::replace(&mut seen, now) == now {
            continue;
        }
        let request = Box::new(Request::SubmitJob(new_job(scenario.new_id())));
        let requester = Requester { caller: Caller::Submitter, corr: scenario.world.now };
        scenario.world.schedule_after(0, EventKind::Request { to, request, requester });
        if kills < KILLS_MAX && scenario.rng.u32(0..6) == 0 {
            kills += 1;
            scenario.world.stop_and_schedule_restart(to, "it is raising the level");
        }
    }
    let is_final = |reply: &Reply| matches!(reply, Reply::Refused(no) if !no.is_retryable() && no.code != Code::DeadlineExceeded);
    match scenario.world.submitter_replies.iter().find(|(_, reply)| is_final(reply)) {
        Some((_, reply)) => Err(format!("a submit got {reply:?}; expected a reason to retry")),
        None => Ok(()),
    }
}
