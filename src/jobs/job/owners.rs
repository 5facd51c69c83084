//! The owner of a command, and the cluster's switch for owners.

use serde::{Deserialize, Serialize};

use crate::jobs::options::Options;
use crate::types::GroupName;

/// Whether new commands get an owner, and who the caller is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OwnerSettings {
    pub(crate) enabled: bool,
    /// The owner that the caller's commands get.
    pub(crate) caller: String,
    pub(crate) is_admin: bool,
}

impl Options {
    pub(crate) fn owner(&self) -> Option<&GroupName> {
        self.setup.as_ref()?.owner.as_ref()
    }

    /// Returns the owner, unless it is an admin's own name, which need not be a Unix account.
    pub(crate) fn owner_unix_account(&self) -> Option<&GroupName> {
        self.setup.as_ref().filter(|setup| !setup.owner_is_admin)?.owner.as_ref()
    }

    /// Returns the group whose rules and turns apply. An array runs nothing, so it has none.
    #[cfg(feature = "server")]
    pub(crate) fn scheduling_group(&self) -> Option<&GroupName> {
        self.group.as_ref().or_else(|| self.owner().filter(|_| self.array_size().is_none()))
    }
}
