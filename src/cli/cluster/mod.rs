//! The `cluster` subcommand: founding, status, readiness, level and leadership transfer.

mod certificate_expiry;
mod init;
mod interrupted_jobs;
pub mod limits;
pub mod members;
mod shared_accounts;

use std::time::Duration;

use clap::{Args, Command, Subcommand};
use serde::Serialize;

#[cfg(feature = "tls")]
use crate::cli::cert::{self, InviteArgs};
use crate::cli::cluster::certificate_expiry::{CertificateShape, Certificates};
use crate::cli::cluster::init::InitArgs;
use crate::cli::cluster::limits::LimitsArgs;
use crate::cli::cluster::members::{MayStopArgs, RemoveArgs};
use crate::cli::support::credentials;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::session::Session;
use crate::client::http::one_request;
use crate::client::poll_interval::PollInterval;
use crate::format::catch_up::{Behind, LAG_MIN, LAG_PAUSE, behind};
use crate::format::display::plain;
use crate::format::json::ClusterShape;
use crate::format::number::Number;
use crate::format::values;
use crate::phrases::NOT_READY;
use crate::transport::dns::Names;
use crate::transport::tls::Connector;
use crate::types::{Level, NodeId, Term};
use crate::wire::health::{Finding, Health, kinds};
use crate::wire::message::{ClusterStatus, NodeStatus};

/// Longest polling interval of `--wait`.
const POLL_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Maximum timeout for one node's readiness check.
const READY_TIMEOUT_MAX: Duration = Duration::from_secs(2);

/// The system's resolver waits 5 s for a silent name server before it asks the next one.
const LOOKUP_TIMEOUT_MAX: Duration = Duration::from_secs(8);

/// Minimum timeout for a readiness check, even if the deadline has passed.
const READY_TIMEOUT_MIN: Duration = Duration::from_millis(500);

/// A leader abandons a transfer after an election timeout, which a busy node can miss. `transfer`
/// therefore asks again after this long.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

const TRANSFERS_MAX: u32 = 4;

/// The table shows this many hex digits of a digest. `--json` prints the whole digest.
const DIGEST_DIGITS_SHOWN: usize = 12;

/// Options of `cluster`.
#[derive(Clone, Debug, Args)]
pub struct ClusterArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: ClusterVerb,
}

/// The subcommands of `cluster`.
#[derive(Clone, Debug, Subcommand)]
pub enum ClusterVerb {
    /// Found a production cluster, once, before its first node starts.
    ///
    /// This writes a cluster of one into that node's empty data directory, with the node's limits.
    /// The other nodes then join. No node needs --peers, so nodes that lose their data wait instead
    /// of founding another cluster. The command fails if anything responds at a --join address.
    Init(InitArgs),
    /// Show every node as the leader sees it.
    ///
    /// Problems and warnings follow the table, each with its remedy. The exit code is 5 for any
    /// problem other than an unreachable node, such as a full or stalled disk or damaged data. If
    /// there is no leader, this shows one node's own view and exits with code 4.
    ///
    /// Expiring certificates are listed if you have the CA, and do not change the exit code. With
    /// --json, each entry of "certificates" has node, state (valid, expiring or expired), expires,
    /// ca_state and ca_expires.
    ///
    /// With owners on, a note names each worker that runs everybody's commands in one account, or
    /// is too old to say ("notes" in JSON). Notes do not change the exit code either.
    Status(StatusArgs),
    /// Print the leader's id; exit code 4 if there is none.
    Leader,
    /// Check that each node in --addrs is ready, and votes or observes; exit code 5 if not.
    ///
    /// Unlike /readyz, this does not accept a node that has joined but is still a learner.
    Ready(ReadyArgs),
    /// Transfer leadership to another node without downtime.
    Transfer(TransferArgs),
    /// Remove a node permanently, whether or not it is running.
    ///
    /// The request is rejected if the remaining nodes would have no quorum. To add or replace a
    /// node, use raftq node --join.
    Remove(RemoveArgs),
    /// Check whether the cluster stays available if a node stops.
    ///
    /// The exit code is 0 for yes, 5 for no, and 4 if there is no leader. A positive answer does
    /// not prevent another node from stopping at the same time.
    ///
    /// Running jobs that the stop would interrupt are listed on stderr. They do not change the exit
    /// code.
    ///
    /// The answer is yes if a majority of the voters remains that is up to date, has no problem and
    /// is connected. A wrong MTU between followers is not detected.
    MayStop(MayStopArgs),
    /// Show the cluster's level: the set of features that all its nodes support.
    ///
    /// The level rises automatically 10 s after the last node is upgraded, and never falls.
    Level(LevelArgs),
    /// Show or change the cluster's retention and memory limits, and its default lease.
    Limits(LimitsArgs),
    /// Print a ticket that another host uses to get a certificate and join (raftq node --join
    /// TICKET).
    #[cfg(feature = "tls")]
    Invite(InviteArgs),
}

