//! Invariants of groups, checked against models that know only the jobs and the commands.

use std::collections::BTreeMap;

use proptest::prelude::*;

use crate::collections::CollectExt;
use crate::jobs::command::{Command, Event, Outcome};
use crate::jobs::groups::{GroupRuleChange, GroupRules};
use crate::jobs::job::Status;
use crate::jobs::next_step::NextStep;
use crate::jobs::queue_rules::Rate;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::scheduler::{Proposed, schedule};
use crate::queue::tests::builders::{id, queue};
use crate::queue::tests::properties::{Op, check_reasons, op, run};
use crate::queue::tests::rig::{records, snapshot_round_trip};
use crate::queue::tests::scheduler::groups::{member, rig};
use crate::queue::tests::size::sample_or_full;
use crate::types::{GroupName, JobId, Level, QueueName};

type Key = (QueueName, GroupName);

fn rule_change() -> impl Strategy<Value = GroupRuleChange> {
    let rate = (1u64..3_000).prop_map(|per_ms| Rate { count: 1, per_ms });
    prop_oneof![
        prop::option::of(1u32..3).prop_map(GroupRuleChange::Limit),
        (1u32..3).prop_map(GroupRuleChange::OrderedLimit),
        prop::option::of(rate).prop_map(GroupRuleChange::Rate),
    ]
}

/// Mixes the steps that concern groups into all other steps.
fn ops() -> impl Strategy<Value = Vec<Op>> {
    // Most jobs are commands of queue `p`, so that they compete.
    let shape = prop_oneof![3 => (0u8..5).prop_map(|options| options * 12), 1 => 0u8..180];
    let next = prop_oneof![
        Just(NextStep::Usual),
        Just(NextStep::Final),
        (0u64..2_000).prop_map(NextStep::RetryAfter),
        (0u64..2_000).prop_map(NextStep::HoldGroup),
    ];
    let step = prop_oneof![
        12 => op(),
        4 => prop::collection::vec((0u64..24, shape, 0u8..3), 1..6).prop_map(Op::SubmitToGroup),
        2 => (0u8..4, rule_change()).prop_map(|(at, it)| Op::ChangeGroupRules(at / 3, it)),
        4 => (1usize..6).prop_map(|max| Op::Schedule { max }),
        3 => (0u64..24, next).prop_map(|(nth, next)| Op::Fail(nth, next)),
        1 => (0u64..24).prop_map(Op::RunNow),
    ];
    let worker = Op::Register { worker: 0, start: 1, slots: 3, serves: 0, gave_up: None };
    prop::collection::vec(step, 0..80).prop_map(move |ops| [vec![worker.clone()], ops].concat())
}

fn machine() -> Machine {
    let mut machine = Machine::new();
    machine.apply_level(machine.applied_index().next(), Level::NEWEST);
    machine
}

fn key(job: &Job) -> Option<Key> {
    Some((job.queue.clone(), job.options().group.clone()?))
}

/// What the commands so far require of each group.
#[derive(Default)]
struct Model {
    rules: BTreeMap<QueueName, GroupRules>,
    held_until: BTreeMap<Key, u64>,
    /// The last start since the queue's rate changed.
    started: BTreeMap<Key, u64>,
}

impl Model {
    fn apply(&mut self, before: &Machine, command: &Command, outcome: &Outcome, now: u64) {
        let key_of = |job: JobId| key(before.job(job)?);
        if let Command::ChangeGroupRules(queue, change) = command {
            let rules = self.rules.entry(queue.clone()).or_default();
            *rules = rules.changed(*change);
            if matches!(change, GroupRuleChange::Rate(_)) {
                self.started.retain(|(other, _), _| other != queue);
            }
        } else if let Command::BatchUpdateJobStatus(reports) = command
            && let Some(NextStep::HoldGroup(ms)) = reports.first().map(|it| it.next)
            && let Some(key) = key_of(reports[0].update.job)
        {
            let until = self.held_until.entry(key).or_default();
            *until = (now + ms).max(*until);
        } else if let Command::RunNow(ids) = command
            && *outcome == Outcome::JobsChanged(vec![Ok(())])
            && let Some(key) = key_of(ids[0])
        {
            self.held_until.remove(&key);
        }
    }

