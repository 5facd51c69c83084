//! Applies calls, from [`crate::types::Level::CALLS`] on.
//!
//! A job's first request for a name submits the children, saves their id as a step, and opens the
//! wait, all in one entry. Later requests only compare digests, so the children run once.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::jobs::checkpoints::outcome::CheckpointOutcome;
use crate::jobs::checkpoints::{CheckpointKind, CheckpointWrite, Operation};
use crate::jobs::command::{Event, SubmitOutcome};
use crate::jobs::job::NewJob;
use crate::jobs::job::calls::{CallCommand, DIGEST_BYTES};
use crate::jobs::job::children::SavedCall;
use crate::jobs::job::signals::{Signal, SignalError, WaitRequest};
use crate::queue::apply::checkpoints::call_room::resident_bytes_of;
use crate::queue::apply::checkpoints::waits::validate_wait_request;
use crate::queue::apply::entry_jobs::EntryJobs;
use crate::queue::checkpoints::Record;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::signals::{Call, CallState, Children};
use crate::types::JobId;

const ADVICE: &str = "compute timestamps, random ids and lists in a step, so that every attempt \
                      gets the same ones";

impl Job {
    /// Returns whether the call with this name has been submitted, or has given up on that.
    pub(crate) fn has_made_call(&self, name: &str) -> bool {
        self.find_wait(name).is_some_and(|(_, it)| it.is_resolved() || !it.awaits_room())
    }
}

impl Machine {
    /// Makes a call, or returns its state. `jobs` is the child, or an array and its elements.
    pub(in crate::queue) fn call(
        &mut self,
        command: &CallCommand,
        jobs: &[NewJob],
        events: &mut Vec<Event>,
    ) -> Result<Signal, SignalError> {
        let wait = &command.wait;
        if let Some(open) = self.resent_open_wait(wait)? {
            return Ok(open);
        }
        let job = Arc::clone(self.jobs.get(&wait.job).ok_or(SignalError::StaleFence)?);
        let former = job.find_wait(&wait.name).and_then(|(_, it)| it.call.as_deref());
        validate_wait_request(&job, wait, Some(former.map_or(command.child, |it| it.child)))?;
        let earlier = match former.filter(|_| job.has_made_call(&wait.name)) {
            Some(call) => Some(call.clone()),
            None => self.call_from_step(&job, &wait.name)?,
        };
        let earlier = earlier.map(|call| self.compare_call(&job, call, command)).transpose()?;
        if earlier.is_none()
            && jobs.is_empty()
            && command.postponed_bytes.is_none()
            && command.count != Some(0)
        {
            return Err(SignalError::NoChildren);
        }
        self.go_on_with_wait(wait)?;
        let call = match earlier {
            Some(call) => {
                self.claim_step_of_call(wait);
                call
            }
            None => self.start_call(command, jobs, events)?,
        };
        self.record_wait(wait, Some(call), events)
    }

    /// Returns the call of a job that has saved an id and submitted that child, but has not waited.
    fn call_from_step(&self, job: &Job, name: &str) -> Result<Option<Call>, SignalError> {
        let Some(step) = job.checkpoint(name) else { return Ok(None) };
        let saved = SavedCall::from_step(&step.value).filter(|_| step.kind == CheckpointKind::Step);
        let saved = saved.ok_or_else(|| {
            let kind = step.kind.as_str();
            SignalError::Conflict(format!(
                "{name:?} was saved as a {kind}, and is now a call: use another name"
            ))
        })?;
        Ok(match saved {
            (child, Some(0)) => Some(Call { children: Some(Children::none()), ..Call::new(child) }),
            (child, _) => self.find_child(job, child).map(|_| Call::new(child)),
        })
    }

    /// Returns the call with its children in the order of `command`, if they are the same.
    fn compare_call(
        &self,
        job: &Job,
        call: Call,
        command: &CallCommand,
    ) -> Result<Call, SignalError> {
        let name = &command.wait.name;
        let has_timed_out = job.find_wait(name).is_some_and(|(_, it)| it.has_delivered_timeout());
        let count = match (&call.children, self.find_child(job, call.child)) {
            _ if has_timed_out => return Ok(call),
            (Some(it), _) => it.count,
            (None, Some(child)) => child.options().array_size(),
            (None, None) => return Ok(call),
        };
        let differs = |what: String| SignalError::Conflict(format!("{what}: {ADVICE}"));
        let is_length_known = !command.is_one_digest;
        if count.is_some() != command.count.is_some() || is_length_known && count != command.count {
            let describe =
                |it: Option<u32>| it.map_or("one child".into(), |it| format!("a list of {it}"));
            let (before, now) = (describe(count), describe(command.count));
            return Err(differs(format!(
                "the call {name:?} was made with {before}, and now has {now}"
            )));
        }
        let Some(children) = call.children.as_ref().filter(|it| it.digests != command.digests)
        else {
            return Ok(call);
        };
        match children.reordered(&command.digests) {
            Ok(positions) if is_length_known => {
                let children =
                    Children { count, digests: command.digests.to_vec().into(), positions };
                Ok(Call { children: Some(Arc::new(children)), ..call })
            }
            Err(at) if is_length_known && count.is_some() => Err(differs(format!(
                "the child at index {at} of the call {name:?} was not in its first attempt"
            ))),
            Ok(_) | Err(_) => Err(differs(format!(
                "the call {name:?} has other arguments than in its first attempt"
            ))),
        }
    }