/// Options of `cluster level`.
#[derive(Clone, Debug, Args)]
pub struct LevelArgs {
    /// Stop the level from rising, so that any node can be rolled back to an older version.
    #[arg(long, conflicts_with = "release")]
    pub hold: bool,

    /// Let the level rise again.
    #[arg(long)]
    pub release: bool,
}

/// Options of `cluster status`.
#[derive(Clone, Debug, Args)]
pub struct StatusArgs {
    /// Wait until there is a leader and enough nodes are alive (all nodes, unless --alive is
    /// given).
    ///
    /// If --timeout expires first, the exit code is 5 (or 4 if there is no leader).
    #[arg(long)]
    pub wait: bool,

    /// Exit with code 5 unless at least this many nodes are alive. With --wait, wait until this
    /// many are alive.
    #[arg(long, value_name = "N", allow_negative_numbers = true)]
    pub alive: Option<usize>,
}

/// Options of `cluster ready`.
#[derive(Clone, Debug, Args)]
pub struct ReadyArgs {
    /// Wait until all nodes are ready; exit code 5 if --timeout expires first.
    #[arg(long)]
    pub wait: bool,
}

/// Options of `cluster transfer`.
#[derive(Clone, Debug, Args)]
pub struct TransferArgs {
    /// The new leader [default: the node with the most up-to-date log].
    #[arg(long, value_name = "ID", allow_negative_numbers = true)]
    #[arg(value_parser = values::count)]
    pub to: Option<u64>,
}

impl ClusterArgs {
    /// Returns whether the subcommand is read-only.
    #[must_use]
    pub fn is_shown(&self) -> bool {
        matches!(self.verb, ClusterVerb::Status(_) | ClusterVerb::Ready(_))
    }
}

pub fn run(
    args: &ClusterArgs,
    grammar: fn() -> Command,
    session: &Session,
    out: &mut Out,
) -> Outcome {
    match &args.verb {
        ClusterVerb::Init(args) => init::run(args, grammar, session.json(), out),
        ClusterVerb::Status(args) => run_status(args, session, out),
        ClusterVerb::Leader => print_current_leader(session, out),
        ClusterVerb::Ready(args) => run_ready(args, session, out),
        ClusterVerb::Transfer(args) => run_transfer(args, session, out),
        ClusterVerb::Remove(args) => members::run_remove(args, session, out),
        ClusterVerb::MayStop(args) => members::run_may_stop(args, session, out),
        ClusterVerb::Limits(args) => limits::run(args, session, out),
        ClusterVerb::Level(args) => run_level(args, session, out),
        #[cfg(feature = "tls")]
        ClusterVerb::Invite(args) => cert::invite(args, out),
    }
}

/// Returns why the cluster is unhealthy, if it is. An unreachable node counts only towards
/// `alive_min`.
fn unhealthy_exit_and_reason(health: &Health, alive_min: Option<usize>) -> Option<(Exit, String)> {
    let Health { status, findings } = health;
    if !status.from_leader {
        let who = status.node;
        let text = format!("there is no leader; this is node {who}'s own view");
        return Some((Exit::Unreachable, text));
    }
    if let Some(problem) = findings.iter().find(|it| it.is_problem && it.kind != kinds::UNREACHABLE)
    {
        return Some((Exit::Unhealthy, problem.to_string()));
    }
    let alive = status.nodes.iter().filter(|node| node.is_alive).count();
    let wanted = alive_min.unwrap_or_default();
    (alive < wanted).then(|| {
        let dead: Vec<String> = status
            .nodes
            .iter()
            .filter(|node| !node.is_alive)
            .map(|node| node.id.to_string())
            .collect();
        let dead =
            if dead.is_empty() { String::new() } else { format!("; down: {}", dead.join(", ")) };
        (Exit::Unhealthy, format!("too few nodes are alive: {alive} of {wanted} required{dead}"))
    })
}

