//! The types that a handler of raw bytes may return.

use std::fmt::Display;
use std::marker::PhantomData;

use bytes::Bytes;

use crate::client::worker::failure::Failure;

/// Implemented by handlers whose result `O` is `()` or converts to [`Bytes`].
///
/// Coherence forbids one trait on `O` for both cases, because `()` might convert to `Bytes` one
/// day. `Marker` separates the cases, and the compiler infers it. For bytes, the marker is the
/// handler's own type, which keeps calls with explicit type arguments valid.
#[diagnostic::on_unimplemented(
    message = "a handler cannot return `{O}`",
    note = "return `()` or a type that converts to `Bytes`, or use `Worker::json`"
)]
pub trait Returns<Marker, O> {
    /// Converts the handler's result.
    fn to_bytes(output: O) -> Bytes;
}

/// The marker of a handler that returns `()`.
#[derive(Debug)]
pub struct NoResult<H>(PhantomData<H>);

impl<H, O: Into<Bytes>> Returns<H, O> for H {
    fn to_bytes(output: O) -> Bytes {
        output.into()
    }
}

impl<H> Returns<NoResult<H>, ()> for H {
    fn to_bytes((): ()) -> Bytes {
        Bytes::new()
    }
}

/// A handler's error: a [`Failure`], or any type that implements [`Display`].
pub trait HandlerError {
    /// Converts the error.
    fn into_failure(self) -> Failure;
}

impl HandlerError for Failure {
    fn into_failure(self) -> Failure {
        self
    }
}

impl<E: Display> HandlerError for E {
    fn into_failure(self) -> Failure {
        // The alternate form of `anyhow::Error` and similar types includes the causes.
        Failure::new(format!("{self:#}"))
    }
}
