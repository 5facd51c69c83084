//! Streams a backup from an image of this node's queue, while the node keeps serving.

use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use async_std::channel::{Sender, bounded};
use bytes::Bytes;
use futures::TryStreamExt;
use http_body_util::StreamBody;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::StatusCode;
use hyper::body::Frame;
use hyper::header::HeaderValue;

use crate::clock;
use crate::jobs::access::Role;
use crate::net::replica_queries;
use crate::net::shared::{Ctx, Shared};
use crate::queue::machine::Machine;
use crate::storage::backup::{self, Head};
use crate::storage::threads::BACKGROUND;
use crate::tasks::block_on;
use crate::types::Index;
use crate::web::api::responses::BackupFile;
use crate::web::reads;
use crate::web::request::Call;
use crate::web::response;
use crate::wire::message::{Code, Refusal};
use crate::wire::reads::Consistency;

/// Bytes buffered per chunk. A longer record is sent as one chunk.
const CHUNK_BYTES: usize = 128 << 10;

/// Maximum chunks queued for the socket before the writer blocks.
const CHUNKS_MAX: usize = 2;

/// On a busy node, the writer sleeps for this multiple of its CPU time.
const PAUSE_FACTOR: u32 = 4;

/// Maximum length of one sleep.
const PAUSE_MAX: Duration = Duration::from_millis(50);

/// A node counts as busy for this long after it has applied an entry.
const BUSY_PERIOD: Duration = Duration::from_millis(50);

/// A backup that is yet to be written.
pub(crate) struct Backup {
    pub(crate) head: Head,
    pub(crate) machine: Machine,
    shared: Arc<Shared>,
}

impl Backup {
    /// Takes an image of the queue. The Raft thread only copies a pointer.
    pub(crate) async fn capture(ctx: &Ctx, consistency: Consistency) -> Result<Self, Refusal> {
        let machine = replica_queries::queue(ctx, consistency, Machine::clone).await?;
        let view = ctx.shared.view.load();
        let is_blank =
            view.configuration.cluster.is_unknown() || machine.applied_index() == Index(0);
        if is_blank || view.healing {
            return Err(Refusal::unavailable("this node does not have the cluster's data yet"));
        }
        let mut head =
            Head::of(&machine, &view.configuration, view.node, view.term, (ctx.shared.wall)());
        head.is_stale = consistency != Consistency::Linearizable;
        Ok(Self { head, machine, shared: Arc::clone(&ctx.shared) })
    }

    /// Writes the backup, blocking the thread. On a busy node, the writer is throttled to a fifth
    /// of a core.
    pub(crate) fn write_throttled(self, sink: &mut dyn Write) -> io::Result<()> {
        let paced = PacedWriter {
            sink,
            shared: &self.shared,
            applied: self.head.index.0,
            snapshots: self.shared.metrics.snapshots_written.value(),
            busy_until: Duration::ZERO,
            cpu_time: clock::thread_cpu(),
        };
        backup::write(&self.head, &self.machine, &mut BufWriter::with_capacity(CHUNK_BYTES, paced))
    }
}

pub(super) async fn get(mut call: Call) -> Result<BackupFile, Refusal> {
    if call.pass.role != Role::Admin {
        let (name, role) = (&call.pass.name, call.pass.role.as_str());
        let text =
            format!("saving a backup requires the admin role, but {name} has the {role} role");
        return Err(Refusal::new(Code::PermissionDenied, text));
    }
    let consistency = reads::consistency(&mut call.query)?;
    call.query.end()?;
    let busy = || Refusal::exhausted("this node is sending too many backups; retry later", 1000);
    let place = call.site.backups.take().ok_or_else(busy)?;
    let backup = Backup::capture(&call.ctx, consistency).await?;
    let index = backup.head.index;
    log::info!("{} is saving a backup at entry {index}", call.pass.name);
    let (chunks, body) = bounded(CHUNKS_MAX);
    BACKGROUND.spawn(move || {
        let written = backup.write_throttled(&mut Chunks(chunks.clone()));
        drop(place);
        if let Err(error) = written {
            log::warn!("the backup at entry {index} was interrupted: {error}");
            let _reader_has_gone = block_on(chunks.send(Err(error))).is_err();
        }
    });
    let kind = HeaderValue::from_static("application/octet-stream");
    let mut answer = response::bytes(StatusCode::OK, kind, Bytes::new());
    *answer.body_mut() = UnsyncBoxBody::new(StreamBody::new(body.map_ok(Frame::data)));
    Ok(BackupFile(response::at(index, false, answer)))
}

/// Writes to a response body.
struct Chunks(Sender<io::Result<Bytes>>);

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = block_on(self.0.send(Ok(Bytes::copy_from_slice(bytes))));
        sent.map(|()| bytes.len()).map_err(|_closed| io::Error::other("the client disconnected"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sleeps between writes while entries are being applied. Lowering the thread priority would not
/// throttle socket and disk I/O.
struct PacedWriter<'a> {
    sink: &'a mut dyn Write,
    shared: &'a Shared,
    applied: u64,
    /// The number of snapshots that were written before the backup began.
    snapshots: u64,
    busy_until: Duration,
    /// The CPU time of this thread at the last write.
    cpu_time: Duration,
}

impl Write for PacedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Shared { metrics, snapshots, .. } = self.shared;
        let needs_space = snapshots.status().is_some_and(|it| it.needs_space.value() > 0);
        if needs_space && metrics.snapshots_written.value() > self.snapshots {
            return Err(io::Error::other(
                "the node's disk is nearly full, and this backup kept old files from being \
                 deleted: save it to a faster destination, or add space",
            ));
        }
        let (now, applied) = (clock::monotonic(), metrics.applied_index.value());
        if std::mem::replace(&mut self.applied, applied) != applied {
            self.busy_until = now + BUSY_PERIOD;
        }
        let before = std::mem::replace(&mut self.cpu_time, clock::thread_cpu());
        if now < self.busy_until {
            std::thread::sleep(
                (self.cpu_time.saturating_sub(before) * PAUSE_FACTOR).min(PAUSE_MAX),
            );
        }
        self.sink.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.sink.flush()
    }
}
