//! Workers that cannot confirm an owner's account, and the accounts that workers declare.

use crate::jobs::command::{Command, Outcome};
use crate::jobs::duration::format_ms;
use crate::jobs::job::owners::CommandAccount;
use crate::jobs::job::{Serves, Status, Verdict};
use crate::jobs::lease::ProcessClaim;
use crate::jobs::next_step::NextStep::{self, AccountLookupFailed, AccountMissing};
use crate::jobs::options::{Options, Setup};
use crate::jobs::resources::{Resources, Selection};
use crate::queue::tests::builders::{registration, tags, worker};
use crate::queue::tests::rig::NONE;
use crate::queue::tests::scheduler::fleet::{Fleet, Host, host, in_group, owned_by, sized_options};
use crate::types::Level;

const ERROR: &str = "the account is not in the group";

/// The workers `a` and `b`, each with a tag of its name.
fn lab(slots: u32) -> Fleet {
    with_workers(Fleet::with_round_trips(), slots)
}

fn with_workers(fleet: Fleet, slots: u32) -> Fleet {
    let mut fleet = fleet.at_newest_level();
    for name in ["a", "b"] {
        fleet.register(name, &Host { tags: &[name], ..host(slots, &[]) });
    }
    fleet
}

fn submit(fleet: &mut Fleet, owner: &str, count: usize, options: Options) -> u64 {
    fleet.submit_all(std::iter::repeat_n(("q".to_owned(), owned_by(owner, options)), count))
}

fn on(name: &str) -> Options {
    Options { tags: tags(&[name]), ..Options::default() }
}

/// Starts jobs until none is left to start. The `bad` workers return Ann's jobs with `fault`.
/// Returns the jobs that keep running.
fn start(fleet: &mut Fleet, bad: &[&str], fault: NextStep) -> Vec<u64> {
    let mut running = Vec::new();
    for _ in 0..100 {
        let started = fleet.start();
        if started.is_empty() {
            return running;
        }
        for job in started {
            let is_anns = fleet.rig.job(job).owner().is_some_and(|it| it.as_str() == "ann");
            if is_anns && bad.contains(&fleet.worker_of(job)) {
                assert!(fleet.rig.try_report(job, Verdict::failed(ERROR.into()), fault));
            } else {
                running.push(job);
            }
        }
    }
    panic!("jobs are returned without a pause");
}

/// Like [`start`], now and then every 5 s.
fn run_for(fleet: &mut Fleet, seconds: u64, bad: &[&str], fault: NextStep) -> Vec<u64> {
    let mut running = start(fleet, bad, fault);
    for _ in 0..seconds / 5 {
        fleet.rig.advance_clock(5000);
        running.extend(start(fleet, bad, fault));
    }
    running
}

fn failed(fleet: &Fleet) -> u64 {
    fleet.rig.machine.counts().failed
}

#[test]
fn jobs_wait_for_a_busy_worker_that_has_the_account() {
    let setup = Setup { at_most_once: true, ..Setup::default() };
    for options in [Options::default(), Options { setup: setup.shared(), ..Options::default() }] {
        let fleet = &mut with_workers(Fleet::unchecked(), 1);
        let long = submit(fleet, "bob", 1, on("b"));
        fleet.start();
        let last = submit(fleet, "ann", 3, options);
        assert_eq!(run_for(fleet, 300, &["a"], AccountMissing), NONE);
        assert!(fleet.rig.reason(last, "owner_account").contains("is missing on a."));
        let reasons = fleet.rig.machine.explain_job(fleet.rig.job(last).id).unwrap().reasons;
        assert_eq!(reasons[1].name(), "workers_full");
        let other = submit(fleet, "eve", 1, Options::default());
        assert_eq!(fleet.start(), [other], "the worker does not pause");
        for job in long..last {
            fleet.finish(job);
            assert_eq!(start(fleet, &["a"], AccountMissing), [job + 1]);
            assert_eq!(fleet.rig.status_and_attempt(job + 1), (Status::Running, 1));
        }
    }
}

