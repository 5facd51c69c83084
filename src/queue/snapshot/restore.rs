//! Rebuilds the state machine from untrusted snapshot records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use imbl::OrdMap;
use serde::Deserialize;

use crate::jobs::access::{TOKENS_MAX, TokenId};
use crate::jobs::cron::{CRON_ERROR_BYTES_MAX, CRONS_MAX, MADE_UP_MAX};
use crate::jobs::intake::Intake;
use crate::jobs::job::{BODY_BYTES_MAX, Status, WORKER_SLOTS_MAX};
use crate::jobs::options::shared_env::SharedEnv;
use crate::jobs::queue_rules::QueueChange;
use crate::msgpack::unpack::List;
use crate::queue::apply::stopping_attempts::StoppingAttempt;
use crate::queue::apply::unique_keys;
use crate::queue::apply::workers;
use crate::queue::calendar::Calendar;
use crate::queue::codec;
use crate::queue::digest::{DIGEST_EVERY, DIGESTS_KEPT, Digest};
use crate::queue::index::crons::Cron;
use crate::queue::index::dependencies::Due;
use crate::queue::index::groups::are_valid_group_rules;
use crate::queue::index::purged_ids::Forgotten;
use crate::queue::index::unique_keys::{Lock, Place};
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job;
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::queue::payload_store::{Kept, Placed};
use crate::queue::queues::Rules;
use crate::queue::snapshot::groups::{GroupRecord, TurnRecord};
use crate::queue::snapshot::image::{
    BULK, CALENDAR, CALL_ADMISSION, CASCADES, CHECKPOINTS, CHILDREN, COUNTER_MAX, CRONS,
    CronRecord, DECLARATIONS, DRAINING, DUE, DueRecord, EXCEPTIONS, FAILURES, FORGOTTEN,
    ForgottenRecord, GROUPS, HEADER, Header, ImageError, JOBS, JobRecord, KEYS, LEASES, OUTPUTS,
    OWNERS, QUEUES, RECORD_BYTES_MAX, RESOURCES, RETAINED, REVOKED, SHARED_ENV, SIGNALS, STARTS,
    STOPPING, SWEEPS, TRAILER, TURNS, Trailer, UNIQUES, UniqueIn, WORKERS, WorkerRecord,
    level_for_image_version,
};
use crate::queue::snapshot::restore_job::{
    SharedNames, check_job_consistent, decode_ending, inconsistency_error, is_issued_fence,
};
use crate::queue::snapshot::results::OutputRecord;
use crate::queue::tokens::{Keys, REVOKED_MAX, Revocations, Token};
use crate::types::{
    CronName, GroupName, Incarnation, Index, JobId, Level, Millis, QueueName, WorkerId,
};

/// Builds a state machine from an image. Each record is validated before it is indexed, so corrupt
/// input can only cause an error.
#[derive(Debug, Default)]
pub struct Restore {
    /// Set by the header.
    machine: Option<Machine>,
    /// Set by the trailer.
    digest: Option<Digest>,
    /// The code of the last record.
    last_code: u8,
    last_job: Option<JobId>,
    /// Cached, because consecutive jobs are usually in the same queue.
    last_queue: Option<QueueName>,
    last_rules_queue: Option<QueueName>,
    last_cron: Option<CronName>,
    last_worker: Option<WorkerId>,
    last_purged: Option<JobId>,
    last_unique: Option<Place>,
    last_due: Option<u64>,
    last_token: Option<TokenId>,
    /// The sequence numbers of unfinished members, by batch callback.
    members: BTreeMap<JobId, Vec<u64>>,
    /// The callbacks that are counting their members, as (id, sequence number, unfinished members).
    callbacks: Vec<(JobId, u64, u64)>,
    /// Interned names of unregistered workers that still appear in jobs.
    names: BTreeSet<WorkerId>,
    shared_envs: BTreeMap<u64, Arc<SharedEnv>>,
}

impl Restore {
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds the next record. After an error, the restore cannot continue.
    pub fn push(&mut self, record: &[u8]) -> Result<(), ImageError> {
        self.push_placed(&Placed { bytes: record, shelf: None, at: 0 })
    }

