//! The leader's work for crons: validating time zones, computing slots, and firing the slots on
//! time.

use std::sync::Arc;

use crate::jobs::command::{AddCron, Command, CronChangeOutcome, CronFire};
use crate::jobs::cron::{
    CronChange, LEFT_OUT_MAX, Missed, MissedChoice, NewCron, ON_TIME_MS, Placing,
};
use crate::jobs::cron_spec::Spec;
use crate::queue::cron_slots::{following, latest_until};
use crate::queue::index::crons::Cron;
use crate::queue::machine::Machine;
use crate::replica::core::Replica;
use crate::replica::outcomes::{RETRY_AFTER_MS, result_of_submit};
use crate::replica::waiters::Waits;
use crate::seeded_bugs::{Bug, is_planted};
use crate::types::{CronName, Millis, Ticks};
use crate::wire::crons::{CronChanged, CronFilter, LIST_CRONS_MAX};
use crate::wire::message::{Code, Refusal, Reply};

/// Maximum number of slots per entry. The next entry is proposed after this entry is applied.
const FIRES_MAX: usize = 128;

/// One entry submits about this many bytes of job bodies at most. The entry is small, but each of
/// its jobs is hashed and copied. The last slot may exceed the limit.
const FIRES_BYTES_MAX: usize = 2 << 20;

/// For one entry, the leader counts about this many missed slots at most. The remaining crons wait
/// for the next entry.
const COUNTED_MAX: u32 = 16 * LEFT_OUT_MAX;

impl<W> Replica<W> {
    /// Proposes a cron with its first slot.
    pub(in crate::replica) fn add_cron(
        &mut self,
        mut cron: NewCron,
        placing: Placing,
        choice: MissedChoice,
        waiter: W,
        arrived: Ticks,
    ) {
        if let Some(fault) = cron.fault().or_else(|| cron.options.as_ref()?.placeholder_error()) {
            return self.reject(waiter, Refusal::invalid(fault));
        }
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        if choice == MissedChoice::Omitted && !self.raft.own_term_applied() {
            return self.reject(waiter, not_caught_up_error());
        }
        let level = cron.options.as_ref().map(|options| options.level());
        if let Some(refusal) = level.and_then(|level| self.level_too_low_rejection(level)) {
            return self.reject(waiter, refusal);
        }
        let Some(zone) = self.zones.zone(&cron.tz) else {
            let text = format!("unknown time zone `{}`: use a name like Europe/Berlin", cron.tz);
            return self.reject(waiter, Refusal::invalid(text));
        };
        let now = self.current_wall_time();
        let next_ms = Spec::parse(&cron.spec).ok().and_then(|it| following(&it, &zone, now, now));
        if next_ms.is_none() {
            let text = format!("`{}` does not match any time in the next forty years", cron.spec);
            return self.reject(waiter, Refusal::invalid(text));
        }
        let (known, replace) = (self.machine.crons().get(&cron.name), placing.replace);
        let grows = known.is_none_or(|known| replace && cron.memory() > known.new.memory());
        if let Some(refusal) = self.capacity_rejection().filter(|_| grows) {
            return self.reject(waiter, refusal);
        }
        if choice == MissedChoice::Omitted && known.is_some_and(|it| it.new.missed == Missed::Skip)
        {
            cron.missed = Missed::Skip;
        }
        let add = AddCron { cron: Arc::new(cron), next_ms, placing };
        self.flush_buffered_then_propose(Command::AddCron(add), arrived, Waits::Whole { waiter });
        if let Some(leader) = self.leader.as_mut().filter(|_| replace) {
            leader.cron_replaced_index = Some(self.raft.last_index());
        }
    }

