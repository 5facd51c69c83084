//! TLS sessions, and the identity that a peer's certificate proves.
//!
//! Both ends trust the cluster's own CA. A node certificate from that CA is valid at any address.

use std::io;
use std::net::{self, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};
use std::task::{Context, Poll};

use async_std::net::TcpStream;
use futures::{AsyncRead, AsyncWrite};
use futures_rustls::{TlsAcceptor, TlsConnector, TlsStream};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WantsClientCert, WebPkiServerVerifier};
use rustls::crypto::{CryptoProvider, ring, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{
    CertificateError, ClientConfig, ClientConnection, ConfigBuilder, DigitallySignedStruct,
    RootCertStore, ServerConfig, SignatureScheme, StreamOwned,
};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use crate::transport::pem;
use crate::transport::plaintext::{Duplex, OrPlain};
use crate::types::NodeId;

/// The suffix that follows a node's id in its certificate.
const NODE_SUFFIX: &str = ".node.raftq";

/// The suffix that follows a client's name in its certificate.
const CLIENT_SUFFIX: &str = ".client.raftq";

/// Returns the DNS name in a node's certificate.
#[must_use]
pub fn node_name(node: NodeId) -> String {
    format!("{node}{NODE_SUFFIX}")
}

/// Returns the DNS name in a client's certificate.
#[must_use]
pub fn client_name(name: &str) -> String {
    format!("{name}{CLIENT_SUFFIX}")
}

/// The inverse of `node_name`.
#[must_use]
pub fn node_in(name: &str) -> Option<NodeId> {
    name.strip_suffix(NODE_SUFFIX)?.parse().ok().map(NodeId)
}

/// The inverse of `client_name`.
#[must_use]
pub fn client_in(name: &str) -> Option<&str> {
    name.strip_suffix(CLIENT_SUFFIX)
}

/// A TLS session, which a reader and a writer share through a lock.
pub struct Session {
    state: Mutex<State>,
    verified_names: Vec<String>,
}

struct State {
    stream: TlsStream<TcpStream>,
    /// A peeked byte.
    peeked: Option<u8>,
}

impl std::fmt::Debug for Session {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Session").field("proven", &self.verified_names).finish_non_exhaustive()
    }
}

impl Session {
    fn new(stream: TlsStream<TcpStream>) -> Self {
        let certificates = stream.get_ref().1.peer_certificates();
        let verified_names = certificates.and_then(<[_]>::first).map(dns_names).unwrap_or_default();
        Self { state: Mutex::new(State { stream, peeked: None }), verified_names }
    }

    fn lock_state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::transport) fn verified_names(&self) -> &[String] {
        &self.verified_names
    }

    /// Returns the other end's certificate chain, starting with the leaf.
    #[cfg(feature = "server")]
    pub(in crate::transport) fn peer_chain(&self) -> Vec<CertificateDer<'static>> {
        self.lock_state()
            .stream
            .get_ref()
            .1
            .peer_certificates()
            .map(<[_]>::to_vec)
            .unwrap_or_default()
    }

    /// Returns whether this end opened the connection.
    #[cfg(feature = "server")]
    pub(in crate::transport) fn is_client(&self) -> bool {
        matches!(self.lock_state().stream, TlsStream::Client(_))
    }

    pub(in crate::transport) fn set_peeked_byte(&self, byte: Option<u8>) {
        self.lock_state().peeked = byte;
    }

    pub(in crate::transport) fn poll_read(
        &self,
        cx: &mut Context<'_>,
        into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        let mut state = self.lock_state();
        if let (Some(byte), Some(first)) = (state.peeked, into.first_mut()) {
            *first = byte;
            state.peeked = None;
            return Poll::Ready(Ok(1));
        }
        Pin::new(&mut state.stream).poll_read(cx, into)
    }

    pub(in crate::transport) fn poll_write(
        &self,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.lock_state().stream).poll_write(cx, bytes)
    }

    pub(in crate::transport) fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock_state().stream).poll_flush(cx)
    }

    pub(in crate::transport) fn poll_close(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.lock_state().stream).poll_close(cx)
    }
}

