//! Authentication: decides from a caller's identity and token what the caller may do.
//!
//! The rules, in order:
//!
//! 1. A revoked certificate, or a plaintext connection from another host, is rejected.
//!    `--insecure` allows the plaintext connection.
//! 2. A malformed token is rejected. If the caller's token could be from this cluster, the token is
//!    used and the uid is ignored.
//! 3. Certificate holders, the node's own user, root and callers trusted by a flag are admins.
//! 4. Other local users are admins only if the cluster requires no tokens.
//!
//! A decision that depends on replicated state fails with `UNAVAILABLE` while the node is behind.

mod caller;
pub(crate) mod job_token;
pub(crate) mod login;
pub mod peer_user;
mod untrusted_peers;

use std::io;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use async_lock::Semaphore;
use async_std::channel;
use async_std::future::timeout;
use futures::FutureExt;
use futures::future::BoxFuture;

pub use caller::Caller;
pub(in crate::net) use untrusted_peers::Direction;

use crate::jobs::access::{Pass, Role, Secret, TokenId};
use crate::jobs::token_format;
use crate::net::auth::job_token::JobTokens;
use crate::net::auth::untrusted_peers::UntrustedPeers;
use crate::net::permits::Places;
use crate::queue::tokens::Keys;
use crate::raft::message::Configuration;
use crate::replica::access::authentication::Freshness;
use crate::tasks;
use crate::transport::stream::Stream;
use crate::types::{Millis, NodeId};
use crate::wire::message::{Code, Refusal};

const ROOT: u32 = 0;

/// Limits the threads that a hung directory service can hold.
static USER_LOOKUPS: Semaphore = Semaphore::new(16);

const USER_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

/// Maximum interval between checks of a token's expiry.
const RECHECK_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// How long a caller should wait before retrying a node that is behind, in milliseconds.
const RETRY_MS: u64 = 150;

/// Maximum number of callers that can wait for the Raft thread during authentication.
const PENDING_MAX: usize = 64;

/// The node's flags that let certain callers connect without a token.
#[derive(Clone, Copy, Debug, Default)]
pub struct Trust {
    /// Every user of this host.
    pub local: bool,
    /// Every caller on another host.
    pub remote: bool,
    /// Every caller that requests the metrics.
    pub metrics: bool,
    /// The owner of a loopback socket counts as its caller, although it may be a forwarder.
    pub socket_owner: bool,
}

/// The replicated state that authentication depends on.
#[derive(Clone, Debug)]
struct State {
    keys: Arc<Keys>,
    freshness: Freshness,
    /// True once the node has caught up or become isolated after startup.
    has_replayed: bool,
    /// True once the node has caught up after startup.
    was_current: bool,
    members: Arc<Configuration>,
    /// A channel that is closed when this state is replaced.
    changed: (channel::Sender<()>, channel::Receiver<()>),
}

/// Authenticates the callers of one node.
#[derive(Debug)]
pub struct Auth {
    /// The uid of this process.
    owner: u32,
    owner_name: String,
    root_name: String,
    trust: Trust,
    /// Every caller is an admin.
    is_open: bool,
    /// No TCP caller is trusted because of its address or the owner of its socket.
    requires_token: bool,
    /// A Raft thread keeps the state up to date.
    follows_replica: bool,
    job_tokens: Option<JobTokens>,
    pending: Places,
    untrusted_peers: UntrustedPeers,
    state: RwLock<State>,
    /// How far this node's clock is ahead of a majority of the clocks.
    clock_error_ms: AtomicI64,
}

fn unauthenticated_error(text: impl Into<String>) -> Refusal {
    Refusal::new(Code::Unauthenticated, text.into())
}

pub(super) fn not_ready_error(text: &str) -> Refusal {
    Refusal { retry_after_ms: Some(RETRY_MS), ..Refusal::unavailable(text) }
}

fn lagging_error(state: &State) -> Refusal {
    if state.members.cluster.is_unknown() {
        return not_ready_error(
            "this node is not part of a cluster yet, so it cannot check credentials: start \
             the other nodes, or use another node",
        );
    }
    not_ready_error(
        "this node cannot check credentials until it has caught up with its cluster: retry, or \
         use another node",
    )
}

