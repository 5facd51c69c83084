//! Turns, limits, rates and order of groups, and how `why` explains them.

use crate::jobs::command::{Command, Limits, Outcome, QueueOutcome, Registration, SubmitOutcome};
use crate::jobs::filter::Filter;
use crate::jobs::groups::GroupRuleChange;
use crate::jobs::job::{Body, NewJob, Serves};
use crate::jobs::next_step::{AttemptNote, Note};
use crate::jobs::options::{Options, Tags};
use crate::jobs::queue_rules::{QueueChange, Rate};
use crate::jobs::reason::Reason;
use crate::queue::tests::builders::{
    command, id, pair, payload, queue, registration, tags, update,
};
use crate::queue::tests::rig::{NONE, Rig};
use crate::types::{GroupName, Level, Tag};

/// Creates a rig at level 7 with the worker `w`.
pub(crate) fn rig(slots: u32) -> Rig {
    Rig::at_level(Level::GROUPS).with_worker(slots)
}

/// Builds a command. An empty name means no group.
pub(crate) fn member(number: u64, name: &str, group: &str) -> NewJob {
    NewJob { queue: queue(name), ..member_with(number, group, Options::default()) }
}

/// Builds a command in the queue `q`.
pub(crate) fn member_with(number: u64, group: &str, options: Options) -> NewJob {
    let options = Options::shared(Options { group: GroupName::new(group).ok(), ..options });
    NewJob { queue: queue("q"), options, ..command(number) }
}

/// Submits one job for each name to the queue `q`, numbered from `first`.
pub(crate) fn submit_to_groups(rig: &mut Rig, first: u64, groups: &[&str]) {
    rig.submit_all((first..).zip(groups).map(|(number, group)| member(number, "q", group)));
}

pub(crate) fn set_rule(rig: &mut Rig, change: GroupRuleChange) {
    let outcome = rig.apply(Command::ChangeGroupRules(queue("q"), change));
    assert!(matches!(outcome, Outcome::QueueChanged(QueueOutcome::Changed { .. })));
}

/// Completes up to `count` jobs on a worker that has one slot, and returns their order.
fn run_jobs_one_by_one(rig: &mut Rig, count: usize) -> Vec<u64> {
    let next = || rig.start_scheduled_jobs().pop().inspect(|number| rig.finish(*number, true));
    std::iter::from_fn(next).take(count).collect()
}

fn group_count(rig: &Rig) -> u64 {
    rig.machine.groups(&queue("q"), 0).count
}

#[test]
fn new_group_is_not_starved_by_a_flood_even_after_a_restore() {
    let mut rig = rig(1);
    submit_to_groups(&mut rig, 1, &["flood"; 9]);
    assert_eq!(run_jobs_one_by_one(&mut rig, 2), [1, 2]);
    submit_to_groups(&mut rig, 11, &["small", "small", "", ""]);
    rig.restore();
    assert_eq!(run_jobs_one_by_one(&mut rig, 7), [11, 13, 3, 12, 14, 4, 5]);
}

#[test]
fn stream_of_new_groups_does_not_starve_an_old_one() {
    let mut rig = rig(1);
    submit_to_groups(&mut rig, 1, &["old"; 3]);
    let mut order = run_jobs_one_by_one(&mut rig, 1);
    for number in 11..15 {
        submit_to_groups(&mut rig, number, &[&format!("new {number}")]);
        order.extend(run_jobs_one_by_one(&mut rig, 1));
    }
    assert_eq!(order, [1, 11, 2, 12, 13]);
}

#[test]
fn priority_overrides_round_robin() {
    let mut rig = rig(1);
    submit_to_groups(&mut rig, 1, &["a"]);
    for number in [2, 3] {
        rig.submit(member_with(number, "b", Options { priority: 9, ..Options::default() }));
    }
    assert_eq!(run_jobs_one_by_one(&mut rig, 9), [2, 3, 1]);
}

#[test]
fn queues_are_scheduled_round_robin_only_from_level_7() {
    for (level, expected) in [(Level::CORRECTIONS, [1, 2, 3, 4]), (Level::GROUPS, [1, 4, 2, 3])] {
        let mut rig = Rig::at_level(level);
        rig.register_command_worker("w", 1);
        for (number, name) in (1..).zip(["bulk", "bulk", "bulk", "mail"]) {
            rig.submit(member(number, name, ""));
        }
        assert_eq!(run_jobs_one_by_one(&mut rig, 9), expected);
    }
}