    /// Like [`Restore::push`], but leaves large payloads in the file.
    pub fn push_placed(&mut self, file: &Placed<'_>) -> Result<(), ImageError> {
        let record = file.bytes;
        if record.len() > RECORD_BYTES_MAX {
            return Err(ImageError::Malformed(format!("too long ({} bytes)", record.len())));
        }
        // The code is the first element of a two-element array, so it is the second byte.
        let Some([0x92, code]) = record.get(..2) else {
            return Err(ImageError::Malformed("not [code, argument]".into()));
        };
        let code = *code;
        if self.digest.is_some() {
            return Err(ImageError::Order("a record follows the trailer"));
        }
        // The trailer comes last, although record kinds that were added later have higher codes.
        // Restoring an output re-indexes its job, which may reset a turn, so outputs precede turns.
        let place = |code: u8| match code {
            TRAILER => (u8::MAX, 0),
            LEASES | SHARED_ENV => (WORKERS, code),
            OUTPUTS | RETAINED | CHECKPOINTS | SIGNALS | FAILURES..=CHILDREN => (DRAINING, code),
            _ => (code, 0),
        };
        if place(code) < place(self.last_code) || (code == HEADER) != self.machine.is_none() {
            return Err(ImageError::Order(
                "expected header, queues, crons, workers, leases, shared variables, jobs, purged \
                 ids, unique keys, notifications, tokens, revocations, stopping attempts, \
                 draining workers, kept outputs, retained jobs, checkpoints, signals, failures, \
                 calls, groups, sweeps, starts, turns, bulk operations, calendar, resources, owners, \
                 trailer",
            ));
        }
        self.last_code = code;
        self.restore_record(code, file)
    }

