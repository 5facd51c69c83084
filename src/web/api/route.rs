//! One route of the API: its path, its description, who may call it, and its handler.

use futures::future::BoxFuture;

use crate::jobs::access::Pass;
use crate::net::http::messages::Response;
use crate::types::JobId;
use crate::web::api::operation::{Operation, Parameter};
use crate::web::request::Call;
use crate::wire::message::{Refusal, Request};
use crate::wire::rights;

pub(super) struct Route {
    pub(super) method: &'static str,
    /// Braces mark path parameters.
    pub(super) path: &'static str,
    /// The operation id, from which generated clients take their method names.
    pub(super) id: &'static str,
    pub(super) sees: Sees,
    /// The query parameters, except for those that the handler's return type implies.
    pub(super) query: &'static [Parameter],
    pub(super) about: &'static str,
    /// Adds the request body and the responses.
    pub(super) describe: fn(&mut Operation<'_>),
    pub(super) run: fn(Call) -> BoxFuture<'static, Result<Response, Refusal>>,
}

/// The data that a route's response reveals. This data determines who may call the route.
#[derive(Clone, Copy)]
pub(super) enum Sees {
    /// No job data.
    Any,
    /// Jobs of particular queues. The handler checks access as soon as it knows the queue.
    Queue,
    /// All queues.
    All,
    /// The results of forwarded requests, each of which is authorized separately.
    Asked,
}

impl Sees {
    pub(super) fn check(self, pass: &Pass) -> Result<(), Refusal> {
        match self {
            Self::Any | Self::Asked => Ok(()),
            Self::Queue => rights::check(pass, &Request::GetJob { id: JobId::default() }),
            Self::All => rights::check(pass, &Request::ListWorkers),
        }
    }
}
