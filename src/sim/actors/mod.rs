//! The clients and workers outside the simulated cluster.

pub(super) mod access;
mod admin_requests;
pub(super) mod bulk;
pub mod calls;
pub mod client;
pub mod crons;
mod groups;
pub(super) mod guard;
mod job_behaviour;
mod leases;
pub mod newcomer;
pub(super) mod resources;
pub(super) mod steps;
pub(super) mod tokens;
pub mod watcher;
pub mod worker;
mod worker_clock;
mod worker_process;
pub(super) mod workflows;

use fastrand::Rng;

use crate::replica::view::{Notice, View};
use crate::sim::actors::calls::{Sending, Up};
use crate::sim::actors::client::{Client, Pace};
use crate::sim::actors::newcomer::Newcomer;
use crate::sim::actors::watcher::Watcher;
use crate::sim::actors::worker::Worker;
use crate::sim::checks::Checks;
use crate::sim::violation::Violation;
use crate::types::{Incarnation, NodeId, WorkerId};
use crate::wire::message::Reply;

/// The sender of a request, with its index among the actors of its kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Actor {
    Client(usize),
    Newcomer(usize),
    Worker(usize),
    Watcher(usize),
    /// The operator changes the membership. It ignores responses and watches commits instead.
    Operator,
}

/// In the history, the client numbers of newcomers start at this value.
const NEWCOMERS_FROM: u64 = 500;

/// All clients and workers. Actors that are ready run in a fixed order, so that the same seed gives
/// the same history.
#[derive(Debug)]
pub struct Actors {
    clients: Vec<Client>,
    newcomers: Vec<Newcomer>,
    workers: Vec<Worker>,
    watchers: Vec<Watcher>,
}

impl Actors {
    /// Generates the actors for a cluster of this size. Newcomers use their own random generator.
    #[must_use]
    pub fn new(rng: &mut Rng, newcomers: &mut Rng, nodes: u64) -> Self {
        let count = newcomers.u64(0..3).saturating_sub(1);
        let watchers = newcomers.u64(0..3);
        let pace = Pace::draw(rng);
        let clients = rng.u64(2..6);
        let workers = rng.u64(3..10);
        // In some worlds every node has a built-in worker.
        let last = if rng.u32(0..4) == 0 { 3 * nodes } else { 0 };
        let numbers = (0..workers).chain((workers..=last).filter(|n| n.is_multiple_of(3)));
        Self {
            clients: (0..clients).map(|n| Client::new(n, rng.u64(..), nodes, pace)).collect(),
            newcomers: (0..count)
                .map(|n| Newcomer::new(NEWCOMERS_FROM + n, newcomers.u64(..), nodes))
                .collect(),
            watchers: (0..watchers).map(|_| Watcher::new(newcomers.u64(..), nodes)).collect(),
            // There must be at least one worker of each kind, or some jobs never finish.
            workers: numbers.map(|n| new_worker(n, rng, nodes)).collect(),
        }
    }

    /// Generates only the workers with these numbers.
    pub(super) fn with_workers(numbers: &[u64], rng: &mut Rng, nodes: u64) -> Self {
        let workers = numbers.iter().map(|number| new_worker(*number, rng, nodes)).collect();
        Self { clients: Vec::new(), newcomers: Vec::new(), workers, watchers: Vec::new() }
    }

    pub(super) fn without_long_leases(mut self) -> Self {
        self.workers.iter_mut().for_each(Worker::disable_long_leases);
        self
    }

    pub(super) fn with_quick_handlers(mut self) -> Self {
        self.workers.iter_mut().for_each(Worker::use_quick_handlers);
        self
    }

    /// Steps every actor and collects what to send. Clients start new calls only if `more` is set.
    pub fn step(
        &mut self,
        now: u64,
        more: bool,
        up: Up<'_>,
        checks: &mut Checks,
    ) -> Result<Vec<(Actor, Sending)>, Violation> {
        let (recorder, holders) = checks.outside();
        // Within one instant, all workers stop attempts before any worker starts one.
        let mut begins = Vec::new();
        for worker in self.workers.iter_mut().filter(|worker| worker.wake_at() <= now) {
            let begun = worker.step(now, recorder, holders)?;
            begins.push((worker, begun));
        }
        for (worker, begun) in begins {
            worker.hold(&begun, holders)?;
        }
        self.run_checks_on_worker_events(checks)?;
        let (recorder, _) = checks.outside();
        let mut all = Vec::new();
        let mut sendings = Vec::new();
        for (at, worker) in self.workers.iter_mut().enumerate() {
            worker.send(now, up, &mut sendings);
            all.extend(sendings.drain(..).map(|sending| (Actor::Worker(at), sending)));
        }
        for (at, client) in self.clients.iter_mut().enumerate() {
            if client.wake_at(more) <= now {
                client.step(now, more, up, recorder, &mut sendings);
                all.extend(sendings.drain(..).map(|sending| (Actor::Client(at), sending)));
            }
        }
        for (at, newcomer) in self.newcomers.iter_mut().enumerate() {
            if newcomer.wake_at(more) <= now {
                newcomer.step(now, more, up, recorder, &mut sendings);
                all.extend(sendings.drain(..).map(|sending| (Actor::Newcomer(at), sending)));
            }
        }
        for (at, watcher) in self.watchers.iter_mut().enumerate() {
            if watcher.wake_at(more) <= now {
                watcher.step(now, more, up, checks.told(), &mut sendings)?;
                all.extend(sendings.drain(..).map(|sending| (Actor::Watcher(at), sending)));
            }
        }
        Ok(all)
    }

