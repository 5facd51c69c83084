//! Read consistency options: stale reads, reads at an index, and reads that return their index.

use raftq::wire::reads::Consistency;

use super::*;

impl World {
    fn read(&self, waiter: u64, consistency: Consistency, read: Request) -> Input<u64> {
        self.ask(waiter, Request::ReadAt { consistency, read: Box::new(read) })
    }

    fn applied(&self) -> Index {
        self.replica.machine().applied_index()
    }

    /// Returns the index of a waiter's only response, or its error code.
    fn read_at(&self, waiter: u64) -> Option<Result<Index, Code>> {
        let heard = self.responses(waiter);
        assert!(heard.len() <= 1, "{heard:?}");
        heard.into_iter().next().map(|reply| match reply {
            Reply::ReadAt { index, .. } => Ok(index),
            Reply::Explained(explanation) => Ok(raftq::Explanation::from(*explanation).index),
            Reply::Refused(refusal) => Err(refusal.code),
            other => panic!("{other:?}"),
        })
    }
}

fn get() -> Request {
    Request::get_job(job(1).id)
}

#[test]
fn without_a_quorum_only_stale_reads_succeed() {
    let mut world = World::leader(3);
    world.turn(vec![world.ask(9, Request::SubmitJob(job(1)))]);
    // The peers stop responding. The node leads briefly, then has no leader.
    world.peers = Peers::UnreachableAfterFirst;
    let applied = world.applied();
    world.turn(vec![
        world.read(1, Consistency::Stale, get()),
        world.read(2, Consistency::Linearizable, get()),
        world.read(3, Consistency::Stale, Request::ListWorkers),
        world.read(4, Consistency::Stale, Request::WhyJob { id: job(1).id }),
        world.read(5, Consistency::Stale, Request::get_job(job(2).id)),
    ]);
    for waiter in [1, 3, 4] {
        assert_eq!(world.read_at(waiter), Some(Ok(applied)), "{waiter}");
    }
    assert_eq!(world.read_at(5), Some(Err(Code::NotFound)));
    assert_eq!(world.read_at(2), None, "nobody confirms it");
    world.turns(600);
    assert_eq!(world.read_at(2), Some(Err(Code::Unavailable)));
}

#[test]
fn min_index_read_waits_until_the_entry_is_applied() {
    let mut world = World::leader(3);
    let next = Index(world.applied().0 + 1);
    world.turn(vec![
        world.read(1, Consistency::MinIndex(world.applied()), get()),
        world.read(2, Consistency::MinIndex(next), get()),
        world.read(3, Consistency::MinIndex(Index(u64::MAX)), get()),
    ]);
    assert_eq!(world.read_at(1), Some(Err(Code::NotFound)), "at once, and the job is not there");
    world.turns(50);
    assert_eq!(world.read_at(2), None);
    world.turn(vec![world.ask(9, Request::SubmitJob(job(1)))]);
    world.turns(2);
    assert_eq!(world.read_at(2), Some(Ok(next)), "it sees the submit");
    assert_eq!(world.read_at(3), None);
    world.turns(500);
    assert_eq!(world.read_at(3), Some(Err(Code::Unavailable)));
    let heard = world.responses(3);
    let [Reply::Refused(refusal)] = heard.as_slice() else { panic!("{heard:?}") };
    assert!(refusal.message.contains(&format!("to entry {next}, but")), "{}", refusal.message);
}

#[test]
fn waiting_min_index_reads_are_limited_in_number_and_time() {
    let mut world = World::leader(1);
    let far = Consistency::MinIndex(Index(u64::MAX));
    let reads = (0..1100).map(|waiter| world.read(waiter, far, get())).collect();
    world.turn(reads);
    assert_eq!(world.read_at(1023), None);
    assert_eq!(world.read_at(1024), Some(Err(Code::ResourceExhausted)));
    // Other reads are unaffected.
    world.turn(vec![world.read(5000, Consistency::Linearizable, Request::ListWorkers)]);
    world.turns(2);
    assert_eq!(world.read_at(5000), Some(Ok(world.applied())));
    world.turns(510);
    assert_eq!(world.read_at(1023), Some(Err(Code::Unavailable)));
    world.answers.clear();
    world.turn(vec![world.read(1, far, get())]);
    assert_eq!(world.read_at(1), None, "there is room again");
}

fn all_jobs() -> Request {
    Request::ListJobs(Box::default())
}

/// Returns a waiter's response and the index at which it was read.
fn read_response(world: &World, waiter: u64) -> (Index, Reply) {
    match world.responses(waiter).pop() {
        Some(Reply::ReadAt { index, reply }) => (index, *reply),
        other => panic!("{other:?}"),
    }
}

#[test]
fn historical_read_matches_past_state() {
    let mut world = World::leader(1);
    let mut seen = Vec::new();
    for number in 0..1500 {
        let request = match number % 3 {
            0 | 1 => Request::SubmitJob(job(number)),
            _ => Request::CancelJobs { ids: vec![job(number - 2).id] },
        };
        world.answers.clear();
        world.turn(vec![world.ask(9, request)]);
        world.turn(vec![world.read(1, Consistency::Stale, all_jobs())]);
        seen.push(read_response(&world, 1));
    }
    world.answers.clear();
    assert!(seen.len() > WINDOW_ENTRIES_MAX + 100, "some entries are no longer in memory");
    for (index, reply) in seen.iter().step_by(7).rev() {
        world.turn(vec![world.read(index.0, Consistency::AtIndex(*index), all_jobs())]);
        assert_eq!(read_response(&world, index.0), (*index, reply.clone()));
    }
    // A read at a future index waits.
    let next = world.applied().next();
    world.turn(vec![world.read(1, Consistency::AtIndex(next), all_jobs())]);
    assert_eq!(world.read_at(1), None);
    world.turn(vec![
        world.ask(9, Request::SubmitJob(job(2000))),
        world.ask(9, Request::CancelJobs { ids: vec![job(2000).id] }),
    ]);
    world.turns(2);
    assert!(world.applied() > next);
    let (index, reply) = read_response(&world, 1);
    let Reply::Jobs { jobs, .. } = reply else { panic!("{reply:?}") };
    assert_eq!((index, jobs.len()), (next, 100));
}

#[test]
fn read_before_retained_history_is_rejected() {
    let mut world = World::leader(1);
    let first = world.applied();
    let large = |number| NewJob { body: Body::Payload(vec![7; 60_000].into()), ..job(number) };
    for number in 0..400 {
        world.turn(vec![world.ask(9, Request::SubmitJob(large(number)))]);
    }
    world.turn(vec![world.read(1, Consistency::AtIndex(first), all_jobs())]);
    let heard = world.responses(1);
    let [Reply::Refused(refusal)] = heard.as_slice() else { panic!("{heard:?}") };
    assert_eq!(refusal.code, Code::FailedPrecondition);
    let named = refusal.message.rsplit(' ').next().and_then(|last| last.parse().ok());
    let named = Index(named.unwrap_or_else(|| panic!("{}", refusal.message)));
    assert!(named > first && named < world.applied(), "{named} of {}", world.applied());
    world.turn(vec![
        world.read(2, Consistency::AtIndex(named), all_jobs()),
        world.read(3, Consistency::AtIndex(named.prev()), all_jobs()),
    ]);
    assert_eq!(world.read_at(2), Some(Ok(named)));
    assert_eq!(world.read_at(3), Some(Err(Code::FailedPrecondition)));
}
