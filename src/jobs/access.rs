//! Roles, permissions and token records. The cluster never stores a token's secret.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer};
use serde_bytes::ByteArray;

use crate::types::{Level, Millis, NodeId, QueueName};

pub const TOKENS_MAX: usize = 1000;

/// Maximum number of queue patterns per token.
pub const TOKEN_QUEUES_MAX: usize = 32;

pub const TOKEN_NAME_BYTES_MAX: usize = 64;

pub const TOKEN_ID_CHARS: usize = 8;

/// The permission that a request requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Right {
    /// Any admitted caller.
    Any,
    /// View jobs and their results.
    Read,
    /// Submit and manage jobs.
    Submit,
    /// Receive jobs and report their results.
    Work,
    /// Manage all queues, workers, crons and tokens, and the cluster.
    Admin,
}

impl Right {
    /// All rights, weakest first.
    pub const ALL: [Self; 5] = [Self::Any, Self::Read, Self::Submit, Self::Work, Self::Admin];

    /// Returns a description of the permission, for users.
    #[must_use]
    pub fn in_words(self) -> &'static str {
        match self {
            Self::Any => "check cluster health",
            Self::Read => "view jobs, queues and changes",
            Self::Submit => "submit, cancel and retry jobs",
            Self::Work => "receive jobs and report results",
            Self::Admin => "manage queues, workers, crons, tokens and the leader",
        }
    }

    /// Returns the weakest role that has this right.
    #[must_use]
    pub fn role(self) -> Option<Role> {
        match self {
            Self::Any => None,
            Self::Read => Some(Role::Reader),
            Self::Submit => Some(Role::Submitter),
            Self::Work => Some(Role::Worker),
            Self::Admin => Some(Role::Admin),
        }
    }
}

/// The role that a token grants.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Can view jobs.
    Reader,
    /// Can submit, view and manage jobs.
    Submitter,
    /// Can receive jobs and report their results.
    Worker,
    /// Can do everything.
    Admin,
}

impl Role {
    /// Every role.
    pub const ALL: [Self; 4] = [Self::Reader, Self::Submitter, Self::Worker, Self::Admin];

    /// Returns the name that users write.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reader => "reader",
            Self::Submitter => "submitter",
            Self::Worker => "worker",
            Self::Admin => "admin",
        }
    }

    /// Returns whether the role has a right.
    #[must_use]
    pub fn has(self, right: Right) -> bool {
        match right {
            Right::Any => true,
            Right::Read => self != Self::Worker,
            Right::Submit => matches!(self, Self::Submitter | Self::Admin),
            Right::Work => matches!(self, Self::Worker | Self::Admin),
            Right::Admin => self == Self::Admin,
        }
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|role| role.as_str().eq_ignore_ascii_case(text));
        found.ok_or_else(|| {
            format!("invalid role {text:?}: expected reader, submitter, worker or admin")
        })
    }
}

/// Identifies a credential. The id of a token is its public part: 8 lower-case letters and digits.
///
/// Other credentials get a derived id, so that the leader can check every caller in the same way. A
/// derived id starts with a capital letter:
///
/// - `C` for a client certificate.
/// - `N` for a node certificate.
/// - `A` for a local user without a token, if the cluster does not require tokens.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId([u8; TOKEN_ID_CHARS]);

impl TokenId {
    /// Returns the id as text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        std::str::from_utf8(&self.0).unwrap_or_default()
    }

    /// Returns the id of all client certificates with this name, ignoring case. Revoking the id
    /// revokes those certificates.
    #[must_use]
    pub fn for_certificate(name: &str) -> Self {
        // FNV-1a. The id is stored in the log, so this function must never change.
        let step = |hash: u64, byte: u8| {
            (hash ^ u64::from(byte.to_ascii_lowercase())).wrapping_mul(0x0000_0100_0000_01b3)
        };
        Self::from_kind_and_number(b'C', name.bytes().fold(0xcbf2_9ce4_8422_2325, step))
    }

    /// Returns whether this id belongs to a token, as opposed to another kind of credential.
    #[must_use]
    pub fn is_token(self) -> bool {
        !self.0[0].is_ascii_uppercase()
    }

    /// Returns whether this id was derived from a client certificate's name.
    #[must_use]
    pub fn is_certificate(self) -> bool {
        self.0[0] == b'C'
    }

    /// Builds an id from its kind and the last seven base-36 digits of `number`.
    fn from_kind_and_number(kind: u8, mut number: u64) -> Self {
        let mut id = [kind; TOKEN_ID_CHARS];
        for byte in id.iter_mut().skip(1).rev() {
            let digit = char::from_digit((number % 36) as u32, 36).unwrap_or('0');
            (*byte, number) = (digit as u8, number / 36);
        }
        Self(id)
    }
}

#[cfg_attr(not(feature = "server"), expect(dead_code, reason = "only nodes use these ids"))]
impl TokenId {
    /// The id of local users who connect without a token while tokens are optional.
    pub(crate) const ANONYMOUS: Self = Self(*b"A0000000");

