//! Runs a command worker: one task that executes its supervisor's actions.

use std::io;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use async_std::channel::{self, Receiver, Sender};
use async_std::task::JoinHandle;
use futures::FutureExt;
use futures::channel::oneshot;
use futures::future::{BoxFuture, Fuse, FusedFuture, RemoteHandle};
use rustix::process::{getpid, set_child_subreaper};

use crate::client::clock;
use crate::client::error::Error;
use crate::client::worker_protocol::StopReport;
use crate::client::worker_protocol::{JobSource, ProtocolConfig, RunnerKind, Timing};
use crate::jobs::job::{Serves, Verdict};
use crate::jobs::options::Tags;
use crate::jobs::resources::MEMORY;
use crate::replica::view::Notice;
use crate::tasks::{self, Probe};
use crate::types::{Incarnation, QueueName, WorkerId};
use crate::wire::message::{Reply, Request};
use crate::worker::clock::Moment;
use crate::worker::equipment::WorkerSetup;
use crate::worker::gpus;
use crate::worker::guard::cgroup;
use crate::worker::guard_link::{FromGuard, Link};
use crate::worker::guard_protocol::{Event, Measurement, Order, Settings, Start};
use crate::worker::hung_paths;
use crate::worker::live_output::Live;
use crate::worker::orphans::missing_pidfd_warning;
use crate::worker::output_files::OutputFiles;
use crate::worker::process_secret;
use crate::worker::supervisor::saved_reports;
use crate::worker::supervisor::saved_reports::SavedReports;
use crate::worker::supervisor::{Action, Input, Supervisor};

/// Capacity of the task's inbox. When the inbox is full, all senders wait. This includes the task
/// that forwards the replica's notices.
const INBOX_MAX: usize = 256;

/// Maximum time that the task sleeps. The limit is needed because timers do not advance while the
/// host is suspended.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// The threads that a worker reserves for its files.
const BLOCKING_THREADS: usize = 2;

#[derive(Clone, Debug)]
pub struct Config {
    pub worker: WorkerId,
    /// Maximum number of concurrent commands, 1 to [`crate::jobs::job::WORKER_SLOTS_MAX`].
    pub slots: u32,
    pub tags: Tags,
    /// The guard's executable, which is this binary.
    pub guard: PathBuf,
    /// The guard's arguments: the hidden subcommand.
    pub guard_args: Vec<String>,
    /// Makes this process a subreaper. Any child that this process did not start counts as a
    /// guard's orphan. Orphans are then found even if they have changed their group, session and
    /// environment.
    pub adopts: bool,
    /// Time allowed for running commands to finish at shutdown.
    pub grace: Duration,
    /// The first incarnation.
    pub first: Incarnation,
    /// Seed for incarnations and jitter.
    pub seed: u64,
    /// The handle for reading the commands' output.
    pub live: Live,
    /// The directory for state that the next process needs. If `None`, nothing is saved.
    pub notes: Option<PathBuf>,
}

/// The kind and source of a worker's jobs.
#[derive(Debug)]
pub enum Jobs {
    /// Commands, from the node's replica.
    Commands(Receiver<Notice>),
    /// Payloads, by long poll.
    Payloads {
        queues: Vec<QueueName>,
        /// The command to run for each job. It receives the payload on stdin.
        exec: Vec<String>,
    },
}

/// Changes a command before it is sent to the guard.
pub(crate) type Prepare = Box<dyn Fn(&mut Start) + Send>;

/// Like [`Jobs`], but also allows commands by long poll.
enum AssignmentSource {
    Jobs(Jobs),
    PolledCommands(Prepare),
}

/// The program that embeds a worker: a node, or `raftq worker`. Its methods run on a socket thread,
/// so they must not block for long.
pub trait Host: Send + 'static {
    /// Sends a request to the leader. The future is ready within `timeout`.
    fn call(&self, request: Request, timeout: Duration)
    -> BoxFuture<'static, Result<Reply, Error>>;

    /// Called before a command starts. If this method returns a verdict, the attempt ends with that
    /// verdict and the command does not run.
    fn starting(&mut self, _start: &Start) -> Option<Verdict> {
        None
    }

    /// Called for each message from the guard.
    fn observe(&mut self, _from: &FromGuard) {}
}

