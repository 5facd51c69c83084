//! A cluster's tokens and revocations, and whether tokens are required.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::jobs::access::{KeyChange, NewToken, Pass, Role, TOKENS_MAX, TokenId, TokenView};
use crate::jobs::change::{CHANGE_ERROR_BYTES_MAX, Change, What};
use crate::jobs::command::KeyOutcome;
use crate::jobs::job::NewJob;
use crate::queue::digest::Fold;
use crate::queue::job::Kind;
use crate::queue::job::truncate;
use crate::queue::machine::Machine;
use crate::types::{JobId, Level, Millis, QueueName};

/// A token's accounting overhead, excluding its queue patterns.
const TOKEN_BYTES: u64 = 256;

/// An expired token is listed for at least 30 days. After that, it can be evicted to make room for
/// a new token.
const EXPIRED_KEPT_MS: u64 = 30 * 24 * 3_600_000;

/// Maximum number of revoked token ids to keep. The same limit applies separately to revoked
/// certificate names.
pub(crate) const REVOKED_MAX: usize = 10_000;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub new: NewToken,
    pub created_ms: Millis,
}

impl Token {
    pub(crate) fn allows_commands(&self) -> bool {
        self.new.commands || self.new.role == Role::Admin
    }

    #[must_use]
    pub fn view(&self) -> TokenView {
        let NewToken { id, digest: _, name, role, queues, commands, expires_ms } = self.new.clone();
        TokenView { id, name, role, queues, commands, expires_ms, created_ms: self.created_ms }
    }

    /// Returns the permissions that the token grants.
    pub(crate) fn granted_permissions(&self) -> Pass {
        let new = &self.new;
        Pass {
            name: new.name.as_str().into(),
            token: Some(new.id),
            role: new.role,
            queues: new.queues.clone(),
            commands: new.commands || new.role == Role::Admin,
            expires_ms: new.expires_ms,
        }
    }

    /// Returns whether the token is valid for a queue.
    pub(crate) fn allows_queue(&self, queue: &QueueName) -> bool {
        self.new.queues.is_empty() || self.new.queues.iter().any(|pattern| pattern.means(queue))
    }
}

/// The credentials that were revoked. Empty below [`Level::ACCESS`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(in crate::queue) struct Revocations {
    pub(in crate::queue) ids: BTreeSet<TokenId>,
    /// Whether `ids` contains every token that the cluster has ever revoked. The list is incomplete
    /// after more than [`REVOKED_MAX`] revocations, or if the cluster used tokens below
    /// [`Level::ACCESS`].
    pub(in crate::queue) is_complete: bool,
}

impl Revocations {
    /// Records revoked tokens, up to the limit.
    fn add_tokens(&mut self, ids: Vec<TokenId>) {
        let room = REVOKED_MAX.saturating_sub(self.ids.iter().filter(|id| id.is_token()).count());
        self.is_complete &= ids.len() <= room;
        self.ids.extend(ids.into_iter().take(room));
    }

    /// Records revoked certificates. Returns `false` if the limit is reached, because a certificate
    /// revocation is never evicted.
    fn try_add_certificate(&mut self, id: TokenId) -> bool {
        let others = self.ids.iter().filter(|other| other.is_certificate() && **other != id);
        let has_room = others.count() < REVOKED_MAX;
        self.ids.extend(has_room.then_some(id));
        has_room
    }
}

/// All token state. This state changes rarely, so each change builds a new value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Keys {
    is_required: bool,
    tokens: BTreeMap<TokenId, Token>,
    revocations: Revocations,
    /// The switch for owners, or `None` if it has never been on.
    owners: Option<bool>,
    /// The contribution to the digest.
    sum: u128,
    bytes: u64,
}

impl Keys {
    pub(in crate::queue) fn new(
        is_required: bool,
        tokens: BTreeMap<TokenId, Token>,
        revocations: Revocations,
    ) -> Self {
        let has_revocations = revocations != Revocations::default();
        if !is_required && tokens.is_empty() && !has_revocations {
            // A state without tokens keeps the same digest as in older versions.
            return Self::default();
        }
        let mut fold = Fold::new(b'k');
        fold.u8(u8::from(is_required)).u64(tokens.len() as u64);
        let mut bytes = 0;
        for Token { new, created_ms } in tokens.values() {
            let NewToken { id, digest, name, role, queues, commands, expires_ms } = new;
            fold.bytes(id.as_str().as_bytes())
                .bytes(&digest[..])
                .bytes(name.as_bytes())
                .bytes(role.as_str().as_bytes())
                .u8(u8::from(*commands))
                .u64(expires_ms.map_or(0, |at| at.0.saturating_add(1)))
                .millis(*created_ms)
                .u64(queues.len() as u64);
            bytes += TOKEN_BYTES;
            for pattern in queues {
                fold.bytes(pattern.as_str().as_bytes());
                bytes += pattern.as_str().len() as u64 + 32;
            }
        }
        if has_revocations {
            fold.u8(u8::from(revocations.is_complete)).u64(revocations.ids.len() as u64);
            for id in &revocations.ids {
                fold.bytes(id.as_str().as_bytes());
            }
        }
        Self { is_required, sum: fold.finish(), tokens, revocations, owners: None, bytes }
    }

