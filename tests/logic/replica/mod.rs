//! One replica with simulated peers, under badly timed disk writes, applies and requests.

mod ahead;
mod blame;
mod floor;
mod hosts;
mod level;
mod members;
mod missed_slots;
mod placing;
mod reads;
mod refill;
mod timers;
mod worker_heartbeats;

use bytes::Bytes;
use raftq::jobs::change::{Position, What};
use raftq::jobs::command::{Command, Limits, Registration, Release, Stamped, StatusUpdate};
use raftq::jobs::cron::{Missed, MissedChoice, NewCron, Placing};
use raftq::jobs::job::{Body, NewJob, Serves, Status, Verdict};
use raftq::jobs::options::Tags;
use raftq::jobs::output_layout::Layout;
use raftq::queue::codec;
use raftq::queue::index::workers::WorkerState;
use raftq::queue::machine::Machine;
use raftq::raft::config::WINDOW_ENTRIES_MAX;
use raftq::raft::core::{Boot, Config as RaftConfig, Role};
use raftq::raft::message::{
    AppendOutcome, Configuration, Entry, EntryKind, HardState, Message, Voter,
};
use raftq::replica::core::{Config, Replica};
use raftq::replica::input::{Input, Turn};
use raftq::replica::membership::bootstrap::Met;
use raftq::replica::reads::WATCHERS_MAX;
use raftq::replica::view::{Answer, View};
use raftq::types::{
    ClusterId, CronName, DirId, Fence, Incarnation, Index, JobId, Level, Millis, NodeId, QueueName,
    Term, Ticks, WorkerId,
};
use raftq::wire::crons::CronAdded;
use raftq::wire::message::{Code, Reply, Request, Submitted, Watch, Watched};
use raftq::wire::peer::PeerMessage;

const ME: NodeId = NodeId(1);

/// How the followers of the replica behave.
#[derive(Clone, Copy, PartialEq)]
enum Peers {
    /// They persist every entry immediately.
    Prompt,
    /// They store the leader's first entry and receive no later ones.
    UnreachableAfterFirst,
}

/// The replica and its recorded output.
struct World {
    replica: Replica<u64>,
    now: u64,
    peers: Peers,
    /// Peers that do not respond, and the applied index that the others report.
    silent: Vec<NodeId>,
    peers_applied: Index,
    disk_stalls: bool,
    /// The log that was on disk at startup.
    log: Vec<Entry>,
    /// New entries can be read back. Otherwise only the initial log can.
    keeps_log: bool,
    /// Follow-up inputs are delayed until the next turn.
    is_slow: bool,
    waiting: Vec<Input<u64>>,
    unwritten: Option<u64>,
    answers: Vec<(u64, Answer)>,
    /// The number of `AppendEntries` messages that were sent.
    appends: usize,
    view: Option<View>,
}

fn ack(term: Term) -> Reply {
    Reply::HeartbeatAck { term, intake: raftq::jobs::intake::Intake::Open, withdrawn: Vec::new() }
}

fn configuration(count: u64) -> Configuration {
    let voter = |id| Voter { id: NodeId(id), addr: format!("h:{id}"), dir: None };
    Configuration {
        cluster: ClusterId::default(),
        voters: (1..=count).map(voter).collect(),
        ..Configuration::default()
    }
}

/// Startup state with a log of unapplied entries.
fn boot(count: u64, entries: &[Entry]) -> Boot {
    let last = entries.last().map_or((Index(0), Term(0)), |entry| (entry.index, entry.term));
    let tail = entries.len().saturating_sub(WINDOW_ENTRIES_MAX);
    Boot {
        hard_state: HardState { term: last.1, vote: None },
        snapshot: None,
        configuration: configuration(count),
        first_index: Index(1),
        last_index: last.0,
        runs: entries.first().map(|first| (first.index, first.term)).into_iter().collect(),
        tail: entries.iter().skip(tail).cloned().collect(),
        configurations: Vec::new(),
        commit_index: Index(0),
        applied_index: Index(0),
        healing: false,
    }
}

fn config(limits: Limits) -> Config {
    Config {
        raft: RaftConfig::new(ME),
        dir: DirId([1; 16]),
        level_max: Level::FLOOR,
        limits,
        snapshot_bytes_min: 1 << 40,
        history_bytes_max: 1 << 20,
        snapshot_bytes: 0,
        seed: 7,
    }
}

impl World {
    fn new(count: u64) -> Self {
        Self::with_log(count, Vec::new())
    }

    fn with_log(count: u64, log: Vec<Entry>) -> Self {
        Self::with(count, log, Limits::default())
    }

