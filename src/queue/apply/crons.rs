//! Applies cron commands, and submits the jobs of crons.

use std::sync::Arc;

use crate::jobs::change::What;
use crate::jobs::clock_change::CronMove;
use crate::jobs::command::{
    AddCron, CronAddOutcome, CronChangeOutcome, CronFire, Event, Fired, SubmitOutcome,
};
use crate::jobs::cron::{CRON_ERROR_BYTES_MAX, CRONS_MAX, CronChange, MADE_UP_MAX, ON_TIME_MS};
use crate::queue::index::crons::{Cron, Crons, content_hash};
use crate::queue::machine::Machine;
use crate::types::{CronName, Level, Millis};

impl Machine {
    #[must_use]
    pub fn crons(&self) -> &Crons {
        &self.crons
    }

    /// Returns how many jobs crons have submitted on schedule. The count includes removed crons.
    #[must_use]
    pub fn crons_fired(&self) -> u64 {
        self.crons_fired
    }

    pub(in crate::queue) fn add_cron(&mut self, add: &AddCron) -> CronAddOutcome {
        if let Some(fault) = add.cron.fault() {
            return CronAddOutcome::Invalid(fault);
        }
        if let Some(known) = self.crons.get(&add.cron.name) {
            let moves = add.placing.source.is_some() && add.placing.source != known.source;
            return match (known.content == content_hash(&add.cron), add.placing.replace) {
                (is_same, true) if !is_same || moves => self.replace_cron(Cron::clone(known), add),
                (true, _) => CronAddOutcome::Known { next_ms: known.next_ms },
                (false, _) => CronAddOutcome::AlreadyExists,
            };
        }
        if self.crons.len() >= CRONS_MAX {
            return CronAddOutcome::TooMany;
        }
        let (next_ms, source) = (add.next_ms, add.placing.source.clone());
        let cron = Cron {
            next_ms,
            source,
            ..Cron::new(Arc::clone(&add.cron), self.applied, self.applied_wall_time())
        };
        let weight = self.resident_bytes().saturating_add(cron.weight());
        if weight > self.limits.resident_bytes_max {
            return CronAddOutcome::Exhausted;
        }
        self.record_cron_change(What::CronAdded, &cron, None);
        self.crons.put(cron);
        CronAddOutcome::Created { next_ms }
    }

    /// Replaces a cron's schedule or job, keeping its pause state and counters.
    fn replace_cron(&mut self, mut cron: Cron, add: &AddCron) -> CronAddOutcome {
        let weight_before = cron.weight();
        if (&cron.new.spec, &cron.new.tz) != (&add.cron.spec, &add.cron.tz) {
            // Invalidate any proposed firing, because the proposal computed the next slot from the
            // old schedule.
            cron.created = self.applied;
            let is_due = cron.next_ms.is_some_and(|slot| slot <= self.applied_wall_time());
            if cron.paused_ms.is_none() && !is_due {
                cron.next_ms = add.next_ms;
            }
        }
        if cron.new.options != add.cron.options {
            // The new options may correct the failure command, or its variables.
            cron.lost.health.failure_command = None;
        }
        (cron.new, cron.content, cron.made_up) =
            (Arc::clone(&add.cron), content_hash(&add.cron), 0);
        cron.source = add.placing.source.clone().or(cron.source);
        let growth = cron.weight().saturating_sub(weight_before);
        if growth > 0
            && self.resident_bytes().saturating_add(growth) > self.limits.resident_bytes_max
        {
            return CronAddOutcome::Exhausted;
        }
        let next_ms = cron.next_ms;
        self.record_cron_change(What::CronAdded, &cron, None);
        self.crons.put(cron);
        CronAddOutcome::Replaced { next_ms }
    }

    /// Changes a cron. When the cron is resumed, `next_ms` is its next slot.
    pub(in crate::queue) fn change_cron(
        &mut self,
        name: &CronName,
        change: CronChange,
        next_ms: Option<Millis>,
        events: &mut Vec<Event>,
    ) -> CronChangeOutcome {
        let Some(cron) = self.crons.get(name).map(Arc::clone) else {
            return CronChangeOutcome::NotFound;
        };
        let mut cron = Cron::clone(&cron);
        match change {
            CronChange::Pause if cron.paused_ms.is_some() => {}
            CronChange::Pause => {
                (cron.paused_ms, cron.next_ms) = (Some(self.applied_wall_time()), None);
                self.record_cron_change(What::CronPaused, &cron, None);
            }
            CronChange::Resume if cron.paused_ms.is_none() => {}
            // The proposer did not know this cron, so it computed no slot. Without a slot, the cron
            // would never fire.
            CronChange::Resume if next_ms.is_none() => return CronChangeOutcome::NotFound,
            CronChange::Resume => {
                // If the time was set back meanwhile, the repeated slots need new job ids.
                if self.level >= Level::RESILIENCE && next_ms <= cron.last_slot_ms {
                    cron.created = self.applied;
                }
                (cron.paused_ms, cron.next_ms, cron.made_up) = (None, next_ms, 0);
                self.record_cron_change(What::CronResumed, &cron, None);
            }
            CronChange::Remove => {
                self.crons.remove(name);
                cron.next_ms = None;
                self.record_cron_change(What::CronRemoved, &cron, None);
                return CronChangeOutcome::Changed { next_ms: None };
            }
            CronChange::Trigger(id) => {
                match self.submit_cron_job(&cron, id, self.applied_wall_time(), events) {
                    SubmitOutcome::Created => {
                        cron.last_job = Some(id);
                        self.record_cron_firing(&cron, None, Ok(id));
                    }
                    SubmitOutcome::Known => cron.last_job = Some(id),
                    refused @ (SubmitOutcome::AlreadyExists
                    | SubmitOutcome::Taken(_)
                    | SubmitOutcome::Exhausted
                    | SubmitOutcome::Draining
                    | SubmitOutcome::Untied(_)
                    | SubmitOutcome::Invalid(_)) => return CronChangeOutcome::Refused(id, refused),
                }
            }
        }
        let next_ms = cron.next_ms;
        self.crons.put(cron);
        CronChangeOutcome::Changed { next_ms }
    }