#[test]
fn jobs_fail_once_every_worker_has_missed_the_account_for_45_s() {
    let fleet = &mut with_workers(Fleet::unchecked(), 2);
    let last = submit(fleet, "ann", 20, Options::default());
    run_for(fleet, 40, &["a", "b"], AccountMissing);
    assert_eq!(failed(fleet), 0);
    run_for(fleet, 5, &["a", "b"], AccountMissing);
    assert_eq!((failed(fleet), fleet.rig.error(last).as_str()), (20, ERROR));
    assert_eq!(fleet.rig.status_and_attempt(1), (Status::Failed, 1));
}

#[test]
fn worker_that_cannot_run_a_job_does_not_keep_it_from_failing() {
    let fleet = &mut lab(1);
    submit(fleet, "ann", 1, on("a"));
    run_for(fleet, 45, &["a"], AccountMissing);
    assert_eq!(failed(fleet), 1);
}

#[test]
fn job_only_waits_after_a_lookup_error() {
    let fleet = &mut lab(1);
    let job = submit(fleet, "ann", 1, Options::default());
    run_for(fleet, 40, &["a", "b"], AccountMissing);
    fleet.rig.advance_clock(5000);
    run_for(fleet, 100, &["a", "b"], AccountLookupFailed);
    assert!(fleet.rig.reason(job, "owner_account").contains("'ann' fails on a, b."));
    run_for(fleet, 40, &["a", "b"], AccountMissing);
    fleet.rig.advance_clock(5000);
    assert_eq!((fleet.start(), failed(fleet)), (vec![job], 0));
}

#[test]
fn started_job_resets_the_time_that_an_account_is_missing() {
    let fleet = &mut lab(2);
    for _ in 0..3 {
        let job = submit(fleet, "ann", 1, on("a"));
        assert_eq!(run_for(fleet, 30, &["a"], AccountMissing), NONE);
        fleet.rig.advance_clock(5000);
        assert_eq!(fleet.start(), [job]);
        fleet.rig.advance_clock(3000);
        fleet.finish(job);
    }
}

#[test]
fn new_and_retried_jobs_reach_a_repaired_worker() {
    for is_retry in [false, true] {
        let fleet = &mut lab(1);
        let mut job = submit(fleet, "ann", 1, Options::default());
        run_for(fleet, 45, &["a", "b"], AccountMissing);
        assert_eq!(failed(fleet), 1);
        match is_retry {
            true => _ = fleet.rig.retry(job),
            false => job = submit(fleet, "ann", 1, Options::default()),
        }
        assert_eq!(run_for(fleet, 5, &["a"], AccountMissing), [job]);
    }
}

#[test]
fn restart_of_the_only_good_worker_fails_no_job() {
    let fleet = &mut lab(1);
    let long = submit(fleet, "bob", 1, on("b"));
    fleet.start();
    submit(fleet, "ann", 2, Options::default());
    run_for(fleet, 60, &["a"], AccountMissing);
    fleet.finish(long);
    fleet.rig.lose_worker("b", fleet.rig.incarnation("b").0);
    run_for(fleet, 40, &["a"], AccountMissing);
    assert_eq!(failed(fleet), 0);
    run_for(fleet, 5, &["a"], AccountMissing);
    assert_eq!(failed(fleet), 2);
}

#[test]
fn large_job_reserves_only_a_worker_that_has_the_account() {
    let fleet = &mut lab(2);
    submit(fleet, "bob", 6, on("b"));
    assert_eq!(fleet.start(), [1, 2]);
    let large = submit(fleet, "ann", 1, sized_options(2, &[]));
    assert_eq!(start(fleet, &["a"], AccountMissing), NONE);
    fleet.finish(1);
    assert_eq!(run_for(fleet, 10, &["a"], AccountMissing), NONE, "the free slot stays reserved");
    let other = submit(fleet, "eve", 1, on("a"));
    assert_eq!(fleet.start(), [other]);
    fleet.finish(2);
    assert_eq!(fleet.start(), [large]);
}

