//! Client methods for cluster administration: the log, leadership, members, limits and tokens.

use crate::client::client::{CallOptions, Client, unexpected_reply};
use crate::client::error::Error;
use crate::jobs::access::{KeyChange, TokenView};
use crate::jobs::command::Limits;
use crate::jobs::limits::LimitsChange;
use crate::types::{Index, NodeId};
use crate::wire::members::{MemberChange, MembersChanged};
use crate::wire::message::{LogLine, Reply, Request};

impl Client {
    /// Returns up to `limit` log entries starting at `from`, formatted for display.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn log(&self, from: Index, limit: u32) -> Result<Vec<LogLine>, Error> {
        log_lines_from_reply(self.request(Request::ListLog { from, limit }).await?)
    }

    /// Like `log`, but reads the log of the node at `addr`.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn log_of(&self, addr: &str, from: Index, limit: u32) -> Result<Vec<LogLine>, Error> {
        let options = CallOptions::timeout(self.request_timeout).node(addr);
        log_lines_from_reply(self.call(Request::ListLog { from, limit }, options).await?)
    }

    /// Transfers leadership to `to`, or by default to the most up-to-date node. Returns the new
    /// leader.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn transfer(&self, to: Option<NodeId>) -> Result<NodeId, Error> {
        let request = Request::TransferLeadership { to };
        match (self.request(request).await, to) {
            (Ok(Reply::Transferred { to }), _) => Ok(to),
            (Ok(_), _) => Err(unexpected_reply()),
            // If a response was lost, the new leader rejects the resent request.
            (Err(Error::Unknown(story)), Some(to)) if story.waited < self.request_timeout => {
                let status = self.cluster_status().await;
                let has_moved = status.is_ok_and(|it| it.from_leader && it.leader == Some(to));
                if has_moved { Ok(to) } else { Err(Error::Unknown(story)) }
            }
            (Err(error), _) => Err(error),
        }
    }

    /// Adds, replaces or removes a node, and waits for the change to commit. This call is
    /// idempotent.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn change_members(&self, change: MemberChange) -> Result<MembersChanged, Error> {
        let Reply::MembersChanged(done) = self.request(Request::ChangeMembers(change)).await?
        else {
            return Err(unexpected_reply());
        };
        Ok(done)
    }

    /// Pins the cluster's feature level so that nodes can be downgraded, or unpins it.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn hold_level(&self, hold: bool) -> Result<(), Error> {
        let Reply::LevelHeld { .. } = self.request(Request::HoldLevel { hold }).await? else {
            return Err(unexpected_reply());
        };
        Ok(())
    }

    /// Returns the limits of the cluster.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn limits(&self) -> Result<Limits, Error> {
        self.request_limits(Request::GetLimits).await
    }

    /// Changes the cluster's limits, and returns all limits now in force.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn change_limits(&self, change: LimitsChange) -> Result<Limits, Error> {
        self.request_limits(Request::ChangeLimits(change)).await
    }

    async fn request_limits(&self, request: Request) -> Result<Limits, Error> {
        let Reply::Limits(limits) = self.request(request).await? else {
            return Err(unexpected_reply());
        };
        Ok(*limits)
    }

    /// Adds or revokes a token, or sets whether tokens are required.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn change_keys(&self, change: KeyChange) -> Result<(), Error> {
        let Reply::KeysChanged = self.request(Request::ChangeKeys(change)).await? else {
            return Err(unexpected_reply());
        };
        Ok(())
    }

    /// Returns whether tokens are required, and the tokens without their secrets.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn tokens(&self) -> Result<(bool, Vec<TokenView>), Error> {
        let Reply::Tokens { required, tokens } = self.request(Request::ListTokens).await? else {
            return Err(unexpected_reply());
        };
        Ok((required, tokens))
    }
}

fn log_lines_from_reply(reply: Reply) -> Result<Vec<LogLine>, Error> {
    let Reply::Log(lines) = reply else {
        return Err(unexpected_reply());
    };
    Ok(lines)
}