    /// Returns whether a credential is known to be revoked.
    pub(crate) fn is_revoked(&self, id: TokenId) -> bool {
        self.revocations.ids.contains(&id)
    }

    /// Returns `true` only if this cluster certainly never issued the token id.
    pub(crate) fn was_never_issued(&self, id: TokenId) -> bool {
        let uses_tokens = self.is_required || !self.tokens.is_empty();
        (self.revocations.is_complete || !uses_tokens)
            && !self.tokens.contains_key(&id)
            && !self.is_revoked(id)
    }

    pub(in crate::queue) fn revocations(&self) -> &Revocations {
        &self.revocations
    }

    /// Returns the token state after a change of the cluster's level.
    ///
    /// A new cluster requires tokens from the start if its level supports tokens. An upgraded
    /// cluster rises one level at a time. If it was founded open, and so not with `starts_clean`,
    /// it starts to require tokens at [`Level::SAFE_DEFAULTS`].
    pub(crate) fn after_level_change(&self, from: Level, to: Level, starts_clean: bool) -> Self {
        const { assert!(Level::KEYS.0 > Level::FIRST.0 + 1, "only bootstrap jumps to KEYS") }
        let is_founding = from == Level::FIRST && to >= Level::KEYS;
        let mut revocations = self.revocations.clone();
        if from < Level::ACCESS && to >= Level::ACCESS {
            revocations.is_complete = !self.is_required && self.tokens.is_empty();
        }
        let closes = !starts_clean && from < Level::SAFE_DEFAULTS && to >= Level::SAFE_DEFAULTS;
        let is_required = self.is_required || is_founding || closes;
        let keys = Self::new(is_required, self.tokens.clone(), revocations);
        Self { owners: self.owners, ..keys }
    }

    /// Applies a change and returns the new token state. A rejection returns the outcome instead.
    pub(crate) fn with_change(
        &self,
        change: &KeyChange,
        level: Level,
        now: Millis,
    ) -> Result<Self, KeyOutcome> {
        let Self { mut is_required, mut tokens, mut revocations, .. } = self.clone();
        let mut removed = Vec::new();
        match change {
            KeyChange::Add(new) => {
                if let Some(fault) = new.fault() {
                    return Err(KeyOutcome::Invalid(fault));
                }
                match tokens.get(&new.id) {
                    Some(known) if known.new == **new => return Ok(self.clone()),
                    None if !self.is_revoked(new.id) => {}
                    Some(_) | None => return Err(KeyOutcome::Taken),
                }
                if tokens.len() >= TOKENS_MAX {
                    let old = Millis(now.0.saturating_sub(EXPIRED_KEPT_MS));
                    let is_old = |it: &Token| it.new.expires_ms.is_some_and(|at| at <= old);
                    removed.extend(tokens.extract_if(.., |_, it| is_old(it)).map(|(id, _)| id));
                }
                if tokens.len() >= TOKENS_MAX {
                    return Err(KeyOutcome::TooMany);
                }
                tokens.insert(new.id, Token { new: (**new).clone(), created_ms: now });
            }
            KeyChange::Revoke(id) if id.is_certificate() => {
                if !revocations.try_add_certificate(*id) {
                    return Err(KeyOutcome::Invalid(format!(
                        "cannot revoke more than {REVOKED_MAX} certificate names: rotate the CA instead"
                    )));
                }
            }
            KeyChange::Revoke(id) => {
                tokens.remove(id).ok_or(KeyOutcome::NotFound)?;
                removed.push(*id);
            }
            KeyChange::Required(required) => is_required = *required,
        }
        if level >= Level::ACCESS {
            revocations.add_tokens(removed);
        }
        Ok(Self { owners: self.owners, ..Self::new(is_required, tokens, revocations) })
    }

    /// Returns whether new commands get an owner.
    pub(crate) fn is_recording_owners(&self) -> bool {
        self.owners == Some(true)
    }

    /// Returns whether any job can have an owner.
    pub(crate) fn was_owner_recording_ever_set(&self) -> bool {
        self.owners.is_some()
    }

    pub(in crate::queue) fn set_owner_recording(&mut self, enabled: bool) {
        self.owners = Some(enabled);
    }

    /// Returns whether other users on a node's host need a token.
    #[must_use]
    pub fn are_required(&self) -> bool {
        self.is_required
    }

    #[must_use]
    pub fn get(&self, id: &TokenId) -> Option<&Token> {
        self.tokens.get(id)
    }

    /// Iterates over the tokens by id.
    pub fn iter(&self) -> impl Iterator<Item = &Token> {
        self.tokens.values()
    }

    #[must_use]
    pub fn len(&self) -> usize {
        self.tokens.len()
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.tokens.is_empty()
    }

    pub(in crate::queue) fn digest_sum(&self) -> u128 {
        let owners = self.owners.map_or(0, |is_on| Fold::new(b'O').u8(is_on.into()).finish());
        self.sum.wrapping_add(owners)
    }