    fn with(count: u64, log: Vec<Entry>, limits: Limits) -> Self {
        let config = config(limits);
        let turn = Turn { now: Ticks(0), wall: Millis(1000) };
        Self {
            replica: Replica::new(config, boot(count, &log), Machine::new(), turn),
            now: 0,
            peers: Peers::Prompt,
            silent: Vec::new(),
            peers_applied: Index(0),
            disk_stalls: false,
            log,
            keeps_log: false,
            is_slow: false,
            waiting: (2..=count).map(|id| peer_connected(NodeId(id))).collect(),
            unwritten: None,
            answers: Vec::new(),
            appends: 0,
            view: None,
        }
    }

    /// Elects the replica and completes a new leader's initial work.
    fn leader(count: u64) -> Self {
        let mut world = Self::new(count);
        world.keeps_log = count == 1;
        world.turns(300);
        assert_eq!(world.replica.raft().role(), Role::Leader);
        world.answers.clear();
        world
    }

    fn turns(&mut self, count: u64) {
        for _ in 0..count {
            self.turn(Vec::new());
        }
    }

    /// Advances 10 ms, then runs a turn and its follow-up turns.
    fn turn(&mut self, mut inputs: Vec<Input<u64>>) {
        self.now += 1;
        inputs.append(&mut self.waiting);
        if !self.disk_stalls {
            inputs.extend(self.unwritten.take().map(|seq| Input::Persisted { seq }));
        }
        loop {
            let turn = Turn { now: Ticks(self.now), wall: Millis(1000 + self.now * 10) };
            let output = self.replica.turn(turn, std::mem::take(&mut inputs));
            self.view = output.view.or(self.view.take());
            self.answers.extend(output.answers);
            if let Some(batch) = output.persist {
                if self.keeps_log {
                    self.log.extend(batch.entries.iter().cloned());
                }
                if self.disk_stalls {
                    assert_eq!(self.unwritten.replace(batch.seq), None, "one batch at a time");
                } else {
                    inputs.push(Input::Persisted { seq: batch.seq });
                }
            }
            for read in output.read_log {
                let wanted = |entry: &&Entry| entry.index >= read.from && entry.index <= read.to;
                let entries = self.log.iter().filter(wanted).cloned().collect();
                inputs.push(Input::LogRead { token: read.token, result: Ok(entries) });
            }
            for (to, message) in output.send.into_iter().filter(|(to, _)| !self.silent.contains(to))
            {
                self.appends +=
                    usize::from(matches!(message.message, Message::AppendEntries { .. }));
                inputs.extend(
                    self.reply(message.message).map(|message| self.peer_message(to, message)),
                );
            }
            if inputs.is_empty() && !output.again {
                break;
            }
            if self.is_slow {
                self.waiting = inputs;
                break;
            }
        }
    }

    fn peer_message(&self, from: NodeId, message: Message) -> Input<u64> {
        let message = PeerMessage {
            group: 0,
            wall_ms: Millis(1000 + self.now * 10),
            applied_index: self.peers_applied,
            digests: Vec::new(),
            message,
        };
        Input::Peer { from, dir: dir(from), message }
    }

    /// Returns a follower's response to a message, if any.
    fn reply(&self, message: Message) -> Option<Message> {
        match message {
            Message::PreVote { term, .. } => Some(Message::PreVoteReply { term, granted: true }),
            Message::Vote { term, .. } => Some(Message::VoteReply { term, granted: true }),
            Message::AppendEntries { term, prev_index, entries, session, round, .. } => {
                let match_index = entries.last().map_or(prev_index, |entry| entry.index);
                if self.peers == Peers::UnreachableAfterFirst && match_index > Index(1) {
                    return None;
                }
                let outcome = AppendOutcome::Accepted { match_index };
                Some(Message::AppendReply { term, outcome, session, round, healing: None })
            }
            _ => None,
        }
    }

    fn ask(&self, waiter: u64, request: Request) -> Input<u64> {
        Input::Request { request, waiter, arrived: Ticks(self.now) }
    }

    fn heartbeat(&self, waiter: u64) -> Input<u64> {
        let (worker, incarnation) = worker();
        self.ask(
            waiter,
            Request::Heartbeat { worker, incarnation, draining: false, held: Vec::new() },
        )
    }

    /// Registers the worker and sends one heartbeat.
    fn register(&mut self, slots: u32) {
        let (worker, incarnation) = worker();
        let serves = Serves::Commands;
        let registration = Registration {
            worker,
            incarnation,
            slots,
            serves,
            gave_up: None,
            tags: Tags::default(),
        };
        self.turn(vec![self.ask(0, Request::RegisterWorker(registration, None))]);
        self.turn(vec![self.heartbeat(0)]);
        self.turns(2);
        self.answers.clear();
    }