/// A running worker. Dropping the runner kills its commands without notifying the cluster, as a
/// crash would. Use [`Runner::stop`] to stop gracefully.
#[derive(Debug)]
pub struct Runner {
    inbox: Sender<Message>,
    status: Arc<SharedStatus>,
    grace: Duration,
    task: RemoteHandle<Option<StopReport>>,
}

/// Worker state that other threads can read.
#[derive(Debug)]
struct SharedStatus {
    incarnation: AtomicU64,
    running: AtomicUsize,
}

/// An input for the task. Guards are numbered, because a guard's exit can arrive before its start.
#[derive(Debug)]
enum Message {
    Input(Input),
    Guard(u64, FromGuard),
    Started(u64, io::Result<Link>),
    /// See [`Supervisor::set_shutdown_overrun_limit`].
    Overrun(Duration),
    /// The task drops the sender, which shows that it is running.
    Probe(oneshot::Sender<()>),
}

impl Runner {
    /// Starts the guard and the worker's task. Fails with `InvalidInput` if `slots` is 0.
    pub fn start(config: Config, jobs: Jobs, host: impl Host) -> io::Result<Self> {
        Self::start_with_setup(config, WorkerSetup::default(), jobs, host)
    }

    /// Like [`Runner::start`], for a worker with resources and output files.
    pub(crate) fn start_with_setup(
        config: Config,
        equipment: WorkerSetup,
        jobs: Jobs,
        host: impl Host,
    ) -> io::Result<Self> {
        Self::start_with_source(config, equipment, AssignmentSource::Jobs(jobs), Box::new(host))
    }

    /// Like [`Runner::start`], for a worker that gets commands by long poll, outside a node.
    pub(crate) fn start_long_poll_worker(
        config: Config,
        equipment: WorkerSetup,
        prepare: Prepare,
        host: impl Host,
    ) -> io::Result<Self> {
        Self::start_with_source(
            config,
            equipment,
            AssignmentSource::PolledCommands(prepare),
            Box::new(host),
        )
    }

