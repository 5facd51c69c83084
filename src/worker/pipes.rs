//! A command's stdout and stderr as two pipes that are read in the order in which they were written.
//!
//! Two ordinary pipes lose that order, and sockets cannot be opened as `/dev/stderr`. So each pipe is in packet mode
//! (pipe(2), `O_DIRECT`) and has room for one packet: it never holds more than one write, and the next one waits until that is
//! read. If both hold one, an edge-triggered epoll(7) lists them in the order in which they became ready.
//!
//! That costs a context switch for each write, so a pipe that is flooded is widened until it is quiet or the other one is
//! written to. That write may be read later than it was made, but not earlier. Whoever opens `/dev/stderr` anew gets no
//! packet mode: such a write may join the one before it, if that is still unread.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::time::Duration;

use rustix::event::Timespec;
use rustix::event::epoll::{self, CreateFlags, Event, EventData, EventFlags};
use rustix::io::{Errno, ioctl_fionbio, ioctl_fionread, read, retry_on_intr};
use rustix::pipe::{PipeFlags, fcntl_setpipe_size, pipe_with};

use crate::jobs::job::OUTPUT_BYTES_MAX;
use crate::jobs::layout::Stream;
use crate::worker::clock::Moment;

/// Bytes read at once. No less than a page, for the rest of a packet that is read in part is lost.
const READ_BYTES: usize = 64 << 10;

/// The size of a narrow pipe, which the kernel rounds up to one page.
const NARROW_BYTES: usize = 1;

/// The size of a wide one.
const WIDE_BYTES: usize = 256 << 10;

/// A flood is this many writes in a row to one pipe, of more bytes than a job keeps.
const FLOOD_WRITES: usize = 1024;

/// A pause of this length ends a flood.
const QUIET: Duration = Duration::from_millis(20);

/// How long epoll may take to list a pipe that is readable. Some kernels report no edge for a pipe that was not empty.
const EDGE_PATIENCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };

/// The ends that the guard reads.
pub(super) struct Pipes {
    /// Those that have not ended.
    open: Vec<Pipe>,
    order: OwnedFd,
    read_at: Moment,
    chunk: Vec<u8>,
}

struct Pipe {
    stream: Stream,
    reader: OwnedFd,
    is_wide: bool,
    /// Writes in a row, and their bytes.
    streak: (usize, usize),
}

impl Pipes {
    /// Makes the pipes. Returns them with the command's stdout and stderr.
    pub(super) fn open() -> io::Result<(Self, OwnedFd, OwnedFd)> {
        let order = epoll::create(CreateFlags::CLOEXEC)?;
        let (out, stdout) = Pipe::open(Stream::Stdout, &order)?;
        let (err, stderr) = Pipe::open(Stream::Stderr, &order)?;
        let pipes = Self {
            open: vec![out, err],
            order,
            read_at: Moment::now(),
            chunk: vec![0; READ_BYTES],
        };
        Ok((pipes, stdout, stderr))
    }

    /// Tells whether more may come.
    pub(super) fn are_open(&self) -> bool {
        !self.open.is_empty()
    }

    /// Returns what to poll before [`Pipes::read`].
    pub(super) fn descriptors(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.open.iter().map(|pipe| pipe.reader.as_fd())
    }

    /// Returns how long to poll before [`Pipes::settle`] has something to do.
    pub(super) fn patience(&self) -> Option<Duration> {
        self.open.iter().any(|pipe| pipe.is_wide).then_some(QUIET)
    }

    /// Ends a flood if nothing was read for a while.
    pub(super) fn settle(&mut self) {
        if Moment::now().since(self.read_at) >= QUIET {
            self.open.iter_mut().for_each(Pipe::calm);
        }
    }

    /// Reads what was written first. One of the pipes is readable, or has ended.
    pub(super) fn read(&mut self, mut take: impl FnMut(Stream, &[u8])) {
        let mut events = [Event { flags: EventFlags::empty(), data: EventData::new_u64(0) }];
        let listed = retry_on_intr(|| epoll::wait(&self.order, &mut events, Some(&EDGE_PATIENCE)));
        let [Event { flags, data }] = events;
        let is_next = |pipe: &Pipe| listed != Ok(1) || data.u64() == pipe.stream as u64;
        for other in self.open.iter_mut().filter(|pipe| !is_next(pipe)) {
            if other.is_wide {
                other.read(&mut self.chunk, &mut take);
            }
            other.calm();
        }
        self.open.retain_mut(|pipe| {
            let has_ended = is_next(pipe)
                && (!pipe.read(&mut self.chunk, &mut take) || flags.contains(EventFlags::HUP));
            !has_ended
        });
        self.read_at = Moment::now();
    }
}

impl Pipe {
    fn open(stream: Stream, order: &OwnedFd) -> io::Result<(Self, OwnedFd)> {
        let (reader, writer) = match pipe_with(PipeFlags::CLOEXEC | PipeFlags::DIRECT) {
            // Without packet mode the streams are still apart, and roughly in order.
            Err(Errno::INVAL) => pipe_with(PipeFlags::CLOEXEC)?,
            made => made?,
        };
        ioctl_fionbio(&reader, true)?;
        epoll::add(
            order,
            &reader,
            EventData::new_u64(stream as u64),
            EventFlags::IN | EventFlags::ET,
        )?;
        let _stays_wide = fcntl_setpipe_size(&reader, NARROW_BYTES);
        Ok((Self { stream, reader, is_wide: false, streak: (0, 0) }, writer))
    }

    /// Reads what is in it now, and no more: what comes later has its own place in the order. Returns whether it can be
    /// read again.
    fn read(&mut self, chunk: &mut [u8], take: &mut impl FnMut(Stream, &[u8])) -> bool {
        let mut left = ioctl_fionread(&self.reader).unwrap_or(1);
        while left > 0 {
            let count = match retry_on_intr(|| read(&self.reader, &mut *chunk)) {
                Ok(0) => return false,
                Ok(count) => count,
                Err(Errno::AGAIN) => break,
                Err(error) => {
                    log::warn!("cannot read a command's {}: {error}", self.stream.as_str());
                    return false;
                }
            };
            take(self.stream, chunk.get(..count).unwrap_or_default());
            left = left.saturating_sub(count as u64);
            self.streak = (self.streak.0 + 1, self.streak.1 + count);
        }
        if self.streak.0 >= FLOOD_WRITES && self.streak.1 > OUTPUT_BYTES_MAX {
            self.is_wide = self.is_wide || fcntl_setpipe_size(&self.reader, WIDE_BYTES).is_ok();
            self.streak = (0, 0);
        }
        true
    }

    /// Ends its streak and makes it narrow again, unless it holds too much for that.
    fn calm(&mut self) {
        self.streak = (0, 0);
        self.is_wide = self.is_wide && fcntl_setpipe_size(&self.reader, NARROW_BYTES).is_err();
    }
}
