//! Starts a node's storage, threads and sockets, and shuts them down in order.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_global_executor::{GlobalExecutorConfig, init_with_config};
use async_std::channel;
use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use futures::FutureExt;
use rustix::process::geteuid;
use signal_hook::consts::{SIGHUP, SIGTERM};

use crate::clock;
use crate::net::auth::job_token::JobTokens;
use crate::net::auth::{Auth, Trust};
use crate::net::executors;
use crate::net::full_output;
use crate::net::http::health;
use crate::net::inbox::{ReplyTo, lanes};
use crate::net::local_socket::LocalSocket;
use crate::net::metrics::Metrics;
use crate::net::output_source::Outputs;
use crate::net::server::{self, Net};
use crate::net::shared::{
    BudgetSizes, Info, Leaders, NetConfig, Patience, Shared, Verdict, ViewCell,
};
use crate::net::tls::{CA, CERTIFICATE};
use crate::node::certificates;
use crate::node::config::Config;
use crate::node::fatal_errors::{Stop, contradiction_error, spawn_essential_thread};
use crate::node::file_limit;
use crate::node::job_output::{LiveOutputs, NodeOutputs};
use crate::node::membership::{Addresses, Joiner, build_boot_state, initial_view};
use crate::node::memory::{self, Lookout};
use crate::node::raft_thread::{Control, RaftThread};
use crate::node::relay::LeaderRelay;
use crate::node::repair::Repairs;
use crate::node::snapshots::{Files, load_newest};
use crate::node::systemd::Notifier;
use crate::node::worker_host::NodeHost;
use crate::queue::machine::Machine;
use crate::raft::core::{Boot, Config as RaftConfig};
use crate::raft::message::SnapshotMeta;
use crate::replica::core::{Config as ReplicaConfig, Replica};
use crate::replica::input::Turn;
use crate::replica::view::Notice;
use crate::storage::contradiction;
use crate::storage::disk::Directory;
use crate::storage::error::{OpenError, recovery_advice_without_majority};
use crate::storage::healing;
use crate::storage::identity::{Keeper, UNNAMED};
use crate::storage::log::Options;
use crate::storage::permissions::unwritable_dir_advice;
use crate::storage::threads::{BACKGROUND, Event, Opened, Storage, open};
use crate::tasks::{self, Probe, block_on};
use crate::transport::dns::Names;
use crate::types::{DirId, Incarnation, Level, NodeId, WorkerId};
use crate::web::site::{Pages, SiteConfig};
use crate::worker::equipment::{EquipmentArgs, WorkerSetup};
use crate::worker::huge_pages;
use crate::worker::hung_paths;
use crate::worker::live_output::Live;
use crate::worker::orphans::end_survivors;
use crate::worker::output_files::Janitor;
use crate::worker::owner_accounts;
use crate::worker::runner::{self, Jobs, Runner};
use crate::worker::stop_signals;
use crate::worker::user::User;
use crate::worker::working_directory;

/// Maximum queued notices for the built-in worker. If the queue overflows, all of the worker's
/// assignments are resent.
const NOTICES_MAX: usize = 4096;

/// Maximum queued storage events. Apart from reads, at most three tasks are pending: a batch, a
/// snapshot and a release.
const STORAGE_EVENTS_MAX: usize = 1024;

/// The threads that a node reserves for reads and files, and for backups and snapshots.
const BLOCKING_THREADS: usize = 4;
const BACKGROUND_THREADS: usize = 2;

/// How long a stopping node waits for a leadership transfer.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(1);

/// How often a probe checks whether the Raft thread has run.
const PROBE_PAUSE: Duration = Duration::from_millis(20);

/// How long sessions may take to send their last responses.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a node and returns its exit code, which is 0 after SIGTERM or SIGINT. A fatal error is
/// logged and determines the exit code. If `requires_token` is set, the node trusts no TCP caller
/// based on its uid.
pub(crate) fn run_node(
    config: Config,
    requires_token: bool,
    equipment: &EquipmentArgs,
    owner_group: Option<String>,
) -> i32 {
    let notifier = Notifier::start();
    let files = file_limit::raise_open_file_limit();
    huge_pages::turn_off();
    start_executor();
    let started = file_limit::checked_connection_limit(
        files,
        file_limit::node_count_for_fd_budget(files, config.peers.len()),
        config.slots,
    )
    .map_err(Stop::Fault)
    .and_then(|connections_max| {
        Node::start(config, requires_token, equipment, owner_group, connections_max)
    });
    match started {
        Ok(node) => node.run(&notifier),
        Err(why) => {
            log::error!("{why}");
            notifier.notify_failed(&why.to_string());
            why.exit_code()
        }
    }
}

