//! The certificates of a node: read at its start and again when it is told to, so that they are renewed while it runs.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};
use std::thread;
use std::time::Duration;

use async_std::net::TcpStream;
use async_std::{channel, io, task};
use futures::channel::oneshot;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};

use crate::dial::plain::OrPlain;
use crate::dial::stream::Stream;
use crate::dial::tls::{Acceptor, Connector, good_until, node_name, node_of};
use crate::net::metrics::Metrics;
use crate::types::NodeId;

/// The names of the files in the directory.
pub const CA: &str = "ca.crt";
/// See [`CA`].
pub const CERTIFICATE: &str = "node.crt";
/// See [`CA`].
pub const KEY: &str = "node.key";

/// Where the authority is as well: its key, the list of founders, the nodes that came or moved later, and who was invited.
pub const CA_KEY: &str = "ca.key";
/// See [`CA_KEY`].
pub const PEERS: &str = "peers";
/// See [`CA_KEY`].
pub const JOINED: &str = "joined";
/// See [`CA_KEY`].
pub const INVITATIONS: &str = "invitations";

/// Bits of a file's mode by which others than its owner read it.
const OTHERS: u32 = 0o077;

/// What is made of the files.
#[derive(Debug)]
struct Held {
    acceptor: Acceptor,
    good_until: i64,
}

/// Handshakes that wait for their thread, at most; beyond it, callers wait where they are.
const WAITING_MAX: usize = 1024;

/// Runs handshakes on a thread of their own. Each costs a thousand times what a request does, and a crowd of callers who come
/// at once would keep the links to the other nodes waiting behind them.
#[derive(Debug)]
struct Handshakes(channel::Sender<BoxFuture<'static, ()>>);

impl Handshakes {
    fn new() -> io::Result<Self> {
        let (begin, waiting) = channel::bounded(WAITING_MAX);
        let run = async move {
            let mut running = FuturesUnordered::new();
            loop {
                futures::select! {
                    next = waiting.recv().fuse() => match next {
                        Ok(next) => running.push(next),
                        Err(_nobody_is_left) => return,
                    },
                    () = running.select_next_some() => {}
                }
            }
        };
        thread::Builder::new().name("handshakes".into()).spawn(|| task::block_on(run))?;
        Ok(Self(begin))
    }

    /// Runs one, and returns what comes of it.
    async fn run<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let (done, result) = oneshot::channel();
        let handshake = async move {
            let _nobody_waits = done.send(handshake.await).is_err();
        };
        let gone = || io::Error::other("the thread of the handshakes has ended");
        self.0.send(handshake.boxed()).await.map_err(|_closed| gone())?;
        result.await.map_err(|_canceled| gone())?
    }
}

/// The certificates in force.
#[derive(Debug)]
pub struct Tls {
    handshakes: Handshakes,
    node: NodeId,
    dir: PathBuf,
    held: RwLock<Arc<Held>>,
    /// For all connections that this node makes.
    connector: Connector,
}

fn read(dir: &Path, node: NodeId) -> Result<(Held, Connector), String> {
    let file = |name: &str| {
        let path = dir.join(name);
        std::fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))
    };
    let (ca, certificate, key) = (file(CA)?, file(CERTIFICATE)?, file(KEY)?);
    let path = dir.join(KEY);
    let mode = std::fs::metadata(&path).map_err(|error| error.to_string())?.mode();
    if mode & OTHERS != 0 {
        return Err(format!("others can read {}: chmod 600 it", path.display()));
    }
    let wrong = |why: String| format!("{}: {why}", dir.display());
    let connector = Connector::new(&ca, Some((&certificate, &key))).map_err(wrong)?;
    let acceptor = Acceptor::new(&ca, &certificate, &key).map_err(wrong)?;
    if node_of(&certificate) != Some(node) {
        let name = node_name(node);
        return Err(wrong(format!(
            "{CERTIFICATE} is not that of node {node}, which has the name {name}. If this machine was another node before, delete that directory too"
        )));
    }
    // With that of its authority, which `raftq cert` puts behind it.
    let good_until = good_until(&certificate).map_err(wrong)?;
    Ok((Held { acceptor, good_until }, connector))
}

impl Tls {
    /// Reads `ca.crt`, `node.crt` and `node.key` of a node in a directory.
    ///
    /// # Errors
    /// Which of them is wrong, and why.
    pub fn load(dir: &Path, node: NodeId, or_plain: OrPlain) -> Result<Self, String> {
        let (held, mut connector) = read(dir, node)?;
        connector.allow_plain(or_plain);
        let handshakes =
            Handshakes::new().map_err(|error| format!("cannot start a thread: {error}"))?;
        Ok(Self {
            handshakes,
            node,
            dir: dir.to_owned(),
            held: RwLock::new(Arc::new(held)),
            connector,
        })
    }

    /// Reads the files again. If one of them is wrong, all stay as they were; nobody's connection ends in either case.
    ///
    /// # Errors
    /// Which of them is wrong, and why.
    pub fn reload(&self) -> Result<(), String> {
        let (held, connector) = read(&self.dir, self.node)?;
        self.connector.renew(&connector);
        let held = Arc::new(held);
        *self.held.write().unwrap_or_else(PoisonError::into_inner) = held;
        Ok(())
    }

    /// Returns the directory that the files are in.
    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns what encrypts the connections that this node makes.
    #[must_use]
    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    fn held(&self) -> Arc<Held> {
        Arc::clone(&self.held.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns until when the certificate is good, in seconds since 1970.
    #[must_use]
    pub fn good_until(&self) -> i64 {
        self.held().good_until
    }

    /// Counts until when the certificate is good.
    pub fn measure(&self, metrics: &Metrics) {
        metrics.certificate_expires.set(u64::try_from(self.good_until()).unwrap_or_default());
    }

    /// Encrypts a connection that was accepted, within `patience`.
    ///
    /// # Errors
    /// Why not.
    pub async fn accept(&self, socket: TcpStream, patience: Duration) -> io::Result<Stream> {
        let held = self.held();
        let handshake =
            async move { io::timeout(patience, Stream::accept(&held.acceptor, socket)).await };
        self.handshakes.run(handshake).await
    }

    /// Encrypts a connection to another node.
    ///
    /// # Errors
    /// Why not.
    pub async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<Stream> {
        Stream::encrypt(&self.connector, host, socket).await
    }
}
