//! Owners share a queue by the resources that they hold, and by their numbers of running jobs.

use crate::jobs::command::Command;
use crate::jobs::job::{Serves, Status};
use crate::jobs::lease::ProcessClaim;
use crate::jobs::options::Options;
use crate::jobs::resources::Selection;
use crate::queue::scheduler::{Proposed, schedule};
use crate::queue::tests::builders::{number, registration, tags, worker};
use crate::queue::tests::rig::NONE;
use crate::queue::tests::scheduler::fleet::{Fleet, Host, host, in_group, owned_by, sized_options};
use crate::seeded_bugs::Bug;

fn gpus(count: u64) -> Options {
    sized_options(1, &[("gpu", count)])
}

fn lab(slots: u32, gpus: u64) -> Fleet {
    let mut fleet = Fleet::with_round_trips().at_newest_level();
    fleet.register("w", &Host { tags: &["a", "b"], ..host(slots, &[("gpu", gpus), ("mem", 999)]) });
    fleet
}

/// Returns the number of the last job.
fn submit(fleet: &mut Fleet, owner: &str, count: usize, options: Options) -> u64 {
    fleet.submit_all(std::iter::repeat_n(("q".to_owned(), owned_by(owner, options)), count))
}

/// Returns a group's running jobs, oldest first. The name "" selects the jobs without a group.
fn running(fleet: &Fleet, group: &str) -> Vec<u64> {
    let jobs = fleet.rig.machine.jobs.values().filter(|job| job.status == Status::Running);
    jobs.filter(|job| job.group().map_or("", |it| it.as_str()) == group)
        .map(|job| number(job.id))
        .collect()
}

/// Finishes a group's oldest running job, and returns the jobs that then start.
fn finish_one(fleet: &mut Fleet, group: &str) -> Vec<u64> {
    let job = running(fleet, group)[0];
    fleet.finish(job);
    fleet.start()
}

#[test]
fn owners_of_long_and_short_jobs_converge_to_equal_shares() {
    let with_memory = |mib| sized_options(1, &[("gpu", 1), ("mem", mib)]);
    let tagged = |tag| Options { tags: tags(&[tag]), ..gpus(1) };
    let cases = [
        (4, 4, Options::default(), Options::default()),
        (16, 4, gpus(1), gpus(1)),
        (16, 4, with_memory(64), with_memory(4)),
        (16, 4, with_memory(64), gpus(1)),
        (16, 4, tagged("a"), tagged("b")),
        (16, 6, gpus(2), gpus(1)),
        (16, 6, gpus(1), gpus(2)),
    ];
    for (case, (slots, devices, long, short)) in cases.into_iter().enumerate() {
        let fleet = &mut lab(slots, devices);
        submit(fleet, "long", 16, long);
        fleet.start();
        submit(fleet, "short", 16, short);
        while running(fleet, "long").len() > 2 {
            finish_one(fleet, "long");
        }
        for step in 1..12 {
            finish_one(fleet, if step % 5 == 0 { "long" } else { "short" });
            assert_eq!(
                ["long", "short"].map(|it| running(fleet, it).len()),
                [2, 2],
                "case {case}, step {step}"
            );
        }
    }
}

/// Returns a group's running jobs that hold a GPU, oldest first.
fn running_on_gpus(fleet: &Fleet, group: &str) -> Vec<u64> {
    let has_gpu = |job: &u64| fleet.rig.job(*job).slots_and_needs().needs.get("gpu") > 0;
    running(fleet, group).into_iter().filter(has_gpu).collect()
}