/// Starts one socket thread per two cores. The other cores remain for the Raft thread and the disk.
/// More socket threads would cost more in wakeups than they gain. Blocking work has its own
/// threads.
fn start_executor() {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    init_with_config(
        GlobalExecutorConfig::default()
            .with_env_var("ASYNC_STD_THREAD_COUNT")
            .with_min_threads((cores / 2).max(1))
            .with_thread_name_fn(|| "sockets".to_owned()),
    );
}

/// A running node must not depend on new threads, because its commands can exhaust the task limit.
fn reserve_threads() -> std::io::Result<()> {
    tasks::reserve_threads(BLOCKING_THREADS)?;
    BACKGROUND.reserve_threads(BACKGROUND_THREADS)
}

/// A smaller cluster has no majority without the healing node.
const HEALING_NODES_MIN: usize = 3;

/// Opens the data directory. With `--heal`, moves damaged files aside.
fn open_data_dir(
    config: &Config,
    options: &Options,
    events: Sender<Event>,
) -> Result<Opened, Stop> {
    if contradiction::is_marked(&Directory::new(&config.data)) {
        return Err(contradiction_error(&config.data));
    }
    // The number of members cannot be read from a damaged log. With `--join`, assume that there are
    // enough peers to heal from.
    let nodes = if config.join.is_some() { HEALING_NODES_MIN } else { config.peers.len().max(1) };
    // A joining node records its id only after the cluster has agreed.
    let id = if config.join.is_some() { UNNAMED } else { config.id };
    let explain = |error: OpenError| match error.needs_other_program() {
        true => Stop::OtherProgram(error.to_string()),
        false => Stop::Fault(explain_open_error(&error, &config.data, nodes)),
    };
    if !config.heal || nodes < HEALING_NODES_MIN {
        return open(&config.data, id, options, events).map_err(explain);
    }
    let (opened, aside) = healing::open(&config.data, id, options, events).map_err(explain)?;
    match aside {
        Some(aside) => log::warn!(
            "moved the damaged files to {}; delete them when you no longer need them",
            config.data.join(&aside.into).display()
        ),
        None if opened.recovered.healing => {}
        None => log::info!("--heal: nothing is damaged, starting normally"),
    }
    Ok(opened)
}

fn explain_open_error(error: &OpenError, data: &Path, nodes: usize) -> String {
    if let OpenError::Io { error: cause, .. } = error
        && let Some(advice) = unwritable_dir_advice(cause, data)
    {
        return format!("{error}. {advice}");
    }
    match error.advice(data) {
        Some(_) if error.can_heal() && nodes < HEALING_NODES_MIN => format!(
            "{error}. A node in a cluster of {nodes} cannot be healed, because the remaining \
             nodes do not form a majority. If there are more members than --peers lists, use \
             --heal --join ADDR. Run `raftq doctor --data {}` for details. {}",
            data.display(),
            recovery_advice_without_majority(data)
        ),
        Some(advice) => format!("{error}. {advice}"),
        None => error.to_string(),
    }
}

/// Scales buffers to the available memory. Logs a message if that memory is less than
/// `--resident-max`.
fn scale_buffers_to_memory(config: &mut Config) -> (Lookout, RaftConfig) {
    let lookout = Lookout::new(Path::new("/"));
    let mut raft_config = RaftConfig::new(config.id);
    if let Some(lowest) = lookout.lowest() {
        memory::fit(lowest.limit_bytes, config, &mut raft_config);
        if lowest.limit_bytes < config.limits.resident_bytes_max {
            log::info!(
                "{lowest} is less than --resident-max: submits are rejected when less than {} MiB \
                 are free",
                lowest.reserve_bytes() >> 20
            );
        }
    }
    (lookout, raft_config)
}