impl Auth {
    /// Creates an authenticator that uses `keys` until a new set is published.
    #[must_use]
    pub fn new(trust: Trust, keys: Arc<Keys>) -> Self {
        let state = State {
            keys,
            freshness: Freshness::Current,
            has_replayed: true,
            was_current: false,
            members: Arc::default(),
            changed: channel::bounded(1),
        };
        let owner = rustix::process::geteuid().as_raw();
        Self {
            owner,
            owner_name: peer_user::name_of(owner),
            root_name: peer_user::name_of(ROOT),
            trust,
            is_open: false,
            requires_token: false,
            follows_replica: false,
            job_tokens: None,
            pending: Places::new(PENDING_MAX),
            untrusted_peers: UntrustedPeers::default(),
            state: RwLock::new(state),
            clock_error_ms: AtomicI64::new(0),
        }
    }

    /// Creates the authenticator of a starting node. The node is treated as behind until its Raft
    /// thread publishes a newer state.
    pub(crate) fn for_startup(
        trust: Trust,
        requires_token: bool,
        job_tokens: Option<JobTokens>,
    ) -> Self {
        let new = Self::new(trust, Arc::default());
        new.update_and_notify(|state| {
            (state.freshness, state.has_replayed) = (Freshness::Behind, false)
        });
        Self { requires_token, job_tokens, follows_replica: true, ..new }
    }

    /// Admits every caller as an admin. Use this for a server that has no cluster.
    #[must_use]
    pub fn open() -> Self {
        let trust = Trust { local: true, remote: true, metrics: true, socket_owner: true };
        Self { is_open: true, ..Self::new(trust, Arc::default()) }
    }

    /// Replaces the token set and re-authenticates open connections.
    pub fn publish(&self, keys: &Arc<Keys>) {
        self.publish_token_set(Arc::clone(keys), Freshness::Current);
    }

    /// Like `publish`, but also records how up to date the token set is.
    pub(crate) fn publish_token_set(&self, keys: Arc<Keys>, freshness: Freshness) {
        self.update_and_notify(|state| {
            state.has_replayed |= freshness != Freshness::Behind;
            state.was_current |= freshness == Freshness::Current;
            (state.keys, state.freshness) = (keys, freshness);
        });
    }

    /// Updates the membership, which is used to reject the certificates of removed nodes.
    pub(crate) fn publish_members(&self, members: &Configuration) {
        if *self.state().members != *members {
            self.update_and_notify(|state| state.members = Arc::new(members.clone()));
        }
    }

    fn update_and_notify(&self, change: impl FnOnce(&mut State)) {
        let mut state = self.state.write().unwrap_or_else(PoisonError::into_inner);
        change(&mut state);
        std::mem::replace(&mut state.changed, channel::bounded(1)).0.close();
    }