    fn restore_record(&mut self, code: u8, file: &Placed<'_>) -> Result<(), ImageError> {
        let record = file.bytes;
        match code {
            HEADER => self.restore_header(decode_record_argument(record)?),
            QUEUES => {
                // Without the box, a full record would exceed the decoder's memory allowance.
                let List::<(QueueName, Box<Rules>)>(group) = decode_record_argument(record)?;
                group.into_iter().try_for_each(|(name, rules)| self.restore_queue(name, *rules))
            }
            CRONS => {
                let List::<CronRecord>(group) = decode_record_argument(record)?;
                group.into_iter().try_for_each(|cron| self.restore_cron(cron))
            }
            WORKERS => {
                let List::<WorkerRecord>(group) = decode_record_argument(record)?;
                group.into_iter().try_for_each(|worker| self.restore_worker(worker))
            }
            JOBS => {
                let List::<JobRecord<'_>>(group) = decode_record_argument(record)?;
                group.into_iter().try_for_each(|job| self.restore_job(&job, file))
            }
            FORGOTTEN => {
                let List::<ForgottenRecord>(group) = decode_record_argument(record)?;
                group.into_iter().try_for_each(|it| self.restore_purged_id(&it))
            }
            UNIQUES => {
                let List::<UniqueIn>(group) = decode_record_argument(record)?;
                group.into_iter().try_for_each(|it| self.restore_unique_key(it))
            }
            DUE => {
                let List::<DueRecord>(group) = decode_record_argument(record)?;
                group.into_iter().try_for_each(|it| self.restore_dependency_notification(&it))
            }
            KEYS => {
                let (is_required, List::<Token>(group)) = decode_record_argument(record)?;
                self.restore_tokens(is_required, group)
            }
            REVOKED => {
                let (is_complete, List::<TokenId>(ids)) = decode_record_argument(record)?;
                self.restore_revocations(is_complete, &ids)
            }
            STOPPING => {
                let List::<StoppingAttempt>(group) = decode_record_argument(record)?;
                group.into_iter().try_for_each(|attempt| self.restore_stopping_attempt(attempt))
            }
            DRAINING => {
                let List::<WorkerId>(group) = decode_record_argument(record)?;
                group.iter().try_for_each(|worker| self.restore_draining_worker(worker))
            }
            GROUPS | SWEEPS | STARTS | TURNS => self.restore_group_or_turn_record(code, record),
            LEASES => {
                let (machine, List(records)) =
                    (require_machine(&mut self.machine)?, decode_record_argument(record)?);
                records.into_iter().try_for_each(|it| machine.restore_lease(it))
            }
            RESOURCES => {
                let (machine, List(records)) =
                    (require_machine(&mut self.machine)?, decode_record_argument(record)?);
                records.into_iter().try_for_each(|it| machine.restore_resources(it))
            }
            CHECKPOINTS => {
                let (machine, List(records)) =
                    (require_machine(&mut self.machine)?, decode_record_argument(record)?);
                records.into_iter().try_for_each(|(id, it)| machine.restore_checkpoint(id, it))
            }
            SIGNALS => {
                let (machine, List(records)) =
                    (require_machine(&mut self.machine)?, decode_record_argument(record)?);
                records.into_iter().try_for_each(|it| machine.restore_signals(it))
            }
            FAILURES => {
                let (machine, List(records)) =
                    (require_machine(&mut self.machine)?, decode_record_argument(record)?);
                records.into_iter().try_for_each(|(id, it)| machine.restore_failure(id, it))
            }
            CASCADES | CALL_ADMISSION | CHILDREN => self.restore_call_record(code, record),
            SHARED_ENV => self.restore_shared_env(decode_record_argument(record)?),
            OWNERS => self.restore_owners_setting(decode_record_argument(record)?),
            EXCEPTIONS => require_machine(&mut self.machine)?
                .restore_group_exceptions(decode_record_argument::<List<_>>(record)?.0),
            DECLARATIONS => self.restore_declarations(decode_record_argument(record)?),
            BULK => self.restore_bulk_operations(record),
            CALENDAR => self.restore_calendar(decode_record_argument(record)?),
            OUTPUTS => {
                let (machine, List::<OutputRecord<'_>>(group)) =
                    (require_machine(&mut self.machine)?, decode_record_argument(record)?);
                group.iter().try_for_each(|it| machine.restore_output(it, file))
            }
            RETAINED => {
                let (machine, List::<(JobId, JobId)>(group)) =
                    (require_machine(&mut self.machine)?, decode_record_argument(record)?);
                group
                    .into_iter()
                    .try_for_each(|(reader, id)| machine.restore_retained_job(reader, id))
            }
            TRAILER => self.verify_state_and_store_digest(&decode_record_argument(record)?),
            code => Err(ImageError::Malformed(format!("unknown record kind {code}"))),
        }
    }

    /// Returns the state if the image was complete and its digest matches. To verify the index too,
    /// check [`Machine::applied_index`].
    pub fn finish(self) -> Result<Machine, ImageError> {
        let (Some(machine), Some(written)) = (self.machine, self.digest) else {
            return Err(ImageError::Cut);
        };
        // All sums were recomputed from the records.
        let restored = machine.digest();
        if restored == written {
            machine.cache_all_minimal_job_sizes();
            Ok(machine)
        } else {
            Err(ImageError::Digest { written, restored })
        }
    }

    fn restore_header(&mut self, header: Header) -> Result<(), ImageError> {
        let level = level_for_image_version(header.version)?;
        // Larger counters could overflow, and no log is that long.
        let far =
            header.applied.0 | header.next_sequence | header.next_ending | header.dead_dropped;
        let far = far | header.crons_fired;
        if far > COUNTER_MAX {
            return Err(inconsistency_error("a counter is out of bounds"));
        }
        let ascending = header.digests.is_sorted_by(|(one, _), (next, _)| one < next);
        let taken = |(index, _): &(Index, Digest)| {
            index.0.is_multiple_of(DIGEST_EVERY) && index.0 > 0 && *index <= header.applied
        };
        if !ascending || header.digests.len() > DIGESTS_KEPT || !header.digests.iter().all(taken) {
            return Err(inconsistency_error("the list of digests is invalid"));
        }
        self.machine = Some(Machine {
            applied: header.applied,
            level,
            starts_clean: header.starts_clean,
            now: header.now,
            limits: header.limits,
            next_sequence: header.next_sequence,
            next_finish_order: header.next_ending,
            dead_dropped: header.dead_dropped,
            crons_fired: header.crons_fired,
            digests: header.digests.into_iter().collect(),
            changes: Vec::new(),
            ..Machine::new()
        });
        Ok(())
    }

    fn restore_calendar(&mut self, calendar: Calendar) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        if !calendar.is_valid() || machine.level < Level::RESILIENCE {
            return Err(inconsistency_error("the calendar is invalid"));
        }
        machine.calendar = calendar;
        Ok(())
    }

