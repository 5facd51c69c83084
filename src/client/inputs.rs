//! Reads a job's inputs page by page.

use std::collections::VecDeque;
use std::sync::Arc;

use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::jobs::dependencies::inputs::{Input, InputPage, ReadInputs};
use crate::tasks;
use crate::types::{Fence, JobId};
#[cfg(feature = "server")]
use crate::wire::frame::Frame;
use crate::wire::message::{Reply, Request};

/// Reads the inputs of a job: its prerequisites in the order given, then the members of its batch
/// in submission order. The reader holds one page at a time.
///
/// ```no_run
/// # async fn sum(job: raftq::Context) -> Result<usize, Box<dyn std::error::Error>> {
/// let (mut inputs, mut bytes) = (job.inputs(), 0);
/// while let Some(input) = inputs.next().await? {
///     bytes += input.complete_result()?.len();
/// }
/// # Ok(bytes)
/// # }
/// ```
#[derive(Debug)]
pub struct InputReader {
    source: InputSource,
    request: ReadInputs,
    page: VecDeque<Input>,
    is_last_page: bool,
    purged: u64,
}

#[derive(Clone, Debug)]
pub(crate) enum InputSource {
    Cluster(Client),
    /// Reads with the rights of a running attempt, through the client of its worker.
    #[cfg(feature = "server")]
    Attempt(Client, (JobId, Fence)),
    /// The inputs of a [`TestAttempt`](crate::TestAttempt).
    Fixed(Arc<[Input]>),
}

impl InputSource {
    async fn fetch_page(&self, request: ReadInputs) -> Result<InputPage, Error> {
        let request = Request::ReadInputs(request);
        let reply = match self {
            Self::Cluster(client) => client.request(request).await?,
            #[cfg(feature = "server")]
            &Self::Attempt(ref client, (job, fence)) => {
                let Frame { kind, body, .. } = request.to_frame(0);
                let request = Request::ReadAsAttempt { job, fence, kind, body, wait_ms: 0 };
                let Reply::AttemptRead { kind, body } = client.request(request).await? else {
                    return Err(unexpected_reply());
                };
                Reply::from_frame(&Frame::new(kind, 0, body)).ok().ok_or_else(unexpected_reply)?
            }
            Self::Fixed(all) => {
                return Ok(InputPage { inputs: all.to_vec(), next: None, purged: 0 });
            }
        };
        let Reply::Inputs(page) = reply else { return Err(unexpected_reply()) };
        Ok(*page)
    }
}

impl InputReader {
    pub(crate) fn new(source: InputSource, id: JobId, fence: Option<Fence>) -> Self {
        let request = ReadInputs::new(id, fence);
        Self { source, request, page: VecDeque::new(), is_last_page: false, purged: 0 }
    }

    /// Skips inputs that were purged, instead of failing. [`InputReader::purged`] counts them.
    #[must_use]
    pub fn partial(mut self) -> Self {
        self.request.partial = true;
        self
    }

    /// Returns how many inputs had been purged when the latest page was read.
    #[must_use]
    pub fn purged(&self) -> u64 {
        self.purged
    }

    /// Returns the next input, or `None` at the end. After an error, the call can be repeated.
    ///
    /// # Errors
    /// [`Error::Refused`] with:
    /// - `NOT_FOUND` if the job does not exist.
    /// - `FAILED_PRECONDITION` if an input was purged.
    /// - `STALE_FENCE` if the reader belongs to an attempt that is no longer running.
    pub async fn next(&mut self) -> Result<Option<Input>, Error> {
        while self.page.is_empty() && !self.is_last_page {
            let page = self.source.fetch_page(self.request).await?;
            if page.next.is_some() && page.next <= self.request.cursor {
                return Err(unexpected_reply());
            }
            (self.request.cursor, self.is_last_page) = (page.next, page.next.is_none());
            (self.page, self.purged) = (page.inputs.into(), page.purged);
        }
        Ok(self.page.pop_front())
    }

    /// Like [`InputReader::next`], for blocking code.
    ///
    /// # Errors
    /// Same as `next`.
    pub fn next_blocking(&mut self) -> Result<Option<Input>, Error> {
        tasks::block_on(self.next())
    }

    /// Reads all remaining inputs into memory.
    ///
    /// # Errors
    /// Same as [`InputReader::next`].
    pub async fn all(mut self) -> Result<Vec<Input>, Error> {
        let mut inputs = Vec::new();
        while let Some(input) = self.next().await? {
            inputs.push(input);
        }
        Ok(inputs)
    }

    /// Like [`InputReader::all`], for blocking code.
    ///
    /// # Errors
    /// Same as [`InputReader::next`].
    pub fn all_blocking(self) -> Result<Vec<Input>, Error> {
        tasks::block_on(self.all())
    }
}

impl Client {
    /// Returns a reader for a job's inputs. A handler uses [`crate::Context::inputs`] instead,
    /// which needs only a worker's token.
    #[must_use]
    pub fn inputs(&self, id: JobId) -> InputReader {
        InputReader::new(InputSource::Cluster(self.clone()), id, None)
    }
}
