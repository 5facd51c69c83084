//! Client methods for the groups of a queue.

use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::jobs::groups::{GroupRuleChange, QueueGroups};
use crate::types::QueueName;
use crate::wire::message::{QueueChanged, Reply, Request};

impl Client {
    /// Changes the rules that apply to each group of a queue. This call is idempotent.
    ///
    /// ```no_run
    /// use raftq::admin::GroupRuleChange;
    ///
    /// # use raftq::{Client, Error, QueueName};
    /// # async fn example(client: Client, orders: QueueName) -> Result<(), Error> {
    /// // One job per customer at a time, in submission order.
    /// client.change_group_rules(orders, GroupRuleChange::OrderedLimit(1)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn change_group_rules(
        &self,
        queue: QueueName,
        change: GroupRuleChange,
    ) -> Result<QueueChanged, Error> {
        let request = Request::ChangeGroupRules { queue, change };
        let Reply::QueueChanged(changed) = self.request(request).await? else {
            return Err(unexpected_reply());
        };
        Ok(changed)
    }

    /// Returns a queue's rules for groups, and up to `limit` of the groups with the most unfinished
    /// jobs. `limit` is capped at 1000.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn groups(&self, queue: QueueName, limit: u32) -> Result<QueueGroups, Error> {
        let request = Request::ListGroups { queues: vec![queue], limit };
        let Reply::Groups(mut queues) = self.request(request).await? else {
            return Err(unexpected_reply());
        };
        queues.pop().ok_or_else(unexpected_reply)
    }
}