#[test]
fn owners_share_devices_evenly_whatever_else_they_run() {
    let mixed = |slots, mib| sized_options(slots, &[("gpu", 1), ("mem", mib)]);
    let cases = [(gpus(1), gpus(1)), (mixed(2, 64), mixed(1, 4)), (mixed(1, 4), mixed(2, 64))];
    for (case, (anns, bobs)) in cases.into_iter().enumerate() {
        let fleet = &mut Fleet::unchecked().at_newest_level();
        fleet.register("w", &host(32, &[("gpu", 4), ("mem", 999)]));
        submit(fleet, "bob", 6, Options::default());
        submit(fleet, "ann", 16, anns);
        fleet.start();
        submit(fleet, "bob", 16, bobs);
        // These fill the remaining slots, so that reservations become firm.
        submit(fleet, "eve", 64, Options::default());
        fleet.start();
        for (step, owner) in ["ann", "ann", "ann", "bob", "bob", "ann", "bob"].iter().enumerate() {
            fleet.finish(running_on_gpus(fleet, owner)[0]);
            fleet.start();
            finish_one(fleet, "eve");
            let held = ["ann", "bob"].map(|it| running_on_gpus(fleet, it).len());
            assert_eq!(held, if step == 0 { [3, 1] } else { [2, 2] }, "case {case}, step {step}");
        }
    }
}

/// In the last two cases, the large job's owner already runs a job of a similar size.
#[test]
fn smaller_jobs_do_not_take_a_reservation_that_has_idled_a_device() {
    let size = |slots, mib| sized_options(slots, &[("gpu", 1), ("mem", mib)]);
    for (case, (first, small, large)) in [
        (size(1, 60), size(1, 200), size(1, 850)),
        (size(1, 1), size(4, 1), size(14, 1)),
        (size(1, 440), size(1, 150), size(1, 440)),
        (size(1, 300), size(1, 300), size(1, 500)),
    ]
    .into_iter()
    .enumerate()
    {
        let fleet = &mut lab(16, 4);
        submit(fleet, "ann", 1, first);
        submit(fleet, "bob", 12, small);
        fleet.start();
        let large = submit(fleet, "ann", 1, large);
        for _ in 1..running(fleet, "bob").len() {
            assert_eq!(finish_one(fleet, "bob"), NONE, "case {case}");
        }
        assert_eq!(finish_one(fleet, "bob").first(), Some(&large), "case {case}");
    }
}

#[test]
fn larger_job_of_an_owner_with_less_takes_a_reservation_that_has_idled_a_device() {
    let size = |mib| sized_options(1, &[("gpu", 1), ("mem", mib)]);
    let fleet = &mut lab(16, 4);
    submit(fleet, "ann", 1, size(100));
    submit(fleet, "bob", 12, size(300));
    fleet.start();
    submit(fleet, "ann", 1, size(700));
    assert_eq!(finish_one(fleet, "bob"), NONE);
    let larger = submit(fleet, "eve", 1, size(800));
    assert_eq!(finish_one(fleet, "bob"), [larger]);
}

#[test]
fn large_job_yields_its_reservation_only_once() {
    for bugs in [&[][..], &[Bug::EndlessTakeovers]] {
        let (fleet, large) = (&mut lab(8, 4), sized_options(5, &[("gpu", 1)]));
        fleet.memory.bugs = bugs;
        submit(fleet, "ann", 1, gpus(1));
        submit(fleet, "bob", 8, large.clone());
        fleet.start();
        let own = submit(fleet, "ann", 1, large);
        submit(fleet, "eve", 8, Options::default());
        assert_eq!(fleet.start(), NONE);
        assert_eq!(finish_one(fleet, "bob"), [3], "Bob holds fewer GPUs");
        assert_eq!(finish_one(fleet, "bob").contains(&own), bugs.is_empty());
    }
}

/// Each owner has an endless job, so every start is a tie. Preferring the device in all of them
/// would starve the job that needs none.
#[test]
fn job_yields_one_tie_to_an_idle_device() {
    for sweepers in [&["bob"][..], &["ann"], &["ann", "bob"]] {
        let fleet = &mut lab(3, 4);
        ["ann", "bob"].into_iter().for_each(|it| _ = submit(fleet, it, 1, Options::default()));
        fleet.start();
        let plain = submit(fleet, "ann", 1, Options::default());
        sweepers.iter().for_each(|it| _ = submit(fleet, it, 8, gpus(1)));
        let [first] = fleet.start()[..] else { panic!("one slot is free") };
        assert_ne!(first, plain, "{sweepers:?}");
        fleet.finish(first);
        assert_eq!(fleet.start(), [plain], "{sweepers:?}");
    }
}

