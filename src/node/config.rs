//! A node's settings, which are validated before it starts.

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

use rustix::process::geteuid;

use crate::collections::{self, CollectExt};
use crate::jobs::command::Limits;
use crate::jobs::job::WORKER_SLOTS_MAX;
use crate::jobs::options::Tags;
use crate::net::handshake::peer_list;
use crate::node::backups::Timetable;
use crate::storage::identity::{self, UNNAMED};
use crate::types::NodeId;
use crate::wire::members::is_address;
use crate::worker::guard::check_run_as;
use crate::worker::guard::environment::CommandDefaults;
use crate::worker::user::User;

/// Maximum number of voters. More voters would add cost but little fault tolerance.
pub const VOTERS_MAX: usize = 7;

/// A node's settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// This node's id. With [`UNNAMED`], the node gets its id from the data directory, the
    /// certificate or the cluster.
    pub id: NodeId,
    /// The listen address, as `HOST:PORT`.
    pub listen: String,
    /// The address that peers and clients use, if set explicitly.
    pub advertise: Option<String>,
    /// The initial members, including this node. After bootstrap, these peers are only extra
    /// addresses to try.
    pub peers: Vec<(NodeId, String)>,
    /// If set, a node with an empty directory joins a cluster and never bootstraps one.
    pub join: Option<Join>,
    /// The data directory, created if missing.
    pub data: PathBuf,
    /// Move damaged data aside, and fetch it from peers.
    pub heal: bool,
    /// Maximum number of concurrent commands. 0 disables the built-in worker.
    pub slots: u32,
    /// The built-in worker's tags.
    pub tags: Tags,
    /// Host names that browsers may use, in addition to those of the peers.
    pub ui_hosts: Vec<String>,
    /// Allow plaintext, unauthenticated access from other hosts.
    pub insecure: bool,
    /// Treat every local user as an admin, even if the cluster requires tokens.
    pub trust_local: bool,
    /// Identify a caller on loopback by the owner of its socket.
    pub trust_socket_owner: bool,
    /// The certificate directory. `None` disables TLS.
    pub tls: Option<PathBuf>,
    /// The user that commands run as. `None` means the node's user.
    pub run_as: Option<User>,
    /// The working directory and environment of commands.
    pub commands: CommandDefaults,
    /// Serve metrics without a token.
    pub open_metrics: bool,
    /// Scheduled backups.
    pub backups: Timetable,
    /// How many bytes of log stay on disk after a snapshot covers them.
    pub log_keep_bytes: u64,
    /// Size of one log file.
    pub segment_bytes: u64,
    /// A snapshot is triggered after the log has grown by this many bytes since the last snapshot.
    pub snapshot_bytes_min: u64,
    /// Bytes of changes kept in memory for watchers.
    pub history_bytes_max: u64,
    /// Limits that the first leader proposes for the whole cluster.
    pub limits: Limits,
    /// How long commands may keep running after SIGTERM.
    pub grace: Duration,
}

/// How a node with an empty directory becomes a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Join {
    /// Addresses of any nodes of the cluster.
    pub addrs: Vec<String>,
    /// Replace the node that has this id.
    pub replace: bool,
    /// Join as a non-voting member.
    pub observer: bool,
}

/// A difference between a node's listen address and its entry in `--peers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Elsewhere {
    /// The node listens on all addresses at the right port, which is probably intended.
    Wildcard(String),
    /// The node is reachable only through port forwarding or NAT.
    Other(String),
}

/// Minimum size of a log file.
pub const SEGMENT_BYTES_MIN: u64 = 64 << 10;

/// Maximum size of a log file.
pub const SEGMENT_BYTES_MAX: u64 = 1 << 30;

impl Config {
    /// Validates the settings, without side effects other than DNS lookups.
    pub fn check(&self) -> Result<(), String> {
        self.check_values()?;
        self.reject_insecure_public_listen(
            &resolve_host_port(&self.listen).map_err(|why| format!("--listen {why}"))?,
        )?;
        self.commands.fault().map_or(Ok(()), Err)
    }

