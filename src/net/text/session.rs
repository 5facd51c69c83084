//! Serves a text-mode connection, and closes it promptly once a piped client is done.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use async_std::task::yield_now;
use futures::{AsyncRead, AsyncWriteExt};

use crate::jobs::access::{Pass, Right, Secret};
use crate::net::auth::Caller;
use crate::net::auth::login;
use crate::net::connection::{linger, within};
use crate::net::http;
use crate::net::protocol_detection;
use crate::net::shared::Ctx;
use crate::net::stalls::{InputEpochTracker, StallEpoch};
use crate::net::text::command::{self, Command};
use crate::net::text::lines::{self, LINE_BYTES_MAX, Next};
use crate::net::text::responses;
use crate::transport::stream::Stream;
use crate::wire::message::{Refusal, Request};
use crate::wire::rights;

/// Maximum commands per connection. A client must reconnect to send more.
pub const LINES_MAX: u32 = 10_000;

/// Whether the connection continues after a line.
enum Flow {
    Continue,
    Close,
}

struct TextSession<'a> {
    ctx: &'a Arc<Ctx>,
    stream: Stream,
    received: Vec<u8>,
    arrivals: InputEpochTracker,
    /// The epoch of the bytes in `received`.
    epoch: StallEpoch,
    is_eof: bool,
    is_shell: bool,
    /// True if a person is typing. The connection then stays open as in `shell` mode, but shows no
    /// prompt.
    is_typed: bool,
    lines: u32,
    caller: Caller,
    /// The token given with `auth`.
    token: Option<Secret>,
}

const TOO_MANY_CONNECTIONS: &str = "this node has too many text connections";

enum Incoming {
    /// An HTTP request. Its bytes remain in the buffer.
    Http,
    Line(Next),
}

/// The protocol that a connection turned out to use.
enum Protocol {
    Text,
    /// Holds the bytes read so far.
    Http(Vec<u8>),
}

/// Serves a connection whose input may have waited `since` an earlier epoch. `is_typed` means that
/// a person is typing at a terminal.
pub(in crate::net) async fn serve_connection(
    ctx: &Arc<Ctx>,
    stream: Stream,
    since: StallEpoch,
    is_typed: bool,
    is_reserved: bool,
) {
    let mut dialogue = TextSession { is_typed, ..TextSession::new(ctx, stream, since) };
    dialogue.caller = match ctx.shared.auth.with_user_name(dialogue.caller).await {
        Ok(caller) => caller,
        Err(error) => return log::debug!("closing a connection: {error}"),
    };
    let place = ctx.text.take();
    let spoken = match place {
        Some(_) => dialogue.run().await,
        None => dialogue.reject_unless_http(TOO_MANY_CONNECTIONS, ctx.config.patience.linger).await,
    };
    if let Some(first) = received_bytes_if_http(spoken) {
        drop(place);
        let TextSession { stream, epoch, caller, .. } = dialogue;
        http::serve_connection(ctx, stream, epoch, caller, first, is_reserved).await;
    }
}

/// Rejects a connection in its own protocol, text or HTTP. Waits up to `patience` for the first
/// line, and as long again for the client to close.
pub async fn refuse(ctx: &Arc<Ctx>, stream: Stream, why: &str, patience: Duration) {
    let mut dialogue = TextSession::new(ctx, stream, StallEpoch::current());
    if received_bytes_if_http(dialogue.reject_unless_http(why, patience).await).is_some() {
        ctx.metrics().connections_refused.raise();
        http::refuse(ctx, dialogue.stream, "503 Service Unavailable", why).await;
    }
}

/// Logs any error. For an HTTP connection, returns the bytes read so far.
fn received_bytes_if_http(ended: io::Result<Protocol>) -> Option<Vec<u8>> {
    match ended {
        Ok(Protocol::Http(first)) => Some(first),
        Ok(Protocol::Text) => None,
        Err(error) => {
            log::debug!("a text connection broke: {error}");
            None
        }
    }
}

