//! The `node` subcommand: its options, and the configuration built from them.

#[cfg(feature = "tls")]
pub mod join;
#[cfg(feature = "tls")]
mod ticket_address;

use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use clap::builder::BoolishValueParser;

use crate::bench::local_cluster::end_with_stdin;
use crate::cli::support::exit::Failure;
use crate::format::values::{self, Addresses, Peers};
use crate::jobs::command::Limits;
use crate::jobs::options::Tags;
use crate::node::backups::Timetable;
use crate::node::config::{Config, Elsewhere, Join};
use crate::node::memory::warn_if_oom_kills_cgroup;
use crate::node::prerequisites::{self, StartError};
use crate::node::process;
use crate::storage::identity::UNNAMED;
use crate::types::{NodeId, Tag};
use crate::worker::equipment::{self, EquipmentArgs};
use crate::worker::guard::environment::CommandDefaults;
use crate::worker::owner_accounts;
use crate::worker::user::User;

const EXAMPLES: &str = "\
Example: three nodes on this host, each in its own terminal:
  PEERS=1=127.0.0.1:7101,2=127.0.0.1:7102,3=127.0.0.1:7103
  raftq node --id 1 --listen 127.0.0.1:7101 --peers $PEERS --data raftq-data-1
  raftq node --id 2 --listen 127.0.0.1:7102 --peers $PEERS --data raftq-data-2
  raftq node --id 3 --listen 127.0.0.1:7103 --peers $PEERS --data raftq-data-3

Add a fourth node, and replace node 3 after its disk was lost:
  raftq node --join 127.0.0.1:7101 --listen 127.0.0.1:7104 --data raftq-data-4
  raftq node --id 3 --join 127.0.0.1:7101 --replace --listen 127.0.0.1:7103 --data raftq-data-3

You can also start three nodes with `scripts/cluster.sh 3`. To restart a node, use the same \
command line. A node that was removed or replaced exits with code 10.

After SIGTERM, a node starts no more jobs, lets running jobs finish (see --grace), transfers \
leadership and exits with code 0. The log goes to stderr; set RUST_LOG=debug for more detail.";

