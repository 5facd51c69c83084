//! Recognizes TLS failures among I/O errors, and suggests how to fix them.

use std::io;

use crate::phrases::TLS_FAILURE;

/// Describes a TLS error, or returns `None` for other errors. In TLS 1.3, a node rejects a client
/// certificate after the handshake, so the client sees the error on its first read.
pub(crate) fn describe_tls_error(error: &io::Error) -> Option<String> {
    // rustls uses `InvalidData` for all protocol and certificate errors. Sockets never return
    // `InvalidData`.
    (error.kind() == io::ErrorKind::InvalidData).then(|| {
        format!("{TLS_FAILURE}: {}", describe_cert_rejection(error).unwrap_or(error.to_string()))
    })
}

/// Describes an error on a connection that may be encrypted.
#[cfg(feature = "server")]
pub(crate) fn describe_io_or_tls_error(error: &io::Error, is_encrypted: bool) -> String {
    describe_tls_error(error).filter(|_| is_encrypted).unwrap_or_else(|| error.to_string())
}

#[cfg(feature = "tls")]
fn describe_cert_rejection(error: &io::Error) -> Option<String> {
    use rustls::AlertDescription as Alert;

    let rustls::Error::AlertReceived(alert) = error.get_ref()?.downcast_ref()? else { return None };
    #[expect(clippy::wildcard_enum_match_arm, reason = "other alerts are not about certificates")]
    let why = match alert {
        Alert::CertificateExpired => "it has expired, or one of the clocks is wrong",
        Alert::CertificateRevoked => "it was revoked",
        // A CA with the same name but a different key causes a signature error.
        Alert::UnknownCA | Alert::DecryptError => "it is not signed by a CA that the node trusts",
        Alert::BadCertificate | Alert::CertificateUnknown | Alert::UnsupportedCertificate => {
            "it is not valid for client authentication"
        }
        _ => return None,
    };
    Some(format!(
        "the node rejected the client certificate: {why}. Replace RAFTQ_CERT or client.pem with a \
         new one from raftq cert client"
    ))
}

#[cfg(not(feature = "tls"))]
fn describe_cert_rejection(_error: &io::Error) -> Option<String> {
    None
}