    /// Rejects a non-loopback address in `listen` unless `--tls` or `--insecure` is set.
    pub(super) fn reject_insecure_public_listen(
        &self,
        listen: &[SocketAddr],
    ) -> Result<(), String> {
        if !listen.iter().all(|address| address.ip().is_loopback())
            && !self.insecure
            && self.tls.is_none()
        {
            return Err(format!(
                "--listen {}: anyone who can reach this address from another host could run \
                 commands on this node. Listen on 127.0.0.1, use --tls, or pass --insecure on a \
                 private network",
                self.listen
            ));
        }
        Ok(())
    }

    /// Checks the settings that do not need the network or the command directory.
    pub(super) fn check_values(&self) -> Result<(), String> {
        self.check_addresses()?;
        self.check_peers()?;
        check_host_port(&self.listen).map_err(|why| format!("--listen {why}"))?;
        if self.slots > WORKER_SLOTS_MAX {
            return Err(format!("--slots {}: must be at most {WORKER_SLOTS_MAX}", self.slots));
        }
        if let Some(user) = self.run_as.as_ref().filter(|user| user.uid() != geteuid().as_raw()) {
            if !geteuid().is_root() {
                return Err(format!(
                    "--run-as {user}: only root can run commands as another user. Start the node \
                     as root, or use --slots 0 and run raftq worker --exec as {user}"
                ));
            }
            if self.slots > 0 {
                check_run_as(user).map_err(|why| format!("--run-as {user}: {why}"))?;
            }
        }
        let without_dir = CommandDefaults { command_dir: None, ..self.commands.clone() };
        if let Some(fault) = without_dir.fault() {
            return Err(fault);
        }
        if let Some(fault) = self.tags.fault() {
            return Err(format!("--tag: {fault}"));
        }
        if !(SEGMENT_BYTES_MIN..=SEGMENT_BYTES_MAX).contains(&self.segment_bytes) {
            return Err(format!(
                "--segment {}: must be between {SEGMENT_BYTES_MIN} and {SEGMENT_BYTES_MAX} bytes",
                self.segment_bytes
            ));
        }
        if self.limits.resident_bytes_max < (1 << 20) {
            return Err("--resident-max: must be at least 1MiB".into());
        }
        Ok(())
    }

    /// Describes a difference between `--listen` and this node's entry in `--peers`. Names that do
    /// not resolve are ignored.
    #[must_use]
    pub fn reached_elsewhere(&self) -> Option<Elsewhere> {
        let own = self.own_address_in_peers().filter(|_| self.advertise.is_none())?;
        let listens = resolve_host_port(&self.listen).ok()?;
        let reached = resolve_host_port(own).ok()?.into_iter().collect_set();
        if *own == self.listen || listens.iter().any(|address| reached.contains(address)) {
            return None;
        }
        let all_of_it = |address: &SocketAddr| {
            address.ip().is_unspecified() && reached.iter().any(|own| own.port() == address.port())
        };
        let text = format!(
            "this node listens on {} (--listen) but advertises {own} (node {} in --peers)",
            self.listen, self.id
        );
        if listens.iter().any(all_of_it) {
            return Some(Elsewhere::Wildcard(text));
        }
        let text = format!(
            "{text}. Unless you use port forwarding or NAT, the node will be unreachable: make \
             the two addresses the same"
        );
        Some(Elsewhere::Other(text))
    }

    fn own_address_in_peers(&self) -> Option<&String> {
        self.peers.iter().find(|(id, _)| *id == self.id).map(|(_, address)| address)
    }

    /// Returns the address to advertise. The order of preference is `--advertise`, this node's
    /// entry in `--peers`, and the listen address. `recorded` is the name in the log. That name
    /// replaces the listen address if it resolves to the same address.
    ///
    /// # Errors
    /// Fails if the only known address is a wildcard listen address.
    pub fn advertised(&self, recorded: Option<&str>) -> Result<String, String> {
        if let Some(configured) = self.advertise.as_ref().or(self.own_address_in_peers()) {
            return Ok(configured.clone());
        }
        let listens = resolve_host_port(&self.listen)?;
        if let Some(all) = listens.iter().find(|address| address.ip().is_unspecified()) {
            let (listen, port) = (&self.listen, all.port());
            let (host, _) =
                recorded.and_then(|recorded| recorded.rsplit_once(':')).ok_or_else(|| {
                    format!("--listen {listen} is a wildcard address: add --advertise HOST:{port}")
                })?;
            return Ok(format!("{host}:{port}"));
        }
        // A temporary DNS failure must not change the address.
        let leads_here = |name: &&str| {
            resolve_host_port(name)
                .ok()
                .is_none_or(|found| found.iter().any(|at| listens.contains(at)))
        };
        Ok(recorded.filter(leads_here).unwrap_or(&self.listen).to_owned())
    }

