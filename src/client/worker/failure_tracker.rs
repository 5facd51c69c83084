//! Tracks what follows an attempt's failed steps, and so which failures it must save.
//!
//! A failure is *open* until something follows it: another step, a wait, a call or the opening of a
//! cursor. It is saved before the next new work starts. A later call of its step is a new *round*,
//! which is named after what followed, so that a replay finds each round's outcome again.
//!
//! A step that is called again after a cursor's save is inside that cursor's loop, where the next
//! attempt resumes. Its rounds since the opening of the cursor are then *stale*, and are forgotten.

use std::collections::BTreeMap;

use crate::client::worker::failure::{Failure, StepRound};
use crate::client::worker::scope::CallId;
use crate::jobs::checkpoints::failures::ROUND_BYTES_MAX;
use crate::wire::refusal::truncate;

/// What the handler has called.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CallKind {
    Step,
    /// A wait, a sleep or a call of a child.
    Wait,
    Cursor,
}

/// A failure that something has followed.
#[derive(Clone, Debug)]
pub(super) struct FollowedFailure {
    pub(super) step: StepRound,
    pub(super) failure: Failure,
    pub(super) next: String,
    /// The number of calls in this round, of which all but the first were immediate repeats.
    pub(super) tries: u64,
    /// The step overlapped another call, so the handler may not have seen its error.
    pub(super) is_parallel: bool,
    /// The steps that have failed inside this one.
    pub(super) nested: Vec<StepRound>,
}

/// The failures of one attempt, and the saved ones that it has read.
#[derive(Debug, Default)]
pub(super) struct FailureTracker {
    saved: BTreeMap<StepRound, FollowedFailure>,
    handler: Body,
    /// The unfinished steps and waits.
    calls: BTreeMap<CallId, Call>,
    last_call: CallId,
    /// The steps that have failed, by their first round.
    rounds: BTreeMap<StepRound, Rounds>,
    /// When each cursor was opened. With one, the attempt may have resumed in the middle of a loop.
    cursors: BTreeMap<String, CallId>,
    /// The saved failures that must be forgotten before the next step.
    stale: Vec<StepRound>,
}

/// The code of the handler or of a step. Only its own calls follow its failed steps.
#[derive(Debug, Default)]
struct Body {
    unfinished_calls: usize,
    last_call: CallId,
    open: Vec<OpenFailure>,
    unsaved: Vec<FollowedFailure>,
}

#[derive(Debug)]
struct Call {
    parent: Option<CallId>,
    first_round: StepRound,
    step: StepRound,
    tries: u64,
    began_beside_another: bool,
    /// The `expected_next` of the failure that this call repeats at once.
    expected_next: Option<String>,
    /// A nested step was held back, so the step's result is incomplete.
    is_stopped: bool,
    failed_nested: Vec<StepRound>,
    body: Body,
}

#[derive(Debug)]
struct OpenFailure {
    first_round: StepRound,
    step: StepRound,
    tries: u64,
    /// `None` if the failure was replayed.
    unsaved: Option<Failure>,
    is_parallel: bool,
    nested: Vec<StepRound>,
    /// What first followed a replayed parallel failure. Branches interleave differently in a
    /// replay, so no other step starts a new round.
    expected_next: Option<String>,
}

#[derive(Debug)]
struct Rounds {
    current: String,
    failed: Vec<FailedRound>,
    /// The index in `failed` from which the rounds are stale if the step is called again.
    stale_from: Option<usize>,
}

#[derive(Debug)]
struct FailedRound {
    step: StepRound,
    /// The attempt's latest call at the time of the failure.
    last_call: CallId,
    next: Option<String>,
    nested: Vec<StepRound>,
}

impl FailureTracker {
    /// Registers a call of the handler, or of the step `parent`. [`Self::end_call`] must follow.
    pub(super) fn begin_call(
        &mut self,
        parent: Option<CallId>,
        kind: CallKind,
        name: &str,
    ) -> CallId {
        self.follow(parent, kind, name);
        self.last_call = self.last_call.next();
        let id = self.last_call;
        // Each round of an outer step has its own rounds of the nested steps.
        let outer = parent.and_then(|it| self.calls.get(&it)).map(|it| it.step.round.clone());
        let first_round = StepRound { name: name.into(), round: outer.unwrap_or_default() };
        if kind == CallKind::Step {
            self.rewind(parent, &first_round);
        }
        let round = self.rounds.get(&first_round).map_or(&first_round.round, |it| &it.current);
        let step = StepRound { name: name.into(), round: round.clone() };
        let parent = parent.filter(|it| self.calls.contains_key(it));
        let caller = self.body_mut(parent);
        let repeated = caller.open.extract_if(.., |it| it.step == step).next();
        let call = Call {
            parent,
            first_round,
            step,
            tries: repeated.as_ref().map_or(1, |it| it.tries + 1),
            began_beside_another: caller.unfinished_calls > 0,
            expected_next: repeated.and_then(|it| it.expected_next),
            is_stopped: false,
            failed_nested: Vec::new(),
            body: Body::default(),
        };
        caller.unfinished_calls += 1;
        caller.last_call = id;
        self.calls.insert(id, call);
        id
    }

