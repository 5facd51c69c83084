//! The simulated cron workload, and the checks of every fired slot.

use std::collections::BTreeMap;
use std::sync::Arc;

use fastrand::Rng;

use crate::jobs::command::{CronFire, Fired};
use crate::jobs::cron::health::ON_FAILURE_QUEUE;
use crate::jobs::cron::{CronChange, Missed, MissedChoice, NewCron, ON_TIME_MS, Placing};
use crate::jobs::job::Body;
use crate::jobs::options::Options;
use crate::queue::index::crons::Cron;
use crate::sim::violation::Violation;
use crate::types::{CronName, Index, JobId, Millis, NodeId, QueueName, Term};
use crate::wire::message::Request;

/// The queue of cron jobs. Clients submit nothing to it.
pub const QUEUE: &str = "cron";

/// Interval between slots.
const PERIOD_MS: u64 = 2000;

/// Deadline for a cron to fire in a world without faults. The log's clock may run at half speed, so
/// the deadline allows two periods, plus a few seconds for the commit.
const FIRES_MS_MAX: u64 = 2 * PERIOD_MS + 3000;

/// How long crons are kept after the faults end, so that the checks can see them fire.
pub const OBSERVED_MS: u64 = 12_000;

const _: () = assert!(OBSERVED_MS > FIRES_MS_MAX);

/// Returns whether this is a queue of cron jobs or their failure commands.
#[must_use]
pub fn is_of_cron(queue: &QueueName) -> bool {
    [QUEUE, ON_FAILURE_QUEUE].contains(&queue.as_str())
}

fn cron_name(which: bool) -> CronName {
    CronName::new(if which { "x" } else { "y" }).expect("the name is valid")
}

/// Generates a cron request.
#[must_use]
pub fn draw(rng: &mut Rng) -> Request {
    let name = cron_name(rng.bool());
    let change = match rng.u32(0..8) {
        0 => CronChange::Pause,
        1 => CronChange::Resume,
        2 => CronChange::Remove,
        _ => {
            return Request::AddCron(
                Box::new(random_cron(name, rng)),
                Placing::default(),
                MissedChoice::Given,
            );
        }
    };
    Request::ChangeCron { name, change }
}

/// Gives a new cron metadata and a failure command, which need level 7.
pub(super) fn with_failure_command(mut request: Request) -> Request {
    if let Request::AddCron(cron, ..) = &mut request {
        let options = Arc::make_mut(cron.options.get_or_insert_default());
        options.meta.insert("task", "cron");
        options.on_failure = Some(Arc::new("true".into()));
    }
    request
}

fn random_cron(name: CronName, rng: &mut Rng) -> NewCron {
    let missed = Missed::ALL.get(rng.usize(0..Missed::ALL.len())).copied().unwrap_or_default();
    // The TTL ensures that the cron's jobs finish even if no worker runs commands.
    let options = Options { ttl_ms: Some(PERIOD_MS), ..Options::default() };
    NewCron {
        name,
        spec: format!("@every {PERIOD_MS}ms"),
        tz: "UTC".into(),
        missed,
        queue: QueueName::new(QUEUE).expect("the name is valid"),
        body: Body::Command(vec!["true".into()]),
        options: Options::shared(options),
    }
}

/// Removes every cron that a client may have added.
pub fn removals() -> impl Iterator<Item = Request> {
    [true, false]
        .map(|which| (cron_name(which), CronChange::Remove))
        .into_iter()
        .map(|(name, change)| Request::ChangeCron { name, change })
}

/// Checks that each cron's fired slots increase, so that no slot fires twice.
#[derive(Debug, Default)]
pub struct CronWatch {
    newest: BTreeMap<(CronName, Index), Millis>,
    fired: u64,
}

impl CronWatch {
    /// Returns how many slots became jobs.
    #[must_use]
    pub fn fired(&self) -> u64 {
        self.fired
    }