#[test]
fn starting_a_tagged_job_advances_the_queue_round_robin() {
    let tags = Tags::new([Tag::new("x").unwrap()]);
    for group in ["", "g"] {
        let mut rig = Rig::at_level(Level::GROUPS);
        let worker = registration("w", 1, 1, Serves::Commands);
        rig.register(Registration { tags: tags.clone(), ..worker });
        rig.submit(member_with(1, group, Options { tags: tags.clone(), ..Options::default() }));
        rig.submit(member(2, "q", ""));
        rig.submit(member(11, "other", ""));
        assert_eq!(run_jobs_one_by_one(&mut rig, 3), [1, 11, 2]);
    }
}

/// The queue's limit keeps its last job waiting beside an idle worker, so that line keeps its turn.
#[test]
fn job_waiting_for_other_workers_does_not_skew_queue_round_robin() {
    let tags = |name| Tags::new([Tag::new(name).unwrap()]);
    let needs = |name| Options { tags: tags(name), ..Options::default() };
    let payloads = registration("idle", 1, 1, Serves::Payloads(vec![queue("q")]));
    let tagged = Registration { tags: tags("y"), ..registration("idle", 1, 1, Serves::Commands) };
    for (idle, last) in [(payloads, payload(4, "q", b"")), (tagged, member_with(4, "", needs("y")))]
    {
        let mut rig = Rig::at_level(Level::GROUPS);
        rig.register(Registration { tags: tags("x"), ..registration("w", 1, 1, Serves::Commands) });
        rig.register(idle);
        rig.apply(Command::ChangeQueue(queue("q"), QueueChange::Limit(Some(1))));
        (1..=3).for_each(|number| _ = rig.submit(member_with(number, "", needs("x"))));
        rig.submit(last);
        rig.submit(NewJob { queue: queue("other"), ..member_with(11, "", needs("x")) });
        assert_eq!(run_jobs_one_by_one(&mut rig, 1), [1]);
        assert_eq!(rig.start_scheduled_jobs(), [11, 4]);
    }
}

#[test]
fn job_waiting_for_other_workers_does_not_favour_ungrouped_jobs() {
    let tags = |name| Tags::new([Tag::new(name).unwrap()]);
    let needs = |name| Options { tags: tags(name), ..Options::default() };
    let mut rig = Rig::at_level(Level::GROUPS);
    for name in ["x", "y"] {
        let worker = registration(name, 1, 1, Serves::Commands);
        rig.register(Registration { tags: tags(name), ..worker });
    }
    rig.apply(Command::ChangeQueue(queue("q"), QueueChange::Limit(Some(1))));
    (1..=3).for_each(|number| _ = rig.submit(member_with(number, "", needs("x"))));
    rig.submit(member_with(4, "", needs("y")));
    rig.submit(member_with(11, "g", needs("x")));
    assert_eq!(run_jobs_one_by_one(&mut rig, 5), [1, 11, 2, 3, 4]);
}

/// A queue with more than 32 sets of tags does not update the turns of lines with several tags.
#[test]
fn queue_with_many_tag_sets_is_scheduled_round_robin() {
    let needs = |names: &[&str]| Options { tags: tags(names), ..Options::default() };
    for rival in [member(11, "other", ""), member(11, "q", "g")] {
        let mut rig = Rig::at_level(Level::GROUPS);
        let worker = registration("w", 1, 1, Serves::Commands);
        rig.register(Registration { tags: tags(&["a", "b"]), ..worker });
        submit_to_groups(&mut rig, 1, &[""; 3]);
        rig.submit(member_with(4, "", needs(&["a", "b"])));
        for number in 100..132 {
            rig.submit(member_with(number, "", needs(&[&format!("unserved{number}")])));
        }
        rig.submit(rival);
        assert_eq!(run_jobs_one_by_one(&mut rig, 5), [1, 11, 2, 3, 4]);
    }
}

#[test]
fn queue_backlog_on_one_tag_does_not_starve_its_jobs_with_another_tag() {
    let tags = |name| Tags::new([Tag::new(name).unwrap()]);
    let needs = |name| Options { tags: tags(name), ..Options::default() };
    let mut rig = Rig::at_level(Level::GROUPS);
    for name in ["x", "y"] {
        rig.register(Registration {
            tags: tags(name),
            ..registration(name, 1, 1, Serves::Commands)
        });
    }
    // The limit is below the number of free slots, but the queue cannot use that many.
    rig.register_command_worker("unrelated", 32);
    rig.apply(Command::ChangeQueue(queue("q"), QueueChange::Limit(Some(10))));
    for number in 1..=5 {
        rig.submit(NewJob { queue: queue("other"), ..member_with(number, "", needs("x")) });
        rig.submit(member_with(10 + number, "", needs("y")));
    }
    let mut started = rig.start_scheduled_jobs();
    rig.submit(member_with(21, "", needs("x")));
    for _ in 0..2 {
        started.iter().for_each(|number| rig.finish(*number, true));
        started = rig.start_scheduled_jobs();
    }
    assert_eq!(started, [13, 21]);
}