/// Loads the newest snapshot, and fails before memory runs out.
fn load_snapshot_checking_memory(
    storage: &Storage,
    lookout: &Lookout,
    data: &Path,
) -> Result<(Option<SnapshotMeta>, Machine), String> {
    let snapshot_bytes = storage.snapshots().newest().map_or(0, |file| file.bytes);
    let before = lookout.look();
    let mut look = |loaded| match (&before, lookout.look()) {
        (Some(before), Some(now)) => memory::check_load(before, &now, loaded, snapshot_bytes),
        _ => Ok(()),
    };

    load_newest(&storage.snapshots(), storage.log_first(), data, &mut look)
}

fn log_startup_state(id: NodeId, boot: &Boot) {
    log::info!(
        "node {id} is starting: log {} to {}, snapshot at {}, term {}",
        boot.first_index,
        boot.last_index,
        boot.applied_index,
        boot.hard_state.term
    );
    if boot.healing {
        log::warn!(
            "this node is healing: it will not vote or count towards a quorum until it has \
             caught up with a leader confirmed by a majority of the other nodes"
        );
    }
}

fn start_replica(
    config: &Config,
    raft_config: RaftConfig,
    storage: &Storage,
    boot: Boot,
    machine: Machine,
) -> Replica<ReplyTo> {
    let turn = Turn { now: clock::ticks(), wall: clock::wall() };
    let replica_config = ReplicaConfig {
        raft: RaftConfig { id: config.id, ..raft_config },
        dir: storage.keeper().now().dir,
        level_max: Level::NEWEST,
        limits: config.limits,
        snapshot_bytes_min: config.snapshot_bytes_min,
        history_bytes_max: config.history_bytes_max,
        snapshot_bytes: storage.snapshots().newest().map_or(0, |file| file.bytes),
        seed: fastrand::u128(..),
    };
    let mut replica = Replica::new(replica_config, boot, machine, turn);
    replica.set_credential_lookup(ReplyTo::credential);
    replica.set_submitter_lookup(ReplyTo::submitter);
    replica
        .set_commands_run_as_admin(config.slots > 0 && command_user_if_different(config).is_none());
    let [former_bytes, _newest] = storage.snapshots().two_newest_sizes();
    replica.set_previous_snapshot_bytes(former_bytes);
    replica.set_recovered_log_sizes(storage.log_sizes());
    if let Some(disk) = memory::measure_disk_space(&config.data) {
        replica.set_lack_of_inodes(disk.lacks_inodes);
        disk.space.into_iter().for_each(|space| replica.look_at_disk(space));
    }
    replica
}

struct Node {
    config: Config,
    net: Arc<Net>,
    shared: Arc<Shared>,
    control: Sender<Control>,
    /// The Raft thread's result. The channel closes when the thread exits.
    ended: Receiver<Result<(), Stop>>,
    signals: ReceivedSignals,
    worker: Option<Runner>,
    _janitor: Janitor,
    _socket: Option<LocalSocket>,
    keeper: Keeper<Directory>,
    repairs: Arc<Repairs>,
    /// Tells the built-in worker that the node was removed.
    is_retired: Arc<AtomicBool>,
}

