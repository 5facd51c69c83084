//! The interface through which the network layer reads command output from the built-in worker.

use std::fmt::Debug;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;

use crate::types::{Fence, JobId};
use crate::wire::message::{Reply, Request};
use crate::wire::output::full::Chunk;

/// The result of reading one command's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Printed {
    Bytes {
        attempt: u32,
        /// Offset of the first byte. Greater than requested if bytes were dropped.
        from: u64,
        bytes: Bytes,
        /// No more output follows.
        over: bool,
    },
    /// No new output before the timeout.
    Nothing,
    /// The worker is not running this attempt.
    Unknown,
    /// Too many concurrent readers.
    Busy,
}

/// The outputs of the commands that this node runs.
pub trait Outputs: Debug + Send + Sync + 'static {
    /// Reads an attempt's output from an offset, waiting up to `wait` for the first byte.
    fn look(
        &self,
        job: JobId,
        fence: Fence,
        from: u64,
        wait: Duration,
    ) -> BoxFuture<'static, Printed>;
}

/// What the node provides for reading full output.
pub(crate) trait FullOutputs: Debug + Send + Sync + 'static {
    /// Reads from the files of the built-in worker.
    fn read(&self, attempt: (JobId, Fence), from: u64) -> BoxFuture<'static, io::Result<Chunk>>;

    /// Sends a request to the node at `addr`, with this node's own rights.
    fn request(&self, addr: &str, request: Request) -> BoxFuture<'static, Result<Reply, String>>;
}
