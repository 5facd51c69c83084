//! The life of a built-in worker: one task that owns everything, and turns inputs into orders.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_std::channel::{Receiver, Sender};
use async_std::{future, task};

use crate::jobs::command::{Release, StatusUpdate};
use crate::jobs::job::{Assignment, Verdict};
use crate::replica::view::{Deaths, Notice};
use crate::types::{Fence, Incarnation, Term};
use crate::wire::message::Refusal;
use crate::worker::answers::RETRY_MAX;
use crate::worker::call::{Call, backoff};
use crate::worker::clock::Moment;
use crate::worker::fitness::Fitness;
use crate::worker::guard::KILL_GRACE;
use crate::worker::holdings::{Holdings, Taken};
use crate::worker::leaving::Stopping;
use crate::worker::link::{FromGuard, Link};
use crate::worker::outbox::Outbox;
use crate::worker::parting::{self, Parting};
use crate::worker::probation::{Probation, Trials};
use crate::worker::protocol::{Order, Start};
use crate::worker::reports::{ReportError, Reports};
use crate::worker::runner::{Announce, BuiltInConfig, Shown, StopReport};
use crate::worker::signalled::Signalled;
use crate::worker::watch::Guard;

/// Inputs that wait for the task, at most. Full: whoever brings one waits, and the replica's notices
/// with them.
pub(super) const INBOX_MAX: usize = 256;

/// How long a heartbeat waits for its answer. A late answer is worth less than a new question: the
/// lease counts from when it was sent.
pub(super) const HEARTBEAT_PATIENCE: Duration = Duration::from_secs(1);

/// How long the other calls wait; a little more than the 5 s after which a leader answers in any case.
pub(super) const CALL_PATIENCE: Duration = Duration::from_secs(6);

/// How long until the replica is told again of a new start that it did not hear of.
const ANNOUNCE_RETRY: Duration = Duration::from_millis(20);

/// How long a worker that gives up waits for its commands to be gone before it registers anew; those
/// the kernel cannot end keep their slots.
const GONE_PATIENCE: Duration = Duration::from_secs(10);

/// How long ends of attempts that happened before it gave up are reported before it registers anew:
/// registering makes their jobs wait again, and the work would have been for nothing.
const REPORTS_FIRST: Duration = Duration::from_secs(10);

/// The shortest time from one look at the clock to the next: what is due may have to wait for
/// something else, whose input wakes the task sooner.
const TURN_MIN: Duration = Duration::from_millis(5);

/// How long a command has to clean up whose job somebody else may begin at once.
const TAKEN_GRACE: Duration = Duration::from_millis(500);

/// How long the task waits when nothing is due.
const IDLE: Duration = Duration::from_secs(1);

/// What the life is given at its start.
pub(super) struct Purpose {
    pub(super) config: BuiltInConfig,
    pub(super) reports: Arc<dyn Reports>,
    pub(super) announce: Announce,
}

/// Everything that can happen to a worker.
#[derive(Debug)]
pub(super) enum Input {
    /// The replica says something about its jobs.
    Notice(Notice),
    /// The guard of that generation says something.
    Guard { generation: u64, from: FromGuard },
    /// The guard of that generation was started, or not.
    Opened(u64, io::Result<Link>),
    /// An answer to a registration.
    Registered(Incarnation, Result<(), ReportError>),
    /// An answer to a heartbeat.
    Heard(Beat, Result<Term, ReportError>),
    /// An answer to reports.
    Updated(Result<Vec<Result<(), Refusal>>, ReportError>),
    /// An answer to jobs given back.
    Released(Release, Result<(), ReportError>),
    /// Stop, and tell how it went.
    Stop(Sender<StopReport>),
}

/// A heartbeat that was sent.
#[derive(Clone, Copy, Debug)]
pub(super) struct Beat {
    pub(super) incarnation: Incarnation,
    pub(super) sent: Moment,
    /// It said that the worker takes no new jobs.
    pub(super) draining: bool,
}