    /// Returns the id of a node's certificate, or `None` if the node's number is too large.
    pub(crate) fn for_node(node: NodeId) -> Option<Self> {
        Some(Self::from_kind_and_number(b'N', node.0)).filter(|id| id.node() == Some(node))
    }

    /// Returns the node whose certificate has this id.
    pub(crate) fn node(self) -> Option<NodeId> {
        u64::from_str_radix(self.as_str().strip_prefix('N')?, 36).ok().map(NodeId)
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl FromStr for TokenId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let is_plain = |byte: &u8| byte.is_ascii_lowercase() || byte.is_ascii_digit();
        let bytes = <[u8; TOKEN_ID_CHARS]>::try_from(text.as_bytes()).ok();
        bytes.filter(|bytes| bytes.iter().all(is_plain)).map(Self).ok_or_else(|| {
            "a token id consists of 8 letters and digits; see `raftq token list`".into()
        })
    }
}

impl Serialize for TokenId {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for TokenId {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let id = match (text.as_bytes().first(), text.get(1..)) {
            (Some(kind @ (b'A' | b'C' | b'N')), Some(digits)) => {
                format!("0{digits}").parse().map(|Self(mut id)| {
                    id[0] = *kind;
                    Self(id)
                })
            }
            _ => text.parse(),
        };
        id.map_err(serde::de::Error::custom)
    }
}

/// A complete token. Its debug output is redacted.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Secret(Arc<str>);

impl Secret {
    /// Wraps a string without validating it.
    #[must_use]
    pub fn new(text: &str) -> Self {
        Self(text.into())
    }

    /// Returns the token's text, to verify or send it.
    #[must_use]
    pub fn expose(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a token")
    }
}

/// A queue name, or a prefix followed by `*`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(transparent)]
pub struct QueuePattern(Arc<str>);

impl QueuePattern {
    /// Returns a pattern that matches only this queue.
    #[cfg(feature = "server")]
    pub(crate) fn matching_only(queue: &QueueName) -> Self {
        Self(queue.as_str().into())
    }

    /// Returns a pattern that matches no queue.
    #[cfg(feature = "server")]
    pub(crate) fn matching_nothing() -> Self {
        Self("(none)".into())
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Returns whether the pattern matches a queue.
    #[must_use]
    pub fn means(&self, queue: &QueueName) -> bool {
        match self.0.strip_suffix('*') {
            Some(beginning) => queue.as_str().starts_with(beginning),
            None => queue.as_str() == &*self.0,
        }
    }
}

impl FromStr for QueuePattern {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let name = text.strip_suffix('*').unwrap_or(text);
        if name.is_empty() && !text.is_empty() || QueueName::new(name).is_ok() {
            return Ok(Self(text.into()));
        }
        Err(format!("invalid queue pattern {text:?}: expected a name, or a prefix such as mail.*"))
    }
}

impl<'de> Deserialize<'de> for QueuePattern {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?.parse().map_err(serde::de::Error::custom)
    }
}

/// A token to add. Only the token's creator has the secret.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewToken {
    /// The token's public part.
    pub id: TokenId,
    /// SHA-256 of the whole token.
    pub digest: ByteArray<32>,
    /// The holder's name, as recorded in the log.
    pub name: String,
    /// The holder's role.
    pub role: Role,
    /// The queues that the token is limited to. Empty means all.
    #[serde(default)]
    pub queues: Vec<QueuePattern>,
    /// Whether the holder may submit command jobs, or receive them as a worker.
    #[serde(default)]
    pub commands: bool,
    /// When the token expires.
    #[serde(default)]
    pub expires_ms: Option<Millis>,
}

impl NewToken {
    /// Returns an error message if the token is invalid.
    #[must_use]
    pub fn fault(&self) -> Option<String> {
        let is_name = (1..=TOKEN_NAME_BYTES_MAX).contains(&self.name.len())
            && !self.name.chars().any(char::is_control)
            && self.name.trim() == self.name;
        if !is_name {
            return Some(format!(
                "a token's name must be 1 to {TOKEN_NAME_BYTES_MAX} bytes of text"
            ));
        }
        if !self.id.is_token() {
            return Some(format!("{} is not a valid token id", self.id));
        }
        if self.queues.len() > TOKEN_QUEUES_MAX {
            return Some(format!(
                "{} queues; at most {TOKEN_QUEUES_MAX} are allowed",
                self.queues.len()
            ));
        }
        (self.role == Role::Admin && !self.queues.is_empty()).then(|| {
            "an admin token always has access to all queues: choose another role, or omit the \
             queues"
                .into()
        })
    }
}

/// A change to a cluster's tokens.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum KeyChange {
    /// Adds a token.
    Add(Box<NewToken>),
    /// Revokes a token, or client certificates (see [`TokenId::for_certificate`]).
    Revoke(TokenId),
    /// Sets whether other users on a node's host need a token.
    Required(bool),
}

impl KeyChange {
    /// Returns the lowest level at which a cluster accepts this change.
    #[must_use]
    pub fn level(&self) -> Level {
        Level::FLOOR
    }

