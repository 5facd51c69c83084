//! Calls to child jobs: the request, its log command, and the pages of results.

#[cfg(any(feature = "json", feature = "server"))]
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::jobs::access::Secret;
use crate::jobs::job::Body;
use crate::jobs::job::children::{CHILDREN_MAX, ChildStatus, too_many_children_error};
use crate::jobs::job::signals::{Signal, WaitRequest};
#[cfg(any(feature = "json", feature = "server"))]
use crate::jobs::options::Setup;
use crate::jobs::options::{Options, deserialize_strict_options};
use crate::msgpack::unpack::list;
use crate::types::{Fence, JobId, QueueName};

/// The length of the digest of one child.
pub(crate) const DIGEST_BYTES: usize = 8;

/// Maximum number of ancestors of a child.
#[cfg(feature = "server")]
pub(crate) const DEPTH_MAX: usize = 1000;

/// A child as its parent describes it. The leader chooses its id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Child {
    #[serde(default)]
    pub(crate) queue: QueueName,
    pub(crate) body: Body,
    #[serde(
        default,
        skip_serializing_if = "Option::is_none",
        deserialize_with = "deserialize_strict_options"
    )]
    pub(crate) options: Option<Arc<Options>>,
}

impl Child {
    /// Returns a digest of what the child computes: its task and payload, or its words and input.
    #[cfg(any(feature = "json", feature = "server"))]
    fn digest(&self) -> [u8; DIGEST_BYTES] {
        let options = self.options.as_deref().unwrap_or(Options::NONE);
        match &self.body {
            Body::Payload(payload) => {
                let task = options.meta.get("task").unwrap_or(self.queue.as_str());
                digest_of([task.as_bytes(), payload])
            }
            Body::Command(words) => {
                let input = options.setup.as_ref().and_then(|setup| setup.stdin.as_deref());
                let words = words.iter().map(String::as_bytes);
                digest_of(words.chain([&[][..], input.unwrap_or_default()]))
            }
        }
    }
}

/// Returns the digests of a call's children. A deploy may change their options, so those count only
/// among children that nothing else tells apart.
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) fn digests_of(children: &[Child]) -> Bytes {
    let placement = |child: &Child| {
        let options = child.options.as_deref().unwrap_or(Options::NONE);
        let setup = options.setup.as_deref().unwrap_or(Setup::NONE);
        let (chdir, env) = (setup.chdir.clone(), setup.env.clone());
        let setup = Setup { chdir, env, ..Setup::default() }.shared();
        let (group, tags) = (options.group.clone(), options.tags.clone());
        let options = Options { group, tags, setup, ..Options::default() };
        digest_of([child.queue.as_str().as_bytes(), &options.to_bytes()])
    };
    let digests = Vec::from_iter(children.iter().map(Child::digest));
    let mut alike: BTreeMap<_, Vec<&Child>> = BTreeMap::new();
    digests.iter().zip(children).for_each(|(it, child)| alike.entry(*it).or_default().push(child));
    alike.retain(|_, all| {
        all.iter().zip(all.iter().skip(1)).any(|(one, next)| placement(one) != placement(next))
    });
    let each = digests.iter().zip(children).flat_map(|(it, child)| match alike.contains_key(it) {
        true => digest_of([&it[..], &placement(child)]),
        false => *it,
    });
    each.collect()
}

/// Returns the start of the SHA-256 of these parts, with a zero byte between them.
#[cfg(any(feature = "json", feature = "server"))]
pub(crate) fn digest_of<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> [u8; DIGEST_BYTES] {
    use sha2::{Digest, Sha256};

    let mut hash = Sha256::new();
    for (at, part) in parts.into_iter().enumerate() {
        hash.update(if at == 0 { &[][..] } else { &[0] });
        hash.update(part);
    }
    *hash.finalize().first_chunk().expect("SHA-256 is longer than a digest")
}

/// A running attempt's request to run children, or for their outcome. Repeating it is harmless.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallRequest {
    pub(crate) job: JobId,
    pub(crate) fence: Fence,
    pub(crate) name: Arc<str>,
    pub(crate) timeout_ms: u64,
    #[serde(default)]
    pub(crate) stop: bool,
    #[serde(default)]
    pub(crate) call: u64,
    /// The call has a list of children, and not one child.
    #[serde(default)]
    pub(crate) is_array: bool,
    /// May be omitted once the call has its children.
    #[serde(default, deserialize_with = "list", skip_serializing_if = "Vec::is_empty")]
    pub(crate) jobs: Vec<Child>,
    /// If empty, the leader computes them from `jobs`.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    pub(crate) digests: Bytes,
    /// One digest stands for the whole list, whose results keep their first order.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_one_digest: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) array_limit: Option<u32>,
    /// A submitter's token, for children that the parent's own submitter could not have submitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) token: Option<Secret>,
    /// Set by the node or worker that accepts a job token. Its own rights must not apply.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_job_token: bool,
}