impl<'a> TextSession<'a> {
    fn new(ctx: &'a Arc<Ctx>, stream: Stream, epoch: StallEpoch) -> Self {
        let (caller, received) = (ctx.shared.auth.identify_stream_caller(&stream), Vec::new());
        let (is_eof, is_shell, lines, token) = (false, false, 0, None);
        Self {
            ctx,
            stream,
            received,
            arrivals: InputEpochTracker::from_epoch(epoch),
            epoch,
            is_eof,
            is_shell,
            is_typed: false,
            lines,
            caller,
            token,
        }
    }

    async fn reject_unless_http(&mut self, why: &str, patience: Duration) -> io::Result<Protocol> {
        match within(patience, self.read_first_line()).await {
            Ok(Incoming::Http) => return Ok(Protocol::Http(std::mem::take(&mut self.received))),
            Ok(Incoming::Line(_)) | Err(_) => {}
        }
        self.ctx.metrics().connections_refused.raise();
        self.write_text(&format!("ERR RESOURCE_EXHAUSTED {why}\n")).await?;
        linger(&mut self.stream, patience).await;
        Ok(Protocol::Text)
    }

    async fn run(&mut self) -> io::Result<Protocol> {
        loop {
            let line = match self.next_line().await? {
                Incoming::Http => return Ok(Protocol::Http(std::mem::take(&mut self.received))),
                Incoming::Line(Next::Line(line)) => line,
                Incoming::Line(Next::Nothing) if self.is_typed && !self.is_eof => {
                    self.write_text("ERR DEADLINE_EXCEEDED closing this idle connection\n").await?;
                    break;
                }
                Incoming::Line(Next::Nothing) => break,
                Incoming::Line(Next::TooLong) => {
                    self.write_text(&format!(
                        "ERR LINE_TOO_LONG a line must not exceed {LINE_BYTES_MAX} bytes\n"
                    ))
                    .await?;
                    break;
                }
            };
            if let Flow::Close = self.respond(&line).await? {
                break;
            }
            // Buffered lines never block, so yield to other tasks.
            yield_now().await;
        }
        linger(&mut self.stream, self.ctx.config.patience.linger).await;
        Ok(Protocol::Text)
    }

    /// Responds to one line. A blank line is skipped.
    async fn respond(&mut self, line: &[u8]) -> io::Result<Flow> {
        let Some(text) = lines::text(line) else {
            self.ctx.metrics().connections_noise.raise();
            self.write_text("ERR INVALID_ARGUMENT this is not a line of text\n").await?;
            return Ok(Flow::Close);
        };
        if text.is_empty() {
            self.write_prompt().await?;
            return Ok(Flow::Continue);
        }
        self.lines += 1;
        self.ctx.metrics().text_commands.raise();
        if protocol_detection::is_http(text.as_bytes()) {
            self.write_text("ERR INVALID_ARGUMENT an HTTP request must be the first line\n")
                .await?;
            return Ok(Flow::Close);
        }
        let command = command::parse(&text);
        let authorized = match &command {
            Ok(command) => self.authorize_or_store_token(command).await,
            Err(_) => Ok(None),
        };
        let reader = match authorized {
            Ok(reader) => reader,
            Err(refusal) => {
                self.write_text(&format!("ERR {} {}\n", refusal.code.as_str(), refusal.message))
                    .await?;
                self.write_prompt().await?;
                return Ok(Flow::Continue);
            }
        };
        let answer = match command {
            Ok(Command::Auth(_)) => "OK\n".into(),
            Ok(Command::Quit) => return self.write_text("OK\n").await.map(|()| Flow::Close),
            Ok(Command::Shell) => {
                self.is_shell = true;
                "raftq, read-only; type help for the commands, quit to exit\nOK\n".into()
            }
            Ok(command) => responses::answer(self.ctx, reader, command).await,
            Err(fault) => format!("ERR INVALID_ARGUMENT {fault}\n"),
        };
        self.write_text(&answer).await?;
        self.write_prompt().await?;
        Ok(if self.lines < LINES_MAX { Flow::Continue } else { Flow::Close })
    }

