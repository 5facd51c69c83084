//! Creates a cluster's CA, and issues node and client certificates.

use jiff::{Timestamp, ToSpan, Zoned, tz::TimeZone};
use rcgen::{
    BasicConstraints, CertificateParams, CertificateSigningRequestParams, DnType,
    ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, KeyUsagePurpose, PKCS_ECDSA_P256_SHA256,
    date_time_ymd,
};
use sha2::{Digest, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::transport::tls::{client_name, end_of, first_certificate, node_name};
use crate::types::{Millis, NodeId};

/// Lifetime of the CA.
const AUTHORITY_YEARS: i64 = 5;

/// Lifetime of a node or client certificate.
const LEAF_YEARS: i64 = 1;

/// A certificate and its private key, as PEM.
#[derive(Clone, PartialEq, Eq)]
pub struct Pair {
    pub certificate: String,
    pub key: String,
}

/// A CA that can issue certificates.
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    /// The CA's expiry in Unix seconds. No issued certificate outlives the CA.
    until: i64,
}

fn describe_error(error: &rcgen::Error) -> String {
    error.to_string()
}

/// Generates a P-256 key. The default of rcgen is P-384, which doubles the cost of a handshake.
fn new_key() -> Result<KeyPair, String> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(|error| describe_error(&error))
}

/// Returns certificate parameters. Validity starts yesterday, to allow for clock skew. It ends no
/// later than `until` (Unix seconds).
fn base_certificate_params(
    names: Vec<String>,
    common: &str,
    now: Millis,
    years: i64,
    until: i64,
) -> Result<CertificateParams, String> {
    let mut params = CertificateParams::new(names).map_err(|error| describe_error(&error))?;
    params.distinguished_name.push(DnType::CommonName, common);
    let now = i64::try_from(now.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let now = now.ok_or("the clock of this host is wrong")?.to_zoned(TimeZone::UTC);
    let day = |at: Result<Zoned, jiff::Error>| {
        let date = at.map_err(|error| error.to_string())?.date();
        let (month, day) = (date.month().unsigned_abs(), date.day().unsigned_abs());
        Ok::<_, String>(date_time_ymd(date.year().into(), month, day))
    };
    // Strict verifiers require this extension.
    params.use_authority_key_identifier_extension = true;
    params.not_before = day(now.checked_sub(1.day()))?;
    let end = now.checked_add(years.years()).map_err(|error| error.to_string())?;
    let until = Timestamp::from_second(until).map(|until| until.to_zoned(TimeZone::UTC));
    params.not_after = day(Ok(until.map_or(end.clone(), |until| until.min(end))))?;
    if params.not_after.unix_timestamp() <= now.timestamp().as_second() {
        return Err(
            "the CA has expired, or expires today: replace it with raftq cert rotate".into()
        );
    }
    Ok(params)
}

/// Creates a CA.
pub fn new_authority(now: Millis) -> Result<Pair, String> {
    let key = new_key()?;
    // A unique name lets a verifier tell the two CAs of a rotation apart.
    let digest = Sha256::digest(key.public_key_raw());
    let name = format!("raftq cluster CA {:.8}", hex::encode(digest));
    let mut params = base_certificate_params(Vec::new(), &name, now, AUTHORITY_YEARS, i64::MAX)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    let certificate = params.self_signed(&key).map_err(|error| describe_error(&error))?;
    Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
}

fn node_certificate_params(
    id: NodeId,
    host: &str,
    now: Millis,
    until: i64,
) -> Result<CertificateParams, String> {
    let mut names = vec![node_name(id), "localhost".into(), "127.0.0.1".into(), "::1".into()];
    let host = host.trim_start_matches('[').trim_end_matches(']');
    if !names.iter().any(|name| name == host) {
        names.push(host.into());
    }
    let mut params = base_certificate_params(names, &format!("node {id}"), now, LEAF_YEARS, until)?;
    params.extended_key_usages =
        vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
    Ok(params)
}

impl Authority {
    /// Loads an existing CA. If `pair.certificate` is a bundle, its first certificate is the
    /// issuer.
    ///
    /// # Errors
    /// Fails if the certificate or key is malformed, or if the two do not match.
    pub fn new(pair: &Pair) -> Result<Self, String> {
        let key = KeyPair::from_pem(&pair.key)
            .map_err(|error| format!("the CA key is not a supported PKCS#8 key: {error}"))?;
        let first =
            first_certificate(pair.certificate.as_bytes()).ok_or("there is no certificate")?;
        let (_, parsed) = X509Certificate::from_der(&first).map_err(|error| error.to_string())?;
        if *parsed.public_key().subject_public_key.data != *key.public_key_raw() {
            return Err("ca.key does not match the first certificate in ca.crt, so nothing was \
                        signed; copy the matching ca.key here, or replace the CA with raftq cert \
                        rotate"
                .into());
        }
        let issuer = Issuer::from_ca_cert_pem(&pair.certificate, key);
        let until = end_of(&first)?;
        Ok(Self { issuer: issuer.map_err(|error| describe_error(&error))?, until })
    }

    fn issue_certificate(&self, params: &CertificateParams) -> Result<Pair, String> {
        let key = new_key()?;
        let certificate =
            params.signed_by(&key, &self.issuer).map_err(|error| describe_error(&error))?;
        Ok(Pair { certificate: certificate.pem(), key: key.serialize_pem() })
    }

    /// Issues a certificate for the node at `host`.
    pub fn node(&self, id: NodeId, host: &str, now: Millis) -> Result<Pair, String> {
        self.issue_certificate(&node_certificate_params(id, host, now, self.until)?)
    }

    /// Issues a client certificate, which has admin rights.
    pub fn client(&self, name: &str, now: Millis) -> Result<Pair, String> {
        let mut params =
            base_certificate_params(vec![client_name(name)], name, now, LEAF_YEARS, self.until)?;
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue_certificate(&params)
    }

    /// Issues a node certificate for a signing request, so that the private key stays on its host.
    pub fn node_for(
        &self,
        request: &str,
        id: NodeId,
        host: &str,
        now: Millis,
    ) -> Result<String, String> {
        let asked = CertificateSigningRequestParams::from_pem(request)
            .map_err(|error| describe_error(&error))?;
        // Only the request's public key is used.
        let certificate = node_certificate_params(id, host, now, self.until)?
            .signed_by(&asked.public_key, &self.issuer);
        Ok(certificate.map_err(|error| describe_error(&error))?.pem())
    }
}

/// Returns a signing request and its new private key.
pub fn request() -> Result<(String, String), String> {
    let key = new_key()?;
    let params =
        CertificateParams::new(Vec::<String>::new()).map_err(|error| describe_error(&error))?;
    let request = params.serialize_request(&key).and_then(|request| request.pem());
    Ok((request.map_err(|error| describe_error(&error))?, key.serialize_pem()))
}
