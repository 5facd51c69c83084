//! Turns a call into a log command: the leader checks its children, and chooses their ids.

use std::sync::Arc;

use crate::jobs::command::Command;
use crate::jobs::dependencies::array::{INDEX, element_id};
use crate::jobs::job::NewJob;
use crate::jobs::job::calls::{
    CallCommand, CallRequest, Child, DEPTH_MAX, DIGEST_BYTES, digests_of,
};
use crate::jobs::job::children::child_array;
use crate::jobs::options::Options;
use crate::queue::apply::checkpoints::call_room::resident_bytes_of;
use crate::queue::digest::Fold;
use crate::queue::job::Job;
use crate::replica::access::children::check_entry_size;
use crate::replica::core::Replica;
use crate::replica::outcomes::RETRY_AFTER_MS;
use crate::replica::waiters::Waits;
use crate::types::{Fence, JobId, Level, Ticks};
use crate::wire::message::Refusal;

/// The bits of an id that follow its time.
const RANDOM_BITS: u32 = 80;

impl<W> Replica<W> {
    pub(super) fn call(&mut self, request: CallRequest, waiter: W, arrived: Ticks) {
        let Some(waiter) = self.reject_if_not_leader_or_timed_out(waiter, arrived) else { return };
        match self.call_command(request, &waiter) {
            Ok(command) => {
                self.flush_buffered_then_propose(command, arrived, Waits::Whole { waiter });
            }
            Err(refusal) => self.reject(waiter, refusal),
        }
    }

    fn call_command(&self, mut request: CallRequest, waiter: &W) -> Result<Command, Refusal> {
        if let Some(refusal) = self.level_too_low_rejection(Level::CALLS) {
            return Err(refusal);
        }
        // The children's rights follow from the parent's applied state.
        let is_applied = request.fence < Fence::new(self.machine.applied_index().next(), 0);
        if !is_applied || self.machine.level() < Level::CALLS {
            let refusal = Refusal::unavailable("the leader is still applying its log; retry");
            return Err(Refusal { retry_after_ms: Some(RETRY_AFTER_MS), ..refusal });
        }
        if request.digests.is_empty() {
            request.digests = digests_of(&request.jobs);
        }
        let children = std::mem::take(&mut request.jobs);
        let count = children.len().max(request.digests.len() / DIGEST_BYTES);
        let child = self.new_child_id(&request);
        // The state machine rejects any other attempt.
        let parent = self.machine.job(request.job).filter(|it| it.fence() == Some(request.fence));
        let jobs = match parent.filter(|it| !it.has_made_call(&request.name)) {
            Some(parent) if !children.is_empty() => {
                let mut jobs = self.build_children(parent, &request, child, children)?;
                self.authorize_children(parent, &request, &mut jobs, waiter)?;
                check_entry_size(&jobs)?;
                jobs
            }
            Some(_) | None => Vec::new(),
        };
        let bytes = resident_bytes_of(&jobs);
        let postponed_bytes = match jobs.is_empty() {
            true => None,
            false if self.capacity_rejection().is_some() => Some(0),
            false => self.machine.room_for_call(request.job, bytes).is_none().then_some(bytes),
        };
        let call = CallCommand {
            wait: request.wait(),
            child,
            count: request.is_array.then(|| u32::try_from(count).unwrap_or(u32::MAX)),
            digests: request.digests,
            is_one_digest: request.is_one_digest,
            postponed_bytes,
        };
        Ok(Command::Call(if postponed_bytes.is_some() { Vec::new() } else { jobs }, Box::new(call)))
    }

    /// Returns an id that starts with the time, like those of clients. No other entry has this term
    /// and index.
    fn new_child_id(&self, request: &CallRequest) -> JobId {
        let mut fold = Fold::new(b'c');
        fold.id(&request.job.0).fence(request.fence).bytes(request.name.as_bytes());
        let random = fold.u64(self.raft.term().0).index(self.raft.last_index()).finish();
        let time = u128::from(self.majority_corrected_wall_time().0) << RANDOM_BITS;
        JobId((time | (random >> (u128::BITS - RANDOM_BITS))).to_be_bytes())
    }

    /// Returns the child, or an array and its elements.
    fn build_children(
        &self,
        parent: &Job,
        request: &CallRequest,
        id: JobId,
        children: Vec<Child>,
    ) -> Result<Vec<NewJob>, Refusal> {
        let invalid =
            |why: String| Refusal::invalid(format!("invalid call {:?}: {why}", request.name));
        if self.machine.ancestors_of(parent).count() + 1 >= DEPTH_MAX {
            return Err(invalid(format!(
                "calls nest at most {DEPTH_MAX} levels deep: check for endless recursion"
            )));
        }
        let each = (0..)
            .zip(children)
            .map(|(at, child)| build_child(child, parent.id, id, request.is_array.then_some(at)));
        let mut jobs = each.collect::<Result<Vec<_>, _>>().map_err(invalid)?;
        if request.is_array {
            jobs = child_array(id, parent.id, request.array_limit, jobs).map_err(invalid)?;
        }
        for job in &jobs {
            let placeholder = || job.options.as_ref()?.placeholder_error();
            if let Some(why) = job.fault().or_else(placeholder) {
                return Err(invalid(why));
            }
            self.clock_ahead_rejection(job).map_or(Ok(()), Err)?;
        }
        let (bytes, limit) = (resident_bytes_of(&jobs), self.machine.limits().resident_bytes_max);
        if bytes > limit {
            return Err(invalid(format!(
                "its children need {bytes} bytes, and the cluster holds at most {limit}: split it, \
                 or raise `raftq cluster limits --resident-max`"
            )));
        }
        Ok(jobs)
    }
}

/// Links a child to its parent, or with a `position` to the array `id`.
fn build_child(
    Child { queue, body, options }: Child,
    parent: JobId,
    id: JobId,
    position: Option<u64>,
) -> Result<NewJob, String> {
    let mut options = options.map(Arc::unwrap_or_clone).unwrap_or_default();
    let has_links = options.parent().is_some() || options.batch.is_some() || options.hold;
    if has_links || options.is_unfit_for_child() {
        return Err("a child job cannot have prerequisites, a unique key or another parent, and \
                    cannot join or open a batch: omit the option"
            .into());
    }
    match position {
        None => Arc::make_mut(options.setup.get_or_insert_default()).parent = Some(parent),
        Some(position) => {
            options.batch = Some(id);
            if options.meta.get(INDEX).is_none() {
                options.meta.insert(INDEX, position.to_string());
            }
        }
    }
    let id = position.map_or(id, |position| element_id(id, position));
    Ok(NewJob { id, queue, body, options: Options::shared(options) })
}
