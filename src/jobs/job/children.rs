//! Child jobs: the option that links a job to its parent, and what a parent learns from its wait.

use serde::{Deserialize, Serialize};

use crate::jobs::options::Options;
#[cfg(feature = "server")]
use crate::jobs::{job::Body, job::NewJob, options::Setup};
use crate::types::JobId;

/// Maximum number of elements of an array that has a parent. They fit in one atomic submit.
pub(crate) const CHILDREN_MAX: u32 = 1000;

/// How a child has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ChildStatus {
    Completed,
    Failed,
    Cancelled,
    /// The parent has no child with this id, so the result is unknown.
    Purged,
}

#[cfg(feature = "server")]
impl ChildStatus {
    /// Returns the predicate of a sentence about the child.
    pub(crate) fn as_verb(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Cancelled => "was cancelled",
            Self::Purged => "was purged",
        }
    }

    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
            Self::Purged => "purged",
        }
    }
}

/// The value of a call's step. A worker that submits its children itself stores the same JSON.
#[cfg(feature = "server")]
#[derive(Serialize, Deserialize)]
pub(crate) struct SavedCall {
    /// The id of the child or the array, in hexadecimal.
    child: String,
    /// The size of the array.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    count: Option<usize>,
}

#[cfg(feature = "server")]
impl SavedCall {
    /// Returns the value of the step of a call with this child, or this array and its size.
    pub(crate) fn to_step(child: JobId, count: Option<u32>) -> bytes::Bytes {
        let saved = Self { child: child.to_string(), count: count.map(|count| count as usize) };
        serde_json::to_vec(&saved).expect("a text and a number are JSON").into()
    }

    /// The inverse of [`SavedCall::to_step`]. Returns `None` for the value of any other step.
    pub(crate) fn from_step(value: &[u8]) -> Option<(JobId, Option<usize>)> {
        let Self { child, count } = serde_json::from_slice(value).ok()?;
        Some((child.parse().ok()?, count))
    }
}

#[cfg(any(feature = "json", feature = "server"))]
pub(crate) fn purged_child_error(name: &str, id: JobId) -> String {
    format!(
        "job {id} of the call {name:?} was purged, so its result is unknown: to run the job again \
         with new children, use `raftq dead retry --restart`"
    )
}

#[cfg(any(feature = "json", feature = "server"))]
pub(crate) fn truncated_result_error(id: JobId) -> String {
    format!(
        "the result of job {id} is truncated: raise its keep-output, or return less, and then use \
         `raftq dead retry --restart`"
    )
}

pub(crate) fn too_many_children_error(count: usize) -> String {
    format!("a call has at most {CHILDREN_MAX} children, not {count}: split it into several calls")
}

impl Options {
    pub(crate) fn parent(&self) -> Option<JobId> {
        self.setup.as_ref()?.parent
    }

    /// Returns an error message if these options describe an invalid child.
    pub(crate) fn invalid_child_error(&self) -> Option<String> {
        self.parent()?;
        if let Some(size) = self.array_size().filter(|size| *size > CHILDREN_MAX) {
            return Some(too_many_children_error(size as usize));
        }
        let is_callback = self.hold && self.array_size().is_none();
        (is_callback || self.batch.is_some() || self.is_unfit_for_child()).then(|| {
            "a child job cannot have prerequisites or a unique key, and cannot join or open a \
             batch: omit the option"
                .into()
        })
    }

    /// Returns whether another job could delay or replace a job with these options.
    pub(crate) fn is_unfit_for_child(&self) -> bool {
        !self.after.is_empty() || self.unique.is_some()
    }
}

/// Returns the jobs of one atomic submit: the array `id`, and then its elements, which must already
/// have their ids and their batch. The array is in the first element's queue, and runs nothing.
#[cfg(feature = "server")]
pub(crate) fn child_array(
    id: JobId,
    parent: JobId,
    array_limit: Option<u32>,
    mut elements: Vec<NewJob>,
) -> Result<Vec<NewJob>, String> {
    let first = elements.first().ok_or("an array needs at least one job")?;
    let array_size = Some(u32::try_from(elements.len()).unwrap_or(u32::MAX));
    let own = first.options.as_deref().unwrap_or(Options::NONE);
    // The first word names the stage, and a command gives the array its elements' access rules.
    let body = match &first.body {
        Body::Command(words) => Body::Command(words.iter().take(1).cloned().collect()),
        Body::Payload(_) => Body::Payload(bytes::Bytes::new()),
    };
    let owner = own.setup.as_ref().and_then(|setup| setup.owner.clone());
    let parent = Some(parent);
    let setup = Setup { array_size, array_limit, parent, owner, ..Setup::default() }.shared();
    let meta = own.meta.get("task").map(|task| ("task", task)).into_iter().collect();
    let options = Options { hold: true, meta, setup, ..Options::default() };
    if let Some(fault) = options.invalid_child_error() {
        return Err(fault);
    }
    let queue = first.queue.clone();
    elements.insert(0, NewJob { id, queue, body, options: Options::shared(options) });
    Ok(elements)
}
