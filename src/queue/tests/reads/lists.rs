//! Pages of jobs.

use crate::jobs::command::{Command, StatusUpdate};
use crate::jobs::filter::{Filter, Order};
use crate::jobs::job::{NewJob, OUTPUT_BYTES_MAX, Status, Verdict};
use crate::jobs::options::{Options, Tags};
use crate::jobs::output_layout::Layout;
use crate::queue::query::list::{LIST_BYTES_MAX, LOOKED_MAX};
use crate::queue::step_counter;
use crate::queue::tests::builders::{command, id, pair, payload, queue, update, worker};
use crate::queue::tests::rig::Rig;
use crate::types::{Fence, JobId, Millis, Tag};

fn page(rig: &Rig, filter: &Filter) -> (Vec<JobId>, bool) {
    let (views, more) = rig.machine.list(filter);
    assert!(views.iter().all(|view| view.body.is_none()));
    (views.iter().map(|view| view.id).collect(), more)
}

fn unfiltered() -> Filter {
    Filter { limit: u32::MAX, ..Filter::default() }
}

#[test]
fn list_pages_have_no_gaps_or_duplicates() {
    let mut rig = Rig::new();
    rig.submit_commands([5, 3, 1, 4, 2]);
    let mut filter = Filter { limit: 2, ..Filter::default() };
    assert_eq!(page(&rig, &filter), (vec![id(1), id(2)], true));
    filter.after = Some(id(2));
    assert_eq!(page(&rig, &filter), (vec![id(3), id(4)], true));
    filter.after = Some(id(4));
    assert_eq!(page(&rig, &filter), (vec![id(5)], false));
    filter.limit = 1;
    assert_eq!(page(&rig, &filter), (vec![id(5)], false), "a full last page has no more");
}

#[test]
fn list_filters_combine() {
    let mut rig = Rig::new();
    rig.submit_commands(1..=40);
    rig.submit(payload(41, "mail", b"x"));
    rig.register_command_worker("a", 2);
    rig.register_command_worker("b", 2);
    rig.assign(vec![pair(2, "a", 1), pair(1, "a", 1), pair(3, "b", 1)]);
    let fence = rig.machine.job(id(2)).unwrap().fence().unwrap();
    rig.report(update(2, fence, true));
    let with = |change: fn(&mut Filter)| {
        let mut filter = unfiltered();
        change(&mut filter);
        page(&rig, &filter).0
    };
    assert_eq!(with(|it| it.status = Some(Status::Running)), [id(1), id(3)]);
    assert_eq!(with(|it| it.status = Some(Status::Completed)), [id(2)]);
    assert_eq!(with(|it| it.status = Some(Status::Failed)), []);
    assert_eq!(with(|it| it.status = Some(Status::Pending)).len(), 38);
    assert_eq!(with(|it| it.worker = Some(worker("a"))), [id(1), id(2)]);
    assert_eq!(with(|it| it.queue = Some(queue("mail"))), [id(41)]);
    assert_eq!(with(|it| it.queue = Some(queue("none"))), []);
    let running_of_a = |it: &mut Filter| {
        it.worker = Some(worker("a"));
        it.status = Some(Status::Running);
    };
    assert_eq!(with(running_of_a), [id(1)]);
    assert_eq!(
        with(|it| {
            it.status = Some(Status::Running);
            it.after = Some(id(1));
        }),
        [id(3)]
    );
    assert_eq!(
        rig.machine.queues().map(|(name, _)| name.as_str()).collect::<Vec<_>>(),
        ["default", "mail"]
    );
}

#[test]
fn list_page_with_large_outputs_ends_early() {
    let mut rig = Rig::new();
    rig.submit_commands(1..=100);
    rig.register_command_worker("w", 100);
    rig.assign((1..=100).map(|number| pair(number, "w", 1)).collect());
    let index = rig.machine.applied_index();
    for number in 1..=100 {
        let verdict = Verdict {
            completed: true,
            exit_code: Some(0),
            output: vec![b'x'; OUTPUT_BYTES_MAX].into(),
            output_cut: false,
            error: None,
            layout: Layout::NONE,
        };
        let fence = Fence::new(index, number - 1);
        rig.report(StatusUpdate { job: id(number), fence, verdict });
    }
    let (views, more) = rig.machine.list(&unfiltered());
    assert_eq!((views.len() as u64 * OUTPUT_BYTES_MAX as u64, more), (LIST_BYTES_MAX, true));
    let rest = Filter { after: Some(views.last().unwrap().id), ..unfiltered() };
    assert_eq!(page(&rig, &rest).0.len(), 36);
}

