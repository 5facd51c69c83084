//! Command workers with `--queue` and `--dedicated`.

use crate::jobs::options::Options;
use crate::queue::scheduler::{Proposed, place};
use crate::queue::tests::builders::{pair, tags};
use crate::queue::tests::rig::NONE;
use crate::queue::tests::scheduler::fleet::{Fleet, Host, host, sized_options};

fn tagged_options() -> Options {
    Options { tags: tags(&["gpu"]), ..Options::default() }
}

/// Asserts that neither the scheduler nor a stale assignment gives a job to `w`.
fn assert_rejected(fleet: &mut Fleet, job: u64, why: &str) {
    assert_eq!(fleet.start(), NONE);
    let incarnation = fleet.rig.incarnation("w").0;
    assert_eq!(fleet.rig.assign(vec![pair(job, "w", incarnation)]), 0);
    let reason = fleet.rig.reason(job, "workers_kept_for_others");
    assert!(reason.contains(why), "{reason}");
}

#[test]
fn worker_runs_only_the_commands_of_its_queues() {
    let mut fleet = Fleet::with_round_trips();
    fleet.register("w", &Host { queues: &["a", "b"], ..host(4, &[]) });
    for (queue, is_placed) in [("a", true), ("other", false)] {
        let job = [fleet.new_job(queue, Options::default())];
        let pairs = place(&fleet.rig.machine, &|_, _| true, &Proposed::default(), &job);
        assert_eq!(pairs.is_some(), is_placed);
    }
    let other = fleet.submit("other", Options::default());
    let own = [fleet.submit("a", Options::default()), fleet.submit("b", sized_options(2, &[]))];
    assert_eq!(fleet.start(), own);
    assert_rejected(&mut fleet, other, "worker w does not serve queue 'other'");
    fleet.register("w", &host(4, &[]));
    assert!(fleet.start().contains(&other), "a restart without --queue serves all queues");
}

#[test]
fn dedicated_worker_runs_only_jobs_needing_its_tags_or_resources() {
    let mut fleet = Fleet::with_round_trips();
    fleet.register("w", &Host { tags: &["gpu"], dedicated: true, ..host(8, &[("gpu", 2)]) });
    let others =
        [Options::default(), sized_options(2, &[])].map(|options| fleet.submit("q", options));
    let own = [tagged_options(), sized_options(1, &[("gpu", 1)])]
        .map(|options| fleet.submit("q", options));
    assert_eq!(fleet.start(), own);
    others.into_iter().for_each(|job| assert_rejected(&mut fleet, job, "(--dedicated)"));
}

#[test]
fn starts_on_a_dedicated_worker_do_not_skew_queue_round_robin() {
    let mut fleet = Fleet::with_round_trips();
    fleet.register("gpu", &Host { tags: &["gpu"], dedicated: true, ..host(1, &[]) });
    fleet.register("w", &host(1, &[]));
    fleet.submit_all((0..3).map(|_| ("rival".into(), Options::default())));
    assert_eq!(fleet.start(), [1]);
    let plain = fleet.submit("q", Options::default());
    let on_gpu = fleet.submit("q", tagged_options());
    assert_eq!(fleet.start(), [on_gpu]);
    fleet.finish(1);
    assert_eq!(fleet.start(), [plain]);
}
