//! The state machine's crons, with their next slots and counters.
//!
//! An entry fires a slot only if that slot is the cron's next slot. Duplicate proposals therefore
//! submit only one job, even if they come from two leaders. The entry also contains the following
//! slot, because only the leader handles time zones.

use std::ops::Bound;
use std::sync::Arc;

use imbl::OrdMap;

use crate::jobs::command::CronFire;
use crate::jobs::cron::health::{AwaitedRun, CronHealth, CronOutcome};
use crate::jobs::cron::{
    CRON_ERROR_BYTES_MAX, CronView, LostSlots, MADE_UP_MAX, Missed, NewCron, ON_TIME_MS,
};
use crate::jobs::job::NewJob;
use crate::jobs::options::Options;
use crate::queue::digest::{Content, Fold, Sum};
use crate::queue::job;
use crate::queue::job_extra::hash_non_identity_options;
use crate::types::{CronName, Index, JobId, Level, Millis};

/// A cron's accounting overhead, excluding its definition.
const CRON_BYTES: u64 = 512 + CRON_ERROR_BYTES_MAX as u64;

/// A cron's definition and state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cron {
    pub new: Arc<NewCron>,
    /// The hash of `new`.
    pub content: Content,
    /// The entry that added or rescheduled this cron. The index distinguishes crons with the same
    /// name.
    pub created: Index,
    pub created_ms: Millis,
    pub paused_ms: Option<Millis>,
    /// The next slot. `None` while paused.
    pub next_ms: Option<Millis>,
    pub last_slot_ms: Option<Millis>,
    pub last_job: Option<JobId>,
    /// Why the last slot's job was rejected; at most [`CRON_ERROR_BYTES_MAX`] bytes.
    pub last_error: Option<Arc<str>>,
    /// The number of jobs submitted on schedule.
    pub fired: u64,
    /// The number of times that missed slots were skipped.
    pub skipped: u64,
    /// How many missed slots have fired late since the last on-time slot. At most [`MADE_UP_MAX`].
    pub made_up: u32,
    pub lost: LostSlots,
    /// The file that it was imported from.
    pub source: Option<CronName>,
}

impl Cron {
    #[must_use]
    pub fn new(new: Arc<NewCron>, created: Index, created_ms: Millis) -> Self {
        Self {
            content: content_hash(&new),
            new,
            created,
            created_ms,
            paused_ms: None,
            next_ms: None,
            last_slot_ms: None,
            last_job: None,
            last_error: None,
            fired: 0,
            skipped: 0,
            made_up: 0,
            lost: LostSlots::default(),
            source: None,
        }
    }

    /// Below that level, `once` runs the first missed slot, and only after a slot on time.
    pub(crate) fn runs_latest_missed_slot(&self, level: Level) -> bool {
        self.new.missed == Missed::Once && level >= Level::DECLARATIONS
    }

    /// Returns whether firing a slot now submits a job.
    pub(in crate::queue) fn submits(&self, fire: &CronFire, now: Millis, level: Level) -> bool {
        let is_missed = |slot: Millis| now.since(slot) >= ON_TIME_MS;
        if self.runs_latest_missed_slot(level) {
            return !fire.next_ms.is_some_and(is_missed);
        }
        !is_missed(fire.slot_ms) || self.made_up < catch_up_slots_max(self.new.missed)
    }

    /// Returns where to start searching for the slot after `slot`. Slots before that time are
    /// skipped.
    #[must_use]
    pub fn resumes_after(&self, slot: Millis, now: Millis) -> Millis {
        let is_late = now.since(slot) >= ON_TIME_MS;
        if is_late && self.made_up.saturating_add(1) >= catch_up_slots_max(self.new.missed) {
            return slot.max(Millis(now.0.saturating_sub(ON_TIME_MS)));
        }
        slot
    }

    /// Returns the id of a slot's job. The id is the same on every node, and unique to this cron.
    #[must_use]
    pub fn job_id(&self, slot: Millis) -> JobId {
        let name = self.new.name.as_str().as_bytes();
        let hash = Fold::new(b'j').bytes(name).index(self.created).millis(slot).finish();
        JobId::new(slot, hash)
    }

    #[must_use]
    pub fn job(&self, id: JobId) -> NewJob {
        let NewCron { queue, body, options, .. } = &*self.new;
        NewJob { id, queue: queue.clone(), body: body.clone(), options: options.clone() }
    }

    #[must_use]
    pub fn view(&self, with_body: bool) -> CronView {
        let NewCron { name, spec, tz, missed, queue, body, options } = &*self.new;
        CronView {
            name: name.clone(),
            spec: spec.clone(),
            tz: tz.clone(),
            missed: *missed,
            queue: queue.clone(),
            created_ms: self.created_ms,
            paused_ms: self.paused_ms,
            next_ms: self.next_ms,
            last_slot_ms: self.last_slot_ms,
            last_job: self.last_job,
            last_error: self.last_error.as_deref().map(str::to_owned),
            fired: self.fired,
            skipped: self.skipped,
            lost: self.lost,
            source: self.source.clone(),
            options: options.clone(),
            body: with_body.then(|| body.clone()),
        }
    }

    /// Returns the size for the resident limit.
    #[must_use]
    pub fn weight(&self) -> u64 {
        CRON_BYTES.saturating_add(u64::try_from(self.new.memory()).unwrap_or(u64::MAX))
    }

    /// Returns the fields that the first release did not have, or `None` if they are unset. Without
    /// these fields, the cron is hashed and stored exactly as in the first release.
    pub(in crate::queue) fn lost_slots_and_source_if_set(
        &self,
    ) -> Option<(LostSlots, Option<CronName>)> {
        (!self.lost.is_empty() || self.source.is_some()).then(|| (self.lost, self.source.clone()))
    }