    /// Returns a waiter's responses, reading images as a session does.
    fn responses(&self, waiter: u64) -> Vec<Reply> {
        let own = self.answers.iter().filter(|(to, _)| *to == waiter);
        own.map(|(_, answer)| match answer {
            Answer::Reply(reply) => reply.clone(),
            Answer::Changes(slice) => slice.reply(),
            Answer::Image { image, request } => image.clone().answer(request),
            Answer::Look(_) => panic!("nobody asked for a look"),
        })
        .collect()
    }

    fn job(&self, id: JobId) -> (Status, u32, Option<Fence>) {
        let job = self.replica.machine().job(id).unwrap();
        (job.status, job.attempt, job.fence())
    }
}

fn dir(id: NodeId) -> DirId {
    DirId([u8::try_from(id.0).unwrap(); 16])
}

/// A peer that belongs to no cluster connects.
fn peer_connected(who: NodeId) -> Input<u64> {
    Input::Met { who, met: Met { dir: Some(dir(who)), ..Met::default() } }
}

fn worker() -> (WorkerId, Incarnation) {
    (worker_id(), Incarnation(5))
}

fn worker_id() -> WorkerId {
    WorkerId::new("w").unwrap()
}

fn job(number: u16) -> NewJob {
    let id = JobId((u128::from(number) + 1).to_be_bytes());
    NewJob {
        id,
        queue: QueueName::default(),
        body: Body::Command(vec!["true".into()]),
        options: None,
    }
}

fn done(output: &[u8]) -> Verdict {
    Verdict {
        completed: true,
        exit_code: Some(0),
        output: Bytes::copy_from_slice(output),
        output_cut: false,
        error: None,
        layout: Layout::NONE,
    }
}

/// Checks that the result's index is the last applied index, then removes it.
fn without_index(submitted: Submitted, world: &World) -> Submitted {
    assert_eq!(submitted.index, Some(world.replica.machine().applied_index()));
    Submitted { index: None, ..submitted }
}

/// A node that stores a job must know its cluster and which directories may vote.
#[test]
fn first_leader_records_the_cluster_id_and_directories_before_any_job() {
    let mut world = World::new(3);
    (world.keeps_log, world.is_slow) = (true, true);
    // Clients retry constantly, so one request arrives in the turn that elects the leader.
    for number in 0..100 {
        let atomic = world.ask(1, Request::SubmitAtomic(vec![job(2 * number)]));
        let jobs = vec![(job(2 * number + 1), 2)];
        let submits = Input::Submits { jobs, arrived: Ticks(world.now) };
        world.waiting.extend([atomic, submits]);
        world.turn(Vec::new());
    }
    let kinds: Vec<EntryKind> = world.log.iter().map(|entry| entry.kind).take(4).collect();
    let [noop, command] = [EntryKind::Noop, EntryKind::Command];
    assert_eq!(kinds, [noop, command, EntryKind::Configuration, command]);
    let limits = codec::decode(&world.log[1].data).unwrap().command;
    assert!(matches!(limits, Command::SetLimits(_)), "{limits:?}");
    let first = raftq::raft::configuration::decode(&world.log[2].data).unwrap();
    assert!(!first.cluster.is_unknown());
    let directories: Vec<_> = first.voters.iter().map(|voter| voter.dir).collect();
    assert_eq!(directories, [1, 2, 3].map(|id| Some(dir(NodeId(id)))));
}

/// Requests within a turn are handled in arrival order.
#[test]
fn cancel_processed_together_with_its_submit_succeeds() {
    let mut world = World::leader(1);
    let submits = Input::Submits { jobs: vec![(job(9), 1)], arrived: Ticks(world.now) };
    let cancel = world.ask(2, Request::CancelJobs { ids: vec![job(9).id] });
    world.turn(vec![submits, cancel]);
    world.turns(2);
    let index = Some(world.replica.machine().applied_index());
    let heard = world.responses(1);
    let [Reply::Submitted(told)] = heard[..] else { panic!("{heard:?}") };
    assert!(told.created && told.index < index && told.index.is_some(), "{told:?}");
    assert_eq!(world.responses(2), [Reply::Cancelled(vec![Ok(Status::Cancelled)])]);
    assert_eq!(world.job(job(9).id).0, Status::Cancelled);
}

#[test]
fn writes_queued_for_five_seconds_are_rejected() {
    let mut world = World::leader(1);
    let submit = world.ask(1, Request::SubmitJob(job(9)));
    let transfer = world.ask(2, Request::TransferLeadership { to: None });
    world.now += 500;
    world.turn(vec![submit, transfer]);
    for waiter in [1, 2] {
        let heard = world.responses(waiter);
        let [Reply::Refused(no)] = &heard[..] else { panic!("{heard:?}") };
        assert!(no.message.contains("not proposed") && no.is_retryable() && !no.unknown, "{no:?}");
    }
}