impl Node {
    fn start(
        mut config: Config,
        requires_token: bool,
        equipment: &EquipmentArgs,
        owner_group: Option<String>,
        connections_max: usize,
    ) -> Result<Self, Stop> {
        // Register signals first, so that none is missed while the data loads.
        let signals = register_signals()?;
        reserve_threads().map_err(|error| error.to_string())?;
        let tls = certificates::load(&mut config)?;
        let connector = tls.as_ref().map(|tls| tls.connector().clone());
        let (lookout, raft_config) = scale_buffers_to_memory(&mut config);
        let options =
            Options { segment_bytes: config.segment_bytes, log_keep_bytes: config.log_keep_bytes };
        let (events, storage_events) = bounded(STORAGE_EVENTS_MAX);
        let Opened { storage, recovered } =
            hung_paths::run_and_warn_if_slow("--data", &config.data, || {
                open_data_dir(&config, &options, events)
            })?;
        let (snapshot, machine) = load_snapshot_checking_memory(&storage, &lookout, &config.data)?;
        let (dir, keeper) = (recovered.dir, storage.keeper());
        let founders = if config.join.is_some() { Vec::new() } else { config.peers_sorted() };
        let mut boot = build_boot_state(&founders, recovered, snapshot)?;
        let is_stopped_within = &|pause| signals.stop_signals.recv_timeout(pause).is_ok();
        let finding = Joiner { keeper: &keeper, tls: connector.clone(), is_stopped_within };
        let place = finding.join_if_needed_and_get_addrs(&mut config, &mut boot)?;
        log_startup_state(config.id, &boot);
        let view = initial_view(config.id, &boot);
        let mut replica = start_replica(&config, raft_config, &storage, boot, machine);
        replica.advertise(place.addr.clone());
        let auth = Arc::new(build_auth(&config, requires_token)?);
        auth.publish_members(&view.configuration);

        let (inbox, outlets) = lanes();
        let metrics = Arc::new(Metrics::default());
        let (live, storage_status) = (Live::default(), Arc::default());
        let site = SiteConfig::of(&place.addrs, &config.ui_hosts);
        let site = Pages::new(SiteConfig { tls: connector.clone(), ..site })?;
        let shared = Arc::new(Shared {
            leaders: Leaders::default(),
            view: ViewCell::new(view),
            inbox,
            clock: clock::ticks,
            wall: clock::wall,
            snapshots: Arc::new(Files::new(storage.snapshots(), Arc::clone(&storage_status))),
            info: node_info(&config),
            metrics,
            outputs: (config.slots > 0)
                .then(|| Arc::new(LiveOutputs(live.clone())) as Arc<dyn Outputs>),
            relay: Some(Box::new(LeaderRelay(site.client().clone()))),
            site: Some(Arc::new(site.clone())),
            auth,
            tls,
        });
        let net = start_net(net_config(&config, &place, dir, connections_max), &shared, &lookout)?;
        config.backups.start_backup_thread(net.ctx())?;
        site.start_sampling(net.ctx());
        let (control, control_out) = bounded(8);
        let (notices, notices_out) = channel::bounded(NOTICES_MAX);
        let (name, shares_disk) =
            (WorkerId::built_in(config.id), equipment.output_shares_disk_with(&config.data));
        let equipment = equipment.build_worker_setup(
            &name,
            true,
            Some(&config.data),
            memory::process_tree_memory_limit_bytes(),
        )?;
        let raft_thread = RaftThread {
            output_files: shares_disk.then(|| equipment.files.clone()),
            replica,
            repairs: Repairs::start(net.ctx(), &storage, config.data.clone(), storage_status)?,
            storage,
            storage_events,
            outlets,
            net: Arc::clone(&net),
            shared: Arc::clone(&shared),
            control: control_out,
            segment_bytes: config.segment_bytes,
            resource_samples: memory::spawn_sampler(lookout, config.data.clone())?,
            notices: (config.slots > 0).then_some(notices),
        };
        let repairs = Arc::clone(&raft_thread.repairs);
        let ended = spawn_raft(raft_thread)?;
        let host = NodeHost::new(&place.addrs, connector.clone(), Arc::clone(&shared))?;
        let is_retired = Arc::clone(&host.is_retired);
        let files = equipment.files.clone();
        let janitor = Janitor::start(files.clone(), host.new_client(), name);
        let outputs = NodeOutputs::new(live.clone(), files, &place.addrs, connector)?;
        full_output::enable_full_output_reads(net.ctx(), Arc::new(outputs));
        let equipment = WorkerSetup { owner_group, ..equipment };
        let worker = start_worker(&config, &place.addrs, host, notices_out, live, equipment)?;
        let socket = open_data_dir_socket(&config.data, &net);
        log::info!("node {} listens on {}", config.id, config.listen);
        Ok(Self {
            config,
            _socket: socket,
            net,
            shared,
            control,
            ended,
            signals,
            worker,
            _janitor: janitor,
            keeper,
            repairs,
            is_retired,
        })
    }