#[test]
fn limit_applies_to_each_group_and_not_to_ungrouped_jobs() {
    let mut rig = rig(9);
    set_rule(&mut rig, GroupRuleChange::Limit(Some(1)));
    submit_to_groups(&mut rig, 1, &["a", "a", "b", "", ""]);
    assert_eq!(rig.start_scheduled_jobs(), [1, 3, 4, 5]);
    assert_eq!(rig.assign(vec![pair(2, "w", 1)]), 0);
    let text = rig.reason(2, "group_at_limit");
    assert!(text.contains("'a'") && text.contains("1 of 1"), "{text}");
    assert!(text.contains(&id(1).to_string()), "{text}");
    set_rule(&mut rig, GroupRuleChange::Limit(None));
    assert_eq!(rig.start_scheduled_jobs(), [2]);
}

#[test]
fn cancelled_attempt_counts_towards_the_group_limit_until_it_stops() {
    let mut rig = rig(9);
    set_rule(&mut rig, GroupRuleChange::OrderedLimit(1));
    submit_to_groups(&mut rig, 1, &["a", "a"]);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    let fence = rig.fence(1);
    rig.cancel(1);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    assert!(rig.reason(2, "group_at_limit").contains("cancelled, still stopping"));
    rig.report(update(1, fence, false));
    assert_eq!(rig.start_scheduled_jobs(), [2]);
}

#[test]
fn group_order_survives_retries_and_worker_loss() {
    let mut rig = rig(9);
    set_rule(&mut rig, GroupRuleChange::OrderedLimit(1));
    rig.submit(member_with(
        1,
        "a",
        Options { retries: 1, backoff_ms: 1_000, ..Options::default() },
    ));
    rig.submit(member_with(2, "a", Options { priority: 9, ..Options::default() }));
    submit_to_groups(&mut rig, 3, &["a", "a"]);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.finish(1, false);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    let text = rig.reason(3, "group_order");
    assert!(text.contains("2 jobs are ahead") && text.contains("which is retried at"), "{text}");
    rig.advance_clock(2_000);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    rig.finish(1, true);
    assert_eq!(rig.start_scheduled_jobs(), [2]);
    rig.lose_worker("w", 1);
    rig.register_command_worker("other", 9);
    assert_eq!(rig.start_scheduled_jobs(), [2]);

    // A dead job no longer blocks its group. After a manual retry, it goes first again.
    rig.finish(2, false);
    assert_eq!(rig.start_scheduled_jobs(), [3]);
    rig.apply(Command::retrying(vec![id(2)]));
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    rig.finish(3, true);
    assert_eq!(run_jobs_one_by_one(&mut rig, 9), [2, 4]);
    assert_eq!(group_count(&rig), 0);
}

#[test]
fn empty_group_keeps_its_rate_state_for_one_period() {
    let mut rig = rig(9);
    set_rule(&mut rig, GroupRuleChange::Rate(Some(Rate { count: 1, per_ms: 1_000 })));
    submit_to_groups(&mut rig, 1, &["a"]);
    assert_eq!(run_jobs_one_by_one(&mut rig, 9), [1]);
    submit_to_groups(&mut rig, 2, &["a", "b"]);
    assert_eq!(run_jobs_one_by_one(&mut rig, 9), [3]);
    assert!(rig.reason(2, "group_rate").contains("at most 1 job in 1s"));
    rig.advance_clock(999);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    rig.advance_clock(1);
    assert_eq!(run_jobs_one_by_one(&mut rig, 9), [2]);
    assert_eq!(group_count(&rig), 1);
    rig.advance_clock(1_000);
    assert_eq!(group_count(&rig), 0);
}

#[test]
fn group_limit_drop_is_immediate_and_raise_unblocks_over_several_entries() {
    let mut rig = rig(2_000);
    let jobs = (0..1_200).map(|at| member(1 + at, "q", &format!("g{}", at % 600)));
    rig.apply(Command::SubmitJob(jobs.collect()));
    assert_eq!(rig.assign((1..=600).map(|number| pair(number, "w", 1)).collect()), 600);
    set_rule(&mut rig, GroupRuleChange::Limit(Some(1)));
    assert_eq!(rig.assign((601..=1_200).map(|number| pair(number, "w", 1)).collect()), 0);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    set_rule(&mut rig, GroupRuleChange::Limit(Some(2)));
    rig.restore();
    let mut counts = Vec::new();
    while counts.iter().sum::<usize>() < 600 && counts.len() < 5 {
        counts.push(rig.start_scheduled_jobs().len());
    }
    assert!(counts.len() > 1 && counts.iter().sum::<usize>() == 600, "{counts:?}");
}

