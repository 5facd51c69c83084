//! Reads PEM files strictly. rustls skips blocks that it does not need, so an appended revocation
//! list would appear to be in force.

use std::borrow::Cow;

use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// The endings of labels that tools store with certificates, and that cannot restrict trust.
const HARMLESS: [&str; 4] = ["PRIVATE KEY", "PUBLIC KEY", " PARAMETERS", "CERTIFICATE REQUEST"];

/// The tag of an object identifier. Every certificate and CRL in DER has this byte; text does not.
const DER_OID_TAG: u8 = 6;

/// Maximum length of a label quoted in an error.
const LABEL_CHARS_MAX: usize = 40;

/// Returns the certificates in a file.
pub(super) fn parse_certificates(pem: &[u8]) -> Result<Vec<CertificateDer<'static>>, String> {
    let pem = decode_and_validate(pem)?;
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    all.map_err(|error| format!("it is not a PEM certificate: {error}"))
}

/// Returns the first private key in a file.
pub(super) fn parse_private_key(pem: &[u8]) -> Result<PrivateKeyDer<'static>, String> {
    let pem = decode_and_validate(pem)?;
    PrivateKeyDer::from_pem_slice(pem.as_bytes()).map_err(|error| error.to_string())
}

/// The blocks are ASCII, so invalid text can only be in a comment, or fail a block's base64.
pub(super) fn decode(pem: &[u8]) -> Cow<'_, str> {
    encoding_rs::UTF_8.decode(pem).0
}

fn decode_and_validate(pem: &[u8]) -> Result<Cow<'_, str>, String> {
    if pem.contains(&DER_OID_TAG) {
        return Err("it contains binary data: use only certificates and keys in PEM format".into());
    }
    let text = decode(pem);
    // A block starts in mid-line if it was appended to a file without a final newline.
    for block in text.split("-----BEGIN ").skip(1) {
        let label = block.split(['-', '\r', '\n']).next().unwrap_or_default();
        if label.ends_with("CRL") {
            return Err("it contains a certificate revocation list (CRL), which raftq does not \
                        enforce. Remove the list, and use: raftq cert revoke NAME"
                .into());
        }
        if label != "CERTIFICATE" && !HARMLESS.iter().any(|ending| label.ends_with(ending)) {
            return Err(format!(
                "it contains an unsupported PEM block ({label:.LABEL_CHARS_MAX$}). Remove the \
                 block, or convert it to a plain CERTIFICATE"
            ));
        }
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_order_mark_hides_no_certificate() {
        let pem = "\u{feff}-----BEGIN CERTIFICATE-----\r\nAQID\r\n-----END CERTIFICATE-----\r\n";
        let utf16: Vec<u8> = pem.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let commented = [pem.as_bytes(), b"# caf\xe9\n"].concat();
        for bytes in [pem.as_bytes(), &utf16, &commented] {
            assert_eq!(parse_certificates(bytes).unwrap(), [CertificateDer::from(vec![1, 2, 3])]);
        }
    }
}