fn run_status(args: &StatusArgs, session: &Session, out: &mut Out) -> Outcome {
    let deadline = Deadline::after(session.limit());
    let mut last: Option<Result<Health, Failure>> = None;
    let mut interval = PollInterval::with_max_pause(POLL_PAUSE_MAX);
    loop {
        let seen = session.fetch_health(deadline.left());
        let wanted = |Health { status, .. }: &Health| {
            if args.wait { Some(args.alive.unwrap_or(status.nodes.len())) } else { args.alive }
        };
        let is_well =
            seen.as_ref().is_ok_and(|seen| unhealthy_exit_and_reason(seen, wanted(seen)).is_none());
        let retries = seen.as_ref().is_ok()
            || seen.as_ref().is_err_and(|failure| failure.exit == Exit::Unreachable);
        if is_well || !args.wait || !retries || deadline.has_passed() {
            // Prefer the previous result, because the deadline may have cut the last poll short.
            let seen = last.filter(|_| seen.is_err()).unwrap_or(seen);
            let seen = seen.map_err(|failure| with_certificate_hints(failure, session))?;
            let (seen, behind) = poll_for_lagging_nodes(seen, deadline, session);
            let shown = print_status(&seen, &behind, session, out);
            return match unhealthy_exit_and_reason(&seen, wanted(&seen)) {
                None => shown.map(|()| Exit::Ok),
                // An unhealthy cluster takes precedence over an output error.
                Some((exit, why)) => Err(Failure::new(exit, why)),
            };
        }
        if seen.is_ok() || !last.as_ref().is_some_and(Result::is_ok) {
            last = Some(seen);
        }
        std::thread::sleep(deadline.left_at_most(interval.next_pause()));
    }
}

/// Adds hints about expired certificates, which may explain why no node responded.
fn with_certificate_hints(mut failure: Failure, session: &Session) -> Failure {
    failure.hints.extend(certificate_expiry::expiry_warnings_by_address(&session.target().addrs));
    failure
}

#[derive(Serialize)]
struct StatusShape {
    #[serde(flatten)]
    cluster: ClusterShape,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    certificates: Vec<CertificateShape>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<shared_accounts::Note>,
}

/// Polls again after half a second if a node may lack committed entries. If the entries are still
/// missing, the node is catching up.
fn poll_for_lagging_nodes(
    health: Health,
    deadline: Deadline,
    session: &Session,
) -> (Health, Vec<Behind>) {
    let first = &health.status;
    let lags = |node: &NodeStatus| {
        node.is_alive && first.commit_index.0.saturating_sub(node.applied_index.0) >= LAG_MIN
    };
    if !first.from_leader || !first.nodes.iter().any(lags) {
        return (health, Vec::new());
    }
    std::thread::sleep(deadline.left_at_most(LAG_PAUSE));
    match session.fetch_health(Some(deadline.left_at_most(READY_TIMEOUT_MAX))) {
        Ok(second) => {
            let behind = behind(first, &second.status, LAG_PAUSE);
            (second, behind)
        }
        Err(_) => (health, Vec::new()),
    }
}