/// A turn emits work for others before it applies entries, but constant work cannot starve
/// applying.
#[test]
fn applying_entries_yields_to_pending_io_but_is_not_starved() {
    let mut world = World::leader(3);
    let turn = Turn { now: Ticks(world.now), wall: Millis(1000 + world.now * 10) };
    let submit =
        |number| Input::Submits { jobs: vec![(job(number), number.into())], arrived: turn.now };
    let output = world.replica.turn(turn, [submit(1)]);
    let seq = output.persist.unwrap().seq;
    let acks = output.send.into_iter().filter_map(|(to, message)| {
        world.reply(message.message).map(|message| world.peer_message(to, message))
    });
    let mut inputs: Vec<_> = acks.chain([Input::Persisted { seq }, submit(2)]).collect();

    let output = world.replica.turn(turn, inputs.drain(..));
    assert!(output.persist.is_some() && !output.send.is_empty() && output.again);
    assert!(output.answers.is_empty() && world.replica.machine().job(job(1).id).is_none());

    let output = world.replica.turn(turn, [submit(3)]);
    assert!(!output.send.is_empty(), "there is more for the others to do");
    assert_eq!(output.answers.len(), 1);
    assert!(world.replica.machine().job(job(1).id).is_some());
}

/// All jobs are accepted or none. A retry gets the same response and has no further effect.
#[test]
fn atomic_submit_accepts_all_jobs_or_none_and_is_idempotent() {
    let room = 6 * raftq::queue::job::weight(&job(1));
    let mut world =
        World::with(1, Vec::new(), Limits { resident_bytes_max: room, ..Limits::default() });
    world.turns(300);
    let mut ask = |number: u64, jobs: Vec<NewJob>| {
        let ask = world.ask(number, Request::SubmitAtomic(jobs));
        world.turn(vec![ask]);
        world.turns(2);
        let heard = world.responses(number);
        let [reply] = &heard[..] else { panic!("{heard:?}") };
        let reply = match reply.clone() {
            Reply::SubmittedBatch(each) => {
                let each = each.into_iter().map(|it| it.map(|it| without_index(it, &world)));
                Reply::SubmittedBatch(each.collect())
            }
            reply => reply,
        };
        (reply, world.replica.machine().counts().pending)
    };
    let taken = |numbers: [u16; 2], created| {
        let each = numbers.map(|number| Ok(Submitted { id: job(number).id, created, index: None }));
        Reply::SubmittedBatch(each.to_vec())
    };
    assert_eq!(ask(1, vec![job(1), job(2)]), (taken([1, 2], true), 2));
    assert_eq!(ask(2, vec![job(1), job(2)]), (taken([1, 2], false), 2));
    assert_eq!(ask(3, Vec::new()), (Reply::SubmittedBatch(Vec::new()), 2));
    let mut refused = |number, jobs| {
        let (reply, pending) = ask(number, jobs);
        let Reply::Refused(refusal) = reply else { panic!("{reply:?}") };
        assert_eq!((pending, refusal.unknown), (2, false));
        refusal
    };
    let other = NewJob { body: Body::Command(vec!["false".into()]), ..job(2) };
    let refusal = refused(4, vec![job(3), other.clone()]);
    assert_eq!((refusal.code, refusal.item), (Code::AlreadyExists, Some(1)));
    let first = "all 2 jobs were rejected because of job 2 in the request, ";
    assert!(refusal.message.starts_with(&format!("{first}{}: ", job(2).id)), "{}", refusal.message);
    let nothing = NewJob { body: Body::Command(Vec::new()), ..job(3) };
    let refusal = refused(5, vec![nothing, job(4)]);
    assert_eq!((refusal.code, refusal.item), (Code::InvalidArgument, Some(0)), "before the log");
    let refusal = refused(6, (3..=9).map(job).collect());
    assert_eq!((refusal.code, refusal.item), (Code::ResourceExhausted, Some(4)));
    assert!(refusal.retry_after_ms.is_some() && refusal.is_retryable());
    assert_eq!(ask(7, vec![job(3), job(4)]), (taken([3, 4], true), 4));
}

