//! One route of the API: its path, its description, who may call it, and its handler.

use futures::future::BoxFuture;

use crate::jobs::access::{Pass, Right};
use crate::net::http::messages::Response;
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
    pub(super) access: Access,
    /// The query parameters, except for those that the handler's return type implies.
    pub(super) query: &'static [Parameter],
    pub(super) about: &'static str,
    /// Adds the request body and the responses.
    pub(super) describe: fn(&mut Operation<'_>),
    pub(super) run: fn(Call) -> BoxFuture<'static, Result<Response, Refusal>>,
}

/// Who may call a route. This is checked before the body is read.
#[derive(Clone, Copy)]
pub(super) enum Access {
    /// Every caller. The handler may check further.
    Any,
    /// Readers. The handler checks access as soon as it knows the queue.
    Queue,
    /// Readers of all queues.
    All,
    Submit,
    Work,
    Admin,
}

impl Access {
    pub(super) fn authorize(self, pass: &Pass) -> Result<(), Refusal> {
        match self {
            Self::Any => Ok(()),
            Self::Queue => rights::check_role(pass, Right::Read),
            Self::All => rights::check(pass, &Request::ListWorkers),
            Self::Submit => rights::check_role(pass, Right::Submit),
            Self::Work => rights::check_role(pass, Right::Work),
            Self::Admin => rights::check_role(pass, Right::Admin),
        }
    }
}