fn print_status(
    Health { status, findings }: &Health,
    behind: &[Behind],
    session: &Session,
    out: &mut Out,
) -> Result<(), Failure> {
    let certificates = Certificates::fetch_from_members(status);
    let notes = shared_accounts::fetch_notes(status, findings, session);
    if session.json() {
        let cluster = ClusterShape::new(status, behind).with_findings(findings);
        out.json(&StatusShape { cluster, certificates: certificates.to_json_shapes(), notes })?;
        return out.flush();
    }
    let leader = match status.leader {
        Some(leader) if status.from_leader => format!("node {leader}"),
        Some(_) | None => "none".into(),
    };
    out.line(&format!(
        "cluster {}  leader {leader}  term {}  commit index {}",
        status.cluster_id, status.term, status.commit_index
    ))?;
    let mut table = Table::new(&[
        Column::Right("ID"),
        Column::Left("ADDRESS"),
        Column::Left("ROLE"),
        Column::Left("ALIVE"),
        Column::Right("MATCH"),
        Column::Right("APPLIED"),
        Column::Left("DIGEST"),
    ]);
    for node in &status.nodes {
        let digest: String = node.digest.chars().take(DIGEST_DIGITS_SHOWN).collect();
        let digest =
            if digest.is_empty() { digest } else { format!("{digest} at {}", node.digest_index) };
        table.row(vec![
            node.id.to_string(),
            node.addr.clone(),
            node.role.clone(),
            if node.is_alive { "yes".into() } else { "no".into() },
            node.match_index.to_string(),
            node.applied_index.to_string(),
            digest,
        ]);
    }
    table.write(out, true)?;
    if !status.committed_voters.is_empty() {
        let before = NodeId::list(status.committed_voters.iter().copied());
        out.line(&format!(
            "this membership is not committed yet; the previous voters were \
            {before}"
        ))?;
    }
    // Show the level only if it is below the maximum.
    if status.from_leader && status.level < status.level_max {
        out.line(&describe_level(status, findings))?;
    }
    behind.iter().try_for_each(|behind| out.line(&behind.in_words(status.commit_index)))?;
    for finding in findings {
        out.line(&format!("{}: {}", finding.severity(), plain(&finding.to_string())))?;
    }
    certificates.warnings().iter().try_for_each(|warning| out.line(warning))?;
    notes.iter().try_for_each(|note| out.line(&format!("note: {}", plain(&note.text))))?;
    out.flush()
}

fn print_current_leader(session: &Session, out: &mut Out) -> Outcome {
    let status = session.status()?;
    let (Some(leader), true) = (status.leader, status.from_leader) else {
        return Err(Failure::new(Exit::Unreachable, "there is no leader"));
    };
    if session.json() {
        out.json(&LeaderShape { leader: Number(leader.0), term: Number(status.term.0) })?;
    } else {
        out.line(&leader.to_string())?;
    }
    out.flush().map(|()| Exit::Ok)
}

#[derive(Serialize)]
struct LeaderShape {
    leader: Number,
    term: Number,
}

#[derive(Serialize)]
struct TransferShape {
    to: Number,
}

fn run_transfer(args: &TransferArgs, session: &Session, out: &mut Out) -> Outcome {
    let term = session.status()?.term;
    let to = session.transfer(args.to.map(NodeId)).map_err(|failure| match args.to {
        Some(to) if failure.exit == Exit::Failure => failure.hint(format!(
            "Check that node {to} is alive and not already the leader: {} cluster status",
            session.program()
        )),
        Some(_) | None => failure,
    })?;
    await_leader_retrying_transfer(to, term, session)?;
    if session.json() {
        out.json(&TransferShape { to: Number(to.0) })?;
    } else {
        narrate(&format!("raftq: node {to} has become the leader"));
        out.line(&to.to_string())?;
    }
    out.flush().map(|()| Exit::Ok)
}

/// Waits for the first leader after `term`, and fails unless it is the expected one.
fn await_leader_retrying_transfer(
    expected: NodeId,
    term: Term,
    session: &Session,
) -> Result<(), Failure> {
    let mut interval = PollInterval::with_max_pause(POLL_PAUSE_MAX);
    let (mut tries, mut deadline) = (1, Deadline::after(Some(TRANSFER_TIMEOUT)));
    loop {
        let status = session.status()?;
        let leader = status.leader.filter(|_| status.from_leader);
        if leader == Some(expected) {
            return Ok(());
        }
        if leader.is_some() && status.term > term || deadline.has_passed() && tries == TRANSFERS_MAX
        {
            let text = format!("node {expected} has not become the leader");
            let hint = format!("It may be behind or cut off: {} cluster status", session.program());
            return Err(Failure::new(Exit::Failure, text).hint(hint));
        }
        if deadline.has_passed() {
            // The next status shows the outcome, also if the last try is still in progress.
            let _is_rejected = session.transfer(Some(expected)).is_err();
            (tries, deadline) = (tries + 1, Deadline::after(Some(TRANSFER_TIMEOUT)));
        }
        std::thread::sleep(deadline.left_at_most(interval.next_pause()));
    }
}

