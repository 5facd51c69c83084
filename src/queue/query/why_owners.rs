//! Explains what a pending job waits for because of its owner: other owners, or a Unix account.

use std::cmp::Ordering;

use crate::collections::CollectExt;
use crate::jobs::duration::format_ms;
use crate::jobs::reason::{JobReason, format_count};
use crate::queue::apply::resources::accounts::MISSING_MS_MAX;
use crate::queue::index::sharing::accounts::AVOID_MS;
use crate::queue::index::sharing::owned_jobs::shared_needs;
use crate::queue::index::workers::{Worker, WorkerState};
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::queue::query::why_slots::{EXAMINED_MAX, NAMED_MAX, Shortage};
use crate::queue::scheduler::{is_larger_than_running_jobs, is_much_larger};

/// Why another owner's job goes first, the most telling reason first. A name is a resource that
/// both jobs need.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Advantage<'a> {
    HoldsLess(&'a str),
    /// The owner is ahead at the moment when one of their jobs frees the resource.
    HoldsLessAfterEnd(&'a str),
    RunsFewer,
    RunsFewerAfterEnd,
}

impl Machine {
    /// Names the workers that a job avoids because they cannot confirm its owner's account.
    pub(super) fn owner_account_reason(&self, job: &Job) -> Option<JobReason> {
        let (avoided, owner) = (self.workers_avoided_by(job)?.with_doubtful(), job.owner()?);
        let size = job.slots_and_needs();
        let could_run = |worker: &&Worker| {
            worker.state == WorkerState::Live
                && self.worker_accepts_job(worker, job)
                && self.fits_on_idle_worker(worker, &size)
        };
        let workers: Vec<_> = self.workers().map(|it| &**it).filter(could_run).collect();
        let checks: Vec<_> = workers.iter().filter_map(|it| avoided.check_of(it)).collect();
        let worker = checks.first()?.worker.clone();
        let names = |is_missing: bool| {
            let all = checks.iter().filter(|it| it.missing_ms.is_some() == is_missing);
            let mut names: Vec<_> = all.map(|it| it.worker.to_string()).collect();
            if names.len() > NAMED_MAX {
                let more = names.split_off(NAMED_MAX).len();
                names.push(format!("and {more} more"));
            }
            (!names.is_empty()).then(|| names.join(", "))
        };
        let failed = names(false).map(|names| {
            format!(
                "The lookup of the account of its owner '{owner}' fails on {names}. It waits for \
                 another worker, or for the user database."
            )
        });
        let missing = names(true).map(|names| {
            format!(
                "The account of its owner '{owner}', or its membership in the group of \
                 --run-as-owner, is missing on {names}. It waits for another worker, and fails \
                 once that has been so on all of them for {}.",
                format_ms(MISSING_MS_MAX)
            )
        });
        // Only a job that can reserve another worker waits until a doubt has ended.
        let may_reserve = !size.is_one_slot_without_needs() && checks.len() < workers.len();
        let doubts_ms = checks.iter().map(|it| it.doubtful_until_ms().since(self.now));
        let retry_ms = if may_reserve { doubts_ms.max()? } else { AVOID_MS };
        let retry = format!(
            "A repaired worker is tried again within {}, or when it restarts.",
            format_ms(retry_ms.next_multiple_of(1000))
        );
        let text = failed.into_iter().chain(missing).chain([retry]).collect::<Vec<_>>().join(" ");
        let (group, workers) = (owner.clone(), checks.len() as u64);
        Some(JobReason::OwnerAccount { text, group, worker, workers })
    }

    /// Counts the owners who go before a ready job's owner. `has_reservation` describes the job.
    pub(super) fn fair_share_reason(
        &self,
        job: &Job,
        shortage: Shortage,
        has_reservation: bool,
    ) -> Option<JobReason> {
        let shares_limit = shortage.queue_limit || shortage.queue_rate;
        let owner = job.owner().filter(|_| job.is_ready() && (shares_limit || shortage.workers))?;
        let running = self.owner_active_count(job)?;
        let live = self.registry.iter().filter(|it| it.state == WorkerState::Live);
        let workers: Vec<_> = live
            .filter(|it| shares_limit || self.worker_accepts_job(it, job))
            .take(EXAMINED_MAX)
            .collect();
        let lines = self.indexes.ready_lines().lines_of(&job.queue).take(EXAMINED_MAX);
        let rivals = lines.filter(|(lane, _)| {
            lane.rank == job.priority_rank()
                && workers.iter().any(|it| self.registry.accepts_lane(it, lane))
        });
        let fronts = rivals.flat_map(|(_, line)| line.groups().values()).take(EXAMINED_MAX);
        let keeps_turn = has_reservation && is_larger_than_running_jobs(job, self);
        let ahead = fronts.filter(|front| front.group != *owner).filter_map(|front| {
            let rival = self.jobs.get(&front.job)?;
            let is_passed = keeps_turn && is_much_larger(job, rival);
            Some((self.advantage_over(job, rival).filter(|_| !is_passed)?, &front.group))
        });
        let ahead = ahead.collect_set();
        let (why, _) = *ahead.first()?;
        let groups = ahead.iter().filter(|(it, _)| *it == why).count() as u64;
        let jobs = format_count(running, "running job", "running jobs");
        let held = |name| format!("{name}={}", self.amount_held_by(&job.queue, owner, name));
        let owners = |with: &str| {
            format_count(groups, &format!("owner{with} goes"), &format!("owners{with} go"))
        };
        let text = match why {
            Advantage::HoldsLess(name) => {
                format!("holds {} in this queue; {} first", held(name), owners(" with less"))
            }
            Advantage::HoldsLessAfterEnd(name) => format!(
                "holds {} and has {jobs} in this queue; {} first when a job of theirs ends, \
                 because they then hold less, or as much with fewer running jobs",
                held(name),
                owners("")
            ),
            Advantage::RunsFewer => {
                format!("has {jobs} in this queue; {} first", owners(" with fewer"))
            }
            Advantage::RunsFewerAfterEnd => format!(
                "has {jobs} in this queue; {} first when a job of theirs ends",
                owners(" with as many")
            ),
        };
        let text = format!("Its owner '{owner}' {text}.");
        Some(JobReason::FairShare { text, group: owner.clone(), running, groups })
    }

    /// Returns whether two jobs have owners between whom the turn does not decide.
    pub(super) fn are_owners_unequal(&self, job: &Job, rival: &Job) -> bool {
        let counts = self.owner_active_count(job).zip(self.owner_active_count(rival));
        let Some((own_count, count)) = counts else { return false };
        let shared: Vec<_> = self.amounts_held_by_both(job, rival).collect();
        let hold_none = !shared.is_empty() && shared.iter().all(|(_, own, _)| *own == 0);
        shared.iter().any(|(_, own, other)| own != other) || own_count != count && !hold_none
    }

    /// Returns why `rival` goes before `job`, if their owners decide that.
    fn advantage_over<'a>(&'a self, job: &'a Job, rival: &'a Job) -> Option<Advantage<'a>> {
        let (own_count, count) = (self.owner_active_count(job)?, self.owner_active_count(rival)?);
        let shared: Vec<_> = self.amounts_held_by_both(job, rival).collect();
        let deciding = shared.iter().find(|(_, own, other)| own != other).or(shared.first());
        let Some(&(name, own, held)) = deciding else {
            return match count.cmp(&own_count) {
                Ordering::Less => Some(Advantage::RunsFewer),
                Ordering::Equal => (count > 0).then_some(Advantage::RunsFewerAfterEnd),
                Ordering::Greater => None,
            };
        };
        if own == 0 {
            return None;
        }
        let sizes = self.indexes.owned_jobs().running_sizes(&rival.queue, rival.owner()?);
        let freed = sizes.take(EXAMINED_MAX).map(|it| it.needs.get(name)).max().unwrap_or_default();
        let after_end = (held.saturating_sub(freed.into()), count.saturating_sub(1));
        if held < own {
            Some(Advantage::HoldsLess(name))
        } else if held == own && count < own_count {
            Some(Advantage::RunsFewer)
        } else {
            (freed > 0 && after_end < (own, own_count))
                .then_some(Advantage::HoldsLessAfterEnd(name))
        }
    }

    /// Iterates over the resources that two jobs need, with the amounts that their owners hold.
    fn amounts_held_by_both<'a>(
        &'a self,
        job: &'a Job,
        rival: &'a Job,
    ) -> impl Iterator<Item = (&'a str, u128, u128)> {
        let both =
            shared_needs(job).filter(|(name, _)| shared_needs(rival).any(|it| it.0 == *name));
        both.filter_map(|(name, _)| {
            let held = |it: &Job| Some(self.amount_held_by(&it.queue, it.owner()?, name));
            Some((name, held(job)?, held(rival)?))
        })
    }

    /// Returns the number of attempts by which a job's owner is compared with other owners.
    fn owner_active_count(&self, job: &Job) -> Option<u64> {
        Some(self.indexes.groups().get(&job.queue, job.fair_share_owner()?)?.active_count())
    }
}
