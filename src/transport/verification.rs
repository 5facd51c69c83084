//! Verifies certificates outside a handshake, and reads the certificates that a node presents.

use std::io;
use std::sync::Arc;

use async_std::net::TcpStream;
use base64::prelude::{BASE64_STANDARD, Engine};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::server::danger::ClientCertVerifier;
use rustls::{CertificateError, Error};
use x509_parser::prelude::{FromDer, ParsedExtension, X509Certificate};

use crate::transport::encryption::{
    Connector, Session, client_in, crypto_provider, dns_names, node_in, parse_root_store,
    server_verifier,
};
use crate::transport::expiry::{Expiry, Validity, format_timestamp};
use crate::transport::pem::parse_certificates;

/// Maximum number of issuers above a certificate; webpki accepts six intermediates and a root.
const ISSUERS_MAX: usize = 7;

/// Characters per line of PEM (RFC 7468).
const PEM_LINE: usize = 64;

/// The CAs in one `ca.crt`.
#[derive(Debug)]
pub(crate) struct CaBundle {
    certificates: Vec<CertificateDer<'static>>,
    servers: Arc<WebPkiServerVerifier>,
    clients: Arc<dyn ClientCertVerifier>,
}

impl CaBundle {
    pub(crate) fn new(pem: &[u8]) -> Result<Self, String> {
        let (roots, provider) = (parse_root_store(pem)?, crypto_provider());
        let servers = server_verifier(Arc::clone(&roots), &provider)?;
        let clients = WebPkiClientVerifier::builder_with_provider(roots, provider).build();
        let clients = clients.map_err(|error| error.to_string())?;
        Ok(Self { certificates: parse_certificates(pem)?, servers, clients })
    }

    /// Verifies a node's certificate chain as its peers do: as a server and as a client.
    pub(crate) fn verify_node(&self, pem: &[u8]) -> Result<(), String> {
        let chain = parse_certificates(pem)?;
        self.verify_as_server(&chain)?;
        self.verify_as_client(&chain)
    }

    /// Verifies a client's certificate chain.
    pub(crate) fn verify_client(&self, pem: &[u8]) -> Result<(), String> {
        self.verify_as_client(&parse_certificates(pem)?)
    }

    /// Verifies the certificate that the other end of an open connection presented, if any.
    pub(crate) fn verify_peer(&self, session: &Session) -> Result<(), String> {
        match session.peer_chain() {
            chain if chain.is_empty() => Ok(()),
            chain if session.is_client() => self.verify_as_server(&chain),
            chain => self.verify_as_client(&chain),
        }
    }

    fn verify_as_server(&self, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        let (leaf, issuers) = chain.split_first().ok_or("it contains no certificate")?;
        let name = dns_names(leaf).into_iter().find(|name| node_in(name).is_some());
        let name = name.and_then(|name| ServerName::try_from(name).ok());
        let name = name.ok_or("it has no subject alternative name N.node.raftq")?;
        let verified = self.servers.verify_server_cert(leaf, issuers, &name, &[], UnixTime::now());
        verified.map(drop).map_err(|error| describe_verify_error(&error, "serverAuth"))
    }

    fn verify_as_client(&self, chain: &[CertificateDer<'_>]) -> Result<(), String> {
        let (leaf, issuers) = chain.split_first().ok_or("it contains no certificate")?;
        let verified = self.clients.verify_client_cert(leaf, issuers, UnixTime::now());
        verified.map(drop).map_err(|error| describe_verify_error(&error, "clientAuth"))
    }

    /// Appends the issuing CA to a chain if the CA is missing. Returns the chain and its expiry.
    ///
    /// A node always presents its CA, for two reasons. A ticket holder knows only the CA's hash,
    /// and `cluster status` reads the CA's expiry from the handshake.
    pub(crate) fn chain_with_issuing_ca(&self, pem: &[u8]) -> Result<(Vec<u8>, Expiry), String> {
        let chain = parse_certificates(pem)?;
        let leaf = chain.first().ok_or("it contains no certificate")?;
        let issuers = issuer_path_to_trusted_ca(leaf, &chain, &self.certificates);
        let expiry = chain_expiry(leaf, &issuers).ok_or("it is not a valid X.509 certificate")?;
        let missing = issuers.iter().copied().filter(|issuer| !chain.contains(issuer));
        let pem: String = chain.iter().chain(missing).map(|der| to_pem(der)).collect();
        Ok((pem.into_bytes(), expiry))
    }
}

/// Splits a file into certificates. Each is converted to canonical PEM, so that duplicates compare
/// equal.
pub(crate) fn split_certificates(pem: &[u8]) -> Result<Vec<String>, String> {
    Ok(parse_certificates(pem)?.iter().map(|der| to_pem(der)).collect())
}

/// Returns the client name in the first certificate of a file.
pub(crate) fn client_name_in(pem: &[u8]) -> Option<String> {
    dns_names(parse_certificates(pem).ok()?.first()?)
        .iter()
        .find_map(|name| client_in(name).map(str::to_owned))
}

fn to_pem(der: &[u8]) -> String {
    let mut pem = String::from("-----BEGIN CERTIFICATE-----\n");
    for line in BASE64_STANDARD.encode(der).as_bytes().chunks(PEM_LINE) {
        pem.push_str(&String::from_utf8_lossy(line));
        pem.push('\n');
    }
    pem + "-----END CERTIFICATE-----\n"
}

/// Explains a verification error. The text omits the current time, so that a retry produces the
/// same message.
fn describe_verify_error(error: &Error, usage: &str) -> String {
    let at = |time: &UnixTime| format_timestamp(i64::try_from(time.as_secs()).unwrap_or(i64::MAX));
    let Error::InvalidCertificate(fault) = error else { return error.to_string() };
    #[expect(clippy::wildcard_enum_match_arm, reason = "rustls describes the rare errors")]
    match fault {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("it has expired (at {}); renew it (see raftq cert --help)", at(not_after))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("it is not valid before {}; check this host's clock", at(not_before))
        }
        CertificateError::UnknownIssuer
        | CertificateError::BadSignature
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "no CA in ca.crt signed it; install the matching ca.crt, or append the missing \
             intermediate certificates"
                .into()
        }
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            format!("its extended key usage lacks {usage}; reissue it with that usage")
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. } => {
            "its signature algorithm is not supported; sign it with ECDSA P-256 or P-384, \
             Ed25519, or RSA PKCS#1"
                .into()
        }
        other => other.to_string(),
    }
}