    fn state(&self) -> State {
        self.state.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Returns whether this node accepts plain text from other hosts.
    #[must_use]
    pub fn trusts_others(&self) -> bool {
        self.trust.remote
    }

    /// Returns whether the metrics need no token.
    #[must_use]
    pub fn shows_metrics(&self) -> bool {
        self.trust.metrics
    }

    pub(crate) fn job_tokens(&self) -> Option<&JobTokens> {
        self.job_tokens.as_ref()
    }

    /// Returns the permits that limit how many callers can wait for the Raft thread.
    pub(super) fn pending_auth_permits(&self) -> &Places {
        &self.pending
    }

    /// Returns the user that runs this node.
    pub(super) fn own_user(&self) -> Caller {
        Caller::User { uid: self.owner, name: self.owner_name.clone() }
    }

    /// Identifies the caller of an accepted connection, after its first byte has arrived.
    pub(super) fn identify_stream_caller(&self, stream: &Stream) -> Caller {
        let caller = Caller::identify(stream, self.trust.socket_owner && !self.requires_token);
        if !self.trust.remote || !matches!(caller, Caller::Encrypted(_)) {
            return caller;
        }
        // `--insecure` trusts other hosts, not other users who connect to this host's own address.
        Caller::from_socket_owner(stream)
            .filter(|user| !self.is_trusted_without_token(user))
            .unwrap_or(caller)
    }

    /// Looks up a local caller's name, off the network threads. A directory service that hangs
    /// fails the connection, because the name decides who owns a job.
    pub(super) async fn with_user_name(&self, caller: Caller) -> io::Result<Caller> {
        let Caller::User { uid, .. } = caller else { return Ok(caller) };
        let lookup = async {
            let permit = USER_LOOKUPS.acquire().await;
            tasks::spawn_blocking(move || (peer_user::name_of(uid), permit)).await.0
        };
        let name = match uid {
            _ if uid == self.owner => self.owner_name.clone(),
            ROOT => self.root_name.clone(),
            _ => timeout(USER_LOOKUP_TIMEOUT, lookup).await.map_err(|_late| {
                io::Error::new(io::ErrorKind::TimedOut, format!("cannot look up uid {uid} in time"))
            })?,
        };
        Ok(Caller::User { uid, name })
    }

    /// Returns whether a caller needs no token, even if the cluster requires tokens.
    fn is_trusted_without_token(&self, caller: &Caller) -> bool {
        match caller {
            Caller::Node(_) | Caller::Certified(_) => true,
            Caller::User { uid, .. } => self.trust.local || *uid == self.owner || *uid == ROOT,
            Caller::Somebody => self.trust.local && !self.requires_token,
            Caller::Remote(_) | Caller::Encrypted(_) => self.trust.remote && !self.requires_token,
        }
    }

    /// Returns whether a caller counts as local. Local callers are admitted while the cluster
    /// requires no tokens.
    fn is_local_and_token_optional(&self, caller: &Caller) -> bool {
        matches!(caller, Caller::User { .. } | Caller::Somebody) && !self.requires_token
    }

    /// Checks whether the caller may act as `node`. A token or another node's certificate is never
    /// sufficient.
    pub fn admit_node(&self, caller: &Caller, node: NodeId) -> Result<(), Refusal> {
        let state = self.state();
        // Freshness is ignored: a node needs its peers in order to catch up.
        let is_open_cluster = state.has_replayed && !state.keys.are_required();
        let name = caller.name();
        Err(unauthenticated_error(match caller {
            Caller::Node(proven) if *proven == node => return Ok(()),
            Caller::Node(_) | Caller::Certified(_) => {
                format!("the caller claims to be node {node}, but has the certificate of {name}")
            }
            _ if self.is_trusted_without_token(caller)
                || is_open_cluster && self.is_local_and_token_optional(caller) =>
            {
                return Ok(());
            }
            Caller::Remote(_) if !self.trust.remote => return Err(tls_required_error()),
            Caller::Remote(_) | Caller::User { .. } | Caller::Somebody | Caller::Encrypted(_) => {
                format!(
                    "{name} cannot act as node {node}: run all nodes of one host as the same user, or \
                 give them certificates with --tls"
                )
            }
        }))
    }

    /// Records how a node was admitted. `caller` is `None` if its identity was not needed.
    pub(in crate::net) fn record_admitted_node(
        &self,
        node: NodeId,
        direction: Direction,
        caller: Option<&Caller>,
    ) {
        let is_trusted = caller.is_none_or(|caller| self.is_trusted_without_token(caller));
        self.untrusted_peers.record(node, direction, is_trusted);
    }

    /// Returns the members that are admitted only because the cluster requires no tokens.
    pub(crate) fn untrusted_members(&self, known: &Configuration) -> Vec<NodeId> {
        self.untrusted_peers.retain_members(known)
    }

    /// Returns a future that completes when the cluster starts to require tokens. Returns `None`
    /// for a trusted peer, which stays admitted.
    pub(super) fn revocation_future_if_untrusted(
        self: &Arc<Self>,
        caller: &Caller,
    ) -> Option<BoxFuture<'static, ()>> {
        let auth = Arc::clone(self);
        let closed = async move {
            loop {
                let State { keys, changed, .. } = auth.state();
                if keys.are_required() {
                    return;
                }
                let _closed = changed.1.recv().await;
            }
        };
        (!self.is_trusted_without_token(caller)).then(|| closed.boxed())
    }