#[test]
fn large_job_keeps_its_reservation_against_another_queue() {
    let fleet = &mut with_workers(Fleet::unchecked(), 2);
    fleet.submit_all(std::iter::repeat_n(("other".to_owned(), owned_by("bob", on("b"))), 6));
    assert_eq!(fleet.start(), [1, 2]);
    let large = submit(fleet, "ann", 1, sized_options(2, &[]));
    assert_eq!(start(fleet, &["a"], AccountMissing), NONE);
    fleet.finish(1);
    assert_eq!(run_for(fleet, 700, &["a"], AccountMissing), [3], "the other queue has its turn");
    fleet.finish(2);
    assert_eq!(run_for(fleet, 600, &["a"], AccountMissing), NONE, "the free slot stays reserved");
    fleet.finish(3);
    assert_eq!(fleet.start(), [large]);
}

#[test]
fn large_job_that_blocks_no_other_tries_a_repaired_worker() {
    let fleet = &mut lab(2);
    submit(fleet, "bob", 1, on("b"));
    fleet.start();
    let large = submit(fleet, "ann", 1, sized_options(2, &[]));
    assert_eq!(run_for(fleet, 30, &["a"], AccountLookupFailed), NONE);
    assert_eq!(run_for(fleet, 5, &[], AccountLookupFailed), [large]);
}

#[test]
fn large_job_gives_up_its_reservation_for_a_repaired_worker() {
    let fleet = &mut lab(2);
    submit(fleet, "bob", 3, on("b"));
    assert_eq!(fleet.start(), [1, 2]);
    let large = submit(fleet, "ann", 1, sized_options(2, &[]));
    assert_eq!(start(fleet, &["a"], AccountMissing), NONE);
    fleet.finish(1);
    assert_eq!(run_for(fleet, 55, &[], AccountMissing), NONE);
    assert!(run_for(fleet, 5, &[], AccountMissing).contains(&large));
}

fn reason_names(fleet: &Fleet, job: u64) -> Vec<String> {
    let reasons = fleet.rig.machine.explain_job(fleet.rig.job(job).id).unwrap().reasons;
    reasons.iter().map(|it| it.name().to_owned()).collect()
}

/// Returns the time within which `why` promises to try a repaired worker.
fn promised_retry_ms(fleet: &Fleet, job: u64) -> u64 {
    let text = fleet.rig.reason(job, "owner_account");
    let promises = |ms: &u64| text.contains(&format!("tried again within {}, or", format_ms(*ms)));
    (1..2000).map(|seconds| seconds * 1000).find(promises).expect(&text)
}

#[test]
fn why_names_an_avoided_worker_until_it_is_tried_again() {
    for failure_s in [10, 400] {
        let fleet = &mut with_workers(Fleet::unchecked(), 2);
        let blocked = submit(fleet, "bob", 3, on("b"));
        assert_eq!(fleet.start(), [1, 2]);
        let large = submit(fleet, "ann", 1, sized_options(2, &[]));
        assert_eq!(run_for(fleet, failure_s, &["a"], AccountMissing), NONE);
        fleet.finish(1);
        for _ in 0..10 {
            assert_eq!(run_for(fleet, 5, &["a"], AccountMissing), NONE);
            assert!(fleet.rig.reason(large, "owner_account").contains("is missing on a."));
            assert!(fleet.rig.reason(large, "has_reservation").contains(" b"));
            assert!(reason_names(fleet, blocked).contains(&"worker_reserved".into()));
            assert!(!reason_names(fleet, large).contains(&"next".into()));
        }
        fleet.rig.advance_clock(promised_retry_ms(fleet, large) - 1000);
        assert_eq!(fleet.start(), NONE);
        fleet.rig.advance_clock(1000);
        assert!(fleet.start().contains(&large));
    }
}