/// Options of `node`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct NodeArgs {
    /// This node's id: 1 or more, and never reused. It is required to bootstrap a cluster or
    /// replace a node.
    #[arg(long, value_name = "N", value_parser = parse_id, allow_negative_numbers = true)]
    pub id: Option<u64>,

    /// The address to listen on for other nodes and all clients, including `nc` and `curl`.
    #[arg(long, value_name = "HOST:PORT", value_parser = values::address)]
    pub listen: String,

    /// The address at which others reach this node [default: its entry in --peers, or else the
    /// --listen address].
    ///
    /// To move a node, start it with its new address. The cluster records the change automatically.
    #[arg(long, value_name = "HOST:PORT", value_parser = values::address)]
    pub advertise: Option<String>,

    /// The initial members of a new cluster, including this node.
    ///
    /// Give every node the same list. Bootstrap waits until all of them are running. After that,
    /// the list only supplies extra addresses to try. If all of them lose their data, they
    /// bootstrap again, so use `raftq cluster init` and --join in production.
    #[arg(long, value_name = "1=HOST:PORT,...", value_parser = values::peers)]
    pub peers: Option<Peers>,

    /// Join the cluster at these addresses, or with a ticket from `raftq cluster invite`.
    ///
    /// Joining requires an empty data directory. A ticket contains the node's id and the addresses.
    /// Use @FILE to read the ticket from a file. The node uses the ticket to fetch a certificate
    /// into the --tls directory [default: DATA-tls]. An initial member with only a ticket helps to
    /// bootstrap the cluster, as with --peers.
    #[arg(long, value_name = "ADDRS|TICKET", value_parser = values::addresses)]
    pub join: Option<Addresses>,

    /// Replace the node given by --id, whose data is lost. This is rejected while the old node is
    /// running.
    #[arg(long, requires = "join")]
    pub replace: bool,

    /// Join as a non-voting node, which can be at a distant site. The node runs commands, and
    /// serves reads, `raftq watch` and /metrics.
    #[arg(long, requires = "join")]
    pub observer: bool,

    /// The directory for this node's log and snapshots.
    ///
    /// The directory is created if its parent exists. Avoid /tmp, which systems clean up. Never
    /// restore an older copy of the directory, because the copy lacks the node's later votes. If
    /// the directory is lost, use --replace.
    #[arg(long, value_name = "DIR")]
    pub data: PathBuf,

    /// Repair damaged data by copying it from the other nodes.
    ///
    /// Damaged files are set aside, not deleted. Pass this flag for one start only. Until the
    /// repair is complete, the node neither votes nor counts towards a quorum.
    #[arg(long)]
    pub heal: bool,

    /// Read options from a TOML file whose keys are the long flags. Flags and environment variables
    /// override the file.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,

    /// Slots for commands on this node; 0 runs none, and `auto` is one per usable core. A command
    /// takes one by default.
    #[arg(long, value_name = "N", default_value_t = 4, allow_negative_numbers = true)]
    #[arg(value_parser = equipment::parse_slots)]
    pub slots: u32,

    /// A tag that jobs can require with submit --tag, such as gpu or zone=a (repeatable, up to 16).
    #[arg(long = "tag", value_name = "TAG")]
    pub tags: Vec<Tag>,

    /// An additional host name that browsers may use for this node, such as the name of a proxy
    /// (repeatable).
    ///
    /// IP addresses, localhost and the host names in --advertise, --peers and --join are always
    /// allowed. So are the host names of the voters that the node knows at startup.
    #[arg(long = "ui-host", value_name = "NAME")]
    pub ui_hosts: Vec<String>,

    /// Allow remote access without TLS or tokens: anyone who can connect can run any command as
    /// this user.
    ///
    /// With --require-token, this allows plain text, but callers still need a token.
    #[arg(long)]
    pub insecure: bool,

    /// Encrypt remote connections with the certificates in this directory.
    ///
    /// The directory contains ca.crt, node.crt and node.key from `raftq cert init`. The node
    /// reloads them when they change. Add --insecure to also accept plaintext until all nodes have
    /// certificates.
    ///
    /// If changed files are invalid, the node keeps the previous ones, and logs `certificate reload
    /// failed`. A new ca.crt closes the connections that it no longer verifies.
    #[arg(long, value_name = "DIR")]
    pub tls: Option<PathBuf>,

    /// Run commands as this user, so that they cannot read the node's keys. The node must run as
    /// root, with CAP_CHOWN, CAP_KILL, CAP_SETGID and CAP_SETUID.
    ///
    /// In a user namespace, the user and its groups must be mapped. Commands inherit no
    /// capabilities or descriptors.
    #[arg(long, value_name = "USER")]
    pub run_as: Option<User>,

    /// Run each command as its owner, whose account must be in this Unix group (see `raftq auth
    /// owners`).
    ///
    /// The account has the owner's name and a uid of at least 1000, or the attempt fails. Commands
    /// without an owner use --run-as, which is required. So do those of an admin, unless they are
    /// submitted with --owner. Every admin can therefore act as every member of the group.
    #[arg(long, value_name = "UNIXGROUP")]
    pub run_as_owner: Option<String>,

    /// Give every user of this host full access without a token. They can then run commands as the
    /// node's user.
    #[arg(long)]
    pub trust_local: bool,

    /// Let root and the node's user connect to loopback without a token from any program, such as
    /// curl, nc or a browser.
    ///
    /// The node then identifies a caller by the owner of its TCP socket. A proxy or tunnel that one
    /// of these users runs therefore makes all of its callers admins. The command line and the
    /// libraries do not need this flag.
    #[arg(long, env = "RAFTQ_TRUST_SOCKET_OWNER", value_parser = BoolishValueParser::new())]
    pub trust_socket_owner: bool,

    /// Require a credential from every TCP caller, even with `auth off`, --insecure or
    /// --trust-socket-owner.
    ///
    /// Root and the node's user can still use the command line, the libraries and DATA/raftq.sock
    /// on the node's host. This flag cannot be combined with --trust-local.
    #[arg(long, env = "RAFTQ_REQUIRE_TOKEN", value_parser = BoolishValueParser::new())]
    pub require_token: bool,

    /// Serve /metrics without a token.
    #[arg(long)]
    pub open_metrics: bool,

    /// How long running commands may continue after the node receives SIGTERM. Unfinished jobs are
    /// then requeued.
    ///
    /// This time includes stopping the commands. With the default of 10s, a command gets SIGTERM
    /// after 4 s and SIGKILL after 9 s. The last tenth of the time (at most 1 s) is reserved for
    /// requeuing jobs. The time between the two signals is the job's --kill-after value. If the job
    /// has none, it is half of --grace (at most 5 s).
    #[arg(long, value_name = "DUR", default_value = "10s", value_parser = values::duration, allow_hyphen_values = true)]
    pub grace: Duration,

    /// Exit when stdin closes, so that the node does not outlive its parent program.
    #[arg(long, hide = true)]
    pub end_with_stdin: bool,

    /// The least amount of log to keep, even if a snapshot covers it.
    ///
    /// A lagging node catches up from this log, unless the log may not fit on its disk, or the
    /// quorum needs that node and a snapshot is much smaller. A node whose own disk is nearly full
    /// keeps less.
    ///
    /// The defaults of --segment and --snapshot-at are derived from this size.
    #[arg(long, value_name = "SIZE", default_value = "64MiB", value_parser = values::size, allow_hyphen_values = true)]
    #[arg(help_heading = "Storage")]
    pub log_keep: u64,

    /// Size of one log file [default: --log-keep, between 1MiB and 16MiB].
    #[arg(long, value_name = "SIZE", value_parser = values::size, allow_hyphen_values = true)]
    #[arg(help_heading = "Storage")]
    pub segment: Option<u64>,

    /// Write a snapshot after the log has grown by this much [default: twice --log-keep, between
    /// 1MiB and 128MiB].
    ///
    /// If the last snapshot is larger than this, its size is the threshold instead. A snapshot of
    /// up to 128MiB is also written after 1,000 entries, as soon as those entries are at least as
    /// large as the snapshot.
    #[arg(long, value_name = "SIZE", value_parser = values::size, allow_hyphen_values = true)]
    #[arg(help_heading = "Storage")]
    pub snapshot_at: Option<u64>,

    /// Memory for the recent changes that `raftq watch` can replay. Each change uses about 40
    /// bytes.
    ///
    /// Reads with `--at-index` use additional memory, up to twice this size. Such reads can go back
    /// about 100,000 jobs, but no further than the log on disk.
    #[arg(long, value_name = "SIZE", default_value = "32MiB", value_parser = values::size, allow_hyphen_values = true)]
    #[arg(help_heading = "Storage")]
    pub history: u64,

    /// Number of finished jobs to keep for `get` and `list`.
    ///
    /// The first leader of a new cluster stores the limits in this section for all nodes. Change
    /// them later with `raftq cluster limits`.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 100_000,
        value_parser = values::number,
        allow_negative_numbers = true,
        help_heading = "Limits of the cluster"
    )]
    pub finished_keep: u64,

    /// How long to keep a finished job.
    #[arg(long, value_name = "DUR", default_value = "7d", value_parser = values::duration, allow_hyphen_values = true)]
    #[arg(help_heading = "Limits of the cluster")]
    pub finished_age: Duration,

    /// Maximum total size of the finished jobs to keep. It takes precedence over the count and the
    /// age.
    #[arg(long, value_name = "SIZE", default_value = "256MiB", value_parser = values::size, allow_hyphen_values = true)]
    #[arg(help_heading = "Limits of the cluster")]
    pub finished_bytes: u64,

    /// How long to keep a failed job in the dead-letter queue.
    #[arg(long, value_name = "DUR", default_value = "180d", value_parser = values::duration, allow_hyphen_values = true)]
    #[arg(help_heading = "Limits of the cluster")]
    pub dead_age: Duration,

    /// Maximum total size of the dead-letter queue. It takes precedence over the age.
    #[arg(long, value_name = "SIZE", default_value = "512MiB", value_parser = values::size, allow_hyphen_values = true)]
    #[arg(help_heading = "Limits of the cluster")]
    pub dead_bytes: u64,

    /// The memory limit for all stored data. Above this limit, submits are rejected
    /// (RESOURCE_EXHAUSTED).
    ///
    /// Submits are rejected earlier if a node or its cgroup is short of memory.
    #[arg(long, value_name = "SIZE", default_value = "4GiB", value_parser = values::size, allow_hyphen_values = true)]
    #[arg(help_heading = "Limits of the cluster")]
    pub resident_max: u64,

    /// Scheduled backups.
    #[command(flatten)]
    pub backups: Timetable,

    /// Defaults for commands.
    #[command(flatten)]
    pub commands: CommandDefaults,

    /// Resources and full output.
    #[command(flatten)]
    pub equipment: EquipmentArgs,
}

