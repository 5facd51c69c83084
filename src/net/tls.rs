//! A node's certificates, which are verified against its CA and can be reloaded while it runs.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use async_std::net::TcpStream;
use async_std::{channel, io};
use futures::FutureExt;

use crate::clock;
use crate::net::executors::HANDSHAKES;
use crate::net::metrics::Metrics;
use crate::transport::dns::Names;
use crate::transport::expiry::Expiry;
use crate::transport::inspection::fetch_node_cert_expiry;
use crate::transport::plaintext::OrPlain;
use crate::transport::secret_file;
use crate::transport::stream::Stream;
use crate::transport::tls::{Acceptor, CaBundle, Connector, node_name, node_of};
use crate::types::NodeId;

/// The names of the files in the TLS directory.
pub const CA: &str = "ca.crt";
/// See [`CA`].
pub const CERTIFICATE: &str = "node.crt";
/// See [`CA`].
pub const KEY: &str = "node.key";

/// These files exist only on the CA's host. They store the CA key, the initial members, later joins
/// and moves, and invitations.
pub const CA_KEY: &str = "ca.key";
/// See [`CA_KEY`].
pub const PEERS: &str = "peers";
/// See [`CA_KEY`].
pub const JOINED: &str = "joined";
/// See [`CA_KEY`].
pub const INVITATIONS: &str = "invitations";

/// How long to cache the inspection of another node's certificate.
const INSPECTION_TTL: Duration = Duration::from_secs(10);

/// Maximum time that a page waits for such an inspection.
const INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// The contents of `ca.crt`, `node.crt` and `node.key`, not yet verified.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CertFiles {
    pub(crate) ca: Vec<u8>,
    pub(crate) certificate: Vec<u8>,
    pub(crate) key: Vec<u8>,
}

impl std::fmt::Debug for CertFiles {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Files")
    }
}

impl CertFiles {
    pub(crate) fn read(dir: &Path) -> Result<Self, String> {
        let public =
            |name| std::fs::read(dir.join(name)).map_err(|error| file_error(dir, name, error));
        let (ca, certificate) = (public(CA)?, public(CERTIFICATE)?);
        let key = secret_file::read(&dir.join(KEY)).map_err(|error| file_error(dir, KEY, error))?;
        Ok(Self { ca, certificate, key })
    }

    /// Checks that `node` could start with these files. `dir` appears in the error.
    #[cfg(feature = "tls")]
    pub(crate) fn verify(self, dir: &Path, node: NodeId) -> Result<(), String> {
        build_tls_state(self, dir, node).map(drop)
    }
}

fn file_error(dir: &Path, name: &str, why: impl std::fmt::Display) -> String {
    format!("{}: {why}", dir.join(name).display())
}

/// Returns the node id in the `node.crt` of `dir`.
pub(crate) fn node_id_from_certificate(dir: &Path) -> Option<NodeId> {
    node_of(&std::fs::read(dir.join(CERTIFICATE)).ok()?)
}

/// The verified certificate files and the TLS state built from them.
#[derive(Debug)]
struct LoadedCerts {
    files: CertFiles,
    acceptor: Acceptor,
    ca: CaBundle,
    expiry: Expiry,
}

/// Identifies the `ca.crt` in use at one moment. The channel closes when that file is replaced.
#[derive(Debug)]
pub(crate) struct CaVersion(channel::Receiver<()>);

/// The certificates in use.
#[derive(Debug)]
pub struct Tls {
    node: NodeId,
    dir: PathBuf,
    loaded: RwLock<Arc<LoadedCerts>>,
    /// For all outgoing connections.
    connector: Connector,
    /// The channel behind the current [`CaVersion`]. Nothing is ever sent on it.
    ca_version: Mutex<(channel::Sender<()>, channel::Receiver<()>)>,
    /// Maps a member's address to the monotonic time and result of its last inspection.
    inspected: Mutex<BTreeMap<String, (Duration, Option<Expiry>)>>,
}

fn build_tls_state(
    files: CertFiles,
    dir: &Path,
    node: NodeId,
) -> Result<(LoadedCerts, Connector), String> {
    let ca = CaBundle::new(&files.ca).map_err(|why| file_error(dir, CA, why))?;
    let invalid = |why: String| file_error(dir, CERTIFICATE, why);
    let (chain, expiry) = ca.chain_with_issuing_ca(&files.certificate).map_err(invalid)?;
    if node_of(&chain) != Some(node) {
        let name = node_name(node);
        return Err(invalid(format!(
            "the certificate does not belong to node {node}, which needs the name {name}. If \
             this host previously ran a different node, delete this directory too"
        )));
    }
    // rustls checks only that the key matches the certificate. Peers verify more, so run the peers'
    // checks here too.
    ca.verify_node(&chain).map_err(|why| invalid(format!("invalid certificate: {why}")))?;
    let bad_key = |why| file_error(dir, KEY, format!("cannot be used with {CERTIFICATE}: {why}"));
    let connector = Connector::new(&files.ca, Some((&chain, &files.key))).map_err(bad_key)?;
    let acceptor = Acceptor::new(&files.ca, &chain, &files.key).map_err(bad_key)?;
    Ok((LoadedCerts { files, acceptor, ca, expiry }, connector))
}

