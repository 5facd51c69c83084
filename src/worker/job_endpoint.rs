//! The loopback port at which the commands of `raftq worker --commands` use their job tokens.
//!
//! The worker checks a command's token itself, and sends the permitted requests to the cluster with
//! its own credentials. A command therefore needs neither those credentials nor the cluster's CA,
//! and its token stays valid when nodes restart.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use async_std::future::timeout;
use async_std::net::{TcpListener, TcpStream};
use futures::future::RemoteHandle;
use futures::{AsyncReadExt, AsyncWriteExt, FutureExt, SinkExt, StreamExt};
use tokio_util::codec::Framed;
use tokio_util::compat::{Compat, FuturesAsyncReadCompatExt};

use crate::client::client::{CallOptions, Client};
use crate::jobs::access::Secret;
use crate::jobs::dependencies::inputs::ReadInputs;
use crate::jobs::token_format;
use crate::tasks;
use crate::types::{ClusterId, DirId, Fence, JobId, Level, NodeId};
use crate::wire::frame::{
    BODY_BYTES_MAX, Frame, FrameCodec, FrameError, HELLO_BYTES_MAX, PREAMBLE,
};
use crate::wire::hello::{Hello, IN_FLIGHT_MAX, Reject, VERSION, Welcome};
use crate::wire::message::{Code, Refusal, Reply, Request};
use crate::wire::output::{ReadOutput, ServedBy};

/// Maximum open connections. More are closed immediately.
const CONNECTIONS_MAX: usize = 512;

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(2);

/// A connection is closed if its command does not read a response within this time.
const WRITE_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of a request to the cluster, in addition to its wait. A client must get a response
/// within 5.5 s (`wire-spec.md` §9).
const CALL_TIMEOUT: Duration = Duration::from_millis(4800);

/// The pause after `accept` fails, for example for lack of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The response to anything but frames.
const NO_HTTP: &str = "HTTP/1.1 501 Not Implemented\r\nConnection: close\r\n\r\n\
    a worker accepts job tokens only from raftq and its libraries: use raftq progress, inputs or \
    result\n";

type Frames = Framed<Compat<TcpStream>, FrameCodec>;

/// Accepts connections until it is dropped.
#[derive(Debug)]
pub(crate) struct JobEndpoint {
    addr: SocketAddr,
    tokens: Tokens,
    _task: RemoteHandle<Infallible>,
}

/// The job tokens of the running commands, by fence. There is at most one per slot.
#[derive(Clone, Debug, Default)]
pub(crate) struct Tokens(Arc<Mutex<BTreeMap<Fence, Grant>>>);

#[derive(Debug)]
struct Grant {
    job: JobId,
    digest: [u8; 32],
}

impl Tokens {
    fn lock_grants(&self) -> MutexGuard<'_, BTreeMap<Fence, Grant>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn grant(&self, job: JobId, fence: Fence, token: &Secret) {
        self.lock_grants().insert(fence, Grant { job, digest: token_format::digest(token) });
    }

    pub(crate) fn revoke(&self, fence: Fence) {
        self.lock_grants().remove(&fence);
    }

    pub(crate) fn revoke_all(&self) {
        self.lock_grants().clear();
    }

    fn attempt_of(&self, token: &Secret) -> Option<(JobId, Fence)> {
        let (digest, grants) = (token_format::digest(token), self.lock_grants());
        let found = grants.iter().find(|(_, it)| token_format::is_same(&it.digest, &digest));
        found.map(|(fence, grant)| (grant.job, *fence))
    }
}

impl JobEndpoint {
    /// Listens on a free port. `client` has the worker's credentials.
    pub(crate) fn listen(client: Client) -> io::Result<Self> {
        let listener = tasks::block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
        let (addr, tokens) = (listener.local_addr()?, Tokens::default());
        let server = Arc::new(Server { client, tokens: tokens.clone() });
        let (run, task) = server.accept_loop(listener).remote_handle();
        tasks::spawn(run);
        Ok(Self { addr, tokens, _task: task })
    }

    pub(crate) fn addr(&self) -> SocketAddr {
        self.addr
    }

    pub(crate) fn tokens(&self) -> &Tokens {
        &self.tokens
    }
}

/// The state that the connections share.
struct Server {
    client: Client,
    tokens: Tokens,
}