    /// Returns the pass of a node's built-in worker, if `caller` is a node. The pass grants only
    /// worker rights. It can therefore outlive the node's membership, so that running commands can
    /// finish.
    pub(super) fn built_in_worker_pass(caller: &Caller) -> Option<Arc<Pass>> {
        let Caller::Node(node) = caller else { return None };
        let token = Some(TokenId::for_node(*node)?);
        Some(Arc::new(Pass { token, role: Role::Worker, ..Pass::full(caller.name()) }))
    }

    /// Authenticates a client. While `is_founded` is false, the node does not know its cluster. It
    /// then admits a caller only if the decision needs no replicated state.
    ///
    /// # Errors
    /// Returns `UNAUTHENTICATED` if the caller is rejected, and `UNAVAILABLE` if this node cannot
    /// decide yet.
    pub fn admit(
        &self,
        caller: &Caller,
        token: Option<&Secret>,
        is_founded: bool,
        now: Millis,
    ) -> Result<Arc<Pass>, Refusal> {
        let mut state = self.state();
        if !is_founded && !state.keys.are_required() {
            state.freshness = Freshness::Behind;
        }
        self.authenticate_with_state(&state, caller, token, now).map(Arc::new)
    }

    /// Authenticates a metrics request against the last known token set. An operator can therefore
    /// read the metrics even when the node is behind.
    pub(super) fn authenticate_for_metrics(
        &self,
        caller: &Caller,
        token: Option<&Secret>,
        now: Millis,
    ) -> Option<Arc<Pass>> {
        let state = State { freshness: Freshness::Isolated, ..self.state() };
        state
            .was_current
            .then(|| self.authenticate_with_state(&state, caller, token, now).ok().map(Arc::new))?
    }

    fn authenticate_with_state(
        &self,
        state: &State,
        caller: &Caller,
        token: Option<&Secret>,
        now: Millis,
    ) -> Result<Pass, Refusal> {
        if self.is_open {
            return Ok(Pass::full(""));
        }
        let credential = check_tls_and_get_cert_id(state, caller, self.trust.remote)?;
        let is_behind = state.freshness == Freshness::Behind;
        let without_token = if self.is_trusted_without_token(caller) {
            Some(credential)
        } else {
            let is_free = self.is_local_and_token_optional(caller)
                && !state.keys.are_required()
                && !is_behind;
            is_free.then_some(Some(TokenId::ANONYMOUS))
        };
        let without_token = without_token.map(|token| Pass { token, ..Pass::full(caller.name()) });
        if token.is_some_and(JobTokens::is_job_token) {
            return Err(unknown_token_error());
        }
        let Some(token) = token else {
            return without_token.ok_or_else(|| match is_behind {
                true => lagging_error(state),
                false => self.token_required_error(caller),
            });
        };
        // Ignoring it would give a trusted caller more rights than it has asked for.
        if let Some(fault) = token_format::fault(token) {
            return Err(malformed_token_error(fault));
        }
        let id = token_format::id(token).ok_or_else(unknown_token_error)?;
        if is_behind {
            return Err(lagging_error(state));
        }
        let is_isolated = state.freshness == Freshness::Isolated;
        let is_unknown = state.keys.get(&id).is_none() && !state.keys.is_revoked(id);
        match (
            authenticate_token(&state.keys, token, id, self.skew_corrected_time(now)),
            without_token,
        ) {
            (Ok(pass), _) => Ok(pass),
            // A token from another cluster is ignored if the caller does not need a token here.
            (Err(_), Some(pass)) if state.keys.was_never_issued(id) => Ok(pass),
            (Err(_), _) if is_unknown && is_isolated => Err(not_ready_error(
                "this node does not know the token, and cannot check it without a leader: retry, \
                 or use another node",
            )),
            (Err(refusal), _) => Err(refusal),
        }
    }

    pub(crate) fn set_clock_skew(&self, error_ms: i64) {
        self.clock_error_ms.store(error_ms, Ordering::Relaxed);
    }

    pub(in crate::net) fn clock_skew_ms(&self) -> i64 {
        self.clock_error_ms.load(Ordering::Relaxed)
    }

