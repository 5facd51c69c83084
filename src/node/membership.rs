//! Determines a node's id, address and initial Raft state at startup.
//!
//! A node with an empty directory either bootstraps a cluster or joins one.

use std::time::Duration;

use crate::client::call::known_nodes::SEEDS_MAX;
use crate::client::client::{CallOptions, Client};
use crate::client::error::Error;
use crate::clock;
use crate::collections;
use crate::net::connection;
use crate::net::handshake::peer_list;
use crate::node::config::{Config, Join};
use crate::node::fatal_errors::Stop;
use crate::raft::configuration;
use crate::raft::core::Boot;
use crate::raft::message::{Configuration, SnapshotMeta, Voter};
use crate::replica::membership::routes::Route;
use crate::replica::view::{View, published};
use crate::storage::disk::Directory;
use crate::storage::identity::{Keeper, Mark, UNNAMED};
use crate::storage::threads::Recovered;
use crate::tasks::block_on;
use crate::transport::tls::Connector;
use crate::types::{Index, Level, NodeId};
use crate::wire::members::{Applicant, MemberChange, MembersChanged};
use crate::wire::message::{Code, Reply, Request};
use crate::wire::reads::{Findings, Viewpoint};

/// Timeout of one join request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node retries joining. A join needs time because the cluster may still be starting or
/// raising its level. The wait is so long that restarts never reach the start limit of
/// `raftq.service`, so an empty node still starts after a late restore.
const JOIN_TIMEOUT: Duration = Duration::from_secs(120);

/// How long a member waits for the `--join` addresses to identify their cluster.
const IDENTIFY_TIMEOUT: Duration = Duration::from_secs(2);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The pause before a rejected replacement asks once more. The leader considers a node running for
/// one election timeout after its last response, and a script can replace it faster than that.
const REPLACEMENT_PAUSE: Duration = Duration::from_secs(1);

/// The addresses of a node and its cluster.
pub(super) struct Addresses {
    /// The advertised address.
    pub(super) addr: String,
    /// Peer addresses to try in addition to those in the log, sorted by id. Includes this node.
    pub(super) seeds: Vec<(NodeId, String)>,
    /// The addresses for the node's own clients.
    pub(super) addrs: Vec<String>,
    /// Checksum of the peer list. Initial members compare this checksum in the handshake.
    pub(super) peers_crc: u32,
}

pub(super) struct Joiner<'a> {
    pub(super) keeper: &'a Keeper<Directory>,
    pub(super) tls: Option<Connector>,
    /// Sleeps for this long, and returns whether a stop signal arrived.
    pub(super) is_stopped_within: &'a dyn Fn(Duration) -> bool,
}