#[test]
fn job_of_an_idle_owner_yields_no_tie() {
    let fleet = &mut lab(1, 4);
    let plain = submit(fleet, "ann", 1, Options::default());
    submit(fleet, "ann", 1, gpus(1));
    submit(fleet, "bob", 1, gpus(1));
    assert_eq!(fleet.start(), [plain]);
}

/// Bob's job has the oldest turn, but passes every start on to Ann, who holds fewer GPUs.
#[test]
fn job_without_devices_starts_while_another_passes_its_starts_on() {
    for (slots, owner) in [(3, "ann"), (4, "eve")] {
        let fleet = &mut lab(slots, 4);
        submit(fleet, "bob", 1, gpus(1));
        submit(fleet, "ann", 1, Options::default());
        submit(fleet, "eve", usize::from(owner == "eve"), Options::default());
        fleet.start();
        ["ann", "bob"].into_iter().for_each(|it| _ = submit(fleet, it, 8, gpus(1)));
        let mut started = fleet.start();
        let plain = submit(fleet, owner, 1, Options::default());
        for _ in 0..3 {
            fleet.finish(*started.last().unwrap());
            started.extend(fleet.start());
        }
        assert!(started.contains(&plain), "{owner}: {started:?}");
    }
}

/// Bob and Eve have the oldest turns, and pass their starts on to Ann and Joe.
#[test]
fn two_resources_take_turns_while_both_starts_are_passed_on() {
    let fleet = &mut Fleet::with_round_trips().at_newest_level();
    fleet.register("w", &host(5, &[("gpu", 4), ("license", 4)]));
    let license = || sized_options(1, &[("license", 1)]);
    submit(fleet, "bob", 1, gpus(1));
    submit(fleet, "eve", 1, license());
    ["ann", "joe"].into_iter().for_each(|it| _ = submit(fleet, it, 1, Options::default()));
    fleet.start();
    for (owner, needs) in [("bob", gpus(1)), ("eve", license()), ("ann", gpus(1))] {
        submit(fleet, owner, 8, needs);
    }
    submit(fleet, "joe", 8, license());
    let mut owners = Vec::new();
    for _ in 0..6 {
        let [job] = fleet.start()[..] else { panic!("one slot is free") };
        owners.push(fleet.rig.job(job).group().unwrap().as_str().to_owned());
        fleet.finish(job);
    }
    assert_eq!(owners, ["ann", "joe", "ann", "joe", "ann", "joe"]);
}

#[test]
fn equal_jobs_of_a_less_busy_owner_do_not_take_a_reservation_again_and_again() {
    let fleet = &mut lab(8, 4);
    submit(fleet, "ann", 2, Options::default());
    submit(fleet, "bob", 4, gpus(4));
    fleet.start();
    let large = submit(fleet, "ann", 1, gpus(4));
    let small = submit(fleet, "eve", 1, gpus(1));
    assert_eq!(fleet.start(), NONE);
    let mut started = finish_one(fleet, "bob");
    for _ in 0..2 {
        fleet.finish(*started.last().unwrap());
        started.extend(fleet.start());
    }
    assert!(started.contains(&large) && started.contains(&small), "{started:?}");
}

