//! Jobs with neutral options get their workers before their submit is applied.

use crate::jobs::command::{Command, Pair};
use crate::jobs::dependencies::JobIds;
use crate::jobs::job::NewJob;
use crate::jobs::lease::Lease;
use crate::jobs::options::{Options, Setup};
use crate::queue::scheduler::{Proposed, place};
use crate::queue::tests::builders::{id, tags};
use crate::queue::tests::scheduler::fleet::{Fleet, host, in_group, owned_by, sized_options};
use crate::types::{Millis, UniqueKey};

fn idle_fleet() -> Fleet {
    let mut fleet = Fleet::with_round_trips().at_newest_level();
    fleet.register("a", &host(4, &[]));
    fleet.register("b", &host(8, &[("gpu", 1)]));
    fleet.rig.register_command_worker("released", 6);
    fleet
}

fn placed(fleet: &Fleet, jobs: &[NewJob]) -> Option<Vec<Pair>> {
    place(&fleet.rig.machine, &|_, _| true, &Proposed::default(), jobs)
}

fn options(change: fn(&mut Options)) -> Options {
    let mut options = Options::default();
    change(&mut options);
    options
}

fn setup(change: fn(&mut Setup)) -> Options {
    let mut setup = Setup::default();
    change(&mut setup);
    Options { setup: setup.shared(), ..Options::default() }
}

#[test]
fn placement_at_submit_matches_the_scheduler_for_simple_options() {
    let neutral = [
        Options::default(),
        options(|it| it.meta = [("task", "mail")].into_iter().collect()),
        options(|it| (it.retries, it.backoff_ms, it.keep_output) = (3, 10, Some(1 << 20))),
        options(|it| (it.timeout_ms, it.ttl_ms) = (Some(9000), Some(9000))),
        setup(|it| (it.chdir, it.env) = (Some("/".into()), [("A".into(), "b".into())].into())),
        setup(|it| (it.lease, it.kill_after_ms) = (Some(Lease::Auto), Some(1))),
        setup(|it| (it.at_most_once, it.lease_min_ms) = (true, Some(60_000))),
    ];
    for per_entry in [1, 3, 14] {
        let mut fleet = idle_fleet();
        fleet.submit("other", options(|it| it.tags = tags(&["unmet"])));
        let jobs: Vec<_> =
            neutral.iter().cycle().take(14).map(|it| fleet.new_job("q", it.clone())).collect();
        for jobs in jobs.chunks(per_entry) {
            let pairs = placed(&fleet, jobs).unwrap();
            fleet.rig.apply(Command::SubmitJob(jobs.to_vec()));
            assert_eq!(pairs, fleet.schedule());
            assert_eq!(fleet.rig.assign(pairs), jobs.len());
        }
    }
}

#[test]
fn scheduling_options_disable_placement_at_submit() {
    let mut fleet = idle_fleet();
    for options in [
        options(|it| it.priority = 0),
        options(|it| it.delay_ms = Some(1)),
        options(|it| it.at_ms = Some(Millis(1))),
        options(|it| it.tags = tags(&["a"])),
        options(|it| it.unique = UniqueKey::new("key").ok()),
        options(|it| it.after = JobIds::new([id(1)])),
        options(|it| it.batch = Some(id(1))),
        options(|it| it.hold = true),
        in_group("a", Options::default()),
        owned_by("a", Options::default()),
        sized_options(2, &[]),
        sized_options(1, &[("gpu", 1)]),
    ] {
        let jobs = [Options::default(), options].map(|it| fleet.new_job("q", it));
        assert_eq!(placed(&fleet, &jobs), None, "{:?}", jobs[1].options);
    }
}

#[test]
fn placement_at_submit_does_not_overtake_other_queues() {
    let mut fleet = idle_fleet();
    let jobs = ["q", "q", "other"].map(|queue| fleet.new_job(queue, options(|it| it.retries = 1)));
    assert_eq!(placed(&fleet, &jobs), None);
    fleet.submit("other", Options::default());
    assert_eq!(placed(&fleet, &jobs[..2]), None);
    fleet.start();
    assert!(placed(&fleet, &jobs[..2]).is_some());
}