    /// Ends a call, and drops the unsaved failures of its nested steps.
    pub(super) fn end_call(&mut self, id: CallId) {
        let caller = match self.calls.remove(&id).map(|call| call.parent) {
            Some(Some(parent)) => self.calls.get_mut(&parent).map(|it| &mut it.body),
            Some(None) => Some(&mut self.handler),
            None => None,
        };
        if let Some(caller) = caller {
            caller.unfinished_calls -= 1;
        }
    }

    /// Records that `name` follows the open failures of its caller.
    pub(super) fn follow(&mut self, parent: Option<CallId>, kind: CallKind, name: &str) {
        if kind == CallKind::Cursor {
            self.last_call = self.last_call.next();
            self.cursors.entry(name.into()).or_insert(self.last_call);
        }
        let is_followed = |it: &mut OpenFailure| {
            kind != CallKind::Step
                || it.step.name != name && it.expected_next.as_ref().is_none_or(|it| it == name)
        };
        let followed: Vec<_> = self.body_mut(parent).open.extract_if(.., is_followed).collect();
        for OpenFailure { first_round, step, tries, unsaved, is_parallel, nested, expected_next } in
            followed
        {
            let next = expected_next.unwrap_or_else(|| name.into());
            self.start_round(&first_round, &next);
            let failure = unsaved.map(|failure| FollowedFailure {
                step,
                failure,
                next,
                tries,
                is_parallel,
                nested,
            });
            self.body_mut(parent).unsaved.extend(failure);
        }
    }

    /// Returns the saved failure of a call's round. `has_result` says that the step has succeeded
    /// in some round.
    pub(super) fn replay(&mut self, id: CallId, has_result: bool) -> Option<Failure> {
        let call = self.calls.get(&id)?;
        // Another branch may have come between two tries of a retry loop.
        let first_round = call.first_round.clone();
        let has_later = |next: &String| {
            has_result || self.saved.contains_key(&self.round_after(&first_round, next))
        };
        let passed = self.saved.get(&call.step).filter(|it| call.tries > it.tries);
        let next = passed.map(|it| it.next.clone()).or_else(|| call.expected_next.clone());
        // A loop with a deadline also repeats more often in a replay, but must not run the step.
        if let Some(next) = next.filter(has_later) {
            let later = self.round_after(&first_round, &next);
            self.start_round(&first_round, &next);
            let call = self.calls.get_mut(&id)?;
            (call.step, call.tries) = (later, 1);
        }
        self.saved.get(&self.calls.get(&id)?.step).map(|it| it.failure.clone())
    }

    /// Records that a step returns a new or replayed failure, and marks the failure as the step's.
    pub(super) fn record_failure(&mut self, id: CallId, failure: Failure) -> Failure {
        let Some(call) = self.calls.get(&id) else { return failure };
        let failed_nested = call.failed_nested.clone();
        let (repeats_parallel, tries) = (call.expected_next.is_some(), call.tries);
        let (parent, first_round, step) =
            (call.parent, call.first_round.clone(), call.step.clone());
        let is_parallel = call.began_beside_another || self.body_mut(parent).last_call != id;
        let (failure, saved) = (failure.returned_by(&step), self.saved.get(&step));
        let unsaved = saved.is_none().then(|| failure.clone());
        let expected_next = saved
            .filter(|it| is_parallel || repeats_parallel || it.is_parallel)
            .filter(|_| self.cursors.is_empty())
            .map(|it| it.next.clone());
        let nested = saved.map_or(failed_nested, |it| it.nested.clone());
        let mut outer = parent;
        while let Some(call) = outer.and_then(|id| self.calls.get_mut(&id)) {
            call.failed_nested.retain(|it| *it != step && !nested.contains(it));
            call.failed_nested.extend(nested.iter().chain([&step]).cloned());
            outer = call.parent;
        }
        let first = || Rounds { current: step.round.clone(), failed: Vec::new(), stale_from: None };
        let failed = &mut self.rounds.entry(first_round.clone()).or_insert_with(first).failed;
        failed.pop_if(|repeated| repeated.step == step);
        let last_call = self.last_call;
        failed.push(FailedRound {
            step: step.clone(),
            last_call,
            next: None,
            nested: nested.clone(),
        });
        let open =
            OpenFailure { first_round, step, tries, unsaved, is_parallel, nested, expected_next };
        self.body_mut(parent).open.push(open);
        failure
    }