#[test]
fn zero_limit_means_100() {
    let mut rig = Rig::new();
    assert_eq!(page(&rig, &unfiltered()), (vec![], false));
    for number in 1..=101 {
        rig.submit(command(number));
    }
    assert_eq!(page(&rig, &Filter::default()), ((1..=100).map(id).collect(), true));
}

#[test]
fn list_finds_by_tag_text_and_time() {
    let mut rig = Rig::new();
    rig.now = 1_000;
    rig.submit_commands([1, 2]);
    rig.now = 2_000;
    let tags = Tags::new(["gpu", "zone=a"].map(|tag| Tag::new(tag).unwrap()));
    let options = Options::shared(Options { tags, ..Options::default() });
    rig.submit(NewJob { options, ..command(3) });
    rig.now = 3_000;
    rig.submit(payload(4, "mail", b"To: Echo@example.org"));
    rig.submit(payload(5, "mail", b"\xff echo"));
    let with = |change: fn(&mut Filter)| {
        let mut filter = unfiltered();
        change(&mut filter);
        page(&rig, &filter).0
    };
    assert_eq!(with(|it| it.tag = Tag::new("gpu").ok()), [id(3)]);
    assert_eq!(with(|it| it.tag = Tag::new("gp").ok()), []);
    assert_eq!(with(|it| it.text = Some("ECHO".into())), [1, 2, 3, 4].map(id));
    assert_eq!(with(|it| it.text = Some("echo 2".into())), [id(2)]);
    assert_eq!(with(|it| it.since_ms = Some(Millis(2_000))), [3, 4, 5].map(id));
    assert_eq!(with(|it| it.until_ms = Some(Millis(2_000))), [1, 2, 3].map(id));
    assert_eq!(
        with(|it| (it.since_ms, it.until_ms) = (Some(Millis(1_001)), Some(Millis(2_999)))),
        [id(3)]
    );
    assert_eq!(with(|it| (it.text, it.status) = (Some("x".into()), Some(Status::Failed))), []);
}

/// A page scans a limited number of jobs, and the next page continues from there.
#[test]
fn sparse_filter_returns_a_short_page_with_a_cursor() {
    let mut rig = Rig::new();
    let count = 2 * LOOKED_MAX as u64 + 10;
    for first in (0..count).step_by(100) {
        let jobs = (first..(first + 100).min(count)).map(command).collect();
        rig.apply_unchecked(Command::SubmitJob(jobs));
    }
    let last = count - 1;
    let text = Some(last.to_string());
    let mut filter = Filter { limit: 10, text, ..Filter::default() };
    let mut pages = Vec::new();
    loop {
        let page = rig.machine.page(&filter);
        pages.push(page.jobs.len());
        let Some(next) = page.next else { break };
        assert!(filter.after.is_none_or(|after| next > after), "it gets on");
        filter.after = Some(next);
    }
    assert_eq!(pages, [0, 0, 1]);
    let filter = Filter { after: None, ..filter };
    assert_eq!(page(&rig, &filter), (vec![id(last)], false), "by itself it goes on");
    // Without a filter, every scanned job is returned.
    let all = rig.machine.page(&unfiltered());
    assert_eq!((all.jobs.len(), all.next), (LOOKED_MAX, Some(id(LOOKED_MAX as u64 - 1))));
}