    /// Tells the checks what has happened to the workers' attempts.
    pub(super) fn run_checks_on_worker_events(
        &mut self,
        checks: &mut Checks,
    ) -> Result<(), Violation> {
        let mut observations = self.workers.iter_mut().flat_map(Worker::take_lease_events);
        observations.try_for_each(|observation| checks.check_worker_lease_event(observation))?;
        let mut steps = self.workers.iter_mut().flat_map(Worker::take_step_events);
        steps.try_for_each(|event| checks.check_step_event(event))
    }

    /// Makes the clients submit jobs that save checkpoints.
    pub(super) fn enable_checkpoints(&mut self) {
        self.clients.iter_mut().for_each(Client::enable_checkpoints);
    }

    /// Sets whether new attempts may run for many seconds.
    pub(super) fn set_long_attempts_allowed(&mut self, are_allowed: bool) {
        self.workers.iter_mut().for_each(|worker| worker.set_long_attempts_allowed(are_allowed));
    }

    /// Returns the time of the next actor step after `now`.
    #[must_use]
    pub fn wake_at(&self, now: u64, more: bool) -> u64 {
        let clients = self.clients.iter().map(|client| client.wake_at(more));
        let workers = self.workers.iter().map(Worker::wake_at);
        let newcomers = self.newcomers.iter().map(|newcomer| newcomer.wake_at(more));
        let watchers = self.watchers.iter().map(|watcher| watcher.wake_at(more));
        clients
            .chain(newcomers)
            .chain(workers)
            .chain(watchers)
            .min()
            .unwrap_or(u64::MAX)
            .max(now + 1)
    }

    /// Delivers a response to its actor.
    pub fn answered(&mut self, actor: Actor, corr: u64, reply: Reply, now: u64) {
        match actor {
            Actor::Operator => {}
            Actor::Client(at) => {
                if let Some(client) = self.clients.get_mut(at) {
                    client.answered(corr, reply, now);
                }
            }
            Actor::Newcomer(at) => {
                if let Some(newcomer) = self.newcomers.get_mut(at) {
                    newcomer.answered(corr, reply, now);
                }
            }
            Actor::Worker(at) => {
                if let Some(worker) = self.workers.get_mut(at) {
                    worker.answered(corr, reply, now);
                }
            }
            Actor::Watcher(at) => {
                if let Some(watcher) = self.watchers.get_mut(at) {
                    watcher.answered(corr, reply, now);
                }
            }
        }
    }

    /// Returns the new incarnations of built-in workers. The replicas must receive the incarnations
    /// before the requests from [`Actors::step`].
    pub fn announcements(&mut self) -> Vec<(NodeId, WorkerId, Incarnation)> {
        self.workers.iter_mut().filter_map(Worker::announcement).collect()
    }

    /// Delivers a replica's notices to its built-in worker.
    pub fn noticed(&mut self, node: NodeId, notices: Vec<Notice>, view: Option<&View>) {
        if let Some(worker) = self.built_in_worker(node) {
            worker.noticed(notices, view);
        }
    }

    fn built_in_worker(&mut self, node: NodeId) -> Option<&mut Worker> {
        self.workers.iter_mut().find(|worker| worker.home() == Some(node))
    }

    /// Stops a node's built-in worker gracefully. Returns whether the node must wait for the
    /// worker.
    pub fn stop(&mut self, node: NodeId, signals_all: bool, now: u64) -> bool {
        self.built_in_worker(node).is_some_and(|worker| worker.stop_with_node(signals_all, now))
    }

    /// Returns the stopping nodes whose workers have now stopped.
    pub fn stopped(&mut self) -> Vec<NodeId> {
        self.workers.iter_mut().filter_map(Worker::stopped).collect()
    }

    /// Cancels the shutdown of nodes that are still waiting for their workers.
    pub fn keep_nodes(&mut self) {
        self.workers.iter_mut().for_each(Worker::keep_node);
    }

    /// Notifies all actors that their connections to a node broke.
    pub fn broke(&mut self, node: NodeId, now: u64) {
        self.clients.iter_mut().for_each(|client| client.broke(node, now));
        self.newcomers.iter_mut().for_each(|newcomer| newcomer.broke(node, now));
        self.workers.iter_mut().for_each(|worker| worker.broke(node, now));
        self.watchers.iter_mut().for_each(|watcher| watcher.broke(node, now));
    }

