//! Request bodies that are accepted even if they are not valid Unicode.

use schemars::JsonSchema;
use serde::de::DeserializeOwned;

use crate::web::api::handler::Input;
use crate::web::request::Call;
use crate::wire::message::Refusal;

/// A request body whose free text is all `LossyText`, and which may therefore be invalid UTF-8.
#[derive(JsonSchema)]
#[schemars(inline, description = "")]
pub(super) struct WithLossyText<T>(pub(super) T);

impl<T: DeserializeOwned + JsonSchema + Send + 'static> Input for WithLossyText<T> {
    async fn read(call: &mut Call) -> Result<Self, Refusal> {
        call.lossy_object().await.map(Self)
    }
}
