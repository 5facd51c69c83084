//! Calls a route's handler, and reads the route's schemas from the handler's signature.
//!
//! A handler takes the [`Call`] and optionally its parsed body, and returns an [`Output`]. The
//! compiler therefore guarantees that the description uses the types that the handler does.

use futures::FutureExt;
use futures::future::BoxFuture;
use schemars::{JsonSchema, SchemaGenerator};
use serde::de::DeserializeOwned;

use crate::net::http::messages::Response;
use crate::web::api::operation::Operation;
use crate::web::api::responses::Output;
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// A request body.
pub(super) trait Input: JsonSchema + Sized + Send + 'static {
    fn read(call: &mut Call) -> impl Future<Output = Result<Self, Refusal>> + Send;
}

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for T {
    fn read(call: &mut Call) -> impl Future<Output = Result<Self, Refusal>> + Send {
        call.object()
    }
}

/// An async function that serves a route. `Body` is `()` or a tuple of one [`Input`].
pub(super) trait Handler<Body> {
    fn run(self, call: Call) -> BoxFuture<'static, Result<Response, Refusal>>;

    fn describe(self, operation: &mut Operation<'_>);
}

impl<F, R, O> Handler<()> for F
where
    F: FnOnce(Call) -> R,
    R: Future<Output = Result<O, Refusal>> + Send + 'static,
    O: Output + 'static,
{
    fn run(self, call: Call) -> BoxFuture<'static, Result<Response, Refusal>> {
        self(call).map(|output| output.map(O::into_response)).boxed()
    }

    fn describe(self, operation: &mut Operation<'_>) {
        O::describe(operation);
    }
}

impl<F, I, R, O> Handler<(I,)> for F
where
    F: FnOnce(Call, I) -> R + Send + 'static,
    I: Input,
    R: Future<Output = Result<O, Refusal>> + Send + 'static,
    O: Output + 'static,
{
    fn run(self, mut call: Call) -> BoxFuture<'static, Result<Response, Refusal>> {
        async move {
            let body = I::read(&mut call).await?;
            self(call, body).await.map(O::into_response)
        }
        .boxed()
    }

    fn describe(self, operation: &mut Operation<'_>) {
        operation.set_request_body(SchemaGenerator::subschema_for::<I>);
        O::describe(operation);
    }
}