    /// Checks one slot. `cron` is the state before the entry. `now` is the time at which the entry
    /// was applied.
    pub fn slot(
        &mut self,
        cron: Option<&Cron>,
        fire: &CronFire,
        fired: Fired,
        now: Millis,
    ) -> Result<(), Violation> {
        let slot = fire.slot_ms;
        let fail = |what: &str| Err(format!("cron {} at {now}: slot {slot} {what}", fire.name));
        let is_late = now.since(slot) >= ON_TIME_MS;
        match fired {
            Fired::Stale => return Ok(()),
            Fired::Skipped if !is_late => {
                return fail(
                    "was skipped while on time; expected only overdue slots to be skipped",
                );
            }
            Fired::Submitted(_) | Fired::Refused | Fired::Skipped => {}
        }
        let former = self.newest.insert((fire.name.clone(), fire.created), slot);
        if let Some(former) = former.filter(|former| *former >= slot) {
            return fail(&format!("fired out of order; expected a slot after {former}"));
        }
        if slot > now {
            return fail("fired early; expected it to fire at or after its time");
        }
        let next = fire.next_ms.unwrap_or_default();
        if next < Millis(slot.0 + PERIOD_MS) || !next.since(slot).is_multiple_of(PERIOD_MS) {
            return fail(&format!(
                "is followed by {next}; expected a later multiple of {PERIOD_MS} ms"
            ));
        }
        // A slot may be skipped only if it is overdue. Checking the latest skipped slot is enough.
        let left_out = Millis(next.0 - PERIOD_MS);
        if left_out > slot && now.since(left_out) < ON_TIME_MS {
            return fail(&format!(
                "skipped its successor {left_out} while on time; expected only overdue slots to \
                 be skipped"
            ));
        }
        if let Fired::Submitted(job) = fired {
            self.fired += 1;
            let is_own = job.0.first_chunk::<6>() == JobId::new(slot, 0).0.first_chunk::<6>();
            if !is_own || cron.is_none_or(|cron| cron.next_ms != Some(slot)) {
                return fail(&format!(
                    "submitted job {job}; expected the cron's next slot, and a job id with that \
                     slot's time"
                ));
            }
        }
        Ok(())
    }
}

/// Checks that unpaused crons keep firing in a healed world.
#[derive(Debug, Default)]
pub struct CronPatience {
    /// The time at which the last hung disk responds. Before that time, a majority may be unable to
    /// sync.
    responsive_at: u64,
    leader: Option<(NodeId, Term)>,
    /// When that leader was first seen.
    led_since: u64,
    /// Each cron's next slot, and the time at which the wait for that slot began.
    waits: BTreeMap<(CronName, Index), (Millis, u64)>,
}

impl CronPatience {
    #[must_use]
    pub fn new(responsive_at: u64) -> Self {
        Self { responsive_at, ..Self::default() }
    }