impl Joiner<'_> {
    /// Determines the addresses, joins if necessary, and stores the node's id in `config`.
    pub(super) fn join_if_needed_and_get_addrs(
        &self,
        config: &mut Config,
        boot: &mut Boot,
    ) -> Result<Addresses, Stop> {
        let (identity, data) = (self.keeper.now(), config.data.display().to_string());
        if identity.is_retired {
            return Err(Stop::Retired(format!(
                "{data} belonged to node {}, which was removed or replaced. That node can never \
                 start again, so the directory can be deleted. To join as a new node, use an \
                 empty directory and --join ADDR",
                identity.node
            )));
        }
        let known = stored_configuration_at(boot, boot.last_index).cloned();
        let joins = config.join.clone().filter(|_| known.is_none() && boot.last_index == Index(0));
        if config.id == UNNAMED {
            config.id = identity.node;
        }
        if joins.is_none() && identity.node != config.id {
            return Err(Stop::Fault(match identity.node {
                UNNAMED => format!(
                    "{data} has an unfinished join: pass --join ADDR, or use an empty directory"
                ),
                owner => format!(
                    "{data} belongs to node {owner}, not node {}: correct --id or --data",
                    config.id
                ),
            }));
        }
        let is_lost = known.is_none() && config.peers.is_empty() && !boot.healing;
        if config.join.is_none() && (is_lost || config.id == UNNAMED) {
            return Err(Stop::Fault(config.no_cluster_error()));
        }
        if identity.never_founds && known.is_none() && config.join.is_none() && !boot.healing {
            return Err(Stop::Fault(format!(
                "{data} is empty, but this node previously found that it is already a cluster \
                 member with a different data directory. This node will not bootstrap a new \
                 cluster. Start it with its original directory, or add --join ADDR --replace. \
                 After raftq recover, add only --join ADDR. To start over without any jobs, \
                 delete {data}"
            )));
        }
        if let (Some(known), Some(join)) = (&known, &config.join) {
            self.check_join_matches_cluster(config, known, join)?;
        }
        let own = known.as_ref().and_then(|known| known.member(config.id));
        let addr = config.advertised(own.map(|member| member.addr))?;
        if let Some(join) = &joins {
            config.id = self.join(config, join, &addr)?;
            boot.healing |= join.replace;
        }
        Ok(build_addresses(config, known.as_ref(), addr))
    }

    /// Retries the join request until the cluster accepts or rejects it. The node starts only after
    /// the membership change is committed.
    fn join(&self, config: &Config, join: &Join, addr: &str) -> Result<NodeId, Stop> {
        // Do not join if this node cannot listen on its address.
        drop(connection::listen(&config.listen).map_err(|error| error.to_string())?);
        if join.replace {
            // The new directory lacks the votes and entries of the old directory. Mark the new
            // directory as healing before the cluster learns about it.
            self.keeper.mark(Mark::Healing).map_err(|error| error.to_string())?;
        }
        let change = MemberChange::Join(Applicant {
            id: Some(config.id).filter(|id| *id != UNNAMED),
            dir: self.keeper.now().dir,
            addr: addr.to_owned(),
            level_max: Level::NEWEST,
            observer: join.observer,
            replace: join.replace,
        });
        let mut addrs = join.addrs.clone();
        if config.heal {
            // The damaged log cannot name the members, and the host in `--join` may be long gone.
            let peers = config.peers.iter().filter(|(id, _)| *id != config.id);
            addrs.extend(peers.map(|(_, at)| at.clone()).filter(|at| !join.addrs.contains(at)));
            addrs.truncate(SEEDS_MAX);
        }
        let MembersChanged { id, voters, .. } = self.send_join_request(&addrs, &change)?;
        self.keeper.name(id).map_err(|error| format!("{}: {error}", config.data.display()))?;
        if join.replace {
            log::info!("this directory now belongs to node {id}");
        } else if join.observer {
            log::info!("this node has joined as node {id}, a non-voting observer");
        } else {
            log::info!(
                "this node has joined as node {id}. It will become a voter once it has kept up \
                 with the leader for 10 s"
            );
            even_number(usize::try_from(voters).unwrap_or_default())
                .inspect(|text| log::warn!("{text}"));
        }
        Ok(id)
    }

    /// Fails if the `--join` addresses belong to a different cluster than the data directory. The
    /// operator could otherwise believe that the node had joined. Sends no request if one of the
    /// addresses is a known peer.
    fn check_join_matches_cluster(
        &self,
        config: &Config,
        known: &Configuration,
        join: &Join,
    ) -> Result<(), String> {
        if join.observer && known.member(config.id).is_some_and(|own| !own.is_observer) {
            log::warn!(
                "--observer has no effect on a voter: to make this node an observer, remove it \
                 from the cluster and rejoin with an empty directory"
            );
        }
        if join.addrs.iter().any(|addr| {
            known.members().any(|it| it.addr == addr && it.dir.is_some() && it.id != config.id)
        }) {
            return Ok(());
        }
        let client = self.build_client(&join.addrs)?;
        let asked = client.call(
            Request::GetClusterStatus(Viewpoint::Local, Findings::Omit),
            CallOptions::timeout(IDENTIFY_TIMEOUT),
        );
        match block_on(asked) {
            Ok(Reply::ClusterStatus(other, _))
                if !other.cluster_id.is_unknown() && other.cluster_id != known.cluster =>
            {
                Err(format!(
                    "{} belongs to cluster {}, but --join points to cluster {}. A node can join \
                     only with an empty directory. Move the directory aside, or omit --join to \
                     keep its jobs",
                    config.data.display(),
                    known.cluster,
                    other.cluster_id
                ))
            }
            Ok(_) | Err(_) => Ok(()),
        }
    }

    fn build_client(&self, addrs: &[String]) -> Result<Client, String> {
        Client::builder()
            .seeds(addrs.iter().cloned())
            .name(concat!("raftq-node/", env!("CARGO_PKG_VERSION")))
            .request_timeout(REQUEST_TIMEOUT)
            .tls_connector(self.tls.clone())
            .build()
            .map_err(|error| error.to_string())
    }

    fn send_join_request(
        &self,
        addrs: &[String],
        change: &MemberChange,
    ) -> Result<MembersChanged, Stop> {
        let client = self.build_client(addrs)?;
        log::info!("asking to join the cluster at {}", addrs.join(", "));
        let until = clock::monotonic() + JOIN_TIMEOUT;
        let mut may_ask_again = matches!(change, MemberChange::Join(new) if new.replace);
        loop {
            let mut pause = RETRY_PAUSE;
            match block_on(client.change_members(change.clone())) {
                Ok(done) => return Ok(done),
                Err(Error::Refused { refusal, .. })
                    if may_ask_again && refusal.code == Code::FailedPrecondition =>
                {
                    (may_ask_again, pause) = (false, REPLACEMENT_PAUSE);
                }
                Err(Error::Refused { refusal, .. }) if !refusal.is_retryable() => {
                    return Err(Stop::Fault(format!("this node cannot join: {}", refusal.message)));
                }
                Err(error) if error.is_retryable() && clock::monotonic() < until => {
                    log::warn!("this node has not joined yet, and will retry: {error}");
                }
                Err(error) => {
                    return Err(Stop::Fault(format!(
                        "this node cannot join: {error}. It is safe to repeat the command. If most \
                         nodes have permanently lost their data, see raftq recover --help. If \
                         there is no cluster yet, see raftq cluster init --help"
                    )));
                }
            }
            if (self.is_stopped_within)(pause) {
                return Err(Stop::Fault("this node was stopped before it could join".into()));
            }
        }
    }
}

