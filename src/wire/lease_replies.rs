//! The bodies of the responses that grant and list leases (`wire-spec.md` §12).

use serde::{Deserialize, Serialize};

use crate::jobs::intake::Intake;
use crate::jobs::lease::{AttemptLease, Lease, LeaseView};
use crate::msgpack::unpack::list;
use crate::types::Term;
use crate::wire::message::{Reply, Withdrawn};

#[derive(Serialize, Deserialize)]
pub(super) struct RegisteredBody {
    #[serde(default)]
    pub(super) leases: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub(super) withdrawn: Vec<Withdrawn>,
}

impl RegisteredBody {
    pub(super) fn into_reply(self) -> Reply {
        let Self { leases, withdrawn } = self;
        if leases { Reply::ProcessRegistered { withdrawn } } else { Reply::Registered }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct AckBody {
    pub(super) term: Term,
    #[serde(default, skip_serializing_if = "Intake::is_open")]
    pub(super) intake: Intake,
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub(super) withdrawn: Vec<Withdrawn>,
    #[serde(default, skip_serializing_if = "Vec::is_empty", deserialize_with = "list")]
    pub(super) leases: Vec<AttemptLease>,
}

impl AckBody {
    pub(super) fn into_reply(self) -> Reply {
        let Self { term, intake, withdrawn, leases } = self;
        Reply::heartbeat_ack(term, intake, withdrawn, leases)
    }
}

impl Reply {
    /// Builds the response to a heartbeat. Workers without long leases never get the newer variant.
    pub(crate) fn heartbeat_ack(
        term: Term,
        intake: Intake,
        withdrawn: Vec<Withdrawn>,
        leases: Vec<AttemptLease>,
    ) -> Self {
        match leases.is_empty() {
            true => Self::HeartbeatAck { term, intake, withdrawn },
            false => Self::LeasesRenewed { term, intake, withdrawn, leases },
        }
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct LeasesBody {
    pub(super) default: Lease,
    #[serde(deserialize_with = "list")]
    pub(super) attempts: Vec<LeaseView>,
    #[serde(default)]
    pub(super) more: bool,
}

impl LeasesBody {
    pub(super) fn into_reply(self) -> Reply {
        let Self { default, attempts, more } = self;
        Reply::Leases { default, attempts, more }
    }
}