    fn check_start(&mut self, machine: &Machine, job: &Job) {
        let Some(group) = key(job) else { return };
        let rules = self.rules.get(&job.queue).copied().unwrap_or_default();
        let now = machine.now().0;
        let all = (0..24).filter_map(|number| machine.job(id(number)));
        let members: Vec<_> = all.filter(|other| key(other) == key(job)).collect();

        let running = members.iter().filter(|it| it.status == Status::Running).count();
        assert!(rules.limit.is_none_or(|limit| running <= limit as usize), "{running} run");
        assert!(self.held_until.get(&group).is_none_or(|until| *until <= now), "it is on hold");
        if let Some((last, rate)) = self.started.insert(group, now).zip(rules.rate) {
            // A start may make up for a tick's worth of lateness.
            assert!(now + 20 >= last + rate.per_ms, "starts at {last} and {now} exceed {rate:?}");
        }
        let is_exempt = |it: &Job| it.members().is_some();
        let overtaken = members.iter().find(|other| {
            other.status == Status::Pending && other.sequence < job.sequence && !is_exempt(other)
        });
        assert!(!rules.ordered || overtaken.is_none(), "{} overtook {overtaken:?}", job.id);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: sample_or_full(30, 150), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn every_start_obeys_the_limit_rate_order_and_hold_of_its_group(ops in ops()) {
        let (mut model, mut before) = (Model::default(), machine());
        run(&mut machine(), &ops, &mut |machine, stamped, applied| {
            machine.assert_consistent();
            assert_eq!(machine.recount(), machine.digest());
            check_reasons(machine);
            if let Some((stamped, applied)) = stamped.zip(applied) {
                model.apply(&before, &stamped.command, &applied.outcome, machine.now().0);
                for event in &applied.events {
                    let Event::Assigned { job, .. } = event else { continue };
                    model.check_start(machine, machine.job(*job).unwrap());
                }
            }
            before = machine.clone();
        });
    }

    #[test]
    fn image_restores_groups_and_round_robin_state(ops in ops(), cut in 0usize..80) {
        let (before, after) = ops.split_at(cut.min(ops.len()));
        let mut machine = machine();
        run(&mut machine, before, &mut |_, _, _| {});
        let mut copy = snapshot_round_trip(&machine);
        prop_assert!(copy == machine);
        run(&mut machine, after, &mut |_, _, _| {});
        run(&mut copy, after, &mut |_, _, _| {});
        prop_assert_eq!(records(&copy), records(&machine));
    }

    #[test]
    fn groups_without_jobs_leave_no_state(ops in ops()) {
        let mut machine = machine();
        run(&mut machine, &ops, &mut |_, _, _| {});
        let mut end = vec![Op::Cancel((0..24).collect())];
        end.extend((0..4).map(|worker| Op::Lose { worker, start: None }));
        end.extend([Op::Wait(1_000_000), Op::Tick]);
        run(&mut machine, &end, &mut |_, _, _| {});
        for name in ["p", "q", "r"].map(queue) {
            prop_assert_eq!(machine.groups(&name, 9).busiest, []);
        }
    }

    /// The order must not depend on how many assignments are in flight or share an entry.
    #[test]
    fn backlog_starts_in_round_robin_order_however_it_is_batched(
        jobs in prop::collection::vec((0usize..2, 0usize..4), 1..30),
        sizes in prop::collection::vec((1usize..5, any::<bool>()), 30),
    ) {
        let mut rig = rig(64);
        for (number, (queue, group)) in (1..).zip(&jobs) {
            rig.submit(member(number, ["p", "q"][*queue], ["", "a", "b", "c"][*group]));
        }
        let (mut proposed, mut in_flight, mut started) = (Proposed::default(), vec![], vec![]);
        for (max, is_applied) in sizes {
            let pairs = schedule(&rig.machine, &|_, _| true, &proposed, max);
            proposed.add(&pairs, &rig.machine);
            started.extend(pairs.iter().map(|pair| pair.job));
            in_flight.push(pairs);
            if is_applied {
                let pairs = in_flight.remove(0);
                prop_assert_eq!(rig.assign(pairs.clone()), pairs.len());
                proposed.remove(&pairs);
            }
        }
        prop_assert_eq!(started, round_robin(&jobs));
    }
}

/// Orders jobs, given as (queue, group): the queue that started least recently goes first, then
/// its group that started least recently, and then that group's oldest job.
fn round_robin(jobs: &[(usize, usize)]) -> Vec<JobId> {
    let mut left = (1..).zip(jobs.iter().copied()).collect_set();
    let (mut queues, mut groups) = (BTreeMap::new(), BTreeMap::new());
    let mut order = Vec::new();
    while let Some(&(_, (queue, _))) = left.iter().min_by_key(|(_, it)| queues.get(&it.0)) {
        let candidates = left.iter().filter(|(_, it)| it.0 == queue);
        let next @ (number, group) = *candidates.min_by_key(|(_, it)| groups.get(it)).unwrap();
        left.remove(&next);
        order.push(id(number));
        queues.insert(queue, order.len());
        groups.insert(group, order.len());
    }
    order
}