#[test]
fn submits_rejected_at_the_memory_limit_share_one_log_entry() {
    let room = 2 * raftq::queue::job::weight(&job(1));
    let mut world =
        World::with(1, Vec::new(), Limits { resident_bytes_max: room, ..Limits::default() });
    world.turns(300);
    let submits = |world: &World, numbers: std::ops::Range<u16>| {
        let jobs = numbers.map(|number| (job(number), u64::from(number))).collect();
        Input::Submits { jobs, arrived: Ticks(world.now) }
    };
    let first = submits(&world, 1..3);
    world.turn(vec![first]);
    world.turns(2);
    let before = world.replica.machine().applied_index();
    let many = submits(&world, 3..300);
    world.turn(vec![many]);
    assert_eq!(world.replica.machine().applied_index().0, before.0 + 1, "one for all of them");
    for number in 3..300 {
        let heard = world.responses(number);
        assert!(
            matches!(&heard[..], [Reply::Refused(no)] if no.code == Code::ResourceExhausted && !no.unknown),
            "{heard:?}"
        );
    }
    // Existing jobs are reported as duplicates, also in a batch.
    let batch = world.ask(900, Request::SubmitBatch(vec![job(1), job(400), job(401)]));
    let again = submits(&world, 2..3);
    world.turn(vec![batch, again]);
    world.turns(2);
    let known = |number| Submitted { id: job(number).id, created: false, index: None };
    let heard = world.responses(2);
    let Some(Reply::Submitted(told)) = heard.last() else { panic!("{heard:?}") };
    assert_eq!(without_index(*told, &world), known(2));
    let heard = world.responses(900);
    let [Reply::SubmittedBatch(results)] = &heard[..] else { panic!("{heard:?}") };
    assert_eq!(without_index(*results[0].as_ref().unwrap(), &world), known(1));
    assert!(
        results[1..]
            .iter()
            .all(|it| it.as_ref().is_err_and(|no| no.code == Code::ResourceExhausted))
    );
    // Submits succeed again once there is space.
    let cancel = world.ask(901, Request::CancelJobs { ids: vec![job(1).id] });
    world.turn(vec![cancel]);
    let retention = world.replica.machine().counts();
    assert!(retention.pending == 1, "{retention:?}");
}

#[test]
fn report_processed_together_with_deregistration_is_applied() {
    let mut world = World::leader(1);
    world.register(1);
    world.turn(vec![world.ask(1, Request::SubmitJob(job(3)))]);
    world.turns(2);
    let fence = world.job(job(3).id).2.unwrap();
    let update = StatusUpdate { job: job(3).id, fence, verdict: done(b"") };
    let (worker, incarnation) = worker();
    let release = Release { worker, incarnation, jobs: Vec::new(), leaving: true };
    let report = world.ask(2, Request::UpdateJobStatus(update));
    world.turn(vec![report, world.ask(3, Request::ReleaseJobs(release))]);
    world.turns(2);
    assert_eq!(world.responses(2), [Reply::Updated(vec![Ok(())])]);
    assert_eq!(world.responses(3), [Reply::Released { count: 0 }]);
    assert_eq!(world.job(job(3).id).0, Status::Completed);
}

fn watch_response(world: &World, waiter: u64) -> Option<(Vec<What>, Position)> {
    let heard = world.responses(waiter);
    let Some(Reply::Watched(Watched { events, next })) = heard.first() else { return None };
    assert_eq!(heard.len(), 1);
    Some((events.iter().map(|event| event.change.what).collect(), *next))
}

#[test]
fn watch_waits_for_a_change_and_resumes_from_a_given_position() {
    let mut world = World::leader(1);
    world.turn(vec![world.ask(1, Request::Watch(Watch::default()))]);
    let (nothing, here) = watch_response(&world, 1).unwrap();
    assert!(nothing.is_empty());
    let after = |after, wait_ms| Watch { after: Some(after), wait_ms, ..Watch::default() };
    world.turn(vec![
        world.ask(2, Request::Watch(after(here, 10_000))),
        world.ask(3, Request::Watch(after(here, 100))),
    ]);
    world.turns(15);
    let (nothing, later) = watch_response(&world, 3).unwrap();
    assert!(nothing.is_empty() && later >= here, "its time is up");
    assert_eq!(watch_response(&world, 2), None, "it waits");
    world.turn(vec![world.ask(4, Request::SubmitJob(job(3)))]);
    let (what, next) = watch_response(&world, 2).unwrap();
    assert_eq!(what, [What::Submitted]);
    // Resuming from the earlier position repeats the event, but resuming from the next does not.
    world.turn(vec![
        world.ask(5, Request::Watch(after(later, 0))),
        world.ask(6, Request::Watch(after(next, 0))),
        world.ask(7, Request::Watch(Watch { oldest: true, ..Watch::default() })),
    ]);
    assert_eq!(watch_response(&world, 5).unwrap().0, [What::Submitted]);
    assert_eq!(watch_response(&world, 6).unwrap(), (Vec::new(), next));
    assert_eq!(watch_response(&world, 7).unwrap().0, [What::Submitted]);
}