    /// Decides whether to serve a command. Most commands reveal data from all queues, and for those
    /// the result is the reader's pass.
    async fn authorize_or_store_token(
        &mut self,
        command: &Command,
    ) -> Result<Option<Arc<Pass>>, Refusal> {
        if !matches!(command, Command::Quit) {
            self.epoch.ensure_no_stall_since()?;
        }
        let token =
            if let Command::Auth(token) = command { Some(token) } else { self.token.as_ref() };
        if command.needs() == Right::Any && !matches!(command, Command::Auth(_)) {
            return Ok(None);
        }
        let pass = login::authenticate(self.ctx, &self.caller, token).await?;
        if let Command::Auth(token) = command {
            self.token = Some(token.clone());
            return Ok(None);
        }
        // These responses need the same rights as a list.
        rights::check(&pass, &Request::ListWorkers).map(|()| Some(pass))
    }

    async fn write_prompt(&mut self) -> io::Result<()> {
        if !self.is_shell {
            return Ok(());
        }
        let view = self.ctx.shared.view.load();
        let role = if view.leads { "leader" } else { "follower" };
        let prompt = format!("n{}[{role}]> ", view.node);
        self.write_text(&prompt).await
    }

    async fn write_text(&mut self, text: &str) -> io::Result<()> {
        within(self.ctx.config.patience.write, async {
            self.stream.write_all(text.as_bytes()).await?;
            self.stream.flush().await
        })
        .await
    }

    /// Waits for the next line, with the timeout for the current mode. The last line needs no
    /// newline, so `printf status | nc` works.
    async fn next_line(&mut self) -> io::Result<Incoming> {
        let patience = &self.ctx.config.patience;
        let is_interactive = self.is_shell || self.is_typed;
        let pause = if is_interactive {
            patience.shell
        } else if self.lines == 0 {
            patience.first_byte
        } else {
            patience.text_pause
        };
        // `pause` limits the wait for a line's first byte, and `line` limits the wait for the rest.
        // A terminal sends whole lines, so a partial line can time out sooner and free its slot.
        let line = if is_interactive { patience.frame } else { patience.first_byte };
        if self.received.is_empty() && !self.is_eof && !self.wait_for_buffered_input(pause).await? {
            return Ok(Incoming::Line(Next::Nothing));
        }
        let next = async {
            match self.lines {
                0 => self.read_first_line().await,
                _ => self.read_whole_line().await.map(Incoming::Line),
            }
        };
        match within(line, next).await {
            Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                Ok(Incoming::Line(Next::Nothing))
            }
            next => next,
        }
    }

    /// Waits for the first line. Returns early for an HTTP request, whose first line may exceed the
    /// line limit.
    async fn read_first_line(&mut self) -> io::Result<Incoming> {
        loop {
            if protocol_detection::begins_http(&self.received) {
                return Ok(Incoming::Http);
            }
            if let Some(next) = lines::cut(&mut self.received, self.is_eof) {
                let Next::Line(line) = next else { return Ok(Incoming::Line(next)) };
                if !protocol_detection::is_http(&line) {
                    return Ok(Incoming::Line(Next::Line(line)));
                }
                let rest = std::mem::replace(&mut self.received, line);
                self.received.push(b'\n');
                self.received.extend(rest);
                return Ok(Incoming::Http);
            }
            self.fill_buffer().await?;
        }
    }

    async fn read_whole_line(&mut self) -> io::Result<Next> {
        loop {
            if let Some(next) = lines::cut(&mut self.received, self.is_eof) {
                return Ok(next);
            }
            self.fill_buffer().await?;
        }
    }

    /// Reads with a timeout, and returns whether any input is buffered.
    async fn wait_for_buffered_input(&mut self, pause: Duration) -> io::Result<bool> {
        match async_std::future::timeout(pause, self.fill_buffer()).await {
            Ok(read) => read.map(|()| !self.received.is_empty()),
            Err(_) => Ok(false),
        }
    }

    async fn fill_buffer(&mut self) -> io::Result<()> {
        let mut chunk = [0; 2048];
        let count = poll_fn(|cx| {
            let read_in = self.arrivals.epoch_before_read(cx);
            let read = Pin::new(&mut self.stream).poll_read(cx, &mut chunk);
            if read.is_pending() && self.received.is_empty() {
                self.arrivals.record_empty_read(read_in);
            }
            read
        })
        .await?;
        self.epoch = self.arrivals.input_epoch();
        self.is_eof = count == 0;
        self.received.extend_from_slice(chunk.get(..count).unwrap_or_default());
        Ok(())
    }
}