    fn restore_owners_setting(&mut self, enabled: bool) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        if machine.level < Level::OWNERS {
            return Err(inconsistency_error("owners need a higher feature level"));
        }
        Arc::make_mut(&mut machine.keys).set_owner_recording(enabled);
        Ok(())
    }

    fn restore_declarations(&mut self, List(all): List<(u64, Index)>) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        if machine.level < Level::DECLARATIONS {
            return Err(inconsistency_error("declarations need a higher feature level"));
        }
        all.into_iter().for_each(|(it, applied)| machine.declarations.insert(it, applied));
        Ok(())
    }

    fn restore_shared_env(&mut self, set: SharedEnv) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        if machine.level < Level::SHARED_ENV
            || set.id >= machine.next_sequence
            || self.shared_envs.insert(set.id, Arc::new(set)).is_some()
        {
            return Err(inconsistency_error("a set of shared variables is invalid"));
        }
        Ok(())
    }

    fn restore_queue(&mut self, name: QueueName, rules: Rules) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        check_increasing(&mut self.last_rules_queue, name.clone(), "queues by name")?;
        let fits = !rules.is_empty()
            && QueueChange::Limit(rules.limit).fault().is_none()
            && QueueChange::Rate(rules.rate).fault().is_none()
            && are_valid_group_rules(rules.per_group)
            && (rules.per_group.is_empty() || machine.level >= Level::GROUPS)
            && (rules.rate.is_some() || !rules.rests && rules.next_start_us == 0)
            && rules.retain.is_none_or(|it| {
                let is_place = it.scanned <= it.until && it.until <= machine.next_finish_order;
                is_place && it.rule.fault().is_none()
            });
        if !fits {
            return Err(inconsistency_error(&format!("queue {name} has invalid rules")));
        }
        machine.indexes.change_rules(&name, |new| *new = rules);
        Ok(())
    }

    fn restore_cron(&mut self, it: CronRecord) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        check_increasing(&mut self.last_cron, it.new.name.clone(), "crons by name")?;
        let error_bytes = it.last_error.as_ref().map_or(0, |error| error.len());
        let (lost, source) = it.additions.unwrap_or_default();
        let fits = it.new.fault().is_none()
            && machine.crons.len() < CRONS_MAX
            && it.created <= machine.applied
            && (it.paused_ms.is_none() || it.next_ms.is_none())
            && error_bytes <= CRON_ERROR_BYTES_MAX
            && it.fired | it.skipped | lost.left_out | lost.refused <= COUNTER_MAX
            && it.made_up <= MADE_UP_MAX;
        if !fits {
            return Err(inconsistency_error(&format!("cron {} is invalid", it.new.name)));
        }
        machine.crons.put(Cron {
            paused_ms: it.paused_ms,
            next_ms: it.next_ms,
            last_slot_ms: it.last_slot_ms,
            last_job: it.last_job,
            last_error: it.last_error,
            fired: it.fired,
            skipped: it.skipped,
            made_up: it.made_up,
            lost,
            source,
            ..Cron::new(it.new, it.created, it.created_ms)
        });
        Ok(())
    }

    fn restore_worker(&mut self, it: WorkerRecord) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        check_increasing(&mut self.last_worker, it.id.clone(), "workers by name")?;
        let state = WorkerState::from_code(it.state)
            .ok_or_else(|| inconsistency_error("a worker has an unknown state"))?;
        let intake = Intake::from_code(it.intake)
            .ok_or_else(|| inconsistency_error("a worker has an unknown intake mode"))?;
        let fits = (1..=WORKER_SLOTS_MAX).contains(&it.slots)
            && workers::is_valid_queue_list(&it.serves)
            && it.tags.fault().is_none()
            && it.incarnation <= Incarnation::MAX
            && is_issued_fence(machine, it.last_assigned);
        if !fits {
            return Err(inconsistency_error(&format!("worker {} is invalid", it.id)));
        }
        machine.registry.put(Worker {
            id: it.id,
            incarnation: it.incarnation,
            slots: it.slots,
            serves: it.serves,
            tags: it.tags,
            state,
            intake,
            registered_ms: it.registered_ms,
            since_ms: it.since_ms,
            last_assigned: it.last_assigned,
            owner: it.owner,
            running: OrdMap::new(),
        });
        Ok(())
    }

    fn restore_job(&mut self, it: &JobRecord<'_>, file: &Placed<'_>) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        check_increasing(&mut self.last_job, it.id, "jobs by id")?;
        let wrong = |what: &str| inconsistency_error(&format!("job {} has {what}", it.id));
        let queue = match &self.last_queue {
            Some(last) if last.as_str() == it.queue => last.clone(),
            Some(_) | None => {
                let queue = QueueName::new(it.queue).map_err(|error| wrong(&error.to_string()))?;
                machine.indexes.shared(&queue)
            }
        };
        self.last_queue = Some(queue.clone());
        let kind = Kind::from_code(it.kind).ok_or_else(|| wrong("an unknown kind"))?;
        let status = job::status_from_code(it.status).ok_or_else(|| wrong("an unknown status"))?;
        if kind == Kind::Command && std::str::from_utf8(it.body).is_err() {
            return Err(wrong("a command that is not valid UTF-8"));
        }
        let run = it.run.as_ref().map(|run| self.names.decode_run(machine, run)).transpose()?;
        let ending = it.ending.as_ref().map(decode_ending).transpose()?;
        let extra = it.extra.as_deref();
        let shared_env = extra.and_then(|extra| extra.shared_env.flatten());
        let mut extra = extra.map(|extra| self.names.decode_extra(machine, extra)).transpose()?;
        if let (Some(extra), Some(id)) = (&mut extra, shared_env) {
            let set = self.shared_envs.get(&id).ok_or_else(|| wrong("unknown shared variables"))?;
            for options in
                [extra.options.get_or_insert_default()].into_iter().chain(&mut extra.submitted)
            {
                Arc::make_mut(options).set_shared_env(set);
            }
        }
        let asked = extra.as_ref().and_then(|extra| extra.submitted_options());
        let body = match kind {
            Kind::Command => Kept::Here(Arc::from(it.body.as_ref())),
            Kind::Payload => Kept::payload_in(it.body, file),
        };
        let job = Job {
            id: it.id,
            content: job::job_content(&queue, kind, it.body, asked),
            queue,
            body,
            sequence: it.sequence,
            created_ms: it.created_ms,
            attempt: it.attempt,
            status,
            kind,
            run: run.map(Arc::new),
            ending: ending.map(Arc::new),
            extra: extra.map(Arc::new),
        };
        if let Some(fault) = job.asked().and_then(|options| options.fault()) {
            return Err(inconsistency_error(&fault));
        }
        // Only a payload's length can be invalid, so the payload need not be unpacked.
        let is_plain = kind == Kind::Payload && job.body.len() <= BODY_BYTES_MAX;
        let fault = || match job.unpacked() {
            Some(body) => body.fault(),
            None => Some("a payload that cannot be read".into()),
        };
        if !is_plain && let Some(fault) = fault() {
            return Err(wrong(&fault));
        }
        check_job_consistent(machine, &job).map_err(wrong)?;
        if let Some(place) = unique_keys::held_until_end(&job).filter(|_| !job.status.is_final()) {
            let other = match job.constraints().has_released_key {
                true => machine.uniques.job_that_released_key(&place),
                false => machine.uniques.holder(&place, Millis(0)),
            };
            if other.is_some() {
                return Err(wrong("a unique key that another job holds"));
            }
        }
        // A duplicate would corrupt the ready lines and the groups.
        if machine.submissions.all().contains_key(&job.sequence) {
            return Err(wrong("the same sequence number as another job"));
        }
        if let Some((callback, place)) = job.batch().filter(|_| !job.status.is_final()) {
            self.members.entry(callback).or_default().push(place);
        }
        if let Some(members) = job.members().filter(|_| job.is_callback_counting_members()) {
            self.callbacks.push((job.id, job.sequence, members.open));
        }
        machine.insert_job(job);
        Ok(())
    }

    fn restore_purged_id(&mut self, it: &ForgottenRecord) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        check_increasing(&mut self.last_purged, it.id, "purged ids")?;
        if machine.jobs.contains_key(&it.id) {
            return Err(inconsistency_error(&format!("job {} is both present and purged", it.id)));
        }
        let status = it.status.and_then(job::status_from_code).filter(|it| it.is_final());
        if status.is_some() != it.status.is_some() {
            return Err(inconsistency_error(&format!(
                "job {} is purged but has not finished",
                it.id
            )));
        }
        let forgotten = Forgotten { content: it.content, expires_ms: it.expires_ms, status };
        machine.forgotten.keep(it.id, forgotten);
        Ok(())
    }

    fn restore_unique_key(&mut self, it: UniqueIn) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        let place = (it.queue, it.key);
        check_increasing(&mut self.last_unique, place.clone(), "unique keys by queue and text")?;
        if it.until.is_none() || machine.uniques.holder(&place, Millis(0)).is_some() {
            return Err(inconsistency_error("a timed unique key has no expiry, or is held twice"));
        }
        machine.uniques.lock(place, Lock { job: it.job, until: it.until });
        Ok(())
    }

    fn restore_dependency_notification(&mut self, it: &DueRecord) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        check_increasing(&mut self.last_due, it.order, "notifications")?;
        let due = match it.status.map(job::status_from_code) {
            None => Due::Batch(it.job),
            Some(Some(status)) if status.is_final() => {
                Due::Ended { job: it.job, status, below: it.below }
            }
            Some(_) => {
                return Err(inconsistency_error("a notification refers to an unfinished job"));
            }
        };
        if it.order >= machine.next_finish_order || it.below > machine.next_sequence {
            return Err(inconsistency_error("a notification refers to a future event"));
        }
        machine.dependencies.enqueue_notification(it.order, due);
        Ok(())
    }

    fn restore_tokens(&mut self, is_required: bool, group: Vec<Token>) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        let mut tokens: BTreeMap<TokenId, Token> =
            machine.keys.iter().map(|token| (token.new.id, token.clone())).collect();
        for token in group {
            check_increasing(&mut self.last_token, token.new.id, "tokens by id")?;
            if tokens.len() >= TOKENS_MAX || token.new.fault().is_some() {
                return Err(inconsistency_error(&format!("token {} is invalid", token.new.id)));
            }
            tokens.insert(token.new.id, token);
        }
        machine.keys = Arc::new(Keys::new(is_required, tokens, Revocations::default()));
        Ok(())
    }

    fn restore_revocations(
        &mut self,
        is_complete: bool,
        ids: &[TokenId],
    ) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        let keys = &machine.keys;
        if machine.level < Level::ACCESS
            || *keys.revocations() != Revocations::default()
            || ids.len() > 2 * REVOKED_MAX
            || ids.iter().any(|id| keys.get(id).is_some())
        {
            return Err(inconsistency_error("the list of revocations is invalid"));
        }
        let tokens = keys.iter().map(|token| (token.new.id, token.clone())).collect();
        let revocations = Revocations { ids: ids.iter().copied().collect(), is_complete };
        machine.keys = Arc::new(Keys::new(keys.are_required(), tokens, revocations));
        Ok(())
    }

    fn restore_call_record(&mut self, code: u8, record: &[u8]) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        match code {
            CALL_ADMISSION => machine.restore_admission(decode_record_argument(record)?),
            CASCADES => {
                let List(group) = decode_record_argument(record)?;
                group.into_iter().try_for_each(|it| machine.restore_cascade(it))
            }
            _ => {
                let List(group) = decode_record_argument(record)?;
                group.into_iter().try_for_each(|it| machine.restore_children(it))
            }
        }
    }

    fn restore_stopping_attempt(&mut self, attempt: StoppingAttempt) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        let id = attempt.job;
        if machine.level < Level::ORDERING
            || machine.stopping.get(id).is_some()
            || machine.jobs.get(&id).is_some_and(|job| job.status == Status::Running)
            || !is_issued_fence(machine, attempt.fence)
        {
            return Err(inconsistency_error(&format!("job {id} has an invalid stopping attempt")));
        }
        machine.add_stopping_attempt(attempt);
        Ok(())
    }

    fn restore_draining_worker(&mut self, id: &WorkerId) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        let is_live = machine.registry.get(id).is_some_and(|it| it.state == WorkerState::Live);
        if machine.level < Level::ORDERING || !is_live {
            return Err(inconsistency_error(&format!("worker {id} is draining but is not live")));
        }
        machine.draining.set_draining(id, true);
        Ok(())
    }

    /// Restores one of the records in [`crate::queue::snapshot::groups`].
    fn restore_group_or_turn_record(&mut self, code: u8, record: &[u8]) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        if machine.level < Level::GROUPS {
            return Err(inconsistency_error("groups and turns need a higher feature level"));
        }
        match code {
            GROUPS => {
                let List::<GroupRecord>(groups) = decode_record_argument(record)?;
                if !groups.iter().all(|group| group.state.is_valid()) {
                    return Err(inconsistency_error("a group has invalid rules"));
                }
                groups.iter().for_each(|group| machine.restore_group(group));
            }
            SWEEPS => {
                let List::<(QueueName, Option<GroupName>)>(sweeps) =
                    decode_record_argument(record)?;
                sweeps.into_iter().for_each(|(queue, last)| {
                    machine.indexes.set_group_rule_update_cursor(&queue, last)
                });
            }
            STARTS => match decode_record_argument(record)? {
                starts @ ..=COUNTER_MAX => machine.indexes.restore_round_robin_counter(starts),
                _ => return Err(inconsistency_error("a counter is out of bounds")),
            },
            _ => {
                let List::<TurnRecord>(turns) = decode_record_argument(record)?;
                turns.into_iter().for_each(|turn| machine.restore_round_robin_turn(turn));
            }
        }
        Ok(())
    }

    fn restore_bulk_operations(&mut self, record: &[u8]) -> Result<(), ImageError> {
        let (machine, List(records)) =
            (require_machine(&mut self.machine)?, decode_record_argument(record)?);
        let is_valid = machine.level >= Level::RESILIENCE
            && records.into_iter().all(|(id, record)| machine.bulk.restore_record(id, record));
        if is_valid { Ok(()) } else { Err(inconsistency_error("a bulk operation is invalid")) }
    }

    /// Checks that no job would wait forever.
    fn check_waits_and_batch_counts(&self, machine: &Machine) -> Result<(), ImageError> {
        let mut due = BTreeMap::new();
        for (_, it) in machine.dependencies.due() {
            if let Due::Ended { job, below, .. } = it {
                due.insert(*job, *below);
            }
        }
        for (id, place, waiting) in machine.dependencies.edges() {
            if !machine.is_awaitable_prerequisite(id, place)
                && due.get(&id).is_none_or(|below| *below <= place)
            {
                return Err(inconsistency_error(&format!("job {waiting} would wait forever")));
            }
        }
        for (callback, place, open) in &self.callbacks {
            let members = self.members.get(callback).map_or(&[][..], Vec::as_slice);
            if members.iter().filter(|member| *member > place).count() as u64 != *open {
                return Err(inconsistency_error(&format!(
                    "batch {callback} has a wrong job count"
                )));
            }
        }
        Ok(())
    }

    fn verify_state_and_store_digest(&mut self, trailer: &Trailer) -> Result<(), ImageError> {
        let machine = require_machine(&mut self.machine)?;
        let restored = (machine.jobs.len() as u64, machine.registry.len(), machine.forgotten.len());
        if restored != (trailer.jobs, trailer.workers, trailer.forgotten) {
            return Err(inconsistency_error("the record counts do not match the trailer"));
        }
        if machine.crons.len() as u64 != trailer.crons {
            return Err(inconsistency_error("the cron count does not match the trailer"));
        }
        if let Some(machine) = &self.machine {
            self.check_waits_and_batch_counts(machine)?;
            machine.check_leases()?;
        }
        self.digest = Some(trailer.digest);
        Ok(())
    }
}

/// Decodes the argument of a record whose code is already known.
fn decode_record_argument<'de, T: Deserialize<'de>>(record: &'de [u8]) -> Result<T, ImageError> {
    let (_, argument): (u8, T) =
        codec::decode_value(record).map_err(|error| ImageError::Malformed(error.to_string()))?;
    Ok(argument)
}

fn require_machine(machine: &mut Option<Machine>) -> Result<&mut Machine, ImageError> {
    machine.as_mut().ok_or(ImageError::Order("the header must come first"))
}

/// Checks that keys increase strictly, which also rules out duplicates.
fn check_increasing<K: Ord>(
    last: &mut Option<K>,
    key: K,
    what: &'static str,
) -> Result<(), ImageError> {
    if last.as_ref().is_some_and(|last| *last >= key) {
        return Err(ImageError::Order(what));
    }
    *last = Some(key);
    Ok(())
}