    /// Corrects a reading of this node's clock, so that one wrong clock expires no token.
    fn skew_corrected_time(&self, now: Millis) -> Millis {
        Millis(now.0.saturating_add_signed(self.clock_skew_ms().saturating_neg()))
    }

    /// Returns whether an unknown token might be in a log entry that is not applied yet.
    pub(super) fn token_may_be_in_unapplied_log(&self, token: &Secret) -> bool {
        let State { keys, freshness, .. } = self.state();
        let is_unknown = |id| keys.get(&id).is_none() && !keys.is_revoked(id);
        self.follows_replica
            && freshness == Freshness::Current
            && token_format::fault(token).is_none()
            && token_format::id(token).is_some_and(is_unknown)
    }

    fn token_required_error(&self, caller: &Caller) -> Refusal {
        let (owner, name) = (&self.owner_name, caller.name());
        if *caller == Caller::Somebody {
            return unauthenticated_error(format!(
                "a token is required for {name}: as {owner} on the node's host, run `raftq token \
                 add local --role admin`. Put the token into RAFTQ_TOKEN, an `Authorization: \
                 Bearer` header or the browser's password prompt, or send `auth TOKEN` in text mode"
            ));
        }
        let is_user = matches!(caller, Caller::User { .. }) && !name.contains(' ');
        let for_whom = if is_user { &name } else { "NAME" };
        let who = if is_user { format!("user `{name}`") } else { name.clone() };
        let mut text = format!(
            "a token is required for {who}: ask {owner} for one (raftq token add {for_whom}), and \
             put it into ~/.config/raftq/token, RAFTQ_TOKEN or an `Authorization: Bearer` header"
        );
        if matches!(caller, Caller::Remote(_)) {
            text += ". raftq's own clients send a token to another host only over TLS";
        }
        unauthenticated_error(text)
    }

    /// Waits until this node is no longer behind.
    pub(super) async fn wait_until_caught_up(&self) {
        loop {
            let State { freshness, changed, .. } = self.state();
            if freshness != Freshness::Behind {
                return;
            }
            let _closed = changed.1.recv().await;
        }
    }

    /// Explains why a connection is being closed. Call this after [`Self::ended`] completes.
    pub(super) fn disconnect_reason(&self) -> Refusal {
        let state = self.state();
        if state.freshness == Freshness::Behind {
            return lagging_error(&state);
        }
        unauthenticated_error("the credential of this connection has expired or was revoked")
    }

    /// Returns a future that completes when an admitted caller loses the rights of `pass`. Returns
    /// `None` if the caller cannot lose those rights.
    #[must_use]
    pub fn ended(
        self: &Arc<Self>,
        caller: &Caller,
        token: Option<Secret>,
        pass: &Arc<Pass>,
        wall: fn() -> Millis,
    ) -> Option<BoxFuture<'static, ()>> {
        if pass.token.is_none() && (self.is_open || self.is_trusted_without_token(caller)) {
            return None;
        }
        let token = token.filter(|_| pass.token.is_some_and(TokenId::is_token));
        let (auth, pass, caller) = (Arc::clone(self), Arc::clone(pass), caller.clone());
        let ended = async move {
            loop {
                // Connections stay open when the node falls behind. They are still closed if the
                // node applies a revocation while catching up.
                let (state, now) =
                    (State { freshness: Freshness::Current, ..auth.state() }, wall());
                if !auth
                    .authenticate_with_state(&state, &caller, token.as_ref(), now)
                    .is_ok_and(|it| it == *pass)
                {
                    return;
                }
                let left =
                    pass.expires_ms.map_or(u64::MAX, |at| at.since(auth.skew_corrected_time(now)));
                let expiry = tasks::sleep(Duration::from_millis(left).min(RECHECK_INTERVAL));
                futures::select_biased! {
                    _closed = state.changed.1.recv().fuse() => {}
                    () = expiry.fuse() => {}
                }
            }
        };
        Some(ended.boxed())
    }
}