    /// Returns a short description that contains no secret.
    #[must_use]
    pub fn in_words(&self) -> String {
        match self {
            Self::Add(new) => {
                format!("token {} of {} added, {}", new.id, new.name, new.role.as_str())
            }
            Self::Revoke(id) if id.is_certificate() => format!("client certificates {id} revoked"),
            Self::Revoke(id) => format!("token {id} revoked"),
            Self::Required(true) => "keys are asked for".into(),
            Self::Required(false) => "no keys are asked for".into(),
        }
    }
}

/// A token as users see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenView {
    /// The token's public part.
    pub id: TokenId,
    /// See [`NewToken::name`].
    pub name: String,
    /// See [`NewToken::role`].
    pub role: Role,
    /// See [`NewToken::queues`].
    #[serde(default)]
    pub queues: Vec<QueuePattern>,
    /// See [`NewToken::commands`].
    #[serde(default)]
    pub commands: bool,
    /// See [`NewToken::expires_ms`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<Millis>,
    /// When it was added.
    pub created_ms: Millis,
}

/// The caller on whose behalf a command runs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct By {
    /// At most [`TOKEN_NAME_BYTES_MAX`] bytes.
    pub name: Arc<str>,
    /// The caller's credential. The log stores this id only if the credential is a token.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token: Option<TokenId>,
}

/// The identity and permissions of an admitted caller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pass {
    pub name: Arc<str>,
    /// The caller's credential. `None` means that the caller's access cannot be revoked.
    pub token: Option<TokenId>,
    pub role: Role,
    /// Empty means all queues.
    pub queues: Vec<QueuePattern>,
    /// See [`NewToken::commands`].
    pub commands: bool,
    pub expires_ms: Option<Millis>,
}

impl Pass {
    /// Creates a pass with all permissions.
    #[must_use]
    pub fn full(name: impl Into<Arc<str>>) -> Self {
        let (role, queues) = (Role::Admin, Vec::new());
        Self { name: name.into(), token: None, role, queues, commands: true, expires_ms: None }
    }

    /// Returns whether the pass is limited to some queues.
    #[must_use]
    pub fn is_bound(&self) -> bool {
        !self.queues.is_empty()
    }

    /// Returns whether the pass covers a queue.
    #[must_use]
    pub fn is_for(&self, queue: &QueueName) -> bool {
        self.queues.is_empty() || self.queues.iter().any(|pattern| pattern.means(queue))
    }

    #[must_use]
    pub fn queues_in_words(&self) -> String {
        let names: Vec<&str> = self.queues.iter().map(QueuePattern::as_str).collect();
        names.join(", ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_a_name_or_prefix() {
        let means = |pattern: &str, queue: &str| {
            pattern.parse::<QueuePattern>().unwrap().means(&QueueName::new(queue).unwrap())
        };
        assert!(means("mail", "mail") && !means("mail", "mail.high"));
        assert!(means("mail.*", "mail.high") && !means("mail.*", "mail"));
        assert!(means("*", "anything"));
        for wrong in ["", "ma*il", "**", "a b", "mail/*"] {
            assert!(wrong.parse::<QueuePattern>().is_err(), "{wrong:?}");
        }
    }

    #[test]
    fn roles_have_their_own_rights_and_admin_has_all() {
        for right in Right::ALL {
            assert!(Role::Admin.has(right));
            assert!(right.role().is_none_or(|role| role.has(right)));
        }
        assert!(!Role::Worker.has(Right::Read), "who is given jobs does not see those of others");
        assert!(!Role::Reader.has(Right::Submit) && !Role::Submitter.has(Right::Work));
    }

    #[test]
    fn certificate_and_node_token_ids_are_stable_and_round_trip() {
        let alice = TokenId::for_certificate("alice");
        assert_eq!(alice.as_str(), "C03wnrwn");
        assert_eq!(TokenId::for_certificate("Alice"), alice);
        assert_ne!(TokenId::for_certificate("alicf"), alice);
        let node = TokenId::for_node(NodeId(1295)).unwrap();
        assert_eq!((node.as_str(), node.node()), ("N00000zz", Some(NodeId(1295))));
        assert_eq!((alice.node(), TokenId::for_node(NodeId(u64::MAX))), (None, None));
        let decode = |text: &str| rmp_serde::from_slice(&rmp_serde::to_vec(text).unwrap()).ok();
        for id in [alice, node, TokenId::ANONYMOUS] {
            assert!(!id.is_token() && id.as_str().parse::<TokenId>().is_err());
            assert_eq!(decode(id.as_str()), Some(id));
        }
        for wrong in ["X0000000", "CC000000", "C000000", "C", "ü000000"] {
            assert_eq!(decode(wrong), None::<TokenId>, "{wrong}");
        }
    }

    #[test]
    fn token_ids_are_eight_lowercase_alphanumerics() {
        assert_eq!("k7qm2xpa".parse::<TokenId>().unwrap().to_string(), "k7qm2xpa");
        for wrong in ["", "k7qm2xp", "k7qm2xpaa", "K7qm2xpa", "k7qm2xp-"] {
            assert!(wrong.parse::<TokenId>().is_err(), "{wrong:?}");
        }
    }
}