#[test]
fn watch_of_a_job_ignores_changes_of_other_jobs() {
    let mut world = World::leader(1);
    world.turn(vec![world.ask(1, Request::Watch(Watch::default()))]);
    let (_, here) = watch_response(&world, 1).unwrap();
    let watch =
        Watch { after: Some(here), job: Some(job(9).id), wait_ms: 10_000, ..Watch::default() };
    world.turn(vec![world.ask(2, Request::Watch(watch.clone()))]);
    world.turn(vec![world.ask(3, Request::SubmitJob(job(3)))]);
    // This watch arrives after the other job's change.
    world.turn(vec![world.ask(4, Request::Watch(watch))]);
    assert_eq!([2, 4].map(|waiter| watch_response(&world, waiter)), [None, None]);
    world.turn(vec![world.ask(5, Request::SubmitJob(job(9)))]);
    for waiter in [2, 4] {
        assert_eq!(watch_response(&world, waiter).unwrap().0, [What::Submitted]);
    }
}

#[test]
fn expired_watch_position_is_rejected_and_the_error_names_the_oldest() {
    let mut world = World::leader(1);
    let before = Position { index: Index(0), n: 1 };
    let watch = Watch { after: Some(before), ..Watch::default() };
    world.turn(vec![world.ask(1, Request::Watch(watch))]);
    let heard = world.responses(1);
    let [Reply::Refused(refusal)] = heard.as_slice() else { panic!("{heard:?}") };
    assert_eq!(refusal.code, Code::FailedPrecondition);
    assert!(refusal.message.ends_with("is 1.0"), "{refusal:?}");
}

#[test]
fn watchers_per_node_are_bounded() {
    let mut world = World::leader(1);
    world.turn(vec![world.ask(0, Request::Watch(Watch::default()))]);
    let (_, here) = watch_response(&world, 0).unwrap();
    for waiter in 1..=WATCHERS_MAX as u64 + 1 {
        let watch = Watch { after: Some(here), wait_ms: 30_000, ..Watch::default() };
        world.turn(vec![world.ask(waiter, Request::Watch(watch))]);
    }
    assert!(world.responses(1).is_empty());
    let heard = world.responses(WATCHERS_MAX as u64 + 1);
    assert!(matches!(heard.as_slice(), [Reply::Refused(no)] if no.code == Code::ResourceExhausted));
}

/// An uncommitted configuration may be lost, and nodes with different cluster ids reject each
/// other.
#[test]
fn cluster_id_is_published_after_commit() {
    let mut world = World::new(3);
    world.peers = Peers::UnreachableAfterFirst;
    world.turns(60);
    let raft = world.replica.raft();
    assert_eq!((raft.role(), raft.commit_index()), (Role::Leader, Index(0)));
    assert!(!raft.configuration().cluster.is_unknown(), "it is drawn and in force");
    assert!(world.view.as_ref().unwrap().configuration.cluster.is_unknown());
    let world = World::leader(3);
    let told = &world.view.as_ref().unwrap().configuration;
    assert_eq!(told, world.replica.raft().configuration());
    assert!(!told.cluster.is_unknown());
}

/// A quorum has confirmed the leader, so its slow disk must not stop the cluster's jobs.
#[test]
fn short_leader_disk_stall_loses_no_worker() {
    let mut world = World::leader(3);
    world.register(1);
    world.turn(vec![world.ask(1, Request::SubmitJob(job(3)))]);
    world.turns(2);
    let before = world.job(job(3).id);
    assert_eq!((before.0, before.1), (Status::Running, 1));
    world.disk_stalls = true;
    world.turn(vec![world.ask(2, Request::SubmitJob(job(4)))]);
    for tick in 1..=295 {
        let beats = (tick % 100 == 90).then(|| world.heartbeat(100 + tick));
        world.turn(beats.into_iter().collect());
    }
    assert_eq!(world.responses(2), [], "its own disk does not have it");
    let term = world.replica.raft().term();
    for waiter in [190, 290, 390] {
        assert_eq!(world.responses(waiter), [ack(term)], "{waiter}");
    }
    world.disk_stalls = false;
    world.turns(5);
    assert_eq!(world.replica.raft().role(), Role::Leader);
    assert_eq!(world.responses(2).len(), 1);
    assert_eq!(world.job(job(3).id), before);
}

#[test]
fn heartbeat_is_rejected_while_the_worker_loss_is_not_yet_applied() {
    let mut world = World::leader(3);
    world.register(1);
    world.disk_stalls = true;
    // Keep the disk busy so that the worker's loss is not applied on this node.
    world.turns(201);
    world.turn(vec![world.ask(2, Request::SubmitJob(job(4)))]);
    world.turns(110);
    let machine = world.replica.machine();
    assert_eq!(machine.worker(&worker().0).unwrap().state, WorkerState::Live, "not applied");
    world.turn(vec![world.heartbeat(7)]);
    let refused = world.responses(7);
    let [Reply::Refused(refusal)] = refused.as_slice() else { panic!("{refused:?}") };
    assert_eq!(refusal.code, Code::Unavailable);
    // This holds regardless of elapsed time and other entries.
    world.turns(120);
    world.turn(vec![world.heartbeat(6)]);
    let refused = world.responses(6);
    assert!(matches!(refused.as_slice(), [Reply::Refused(_)]), "{refused:?}");
    world.disk_stalls = false;
    world.turns(3);
    let machine = world.replica.machine();
    assert_eq!(machine.worker(&worker().0).unwrap().state, WorkerState::Lost);
    world.turn(vec![world.heartbeat(8)]);
    let refused = world.responses(8);
    let [Reply::Refused(refusal)] = refused.as_slice() else { panic!("{refused:?}") };
    assert_eq!(refusal.code, Code::FailedPrecondition);
    assert_eq!(refusal.incarnation, Some(worker().1), "the one that stands");
}