/// Checks the connection's encryption and certificate, and returns the certificate's id.
fn check_tls_and_get_cert_id(
    state: &State,
    caller: &Caller,
    takes_plain: bool,
) -> Result<Option<TokenId>, Refusal> {
    let is_behind = state.freshness == Freshness::Behind;
    match caller {
        Caller::Remote(_) if !takes_plain => Err(tls_required_error()),
        Caller::Node(node) if state.members.was_removed(*node) => {
            Err(unauthenticated_error(format!(
                "node {node} was removed from the cluster, and its certificate is no longer \
             accepted: remove the certificate (RAFTQ_CERT or ~/.config/raftq/client.pem), and use \
             a token or a client certificate"
            )))
        }
        Caller::Certified(name) if state.keys.is_revoked(TokenId::for_certificate(name)) => {
            Err(unauthenticated_error(format!(
                "the client certificates of {name} were revoked: remove your certificate \
                 (RAFTQ_CERT or ~/.config/raftq/client.pem), and use a token or a certificate \
                 with another name"
            )))
        }
        // An unapplied log entry may revoke this certificate.
        Caller::Certified(_) | Caller::Node(_) if is_behind => Err(lagging_error(state)),
        Caller::Node(node) => Ok(TokenId::for_node(*node)),
        Caller::Certified(name) => Ok(Some(TokenId::for_certificate(name))),
        Caller::Remote(_) | Caller::Encrypted(_) | Caller::User { .. } | Caller::Somebody => {
            Ok(None)
        }
    }
}

fn tls_required_error() -> Refusal {
    unauthenticated_error(
        "this node accepts only TLS from other hosts: specify the cluster's CA certificate \
         (RAFTQ_CA=ca.crt, or https:// with curl --cacert)",
    )
}

fn malformed_token_error(fault: &str) -> Refusal {
    unauthenticated_error(format!(
        "the token is malformed ({fault}): send it without quotes, over HTTP as `Authorization: \
         Bearer TOKEN`, or omit it"
    ))
}

fn unknown_token_error() -> Refusal {
    unauthenticated_error(
        "this token was revoked, or belongs to another cluster: replace or remove it (RAFTQ_TOKEN, \
         RAFTQ_TOKEN_FILE or ~/.config/raftq/token)",
    )
}

/// Finds a token by its id and compares the digest. The check takes the same time for known and
/// unknown tokens.
fn authenticate_token(
    keys: &Keys,
    token: &Secret,
    id: TokenId,
    now: Millis,
) -> Result<Pass, Refusal> {
    let known = keys.get(&id);
    let digest = known.map_or(&[0; 32], |known| &*known.new.digest);
    let is_same = token_format::is_same(&token_format::digest(token), digest);
    let known = known.filter(|_| is_same).ok_or_else(unknown_token_error)?;
    if known.new.expires_ms.is_some_and(|at| at <= now) {
        let text = format!("the token {id} has expired: ask for a new one (raftq token add)");
        return Err(unauthenticated_error(text));
    }
    Ok(known.granted_permissions())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::jobs::access::{KeyChange, NewToken};
    use crate::types::Level;

    #[test]
    fn lagging_node_still_serves_metrics_to_a_known_token() {
        let token = token_format::make(|| 7);
        let add = KeyChange::Add(Box::new(NewToken {
            id: token_format::id(&token).unwrap(),
            digest: token_format::digest(&token).into(),
            name: "prometheus".into(),
            role: Role::Reader,
            queues: Vec::new(),
            commands: false,
            expires_ms: None,
        }));
        let keys = Keys::default().after_level_change(Level::FIRST, Level::NEWEST, false);
        let keys = Arc::new(keys.with_change(&add, Level::NEWEST, Millis(0)).unwrap());
        let auth = Auth::for_startup(Trust::default(), false, None);
        let monitors =
            |token| auth.authenticate_for_metrics(&Caller::Somebody, token, Millis(0)).is_some();
        auth.publish_token_set(Arc::clone(&keys), Freshness::Behind);
        assert!(!monitors(Some(&token)), "it is still replaying");
        auth.publish(&keys);
        auth.publish_token_set(keys, Freshness::Behind);
        assert!(monitors(Some(&token)) && !monitors(None));
        let admitted = auth.admit(&Caller::Somebody, Some(&token), true, Millis(0));
        assert_eq!(admitted.unwrap_err().code, Code::Unavailable);
    }
}