/// Where an incarnation of the worker is in its life.
#[derive(Debug)]
pub(super) enum Phase {
    /// This start is not in the registry yet.
    Registering {
        /// To the replica of this node, which must hear of it first.
        announcing: Call,
        announced: bool,
        call: Call,
        /// Whether an earlier call may have been heard by the leader, though it was not answered.
        maybe_registered: bool,
        /// Until when ends of attempts of the former start go first.
        reports_first: Moment,
    },
    /// It is, and heartbeats keep it there.
    Live { heartbeat: Call },
    /// This start has lost its right; its commands are being ended.
    GivingUp {
        patience_ends: Moment,
        /// The start that was named as the one that stands.
        named: Option<Incarnation>,
    },
}

/// The worker.
pub(super) struct Life {
    pub(super) purpose: Purpose,
    pub(super) inbox: Sender<Input>,
    pub(super) shown: Arc<Shown>,
    pub(super) rng: fastrand::Rng,
    pub(super) incarnation: Incarnation,
    /// The former start, if this process ended what it held; not if that died with its guard.
    pub(super) gave_up: Option<Incarnation>,
    /// What has to be said of the former start before the next one registers, which would have its jobs pay: that it
    /// left in order, or what its guard did not die of.
    pub(super) former: Option<Release>,
    /// What is being written down for the next start, or forgotten.
    pub(super) noting: Option<task::JoinHandle<()>>,
    pub(super) phase: Phase,
    /// Whether the worker takes no new jobs, as the last turn saw it; and as the leader has heard it.
    draining: bool,
    pub(super) told_draining: bool,
    pub(super) fitness: Fitness,
    pub(super) trials: Trials,
    /// When a command was last ordered to begin.
    last_begun: Moment,
    pub(super) signalled: Signalled,
    /// Until when commands may run; the guard has the same.
    pub(super) lease: Option<Moment>,
    pub(super) holdings: Holdings,
    pub(super) outbox: Outbox,
    pub(super) updating: Call,
    pub(super) releasing: Call,
    pub(super) guard: Guard,
    pub(super) generation: u64,
    /// Starts in a row that ended before a heartbeat of theirs was answered.
    pub(super) void_starts: u32,
    /// Guards in a row that died before they had lived for long.
    pub(super) guard_deaths: u32,
    pub(super) stopping: Option<Stopping>,
}

impl Life {
    pub(super) fn new(
        purpose: Purpose,
        link: Link,
        inbox: Sender<Input>,
        shown: Arc<Shown>,
    ) -> Self {
        let now = Moment::now();
        let slots = usize::try_from(purpose.config.slots).unwrap_or(usize::MAX);
        let rng = fastrand::Rng::with_seed(purpose.config.seed);
        let incarnation = purpose.config.first;
        let left = purpose.config.notes.as_deref().and_then(parting::read);
        let mut outbox = Outbox::default();
        if let Some(Parting { incarnation, reports, .. }) = &left {
            log::info!(
                "the last start of this worker ended in order with {} ends to report, which is done now{}",
                reports.len(),
                if incarnation.is_some() { "; what it held waits again" } else { "" }
            );
            reports.iter().cloned().for_each(|update| outbox.report(update));
        }
        let worker = purpose.config.worker.clone();
        let former = left.and_then(|left| left.incarnation);
        let former = former.map(|incarnation| Release {
            worker,
            incarnation,
            jobs: Vec::new(),
            leaving: true,
        });
        shown.incarnation.store(incarnation.0, Ordering::Relaxed);
        Self {
            trials: Trials::default(),
            last_begun: Moment(0),
            purpose,
            inbox,
            shown,
            rng,
            incarnation,
            gave_up: None,
            former,
            noting: None,
            phase: Phase::registering(now, REPORTS_FIRST),
            draining: false,
            told_draining: false,
            fitness: Fitness::default(),
            signalled: Signalled::default(),
            lease: None,
            holdings: Holdings::new(slots),
            outbox,
            updating: Call::due_at(now),
            releasing: Call::due_at(now),
            guard: Guard::up(link, now),
            generation: 0,
            void_starts: 0,
            guard_deaths: 0,
            stopping: None,
        }
    }