fn parse_x509_der<'a>(der: &'a CertificateDer<'_>) -> Option<X509Certificate<'a>> {
    X509Certificate::from_der(der).ok().map(|(_, parsed)| parsed)
}

fn parse_validity(der: &CertificateDer<'_>) -> Option<Validity> {
    let parsed = parse_x509_der(der)?;
    let (start, end) = (parsed.validity().not_before, parsed.validity().not_after);
    Some(Validity { not_before: start.timestamp(), not_after: end.timestamp() })
}

/// Compares names and key identifiers. Signatures are not checked, because the result only selects
/// which dates to report.
fn matches_issuer_name_and_key_id(child: &CertificateDer<'_>, issuer: &CertificateDer<'_>) -> bool {
    let (Some(child), Some(issuer)) = (parse_x509_der(child), parse_x509_der(issuer)) else {
        return false;
    };
    let wanted = child.extensions().iter().find_map(|extension| {
        let ParsedExtension::AuthorityKeyIdentifier(id) = extension.parsed_extension() else {
            return None;
        };
        id.key_identifier.as_ref()
    });
    let offered = issuer.extensions().iter().find_map(|extension| {
        let ParsedExtension::SubjectKeyIdentifier(id) = extension.parsed_extension() else {
            return None;
        };
        Some(id)
    });
    child.issuer().as_raw() == issuer.subject().as_raw()
        && wanted.zip(offered).is_none_or(|(wanted, offered)| wanted == offered)
}

/// Returns the path from `leaf` up to the first trusted CA. A chain may also contain unrelated
/// certificates, such as the previous CA after a rotation, and their dates do not matter.
fn issuer_path_to_trusted_ca<'a>(
    leaf: &'a CertificateDer<'static>,
    chain: &'a [CertificateDer<'static>],
    trusted: &'a [CertificateDer<'static>],
) -> Vec<&'a CertificateDer<'static>> {
    let mut path = Vec::new();
    while path.len() < ISSUERS_MAX {
        let child = path.last().copied().unwrap_or(leaf);
        let find = |candidates: &'a [CertificateDer<'static>]| {
            let matching =
                candidates.iter().filter(|issuer| matches_issuer_name_and_key_id(child, issuer));
            matching.max_by_key(|issuer| parse_validity(issuer).map(|it| it.not_after))
        };
        if let Some(anchor) = find(trusted) {
            path.push(anchor);
            break;
        }
        match find(chain).filter(|issuer| *issuer != child) {
            Some(issuer) => path.push(issuer),
            None => break,
        }
    }
    path
}

fn chain_expiry(leaf: &CertificateDer<'_>, issuers: &[&CertificateDer<'_>]) -> Option<Expiry> {
    let ca =
        issuers.iter().filter_map(|issuer| parse_validity(issuer)).min_by_key(|it| it.not_after);
    Some(Expiry { node: parse_validity(leaf)?, ca })
}

/// Reads the dates of the certificates that a node presents, even if they have expired.
///
/// The node is not authenticated, so use the result only for warnings. Only the handshake is sent.
pub(crate) async fn fetch_certificate_expiry(socket: TcpStream) -> io::Result<Expiry> {
    let connector = Connector::unverified().map_err(io::Error::other)?;
    let chain = connector.connect("localhost", socket).await?.peer_chain();
    let found = chain
        .first()
        .and_then(|leaf| chain_expiry(leaf, &issuer_path_to_trusted_ca(leaf, &chain, &[])));
    found.ok_or_else(|| io::Error::other("the node presented no valid certificate"))
}
