//! Maps a [`Filter`] to the three frame kinds that list jobs (`wire-spec.md` §11).
//!
//! An owner and a wait have their own kinds, because an older node would ignore a new key.

use bytes::BytesMut;
use serde::{Deserialize, Serialize};

use crate::jobs::filter::{Filter, Order};
use crate::jobs::job::waiting::WaitFilter;
use crate::types::GroupName;
use crate::wire::error::{WireError, reject_if_invalid};
use crate::wire::frame::Frame;
use crate::wire::message::{LIST_JOBS_MAX, Request};
use crate::wire::{kind, named, reads};

/// The key that `LIST_JOBS` has beside those of the filter.
#[derive(Serialize, Deserialize)]
struct OrderKey {
    by_submission: Option<bool>,
}

/// The body of `LIST_WAITING_JOBS`, and without `wait` that of `LIST_OWNED_JOBS`.
#[derive(Serialize, Deserialize)]
struct NestedBody {
    #[serde(skip_serializing_if = "Option::is_none")]
    wait: Option<WaitFilter>,
    #[serde(skip_serializing_if = "Option::is_none")]
    owner: Option<GroupName>,
    #[serde(default)]
    filter: Filter,
}

impl Filter {
    /// Returns the request for a page. "Newest" means the order of submission.
    pub(crate) fn into_request(self) -> Request {
        let order = if self.newest { Order::Submission } else { self.order };
        Request::ListJobs(Box::new(Self { order, ..self }))
    }
}

pub(in crate::wire) fn write_list(filter: &Filter, out: &mut BytesMut) {
    let mut filter = filter.clone();
    match (filter.wait.take(), filter.owner.take(), filter.order) {
        (None, None, Order::Id) => named::encode_into(&filter, out),
        (None, None, Order::Submission) => {
            let key = named::encode(&OrderKey { by_submission: Some(true) });
            reads::merge_encoded_maps(&named::encode(&filter), &key, out);
        }
        (wait, owner, _) => named::encode_into(&NestedBody { wait, owner, filter }, out),
    }
}

pub(in crate::wire) fn read_list(name: &'static str, frame: &Frame) -> Result<Request, WireError> {
    let mut filter = if frame.kind == kind::LIST_JOBS {
        let filter = named::decode(name, &frame.body)?;
        let OrderKey { by_submission } = named::decode(name, &frame.body)?;
        let order = if by_submission == Some(true) { Order::Submission } else { Order::Id };
        Filter { wait: None, owner: None, order, ..filter }
    } else {
        let NestedBody { wait, owner, filter } = named::decode(name, &frame.body)?;
        let wait = (frame.kind == kind::LIST_WAITING_JOBS).then(|| wait.unwrap_or_default());
        let lacks_owner = wait.is_none() && owner.is_none();
        reject_if_invalid(name, lacks_owner.then(|| "missing field `owner`".into()))?;
        Filter { wait, owner, order: Order::Submission, ..filter }
    };
    reject_if_invalid(name, filter.fault())?;
    filter.limit = filter.limit.min(u32::try_from(LIST_JOBS_MAX).unwrap_or(u32::MAX));
    Ok(Request::ListJobs(Box::new(filter)))
}