impl Tls {
    /// Reads `ca.crt`, `node.crt` and `node.key` from `dir`. Verifies the certificate against the
    /// CA for both server and client use.
    ///
    /// # Errors
    /// Returns a message that says which file is missing or invalid, and why.
    pub fn load(dir: &Path, node: NodeId, or_plain: OrPlain) -> Result<Self, String> {
        let (held, mut connector) = build_tls_state(CertFiles::read(dir)?, dir, node)?;
        connector.allow_plain(or_plain);
        Ok(Self {
            node,
            dir: dir.to_owned(),
            loaded: RwLock::new(Arc::new(held)),
            connector,
            ca_version: Mutex::new(channel::bounded(1)),
            inspected: Mutex::default(),
        })
    }

    /// Reads and verifies the files again. If `ca.crt` has changed, closes the connections that the
    /// new CA rejects.
    ///
    /// # Errors
    /// As [`Self::load`]. The previous certificates then stay in use.
    pub fn reload(&self) -> Result<(), String> {
        self.install_cert_files(CertFiles::read(&self.dir)?)
    }

    /// Like [`Self::reload`], with files that were already read.
    pub(crate) fn install_cert_files(&self, files: CertFiles) -> Result<(), String> {
        let (next, connector) = build_tls_state(files, &self.dir, self.node)?;
        let mut held = self.loaded.write().unwrap_or_else(PoisonError::into_inner);
        let is_new_ca = held.files.ca != next.files.ca;
        self.connector.renew(&connector);
        *held = Arc::new(next);
        // Change the version last. Any handshake that sees the new version then uses the new CA.
        if is_new_ca {
            *self.ca_version.lock().unwrap_or_else(PoisonError::into_inner) = channel::bounded(1);
        }
        Ok(())
    }

    pub(crate) fn is_using(&self, files: &CertFiles) -> bool {
        self.loaded_certs().files == *files
    }

    /// Take the version before a handshake, so that a reload during the handshake is not missed.
    pub(crate) fn ca_version(&self) -> CaVersion {
        CaVersion(self.ca_version.lock().unwrap_or_else(PoisonError::into_inner).1.clone())
    }

    /// Waits until a CA newer than `version` rejects the other end's certificate. Returns the
    /// reason for the rejection. Never completes if the other end presented no certificate.
    pub(crate) async fn wait_until_ca_rejects_peer(
        &self,
        stream: &Stream,
        mut version: CaVersion,
    ) -> io::Error {
        let Some(session) = stream.tls_session() else { return std::future::pending().await };
        loop {
            let _closed = version.0.recv().await;
            version = self.ca_version();
            let (held, session) = (self.loaded_certs(), Arc::clone(session));
            // All connections wake together, and each costs a signature check.
            let verify = async move { held.ca.verify_peer(&session).map_err(io::Error::other) };
            if let Err(why) = HANDSHAKES.run(verify.boxed()).await.flatten() {
                let text =
                    format!("the other end's certificate is not valid under the new ca.crt: {why}");
                return io::Error::new(io::ErrorKind::PermissionDenied, text);
            }
        }
    }

    pub(crate) fn expiry(&self) -> Expiry {
        self.loaded_certs().expiry
    }

    /// Returns the expiry of the certificates that the member at `addr` presents, if it responds.
    pub(crate) async fn fetch_peer_cert_expiry(&self, names: &Names, addr: &str) -> Option<Expiry> {
        let cache = || self.inspected.lock().unwrap_or_else(PoisonError::into_inner);
        let now = clock::monotonic();
        cache().retain(|_, (at, _)| now.saturating_sub(*at) < INSPECTION_TTL);
        if let Some((_, expiry)) = cache().get(addr) {
            return *expiry;
        }
        let expiry = fetch_node_cert_expiry(names, addr, INSPECTION_TIMEOUT).await;
        cache().insert(addr.to_owned(), (now, expiry));
        expiry
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    #[must_use]
    pub fn connector(&self) -> &Connector {
        &self.connector
    }

    fn loaded_certs(&self) -> Arc<LoadedCerts> {
        Arc::clone(&self.loaded.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the Unix time at which the certificate or its CA expires.
    #[must_use]
    pub fn good_until(&self) -> i64 {
        self.expiry().earliest_expiring_validity().not_after
    }

    /// Records the expiry time in the metrics.
    pub fn measure(&self, metrics: &Metrics) {
        metrics.certificate_expires.set(u64::try_from(self.good_until()).unwrap_or_default());
    }

    /// Performs the server's TLS handshake, with a timeout.
    pub async fn accept(&self, socket: TcpStream, patience: Duration) -> io::Result<Stream> {
        let held = self.loaded_certs();
        let handshake =
            async move { io::timeout(patience, Stream::accept(&held.acceptor, socket)).await };
        HANDSHAKES.run(handshake.boxed()).await?
    }

    /// Performs the TLS handshake with another node.
    pub async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<Stream> {
        Stream::encrypt(&self.connector, host, socket).await
    }
}