fn parse_id(text: &str) -> Result<u64, String> {
    match values::number(text)? {
        0 => Err("a node id must be 1 or more".into()),
        id => Ok(id),
    }
}

/// Converts the options into a configuration, without validating it.
#[must_use]
pub fn config(args: NodeArgs) -> Config {
    Config {
        id: args.id.map_or(UNNAMED, NodeId),
        listen: args.listen,
        peers: args.peers.map(|peers| peers.0).unwrap_or_default(),
        advertise: args.advertise,
        join: args.join.map(|addrs| Join {
            addrs: addrs.0,
            replace: args.replace,
            observer: args.observer,
        }),
        data: args.data,
        heal: args.heal,
        slots: args.slots,
        tags: Tags::new(args.tags.iter().cloned()),
        ui_hosts: args.ui_hosts,
        insecure: args.insecure,
        trust_local: args.trust_local,
        trust_socket_owner: args.trust_socket_owner,
        tls: args.tls,
        run_as: args.run_as,
        commands: args.commands,
        open_metrics: args.open_metrics,
        backups: args.backups,
        log_keep_bytes: args.log_keep,
        // The log is freed in whole segments, and only up to a snapshot. A small log therefore
        // needs small segments and frequent snapshots.
        segment_bytes: args.segment.unwrap_or(args.log_keep.clamp(1 << 20, 16 << 20)),
        snapshot_bytes_min: args
            .snapshot_at
            .unwrap_or(args.log_keep.saturating_mul(2).clamp(1 << 20, 128 << 20)),
        history_bytes_max: args.history,
        limits: Limits {
            finished_count_max: args.finished_keep,
            finished_age_ms_max: values::whole_ms(args.finished_age),
            finished_bytes_max: args.finished_bytes,
            dead_age_ms_max: values::whole_ms(args.dead_age),
            dead_bytes_max: args.dead_bytes,
            resident_bytes_max: args.resident_max,
            ..Limits::default()
        },
        grace: args.grace,
    }
}