#[derive(Serialize)]
struct LevelShape {
    level: u32,
    level_max: u32,
    held: bool,
    waits_for: Vec<Number>,
}

fn run_level(args: &LevelArgs, session: &Session, out: &mut Out) -> Outcome {
    if args.hold || args.release {
        session.hold_level(args.hold)?;
    }
    let Health { mut status, mut findings } = session.fetch_health(None)?;
    findings.retain(|it| it.kind == kinds::MEMBER_UNTRUSTED);
    if !status.from_leader {
        return Err(Failure::new(Exit::Unreachable, "there is no leader to report the level"));
    }
    // A leader with a lower maximum level is running an older version. That leader blocks the next
    // level, but cannot report this itself.
    if status.level_max < Level::NEWEST {
        status.level_waits_for = status.leader.into_iter().collect();
        status.level_max = status.level.next();
    }
    if args.hold && status.level > Level::FIRST {
        narrate(&format!(
            "raftq: the level is already {}. The hold stops it from rising further, so you can roll \
             back only to a version that supports this level",
            status.level
        ));
    }
    if session.json() {
        out.json(&LevelShape {
            level: status.level.0,
            level_max: status.level_max.0,
            held: status.level_is_held,
            waits_for: status.level_waits_for.iter().map(|id| Number(id.0)).collect(),
        })?;
    } else {
        out.line(&describe_level(&status, &findings))?;
    }
    findings.iter().for_each(|it| narrate(&format!("raftq: {it}")));
    out.flush().map(|()| Exit::Ok)
}

/// Describes the current level and any obstacle to an upgrade: `level 13 of 14, waits for node 3`.
fn describe_level(status: &ClusterStatus, findings: &[Finding]) -> String {
    let ClusterStatus { level, level_max, level_is_held, level_waits_for, nodes, .. } = status;
    let held = if *level_is_held { ", held (raftq cluster level --release)" } else { "" };
    if level >= level_max {
        return format!("level {level}{held}");
    }
    let is_alive = |id: &NodeId| nodes.iter().any(|node| node.id == *id && node.is_alive);
    let why = |id: &NodeId| match is_alive(id) {
        true if findings
            .iter()
            .any(|it| it.kind == kinds::MEMBER_UNTRUSTED && it.node == Some(*id)) =>
        {
            "does not trust every member"
        }
        true => "an older raftq",
        false => "not heard",
    };
    let missing: Vec<String> =
        level_waits_for.iter().map(|id| format!("node {id} ({})", why(id))).collect();
    let waits = match missing.as_slice() {
        _ if *level_is_held => held.into(),
        [] => ", rises in a moment".into(),
        missing => format!(", waits for {}", missing.join(" and ")),
    };
    format!("level {level} of {level_max}{waits}")
}

#[derive(Serialize)]
struct ReadyShape<'a> {
    addr: &'a str,
    is_ready: bool,
    why: Option<&'a str>,
}

fn run_ready(args: &ReadyArgs, session: &Session, out: &mut Out) -> Outcome {
    let deadline = Deadline::after(session.limit());
    let addrs = &session.target().addrs;
    let tls = credentials::encryption()?;
    let mut interval = PollInterval::with_max_pause(POLL_PAUSE_MAX);
    let names = Names::default();
    one_request::resolve_host_names(&names, addrs, deadline.left_at_most(LOOKUP_TIMEOUT_MAX));
    loop {
        let answers: Vec<Result<(), String>> = addrs
            .iter()
            .map(|addr| {
                check_ready(&names, addr, tls.as_ref(), deadline.left_at_most(READY_TIMEOUT_MAX))
            })
            .collect();
        let missing = answers.iter().filter(|answer| answer.is_err()).count();
        if missing > 0 && args.wait {
            std::thread::sleep(deadline.left_at_most(interval.next_pause()));
            if !deadline.has_passed() {
                continue;
            }
        }
        let shown = print_readiness(addrs, &answers, session, out);
        if missing > 0 {
            let text = format!("{missing} of {} nodes are not ready", addrs.len());
            return Err(Failure::new(Exit::Unhealthy, text));
        }
        return shown.map(|()| Exit::Ok);
    }
}