#[test]
fn owners_who_hold_no_device_take_turns() {
    // With the fewer slots, the reservations are firm.
    for slots in [8, 4] {
        let fleet = &mut Fleet::unchecked().at_newest_level();
        fleet.register("w", &host(slots, &[("gpu", 1)]));
        submit(fleet, "ann", 2, Options::default());
        submit(fleet, "bob", 8, gpus(1));
        fleet.start();
        let next = submit(fleet, "ann", 8, gpus(1)) - 7;
        submit(fleet, "eve", 1, Options::default());
        fleet.start();
        let reasons = fleet.rig.machine.explain_job(fleet.rig.job(next).id).unwrap().reasons;
        assert!(reasons.iter().all(|it| it.name() != "fair_share"), "{reasons:?}");
        for (step, owner) in ["bob", "ann"].into_iter().cycle().take(6).enumerate() {
            let [job] = running_on_gpus(fleet, owner)[..] else { panic!("{slots}, step {step}") };
            fleet.finish(job);
            fleet.start();
        }
    }
}

#[test]
fn device_jobs_start_while_slots_are_scarce() {
    for sweeper in ["bob", "eve"] {
        let fleet = &mut Fleet::unchecked().at_newest_level();
        fleet.register("w", &host(24, &[("gpu", 8)]));
        submit(fleet, "ann", 12, Options::default());
        fleet.start();
        submit(fleet, sweeper, 72, Options::default());
        let mut short = fleet.start();
        for owner in ["ann", "bob"] {
            submit(fleet, owner, 60, gpus(1));
        }
        let mut busy = Vec::new();
        for _ in 0..60 {
            fleet.finish(short.remove(0));
            short.extend(fleet.start());
            busy.push(running_on_gpus(fleet, "ann").len() + running_on_gpus(fleet, "bob").len());
        }
        assert!(busy[12..].iter().sum::<usize>() >= 48 * 5, "{sweeper}: {busy:?}");
    }
}

#[test]
fn proposed_and_stopping_attempts_count_towards_the_devices_of_an_owner() {
    let fleet = &mut lab(16, 6);
    submit(fleet, "bob", 6, Options::default());
    let stopping = submit(fleet, "ann", 1, gpus(2));
    fleet.start();
    fleet.rig.cancel(stopping);
    submit(fleet, "ann", 8, gpus(1));
    submit(fleet, "bob", 8, gpus(1));
    let (mut proposed, mut singly) = (Proposed::default(), Vec::new());
    for _ in 0..4 {
        let pairs = schedule(&fleet.rig.machine, &|_, _| true, &proposed, 1);
        proposed.add(&pairs, &fleet.rig.machine);
        singly.push(number(pairs[0].job));
    }
    assert_eq!(singly, [16, 17, 8, 18]);
    assert_eq!(fleet.start(), singly);
}

#[test]
fn memory_is_not_shared_by_amount() {
    let fleet = &mut lab(4, 1);
    submit(fleet, "ann", 4, sized_options(1, &[("mem", 400)]));
    submit(fleet, "bob", 4, sized_options(1, &[("mem", 4)]));
    fleet.start();
    assert_eq!(["ann", "bob"].map(|it| running(fleet, it).len()), [2, 2]);
}

#[test]
fn owners_who_each_hold_least_of_one_resource_do_not_block_each_other() {
    let fleet = &mut Fleet::with_round_trips().at_newest_level();
    fleet.register("w", &host(8, &[("gpu", 2), ("license", 2)]));
    submit(fleet, "ann", 1, gpus(1));
    submit(fleet, "bob", 1, sized_options(1, &[("license", 1)]));
    fleet.start();
    for owner in ["ann", "bob"] {
        submit(fleet, owner, 1, sized_options(1, &[("gpu", 1), ("license", 1)]));
    }
    assert_eq!(fleet.start().len(), 1);
}

#[test]
fn why_names_the_owner_who_keeps_a_device_after_a_tie() {
    let fleet = &mut lab(16, 4);
    let waiting = ["ann", "bob"].map(|owner| submit(fleet, owner, 4, gpus(1)) - 1);
    fleet.start();
    for job in waiting {
        let text = fleet.rig.reason(job, "fair_share");
        assert!(text.contains("holds gpu=2 and has 2 running jobs"), "{text}");
    }
    assert!(fleet.rig.reason(waiting[0], "has_reservation").contains("unless another owner"));
    assert_eq!(finish_one(fleet, "bob"), [waiting[1]]);
}

