//! `cluster init`: founds a cluster of one in a node's data directory, for other nodes to join.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;

use crate::cli::backup::new_cluster::{DataDir, is_listening};
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::Out;
use crate::cli::{config, node};
use crate::clock;
use crate::format::number::Number;
use crate::jobs::command::{Command, Stamped};
use crate::net::tls::node_id_from_certificate;
use crate::node::config::Config;
use crate::queue::machine::Machine;
use crate::raft::message::Configuration;
use crate::storage::backup::Head;
use crate::storage::identity::{self, UNNAMED};
use crate::types::{Index, Level, NodeId, Term};

const EXAMPLES: &str = "\
Examples:
  raftq cluster init && systemctl enable --now raftq
  raftq cluster init -- --listen 127.0.0.1:7101 --data raftq-data

The complete procedure is in docs/operations.md.";

/// Options of `cluster init`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct InitArgs {
    /// The first node's config file [default: /etc/raftq/raftq.toml, unless you pass flags].
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// The flags of `raftq node` with which that node will start.
    #[arg(last = true, value_name = "FLAG")]
    pub flags: Vec<OsString>,
}

pub(super) fn run(
    args: &InitArgs,
    grammar: fn() -> clap::Command,
    json: bool,
    out: &mut Out,
) -> Outcome {
    let packaged = args.flags.is_empty().then_some(Path::new(config::NODE_FILE));
    let file = args.config.as_deref().or(packaged);
    let config = node::config(config::node_args_without_ticket(file, &args.flags, grammar)?);
    let id = founder_id(&config)?;
    let addr = config.advertised(None).map_err(Failure::usage)?;
    check_no_cluster_exists(&config)?;

    // These are the first entries that the leader of a cluster with `--peers` proposes.
    let (mut machine, now) = (Machine::new(), clock::wall());
    machine.apply(Index(1), &Stamped { now, command: Command::SetLimits(config.limits) });
    machine.apply_level(Index(2), Level::NEWEST);
    let origin = Head::of(&machine, &Configuration::default(), id, Term(0), now);
    let (meta, _) = DataDir::create(&config.data)?.install(&origin, machine, id, &addr)?;

    let (cluster, data) = (meta.configuration.cluster.to_string(), config.data.display());
    narrate(&format!(
        "raftq: {data} is node {id} of the new cluster {cluster}. Start this node, and then let \
         the others join {addr}"
    ));
    if json {
        out.json(&json!({"cluster_id": cluster, "data": data.to_string(), "node": Number(id.0)}))?;
    }
    out.flush().map(|()| Exit::Ok)
}

/// Returns the node's id, if its settings are those of a founder.
fn founder_id(config: &Config) -> Result<NodeId, Failure> {
    if !config.peers.is_empty() {
        return Err(Failure::usage("this node has `peers`, so it would found a cluster by itself")
            .hint("List the nodes' addresses in `join` instead, as in docs/operations.md"));
    }
    if config.join.as_ref().is_some_and(|join| join.replace || join.observer) {
        return Err(Failure::usage("a node with `replace` or `observer` cannot found a cluster"));
    }
    let certified = config.tls.as_deref().and_then(node_id_from_certificate);
    Ok(Some(config.id).filter(|id| *id != UNNAMED).or(certified).unwrap_or(NodeId(1)))
}

/// An empty node opens its port only after it has joined, so any listener may be a member.
fn check_no_cluster_exists(config: &Config) -> Result<(), Failure> {
    if config.data.join(identity::NAME).exists() {
        return Err(Failure::at_path(&config.data, "it belongs to a node; nothing was changed")
            .hint("To start over without its jobs, stop the node and move the directory aside"));
    }
    let mut addrs = config.join.iter().flat_map(|join| &join.addrs);
    let Some(addr) = addrs.find(|addr| is_listening(addr)) else { return Ok(()) };
    Err(Failure::other(format!("a node already responds at {addr}; nothing was changed"))
        .hint(format!("The cluster may exist: raftq --addrs {addr} cluster status"))
        .hint("If this node has lost its data, replace it, as in docs/members.md"))
}
