//! The released form of an [`Attempt`].
//!
//! [`Assignment`] is exhaustive, so an attempt's details travel in the `job` field of its setup.

use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::jobs::command_setup::Setup;
use crate::jobs::job::Body;
use crate::jobs::job::attempt::{Attempt, AttemptBody, JobDetails};
use crate::types::{Fence, JobId, QueueName};

/// One job handed to a worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Assignment {
    pub id: JobId,
    pub queue: QueueName,
    pub attempt: u32,
    /// The fencing token that every report on this attempt must carry.
    pub fence: Fence,
    /// After this time, the worker stops the attempt and reports a failure.
    pub timeout_ms: Option<u64>,
    /// `None` means the default setup, and no [`Assignment::details`].
    pub setup: Option<Arc<Setup>>,
    /// Set if this job is a command and the cluster's default is a clean environment.
    pub clean: bool,
    pub body: Body,
}

impl Assignment {
    /// Returns the job's group, retries, metadata, output limit and cron.
    #[must_use]
    pub fn details(&self) -> &JobDetails {
        &self.setup.as_deref().unwrap_or(Setup::NONE).job
    }

    /// Marks the job, so that a stopping worker gives it the whole grace period.
    pub(crate) fn mark_has_interruption_limit(self) -> Self {
        let mut attempt = Attempt::from(self);
        attempt.details.has_interruption_limit = true;
        attempt.into()
    }
}

impl From<Attempt> for Assignment {
    fn from(whole: Attempt) -> Self {
        let Attempt { id, queue, attempt, fence, timeout_ms, mut setup, clean, details, body } =
            whole;
        if details != JobDetails::NONE
            || setup.as_deref().is_some_and(Setup::has_cluster_applied_options)
        {
            let mut own = setup.map(Arc::unwrap_or_clone).unwrap_or_default();
            // A worker obeys the details, which the cluster has granted, and not the options.
            own.clear_cluster_applied_options();
            setup = Setup { job: details, ..own }.shared();
        }
        Self { id, queue, attempt, fence, timeout_ms, setup, clean, body }
    }
}

impl From<Assignment> for Attempt {
    fn from(assignment: Assignment) -> Self {
        let Assignment { id, queue, attempt, fence, timeout_ms, mut setup, clean, body } =
            assignment;
        let packed = setup.as_mut().filter(|setup| setup.job != JobDetails::NONE);
        let details =
            packed.map_or(JobDetails::NONE, |setup| std::mem::take(&mut Arc::make_mut(setup).job));
        let setup = setup.filter(|setup| setup.has_non_default_options());
        Self { id, queue, attempt, fence, timeout_ms, setup, clean, details, body }
    }
}

impl Serialize for Assignment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        // Unpacking a clone would copy the whole setup. Its encoding omits the details anyway.
        let Self { id, attempt, fence, timeout_ms, clean, .. } = *self;
        let (queue, body, details) =
            (self.queue.clone(), self.body.clone(), self.details().clone());
        let setup = self.setup.clone().filter(|setup| setup.has_non_default_options());
        let whole = Attempt { id, queue, attempt, fence, timeout_ms, setup, clean, details, body };
        AttemptBody::from(whole).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Assignment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Ok(Attempt::from(AttemptBody::deserialize(deserializer)?).into())
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;
    use crate::types::Millis;
    use crate::wire::message::Reply;

    #[test]
    fn assignment_from_an_older_node_assumes_an_interruption_limit() {
        let job = Assignment {
            id: JobId::new(Millis(1), 0),
            queue: QueueName::new("mail").unwrap(),
            attempt: 1,
            fence: Fence(1),
            timeout_ms: None,
            setup: None,
            clean: false,
            body: Body::Payload("hello".into()),
        };
        let limited = job.clone().mark_has_interruption_limit();
        assert!(job.details().can_release_between_steps());
        assert!(!limited.details().can_release_between_steps());

        let (plain, marked) = (Reply::Reserved(vec![job]), Reply::Reserved(vec![limited]));
        assert_eq!(Reply::decode_assuming_interruption_limits(&plain.to_frame(1)).unwrap(), marked);
        for reply in [plain, marked] {
            assert_eq!(
                Reply::decode_assuming_interruption_limits(
                    &reply.to_frame_marking_interruption_limits(1)
                )
                .unwrap(),
                reply
            );
        }
    }
}
