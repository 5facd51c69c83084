//! Join tickets. A ticket contains the issuing node's address, the CA to trust, and a single-use
//! secret.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::types::{Millis, NodeId};

pub const BEGINNING: &str = "raftq-join-";

/// An invitation is valid for one hour.
pub const GOOD_MS: u64 = 3_600_000;

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket {
    /// The id of the invited node.
    pub node: u64,
    /// The initial members, in the format of `--peers`.
    pub peers: String,
    /// The address of the inviting node.
    pub at: String,
    /// SHA-256 of the cluster's CA certificate.
    #[serde(with = "serde_bytes")]
    pub authority: Vec<u8>,
    /// Valid for one use.
    #[serde(with = "serde_bytes")]
    pub secret: Vec<u8>,
    /// The address of a node that joins a running cluster. An initial member's address is in
    /// `peers`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub joins_at: Option<String>,
}

impl Ticket {
    /// Encodes the ticket as one word. This cannot fail in practice.
    pub fn to_text(&self) -> Result<String, String> {
        let bytes = rmp_serde::to_vec(self).map_err(|error| error.to_string())?;
        let sum = crc32fast::hash(&bytes).to_be_bytes();
        let whole = [bytes.as_slice(), &sum].concat();
        Ok(format!("{BEGINNING}{}", BASE64_URL_SAFE_NO_PAD.encode(whole)))
    }

    /// Parses a ticket, ignoring whitespace that a terminal has inserted.
    pub fn parse(text: &str) -> Result<Self, String> {
        let word: String = text.chars().filter(|c| !c.is_whitespace()).collect();
        let rest = word
            .strip_prefix(BEGINNING)
            .ok_or("invalid ticket: create one with raftq cluster invite")?;
        let cut = "the ticket is incomplete: copy it again";
        let whole = BASE64_URL_SAFE_NO_PAD.decode(rest).map_err(|_garbled| cut)?;
        let (bytes, sum) = whole.split_last_chunk::<4>().ok_or(cut)?;
        if crc32fast::hash(bytes).to_be_bytes() != *sum {
            return Err(cut.into());
        }
        rmp_serde::from_slice(bytes).map_err(|_other_form| "incompatible ticket version".into())
    }

    #[must_use]
    pub fn own_address(&self) -> Option<&str> {
        let own = format!("{}=", self.node);
        let founder = self.peers.split(',').find_map(|peer| peer.strip_prefix(&own));
        self.joins_at.as_deref().or(founder)
    }
}

/// The inviting node's record of a ticket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    pub node: u64,
    /// The invited node's host.
    pub host: String,
    /// The expiry time.
    pub until_ms: u64,
}

impl Invitation {
    #[must_use]
    pub fn new(node: NodeId, host: &str, now: Millis) -> Self {
        Self { node: node.0, host: host.into(), until_ms: now.0.saturating_add(GOOD_MS) }
    }
}

/// Returns an invitation's file name. The name is a hash, so listing the directory reveals no
/// secret.
#[must_use]
pub fn file_name(secret: &[u8]) -> String {
    format!("{:.32}", hex::encode(Sha256::digest(secret)))
}

/// A request to redeem a ticket.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Asked {
    /// The secret, in hexadecimal digits.
    pub secret: String,
    /// A certificate signing request, in PEM.
    pub request: String,
}

/// The response to `Asked`.
#[derive(Serialize, Deserialize)]
pub struct Given {
    /// The CA certificate, in PEM.
    pub authority: String,
    /// The node's certificate, in PEM.
    pub certificate: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_round_trips_despite_line_wrapping() {
        let ticket = Ticket {
            node: 2,
            peers: "1=10.0.0.1:7101,2=10.0.0.2:7101".into(),
            at: "10.0.0.1:7101".into(),
            authority: vec![7; 32],
            secret: vec![9; 16],
            joins_at: None,
        };
        let text = ticket.to_text().unwrap();
        assert!(!text.contains(char::is_whitespace));
        let (start, end) = text.split_at(40);
        assert!(Ticket::parse(&format!(" {start}\r\n  {end}\n")).unwrap() == ticket);
        assert_eq!(ticket.own_address(), Some("10.0.0.2:7101"));
        for wrong in ["", "ticket", &text[..text.len() - 3], &text.replace('A', "B")] {
            assert!(Ticket::parse(wrong).is_err(), "{wrong:?}");
        }
        assert_eq!(file_name(b"abc"), "ba7816bf8f01cfea414140de5dae2223");
    }
}