    /// Returns the failures that must be saved before this caller starts new work.
    pub(super) fn unsaved(&mut self, parent: Option<CallId>) -> &[FollowedFailure] {
        &self.body_mut(parent).unsaved
    }

    /// Returns a new failure of the handler's steps that nothing has followed.
    pub(super) fn open_failure(&self) -> Option<Failure> {
        self.handler.open.iter().find_map(|it| it.unsaved.clone())
    }

    pub(super) fn remove_unsaved(&mut self, parent: Option<CallId>, step: &StepRound) {
        self.body_mut(parent).unsaved.retain(|it| it.step != *step);
    }

    /// Drops the open failures, because a cursor now says where the next attempt resumes.
    pub(super) fn record_cursor_change(&mut self, name: &str) {
        for body in self.calls.values_mut().map(|it| &mut it.body).chain([&mut self.handler]) {
            for dropped in body.open.extract_if(.., |it| it.unsaved.is_some()) {
                // A loop over many items must not keep an entry for each that has failed.
                let is_only = |it: &Rounds| it.failed.len() == 1;
                if dropped.nested.is_empty()
                    && self.rounds.get(&dropped.first_round).is_some_and(is_only)
                {
                    self.rounds.remove(&dropped.first_round);
                }
            }
        }
        let Some(opened) = self.cursors.get(name) else { return };
        for rounds in self.rounds.values_mut() {
            let first = rounds.failed.iter().position(|it| it.last_call >= *opened);
            rounds.stale_from = rounds.stale_from.into_iter().chain(first).min();
        }
    }

    /// Returns a failure that the cluster must forget. [`Self::remove_saved`] then follows.
    pub(super) fn next_stale(&self) -> Option<StepRound> {
        self.stale.last().cloned()
    }

    pub(super) fn remove_saved(&mut self, step: &StepRound) {
        self.stale.retain(|it| it != step);
        self.saved.remove(step);
    }

    pub(super) fn insert_saved(&mut self, failure: FollowedFailure) {
        self.saved.entry(failure.step.clone()).or_insert(failure);
    }

    pub(super) fn is_saved(&self, step: &StepRound) -> bool {
        self.saved.contains_key(step)
    }

    /// Marks a step and the steps around it as incomplete.
    pub(super) fn stop(&mut self, mut step: Option<CallId>) {
        while let Some(call) = step.and_then(|id| self.calls.get_mut(&id)) {
            (call.is_stopped, step) = (true, call.parent);
        }
    }

    pub(super) fn is_stopped(&self, id: CallId) -> bool {
        self.calls.get(&id).is_some_and(|it| it.is_stopped)
    }

    fn body_mut(&mut self, step: Option<CallId>) -> &mut Body {
        step.and_then(|id| self.calls.get_mut(&id)).map_or(&mut self.handler, |it| &mut it.body)
    }

    /// Returns a step that is called again to its first stale round, if it has one.
    fn rewind(&mut self, parent: Option<CallId>, first_round: &StepRound) {
        let Some(rounds) = self.rounds.get_mut(first_round) else { return };
        let Some(index) = rounds.stale_from.take() else { return };
        let stale = rounds.failed.split_off(index);
        if let Some(first) = stale.first() {
            rounds.current.clone_from(&first.step.round);
        }
        for FailedRound { step, nested, .. } in stale {
            let caller = self.body_mut(parent);
            caller.open.retain(|it| it.step != step);
            caller.unsaved.retain(|it| it.step != step);
            if self.is_saved(&step) {
                self.stale.extend(nested.into_iter().chain([step]));
            }
        }
    }

    /// Returns the round that a step would be in if `next` followed its failure.
    fn round_after(&self, first_round: &StepRound, next: &str) -> StepRound {
        let failed = self.rounds.get(first_round).into_iter().flat_map(|it| &it.failed);
        let count = failed.filter(|it| it.next.as_deref() == Some(next)).count();
        let mut round = if count == 0 { next.into() } else { format!("{next}#{}", count + 1) };
        if !first_round.round.is_empty() {
            round = format!("{}/{round}", first_round.round);
        }
        if round.len() > ROUND_BYTES_MAX {
            let digest = format!("{:08x}", crc32fast::hash(round.as_bytes()));
            round = format!("{}{digest}", truncate(&round, ROUND_BYTES_MAX - digest.len()));
        }
        StepRound { name: first_round.name.clone(), round }
    }

    fn start_round(&mut self, first_round: &StepRound, next: &str) {
        let current = self.round_after(first_round, next).round;
        let Some(rounds) = self.rounds.get_mut(first_round) else { return };
        rounds.current = current;
        if let Some(last) = rounds.failed.last_mut() {
            last.next = Some(next.into());
        }
    }
}