fn print_readiness(
    addrs: &[String],
    answers: &[Result<(), String>],
    session: &Session,
    out: &mut Out,
) -> Result<(), Failure> {
    for (addr, answer) in addrs.iter().zip(answers) {
        let why = answer.as_ref().err().map(String::as_str);
        if session.json() {
            out.json(&ReadyShape { addr, is_ready: why.is_none(), why })?;
        } else {
            let shown = why.map_or("ready".into(), |why| format!("not ready: {}", plain(why)));
            out.line(&format!("{addr}  {shown}"))?;
        }
    }
    out.flush()
}

/// Checks one node as a load balancer would, but also requires its promotion.
fn check_ready(
    names: &Names,
    addr: &str,
    tls: Option<&Connector>,
    time: Duration,
) -> Result<(), String> {
    let time = time.max(READY_TIMEOUT_MIN);
    let (status, body) =
        one_request::request_with_dns_cache(names, addr, "/readyz?promoted", None, tls, time)?;
    parse_readiness(status, &body)
}

/// Status 200 means ready. Otherwise the body gives the reason.
fn parse_readiness(status: u16, body: &str) -> Result<(), String> {
    match body.lines().next().filter(|first| !first.is_empty()) {
        _ if status == 200 => Ok(()),
        Some(first) => Err(NOT_READY.text_after(first).unwrap_or(first).to_owned()),
        None => Err(format!("it responded with status {status}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{ClusterId, Index, Term};

    fn fault(status: &ClusterStatus, alive_min: Option<usize>) -> Option<(Exit, String)> {
        unhealthy_exit_and_reason(&Health::from_status(status.clone()), alive_min)
    }

    fn node(id: u64, is_alive: bool, digest_index: u64, digest: &str) -> NodeStatus {
        NodeStatus {
            id: NodeId(id),
            addr: format!("127.0.0.1:{}", 7100 + id),
            role: "follower".into(),
            is_alive,
            match_index: Index(9),
            applied_index: Index(9),
            digest_index: Index(digest_index),
            digest: digest.into(),
        }
    }

    fn cluster(nodes: Vec<NodeStatus>) -> ClusterStatus {
        ClusterStatus {
            cluster_id: ClusterId([1; 16]),
            node: NodeId(1),
            from_leader: true,
            term: Term(2),
            leader: Some(NodeId(1)),
            commit_index: Index(9),
            nodes,
            ..ClusterStatus::default()
        }
    }

    #[test]
    fn digest_mismatch_names_the_nodes() {
        let alike = cluster(vec![node(1, true, 64, "aa"), node(2, true, 64, "aa")]);
        assert_eq!(fault(&alike, None), None);
        let apart = cluster(vec![node(1, true, 64, "aa"), node(2, true, 128, "bb")]);
        assert_eq!(fault(&apart, None), None, "digests at different indexes say nothing");
        let differing = cluster(vec![node(1, true, 64, "aa"), node(2, true, 64, "bb")]);
        let (exit, text) = fault(&differing, None).unwrap();
        assert_eq!(exit, Exit::Unhealthy);
        assert!(text.contains("node 1 and node 2 differ at index 64"), "{text}");
    }

    #[test]
    fn cluster_is_unhealthy_if_fewer_nodes_are_alive_than_required() {
        let one_dead = cluster(vec![node(1, true, 0, ""), node(2, false, 0, "")]);
        assert_eq!(fault(&one_dead, None), None);
        let (exit, text) = fault(&one_dead, Some(2)).unwrap();
        assert_eq!(
            (exit, text.as_str()),
            (Exit::Unhealthy, "too few nodes are alive: 1 of 2 required; down: 2")
        );
    }

    #[test]
    fn status_without_a_leader_exits_as_unreachable() {
        let mut own = cluster(vec![node(1, true, 0, "")]);
        own.from_leader = false;
        assert_eq!(fault(&own, None).unwrap().0, Exit::Unreachable);
    }

    #[test]
    fn only_http_200_means_ready() {
        assert_eq!(parse_readiness(200, "ready\n"), Ok(()));
        assert_eq!(
            parse_readiness(503, "no leader for 812 ms\n"),
            Err("no leader for 812 ms".into())
        );
        assert!(parse_readiness(404, "").unwrap_err().contains("404"));
    }
}
