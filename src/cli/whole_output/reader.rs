//! Reads one attempt's full output in pieces, from the job's record or from its worker's files.

use std::time::Duration;

use bytes::Bytes;

use crate::cli::support::exit::{Effect, Exit, Failure};
use crate::cli::support::session::{REQUEST_TIME, Session};
use crate::client::client::CallOptions;
use crate::jobs::output_layout::Layout;
use crate::types::{Fence, JobId};
use crate::wire::message::{Reply, Request};
use crate::wire::output::Asker;
use crate::wire::output::full::FullOutput;

/// A position in an attempt's output.
#[derive(Clone, Copy, Debug)]
pub(in crate::cli) struct OutputCursor {
    pub(in crate::cli) id: JobId,
    pub(in crate::cli) fence: Fence,
    pub(in crate::cli) offset: u64,
}

/// The output at a position.
pub(in crate::cli) struct Chunk {
    /// How many bytes before `bytes` are no longer stored.
    pub(in crate::cli) dropped: u64,
    pub(in crate::cli) bytes: Bytes,
    /// `None` if the worker has not recorded the streams.
    pub(in crate::cli) layout: Option<Layout>,
    pub(in crate::cli) next: AfterChunk,
}

/// What follows a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::cli) enum AfterChunk {
    /// There may be more output now.
    More,
    /// The attempt is running, and has printed no more yet.
    Later,
    End,
    /// The attempt has ended without a report, so output may be missing.
    Unknown,
}

impl OutputCursor {
    pub(in crate::cli) fn at_start(id: JobId, fence: Fence) -> Self {
        Self { id, fence, offset: 0 }
    }

    /// Reads the piece at this position, without advancing. Without `--timeout`, this outlasts an
    /// outage of the cluster, but not one of the worker.
    pub(in crate::cli) fn read_chunk(self, session: &Session) -> Result<Chunk, Failure> {
        match self.read_chunk_with_timeout(session.limit().unwrap_or(REQUEST_TIME), session) {
            Err(failure) if failure.exit == Exit::Unreachable && session.limit().is_none() => {
                let _is_readable =
                    session.retry_until_outcome_known(|| session.client().get(self.id)).is_ok();
                self.read_chunk_with_timeout(REQUEST_TIME, session)
            }
            piece => piece,
        }
    }

    pub(in crate::cli) fn read_chunk_with_timeout(
        self,
        limit: Duration,
        session: &Session,
    ) -> Result<Chunk, Failure> {
        let Self { id, fence, offset } = self;
        let request =
            Request::ReadFullOutput { id, fence: Some(fence), from: offset, asker: Asker::Client };
        let options = CallOptions::timeout(limit);
        let reply = session.told(session.client().call(request, options), Effect::Reads)?;
        let Reply::FullOutput(output) = reply else {
            return Err(Failure::other("a node sent an unexpected response"));
        };
        let FullOutput { from, bytes, running, length, layout, .. } = *output;
        let (from, next) = match length {
            Some(length) if bytes.is_empty() => (length, AfterChunk::End),
            Some(length) if from.saturating_add(bytes.len() as u64) >= length => {
                (from, AfterChunk::End)
            }
            None if bytes.is_empty() => {
                (from, if running { AfterChunk::Later } else { AfterChunk::Unknown })
            }
            Some(_) | None => (from, AfterChunk::More),
        };
        Ok(Chunk { dropped: from.saturating_sub(offset), bytes, layout, next })
    }

    pub(in crate::cli) fn advance_past(&mut self, piece: &Chunk) {
        let passed = piece.dropped.saturating_add(piece.bytes.len() as u64);
        self.offset = self.offset.saturating_add(passed);
    }
}