#[test]
fn long_poll_of_an_old_incarnation_ends_when_the_new_one_gets_a_job() {
    let mut world = World::leader(1);
    world.register(1);
    let (worker, old) = worker();
    let new = Incarnation(old.0 + 1);
    let reserve = |incarnation| {
        let worker = worker.clone();
        Request::Reserve { worker, incarnation, after: Fence(0), max: 1, wait_ms: 30_000 }
    };
    let (serves, tags) = (Serves::Commands, Tags::default());
    let anew = Registration {
        worker: worker.clone(),
        incarnation: new,
        slots: 1,
        serves,
        gave_up: Some(old),
        tags,
    };
    world.turn(vec![world.ask(1, reserve(old))]);
    world.turn(vec![world.ask(2, Request::RegisterWorker(anew, None))]);
    assert_eq!(world.responses(1), [], "there is nothing to tell it yet");
    world.turn(vec![world.ask(3, Request::SubmitJob(job(1)))]);
    world.turns(5);
    assert_eq!(world.responses(1), [Reply::Reserved(Vec::new())]);
    world.turn(vec![world.ask(4, reserve(new))]);
    let heard = world.responses(4);
    let [Reply::Reserved(jobs)] = heard.as_slice() else { panic!("{heard:?}") };
    assert!(jobs.iter().map(|it| it.id).eq([job(1).id]), "{jobs:?}");
}

#[test]
fn stale_registration_returns_the_current_incarnation() {
    let mut world = World::leader(1);
    world.register(1);
    let (worker, standing) = worker();
    let (slots, serves, gave_up) = (1, Serves::Commands, None);
    let incarnation = Incarnation(standing.0 - 1);
    let below = Registration {
        worker: worker.clone(),
        incarnation,
        slots,
        serves,
        gave_up,
        tags: Tags::default(),
    };
    world.turn(vec![world.ask(7, Request::RegisterWorker(below, None))]);
    world.turns(2);
    let heard = world.responses(7);
    let [Reply::Refused(refusal)] = heard.as_slice() else { panic!("{heard:?}") };
    assert_eq!((refusal.code, refusal.unknown), (Code::FailedPrecondition, false));
    assert_eq!(refusal.incarnation, Some(standing));
    let standing_still = world.replica.machine().worker(&worker).map(|known| known.incarnation);
    assert_eq!(standing_still, Some(standing));
}

/// A worker retries its registration after a lost response. The leader's disk is slow, so it
/// declares the worker lost before applying the retry. A `registered` response would grant a 3 s
/// lease that is already void.
#[test]
fn registration_is_rejected_if_the_worker_is_declared_lost_meanwhile() {
    let mut world = World::leader(3);
    world.register(1);
    world.disk_stalls = true;
    world.turns(201);
    let (worker, incarnation) = worker();
    let (slots, serves, gave_up) = (1, Serves::Commands, None);
    let again = Registration {
        worker: worker.clone(),
        incarnation,
        slots,
        serves,
        gave_up,
        tags: Tags::default(),
    };
    world.turn(vec![world.ask(7, Request::RegisterWorker(again, None))]);
    world.turns(110);
    assert_eq!(world.responses(7), [], "its own disk does not have it");
    world.disk_stalls = false;
    world.turns(3);
    let machine = world.replica.machine();
    assert_eq!(machine.worker(&worker).unwrap().state, WorkerState::Lost);
    let refused = world.responses(7);
    let [Reply::Refused(refusal)] = refused.as_slice() else { panic!("{refused:?}") };
    assert_eq!((refusal.code, refusal.unknown), (Code::Unavailable, true));
}

/// Adds a cron and returns the leader's response.
fn add_cron(world: &mut World, spec: &str, tz: &str) -> Reply {
    let cron = NewCron {
        name: CronName::new("c").unwrap(),
        spec: spec.into(),
        tz: tz.into(),
        missed: Missed::Skip,
        queue: QueueName::default(),
        body: Body::Command(vec!["true".into()]),
        options: None,
    };
    world.turn(vec![
        world.ask(1, Request::AddCron(Box::new(cron), Placing::default(), MissedChoice::Given)),
    ]);
    world.turn(Vec::new());
    let reply = world.responses(1).pop().unwrap();
    world.answers.clear();
    reply
}

