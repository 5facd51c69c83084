//! Jobs with groups, which clients submit, cancel, retry and hurry under changing rules.
//!
//! These jobs have workflow ids, so they are not part of the recorded history either. The reference
//! model checks them entry by entry.

use bytes::Bytes;
use fastrand::Rng;

use crate::jobs::groups::GroupRuleChange;
use crate::jobs::job::{Body, NewJob, Verdict};
use crate::jobs::next_step::NextStep;
use crate::jobs::options::{Options, Setup, UniqueUntil};
use crate::jobs::queue_rules::Rate;
use crate::sim::actors::workflows::{PERIOD_MS, is_workflow_job, workflow_job_id};
use crate::sim::history::generate::tagged;
use crate::types::{GroupName, JobId, QueueName, UniqueKey};
use crate::wire::message::Request;

/// The numbers of the jobs that are submitted one at a time. The lowest bit selects the queue.
const SINGLES: std::ops::Range<u8> = 16..80;

/// The numbers of the jobs that are submitted together. The last few are in other groups.
const FLOOD: std::ops::Range<u8> = 80..144;
const BEHIND_FLOOD: u8 = 136;

const TTL_MS: u64 = 5000;

/// Returns whether groups are currently active: in every fifth period.
pub(super) fn is_group_workload_active(now: u64) -> bool {
    now / PERIOD_MS % 5 == 2
}

pub(super) fn random_group_workload_request(now: u64, rng: &mut Rng) -> Request {
    let side = rng.u8(0..2);
    let some = |rng: &mut Rng| {
        (0..12).map(|_| workflow_job_id(now, rng.u8(SINGLES.start..FLOOD.end))).collect()
    };
    match rng.u32(0..20) {
        0..5 => {
            random_rule_change(queue_name(side), now / PERIOD_MS / 5 + 2 * u64::from(side), rng)
        }
        5 => random_rule_change(queue_name(side), rng.u64(..), rng),
        6..8 => Request::SubmitBatch(
            FLOOD.filter(|it| it % 2 == side).map(|it| numbered_job(now, it)).collect(),
        ),
        8..15 => Request::SubmitBatch((0..2).map(|_| numbered_job(now, rng.u8(SINGLES))).collect()),
        15..17 => Request::CancelJobs { ids: some(rng) },
        17 => Request::retrying(some(rng)),
        _ => Request::RunNow { ids: some(rng) },
    }
}

/// Returns one of the two changes that give a queue the rules of a mode. Clients mostly agree on
/// the mode, so that each rule stays in force long enough to matter.
fn random_rule_change(queue: QueueName, mode: u64, rng: &mut Rng) -> Request {
    let (limit, rate) = match mode % 4 {
        0 => (GroupRuleChange::Limit(None), None),
        1 => (GroupRuleChange::Limit(Some(1 + u32::from(mode % 8 > 4))), None),
        2 => (GroupRuleChange::OrderedLimit(1 + u32::from(mode % 8 > 4)), None),
        _ => (GroupRuleChange::Limit(None), Some(Rate { count: 1, per_ms: 1500 })),
    };
    let change = if rng.bool() { limit } else { GroupRuleChange::Rate(rate) };
    Request::ChangeGroupRules { queue, change }
}

/// Removes all rules for groups.
pub(super) fn rule_removal_requests() -> impl Iterator<Item = Request> {
    let changes = [GroupRuleChange::Limit(None), GroupRuleChange::Rate(None)];
    (0..2).flat_map(move |side| {
        changes.map(|change| Request::ChangeGroupRules { queue: queue_name(side), change })
    })
}

/// Draws what a handler requests after an attempt.
pub(super) fn random_retry_directive(job: JobId, verdict: &Verdict, rng: &mut Rng) -> NextStep {
    let [.., number] = job.0;
    if verdict.completed || !is_workflow_job(job) || number < SINGLES.start {
        return NextStep::Usual;
    }
    match rng.u32(0..6) {
        0 => NextStep::Final,
        1 => NextStep::RetryAfter(rng.u64(0..600)),
        2 => NextStep::HoldGroup(rng.u64(0..600)),
        _ => NextStep::Usual,
    }
}

fn queue_name(number: u8) -> QueueName {
    QueueName::new(if number.is_multiple_of(2) { "a" } else { "b" }).unwrap_or_default()
}

fn numbered_job(now: u64, number: u8) -> NewJob {
    let is_flood = (FLOOD.start..BEHIND_FLOOD).contains(&number);
    let group = if is_flood { "flood".into() } else { format!("tenant {}", number / 2 % 3) };
    let base = Options {
        group: GroupName::new(&group).ok(),
        ttl_ms: Some(TTL_MS),
        retries: 2,
        backoff_ms: 150,
        ..Options::default()
    };
    let unique = |base| Options {
        unique: UniqueKey::new("latest").ok(),
        unique_until: UniqueUntil::Started,
        ..base
    };
    let options = match number / 2 % 11 {
        0 => Options { delay_ms: Some(400), ..base },
        _ if number >= FLOOD.start => base,
        1 => Options { priority: 7, ..base },
        2 => Options { tags: tagged(), ..base },
        3 => Options {
            setup: Setup { final_codes: [1].into(), ..Setup::default() }.shared(),
            ..base
        },
        4 => unique(base),
        5 => unique(Options { group: None, ..base }),
        _ => base,
    };
    let body = match number < FLOOD.start && number % 16 < 2 {
        true => Body::Command(vec!["true".into()]),
        false => Body::Payload(Bytes::new()),
    };
    NewJob {
        id: workflow_job_id(now, number),
        queue: queue_name(number),
        body,
        options: Options::shared(options),
    }
}
