//! The worker slots that stopping attempts occupy.

use crate::jobs::command::Command;
use crate::jobs::job::Serves;
use crate::jobs::reason::Reason;
use crate::queue::scheduler::{Proposed, place};
use crate::queue::tests::builders::{command, id, pair, registration};
use crate::queue::tests::rig::{NONE, Rig};
use crate::queue::tests::scheduler::groups::rig;
use crate::replica::reads::from_image::answer;
use crate::types::Level;
use crate::wire::message::{Reply, Request};

/// Returns a rig in which job 1 is stopping on the worker `w`.
fn rig_with_stopping_job(slots: u32, level: Level) -> Rig {
    let mut rig = rig(slots);
    rig.submit_commands([1]);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.cancel(1);
    rig.raise_level(level);
    rig.restore();
    rig
}

#[test]
fn stopping_attempt_counts_towards_the_load_from_level_8() {
    for (level, running, chosen) in [(Level::GROUPS, 0, "w"), (Level::RESILIENCE, 1, "x")] {
        let mut rig = rig_with_stopping_job(2, level);
        rig.register_command_worker("x", 2);
        rig.submit_commands([2]);
        rig.assign_one(2, "x", 1);
        rig.finish(2, true);
        let placed = place(&rig.machine, &|_, _| true, &Proposed::default(), &[command(3)]);
        assert_eq!(placed, Some(vec![pair(3, chosen, 1)]));
        let listed = answer(&rig.machine, &Request::ListWorkers);
        assert!(matches!(listed, Reply::Workers(workers) if workers[0].running == running));
    }
}

#[test]
fn slot_is_free_once_the_attempt_has_ended() {
    let ends: [fn(&mut Rig); 4] = [
        |rig| rig.finish(1, false),
        |rig| _ = rig.release("w", 1, &[(1, rig.fence(1))], false),
        |rig| _ = rig.register(registration("w", 2, 1, Serves::Commands)),
        |rig| _ = rig.apply(Command::ExpireAttempts(vec![(id(1), rig.fence(1))])),
    ];
    for end in ends {
        let mut rig = rig_with_stopping_job(1, Level::RESILIENCE);
        rig.submit_commands([2]);
        rig.advance_clock(8_000);
        assert_eq!(rig.start_scheduled_jobs(), NONE);
        assert_eq!(rig.assign(vec![pair(2, "w", 1)]), 0);
        let reasons = rig.machine.why(id(2)).unwrap().reasons;
        assert_eq!(reasons, [Reason::Full { workers: 1, running: 1, slots: 1 }]);
        end(&mut rig);
        assert_eq!(rig.start_scheduled_jobs(), [2]);
    }
}