#[test]
fn why_blames_no_owner_who_holds_more_devices() {
    let fleet = &mut lab(16, 4);
    submit(fleet, "bob", 6, Options::default());
    submit(fleet, "ann", 8, gpus(1));
    fleet.start();
    let job = submit(fleet, "bob", 1, gpus(1));
    let reasons = fleet.rig.machine.explain_job(fleet.rig.job(job).id).unwrap().reasons;
    let names: Vec<_> = reasons.iter().map(|it| it.name()).collect();
    assert_eq!(names, ["resources_busy", "has_reservation"]);
    assert_eq!(finish_one(fleet, "ann"), [job]);
}

#[test]
fn groups_without_owners_are_scheduled_round_robin() {
    let fleet = &mut lab(16, 4);
    submit(fleet, "", 8, in_group("long", gpus(1)));
    submit(fleet, "", 8, in_group("short", gpus(1)));
    submit(fleet, "ann", 1, gpus(5));
    assert_eq!(fleet.start(), [1, 9, 2, 10]);
    assert_eq!([(); 3].map(|()| finish_one(fleet, "short")), [[3], [11], [4]]);
}

#[test]
fn least_busy_owner_gets_the_next_device_at_equal_priority() {
    let fleet = &mut lab(16, 4);
    let waiting = submit(fleet, "ann", 8, gpus(1));
    submit(fleet, "bob", 8, gpus(1));
    fleet.start();
    let new = submit(fleet, "eve", 1, gpus(1));
    assert_eq!(
        fleet.rig.reason(waiting, "fair_share"),
        "Its owner 'ann' holds gpu=2 in this queue; 1 owner with less goes first."
    );
    let urgent = submit(fleet, "ann", 1, Options { priority: 9, ..gpus(1) });
    assert_eq!(finish_one(fleet, "bob"), [urgent]);
    assert_eq!(finish_one(fleet, "ann"), [new]);
}

#[test]
fn less_busy_owner_takes_over_a_reservation_of_the_same_size() {
    let fleet = &mut lab(5, 2);
    submit(fleet, "ann", 4, gpus(1));
    fleet.start();
    submit(fleet, "eve", 4, Options::default());
    assert_eq!(fleet.start(), [5, 6], "the last slot is reserved");
    let new = submit(fleet, "bob", 1, gpus(1));
    assert_eq!(finish_one(fleet, "ann"), [new]);
}

#[test]
fn job_that_needs_all_devices_starts_although_its_owner_is_busiest() {
    for (other_jobs, ends_together) in [(0, false), (2, false), (6, false), (6, true)] {
        let fleet = &mut lab(16, 4);
        (0..other_jobs).for_each(|_| _ = submit(fleet, "ann", 1, Options::default()));
        fleet.start();
        submit(fleet, "bob", 12, gpus(1));
        fleet.start();
        let large = submit(fleet, "ann", 1, gpus(4));
        for job in running(fleet, "bob") {
            assert!(ends_together || fleet.start().is_empty());
            fleet.finish(job);
        }
        assert_eq!(fleet.start(), [large], "{other_jobs} other jobs");
    }
}

#[test]
fn reservation_is_kept_while_the_jobs_of_another_owner_finish() {
    let fleet = &mut lab(16, 8);
    let second = submit(fleet, "ann", 2, gpus(3));
    submit(fleet, "bob", 12, gpus(1));
    [1, 3, 4, 5, 6, 7].into_iter().for_each(|job| assert!(fleet.rig.try_assign(job)));
    (0..2).for_each(|_| assert_eq!(finish_one(fleet, "bob"), NONE));
    assert_eq!(finish_one(fleet, "bob"), [second], "although Bob holds fewer by now");
}