    /// Lives until it is stopped or dropped. The guard ends with it, and every command.
    pub(super) async fn live(mut self, inputs: Receiver<Input>) {
        loop {
            let now = Moment::now();
            self.advance(now);
            if self.stopping.as_ref().is_some_and(Stopping::is_done) {
                self.note_parting();
                if let Some(noting) = self.noting.take() {
                    noting.await;
                }
                return self.stopping.iter().for_each(Stopping::answer);
            }
            let patience = self.wake_at(now).since(now).max(TURN_MIN);
            match future::timeout(patience, inputs.recv()).await {
                Ok(Ok(input)) => self.take_in(input, Moment::now()),
                // Dropped, as a node's death would.
                Ok(Err(_)) => return,
                Err(_) => {}
            }
            // What waits already is taken in before anything is decided: a process that stood still
            // should hear first what happened meanwhile.
            for _ in 0..INBOX_MAX {
                let Ok(input) = inputs.try_recv() else { break };
                self.take_in(input, Moment::now());
            }
        }
    }

    /// Does whatever is due.
    fn advance(&mut self, now: Moment) {
        if self.lease.is_some_and(|until| until <= now) {
            self.give_up(now, "no leader has answered in time", None);
        }
        self.fitness.look_at_the_clock(now);
        for update in self.signalled.due(now) {
            self.outbox.report(update);
        }
        self.trials.look_at_the_clock(now, |fence| self.holdings.holds(fence));
        self.look_after_guard(now);
        self.tell_whether_it_drains(now);
        self.step_phase(now);
        self.begin_commands(now);
        self.tell(now);
        self.step_stop(now);
        self.shown.running.store(self.holdings.running_count(), Ordering::Relaxed);
    }

    /// Returns when something is due again, if no input comes before.
    fn wake_at(&self, now: Moment) -> Moment {
        let phase = match &self.phase {
            Phase::GivingUp { .. } if self.stopping.is_some() => None,
            Phase::Registering { .. } if self.stopping.is_some() && !self.is_asking() => None,
            Phase::Registering { announcing, announced: false, .. } => announcing.wake_at(),
            Phase::Registering { call, .. } => call.wake_at(),
            Phase::Live { heartbeat } => heartbeat.wake_at(),
            Phase::GivingUp { patience_ends, .. } => Some(*patience_ends),
        };
        let guard = self.guard_wake_at();
        let reports = self.updating.wake_at().filter(|_| self.outbox.reports_count() > 0);
        let releasing = self.releasing.wake_at();
        let releases = releasing.filter(|_| {
            let alone = self.outbox.releases_count() > 0 && self.may_release();
            (alone || self.is_leaving() || self.former.is_some()) && !self.is_asking()
        });
        let stopping = self.stopping.as_ref();
        let stop = stopping.and_then(Stopping::wake_at);
        let last_word = stopping.and_then(|stopping| stopping.last_word_at(now));
        let (fit, signalled) = (self.fitness.wake_at(), self.signalled.wake_at());
        let apart = self.trials.now.as_ref().map(Probation::wake_at);
        let due =
            [phase, guard, self.lease, reports, releases, stop, last_word, fit, signalled, apart];
        let due = due.into_iter().flatten().min();
        due.unwrap_or(now).max(now).min(now.after(IDLE))
    }

    /// Ends everything for want of the right to it, at once. `named`: the start that was said to stand.
    pub(super) fn give_up(&mut self, now: Moment, why: &str, named: Option<Incarnation>) {
        log::warn!(
            "worker {} gives up {} commands: {why}",
            self.purpose.config.worker,
            self.holdings.running_count()
        );
        if self.stopping.is_some() {
            // The last word will give back what is left, should the leader hear it after all.
            let waiting = self.holdings.give_back_waiting();
            self.outbox.give_back(waiting);
            self.holdings.give_back_running();
        } else {
            self.holdings.give_up();
            self.outbox.clear_releases();
        }
        self.lease = None;
        self.order(Order::KillAll);
        self.phase = Phase::GivingUp { patience_ends: now.after(GONE_PATIENCE), named };
    }

    /// Begins a new start of the worker: at once, or later the more of them were void, for each is an
    /// entry in the log. `gave_up`: the former start, if what it held was ended in order, and is to use up
    /// no attempt. `named`: the start that a refusal named, to be above of.
    pub(super) fn begin_anew(
        &mut self,
        now: Moment,
        gave_up: Option<Incarnation>,
        named: Option<Incarnation>,
    ) {
        let pause = match self.void_starts.checked_sub(1) {
            Some(failures) => backoff(failures, RETRY_MAX, &mut self.rng),
            None => Duration::ZERO,
        };
        self.incarnation = self.incarnation.next(named, self.rng.u64(..));
        self.void_starts = self.void_starts.saturating_add(1);
        self.gave_up = gave_up;
        self.shown.incarnation.store(self.incarnation.0, Ordering::Relaxed);
        self.phase = Phase::registering(now.after(pause), REPORTS_FIRST);
    }