    /// Waits for a reason to stop, and then shuts down.
    fn run(mut self, notifier: &Notifier) -> i32 {
        notifier.notify_ready(build_liveness_probe(Arc::clone(&self.shared.metrics)), || {
            health(&self.shared).is_ok()
        });
        let mut certificates = certificates::Monitor::new(&self.shared);
        let polls = certificates.ticker();
        let (verdicts, mut retired) = (self.net.verdicts(), None);
        loop {
            crossbeam_channel::select! {
                recv(self.ended) -> result => return report_fatal_error(result.ok()),
                recv(verdicts) -> verdict => match verdict {
                    Ok(Verdict::Retired(reason)) => {
                        retired = Some(self.retire_and_stop_listening(&reason));
                        break;
                    }
                    Ok(Verdict::Emptied) => self.warn_if_identity_unsaved(self.keeper.forbid_founding()),
                    Err(_closed) => unreachable!("the network layer holds the sender"),
                },
                recv(polls) -> _ => certificates.reload_if_changed(),
                recv(self.signals.reload_signals) -> _ => {
                    log::info!("SIGHUP: only certificates are reloaded; settings need a restart");
                    certificates.reload();
                }
                recv(self.signals.stop_signals) -> signal => {
                    log::info!("signal {}: stopping gracefully", signal.unwrap_or(SIGTERM));
                    break;
                }
            }
        }
        notifier.notify_stopping();
        let (code, data) = (self.shut_down(), self.config.data.clone());
        // This deletes the socket.
        hung_paths::run_and_warn_if_slow("--data", &data, || drop(self));
        retired.map_or(code, |why| report_fatal_error(Some(Err(why))))
    }

    /// Handles this node's removal: stops accepting clients, but lets running commands finish.
    fn retire_and_stop_listening(&self, reason: &str) -> Stop {
        log::warn!("{reason}: stopping gracefully");
        self.is_retired.store(true, Ordering::Relaxed);
        self.net.stop_listening();
        self.warn_if_identity_unsaved(self.keeper.retire());
        Stop::Retired(format!("{reason}. {} can be deleted", self.config.data.display()))
    }

    fn warn_if_identity_unsaved(&self, outcome: std::io::Result<()>) {
        if let Err(error) = outcome {
            log::warn!("cannot update the identity in {}: {error}", self.config.data.display());
        }
    }

    /// Lets the worker and any repair finish, transfers leadership, and stops everything else.
    fn shut_down(&mut self) -> i32 {
        // A second signal or a disk failure aborts the wait.
        let (done, stopped) = bounded(1);
        let worker = self.worker.take();
        let (repairs, is_retired) =
            (Arc::clone(&self.repairs), self.is_retired.load(Ordering::Relaxed));
        let data = self.config.data.clone();
        let finish_repairs = move || {
            hung_paths::run_and_warn_if_slow("--data", &data, || repairs.repair_before_shutdown())
        };
        tasks::spawn(async move {
            if let Some(worker) = worker {
                let report = worker.stop().await;
                log::info!("the built-in worker stopped after {} jobs", report.finished);
            }
            let is_intact = is_retired || tasks::URGENT.spawn(finish_repairs).await;
            let _is_aborted = done.send(is_intact).is_err();
        });
        let is_intact = crossbeam_channel::select! {
            recv(stopped) -> is_intact => is_intact == Ok(true),
            recv(self.ended) -> result => return report_fatal_error(result.ok()),
            recv(self.signals.stop_signals) -> _ => {
                log::warn!("received a second signal: exiting immediately");
                return 1;
            }
        };
        self.stop_work_and_await_new_leader();
        block_on(async {
            let closing = self.net.close();
            if async_std::future::timeout(CLOSE_TIMEOUT, closing).await.is_err() {
                log::warn!("some connections did not close in time");
            }
        });
        self.send_control(Control::Quit);
        match self.ended.recv_timeout(CLOSE_TIMEOUT) {
            Ok(Ok(())) | Err(RecvTimeoutError::Timeout) => {
                hung_paths::run_and_warn_if_slow("--data", &self.config.data, || {
                    self.repairs.persist_log_end_at_stop()
                });
                log::info!("node {} has stopped", self.config.id);
                i32::from(!is_intact)
            }
            Ok(Err(why)) => report_fatal_error(Some(Err(why))),
            Err(RecvTimeoutError::Disconnected) => report_fatal_error(None),
        }
    }

