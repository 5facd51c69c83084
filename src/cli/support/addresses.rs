//! Finds the nodes to contact: those that the user gave, or a cluster from `scripts/cluster.sh`.

use std::path::Path;

use crate::cli::support::exit::{Exit, Failure, narrate};
pub use crate::client::discovery::Origin;
use crate::client::discovery::{self, DiscoveryError};
use crate::format::values::Addresses;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// Never empty.
    pub addrs: Vec<String>,
    pub origin: Origin,
}

impl Target {
    /// Uses the first available source:
    ///
    /// - `given`
    /// - the cluster in `cluster_dir`
    /// - the nearest `.cluster` in `from` or its parents
    /// - `127.0.0.1:7101`
    ///
    /// Fails if `cluster_dir` contains no cluster.
    pub fn find(
        given: Option<&Addresses>,
        cluster_dir: Option<&Path>,
        from: &Path,
    ) -> Result<Self, Failure> {
        let warn = &mut |text| narrate(&format!("raftq: {text}"));
        match discovery::find_addresses(given, cluster_dir, from, warn) {
            Ok((addrs, origin)) => Ok(Self { addrs, origin }),
            Err(error @ DiscoveryError::NotStarted(_)) => {
                Err(Failure::new(Exit::Unreachable, error.to_string()).hint(
                    "Start one: scripts/cluster.sh 5   or specify the nodes: --addrs HOST:PORT,...",
                ))
            }
            Err(error @ DiscoveryError::Damaged(..)) => Err(Failure::other(error.to_string())
                .hint("Specify the nodes instead: --addrs HOST:PORT,...")),
        }
    }

    /// Like [`Target::find`], with `CLUSTER_DIR` and the working directory.
    pub(in crate::cli) fn from_env(given: Option<&Addresses>) -> Result<Self, Failure> {
        let (cluster_dir, from) = discovery::search_dirs_from_env();
        Self::find(given, cluster_dir.as_deref(), &from)
    }

    /// Describes the addresses and their origin.
    #[must_use]
    pub fn describe(&self) -> String {
        let addrs = self.addrs.join(",");
        match &self.origin {
            Origin::Given => addrs,
            Origin::Cluster(path) => format!("{addrs}, from {}", path.display()),
            Origin::Default => format!("{addrs}, the default"),
        }
    }
}