    pub(in crate::queue) fn reschedule_cron(&mut self, it: &CronMove) {
        let Some(known) = self.crons.get(&it.name) else { return };
        if (known.created, known.next_ms) == (it.created, Some(it.from_ms)) {
            // A slot that comes round again needs a new job id.
            let created = if it.to_ms < it.from_ms { self.applied } else { known.created };
            self.crons.put(Cron { created, next_ms: Some(it.to_ms), ..Cron::clone(known) });
        }
    }

    /// Fires the cron's next slot when that slot is due. Ignores other slots.
    pub(in crate::queue) fn fire_cron(
        &mut self,
        fire: &CronFire,
        events: &mut Vec<Event>,
    ) -> Fired {
        let slot = fire.slot_ms;
        let known = self.crons.get(&fire.name);
        let waits = |cron: &&Arc<Cron>| cron.created == fire.created && cron.next_ms == Some(slot);
        let Some(cron) =
            known.filter(waits).filter(|_| slot <= self.applied_wall_time()).map(Arc::clone)
        else {
            return Fired::Stale;
        };
        let mut cron = Cron::clone(&cron);
        cron.last_slot_ms = Some(slot);
        // The next slot must be later than this slot, or the cron would fire forever.
        cron.next_ms = fire.next_ms.filter(|next| *next > slot);
        let fired = if cron.submits(fire, self.applied_wall_time(), self.level) {
            let is_late = self.applied_wall_time().since(slot) >= ON_TIME_MS;
            cron.made_up = if is_late { (cron.made_up + 1).min(MADE_UP_MAX) } else { 0 };
            self.submit_job_for_cron_slot(&mut cron, slot, events)
        } else {
            cron.skipped += 1;
            Fired::Skipped
        };
        if self.level >= Level::CORRECTIONS {
            let lost = &mut cron.lost;
            lost.left_out += u64::from(fire.left_out.unwrap_or_default());
            if fired == Fired::Skipped || fire.left_out.is_some() {
                lost.last_missed_ms = Some(slot);
            }
            if fired == Fired::Refused {
                (lost.refused, lost.last_refused_ms) = (lost.refused + 1, Some(slot));
            }
        }
        let came_to = match fired {
            Fired::Submitted(job) => Ok(job),
            Fired::Refused | Fired::Stale => Err(cron.last_error.as_deref().unwrap_or_default()),
            Fired::Skipped => Err("it was missed, and is left out"),
        };
        self.record_cron_firing(&cron, Some(slot), came_to);
        if self.level >= Level::RESILIENCE {
            self.detect_and_report_cron_stall(&mut cron, slot, fired, events);
        }
        self.crons.put(cron);
        fired
    }

    /// Submits a slot's job as an ordinary job, and records the outcome.
    fn submit_job_for_cron_slot(
        &mut self,
        cron: &mut Cron,
        slot: Millis,
        events: &mut Vec<Event>,
    ) -> Fired {
        let id = cron.job_id(slot);
        let error = match self.submit_cron_job(cron, id, slot, events) {
            SubmitOutcome::Created | SubmitOutcome::Known => {
                (cron.last_job, cron.last_error) = (Some(id), None);
                cron.fired += 1;
                self.crons_fired += 1;
                return Fired::Submitted(id);
            }
            SubmitOutcome::AlreadyExists => "another job has the id of this slot's".to_owned(),
            // A unique key thus prevents a cron's jobs from overlapping.
            SubmitOutcome::Taken(holder) => format!("job {holder} had its unique key"),
            SubmitOutcome::Exhausted => "the queue held all the bytes it may".to_owned(),
            SubmitOutcome::Draining => {
                format!("queue {} was being drained and took no new jobs", cron.new.queue)
            }
            SubmitOutcome::Invalid(fault) => fault,
            // `NewCron::fault` rejects such jobs.
            SubmitOutcome::Untied(_) => "it is tied to jobs that are not known".into(),
        };
        cron.last_error = Some(truncate_error(&error).into());
        Fired::Refused
    }
}

fn truncate_error(text: &str) -> &str {
    let mut end = text.len().min(CRON_ERROR_BYTES_MAX);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.get(..end).unwrap_or_default()
}