#[test]
fn rare_status_pages_are_sorted_by_id_in_both_directions() {
    let mut rig = Rig::new();
    rig.register_command_worker("w", 8);
    rig.apply(Command::SubmitJob((1..=100).map(command).collect()));
    for number in [70, 10, 40] {
        let fence = rig.assign_one(number, "w", 1);
        rig.report(update(number, fence, false));
        rig.cancel(number + 1);
        rig.assign_one(number + 2, "w", 1);
    }
    for (status, plus) in [(Status::Failed, 0), (Status::Cancelled, 1), (Status::Running, 2)] {
        for (newest, order) in [(false, [10, 40, 70]), (true, [70, 40, 10])] {
            let [first, second, third] = order.map(|number| id(number + plus));
            let filter = Filter { status: Some(status), newest, limit: 2, ..unfiltered() };
            assert_eq!(page(&rig, &filter), (vec![first, second], true));
            assert_eq!(page(&rig, &Filter { after: Some(second), ..filter }), (vec![third], false));
        }
    }
}

/// Returns all pages of a list. `between` runs after each page, and receives its last job.
fn all_pages(rig: &mut Rig, mut filter: Filter, between: impl Fn(&mut Rig, JobId)) -> Vec<JobId> {
    let mut ids: Vec<JobId> = Vec::new();
    loop {
        let page = rig.machine.page(&filter);
        ids.extend(page.jobs.iter().map(|job| job.id));
        let (Some(next), Some(last)) = (page.next, ids.last()) else { return ids };
        between(rig, *last);
        filter.after = Some(next);
    }
}

fn newest_filter(limit: u32) -> Filter {
    Filter { newest: true, order: Order::Submission, limit, ..Filter::default() }
}

#[test]
fn submission_order_is_independent_of_ids() {
    for seed in 0..8 {
        let mut numbers: Vec<u64> = (1..=100).collect();
        fastrand::Rng::with_seed(seed).shuffle(&mut numbers);
        let mut rig = Rig::new();
        rig.register_command_worker("w", 8);
        rig.apply(Command::SubmitJob(numbers.iter().copied().map(command).collect()));
        for number in [70, 10, 40, 90] {
            let fence = rig.assign_one(number, "w", 1);
            rig.report(update(number, fence, false));
            rig.cancel(number + 1);
            rig.assign_one(number + 2, "w", 1);
        }
        rig.retry(90);
        rig.restore();
        for status in Status::ALL.map(Some).into_iter().chain([None]) {
            let matches = |number: &u64| status.is_none_or(|it| rig.status(*number) == it);
            let mut expected: Vec<JobId> =
                numbers.iter().copied().filter(matches).map(id).collect();
            let oldest = Filter { status, newest: false, ..newest_filter(2) };
            assert_eq!(all_pages(&mut rig, oldest, |_, _| {}), expected, "{status:?}");
            expected.reverse();
            let filter = Filter { status, ..newest_filter(2) };
            assert_eq!(all_pages(&mut rig, filter, |_, _| {}), expected, "{status:?}");
        }
    }
}

#[test]
fn submission_order_cursor_survives_a_purge_of_its_job() {
    let mut rig = Rig::new();
    let ids = [0x90, 0xff, 0x00, 0x70, 0xfe].map(|byte| JobId([byte; 16]));
    rig.submit_all(ids.map(|id| NewJob { id, ..command(1) }));
    let after = |id| Filter { after: Some(id), ..newest_filter(1) };
    assert_eq!(page(&rig, &after(ids[1])), (vec![ids[0]], false), "a job is a cursor too");
    let purge = |rig: &mut Rig, last| {
        rig.apply(Command::CancelJob(vec![last]));
        rig.apply(Command::PurgeJob(vec![last]));
    };
    assert!(all_pages(&mut rig, newest_filter(1), purge).iter().rev().eq(&ids));
    assert!(rig.machine.cursor_error(&after(ids[3])).is_some(), "a chosen id has no position");
    assert_eq!(rig.machine.cursor_error(&after(ids[2])), None, "the time in an id is a position");
}

#[test]
fn cost_of_listing_the_newest_jobs_is_independent_of_job_count() {
    let steps = |count: u64| {
        let mut rig = Rig::new().unchecked();
        for first in (0..count).step_by(100) {
            let numbers = (first..first + 100).map(|number| count - number);
            rig.apply_unchecked(Command::SubmitJob(numbers.map(command).collect()));
        }
        let before = step_counter::total_steps();
        assert_eq!(page(&rig, &newest_filter(10)).0, (1..=10).map(id).collect::<Vec<_>>());
        step_counter::total_steps() - before
    };
    assert!(steps(10_000) <= 2 * steps(100));
}