    /// Returns the error for a directory that belongs to no cluster.
    pub(super) fn no_cluster_error(&self) -> String {
        format!(
            "{} does not belong to a cluster yet. To create a cluster, pass --id and --peers, \
             for example --id 1 --peers 1={}. To join an existing cluster, pass --join ADDR",
            self.data.display(),
            self.listen
        )
    }

    fn check_addresses(&self) -> Result<(), String> {
        let is_new = self.data.join(identity::NAME).try_exists().is_ok_and(|exists| !exists);
        let founds = self.id != UNNAMED && !self.peers.is_empty();
        match &self.join {
            None if is_new && !founds => return Err(self.no_cluster_error()),
            Some(join) if is_new && join.replace && self.id == UNNAMED && self.tls.is_none() => {
                return Err("--replace: pass --id N to specify which node to replace".into());
            }
            Some(_) | None => {}
        }
        let is_all =
            |addr: &str| addr.parse::<SocketAddr>().is_ok_and(|at| at.ip().is_unspecified());
        match &self.advertise {
            Some(addr) if is_all(addr) || !is_address(addr) => Err(format!(
                "--advertise {addr}: expected an address at which other hosts can reach this node"
            )),
            Some(_) | None => Ok(()),
        }
    }

    fn check_peers(&self) -> Result<(), String> {
        if self.peers.len() > VOTERS_MAX {
            return Err(format!(
                "--peers lists {} nodes; the limit is {VOTERS_MAX}",
                self.peers.len()
            ));
        }
        let mut ids = BTreeSet::new();
        let mut addresses = BTreeSet::new();
        for (id, address) in &self.peers {
            if *id == NodeId(0) {
                return Err("--peers: a node id must be 1 or more".into());
            }
            if !ids.insert(*id) {
                return Err(format!("--peers: node {id} is listed twice"));
            }
            if !addresses.insert(address.as_str()) {
                return Err(format!("--peers: {address} is listed twice"));
            }
            check_host_port(address).map_err(|why| format!("--peers: node {id}: {why}"))?;
        }
        if !ids.is_empty() && self.id != UNNAMED && self.join.is_none() && !ids.contains(&self.id) {
            return Err(format!(
                "--peers: this node ({}) is missing; list all nodes, including {}={}",
                self.id, self.id, self.listen
            ));
        }
        Ok(())
    }

    /// Returns the peers sorted by id, because handshakes compare them in that order.
    #[must_use]
    pub fn peers_sorted(&self) -> Vec<(NodeId, String)> {
        let mut peers = self.peers.clone();
        collections::sort_by(&mut peers, Ord::cmp);
        peers
    }

    /// Formats the peer list for handshakes as `1=HOST:PORT,2=...`, sorted by id.
    #[must_use]
    pub fn peers_text(&self) -> String {
        peer_list(&self.peers_sorted())
    }
}

fn check_host_port(address: &str) -> Result<(), String> {
    let fault = || format!("{address:?} is not HOST:PORT, such as 127.0.0.1:7101");
    let (host, port) = address.rsplit_once(':').ok_or_else(fault)?;
    if host.is_empty() || !port.parse::<u16>().is_ok_and(|port| port > 0) {
        return Err(fault());
    }
    Ok(())
}