/// Returns the DNS names in a certificate.
pub(in crate::transport) fn dns_names(certificate: &CertificateDer<'_>) -> Vec<String> {
    let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Vec::new() };
    let Ok(Some(names)) = parsed.subject_alternative_name() else { return Vec::new() };
    #[expect(clippy::wildcard_enum_match_arm, reason = "there are nine kinds of other names")]
    let dns = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::DNSName(name) => Some((*name).to_owned()),
        _ => None,
    });
    dns.collect()
}

/// Returns the first certificate of a PEM file as DER. Certificate hashes are computed over DER.
#[must_use]
pub fn first_certificate(pem: &[u8]) -> Option<Vec<u8>> {
    let pem = pem::decode(pem);
    CertificateDer::pem_slice_iter(pem.as_bytes()).next()?.ok().map(|first| first.to_vec())
}

/// Returns the node id in the first certificate of a PEM file.
#[must_use]
pub fn node_of(pem: &[u8]) -> Option<NodeId> {
    let first = CertificateDer::from(first_certificate(pem)?);
    dns_names(&first).iter().find_map(|name| node_in(name))
}

/// Returns the earliest expiry of the certificates in a PEM file, in Unix seconds.
pub fn good_until(pem: &[u8]) -> Result<i64, String> {
    let pem = pem::decode(pem);
    let ends = CertificateDer::pem_slice_iter(pem.as_bytes())
        .map(|certificate| end_of(&certificate.map_err(|error| error.to_string())?));
    let ends: Vec<i64> = ends.collect::<Result<_, String>>()?;
    ends.into_iter().min().ok_or_else(|| "it contains no certificate".into())
}

/// Returns the expiry of a DER certificate, in Unix seconds.
pub fn end_of(certificate: &[u8]) -> Result<i64, String> {
    let (_, parsed) = X509Certificate::from_der(certificate).map_err(|error| error.to_string())?;
    Ok(parsed.validity().not_after.timestamp())
}

/// Returns the `ring` provider. The post-quantum provider needs a far larger C build.
#[expect(deprecated, reason = "ring lacks post-quantum key exchange, but is otherwise sound")]
pub(in crate::transport) fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

pub(in crate::transport) fn parse_root_store(pem: &[u8]) -> Result<Arc<RootCertStore>, String> {
    let mut roots = RootCertStore::empty();
    for certificate in pem::parse_certificates(pem)? {
        roots.add(certificate).map_err(|error| error.to_string())?;
    }
    if roots.is_empty() { Err("it contains no certificate".into()) } else { Ok(Arc::new(roots)) }
}

/// A certificate chain and its private key.
type OwnCertificate = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

fn parse_chain_and_key(certificate: &[u8], key: &[u8]) -> Result<OwnCertificate, String> {
    let chain =
        pem::parse_certificates(certificate).map_err(|why| format!("the certificate: {why}"))?;
    let key = pem::parse_private_key(key).map_err(|why| format!("the key: {why}"))?;
    Ok((chain, key))
}

/// Starts a client configuration that trusts these issuers.
fn client_config_builder(
    trusted: TrustedIssuers,
) -> Result<ConfigBuilder<ClientConfig, WantsClientCert>, String> {
    let provider = crypto_provider();
    let verifier = Verifier { trusted, provider: Arc::clone(&provider) };
    let config =
        ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.map_err(|error| error.to_string())?;
    Ok(config.dangerous().with_custom_certificate_verifier(Arc::new(verifier)))
}

/// Opens TLS connections. All clones share their certificates, so a renewal affects every clone.
#[derive(Clone)]
pub struct Connector {
    config: Arc<RwLock<Arc<ClientConfig>>>,
    or_plain: OrPlain,
}

impl std::fmt::Debug for Connector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Connector")
    }
}

impl Connector {
    /// Creates a connector that trusts the CAs in `ca`. `shown` is the client's certificate and
    /// private key. All inputs are PEM.
    pub fn new(ca: &[u8], shown: Option<(&[u8], &[u8])>) -> Result<Self, String> {
        let roots = parse_root_store(ca).map_err(|why| format!("the CA file: {why}"))?;
        let config = client_config_builder(TrustedIssuers::Authority(server_verifier(
            roots,
            &crypto_provider(),
        )?))?;
        let config = match shown {
            None => config.with_no_client_auth(),
            Some((certificate, key)) => {
                let (chain, key) = parse_chain_and_key(certificate, key)?;
                config.with_client_auth_cert(chain, key).map_err(|error| error.to_string())?
            }
        };
        Ok(Self::from_config(config, OrPlain::Here))
    }

