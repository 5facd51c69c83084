//! The output of an external worker's commands, as the leader reads it.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;

use crate::client::worker::output_server::OutputSource;
use crate::wire::message::WAIT_MS_MAX;
use crate::wire::output::relay::{ANSWER_BYTES_MAX, Found, OutputAnswer, OutputRead};
use crate::worker::guard::output_buffers::PIECE_BYTES_MAX;
use crate::worker::guard_protocol::Piece;
use crate::worker::live_output::{Live, Seen};
use crate::worker::output_files::OutputFiles;

const _: () = assert!(PIECE_BYTES_MAX <= ANSWER_BYTES_MAX);

/// The guard's buffers and the output files.
pub(crate) struct ServedOutput {
    pub(crate) live: Live,
    pub(crate) files: OutputFiles,
}

impl ServedOutput {
    async fn look(&self, read: &OutputRead) -> Seen {
        let OutputRead { job, fence, from, wait_ms, full, .. } = *read;
        if full {
            let piece = |(from, bytes)| Seen::Piece(Piece { attempt: 0, from, bytes, over: false });
            let read = self.files.read(&self.live, (job, fence), from).await;
            let warn = |error: &_| log::warn!("cannot read the output of job {job}: {error}");
            return read.inspect_err(warn).map_or(Seen::Busy, piece);
        }
        let look = |wait| self.live.look(job, fence, from, wait);
        match look(Duration::from_millis(wait_ms.min(WAIT_MS_MAX))).await {
            Seen::Nothing => look(Duration::ZERO).await,
            seen @ (Seen::Piece(_) | Seen::Unknown | Seen::Busy) => seen,
        }
    }
}

impl OutputSource for ServedOutput {
    fn read<'a>(&'a self, read: &'a OutputRead) -> BoxFuture<'a, OutputAnswer> {
        let answer = |seen| match seen {
            Seen::Piece(Piece { attempt, from, bytes, over }) => {
                OutputAnswer { attempt, from, bytes, over, ..read.answer(Found::Output) }
            }
            Seen::Nothing | Seen::Unknown => read.answer(Found::Nothing),
            Seen::Busy => read.answer(Found::Busy),
        };
        self.look(read).map(answer).boxed()
    }
}
