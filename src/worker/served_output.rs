//! The output of an external worker's commands, as the leader reads it.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::client::worker::output_server::OutputSource;
use crate::wire::message::WAIT_MS_MAX;
use crate::wire::output::full::Chunk;
use crate::wire::output::relay::{Found, OutputAnswer, OutputRead, RESPONSE_BYTES_MAX};
use crate::worker::guard::output_buffers::PIECE_BYTES_MAX;
use crate::worker::guard_protocol::Piece;
use crate::worker::live_output::{Live, Seen};
use crate::worker::output_files::OutputFiles;

const _: () = assert!(PIECE_BYTES_MAX <= RESPONSE_BYTES_MAX);

/// The guard's buffers and the output files.
pub(crate) struct ServedOutput {
    pub(crate) live: Live,
    pub(crate) files: OutputFiles,
}

impl ServedOutput {
    async fn read_full_output(&self, read: &OutputRead) -> OutputAnswer {
        match self.files.read(&self.live, (read.job, read.fence), read.from).await {
            Ok(Chunk { from, bytes, layout }) => {
                OutputAnswer { from, bytes, layout, ..read.empty_response(Found::Output) }
            }
            Err(error) => {
                log::warn!("cannot read the output of job {}: {error}", read.job);
                read.empty_response(Found::Busy)
            }
        }
    }

    async fn read_live_output(&self, read: &OutputRead) -> OutputAnswer {
        let look = |wait| self.live.look(read.job, read.fence, read.from, wait);
        let seen = match look(Duration::from_millis(read.wait_ms.min(WAIT_MS_MAX))).await {
            Seen::Nothing => look(Duration::ZERO).await,
            seen @ (Seen::Piece(_) | Seen::Unknown | Seen::Busy) => seen,
        };
        match seen {
            Seen::Piece(Piece { attempt, from, bytes, over }) => {
                OutputAnswer { attempt, from, bytes, over, ..read.empty_response(Found::Output) }
            }
            Seen::Nothing | Seen::Unknown => read.empty_response(Found::Nothing),
            Seen::Busy => read.empty_response(Found::Busy),
        }
    }
}

impl OutputSource for ServedOutput {
    fn read<'a>(&'a self, read: &'a OutputRead) -> BoxFuture<'a, OutputAnswer> {
        if read.full {
            self.read_full_output(read).boxed()
        } else {
            self.read_live_output(read).boxed()
        }
    }
}
