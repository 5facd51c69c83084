//! Paged reads, reads with a chosen consistency level, and the `why` request.

use crate::client::client::{CallOptions, Client, unexpected_reply};
use crate::client::error::Error;
use crate::client::watch::{LOOKUP_TIMEOUT, is_history_discarded};
use crate::jobs::job::JobView;
use crate::jobs::reason::Explanation;
use crate::types::{Index, JobId};
use crate::wire::message::{Filter, Reply, Request};
use crate::wire::reads::{Consistency, told_index};

/// A page of jobs.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Page {
    /// The jobs, without their bodies. A node scans a limited number of jobs per page, so a page
    /// may be empty even though more follow.
    pub jobs: Vec<JobView>,
    /// The `after` value for the next page, or `None` on the last page.
    pub next: Option<JobId>,
    /// The log index at the time of the read. Set only if the request asked for the index.
    pub index: Option<Index>,
}

impl Page {
    /// Extracts a page from the response to a [`Request::ListJobs`].
    ///
    /// # Errors
    /// [`Error::Refused`] if the response has another type.
    #[doc(hidden)]
    pub fn of(reply: Reply) -> Result<Self, Error> {
        let (reply, index) = told_index(reply);
        if let Reply::WaitingJobs(page) = reply {
            let jobs = page.jobs.into_iter().map(|it| it.job.with_wait(it.wait)).collect();
            return Ok(Self { jobs, next: page.after, index });
        }
        let Reply::Jobs { jobs, more, after } = reply else { return Err(unexpected_reply()) };
        Ok(Self { jobs, next: after.filter(|_| more), index })
    }
}

impl Client {
    /// Explains a job's state. Depending on the state, the result shows why the job is waiting,
    /// where it is running, or how it finished.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NOT_FOUND` if the job does not exist or was purged.
    pub async fn why(&self, id: JobId) -> Result<Explanation, Error> {
        let options = CallOptions::timeout(self.request_timeout);
        let Reply::Explained(explanation) = self.call(Request::WhyJob { id }, options).await?
        else {
            return Err(unexpected_reply());
        };
        Ok((*explanation).into())
    }

    /// Returns a page of jobs and the start of the next page.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn page(&self, filter: Filter) -> Result<Page, Error> {
        if filter.state.zip(filter.status).is_some_and(|(state, status)| state.status() != status) {
            return Err(Error::Invalid("the filter's `state` contradicts its `status`".into()));
        }
        let options = CallOptions::timeout(self.request_timeout);
        Page::of(self.call(filter.into_request(), options).await?)
    }

    /// Performs a read with the given consistency. Returns the response and the log index at the
    /// time of the read.
    ///
    /// `read` must be [`Request::GetJob`], `ListJobs`, `ListWorkers`, `ListQueues` or `WhyJob`. The
    /// request goes to any node. If `options` specifies a node, the request reads that node's
    /// applied state.
    ///
    /// # Errors
    /// - [`Error::Invalid`] for any other request.
    /// - `UNAVAILABLE` if the node does not apply the requested index before the timeout. This
    ///   concerns [`Consistency::MinIndex`] and [`Consistency::AtIndex`].
    /// - `FAILED_PRECONDITION` if every node has discarded the history for
    ///   [`Consistency::AtIndex`].
    #[doc(hidden)]
    pub async fn read(
        &self,
        read: Request,
        consistency: Consistency,
        options: CallOptions,
    ) -> Result<(Reply, Index), Error> {
        if !crate::wire::reads::is_read(read.kind()) || read.plain() != &read {
            return Err(Error::Invalid(format!("{} is not a supported read", read.name())));
        }
        let request = Request::ReadAt { consistency, read: Box::new(read) };
        let is_past =
            matches!(consistency, Consistency::AtIndex(_)) && !options.is_pinned_to_node();
        let reply = match self.call(request.clone(), options).await {
            Err(error) if is_past && is_history_discarded(&error) => {
                self.try_all_nodes(request, error).await?
            }
            answer => answer?,
        };
        match told_index(reply) {
            (reply, Some(index)) => Ok((reply, index)),
            (_, None) => Err(unexpected_reply()),
        }
    }

    /// Tries every node, because nodes discard history at different times.
    async fn try_all_nodes(&self, request: Request, error: Error) -> Result<Reply, Error> {
        for addr in self.known_node_addrs() {
            let options = CallOptions::timeout(LOOKUP_TIMEOUT).node(addr.to_string());
            if let Ok(reply) = self.call(request.clone(), options).await {
                return Ok(reply);
            }
        }
        Err(error)
    }
}
