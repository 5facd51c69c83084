//! A job's inputs: the results of its prerequisites and of its batch's members.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::status::Status;
use crate::msgpack::unpack::list;
use crate::types::{Fence, JobId};

/// Maximum number of inputs per page.
pub const INPUTS_MAX: u32 = 1000;

/// Maximum bytes of the inputs on one page.
pub const INPUTS_BYTES_MAX: usize = 2 << 20;

/// A request for a page of a job's inputs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadInputs {
    pub id: JobId,
    /// The job's running attempt. The worker of that attempt needs no right to read other jobs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fence: Option<Fence>,
    /// [`InputPage::next`] of the previous page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cursor: Option<u64>,
    /// The page size, capped at [`INPUTS_MAX`]. `None` and 0 mean the maximum.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub limit: Option<u32>,
    /// Skip purged inputs instead of failing.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub partial: bool,
}

impl ReadInputs {
    /// Creates a request for the first page.
    #[must_use]
    pub fn new(id: JobId, fence: Option<Fence>) -> Self {
        Self { id, fence, cursor: None, limit: None, partial: false }
    }

    /// Creates a request for the page past the last input, which has only the number of purged
    /// inputs.
    #[cfg(feature = "server")]
    pub(crate) fn purged_count_request(id: JobId) -> Self {
        Self { cursor: Some(u64::MAX), partial: true, ..Self::new(id, None) }
    }
}

/// The outcome of one prerequisite or batch member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Input {
    /// The job's id.
    pub id: JobId,
    /// The job's status. Only a completed job has a meaningful result.
    pub status: Status,
    /// The command's exit code.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit_code: Option<i32>,
    /// Why the job failed or was cancelled.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
    /// The job's stdout.
    pub result: Bytes,
    /// Whether `result` is truncated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub cut: bool,
    /// An array has no result of its own. Its elements are its inputs.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_array: bool,
}

impl Input {
    /// Returns the complete result of a completed job.
    ///
    /// # Errors
    /// Returns a message if the job did not complete, or if its result is truncated.
    pub fn complete_result(&self) -> Result<&Bytes, String> {
        let id = self.id;
        if self.status != Status::Completed {
            let why = self.error.as_ref().map(|error| format!(": {error}")).unwrap_or_default();
            return Err(format!("job {id} has no result: it is {}{why}", self.status.as_str()));
        }
        if self.cut {
            return Err(format!(
                "the result of job {id} is truncated: submit such jobs with a larger keep-output"
            ));
        }
        Ok(&self.result)
    }
}

/// A page of a job's inputs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct InputPage {
    #[serde(deserialize_with = "list")]
    pub inputs: Vec<Input>,
    /// The cursor of the next page, or `None` on the last page.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub next: Option<u64>,
    /// The number of the job's inputs that were purged.
    #[serde(default)]
    pub purged: u64,
}

/// Returns an upper bound on the encoded size of an input with this much output and error text.
pub(crate) fn encoded_input_bytes_max(text_bytes: usize) -> usize {
    96 + text_bytes
}

impl InputPage {
    /// Returns an upper bound on the encoded size of the inputs.
    pub(crate) fn encoded_bytes_max(&self) -> usize {
        let text = |input: &Input| input.result.len() + input.error.as_ref().map_or(0, String::len);
        self.inputs.iter().map(|input| encoded_input_bytes_max(text(input))).sum()
    }
}