    /// Makes a later `raftq step` with the call's name fail as a second use of it.
    fn claim_step_of_call(&mut self, wait: &WaitRequest) {
        let steps = self.jobs.get(&wait.job).and_then(|job| job.checkpoint_records());
        if let Some(step) = steps.and_then(|it| it.get(&wait.name)) {
            let claimed = Record { user: (wait.fence, wait.call), ..step.clone() };
            self.change_job(wait.job, |job| job.put_checkpoint(claimed));
        }
    }

    /// Saves the call's step, and submits its children if there is room.
    fn start_call(
        &mut self,
        command: &CallCommand,
        jobs: &[NewJob],
        events: &mut Vec<Event>,
    ) -> Result<Call, SignalError> {
        let CallCommand { ref wait, child, count, .. } = *command;
        let job = self.jobs.get(&wait.job).ok_or(SignalError::StaleFence)?;
        let former = job.find_wait(&wait.name).map(|(_, it)| it);
        let polls = former.map_or(0, |it| it.call_state().room_polls);
        let is_overdue = former.and_then(|it| it.deadline_ms()).is_some_and(|at| at <= self.now);
        let write = CheckpointWrite {
            value: SavedCall::to_step(child, count),
            call: wait.call,
            ..CheckpointWrite::new((wait.job, wait.fence), Operation::SaveStep, &wait.name)
        };
        let saved = job.checkpoint_records().and_then(|it| it.get(&wait.name));
        let is_progress = saved.is_none();
        let step = self.build_checkpoint_record(job, saved, &write).map_err(|why| {
            if let CheckpointOutcome::Invalid(fault) = why {
                SignalError::Invalid(fault)
            } else {
                SignalError::Exhausted
            }
        })?;
        let is_submitted =
            count == Some(0) || !is_overdue && self.submit_children(wait, jobs, events)?;
        self.change_job(wait.job, |job| {
            job.put_checkpoint(step);
            if is_progress {
                job.record_progress();
            }
        });
        // The entry's buffer must not outlive it.
        let digests = command.digests.to_vec().into();
        let children = Arc::new(Children { count, digests, positions: Vec::new() });
        let (room_polls, room_bytes) = match is_submitted {
            true => (0, 0),
            false => (
                polls.saturating_add(1),
                command.postponed_bytes.unwrap_or_else(|| resident_bytes_of(jobs)),
            ),
        };
        Ok(Call {
            state: CallState { room_polls, room_bytes, ..CallState::default() },
            children: is_submitted.then_some(children),
            ..Call::new(child)
        })
    }

    /// Returns `false` if the call must wait for room.
    fn submit_children(
        &mut self,
        wait: &WaitRequest,
        jobs: &[NewJob],
        events: &mut Vec<Event>,
    ) -> Result<bool, SignalError> {
        let room =
            self.room_for_call(wait.job, resident_bytes_of(jobs)).filter(|_| !jobs.is_empty());
        let Some(room) = room else { return Ok(false) };
        match self.submit_atomic(&EntryJobs::admitted(jobs), events).map_err(|it| it.outcome) {
            Ok(_) => {
                self.take_room(room, jobs.len());
                Ok(true)
            }
            Err(SubmitOutcome::Invalid(why)) => {
                Err(SignalError::Invalid(format!("invalid call {:?}: {why}", wait.name)))
            }
            // The leader's id is taken, and the next request gets another.
            Err(_) => Ok(false),
        }
    }
}

impl Children {
    fn none() -> Arc<Self> {
        Arc::new(Self { count: Some(0), digests: bytes::Bytes::new(), positions: Vec::new() })
    }

    /// Returns the position in the array of each of these digests. Equal digests are matched in
    /// order. The error is the index of the first digest without a match.
    fn reordered(&self, digests: &[u8]) -> Result<Vec<u16>, usize> {
        let mut unmatched: BTreeMap<&[u8], Vec<u16>> = BTreeMap::new();
        for (at, digest) in self.digests.chunks(DIGEST_BYTES).enumerate().rev() {
            unmatched.entry(digest).or_default().push(self.position_of(at));
        }
        let each = digests.chunks(DIGEST_BYTES).enumerate();
        each.map(|(at, digest)| unmatched.get_mut(digest).and_then(Vec::pop).ok_or(at)).collect()
    }
}

impl Call {
    pub(super) fn new(child: JobId) -> Self {
        let state = CallState::default();
        Self { child, outcome: None, is_reopened: false, state, children: None }
    }
}