    /// Registers, sends heartbeats, or waits for the end of what was given up.
    fn step_phase(&mut self, now: Moment) {
        let stopping = self.stopping.is_some();
        if stopping {
            self.leave_as_former(now);
        }
        let is_asking = self.is_asking();
        match &mut self.phase {
            Phase::GivingUp { patience_ends, named } => {
                let gone = self.holdings.running_count() == 0;
                if !stopping && (gone || *patience_ends <= now) {
                    let named = *named;
                    self.begin_anew(now, Some(self.incarnation), named);
                }
            }
            // What the leader may have heard of has to be answered, so that it can be told of the end, too.
            Phase::Registering { .. } if stopping && !is_asking => {}
            Phase::Registering { announcing, announced, call, reports_first, .. } => {
                if !*announced && announcing.begin(now) {
                    *announced = (self.purpose.announce)(self.incarnation);
                    announcing.succeeded(now.after(ANNOUNCE_RETRY));
                }
                let told = self.outbox.reports_count() == 0 || *reports_first <= now;
                if let Some(former) = &self.former {
                    if told && self.releasing.begin(now) {
                        self.release(former.clone());
                    }
                } else if *announced && told && call.begin(now) {
                    self.register();
                }
            }
            Phase::Live { heartbeat } => {
                let left = self.stopping.as_ref().is_some_and(Stopping::has_left);
                if !left && heartbeat.begin(now) {
                    self.send_heartbeat();
                }
            }
        }
    }

    /// Begins what waits, as far as there are slots, a lease and a guard; gives it back if there will
    /// be none.
    fn begin_commands(&mut self, now: Moment) {
        if self.is_draining() {
            let apart = self.trials.now.filter(|_| !self.is_unable());
            let waiting = self.holdings.give_back_others(apart.map(|it| it.fence));
            self.outbox.give_back(waiting);
        }
        if self.is_unable() || self.lease.is_none_or(|until| until <= now) {
            return;
        }
        if let Some(probation) = &mut self.trials.now {
            if probation.is_due(now)
                && matches!(self.guard, Guard::Up { .. })
                && let Some(assignment) = self.holdings.begin_this(probation.fence)
            {
                probation.begin(now);
                self.begin(assignment);
            }
            return;
        }
        while matches!(self.guard, Guard::Up { .. }) {
            let Some(assignment) = self.holdings.begin() else { return };
            self.begin(assignment);
        }
    }

    fn begin(&mut self, assignment: Assignment) {
        let Assignment { id: job, fence, .. } = assignment;
        if let Some(start) = Start::of(assignment, None) {
            self.last_begun = Moment::now();
            self.order(Order::Start(start));
        } else {
            self.holdings.ended(fence);
            let verdict =
                Verdict::failed("a built-in worker runs commands, and this is a payload".into());
            self.outbox.report(StatusUpdate { job, fence, verdict });
        }
    }

    /// Whether it begins nothing: it is stopping, has no guard and none in sight, or no means to start a command.
    fn is_unable(&self) -> bool {
        self.stopping.is_some() || self.lacks_guard() || self.fitness.is_unfit()
    }

    /// Whether it takes no new jobs: it can begin none, or one is to be kept apart.
    pub(super) fn is_draining(&self) -> bool {
        self.is_unable() || self.trials.now.is_some()
    }

    /// Has the next heartbeat hurry when it has to say something new: until it is heard, the leader assigns on.
    fn tell_whether_it_drains(&mut self, now: Moment) {
        let draining = self.is_draining();
        if draining != self.draining
            && let Phase::Live { heartbeat } = &mut self.phase
        {
            heartbeat.hurry(now);
            self.draining = draining;
        }
    }

    /// Whether jobs may be given back. The leader knows first that the worker takes none: it would give them to it
    /// again at once, and so on.
    fn may_release(&self) -> bool {
        self.told_draining || !self.is_draining()
    }