fn resolve_host_port(address: &str) -> Result<Vec<SocketAddr>, String> {
    check_host_port(address)?;
    let found: Vec<SocketAddr> = address
        .to_socket_addrs()
        .map_err(|error| format!("{address}: {error}; use an address of this host"))?
        .collect();
    if found.is_empty() {
        return Err(format!("{address}: no such address; use an address of this host"));
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(peers: &[(u64, &str)]) -> Config {
        Config {
            id: NodeId(1),
            listen: "127.0.0.1:7101".into(),
            peers: peers.iter().map(|(id, addr)| (NodeId(*id), (*addr).into())).collect(),
            data: "data".into(),
            advertise: None,
            join: None,
            heal: false,
            slots: 4,
            tags: Tags::default(),
            ui_hosts: Vec::new(),
            backups: Timetable::default(),
            insecure: false,
            trust_local: false,
            trust_socket_owner: false,
            tls: None,
            run_as: None,
            commands: CommandDefaults::default(),
            open_metrics: false,
            log_keep_bytes: 64 << 20,
            segment_bytes: 16 << 20,
            snapshot_bytes_min: 128 << 20,
            history_bytes_max: 32 << 20,
            limits: Limits::default(),
            grace: Duration::from_secs(10),
        }
    }

    fn validation_error(config: &Config) -> String {
        config.check().unwrap_err()
    }

    #[test]
    fn valid_configuration_passes() {
        assert_eq!(config(&[(1, "127.0.0.1:7101"), (2, "127.0.0.1:7102")]).check(), Ok(()));
    }

    #[test]
    fn invalid_peer_lists_have_specific_errors() {
        assert!(
            validation_error(&config(&[(2, "127.0.0.1:7102")]))
                .contains("this node (1) is missing")
        );
        let twice = config(&[(1, "127.0.0.1:7101"), (1, "127.0.0.1:7102")]);
        assert!(validation_error(&twice).contains("node 1 is listed twice"));
        let same = config(&[(1, "127.0.0.1:7101"), (2, "127.0.0.1:7101")]);
        assert!(validation_error(&same).contains("127.0.0.1:7101 is listed twice"));
        assert!(validation_error(&config(&[(1, "nowhere")])).contains("not HOST:PORT"));
        assert!(validation_error(&config(&[(1, "127.0.0.1:0")])).contains("not HOST:PORT"));
        assert!(validation_error(&config(&[(0, "127.0.0.1:1")])).contains("1 or more"));
    }

    /// P8: a recorded name stays in the configuration as long as it resolves to the node.
    #[test]
    fn advertised_address_comes_from_flags_or_the_recorded_name() {
        let alone = config(&[]);
        assert_eq!(alone.advertised(Some("localhost:7101")).unwrap(), "localhost:7101");
        assert_eq!(alone.advertised(Some("127.0.0.1:7109")).unwrap(), "127.0.0.1:7101");
        let all = Config { listen: "0.0.0.0:7102".into(), ..alone };
        assert_eq!(all.advertised(Some("queue-a:7101")).unwrap(), "queue-a:7102");
        assert!(all.advertised(None).unwrap_err().contains("--advertise HOST:7102"));
        let founder = config(&[(1, "queue-b:7101")]);
        assert_eq!(founder.advertised(Some("queue-a:7101")).unwrap(), "queue-b:7101");
        let advertising = Config { advertise: Some("queue-c:1".into()), ..founder };
        assert_eq!(advertising.advertised(Some("queue-a:7101")).unwrap(), "queue-c:1");
    }

    #[test]
    fn non_loopback_listen_address_requires_the_insecure_flag() {
        let mut open = config(&[(1, "127.0.0.1:7101")]);
        open.listen = "0.0.0.0:7101".into();
        assert!(validation_error(&open).contains("--insecure"));
        open.insecure = true;
        assert_eq!(open.check(), Ok(()));
    }

    #[test]
    fn listen_address_mismatch_is_reported() {
        let same = config(&[(1, "127.0.0.1:7101"), (2, "127.0.0.1:7102")]);
        assert_eq!(same.reached_elsewhere(), None);
        let by_name = Config { listen: "localhost:7101".into(), ..same.clone() };
        assert_eq!(by_name.reached_elsewhere(), None, "the same address by another name");
        let other = Config { listen: "127.0.0.1:7109".into(), ..same.clone() };
        let Some(Elsewhere::Other(text)) = other.reached_elsewhere() else { panic!("not told") };
        for word in ["127.0.0.1:7109", "127.0.0.1:7101", "--listen", "--peers"] {
            assert!(text.contains(word), "{word}: {text}");
        }
        let all = Config { listen: "0.0.0.0:7101".into(), ..same.clone() };
        assert!(matches!(all.reached_elsewhere(), Some(Elsewhere::Wildcard(_))));
        let port = Config { listen: "0.0.0.0:7109".into(), ..same };
        assert!(matches!(port.reached_elsewhere(), Some(Elsewhere::Other(_))));
    }
}