    fn start_with_source(
        config: Config,
        equipment: WorkerSetup,
        feed: AssignmentSource,
        host: Box<dyn Host>,
    ) -> io::Result<Self> {
        if config.slots == 0 {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "slots must be at least 1"));
        }
        tasks::reserve_threads(BLOCKING_THREADS)?;
        missing_pidfd_warning().inspect(|fault| log::warn!("{fault}"));
        if config.adopts {
            set_child_subreaper(Some(getpid()))?;
        }
        let (inbox, messages) = channel::bounded(INBOX_MAX);
        let WorkerSetup { resources, selection, owner_group, account, files, is_never_cloned } =
            equipment;
        let process =
            process_secret::inherit_or_create_secret(config.notes.as_deref(), is_never_cloned);
        if process.is_none() && !selection.is_empty() {
            return Err(io::Error::other("--queue and --dedicated need /dev/urandom"));
        }
        gpus::warn_if_misconfigured(&resources);
        let cgroups = cgroup::prepare_parent_cgroup(config.slots, resources.get(MEMORY).is_some());
        let link = spawn_guard(&config, &files, 0, inbox.clone())?;
        let (serves, source, exec, prepare) = match feed {
            AssignmentSource::Jobs(Jobs::Commands(notices)) => {
                tasks::spawn(forward_notices(notices, inbox.clone()));
                (Serves::Commands, JobSource::Replica, None, None)
            }
            AssignmentSource::Jobs(Jobs::Payloads { queues, exec }) => {
                (Serves::Payloads(queues), JobSource::LongPoll, Some(exec), None)
            }
            AssignmentSource::PolledCommands(prepare) => {
                (Serves::Commands, JobSource::LongPoll, None, Some(prepare))
            }
        };
        let Config { worker, tags, slots, grace, first, seed, .. } = config.clone();
        let (runs, timing) = (RunnerKind::Commands, Timing::default());
        let profile = ProtocolConfig {
            worker,
            serves,
            tags,
            slots,
            source,
            runs,
            timing,
            process,
            resources,
            selection,
            account,
        };
        let saved = config.notes.as_deref().and_then(saved_reports::read_or_warn);
        let status = Arc::new(SharedStatus { incarnation: first.0.into(), running: 0.into() });
        let driver = Driver {
            supervisor: Supervisor::new(profile, exec, first, saved, seed, Moment::now()),
            config,
            host,
            prepare,
            owner_group,
            inbox: inbox.clone(),
            link: Some(link),
            generation: 0,
            files,
            cgroups,
            sent_reserve: None,
            pending_save: None,
            saves: Arc::default(),
        };
        let (run, task) = driver.run(messages, Arc::clone(&status)).remote_handle();
        tasks::spawn(run);
        Ok(Self { inbox, status, grace, task })
    }

    /// See [`Supervisor::set_shutdown_overrun_limit`].
    pub(crate) fn set_max_shutdown_overrun(&self, overrun: Duration) {
        tasks::block_on(send_to_inbox(&self.inbox, Message::Overrun(overrun)));
    }

    /// Returns a probe of the worker's task, which runs with or without a leader.
    pub(crate) fn liveness_probe(&self) -> Probe {
        let inbox = self.inbox.clone();
        Box::new(move || {
            let (inbox, (sender, dropped)) = (inbox.clone(), oneshot::channel());
            async move {
                send_to_inbox(&inbox, Message::Probe(sender)).await;
                dropped.await.unwrap_or_default();
            }
            .boxed()
        })
    }

    /// Stops the worker gracefully. Commands that outlast the grace period are killed and their
    /// jobs released.
    pub async fn stop(self) -> StopReport {
        self.run_until(async {}).await
    }

    /// Blocks until the worker has stopped, and starts a shutdown when `stop` completes. If
    /// `at_once` completes first, the worker is dropped. The output of `at_once` is then returned
    /// as the error.
    pub fn wait<T>(
        self,
        stop: impl Future,
        at_once: impl Future<Output = T>,
    ) -> Result<StopReport, T> {
        tasks::block_on(async {
            futures::select_biased! {
                report = self.run_until(stop).fuse() => Ok(report),
                why = at_once.fuse() => Err(why),
            }
        })
    }

    async fn run_until(mut self, stop: impl Future) -> StopReport {
        let (mut stop, mut task) = (pin!(stop.map(drop).fuse()), (&mut self.task).fuse());
        loop {
            futures::select_biased! {
                report = task => return report.expect("the inbox is open while its owner waits"),
                () = stop => send_to_inbox(&self.inbox, Message::Input(Input::Stop(self.grace))).await,
            }
        }
    }

    /// Returns the number of running commands, including those being stopped.
    #[must_use]
    pub fn running(&self) -> usize {
        self.status.running.load(Ordering::Relaxed)
    }

    #[must_use]
    pub fn incarnation(&self) -> Incarnation {
        Incarnation(self.status.incarnation.load(Ordering::Relaxed))
    }
}

impl Drop for Runner {
    fn drop(&mut self) {
        // This releases blocked senders. Dropping `task` cancels it, and the guard then exits.
        self.inbox.close();
    }
}

struct Driver {
    supervisor: Supervisor,
    config: Config,
    host: Box<dyn Host>,
    prepare: Option<Prepare>,
    owner_group: Option<String>,
    inbox: Sender<Message>,
    link: Option<Link>,
    /// The number of the current guard.
    generation: u64,
    files: OutputFiles,
    cgroups: Option<PathBuf>,
    /// The disk reserve in the current guard's settings. `None` until it has settings.
    sent_reserve: Option<u64>,
    /// The pending write of the saved reports.
    pending_save: Option<JoinHandle<()>>,
    /// The number of requested writes. Only the latest of those that wait for the disk is made.
    saves: Arc<AtomicU64>,
}