/// Returns a warning if the number of voters is even.
#[must_use]
pub fn even_number(voters: usize) -> Option<String> {
    let both = if voters == 2 { "; both must be up" } else { "" };
    (voters > 0 && voters.is_multiple_of(2)).then(|| {
        format!("{voters} nodes tolerate no more failures than a cluster with one node fewer{both}")
    })
}

fn build_addresses(config: &Config, known: Option<&Configuration>, addr: String) -> Addresses {
    let given = config.peers_sorted();
    let voters = known.iter().flat_map(|known| &known.voters);
    let voters: Vec<_> = voters.map(|voter| (voter.id, voter.addr.clone())).collect();
    if known.is_some() && config.join.is_none() && !given.is_empty() && given != voters {
        log::warn!(
            "the current members ({}) differ from the peers that this node was started with. Add \
             --join ADDR, so that the node does not bootstrap a second cluster if its data \
             directory is lost",
            peer_list(&voters)
        );
    }
    if known.is_some() || config.join.is_none() {
        even_number(known.map_or(given.len(), |_| voters.len()))
            .inspect(|text| log::warn!("{text}"));
    }
    let compared = if given.is_empty() { &voters } else { &given };
    let mut seeds: Vec<_> = given.iter().filter(|(id, _)| *id != config.id).cloned().collect();
    seeds.push((config.id, addr.clone()));
    collections::sort_by(&mut seeds, Ord::cmp);
    let joined = config.join.iter().flat_map(|join| &join.addrs);
    let mut addrs: Vec<String> = Vec::new();
    // If this node has moved, another cluster may listen at its former address.
    let members = voters.iter().chain(&seeds);
    for each in members.map(|(id, at)| if *id == config.id { &addr } else { at }).chain(joined) {
        if !addrs.contains(each) {
            addrs.push(each.clone());
        }
    }
    addrs.truncate(SEEDS_MAX);
    Addresses { peers_crc: crc32fast::hash(peer_list(compared).as_bytes()), addr, seeds, addrs }
}

/// Builds the initial Raft state from the recovered data. `founders` must be sorted. A joining node
/// has no founders.
pub(crate) fn build_boot_state(
    founders: &[(NodeId, String)],
    recovered: Recovered,
    snapshot: Option<SnapshotMeta>,
) -> Result<Boot, String> {
    let configurations = recovered
        .configurations
        .iter()
        .map(|(index, data)| match configuration::decode(data) {
            Ok(configuration) => Ok((*index, configuration)),
            Err(error) => Err(format!("cannot decode the configuration at {index}: {error}")),
        })
        .collect::<Result<Vec<_>, _>>()?;
    let voters = founders.iter().map(|(id, addr)| Voter { id: *id, addr: addr.clone(), dir: None });
    Ok(Boot {
        hard_state: recovered.hard_state,
        applied_index: snapshot.as_ref().map_or(Index(0), |meta| meta.index),
        snapshot,
        configuration: Configuration { voters: voters.collect(), ..Configuration::default() },
        first_index: recovered.first_index,
        last_index: recovered.last_index,
        runs: recovered.runs,
        tail: recovered.tail,
        configurations,
        commit_index: recovered.commit_index,
        healing: recovered.healing,
    })
}

/// Returns the newest stored configuration at or before `up_to`. Falls back to the snapshot's
/// configuration.
fn stored_configuration_at(boot: &Boot, up_to: Index) -> Option<&Configuration> {
    let mut newest_first = boot.configurations.iter().rev();
    let found = newest_first.find(|(index, _)| boot.applied_index < *index && *index <= up_to);
    found.map(|(_, known)| known).or(boot.snapshot.as_ref().map(|meta| &meta.configuration))
}

/// Returns the view before the first turn.
pub(crate) fn initial_view(node: NodeId, boot: &Boot) -> View {
    let at = |index| stored_configuration_at(boot, index).unwrap_or(&boot.configuration);
    let configuration = published(at(boot.last_index), at(boot.commit_index));
    View {
        node,
        leads: false,
        term: boot.hard_state.term,
        leader: None,
        routes: Route::to_members(&configuration),
        configuration,
        last_index: boot.last_index,
        ready: false,
        healing: boot.healing,
        stopping: false,
    }
}
