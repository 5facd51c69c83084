//! Queries for overviews: the oldest waiting job, busy groups, recent failures, counts, previews.

use std::sync::Arc;

use crate::jobs::groups::{GroupView, LIST_GROUPS_MAX, QueueGroups};
use crate::jobs::job::Status;
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::types::{JobId, QueueName};

/// Maximum number of ready lines to examine per queue. A queue has one line per priority and tag
/// set.
const LINES_MAX: usize = 64;

/// Number of busiest groups to examine per queue.
const GROUPS_MAX: usize = 16;

/// Maximum number of ids to examine for an abbreviated id.
const FOUND_MAX: usize = 100_000;

impl Machine {
    /// Returns two lifetime counts for the cluster: failed jobs dropped, and cron slots fired.
    #[must_use]
    pub fn totals(&self) -> [u64; 2] {
        [self.dead_dropped, self.crons_fired]
    }

    /// Returns the oldest job at the front of a queue's ready lines. Of the groups, only those that
    /// are next in turn are examined.
    pub(crate) fn approximate_oldest_ready_job(&self, queue: &QueueName) -> Option<&Arc<Job>> {
        let lines = self.indexes.ready_lines().lines_of(queue).take(LINES_MAX);
        let firsts = lines.flat_map(|(_, line)| {
            let grouped = line.groups().get_min().map(|(_, front)| &front.job);
            line.ungrouped_jobs().get_min().map(|(_, id)| id).into_iter().chain(grouped)
        });
        firsts.filter_map(|id| self.jobs.get(id)).min_by_key(|job| job.created_ms)
    }

    /// Returns the longest-waiting ready job in a queue. Of the groups, only those that are next in
    /// turn and the busiest ones are examined.
    #[must_use]
    pub fn first_waiting(&self, queue: &QueueName) -> Option<&Arc<Job>> {
        // A group at its limit offers nothing to the ready lines, but its jobs are still waiting.
        let groups = self.indexes.groups().iter_busiest_first(queue).take(GROUPS_MAX);
        let group_lines = groups.flat_map(|(_, group)| group.lines().iter()).take(LINES_MAX);
        let firsts = group_lines.filter_map(|line| self.jobs.get(line.jobs.get_min()?.1));
        self.approximate_oldest_ready_job(queue)
            .into_iter()
            .chain(firsts)
            .min_by_key(|job| job.created_ms)
    }

    /// Returns a queue's rules for groups, and up to `limit` of its busiest groups. `limit` is
    /// capped at [`LIST_GROUPS_MAX`]. Each returned group costs about one lookup.
    #[must_use]
    pub fn groups(&self, queue: &QueueName, limit: usize) -> QueueGroups {
        let groups = self.indexes.groups();
        let busiest = groups.iter_busiest_first(queue).take(limit.min(LIST_GROUPS_MAX));
        let in_wall_time = |view: GroupView| GroupView {
            held_until_ms: view.held_until_ms.map(|at| self.calendar.to_wall_time(at)),
            next_start_ms: view.next_start_ms.map(|at| self.calendar.to_wall_time(at)),
            ..view
        };
        let exceptions = self.indexes.group_exceptions().iter().filter(|(name, _)| *name == queue);
        QueueGroups {
            queue: queue.clone(),
            rules: self.indexes.default_group_rules(queue),
            count: groups.count_in_queue(queue),
            busiest: busiest.map(|(name, group)| in_wall_time(group.view(name))).collect(),
            exceptions: exceptions.map(|(_, exception)| exception.clone()).collect(),
        }
    }

    /// Iterates over the failed jobs, most recent first.
    pub fn failures(&self) -> impl Iterator<Item = &Arc<Job>> {
        self.indexes.dead().below(None::<&u64>).filter_map(|(_, id)| self.jobs.get(id))
    }

    /// Counts the jobs with a status, in one queue or in all.
    #[must_use]
    pub fn count(&self, status: Status, queue: Option<&QueueName>) -> u64 {
        let counts = match queue {
            None => self.indexes.totals(),
            Some(queue) => match self.indexes.queues().get(queue) {
                Some(queue) => &queue.counts,
                None => return 0,
            },
        };
        match status {
            Status::Pending => counts.pending(),
            Status::Running => counts.running,
            Status::Completed => counts.completed,
            Status::Failed => counts.failed,
            Status::Cancelled => counts.cancelled,
        }
    }

    /// Returns the id that starts with `digits` and ends with `last`, if it is unique.
    #[must_use]
    pub fn find_id(&self, digits: &str, last: &str) -> Option<JobId> {
        let is_hex = digits.len() <= 32 && digits.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !is_hex || digits.len() < 8 {
            return None;
        }
        let filled = |with: &str| {
            let rest = with.repeat(32 - digits.len());
            format!("{digits}{rest}").parse::<JobId>().ok()
        };
        let (low, high) = (filled("0")?, filled("f")?);
        let last = last.to_ascii_lowercase();
        let exact = self.jobs.get(&low).map(|job| job.id);
        let above = self.jobs.above(&low).map(|(id, _)| *id).take_while(|id| *id <= high);
        let mut found = None;
        for (looked, id) in exact.into_iter().chain(above).enumerate() {
            let is_meant = last.is_empty() || id.to_string().ends_with(&last);
            // The id is ambiguous if a second job matches or the scan was cut short.
            if looked >= FOUND_MAX || (is_meant && found.is_some()) {
                return None;
            }
            found = found.or(is_meant.then_some(id));
        }
        found
    }
}

impl Job {
    /// Returns the start of the command or payload, for lists.
    #[must_use]
    pub fn preview(&self, bytes_max: usize) -> String {
        let start = self.body.start();
        let start = start.get(..bytes_max).unwrap_or(start);
        let mut text = String::from_utf8_lossy(start).into_owned();
        if self.kind == Kind::Command {
            text = text.replace('\0', " ");
        }
        if start.len() < self.body.len() {
            // The last character may have been cut in two.
            while text.ends_with(char::REPLACEMENT_CHARACTER) {
                text.pop();
            }
            text.push('\u{2026}');
        }
        text
    }
}