    /// Sends reports, and gives jobs back.
    fn tell(&mut self, now: Moment) {
        if self.outbox.reports_count() > 0
            && self.updating.begin(now)
            && let Some(batch) = self.outbox.batch()
        {
            let update = self.purpose.reports.update(batch);
            self.call(CALL_PATIENCE, update, Input::Updated);
        }
        let live = matches!(self.phase, Phase::Live { .. });
        let alone =
            live && self.outbox.releases_count() > 0 && self.may_release() && !self.is_leaving();
        if alone && self.releasing.begin(now) {
            self.send_release(false);
        }
    }

    /// Whether this incarnation has asked to be registered, and whether it was is not known.
    pub(super) fn is_asking(&self) -> bool {
        match &self.phase {
            Phase::Registering { call, maybe_registered, .. } => {
                call.in_flight || *maybe_registered
            }
            Phase::Live { .. } | Phase::GivingUp { .. } => false,
        }
    }

    fn take_in(&mut self, input: Input, now: Moment) {
        match input {
            Input::Notice(notice) => self.heed(notice, now),
            Input::Guard { generation, from } if generation == self.generation => match from {
                FromGuard::Event(event) => self.hear_guard(event, now),
                FromGuard::Gone { how } => self.lose_guard(&how, now),
            },
            Input::Opened(generation, link) if generation == self.generation => {
                self.guard_opened(link, now);
            }
            // A guard before the one that counts.
            Input::Guard { .. } | Input::Opened(..) => {}
            Input::Registered(incarnation, result) => self.registered(incarnation, result, now),
            Input::Heard(beat, result) => self.heard(beat, result, now),
            Input::Updated(result) => self.updated(result, now),
            Input::Released(release, result) => self.released(&release, result, now),
            Input::Stop(answer_to) => self.stop(answer_to, now),
        }
    }

    /// Follows the replica, as far as it speaks of the start that counts and has not given up.
    fn heed(&mut self, notice: Notice, now: Moment) {
        let incarnation = match &notice {
            Notice::Leader => {
                // A new leader gives no jobs to whom it has not heard; what is on its way to the
                // former one may never be answered, so nobody waits for it.
                if let Phase::Live { heartbeat } = &mut self.phase {
                    heartbeat.succeeded(now);
                }
                return;
            }
            Notice::Begin { incarnation, .. }
            | Notice::Held { incarnation, .. }
            | Notice::End { incarnation, .. } => *incarnation,
        };
        if incarnation != self.incarnation || matches!(self.phase, Phase::GivingUp { .. }) {
            return;
        }
        match notice {
            Notice::Begin { assignment, deaths, .. } => {
                self.take(&assignment);
                self.look_at_its_past(assignment.fence, deaths, now);
            }
            Notice::Held { assignments, .. } => {
                // Why each was taken away is not known.
                for fence in self.holdings.missing_from(&assignments) {
                    self.withdraw(fence, TAKEN_GRACE);
                }
                for assignment in &assignments {
                    self.take(assignment);
                }
            }
            Notice::End { fence, waits_again, .. } => {
                self.withdraw(fence, if waits_again { TAKEN_GRACE } else { KILL_GRACE });
            }
            Notice::Leader => {}
        }
    }

    /// Keeps a job apart that workers died with; while one is, the next one goes back.
    fn look_at_its_past(&mut self, fence: Fence, deaths: Deaths, now: Moment) {
        if self.trials.now.is_none() && self.holdings.holds(fence) {
            self.trials.now = Probation::of(fence, deaths, self.last_begun, now);
        }
    }

    fn take(&mut self, assignment: &Assignment) {
        match self.holdings.take(assignment) {
            Taken::Waits | Taken::Known => {}
            Taken::NoRoom => {
                log::error!("job {} comes where there is no slot for it", assignment.id);
                self.outbox.give_back([(assignment.id, assignment.fence)]);
            }
        }
    }

    fn withdraw(&mut self, fence: Fence, grace: Duration) {
        if self.holdings.withdraw(fence) {
            self.order(Order::Kill { fence, grace });
        }
    }
}

impl Phase {
    /// A start to be announced and registered at `due`.
    fn registering(due: Moment, reports_first: Duration) -> Self {
        let reports_first = due.after(reports_first);
        let call = Call::due_at(due);
        Self::Registering {
            announcing: call,
            announced: false,
            call,
            maybe_registered: false,
            reports_first,
        }
    }
}