/// Rejects contradictory options for authentication and accounts.
pub(in crate::cli) fn check_auth_options(args: &NodeArgs) -> Result<(), String> {
    if let Some(group) = &args.run_as_owner {
        let dirs = [Some(args.data.as_path()), args.equipment.output_dir.as_deref()];
        owner_accounts::check_run_as_owner(group, args.run_as.as_ref(), dirs)?;
    }
    if args.require_token && args.trust_local {
        return Err(
            "--trust-local contradicts --require-token: remove one of them. The container \
             image sets --require-token; to turn it off, set RAFTQ_REQUIRE_TOKEN=false"
                .into(),
        );
    }
    if args.require_token && args.insecure && args.tls.is_none() {
        let peers = args.peers.iter().flat_map(|peers| &peers.0).map(|(_, addr)| addr);
        let own = args.advertise.as_ref().unwrap_or(&args.listen);
        let joined = args.join.iter().flat_map(|addrs| addrs.0.iter().chain([own]));
        check_peers_share_host(peers.chain(joined).map(String::as_str))?;
    }
    Ok(())
}

/// Checks that nodes at these addresses can authenticate each other without certificates under
/// `--require-token`. They can only if they share a host.
fn check_peers_share_host<'a>(addrs: impl IntoIterator<Item = &'a str>) -> Result<(), String> {
    let mut hosts = addrs.into_iter().map(|addr| {
        let host = addr.rsplit_once(':').map_or(addr, |(host, _port)| host);
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        if ip.is_ok_and(|ip| ip.is_loopback()) { "localhost" } else { host }
    });
    let first = hosts.next().unwrap_or_default();
    let Some(other) = hosts.find(|host| *host != first) else { return Ok(()) };
    Err(format!(
        "--require-token overrides --insecure, so the nodes on {first} and {other} cannot \
         authenticate each other: use --tls. To admit everybody instead, remove --require-token \
         (in the container image, set RAFTQ_REQUIRE_TOKEN=false)"
    ))
}

/// Runs a node until it stops, and returns the exit code. Fails if the options are invalid. Also
/// fails after a timeout waiting for the listen address or a directory.
pub fn run(args: NodeArgs) -> Result<i32, Failure> {
    check_auth_options(&args).map_err(Failure::usage)?;
    args.equipment.validation_error(args.slots).map_or(Ok(()), |why| Err(Failure::usage(why)))?;
    let (ends_with_stdin, requires_token) = (args.end_with_stdin, args.require_token);
    let (equipment, owner_group) = (args.equipment.clone(), args.run_as_owner.clone());
    let config = config(args);
    if ends_with_stdin && let Err(error) = end_with_stdin() {
        return Err(Failure::other(format!(
            "cannot start the node with --end-with-stdin: {error}"
        )));
    }
    prerequisites::wait_for_prerequisites(&config).map_err(|error| match error {
        StartError::Invalid(why) => {
            Failure::usage(why).hint("For the options and an example: raftq node --help")
        }
        StartError::Unavailable(why) => Failure::other(why),
    })?;
    match config.reached_elsewhere() {
        None => {}
        Some(Elsewhere::Wildcard(text)) => log::info!("{text}"),
        Some(Elsewhere::Other(text)) => log::warn!("{text}"),
    }
    if config.slots > 0 {
        warn_if_oom_kills_cgroup("Set --slots 0 and run jobs in workers with their own containers");
    }
    Ok(process::run_node(config, requires_token, &equipment, owner_group))
}