#[test]
fn explain_counts_groups_ahead_and_names_running_jobs_that_await_the_job() {
    let mut rig = rig(9);
    rig.apply(Command::ChangeQueue(queue("q"), QueueChange::Limit(Some(1))));
    submit_to_groups(&mut rig, 1, &["a", "b", "c", "d"]);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    assert!(rig.reason(4, "turn").contains("behind 2 other groups"));
    rig.apply(Command::NoteAttempt(AttemptNote::new(id(1), rig.fence(1), Note::Awaits(id(4)))));
    let text = rig.reason(4, "holders_waiting");
    assert!(text.contains(&format!("job {} waits for this job", id(1))), "{text}");
}

#[test]
fn groups_are_listed_busiest_first_and_jobs_filter_by_group() {
    let mut rig = rig(1);
    submit_to_groups(&mut rig, 1, &["b", "a", "b", "c", "b", "c", ""]);
    rig.start_scheduled_jobs();
    let groups = rig.machine.groups(&queue("q"), 2);
    let rows = groups.busiest.iter().map(|it| (it.name.as_str(), it.pending, it.running));
    assert_eq!((groups.count, rows.collect()), (3, vec![("b", 2, 1), ("c", 2, 0)]));
    let filter = Filter { group: GroupName::new("c").ok(), limit: 9, ..Filter::default() };
    let listed: Vec<_> = rig.machine.list(&filter).0.iter().map(|view| view.id).collect();
    assert_eq!(listed, [id(4), id(6)]);
}

#[test]
fn rate_change_delays_only_groups_that_have_just_started_a_job() {
    let mut rig = rig(9);
    set_rule(&mut rig, GroupRuleChange::Rate(Some(Rate { count: 10, per_ms: 1_000 })));
    submit_to_groups(&mut rig, 1, &["a", "a"]);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    submit_to_groups(&mut rig, 3, &["b", "b"]);
    set_rule(&mut rig, GroupRuleChange::Rate(Some(Rate { count: 1, per_ms: 3_600_000 })));
    assert_eq!(rig.start_scheduled_jobs(), [3]);
    rig.advance_clock(1_000);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
}

#[test]
fn jobs_of_a_group_with_equal_options_share_one_allocation() {
    let mut rig = rig(1);
    submit_to_groups(&mut rig, 1, &["a", "a"]);
    rig.submit(member_with(3, "a", Options { retries: 2, ..Options::default() }));
    let options = |number| rig.machine.job(id(number)).unwrap().options();
    assert!(std::ptr::eq(options(1), options(2)));
    assert_eq!([1, 2, 3].map(|number| options(number).retries), [0, 0, 2]);
}

#[test]
fn job_blocked_by_its_group_limit_counts_as_waiting() {
    let mut rig = rig(9);
    set_rule(&mut rig, GroupRuleChange::Limit(Some(1)));
    submit_to_groups(&mut rig, 1, &["a", "a"]);
    assert_eq!(rig.start_scheduled_jobs(), [1]);
    assert_eq!(rig.machine.first_waiting(&queue("q")).map(|job| job.id), Some(id(2)));
}

#[test]
fn explain_names_the_limit_on_tag_combinations() {
    let mut rig = rig(9);
    for number in 1..=32 {
        let tags = Tags::new([Tag::new(format!("t{number}").as_str()).unwrap()]);
        rig.submit(member_with(number, "a", Options { tags, priority: 9, ..Options::default() }));
    }
    submit_to_groups(&mut rig, 33, &["a"]);
    assert_eq!(rig.start_scheduled_jobs(), NONE);
    assert!(rig.reason(33, "group_tag_limit").contains("33 combinations"));
    assert!(!rig.machine.why(id(33)).unwrap().reasons.contains(&Reason::Next));
    rig.cancel(1);
    assert_eq!(rig.start_scheduled_jobs(), [33]);
}

#[test]
fn rejection_at_the_memory_limit_also_rejects_later_group_members() {
    use SubmitOutcome::{Created, Exhausted, Known};
    let mut rig = rig(9);
    submit_to_groups(&mut rig, 1, &["a"]);
    let resident_bytes_max = rig.machine.resident_bytes() + 20_000;
    rig.apply(Command::SetLimits(Limits { resident_bytes_max, ..Limits::default() }));
    let words = ["echo".to_owned(), "x".repeat(30_000)];
    let large = NewJob { body: Body::Command(words.into()), ..member(2, "q", "a") };
    let later = [(3, "q", "a"), (1, "q", "a"), (4, "q", "b"), (5, "p", "a"), (6, "q", "")];
    let later = later.map(|(number, name, group)| member(number, name, group));
    let outcome = rig.apply(Command::SubmitJob(std::iter::once(large).chain(later).collect()));
    let expected = vec![Exhausted, Exhausted, Known, Created, Created, Created];
    assert_eq!(outcome, Outcome::Submitted(expected));
}