impl CallRequest {
    /// Creates a call without children, with the keys of `wait`.
    #[cfg(any(feature = "json", feature = "server"))]
    pub(crate) fn new(wait: WaitRequest, is_array: bool) -> Self {
        let WaitRequest { job, fence, name, timeout_ms, stop, call, sleep: _, signal: _ } = wait;
        Self {
            job,
            fence,
            name,
            timeout_ms,
            stop,
            call,
            is_array,
            jobs: Vec::new(),
            digests: Bytes::new(),
            is_one_digest: false,
            array_limit: None,
            token: None,
            is_job_token: false,
        }
    }

    pub(crate) fn wait(&self) -> WaitRequest {
        let plain =
            WaitRequest::new((self.job, self.fence), &self.name, self.timeout_ms, self.call);
        WaitRequest { stop: self.stop, ..plain }
    }

    /// Returns an error message if the request is invalid in any state.
    pub(crate) fn validation_error(&self) -> Option<String> {
        let (jobs, digests) = (self.jobs.len(), self.digests.len() / DIGEST_BYTES);
        let count = jobs.max(digests);
        let has_fitting_digests = match self.is_one_digest {
            true => digests == 1,
            false => digests == jobs || digests == 0 || jobs == 0,
        };
        let fault = if count > CHILDREN_MAX as usize {
            return Some(too_many_children_error(count));
        } else if !self.digests.len().is_multiple_of(DIGEST_BYTES) || !has_fitting_digests {
            "`digests` needs 8 bytes for each child"
        } else if !self.is_array && count != 1 {
            "a call without `is_array` has exactly one child"
        } else if !self.is_array && self.array_limit.is_some() {
            "only a list of children can have an array limit: omit it"
        } else {
            return self.wait().validation_error();
        };
        Some(fault.into())
    }
}

/// A call in the log. Its children, if the entry has them, are beside it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallCommand {
    pub(crate) wait: WaitRequest,
    /// The id of the child or the array, unless the call already has one.
    pub(crate) child: JobId,
    /// The length of a list. With `is_one_digest`, it is known only if the children were sent.
    pub(crate) count: Option<u32>,
    pub(crate) digests: Bytes,
    pub(crate) is_one_digest: bool,
    /// Set if the leader has left out the children, because there is no room for their bytes.
    /// It is 0 if a node is short of memory or disk space.
    pub(crate) postponed_bytes: Option<u64>,
}

/// The outcome of one child.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ChildResult {
    pub(crate) id: JobId,
    pub(crate) status: ChildStatus,
    /// The child's stdout.
    pub(crate) result: Bytes,
    /// Whether `result` is truncated.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) cut: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) error: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) exit_code: Option<i32>,
}

/// Consecutive results of one call, in the order of its last request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CallResults {
    pub(crate) name: String,
    /// The length of the list, or `None` for one child.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) count: Option<u32>,
    /// Empty if the job has submitted the children itself.
    pub(crate) digests: Bytes,
    /// The index of the first of `results`.
    pub(crate) from: u32,
    #[serde(deserialize_with = "list")]
    pub(crate) results: Vec<ChildResult>,
}

/// A page of results, and after a call also the state of its wait.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CallsPage {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) wait: Option<Signal>,
    #[serde(deserialize_with = "list")]
    pub(crate) calls: Vec<CallResults>,
}

/// An upper bound on the encoded size of a call or a result, without its texts and digests.
pub(crate) const ITEM_BYTES_MAX: usize = 96;

impl CallResults {
    pub(crate) fn encoded_bytes_max(&self) -> usize {
        let text = |it: &ChildResult| it.result.len() + it.error.as_ref().map_or(0, String::len);
        let results: usize = self.results.iter().map(|it| ITEM_BYTES_MAX + text(it)).sum();
        ITEM_BYTES_MAX + self.name.len() + self.digests.len() + results
    }
}

#[cfg(all(test, feature = "server"))]
mod tests {
    use super::*;

    #[test]
    fn options_count_only_among_children_that_are_otherwise_equal() {
        let child = |payload: &'static str, group: &str| Child {
            queue: QueueName::default(),
            body: Body::Payload(payload.into()),
            options: Options::shared(Options::for_group(group.parse().unwrap())),
        };
        let digests = |groups: [&str; 2], other| {
            digests_of(&[child("1", groups[0]), child(other, groups[1])])
        };
        assert_eq!(digests(["a", "b"], "2"), digests(["c", "d"], "2"));
        let (first, swapped) = (digests(["a", "b"], "1"), digests(["b", "a"], "1"));
        assert_ne!(first, swapped);
        assert_eq!(first[..DIGEST_BYTES], swapped[DIGEST_BYTES..]);
    }
}