    /// Stops accepting work and, on the leader, waits for a successor.
    fn stop_work_and_await_new_leader(&self) {
        let was_leader = self.shared.view.load().leads;
        self.send_control(Control::Stop);
        if !was_leader || self.shared.view.load().configuration.voters.len() == 1 {
            return;
        }
        let began = clock::monotonic();
        while clock::monotonic().saturating_sub(began) < TRANSFER_TIMEOUT {
            let leader = self.shared.view.load().leader.as_ref().map(|hint| hint.id);
            if leader.is_some_and(|id| id != self.config.id) {
                log::info!("transferred leadership to node {}", leader.unwrap_or_default());
                return;
            }
            if self.shared.metrics.peer_links_up.value() == 0 {
                return log::info!("no other node is reachable, so leadership is not transferred");
            }
            std::thread::sleep(Duration::from_millis(5));
        }
        log::warn!("no other node took over within {TRANSFER_TIMEOUT:?}");
    }

    fn send_control(&self, control: Control) {
        if self.control.send_timeout(control, CLOSE_TIMEOUT).is_err() {
            log::warn!("the Raft thread is not responding");
        }
        self.shared.inbox.wake_raft_thread();
    }
}

/// Returns a probe of the Raft thread, the timers and the network threads. The Raft thread runs
/// even if there is no leader or the disk hangs, so neither triggers the watchdog.
fn build_liveness_probe(metrics: Arc<Metrics>) -> Probe {
    Box::new(move || {
        let (metrics, turns) = (Arc::clone(&metrics), metrics.turns.count());
        async move {
            tasks::sleep(PROBE_PAUSE).await;
            while metrics.turns.count() == turns {
                tasks::sleep(PROBE_PAUSE).await;
            }
            executors::wait_until_responsive().await;
        }
        .boxed()
    })
}

/// Logs a fatal error or an unexpected exit of the Raft thread, and returns the exit code.
fn report_fatal_error(result: Option<Result<(), Stop>>) -> i32 {
    let why = match result {
        Some(Err(why)) => why,
        Some(Ok(())) | None => Stop::Fault("the Raft thread exited unexpectedly".into()),
    };
    log::error!("stopping after a fatal error: {why}");
    why.exit_code()
}

fn spawn_raft(raft_thread: RaftThread) -> Result<Receiver<Result<(), Stop>>, String> {
    let (sender, ended) = bounded(1);
    spawn_essential_thread("raft", move || {
        let outcome = raft_thread.run();
        if sender.send(outcome).is_err() {
            log::debug!("the Raft thread's result was not received");
        }
    })?;
    Ok(ended)
}

/// Opens the Unix socket in the data directory. A failure is not fatal.
fn open_data_dir_socket(data: &Path, net: &Net) -> Option<LocalSocket> {
    let log_error = |error| log::info!("cannot create a socket in {}: {error}", data.display());
    LocalSocket::open(data, net.local_addr()).map_err(log_error).ok()
}

fn start_worker(
    config: &Config,
    addrs: &[String],
    host: NodeHost,
    notices: channel::Receiver<Notice>,
    live: Live,
    equipment: WorkerSetup,
) -> Result<Option<Runner>, String> {
    if config.slots == 0 {
        end_survivors(&config.data);
        return Ok(None);
    }
    working_directory::warn_if_command_dir_unwritable(
        &config.commands,
        command_user_if_different(config),
    );
    let worker = WorkerId::built_in(config.id);
    let guard = std::env::current_exe().map_err(|error| format!("cannot find raftq: {error}"))?;
    let mut guard_args = vec!["guard".into(), "--addrs".into(), addrs.join(",")];
    if let Some(user) = command_user_if_different(config) {
        guard_args.extend(["--run-as".into(), user.uid().to_string()]);
    }
    if let Some(dir) = config.tls.as_ref().filter(|_| equipment.owner_group.is_some()) {
        guard_args.extend(owner_accounts::ca_flag_if_world_readable(&dir.join(CA)));
    }
    guard_args.extend(config.commands.flags());
    if let Some(files) = file_limit::original_limit() {
        guard_args.extend(["--open-files".into(), files.to_string()]);
    }
    if let Some(dir) = config.tls.as_ref().and_then(|dir| std::path::absolute(dir).ok()) {
        let files = [CA, CERTIFICATE].map(|name| dir.join(name).display().to_string());
        guard_args.extend(["--certificates".into()].into_iter().chain(files));
    }
    let account =
        owner_accounts::command_account(config.run_as.as_ref(), equipment.owner_group.as_deref());
    log::info!("commands run as {account}");
    let equipment = WorkerSetup { account: Some(account), ..equipment };
    let built_in = runner::Config {
        worker,
        slots: config.slots,
        tags: config.tags.clone(),
        guard,
        guard_args,
        adopts: true,
        grace: config.grace,
        first: Incarnation::first(clock::wall(), fastrand::u64(..)),
        seed: fastrand::u64(..),
        live,
        notes: Some(config.data.clone()),
    };
    Runner::start_with_setup(built_in, equipment, Jobs::Commands(notices), host)
        .map(Some)
        .map_err(|error| format!("cannot start the built-in worker: {error}"))
}

