//! A job is assigned to an idle worker in the same write as its submit, unless another job may be
//! first.

use raftq::jobs::queue_rules::QueueChange;

use super::*;

impl World {
    /// Runs one turn of submits and returns the number of entries proposed.
    fn proposed_by(&mut self, numbers: &[u16]) -> u64 {
        let before = self.replica.raft().last_index().0;
        let submits = numbers.iter().map(|it| self.ask(9, Request::SubmitJob(job(*it)))).collect();
        self.is_slow = true;
        self.turn(submits);
        self.replica.raft().last_index().0 - before
    }

    fn status(&self, number: u16) -> Status {
        self.job(job(number).id).0
    }

    fn settle(&mut self) {
        self.is_slow = false;
        self.turns(2);
    }
}

#[test]
fn idle_worker_is_assigned_in_the_same_write_as_the_submit() {
    let mut world = World::leader(3);
    world.register(3);
    assert_eq!(world.proposed_by(&[1, 2]), 2, "the submits, and who gets them");
    assert_eq!(world.proposed_by(&[3]), 2, "behind others that are placed");
    assert_eq!(world.proposed_by(&[4]), 1, "no slot is left");
    assert_eq!(world.proposed_by(&[5]), 1, "and 4 is first");
    world.settle();
    let statuses = [1, 2, 3, 4, 5].map(|number| world.status(number));
    assert_eq!(statuses[..3], [Status::Running; 3]);
    assert_eq!(statuses[3..], [Status::Pending; 2]);
}

#[test]
fn job_that_may_be_blocked_is_not_assigned_at_submit() {
    let mut world = World::leader(3);
    world.register(9);
    // An entry in flight may put another job first.
    world.is_slow = true;
    world.turn(vec![world.ask(8, Request::CancelJobs { ids: vec![job(7).id] })]);
    assert_eq!(world.proposed_by(&[1]), 1);
    world.settle();
    assert_eq!(world.status(1), Status::Running);
    let pause = Request::ChangeQueue { queue: job(1).queue, change: QueueChange::Pause };
    world.turn(vec![world.ask(8, pause)]);
    assert_eq!(world.proposed_by(&[2]), 1);
    world.settle();
    assert_eq!(world.status(2), Status::Pending);
}

/// Duplicate submits that are in flight together must not leak a slot.
#[test]
fn resubmitted_job_takes_one_slot() {
    let mut world = World::leader(3);
    world.register(3);
    assert_eq!(world.proposed_by(&[1]), 2);
    assert_eq!(world.proposed_by(&[1]), 1, "it is given out already");
    assert_eq!(world.proposed_by(&[1, 2]), 1);
    world.settle();
    assert_eq!([1, 2].map(|number| world.status(number)), [Status::Running; 2]);
    assert_eq!(world.proposed_by(&[3]), 2, "one slot is left");
}