    /// Proposes a change to a cron. If the change resumes the cron, the proposal includes the next
    /// slot.
    pub(in crate::replica) fn change_cron(
        &mut self,
        name: CronName,
        change: CronChange,
        waiter: W,
        arrived: Ticks,
    ) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        let now = self.current_wall_time();
        // The leader computes the next slot from the applied cron, but an unapplied entry may
        // replace that cron.
        let replaced = self.leader.as_ref().and_then(|leader| leader.cron_replaced_index);
        let is_replacing = replaced.is_some_and(|index| self.machine.applied_index() < index);
        if change == CronChange::Resume && (is_replacing || !self.raft.own_term_applied()) {
            return self.reject(waiter, not_caught_up_error());
        }
        let known = self.machine.crons().get(&name);
        let next_ms = match change {
            CronChange::Resume => match known.map(|cron| self.next_cron_slot_after(cron, now, now))
            {
                Some(Some(next_ms)) => next_ms,
                Some(None) => {
                    let text = "the leader does not know the time zone of this cron";
                    return self.reject(waiter, Refusal::new(Code::FailedPrecondition, text));
                }
                None => None,
            },
            CronChange::Pause | CronChange::Remove | CronChange::Trigger(_) => None,
        };
        if let CronChange::Trigger(id) = change
            && !self.machine.is_known(id)
            && let Some(refusal) = self.capacity_rejection()
        {
            return self.reject(waiter, refusal);
        }
        // Propose the change even for an unknown cron, because an unapplied entry may add that
        // cron. If no entry adds the cron, the state machine rejects the change.
        let command = Command::ChangeCron(name, change, next_ms);
        self.flush_buffered_then_propose(command, arrived, Waits::Cron { waiter, change });
    }

    /// Fires the slots whose time has come. Waits until the previous `FireCron` entry is applied,
    /// so that no slot is proposed twice.
    pub(super) fn fire_crons(&mut self) {
        let fired = self.leader.as_ref().and_then(|leader| leader.cron_fired_index);
        let is_under_way = fired.is_some_and(|index| self.machine.applied_index() < index);
        if is_under_way
            || !self.machine.crons().has_slots()
            || !self.correct_crons_after_clock_step()
        {
            return;
        }
        if is_planted(Bug::CronStuck) && self.raft.term().0 % 2 == 1 {
            return;
        }
        // A memory or disk shortage delays slots, just as the absence of a leader does.
        if self.capacity_rejection().is_some() {
            return;
        }
        let now = self.current_wall_time();
        let mut fires = Vec::new();
        let (mut bytes, mut counted) = (0usize, 0);
        // A cron with an unknown zone is skipped. `CRONS_MAX` bounds the number of crons that can
        // be skipped.
        for (slot_ms, cron) in self.machine.crons().due(now) {
            if fires.len() >= FIRES_MAX || bytes >= FIRES_BYTES_MAX || counted >= COUNTED_MAX {
                break;
            }
            let after = self.skip_cron_slots_until(cron, slot_ms, now);
            let Some(next_ms) = self.next_cron_slot_after(cron, slot_ms, after) else { continue };
            bytes = bytes.saturating_add(cron.new.body.len());
            let (name, created) = (cron.new.name.clone(), cron.created);
            let left_out = self.count_missed_slots(cron, slot_ms, after);
            counted += left_out.unwrap_or_default();
            fires.push(CronFire { name, created, slot_ms, next_ms, left_out });
        }
        if !fires.is_empty() {
            let index = self.propose(Command::FireCron(fires), self.now, Waits::Nobody);
            if let Some(leader) = &mut self.leader {
                leader.cron_fired_index = index;
            }
        }
    }

    /// Returns the time after which the slot that follows `slot` is sought.
    fn skip_cron_slots_until(&self, cron: &Cron, slot: Millis, now: Millis) -> Millis {
        if !cron.runs_latest_missed_slot(self.machine.level()) {
            return cron.resumes_after(slot, now);
        }
        let missed_until = Millis(now.0.saturating_sub(ON_TIME_MS));
        let schedule = Spec::parse(&cron.new.spec).ok().zip(self.zones.zone(&cron.new.tz));
        let latest = schedule.map(|(spec, zone)| latest_until(&spec, &zone, slot, missed_until));
        latest.map_or(slot, |latest| slot.max(Millis(latest.0.saturating_sub(1))))
    }

    /// Computes a cron's next slot after a time. The outer `None` means that this node does not
    /// know the time zone. The cron then waits for a leader that knows the zone.
    pub(super) fn next_cron_slot_after(
        &self,
        cron: &Cron,
        slot: Millis,
        after: Millis,
    ) -> Option<Option<Millis>> {
        let zone = self.zones.zone(&cron.new.tz)?;
        Some(Spec::parse(&cron.new.spec).ok().and_then(|it| following(&it, &zone, slot, after)))
    }

    /// Counts the slots after `slot`, up to `until`. Returns `None` if there are no such slots.
    fn count_missed_slots(&self, cron: &Cron, slot: Millis, until: Millis) -> Option<u32> {
        if until <= slot {
            return None;
        }
        let (spec, zone) = (Spec::parse(&cron.new.spec).ok()?, self.zones.zone(&cron.new.tz)?);
        let next =
            |slot: &Millis| following(&spec, &zone, *slot, *slot).filter(|next| *next <= until);
        (1..=LEFT_OUT_MAX)
            .zip(std::iter::successors(next(&slot), next))
            .last()
            .map(|(count, _)| count)
    }
}

pub(in crate::replica) fn list_crons(machine: &Machine, filter: &CronFilter) -> Reply {
    let crons = machine.crons();
    if let Some(name) = &filter.name {
        return match crons.get(name) {
            Some(cron) => Reply::Crons { crons: vec![machine.cron_view(cron, true)], more: false },
            None => Reply::Refused(no_such_cron_error()),
        };
    }
    let limit = usize::try_from(filter.limit).unwrap_or(LIST_CRONS_MAX).clamp(1, LIST_CRONS_MAX);
    let mut rest = crons.after(filter.after.as_ref());
    let page = rest.by_ref().take(limit).map(|cron| machine.cron_view(cron, false)).collect();
    Reply::Crons { crons: page, more: rest.next().is_some() }
}

/// Converts the outcome of a cron change into a response.
pub(in crate::replica) fn cron_change_reply(
    change: CronChange,
    outcome: &CronChangeOutcome,
    machine: &Machine,
) -> Reply {
    match outcome {
        CronChangeOutcome::Changed { next_ms } => {
            let job = match change {
                CronChange::Trigger(id) => Some(id),
                CronChange::Pause | CronChange::Resume | CronChange::Remove => None,
            };
            Reply::CronChanged(CronChanged { next_ms: *next_ms, job })
        }
        CronChangeOutcome::NotFound => Reply::Refused(no_such_cron_error()),
        CronChangeOutcome::Refused(id, outcome) => match result_of_submit(*id, outcome, machine) {
            Err(refusal) => Reply::Refused(refusal),
            Ok(submitted) => {
                Reply::CronChanged(CronChanged { next_ms: None, job: Some(submitted.id) })
            }
        },
    }
}

fn not_caught_up_error() -> Refusal {
    let text = "this leader has not caught up with its log yet; retry in a moment";
    Refusal { retry_after_ms: Some(RETRY_AFTER_MS), ..Refusal::unavailable(text) }
}

fn no_such_cron_error() -> Refusal {
    Refusal::not_found("no such cron; `cron list` shows their names")
}
