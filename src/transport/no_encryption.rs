//! Stubs for a build without the `tls` feature. The types have no values, and constructors fail.

use std::io;
use std::net::{self, SocketAddr};
use std::task::{Context, Poll};

use async_std::net::TcpStream;

#[cfg(feature = "server")]
use crate::transport::expiry::Expiry;
use crate::transport::plaintext::{Duplex, OrPlain};
use crate::types::NodeId;

const MISSING: &str = "this raftq was built without the `tls` feature";

#[derive(Debug)]
pub enum Session {}

impl Session {
    pub(in crate::transport) fn verified_names(&self) -> &[String] {
        match *self {}
    }

    pub(in crate::transport) fn set_peeked_byte(&self, _byte: Option<u8>) {
        match *self {}
    }

    pub(in crate::transport) fn poll_read(
        &self,
        _cx: &mut Context<'_>,
        _into: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        match *self {}
    }

    pub(in crate::transport) fn poll_write(
        &self,
        _cx: &mut Context<'_>,
        _bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        match *self {}
    }

    pub(in crate::transport) fn poll_flush(&self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match *self {}
    }

    pub(in crate::transport) fn poll_close(&self, _cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match *self {}
    }
}

#[derive(Clone, Debug)]
pub enum Connector {}

impl Connector {
    pub fn new(_ca: &[u8], _shown: Option<(&[u8], &[u8])>) -> Result<Self, String> {
        Err(MISSING.into())
    }

    pub fn allow_plain(&mut self, _or_plain: OrPlain) {
        match *self {}
    }

    #[must_use]
    pub fn takes_plain(&self, _at: SocketAddr, _error: &io::Error) -> bool {
        match *self {}
    }

    pub fn renew(&self, _with: &Self) {
        match *self {}
    }

    #[expect(clippy::unused_async, reason = "matches the TLS build's signature")]
    pub async fn connect(&self, _host: &str, _socket: TcpStream) -> io::Result<Session> {
        match *self {}
    }

    pub fn blocking(&self, _host: &str, _socket: net::TcpStream) -> io::Result<Box<dyn Duplex>> {
        match *self {}
    }
}

#[derive(Clone, Debug)]
pub enum Acceptor {}

impl Acceptor {
    pub fn new(_ca: &[u8], _certificate: &[u8], _key: &[u8]) -> Result<Self, String> {
        Err(MISSING.into())
    }

    #[expect(clippy::unused_async, reason = "matches the TLS build's signature")]
    pub async fn accept(&self, _socket: TcpStream) -> io::Result<Session> {
        match *self {}
    }
}

pub fn good_until(_pem: &[u8]) -> Result<i64, String> {
    Err(MISSING.into())
}

#[must_use]
pub fn node_in(_name: &str) -> Option<NodeId> {
    None
}

#[must_use]
pub fn client_in(_name: &str) -> Option<&str> {
    None
}

#[must_use]
pub fn node_name(node: NodeId) -> String {
    node.to_string()
}

#[must_use]
pub fn node_of(_pem: &[u8]) -> Option<NodeId> {
    None
}

#[cfg(feature = "server")]
#[derive(Debug)]
pub(crate) enum CaBundle {}

#[cfg(feature = "server")]
impl CaBundle {
    pub(crate) fn new(_pem: &[u8]) -> Result<Self, String> {
        Err(MISSING.into())
    }

    pub(crate) fn verify_node(&self, _pem: &[u8]) -> Result<(), String> {
        match *self {}
    }

    pub(crate) fn verify_peer(&self, _session: &Session) -> Result<(), String> {
        match *self {}
    }

    pub(crate) fn chain_with_issuing_ca(&self, _pem: &[u8]) -> Result<(Vec<u8>, Expiry), String> {
        match *self {}
    }
}

#[cfg(feature = "server")]
pub(crate) async fn fetch_certificate_expiry(_socket: TcpStream) -> io::Result<Expiry> {
    Err(io::Error::other(MISSING))
}

#[cfg(feature = "server")]
pub(crate) fn describe_tls_failure(_error: &io::Error) -> Option<String> {
    None
}