    /// Trusts the CA with this SHA-256 hash. The peer must include that CA in its chain.
    pub fn pinned(authority: &[u8]) -> Result<Self, String> {
        let config = client_config_builder(TrustedIssuers::Hash(authority.to_vec()))?;
        Ok(Self::from_config(config.with_no_client_auth(), OrPlain::Never))
    }

    /// Accepts any certificate. Use this connector only to read a certificate's dates, and never to
    /// send data.
    #[cfg(feature = "server")]
    pub(in crate::transport) fn unverified() -> Result<Self, String> {
        Ok(Self::from_config(
            client_config_builder(TrustedIssuers::Any)?.with_no_client_auth(),
            OrPlain::Never,
        ))
    }

    fn from_config(config: ClientConfig, or_plain: OrPlain) -> Self {
        Self { config: Arc::new(RwLock::new(Arc::new(config))), or_plain }
    }

    /// Sets when to fall back to plaintext. By default, only loopback connections fall back.
    pub fn allow_plain(&mut self, or_plain: OrPlain) {
        self.or_plain = or_plain;
    }

    /// Returns whether to retry in plaintext after this handshake error.
    #[must_use]
    pub fn takes_plain(&self, at: SocketAddr, error: &io::Error) -> bool {
        self.or_plain.allows(at, error)
    }

    /// Switches to the certificates of another connector.
    pub fn renew(&self, with: &Self) {
        let next = with.config();
        *self.config.write().unwrap_or_else(PoisonError::into_inner) = next;
    }

    fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.config.read().unwrap_or_else(PoisonError::into_inner))
    }

    /// Performs the client handshake with a node. `host` is a name or an IP address.
    pub async fn connect(&self, host: &str, socket: TcpStream) -> io::Result<Session> {
        let connector = TlsConnector::from(self.config());
        let session = connector.connect(server_name(host)?, socket).await;
        Ok(Session::new(session.map_err(explain_certificate_error)?.into()))
    }

    /// The blocking version of [`Self::connect`].
    pub fn blocking(&self, host: &str, socket: net::TcpStream) -> io::Result<Box<dyn Duplex>> {
        let session = ClientConnection::new(self.config(), server_name(host)?);
        let mut session = session.map_err(io::Error::other)?;
        let mut socket = socket;
        while session.is_handshaking() {
            session.complete_io(&mut socket).map_err(explain_certificate_error)?;
        }
        Ok(Box::new(StreamOwned::new(session, socket)))
    }
}

/// Accepts TLS connections.
#[derive(Clone)]
pub struct Acceptor(TlsAcceptor);

impl std::fmt::Debug for Acceptor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Acceptor")
    }
}

impl Acceptor {
    /// Presents a certificate and verifies clients against `ca`. A client certificate is optional.
    pub fn new(ca: &[u8], certificate: &[u8], key: &[u8]) -> Result<Self, String> {
        let provider = crypto_provider();
        let roots = parse_root_store(ca).map_err(|why| format!("the CA file: {why}"))?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(&provider))
            .allow_unauthenticated()
            .build()
            .map_err(|error| error.to_string())?;
        let (chain, key) = parse_chain_and_key(certificate, key)?;
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?
            .with_client_cert_verifier(verifier)
            .with_single_cert(chain, key)
            .map_err(|error| error.to_string())?;
        Ok(Self(TlsAcceptor::from(Arc::new(config))))
    }

    /// Performs the server handshake.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<Session> {
        Ok(Session::new(self.0.accept(socket).await?.into()))
    }
}

/// A TLS error whose rustls message is replaced with advice.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct AdviceError(&'static str);