impl Driver {
    /// Runs until the worker stops. Returns `None` if it was dropped.
    async fn run(
        mut self,
        messages: Receiver<Message>,
        status: Arc<SharedStatus>,
    ) -> Option<StopReport> {
        let (mut timer, mut timer_at) = (pin!(Fuse::terminated()), Moment::NEVER);
        loop {
            // Drain the inbox before deciding, so that the process catches up after a freeze.
            let waiting = std::iter::from_fn(|| messages.try_recv().ok());
            waiting.take(INBOX_MAX).for_each(|message| self.handle_message(message));
            let actions = self.supervisor.step(Moment::now());
            status.incarnation.store(self.supervisor.incarnation().0, Ordering::Relaxed);
            status.running.store(self.supervisor.attempt_count(), Ordering::Relaxed);
            self.configure_guard();
            actions.into_iter().for_each(|action| self.execute_action(action));
            if let Some(report) = self.supervisor.stop_report() {
                if let Some(pending_save) = self.pending_save.take() {
                    pending_save.await;
                }
                return Some(report);
            }
            let now = Moment::now();
            let wake_at = self.supervisor.wake_at().min(now.after(SLEEP_MAX));
            // Keep a timer that fires early enough. After a suspend, a timer can be overdue without
            // being about to fire.
            if timer.is_terminated() || timer_at <= now || wake_at < timer_at {
                timer.set(clock::sleep_until(wake_at).fuse());
                timer_at = wake_at;
            }
            futures::select_biased! {
                message = messages.recv().fuse() => self.handle_message(message.ok()?),
                () = timer => {}
            }
        }
    }

    /// Sends the guard its settings, if they have changed.
    fn configure_guard(&mut self) {
        let reserve = self.files.required_free_disk_bytes();
        if let Some(link) = &self.link
            && self.sent_reserve.replace(reserve) != Some(reserve)
        {
            let cgroups = self.cgroups.clone().map(PathBuf::into_os_string);
            link.configure(Settings {
                output: self.files.active_dir(),
                cgroups,
                slots: self.config.slots,
                worker: self.config.worker.to_string(),
            });
        }
    }

    fn handle_message(&mut self, message: Message) {
        let input = match message {
            Message::Input(input) => input,
            Message::Overrun(overrun) => {
                return self.supervisor.set_shutdown_overrun_limit(overrun);
            }
            Message::Probe(sender) => return drop(sender),
            Message::Guard(of, _) | Message::Started(of, _) if of != self.generation => return,
            Message::Guard(_, from) => {
                self.host.observe(&from);
                match from {
                    FromGuard::Event(event) => Input::Guard(event),
                    FromGuard::Gone { how } => Input::GuardGone(how),
                }
            }
            Message::Started(_, Ok(link)) => {
                log::info!("started a new guard as process {}", link.pid());
                self.link = Some(link);
                Input::GuardStarted
            }
            Message::Started(_, Err(error)) => {
                Input::GuardGone(format!("it could not be started: {error}"))
            }
        };
        if matches!(input, Input::GuardGone(_)) {
            (self.link, self.sent_reserve) = (None, None);
            self.generation += 1;
        }
        self.supervisor.handle_input(input, Moment::now());
    }

    fn execute_action(&mut self, action: Action) {
        match action {
            Action::Call { tag, request, timeout } => {
                let call = self.host.call(request, timeout);
                self.deliver_when_ready(
                    call.map(move |answer| Message::Input(Input::Response(tag, answer))),
                );
            }
            Action::Order(mut order) => {
                if let Order::Start(start) = &mut order {
                    start.owner_group.clone_from(&self.owner_group);
                    self.prepare.iter().for_each(|prepare| prepare(start));
                }
                if let Order::Start(start) = &order
                    && let Some(verdict) = self.host.starting(start)
                {
                    let input = Input::NotStarted(start.fence, verdict);
                    self.deliver_when_ready(async { Message::Input(input) });
                } else if let Some(link) = &self.link {
                    link.order(order);
                }
            }
            Action::StartGuard => {
                let (config, of, inbox) =
                    (self.config.clone(), self.generation, self.inbox.clone());
                let files = self.files.clone();
                self.deliver_when_ready(tasks::spawn_blocking(move || {
                    Message::Started(of, spawn_guard(&config, &files, of, inbox))
                }));
            }
            Action::ExtendLease(prolong) => {
                self.link.iter().for_each(|link| link.extend_lease(prolong))
            }
            Action::KillCommands(commands) => {
                if let Some(kill) =
                    self.link.as_ref().map(|link| link.prepare_direct_kill(commands))
                {
                    self.deliver_when_ready(
                        tasks::URGENT.spawn(move || Message::Input(Input::CommandsKilled(kill()))),
                    );
                }
            }
            Action::KillGuard => self.link.iter().for_each(Link::kill),
            Action::SaveReports(reports) => self.save_or_remove_reports(reports),
        }
    }

