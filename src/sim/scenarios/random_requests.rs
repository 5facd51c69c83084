//! Sends a scenario's random requests, while nodes and workers fail.

use crate::jobs::job::NewJob;
use crate::jobs::options::Options;
use crate::queue::machine::Machine;
use crate::sim::actors::Actor;
use crate::sim::actors::guard::Script;
use crate::sim::event::{Caller, EventKind, Requester};
use crate::sim::faults::{FaultAction, Victim};
use crate::sim::scenarios::{Scenario, queue_name};
use crate::sim::violation::Violation;
use crate::wire::message::Request;

pub(super) const QUEUE: &str = "b";

/// A fault precedes one in this many requests.
const FAULT_ONE_IN: u32 = 100;

impl Scenario {
    /// Calls `generate` this many times, and waits until all jobs have finished. The checks follow
    /// the log, so the responses are ignored.
    pub(super) fn send_random_requests(
        &mut self,
        count: usize,
        generate: &mut dyn FnMut(&mut Self) -> Option<Request>,
    ) -> Result<(), Violation> {
        for _ in 0..count {
            if self.rng.u32(0..FAULT_ONE_IN) == 0 {
                self.inject_random_fault();
            }
            self.wait_until("a leader", &|_| true)?;
            if let (Some(to), Some(request)) = (self.world.leader(), generate(self)) {
                let requester = Requester { caller: Caller::Actor(Actor::Operator), corr: 0 };
                let event = EventKind::Request { to, request: Box::new(request), requester };
                self.world.schedule_after(self.rng.u64(1..20), event);
            }
            self.world.run_for(self.rng.u64(0..40))?;
        }
        self.wait_for_all_jobs_to_finish()
    }

    /// The deadline starts again whenever a job finishes.
    pub(super) fn wait_for_all_jobs_to_finish(&mut self) -> Result<(), Violation> {
        let unfinished = |machine: &Machine| machine.counts().pending + machine.counts().running;
        let mut left = u64::MAX;
        while left > 0 {
            self.wait_until("all jobs to finish", &|machine| unfinished(machine) < left)
                .map_err(|why| format!("{why}\n{}", self.world.describe_unfinished_jobs()))?;
            left = self.world.leader_machine().map_or(left, unfinished);
        }
        Ok(())
    }

    pub(super) fn new_short_job(&mut self, options: Options) -> NewJob {
        let body = Script { runs_ms: self.rng.u64(20..200), kills_guard: false }.to_body();
        NewJob {
            id: self.new_id(),
            queue: queue_name(QUEUE),
            body,
            options: Options::shared(options),
        }
    }

    pub(super) fn crash_leader_if_allowed(&mut self) {
        if self.faults.disk {
            let (who, power, down_ms) = (Victim::Leader, self.rng.bool(), self.rng.u64(20..1000));
            self.world.inject_fault(FaultAction::Crash {
                who,
                power,
                torn: false,
                down_ms,
                again: None,
            });
        }
    }

    fn inject_random_fault(&mut self) {
        let fault = match self.rng.u32(0..4) {
            0 if self.faults.net => FaultAction::LeaderAlone {
                leave: true,
                reach: true,
                for_ms: self.rng.u64(50..1000),
            },
            1 if self.faults.time => {
                FaultAction::Jump { who: Victim::Leader, by_ms: self.rng.i64(-60_000..60_000) }
            }
            2 if self.faults.time => FaultAction::Worker { seed: self.rng.u64(..) },
            _ => return self.crash_leader_if_allowed(),
        };
        self.world.inject_fault(fault);
        self.world.schedule_actor_run();
    }
}