#[test]
fn leader_fires_each_cron_slot_once_with_one_proposal_in_flight() {
    let mut world = World::leader(1);
    let refused = |reply| matches!(reply, Reply::Refused(no) if no.code == Code::InvalidArgument);
    assert!(refused(add_cron(&mut world, "@hourly", "Europe/Atlantis")), "no such zone");
    let added = add_cron(&mut world, "* * * * * *", "Europe/Berlin");
    assert!(matches!(added, Reply::CronAdded(CronAdded { created: true, .. })), "{added:?}");
    world.turns(305);
    let crons = world.replica.machine().crons();
    let cron = crons.get(&CronName::new("c").unwrap()).unwrap().view(false);
    assert_eq!((cron.fired, cron.last_error), (3, None));
    let (last, slot) =
        (world.replica.machine().view(cron.last_job.unwrap()).unwrap(), cron.last_slot_ms);
    assert!(last.created_ms.since(slot.unwrap()) <= 20, "{last:?}");
    world.disk_stalls = true;
    let before = world.replica.raft().last_index();
    world.turns(300);
    assert_eq!(
        world.replica.raft().last_index(),
        before.next(),
        "one entry, and nobody knows of it yet"
    );
    world.disk_stalls = false;
    world.turns(20);
    assert_eq!(world.replica.machine().crons_fired(), 6, "then the others, one after the other");
}

#[test]
fn large_wait_responses_are_built_off_thread_and_share_output() {
    let mut world = World::leader(1);
    world.register(64);
    let ids: Vec<JobId> = (0..64).map(|number| job(number).id).collect();
    let jobs = (0..64).map(|number| (job(number), 1)).collect();
    world.turn(vec![Input::Submits { jobs, arrived: Ticks(world.now) }]);
    world.turns(2);
    let output = [7; 16 << 10];
    for id in &ids {
        let fence = world.job(*id).2.unwrap();
        let update = StatusUpdate { job: *id, fence, verdict: done(&output) };
        world.turn(vec![world.ask(2, Request::UpdateJobStatus(update))]);
    }
    world.answers.clear();
    world.turn(vec![
        world.ask(3, Request::WaitJobs { ids: ids.clone(), wait_ms: 0 }),
        world.ask(4, Request::WaitJobs { ids: ids.iter().take(16).copied().collect(), wait_ms: 0 }),
    ]);
    let is_image = |waiter: u64| {
        let answer = world.answers.iter().find(|(to, _)| *to == waiter);
        matches!(answer.unwrap().1, Answer::Image { .. })
    };
    assert!(is_image(3) && !is_image(4));
    for (waiter, count) in [(3, 64), (4, 16)] {
        let heard = world.responses(waiter);
        let [Reply::Waited(jobs)] = heard.as_slice() else { panic!("{heard:?}") };
        assert_eq!(jobs.len(), count);
        assert!(jobs.iter().all(|job| job.as_ref().unwrap().output == output.as_slice()));
    }
    let view = || world.replica.machine().job(job(0).id).unwrap().view(false).output;
    assert_eq!(view().as_ptr(), view().as_ptr(), "shared, not copied");
}

/// While replaying, the leader does not know which workers are registered. It also responds to no
/// heartbeats, so it cannot know which workers are lost.
#[test]
fn long_replay_expires_no_workers() {
    let (worker, incarnation) = worker();
    let registration = Registration {
        worker,
        incarnation,
        slots: 1,
        serves: Serves::Commands,
        gave_up: None,
        tags: Tags::default(),
    };
    let registers =
        Stamped { now: Millis(1), command: Command::RegisterWorker(registration, None) };
    let entry = |index| Entry {
        index: Index(index),
        term: Term(1),
        kind: if index == 2 { EntryKind::Command } else { EntryKind::Noop },
        data: if index == 2 { codec::encode(&registers) } else { Bytes::new() },
    };
    let count = 6000;
    let mut world = World::with_log(3, (1..=count).map(entry).collect());
    world.is_slow = true;
    while world.replica.raft().role() != Role::Leader {
        world.turns(1);
    }
    let elected = world.now;
    while !world.replica.raft().own_term_applied() {
        world.now += 19;
        world.turns(1);
    }
    assert!(world.now > elected + 350, "longer than the window: {}", world.now - elected);
    world.is_slow = false;
    world.turn(vec![world.heartbeat(1)]);
    world.turns(5);
    let term = world.replica.raft().term();
    assert_eq!(world.responses(1), [ack(term)]);
    let state = |world: &World| world.replica.machine().worker(&worker_id()).unwrap().state;
    assert_eq!(state(&world), WorkerState::Live);
    world.turns(320);
    assert_eq!(state(&world), WorkerState::Lost, "from then on it judges");
}