#[test]
fn why_promises_an_early_retry_to_a_job_that_reserves_no_other_worker() {
    for (options, bad) in [(Options::default(), &["a"][..]), (sized_options(2, &[]), &["a", "b"])] {
        let fleet = &mut with_workers(Fleet::unchecked(), 2);
        submit(fleet, "bob", 2, on("b"));
        fleet.start();
        if bad.contains(&"b") {
            (1..=2).for_each(|job| fleet.finish(job));
        }
        let job = submit(fleet, "ann", 1, options);
        assert_eq!(run_for(fleet, 200, bad, AccountLookupFailed), NONE);
        assert_eq!(promised_retry_ms(fleet, job), 5000);
        assert_eq!(run_for(fleet, 5, &[], AccountLookupFailed), [job]);
    }
}

#[test]
fn why_says_that_the_only_worker_is_full_although_it_is_doubtful() {
    let fleet = &mut lab(1);
    let job = submit(fleet, "ann", 1, on("a"));
    assert_eq!(start(fleet, &["a"], AccountMissing), NONE);
    let other = submit(fleet, "bob", 1, on("a"));
    assert_eq!(run_for(fleet, 10, &[], AccountMissing), [other]);
    assert_eq!(reason_names(fleet, job)[..2], ["owner_account", "workers_full"]);
}

#[test]
fn checks_are_forgotten_once_no_job_waits() {
    let fleet = &mut lab(1);
    submit(fleet, "ann", 1, Options::default());
    run_for(fleet, 45, &["a", "b"], AccountMissing);
    assert!(fleet.rig.machine.accounts.has_failed_checks());
    run_for(fleet, 310, &[], AccountMissing);
    assert!(!fleet.rig.machine.accounts.has_failed_checks());
}

#[test]
fn job_of_another_owner_passes_a_waiting_job_in_its_group() {
    let fleet = &mut lab(1);
    submit(fleet, "ann", 2, in_group("course", Options::default()));
    let other = submit(fleet, "bob", 1, in_group("course", Options::default()));
    assert_eq!(start(fleet, &["a", "b"], AccountLookupFailed), [other]);
}

#[test]
fn returns_keep_the_ttl_and_the_earlier_attempts() {
    let fleet = &mut lab(1);
    let retried = submit(fleet, "ann", 1, Options { retries: 1, backoff_ms: 0, ..on("a") });
    fleet.start();
    fleet.rig.fail(retried, NextStep::Usual);
    let brief = submit(fleet, "ann", 1, Options { ttl_ms: Some(20_000), ..on("b") });
    run_for(fleet, 60, &["a", "b"], AccountLookupFailed);
    assert_eq!(fleet.rig.view(retried).past[0].attempt, 1);
    assert_eq!(fleet.rig.status(brief), Status::Failed);
}

#[test]
fn worker_declares_its_account_after_the_level_has_risen() {
    let fleet = &mut Fleet::with_round_trips();
    let (id, account) = (fleet.process, CommandAccount::new("jobs", Some("lab")));
    let register = |account| {
        let (resources, selection) = (Resources::NONE, Selection::default());
        let claim = ProcessClaim { id, kept: Vec::new(), resources, selection, account };
        Command::RegisterWorker(registration("w", 1, 4, Serves::Commands), Some(claim))
    };
    fleet.rig.apply(register(None));
    assert!(fleet.rig.machine.accounts_of_command_workers().is_empty());
    fleet.rig.raise_level(Level::SHARING);
    assert_eq!(fleet.rig.machine.accounts_of_command_workers(), [(worker("w"), None)].into());
    let declaration = register(Some(Box::new(account.clone())));
    assert_eq!(fleet.rig.apply(declaration), Outcome::ProcessRegistered(Vec::new()));
    assert_eq!(fleet.rig.machine.account_of_worker(&worker("w")), Some(&account));
    fleet.rig.lose_worker("w", 1);
    assert_eq!(fleet.rig.machine.account_of_worker(&worker("w")), None);
}