#[test]
fn skipping_a_busy_owner_does_not_starve_ownerless_jobs() {
    let fleet = &mut lab(4, 4);
    submit(fleet, "long", 8, Options::default());
    fleet.start();
    submit(fleet, "short", 4, Options::default());
    submit(fleet, "", 4, Options::default());
    let starts = ["long", "short", "", "short"].map(|group| finish_one(fleet, group));
    assert_eq!(starts, [[9], [13], [10], [14]]);
}

#[test]
fn proposed_and_stopping_attempts_count_towards_the_owner_share() {
    let fleet = &mut lab(8, 4);
    submit(fleet, "ann", 2, Options::default());
    fleet.start().into_iter().for_each(|job| _ = fleet.rig.cancel(job));
    submit(fleet, "ann", 8, Options::default());
    submit(fleet, "bob", 8, Options::default());
    let (mut proposed, mut singly) = (Proposed::default(), Vec::new());
    for _ in 0..6 {
        let pairs = schedule(&fleet.rig.machine, &|_, _| true, &proposed, 1);
        proposed.add(&pairs, &fleet.rig.machine);
        singly.push(number(pairs[0].job));
    }
    assert_eq!(singly, [11, 12, 3, 13, 4, 14]);
    assert_eq!(fleet.start(), singly);
}

#[test]
fn device_holder_list_includes_a_cancelled_attempt_until_it_stops() {
    let fleet = &mut Fleet::with_round_trips().at_newest_level();
    let resources = [("gpu".to_owned(), "2,9,10".parse().unwrap())].into_iter().collect();
    let claim = ProcessClaim {
        id: fleet.process,
        kept: Vec::new(),
        resources,
        selection: Selection::default(),
        account: None,
    };
    fleet
        .rig
        .apply(Command::RegisterWorker(registration("w", 1, 4, Serves::Commands), Some(claim)));
    submit(fleet, "ann", 1, gpus(2));
    submit(fleet, "", 1, gpus(1));
    fleet.start();
    let holders = |fleet: &Fleet| -> Vec<String> {
        let all = fleet.rig.machine.worker_resources(&worker("w")).unwrap().holders;
        let each = all.iter().map(|it| {
            let owner = it.owner.as_ref().map_or("-", |name| name.as_str());
            format!("{} {} {owner}", it.device, number(it.job))
        });
        each.collect()
    };
    fleet.rig.cancel(1);
    assert_eq!(holders(fleet), ["2 1 ann", "9 1 ann", "10 2 -"]);
    fleet.finish(1);
    assert_eq!(holders(fleet), ["10 2 -"]);
}

#[test]
fn owners_share_a_device_although_one_also_needs_a_licence() {
    // The names sort before and after "gpu".
    for licence in ["ansys", "matlab"] {
        let fleet = &mut Fleet::unchecked().at_newest_level();
        fleet.register("w", &host(24, &[("gpu", 4), (licence, 8)]));
        submit(fleet, "ann", 6, Options::default());
        fleet.start();
        submit(fleet, "bob", 8, sized_options(1, &[("gpu", 1), (licence, 1)]));
        submit(fleet, "ann", 8, gpus(1));
        fleet.start();
        let held = ["ann", "bob"].map(|owner| running_on_gpus(fleet, owner).len());
        assert_eq!(held, [2, 2], "{licence}");
    }
}

#[test]
fn why_names_a_reservation_that_idles_devices() {
    let size = |mib| sized_options(1, &[("gpu", 1), ("mem", mib)]);
    let fleet = &mut lab(16, 4);
    submit(fleet, "ann", 1, size(600));
    let last = submit(fleet, "bob", 4, size(50));
    fleet.start();
    submit(fleet, "ann", 1, size(600));
    for _ in 0..3 {
        assert_eq!(finish_one(fleet, "bob"), NONE);
    }
    assert!(fleet.rig.reason(last, "worker_reserved").contains("is reserved for job"));
}