    fn digest_hash(&self) -> u128 {
        let number = |value: Option<Millis>| value.map_or(0, |value| value.0.saturating_add(1));
        let mut fold = Fold::new(b'c');
        fold.bytes(self.new.name.as_str().as_bytes())
            .id(&self.content.0)
            .index(self.created)
            .millis(self.created_ms)
            .u64(number(self.paused_ms))
            .u64(number(self.next_ms))
            .u64(number(self.last_slot_ms))
            .id(&self.last_job.unwrap_or_default().0)
            .bytes(self.last_error.as_deref().unwrap_or_default().as_bytes())
            .u64(self.fired)
            .u64(self.skipped)
            .u64(u64::from(self.made_up));
        if let Some((lost, source)) = self.lost_slots_and_source_if_set() {
            fold.u64(lost.left_out).u64(number(lost.last_missed_ms));
            fold.u64(lost.refused).u64(number(lost.last_refused_ms));
            fold.bytes(source.as_ref().map_or("", CronName::as_str).as_bytes());
            if let Some(it) = lost.last_outcome {
                hash_outcome(it, &mut fold);
            }
            if !lost.health.is_empty() {
                hash_health(lost.health, &mut fold);
            }
        }
        fold.finish()
    }
}

fn hash_outcome(it: CronOutcome, fold: &mut Fold) {
    fold.id(&it.job.0).u8(job::status_code(it.status)).millis(it.finished_ms).u64(it.failures);
    fold.u64(it.exit_code.map_or(u64::MAX, |code| code.cast_unsigned().into()));
}

fn hash_health(health: CronHealth, fold: &mut Fold) {
    let CronHealth {
        last_success_ms,
        lost_in_a_row,
        awaited,
        failure_command,
        watched_command,
        usual_ms,
        command_pending_ms: _,
    } = health;
    fold.u8(b'h').millis(last_success_ms.unwrap_or_default()).u64(lost_in_a_row);
    fold.id(&watched_command.unwrap_or_default().0).u64(usual_ms);
    if let Some(AwaitedRun { job, since_ms, is_stalled }) = awaited {
        fold.u8(b'a').id(&job.0).millis(since_ms).u8(is_stalled.into());
    }
    if let Some(outcome) = failure_command {
        hash_outcome(outcome, fold.u8(b'f'));
    }
}

/// Returns how many consecutive missed slots may submit a job.
fn catch_up_slots_max(missed: Missed) -> u32 {
    match missed {
        Missed::Skip => 0,
        Missed::Once => 1,
        Missed::All => MADE_UP_MAX,
    }
}

/// Hashes a cron's definition.
pub(in crate::queue) fn content_hash(new: &NewCron) -> Content {
    let NewCron { name, spec, tz, missed, queue, body, options } = new;
    let (kind, body) = job::pack(body);
    let body = body.here().expect("what was packed now is in memory");
    let options = options.as_deref().unwrap_or(Options::NONE);
    let job = job::job_content(queue, kind, &body, Some(options));
    let mut fold = Fold::new(b'n');
    for text in [name.as_str(), spec, tz, missed.as_str()] {
        fold.bytes(text.as_bytes());
    }
    // Unlike a job, a cron with other metadata is a different cron.
    if options.has_options_ignored_by_dedup() {
        hash_non_identity_options(options, &mut fold);
    }
    Content::of(fold.id(&job.0))
}

/// The crons, by name and by their next slot.
///
/// - `due` contains `(next_ms, name)` for exactly those crons in `by_name` that have a next slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Crons {
    by_name: OrdMap<CronName, Arc<Cron>>,
    due: OrdMap<(Millis, CronName), ()>,
    bytes: u64,
    sum: Sum,
}

impl Crons {
    #[must_use]
    pub fn get(&self, name: &CronName) -> Option<&Arc<Cron>> {
        self.by_name.get(name)
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.by_name.is_empty()
    }

    /// Iterates by name, starting after `after`.
    pub fn after(&self, after: Option<&CronName>) -> impl Iterator<Item = &Arc<Cron>> {
        let from = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.by_name.range::<_, CronName>((from, Bound::Unbounded)).map(|(_, cron)| cron)
    }

    /// Returns whether any cron has a next slot.
    #[must_use]
    pub fn has_slots(&self) -> bool {
        !self.due.is_empty()
    }

    /// Iterates over the crons that are due, earliest first.
    pub fn due(&self, now: Millis) -> impl Iterator<Item = (Millis, &Arc<Cron>)> {
        let due = self.due.iter().take_while(move |((at, _), ())| *at <= now);
        due.filter_map(|((at, name), ())| Some((*at, self.by_name.get(name)?)))
    }

    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    #[must_use]
    pub fn sum(&self) -> u128 {
        self.sum.value()
    }

    pub(in crate::queue) fn put(&mut self, cron: Cron) {
        let name = cron.new.name.clone();
        self.remove(&name);
        self.sum.add(cron.digest_hash());
        self.bytes += cron.weight();
        if let Some(next) = cron.next_ms {
            self.due.insert((next, name.clone()), ());
        }
        self.by_name.insert(name, Arc::new(cron));
    }

    /// Removes a cron, and returns whether it existed.
    pub(in crate::queue) fn remove(&mut self, name: &CronName) -> bool {
        let Some(cron) = self.by_name.remove(name) else { return false };
        self.sum.take(cron.digest_hash());
        self.bytes -= cron.weight();
        if let Some(next) = cron.next_ms {
            self.due.remove(&(next, name.clone()));
        }
        true
    }
}