    /// Kills a node's built-in worker along with the node.
    pub fn ended(&mut self, node: NodeId, now: u64, checks: &mut Checks) {
        let (recorder, holders) = checks.outside();
        if let Some(worker) = self.built_in_worker(node) {
            worker.die_with_node(now, recorder, holders);
        }
    }

    /// Notifies a built-in worker that its node is up.
    pub fn started(&mut self, node: NodeId, now: u64) {
        if let Some(worker) = self.built_in_worker(node) {
            worker.wake(now);
        }
    }

    /// Pauses a built-in worker along with its node.
    pub fn paused(&mut self, node: NodeId, until: u64) {
        if let Some(worker) = self.built_in_worker(node) {
            worker.pause(until);
        }
    }

    /// Kills or pauses a random worker. The pause may outlast its lease. Some hosts are replaced.
    pub fn trouble_a_worker(&mut self, now: u64, rng: &mut Rng, checks: &mut Checks) {
        let (recorder, holders) = checks.outside();
        let Some(worker) = self.choose_worker_for_fault(now, rng) else { return };
        if worker.sleeps(now) {
            return;
        }
        let until = now + rng.u64(0..6000);
        if rng.bool() {
            worker.die(now, until, recorder, holders);
            if rng.bool() {
                worker.rename_dead_worker(now);
            }
        } else {
            worker.pause(until);
        }
    }

    /// Disconnects a random worker from all nodes.
    pub(super) fn disconnect_random_worker(&mut self, now: u64, for_ms: u64, rng: &mut Rng) {
        if let Some(worker) = self.choose_worker_for_fault(now, rng) {
            worker.disconnect_until(now + for_ms);
        }
    }

    /// Picks a worker for a fault. Few attempts have long leases, so their workers are preferred.
    fn choose_worker_for_fault(&mut self, now: u64, rng: &mut Rng) -> Option<&mut Worker> {
        let has_lease = |worker: &Worker| worker.is_connected_with_long_lease(now);
        let needs_lease = rng.u32(0..4) > 0 && self.workers.iter().any(has_lease);
        let workers = self.workers.iter_mut().filter(|worker| !needs_lease || has_lease(worker));
        rng.choice(workers.collect::<Vec<_>>())
    }

    pub(super) fn reconnect_workers(&mut self) {
        self.workers.iter_mut().for_each(|worker| worker.disconnect_until(0));
    }

    /// Kills or freezes a random guard. Some freezes are brief, and some outlast the lease. The
    /// longest freezes end when the worker kills the guard.
    pub fn trouble_a_guard(&mut self, now: u64, rng: &mut Rng) {
        if let Some(worker) = self.choose_worker_for_fault(now, rng) {
            worker.trouble_guard((rng.u32(0..3) > 0).then(|| now + rng.u64(0..14_000)));
        }
    }

    /// Returns whether no client has a pending call.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.clients.iter().all(Client::is_idle)
            && self.newcomers.iter().all(Newcomer::is_idle)
            && self.watchers.iter().all(Watcher::is_idle)
    }

    /// Records the operations that are in flight at the end of a round.
    pub fn end_round(&self, checks: &mut Checks) {
        let (recorder, _) = checks.outside();
        self.workers.iter().for_each(|worker| worker.end_round(recorder));
    }

    /// Returns the numbers of acknowledged submits and of completed reads.
    #[must_use]
    pub fn counts(&self) -> (u64, u64) {
        self.clients
            .iter()
            .map(Client::counts)
            .chain(self.newcomers.iter().map(Newcomer::counts))
            .fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1))
    }

    /// Returns the number of events delivered to watchers.
    #[must_use]
    pub fn watched(&self) -> u64 {
        self.watchers.iter().map(Watcher::checked).sum()
    }

    /// Returns the number of historical reads that matched an earlier read.
    #[must_use]
    pub fn reread(&self) -> u64 {
        self.watchers.iter().map(Watcher::reread).sum()
    }

    /// Returns two counts: all accepted reports, and accepted reports for command jobs.
    #[must_use]
    pub fn reports(&self) -> (u64, u64) {
        let each = self.workers.iter().map(Worker::reports);
        each.fold((0, 0), |all, one| (all.0 + one.0, all.1 + one.1))
    }
}

/// Creates a worker. Each node gets at most one built-in command worker. One command worker stays
/// separate, so that commands still run during a long node outage.
fn new_worker(number: u64, rng: &mut Rng, nodes: u64) -> Worker {
    let worker = Worker::new(number, rng.u64(..), nodes);
    let (kind, place) = (number % 3, number / 3);
    match kind == 0 && place > 0 && place <= nodes {
        true => worker.built_into(NodeId(place)),
        false => worker,
    }
}