impl Server {
    async fn accept_loop(self: Arc<Self>, listener: TcpListener) -> Infallible {
        loop {
            match listener.accept().await {
                Ok(_) if Arc::strong_count(&self) > CONNECTIONS_MAX => {}
                Ok((stream, _)) => {
                    let server = Arc::clone(&self);
                    tasks::spawn(async move {
                        if let Err(error) = server.serve_connection(stream).await {
                            log::debug!("a command's connection failed: {error}");
                        }
                    });
                }
                Err(error) => {
                    log::debug!("cannot accept a command's connection: {error}");
                    tasks::sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Serves requests one at a time until the command disconnects.
    async fn serve_connection(&self, stream: TcpStream) -> Result<(), FrameError> {
        let greeted = timeout(HANDSHAKE_TIMEOUT, self.handshake(stream)).await;
        let Some((mut frames, attempt)) = greeted.map_err(io::Error::other)?? else {
            return Ok(());
        };
        while let Some(frame) = frames.next().await.transpose()? {
            // A command that pipelines requests must not delay the worker's heartbeats.
            async_std::task::yield_now().await;
            let response = match Request::from_frame(&frame) {
                Ok(request) => self.authorize_and_respond(attempt, request).await,
                Err(error) if error.is_skippable() => continue,
                Err(error) => Err(error.into()),
            };
            // Without a leader hint, the client never tries a node, which would reject its token.
            let refused = |no| Reply::Refused(Refusal { leader: None, ..no }).to_frame(0);
            let response = Frame { corr: frame.corr, ..response.unwrap_or_else(refused) };
            timeout(WRITE_TIMEOUT, frames.send(response)).await.map_err(io::Error::other)??;
        }
        Ok(())
    }

    /// Performs the handshake. Returns `None` if the caller was rejected.
    async fn handshake(
        &self,
        mut stream: TcpStream,
    ) -> Result<Option<(Frames, (JobId, Fence))>, FrameError> {
        stream.set_nodelay(true)?;
        let mut preamble = [0; PREAMBLE.len()];
        stream.read_exact(&mut preamble).await?;
        if preamble != PREAMBLE {
            stream.write_all(NO_HTTP.as_bytes()).await?;
            stream.shutdown(std::net::Shutdown::Write)?;
            // Unread input would make the kernel discard the response.
            futures::io::copy(&mut stream, &mut futures::io::sink()).await?;
            return Ok(None);
        }
        let mut frames = Framed::new(stream.compat(), FrameCodec::new(HELLO_BYTES_MAX));
        let Some(hello) = frames.next().await.transpose()? else { return Ok(None) };
        let token = Hello::from_frame(&hello).ok().and_then(|hello| hello.token);
        frames.write_buffer_mut().extend_from_slice(&PREAMBLE);
        let Some(attempt) = token.and_then(|token| self.tokens.attempt_of(&token)) else {
            let Refusal { code, message, .. } = invalid_token_error();
            frames.send(Reject::new(code, message).to_frame(0)).await?;
            return Ok(None);
        };
        frames.send(welcome_message().to_frame(hello.corr)).await?;
        frames.codec_mut().set_body_bytes_max(BODY_BYTES_MAX);
        Ok(Some((frames, attempt)))
    }

    async fn authorize_and_respond(
        &self,
        own: (JobId, Fence),
        mut request: Request,
    ) -> Result<Frame, Refusal> {
        if !self.tokens.lock_grants().contains_key(&own.1) {
            return Err(invalid_token_error());
        }
        if request.restrict_to_job_token(own) {
            return Ok(self.forward_to_cluster(request).await?.to_frame(0));
        }
        #[expect(clippy::wildcard_enum_match_arm, reason = "everything else is denied")]
        let reply = match &request {
            Request::Ping => Reply::Pong,
            &Request::ReadCalls { job, fence, .. } if (job, fence) == own => {
                self.forward_to_cluster(request).await?
            }
            Request::ReadCheckpoints { id, name, .. } if *id == own.0 => {
                let (fence, name) = (Some(own.1), name.clone());
                self.forward_to_cluster(Request::ReadCheckpoints { id: *id, fence, name }).await?
            }
            Request::ReadInputs(read) if read.id == own.0 => {
                self.forward_to_cluster(Request::ReadInputs(ReadInputs {
                    fence: Some(own.1),
                    ..*read
                }))
                .await?
            }
            Request::GetJob { .. }
            | Request::WaitJobs { .. }
            | Request::ReadInputs(_)
            | Request::ReadOutput(ReadOutput { served_by: ServedBy::AnyNode, .. })
            | Request::ReadFullOutput { .. }
            | Request::ReadAt { .. } => return self.forward_read(own, &request).await,
            _ => {
                let text = "a job token allows a command only to report progress, save \
                            checkpoints, call children, read its own job, and read the results of that job's \
                            inputs: use a regular token for other requests";
                return Err(Refusal::new(Code::PermissionDenied, text));
            }
        };
        Ok(reply.to_frame(0))
    }

    /// Sends a read that a worker's role does not allow. The node applies the rules of job tokens.
    async fn forward_read(
        &self,
        (job, fence): (JobId, Fence),
        read: &Request,
    ) -> Result<Frame, Refusal> {
        let (Frame { kind, body, .. }, wait_ms) = (read.to_frame(0), read.wait_ms().unwrap_or(0));
        match self
            .forward_to_cluster(Request::ReadAsAttempt { job, fence, kind, body, wait_ms })
            .await
        {
            Ok(Reply::AttemptRead { kind, body }) => Ok(Frame::new(kind, 0, body)),
            Ok(_) => Err(Refusal::internal("unexpected response from the cluster")),
            Err(no) => Err(no),
        }
    }

    async fn forward_to_cluster(&self, request: Request) -> Result<Reply, Refusal> {
        let wait = Duration::from_millis(request.wait_ms().unwrap_or(0));
        let reply = self.client.call(request, CallOptions::timeout(wait + CALL_TIMEOUT)).await;
        reply.map_err(|error| Refusal::from(&error))
    }
}

fn invalid_token_error() -> Refusal {
    let text = "this address accepts only the job token of a command that is still running";
    Refusal::new(Code::Unauthenticated, text)
}

/// Lists no nodes, because none of them accepts the token. The levels are this program's, because
/// the worker's client rejects a request that the cluster is too old for.
fn welcome_message() -> Welcome {
    Welcome {
        version: VERSION,
        cluster: ClusterId::default(),
        node: NodeId::default(),
        dir: DirId::default(),
        leader: None,
        nodes: Vec::new(),
        frame_bytes_max: u32::try_from(BODY_BYTES_MAX).unwrap_or(u32::MAX),
        in_flight_max: IN_FLIGHT_MAX,
        log: None,
        level: Level::NEWEST,
        level_max: Level::NEWEST,
    }
}