/// Describes a failure of TLS on a link to a peer. Returns `None` for a failure of the network.
#[cfg(feature = "server")]
pub(crate) fn describe_tls_failure(error: &io::Error) -> Option<String> {
    use rustls::AlertDescription::{BadCertificate, CertificateExpired, DecryptError, UnknownCA};
    use rustls::Error::AlertReceived;
    let inner = error.get_ref()?;
    match inner.downcast_ref() {
        Some(AlertReceived(CertificateExpired)) => Some(
            "it rejected our certificate as expired: renew the certificate, or check the \
             clocks of both hosts"
                .into(),
        ),
        Some(AlertReceived(UnknownCA | DecryptError | BadCertificate)) => {
            Some("it rejected our certificate: compare ca.crt on both nodes".into())
        }
        Some(other) => Some(other.to_string()),
        None => inner.is::<AdviceError>().then(|| inner.to_string()),
    }
}

/// Rewords the errors that an operator can fix: dates and trust.
fn explain_certificate_error(error: io::Error) -> io::Error {
    use CertificateError::{
        BadSignature, Expired, ExpiredContext, NotValidYet, NotValidYetContext, UnknownIssuer,
        UnsupportedSignatureAlgorithmForPublicKeyContext as OtherKeyType,
    };
    use rustls::Error::InvalidCertificate;
    let text = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
        Some(InvalidCertificate(Expired | ExpiredContext { .. })) => {
            "its certificate has expired, or this host's clock is ahead: see raftq cert --help"
        }
        Some(InvalidCertificate(NotValidYet | NotValidYetContext { .. })) => {
            "its certificate is not valid yet: check the clocks of both hosts"
        }
        Some(InvalidCertificate(BadSignature | UnknownIssuer | OtherKeyType { .. })) => {
            "no CA in our ca.crt (RAFTQ_CA) signed its certificate: the node belongs to another \
             cluster, or the CA was rotated"
        }
        _ => return error,
    };
    io::Error::new(error.kind(), AdviceError(text))
}

fn server_name(host: &str) -> io::Result<ServerName<'static>> {
    let host = host.trim_start_matches('[').trim_end_matches(']').to_owned();
    ServerName::try_from(host).map_err(io::Error::other)
}

#[derive(Debug)]
enum TrustedIssuers {
    /// These CAs.
    Authority(Arc<WebPkiServerVerifier>),
    /// Trusts the CA with this SHA-256 hash. The peer must present that CA.
    Hash(Vec<u8>),
    /// See [`Connector::unverified`].
    #[cfg(feature = "server")]
    Any,
}

/// Accepts a node's certificate at any address. Any other certificate must match the host name.
#[derive(Debug)]
struct Verifier {
    trusted: TrustedIssuers,
    provider: Arc<CryptoProvider>,
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        between: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let (verifier, between) = match &self.trusted {
            TrustedIssuers::Authority(verifier) => (Arc::clone(verifier), between),
            #[cfg(feature = "server")]
            TrustedIssuers::Any => return Ok(ServerCertVerified::assertion()),
            TrustedIssuers::Hash(hash) => {
                let is_it = |shown: &&CertificateDer<'_>| Sha256::digest(shown).as_slice() == hash;
                let unknown = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
                let authority = between.iter().find(is_it).ok_or(unknown)?;
                let mut roots = RootCertStore::empty();
                roots.add(authority.clone().into_owned())?;
                (
                    server_verifier(Arc::new(roots), &self.provider)
                        .map_err(rustls::Error::General)?,
                    &[][..],
                )
            }
        };
        let verified = verifier.verify_server_cert(certificate, between, host, ocsp, now);
        let is_other_host = matches!(
            &verified,
            Err(rustls::Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
            ))
        );
        let node = dns_names(certificate).into_iter().find(|name| node_in(name).is_some());
        match node.and_then(|name| ServerName::try_from(name).ok()).filter(|_| is_other_host) {
            Some(node) => verifier.verify_server_cert(certificate, between, &node, ocsp, now),
            None => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls12_signature(message, certificate, signed, algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        verify_tls13_signature(message, certificate, signed, algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

pub(in crate::transport) fn server_verifier(
    roots: Arc<RootCertStore>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<WebPkiServerVerifier>, String> {
    let builder = WebPkiServerVerifier::builder_with_provider(roots, Arc::clone(provider));
    builder.build().map_err(|error| error.to_string())
}