    /// Awaits `message` in a separate task and sends it to the inbox.
    fn deliver_when_ready(&self, message: impl Future<Output = Message> + Send + 'static) {
        let inbox = self.inbox.clone();
        tasks::spawn(async move { send_to_inbox(&inbox, message.await).await });
    }

    /// Writes or removes the saved reports in the background, after any earlier write.
    fn save_or_remove_reports(&mut self, reports: Option<SavedReports>) {
        let Some(dir) = self.config.notes.clone() else { return };
        let (before, saves) = (self.pending_save.take(), Arc::clone(&self.saves));
        let number = saves.fetch_add(1, Ordering::Relaxed) + 1;
        self.pending_save = Some(tasks::spawn(async move {
            if let Some(before) = before {
                before.await;
            }
            if saves.load(Ordering::Relaxed) != number {
                return;
            }
            let save = move |dir: &Path| match &reports {
                Some(reports) => saved_reports::write(dir, reports),
                None => saved_reports::remove(dir),
            };
            let write = move || hung_paths::run_and_warn_if_slow("--data", &dir, || save(&dir));
            if let Err(error) = tasks::spawn_blocking(write).await {
                log::warn!("cannot save the worker's state for its next start: {error}");
            }
        }));
    }
}

/// Starts a guard whose events go to the inbox.
fn spawn_guard(
    config: &Config,
    files: &OutputFiles,
    generation: u64,
    inbox: Sender<Message>,
) -> io::Result<Link> {
    let slots = usize::try_from(config.slots).unwrap_or(usize::MAX);
    let live = config.live.clone();
    let (files, own_inbox) = (files.clone(), inbox.clone());
    let measured = move |measurement| match measurement {
        Measurement::Usage(fence, usage) => {
            let _has_stopped =
                own_inbox.send_blocking(Message::Input(Input::Measured(fence, usage)));
        }
        Measurement::AccountFault(fence, fault) => {
            let _has_stopped =
                own_inbox.send_blocking(Message::Input(Input::AccountFault(fence, fault)));
        }
        Measurement::FileCreated => files.notify_new_file(),
    };
    let deliver = move |from| {
        match from {
            FromGuard::Event(Event::Seen { ticket, piece }) => {
                return live.deliver_response(ticket, piece);
            }
            FromGuard::Gone { .. } => live.detach_guard(),
            FromGuard::Event(_) => {}
        }
        if inbox.send_blocking(Message::Guard(generation, from)).is_err() {
            log::debug!("this guard's worker has stopped");
        }
    };
    let notes = config.notes.as_deref();
    let link = Link::spawn_guard_with_usage_callback(
        &config.guard,
        &config.guard_args,
        slots,
        config.adopts,
        notes,
        deliver,
        measured,
    )?;
    config.live.attach_guard(&link);
    Ok(link)
}

async fn send_to_inbox(inbox: &Sender<Message>, message: Message) {
    if inbox.send(message).await.is_err() {
        log::debug!("a message arrived after the worker stopped");
    }
}

/// Forwards the replica's notices to the inbox, in order.
async fn forward_notices(notices: Receiver<Notice>, inbox: Sender<Message>) {
    while let Ok(notice) = notices.recv().await {
        if inbox.send(Message::Input(Input::Notice(notice))).await.is_err() {
            return;
        }
    }
}