    /// Fails if one of the leader's crons has waited too long. A new leader restarts the deadline.
    pub fn look<'a>(
        &mut self,
        now: u64,
        leader: Option<(NodeId, Term)>,
        crons: impl Iterator<Item = &'a Arc<Cron>>,
    ) -> Result<(), Violation> {
        if leader != self.leader {
            (self.leader, self.led_since) = (leader, now);
        }
        let before = std::mem::take(&mut self.waits);
        for cron in crons {
            let Some(next) = cron.next_ms else { continue };
            let key = (cron.new.name.clone(), cron.created);
            let known = before.get(&key).filter(|(slot, _)| *slot == next);
            let since = known.map_or(now, |(_, since)| *since);
            let waited = now.saturating_sub(since.max(self.led_since).max(self.responsive_at));
            if leader.is_some() && waited > FIRES_MS_MAX {
                return Err(format!(
                    "cron {} did not fire slot {next} for {waited} ms in a healthy cluster; \
                     expected at most {FIRES_MS_MAX} ms",
                    cron.new.name
                ));
            }
            self.waits.insert(key, (next, since));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overdue_cron_slot_is_detected() {
        let cron = |next| {
            let new = Arc::new(random_cron(cron_name(true), &mut Rng::with_seed(1)));
            Arc::new(Cron { next_ms: next, ..Cron::new(new, Index(1), Millis(1)) })
        };
        let waits = [cron(Some(Millis(5)))];
        let leader = Some((NodeId(1), Term(1)));
        let mut patience = CronPatience::default();
        assert_eq!(patience.look(0, leader, waits.iter()), Ok(()));
        assert_eq!(patience.look(FIRES_MS_MAX, leader, waits.iter()), Ok(()));
        assert!(patience.look(FIRES_MS_MAX + 1, leader, waits.iter()).is_err());
        // Firing, pausing or a new leader restarts the deadline.
        assert_eq!(patience.look(FIRES_MS_MAX + 2, leader, [cron(Some(Millis(6)))].iter()), Ok(()));
        let other = Some((NodeId(2), Term(2)));
        assert_eq!(patience.look(3 * FIRES_MS_MAX, other, waits.iter()), Ok(()));
        assert_eq!(patience.look(5 * FIRES_MS_MAX, other, [cron(None)].iter()), Ok(()));
        assert_eq!(patience.look(5 * FIRES_MS_MAX + 1, other, waits.iter()), Ok(()));
    }

    const LATE: u64 = 100_000 + ON_TIME_MS;

    fn check_fire(
        watch: &mut CronWatch,
        slot: u64,
        next: u64,
        fired: Fired,
        now: u64,
    ) -> Result<(), Violation> {
        let new = Arc::new(random_cron(cron_name(true), &mut Rng::with_seed(1)));
        let cron = Cron { next_ms: Some(Millis(slot)), ..Cron::new(new, Index(1), Millis(1)) };
        let (slot_ms, next_ms) = (Millis(slot), Some(Millis(next)));
        let fire =
            CronFire { name: cron_name(true), created: Index(1), slot_ms, next_ms, left_out: None };
        watch.slot(Some(&cron), &fire, fired, Millis(now))
    }

    fn submitted_slot(slot: u64) -> Fired {
        Fired::Submitted(JobId::new(Millis(slot), 7))
    }

    fn assert_violation(slot: u64, next: u64, fired: Fired, now: u64, why: &str) {
        let fault = check_fire(&mut CronWatch::default(), slot, next, fired, now).expect_err(why);
        assert!(fault.contains(why), "{fault}");
    }

    #[test]
    fn correct_cron_firings_pass_the_check() {
        let mut all = CronWatch::default();
        assert_eq!(
            check_fire(&mut all, 100_000, 102_000, submitted_slot(100_000), 100_005),
            Ok(())
        );
        assert_eq!(check_fire(&mut all, 100_000, 102_000, Fired::Stale, 100_005), Ok(()));
        assert_eq!(check_fire(&mut all, 102_000, 104_000, Fired::Refused, 103_000), Ok(()));
        assert_eq!(check_fire(&mut all, 104_000, 150_000, Fired::Skipped, 209_000), Ok(()));
        assert_eq!(all.fired(), 1);
    }

    #[test]
    fn each_cron_schedule_violation_is_detected() {
        let mut twice = CronWatch::default();
        assert_eq!(
            check_fire(&mut twice, 100_000, 102_000, submitted_slot(100_000), 100_005),
            Ok(())
        );
        let again = check_fire(&mut twice, 100_000, 102_000, submitted_slot(100_000), 100_005);
        assert!(again.unwrap_err().contains("out of order"));
        assert_violation(100_000, 102_000, Fired::Skipped, LATE - 1, "was skipped while on time");
        assert_violation(100_000, 102_000, submitted_slot(100_000), 99_999, "fired early");
        assert_violation(
            100_000,
            104_000,
            submitted_slot(100_000),
            100_005,
            "skipped its successor",
        );
        assert_violation(100_000, 101_000, submitted_slot(100_000), 100_005, "is followed by");
        assert_violation(100_000, 108_000, Fired::Skipped, LATE + 100, "skipped its successor");
        assert_violation(
            100_000,
            102_000,
            submitted_slot(100_001),
            100_005,
            "expected the cron's next slot",
        );
    }
}
