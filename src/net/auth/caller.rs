//! Identifies the other end of a connection by its certificate, or by asking the kernel.

use std::net::IpAddr;

use crate::net::auth::peer_user;
use crate::transport::local_auth;
use crate::transport::stream::Stream;
use crate::transport::tls::{client_in, node_in};
use crate::types::NodeId;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Caller {
    /// A node, identified by its certificate.
    Node(NodeId),
    /// A person or a program, identified by a client certificate.
    Certified(String),
    /// An unidentified caller that may present a token. Its connection is encrypted or comes from
    /// this host's own network address.
    Encrypted(IpAddr),
    /// A user of this host. The name is `uid N` until it has been looked up.
    User { uid: u32, name: String },
    /// An unidentified caller on loopback.
    Somebody,
    /// An unidentified caller on another host, without TLS.
    Remote(IpAddr),
}

impl Caller {
    /// Identifies the caller. On loopback, the caller is the user who owns the connecting socket.
    #[must_use]
    pub fn of(stream: &Stream) -> Self {
        Self::identify(stream, true)
    }

    /// If `trusts_socket_owner` is false, a caller is identified only by a certificate or by local
    /// authentication.
    pub(super) fn identify(stream: &Stream, trusts_socket_owner: bool) -> Self {
        let proven = stream.proven().unwrap_or_default();
        if let Some(node) = proven.iter().find_map(|name| node_in(name)) {
            return Self::Node(node);
        }
        if let Some(name) = proven.iter().find_map(|name| client_in(name)) {
            return Self::Certified(name.into());
        }
        let socket = stream.socket();
        let (Ok(other), Ok(own)) = (socket.peer_addr(), socket.local_addr()) else {
            return Self::Remote(IpAddr::from([0; 4]));
        };
        let ip = other.ip().to_canonical();
        if !ip.is_loopback() && ip != own.ip().to_canonical() {
            return if stream.plain().is_some() { Self::Remote(ip) } else { Self::Encrypted(ip) };
        }
        // Container port forwarders connect from the node's own address, so the socket's owner is
        // trusted only on loopback.
        let is_loopback = ip.is_loopback() && own.ip().to_canonical().is_loopback();
        let owner =
            || (trusts_socket_owner && is_loopback).then(|| peer_user::socket_uid(other, own));
        let user = owner().flatten().or_else(|| local_auth::proven_uid(other, own));
        match user.filter(|user| !peer_user::is_overflow_uid(*user)) {
            Some(user) => Self::unnamed_user(user),
            None if is_loopback => Self::Somebody,
            None => Self::Encrypted(ip),
        }
    }

    /// Returns the owner of the caller's socket, if the caller connects from loopback or from the
    /// address that it connects to.
    pub(super) fn from_socket_owner(stream: &Stream) -> Option<Self> {
        let (other, own) = (stream.socket().peer_addr().ok()?, stream.socket().local_addr().ok()?);
        let ip = other.ip().to_canonical();
        let is_here = ip.is_loopback() || ip == own.ip().to_canonical();
        is_here
            .then(|| peer_user::socket_uid(other, own).map_or(Self::Somebody, Self::unnamed_user))
    }

    fn unnamed_user(uid: u32) -> Self {
        Self::User { uid, name: format!("uid {uid}") }
    }

    /// Discards the uid of a proxied request, because that uid belongs to the proxy.
    pub(in crate::net) fn without_uid(self) -> Self {
        if let Self::User { .. } = self { Self::Somebody } else { self }
    }

    pub(super) fn name(&self) -> String {
        match self {
            Self::Node(node) => format!("node {node}"),
            Self::Certified(name) | Self::User { name, .. } => name.clone(),
            Self::Somebody => "a local caller".into(),
            Self::Remote(ip) | Self::Encrypted(ip) => ip.to_string(),
        }
    }
}