/// Returns the user that runs commands, unless the node runs as the same user.
fn command_user_if_different(config: &Config) -> Option<&User> {
    config.run_as.as_ref().filter(|user| user.uid() != geteuid().as_raw())
}

fn build_auth(config: &Config, requires_token: bool) -> Result<Auth, String> {
    let trust = Trust {
        local: config.trust_local,
        remote: config.insecure,
        metrics: config.open_metrics,
        socket_owner: config.trust_socket_owner,
    };
    if requires_token && config.insecure {
        log::warn!(
            "--require-token overrides --insecure: other hosts may use plain text, but need a token"
        );
    }
    let job_tokens = command_user_if_different(config).map(|_| JobTokens::new()).transpose();
    let job_tokens = job_tokens.map_err(|error| format!("cannot read /dev/urandom: {error}"))?;
    Ok(Auth::for_startup(trust, requires_token, job_tokens))
}

fn start_net(
    config: NetConfig,
    shared: &Arc<Shared>,
    lookout: &Lookout,
) -> Result<Arc<Net>, String> {
    let sizes = BudgetSizes::for_memory(lookout.lowest().map(|memory| memory.limit_bytes));
    let net = server::start_with_budgets(config, Arc::clone(shared), Names::default(), sizes);
    net.map(Arc::new).map_err(|error| error.to_string())
}

fn net_config(config: &Config, place: &Addresses, dir: DirId, connections_max: usize) -> NetConfig {
    NetConfig {
        node: config.id,
        dir,
        listen: config.listen.clone(),
        peers: place.seeds.clone(),
        peers_crc: place.peers_crc,
        level_max: Level::NEWEST,
        connections_max,
        patience: Patience::default(),
    }
}

fn node_info(config: &Config) -> Info {
    let line = |key: &str, value: String| (key.to_string(), value);
    Info {
        version: env!("CARGO_PKG_VERSION").into(),
        data: config.data.display().to_string(),
        // The caller adds the node's id, address and directory.
        config: vec![
            line("peers", config.peers_text()),
            line("slots", config.slots.to_string()),
            line("grace_ms", config.grace.as_millis().to_string()),
            line("segment_bytes", config.segment_bytes.to_string()),
            line("log_keep_bytes", config.log_keep_bytes.to_string()),
            line("snapshot_bytes_min", config.snapshot_bytes_min.to_string()),
            line("history_bytes_max", config.history_bytes_max.to_string()),
        ],
        started: clock::wall(),
    }
}

/// SIGHUP has its own channel, so that it cannot count as a second signal or displace a SIGTERM.
struct ReceivedSignals {
    stop_signals: Receiver<i32>,
    reload_signals: Receiver<i32>,
}

fn register_signals() -> Result<ReceivedSignals, String> {
    let ((stop, stop_signals), (reload, reload_signals)) = (bounded(4), bounded(1));
    stop_signals::listen(move |number| {
        let sender = if number == SIGHUP { &reload } else { &stop };
        if sender.try_send(number).is_err() {
            log::debug!("dropped a signal: the channel is full");
        }
    })?;
    Ok(ReceivedSignals { stop_signals, reload_signals })
}