    pub(in crate::queue) fn accounted_bytes(&self) -> u64 {
        self.bytes
    }
}

impl Machine {
    /// Updates the token state for a new level of the cluster.
    pub(in crate::queue) fn update_tokens_for_level(&mut self, level: Level) {
        if level != self.level {
            self.keys = self.keys.after_level_change(self.level, level, self.starts_clean).into();
        }
    }

    /// Returns whether a rise to this level would make the cluster start to require tokens.
    pub(crate) fn is_closed_by_level(&self, level: Level) -> bool {
        !self.keys.are_required()
            && self.keys.after_level_change(self.level, level, self.starts_clean).are_required()
    }

    /// Returns whether the current command's token is denied access to a job's queue. Such a job is
    /// treated as if it did not exist.
    pub(in crate::queue) fn is_hidden_from_caller(&self, id: JobId) -> bool {
        let Some(token) = self.by.as_ref().and_then(|by| by.token) else { return false };
        let is_allowed =
            |queue| self.keys.get(&token).is_some_and(|token| token.allows_queue(queue));
        self.level >= Level::ACCESS && self.jobs.get(&id).is_some_and(|job| !is_allowed(&job.queue))
    }

    /// Returns whether a job is a command that the current entry's token can see but not change.
    pub(in crate::queue) fn is_command_job_denied_to_caller(&self, id: JobId) -> bool {
        let token = self.by.as_ref().and_then(|by| self.keys.get(&by.token?));
        self.level >= Level::RESILIENCE
            && token.is_some_and(|token| self.is_command_job_denied_to(token, id))
    }

    /// Returns whether a job is a command that a token can see but not change. Any change could
    /// make a command run: even a cancel releases the jobs that wait behind the cancelled one.
    pub(crate) fn is_command_job_denied_to(&self, token: &Token, id: JobId) -> bool {
        let job = self.jobs.get(&id).filter(|job| token.allows_queue(&job.queue));
        !token.allows_commands() && job.is_some_and(|job| job.kind == Kind::Command)
    }

    /// Returns the command that a new job would replace, if `token` may not change that command.
    pub(crate) fn find_forbidden_replace_target(
        &self,
        token: &Token,
        new: &NewJob,
    ) -> Option<JobId> {
        let options = new.options.as_ref().filter(|it| it.replace && !self.is_known(new.id))?;
        self.jobs_to_replace(new, options)
            .ok()?
            .into_iter()
            .flatten()
            .find(|old| self.is_command_job_denied_to(token, *old))
    }

    pub(in crate::queue) fn change_tokens(&mut self, change: &KeyChange) -> KeyOutcome {
        let next = match self.keys.with_change(change, self.level, self.applied_wall_time()) {
            Ok(next) => next,
            Err(outcome) => return outcome,
        };
        if next != *self.keys {
            self.keys = next.into();
            let words = change.in_words();
            let error = Some(truncate(&words, CHANGE_ERROR_BYTES_MAX).into());
            self.record_change(Change { error, ..Change::new(What::KeysChanged) });
        }
        KeyOutcome::Changed
    }

    #[must_use]
    pub fn keys(&self) -> &Arc<Keys> {
        &self.keys
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: usize) -> TokenId {
        format!("t{number:07}").parse().unwrap()
    }

    #[test]
    fn token_counts_as_never_issued_only_with_a_full_revocation_history() {
        let founded = |level| Keys::default().after_level_change(Level::FIRST, level, false);
        assert!(founded(Level::ACCESS).was_never_issued(id(1)));
        let upgraded =
            founded(Level::MEMBERS).after_level_change(Level::MEMBERS, Level::ACCESS, false);
        assert!(!upgraded.was_never_issued(id(1)), "it may have been revoked before the upgrade");
        let never_closed = Keys::default().after_level_change(Level::MEMBERS, Level::ACCESS, false);
        let closed = never_closed.with_change(&KeyChange::Required(true), Level::ACCESS, Millis(0));
        assert!(closed.unwrap().was_never_issued(id(1)));
    }

    #[test]
    fn revocations_are_bounded_and_fail_closed_beyond_the_bound() {
        let mut revocations = Revocations { is_complete: true, ..Revocations::default() };
        revocations.add_tokens((0..REVOKED_MAX).map(id).collect());
        assert!(revocations.is_complete);
        revocations.add_tokens(vec![id(REVOKED_MAX)]);
        assert_eq!((revocations.ids.len(), revocations.is_complete), (REVOKED_MAX, false));
        let certificate = |number: usize| TokenId::for_certificate(&number.to_string());
        revocations.ids.extend((1..REVOKED_MAX).map(certificate));
        assert!(revocations.try_add_certificate(certificate(0)));
        assert!(revocations.try_add_certificate(certificate(1)), "it is revoked already");
        assert!(!revocations.try_add_certificate(certificate(REVOKED_MAX)));
        assert!(!Keys::new(true, BTreeMap::new(), revocations).was_never_issued(id(REVOKED_MAX)));
    }
}
