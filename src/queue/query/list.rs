//! Paginated job lists, sorted by id or in the order of submission.

use std::collections::BinaryHeap;

use crate::jobs::filter::{Filter, Order, State};
use crate::jobs::job::{JobView, Status};
use crate::jobs::text_search::{IdPart, Text};
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::{Job, Kind, SEQUENCE_MAX};
use crate::queue::machine::Machine;
use crate::types::{JobId, Millis};

/// Limits a page's total bytes of output, errors and setups, so that the page fits in a frame.
pub const LIST_BYTES_MAX: u64 = 1 << 20;

/// The page size of a filter that sets none.
const LIMIT_DEFAULT: usize = 100;

/// A page ends after examining this many jobs, even if few match.
pub const LOOKED_MAX: usize = 20_000;

/// A page ends after this many bytes of bodies have been searched. The last body searched may take
/// the total over the limit.
pub const SEARCHED_BYTES_MAX: usize = 32 << 20;

/// Minimum bytes charged for searching a payload on disk. A smaller read takes just as long.
const READ_BYTES: usize = 64 << 10;

/// Maximum number of running or finished ids to collect for one page. Beyond this limit, the query
/// scans all jobs, because collecting the ids for every page would take quadratic time.
const COLLECTED_MAX: usize = 1 << 17;

/// The high half of a cursor in the order of submission. The low half is a sequence number, so the
/// cursor stays valid if its job is purged.
const SEQUENCE_CURSOR: u128 = u128::MAX << 64;

/// How far the time in a generated id may be ahead of the cluster's.
const ID_SKEW_MS: u64 = 300_000;

/// Maximum bytes of a body in [`JobView::preview`].
const PREVIEW_BYTES: usize = 120;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The jobs, without their bodies.
    pub jobs: Vec<JobView>,
    /// The cursor for the next page, or `None` at the end.
    pub next: Option<JobId>,
    /// A job that the text search skipped because of a damaged payload.
    pub damaged: Option<JobId>,
}

impl State {
    pub(crate) fn from_job(job: &Job) -> Self {
        if let Some((_, kind)) = job.awaited_signal_or_sleep() {
            return kind.state();
        }
        match job.extra.as_deref().filter(|_| job.is_held()) {
            _ if job.status != Status::Pending => job.status.into(),
            None => Self::Ready,
            Some(extra) if extra.is_tied_up() || extra.held_ms.is_none() => Self::Blocked,
            Some(_) if job.is_backing_off() => Self::Retrying,
            Some(_) => Self::Scheduled,
        }
    }

    /// Returns whether the jobs in `other` are also in this state.
    pub(crate) fn includes(self, other: Self) -> bool {
        self == other || self == other.status().into()
    }
}

impl Filter {
    fn matches_job_except_searches(&self, job: &Job) -> bool {
        self.status.is_none_or(|status| job.status == status)
            && self.state.is_none_or(|state| state.includes(State::from_job(job)))
            && self.queue.as_ref().is_none_or(|queue| job.queue == *queue)
            && self.worker.as_ref().is_none_or(|worker| job.worker() == Some(worker))
            && self.group.as_ref().is_none_or(|group| job.group() == Some(group))
            && self.owner.as_ref().is_none_or(|owner| job.owner() == Some(owner))
            && self.wait.as_ref().is_none_or(|wait| {
                job.awaited_signal_or_sleep()
                    .is_some_and(|it| wait.matches(it, job.awaited_child().is_some()))
            })
            && self
                .cron
                .as_ref()
                .is_none_or(|name| job.options().cron.as_ref().is_some_and(|it| it.name == *name))
            && (self.meta.is_empty() || job.options().meta.contains_all(&self.meta))
            && self.is_past_cursor(job.id)
            && self.since_ms.is_none_or(|since| job.created_ms >= since)
            && self.until_ms.is_none_or(|until| job.created_ms <= until)
            && self.tag.as_ref().is_none_or(|tag| job.options().tags.as_slice().contains(tag))
    }

    /// Returns whether an id is past the cursor.
    fn is_past_cursor(&self, id: JobId) -> bool {
        self.after.is_none_or(|after| if self.newest { id < after } else { id > after })
    }

    fn is_ordered_by_sequence(&self) -> bool {
        self.order == Order::Submission || self.batch.is_some()
    }

    /// Returns the cursor that continues this list after `job`.
    pub(crate) fn cursor_of(&self, job: &Job) -> JobId {
        if self.is_ordered_by_sequence() {
            JobId((SEQUENCE_CURSOR | u128::from(job.sequence)).to_be_bytes())
        } else {
            job.id
        }
    }

    /// Iterates over the entries past `cursor`, in page order.
    fn iter_past_cursor<'a, K: Ord + Clone, V: Clone>(
        &self,
        all: &'a Ordered<K, V>,
        cursor: Option<&K>,
    ) -> Box<dyn Iterator<Item = (&'a K, &'a V)> + 'a> {
        match cursor {
            _ if self.newest => Box::new(all.below(cursor)),
            Some(after) => Box::new(all.above(after)),
            None => Box::new(all.iter()),
        }
    }
}

/// Returns whether a job contains the text, or `None` if its payload cannot be read.
fn contains_text(job: &Job, text: &Text) -> Option<bool> {
    job.whole().map(|body| match job.kind {
        Kind::Command => text.is_in_words(&body),
        Kind::Payload => text.is_in_payload(&body),
    })
}

impl Machine {
    /// Like [`Machine::page`], but skips empty pages. The call may therefore scan every job. Also
    /// returns whether more jobs may follow.
    #[must_use]
    pub fn list(&self, filter: &Filter) -> (Vec<JobView>, bool) {
        let mut page = self.page(filter);
        while page.jobs.is_empty() && page.next.is_some() {
            page = self.page(&Filter { after: page.next, ..filter.clone() });
        }
        (page.jobs, page.next.is_some())
    }

    /// Returns a page of jobs without their bodies. Running jobs are found through their workers.
    /// Other filters scan up to [`LOOKED_MAX`] jobs or [`SEARCHED_BYTES_MAX`] bytes. Call this
    /// method on an image, outside the Raft thread.
    #[must_use]
    pub fn page(&self, filter: &Filter) -> Page {
        if let Some(queue) = &filter.queue
            && !self.indexes.queues().contains_key(queue)
        {
            return Page::default();
        }
        if !filter.is_ordered_by_sequence() {
            return self.search_in_id_order(filter);
        }
        match filter.after.map(|after| self.cursor_to_sequence(after)) {
            Some(None) if self.cursor_error(filter).is_some() => Page::default(),
            Some(None) => self.search_in_id_order(filter),
            cursor => self.search_in_sequence_order(filter, cursor.flatten()),
        }
    }

    /// Returns an error message if a filter's cursor has no position in the order of submission.
    /// Outside a batch, a generated id keeps the position that its time gives it.
    pub(crate) fn cursor_error(&self, filter: &Filter) -> Option<String> {
        let after = filter.after.filter(|_| filter.is_ordered_by_sequence())?;
        let is_generated =
            after < JobId::new(Millis(self.applied_wall_time().0.saturating_add(ID_SKEW_MS)), 0);
        if self.cursor_to_sequence(after).is_some() || (is_generated && filter.batch.is_none()) {
            return None;
        }
        let list = if filter.batch.is_some() { "the batch" } else { "the jobs" };
        Some(format!(
            "cannot list {list} after job {after}, which does not exist: use the cursor of the \
             previous page"
        ))
    }

    /// Returns the sequence number that a cursor stands for. The cursor may also be a job.
    fn cursor_to_sequence(&self, cursor: JobId) -> Option<u64> {
        let encoded = u64::try_from(u128::from_be_bytes(cursor.0) ^ SEQUENCE_CURSOR).ok();
        let of_job = || self.jobs.get(&cursor).map(|job| job.sequence);
        encoded.filter(|sequence| *sequence <= SEQUENCE_MAX).or_else(of_job).or(encoded)
    }

    fn search_in_id_order(&self, filter: &Filter) -> Page {
        let cursor = filter.after.as_ref();
        if let Some(cron) = &filter.cron {
            self.page_from_ids(
                filter,
                self.relations.jobs_of_cron(cron, filter.after, filter.newest),
            )
        } else if let Some(ids) = self.candidate_ids_if_few(filter) {
            let rest = ids.into_iter().filter(|id| filter.is_past_cursor(*id));
            self.page_from_ids(
                filter,
                ids_in_page_order(filter, rest.map(|id| (u128::from_be_bytes(id.0), id))),
            )
        } else if filter.status == Some(Status::Failed) {
            self.page_from_ids(
                filter,
                filter.iter_past_cursor(self.indexes.dead_ids(), cursor).map(|(id, ())| *id),
            )
        } else {
            build_page(
                self,
                filter,
                filter.iter_past_cursor(&self.jobs, cursor).map(|(_, job)| &**job),
            )
        }
    }

    fn search_in_sequence_order(&self, filter: &Filter, cursor: Option<u64>) -> Page {
        let others = Filter { after: None, ..filter.clone() };
        let start = cursor.unwrap_or(if filter.newest { u64::MAX } else { 0 });
        let mut page = if let Some(callback) = filter.batch {
            self.list_batch_members(callback, &others, start)
        } else if let Some(cron) = &filter.cron {
            let key = (cron.clone(), start);
            let rest = filter.iter_past_cursor(self.submissions.cron_jobs(), Some(&key));
            self.page_from_ids(
                &others,
                rest.take_while(|((name, _), _)| name == cron).map(|(_, id)| *id),
            )
        } else if let Some(ids) = self.candidate_ids_if_few(filter) {
            let jobs = ids.iter().filter_map(|id| self.jobs.get(id));
            let rest = jobs.filter(|job| {
                if filter.newest { job.sequence < start } else { job.sequence > start }
            });
            let keyed = rest.map(|job| (u128::from(job.sequence), job.id));
            self.page_from_ids(&others, ids_in_page_order(filter, keyed))
        } else {
            let is_dead = filter.status == Some(Status::Failed);
            let all =
                if is_dead { self.indexes.dead_by_sequence() } else { self.submissions.all() };
            self.page_from_ids(
                &others,
                filter.iter_past_cursor(all, Some(&start)).map(|(_, id)| *id),
            )
        };
        page.next = page.next.map(|last| match self.jobs.get(&last) {
            Some(job) => filter.cursor_of(job),
            None => filter.after.unwrap_or(last),
        });
        page
    }

    /// Lists a batch's members, starting past the sequence number `start`.
    fn list_batch_members(&self, callback: JobId, filter: &Filter, start: u64) -> Page {
        // Jobs that are older than the callback belong to a purged batch with the same id.
        let first = self.jobs.get(&callback).map_or(0, |job| job.sequence);
        if filter.newest {
            let members = self.relations.batch_members_before(callback, start);
            self.page_from_ids(filter, members.take_while(|(at, _)| *at > first).map(|(_, id)| id))
        } else {
            let members = self.relations.members_after(callback, start.max(first));
            self.page_from_ids(filter, members.map(|(_, id)| id))
        }
    }

    /// Returns the unsorted candidates for a filter, if they are few enough to collect.
    fn candidate_ids_if_few(&self, filter: &Filter) -> Option<Vec<JobId>> {
        match (filter.status, &filter.worker) {
            (Some(Status::Running), Some(worker)) => {
                let worker = self.registry.get(worker).into_iter();
                let ids = worker.flat_map(|it| it.running.values().copied());
                Some(ids.chain(self.detached_jobs().map(|job| job.id)).collect())
            }
            (Some(Status::Running), None)
                if self.indexes.totals().running <= COLLECTED_MAX as u64 =>
            {
                let ids = self.registry.iter().flat_map(|it| it.running.values().copied());
                Some(ids.chain(self.detached_jobs().map(|job| job.id)).collect())
            }
            (Some(Status::Completed | Status::Cancelled), _)
                if self.indexes.finished().len()
                    + self.indexes.retained_results().retained_job_count()
                    < COLLECTED_MAX.min(self.jobs.len() / 8) =>
            {
                let retained =
                    self.indexes.retained_results().dependent_input_pairs().map(|(_, id)| id);
                Some(self.indexes.finished().values().copied().chain(retained).collect())
            }
            _ => None,
        }
    }

    fn page_from_ids(&self, filter: &Filter, ids: impl Iterator<Item = JobId>) -> Page {
        build_page(self, filter, ids.filter_map(|id| self.jobs.get(&id)).map(|job| &**job))
    }
}

/// Iterates over ids in the page order of their keys. A heap is used, so that only the ids on the
/// page are sorted.
fn ids_in_page_order(
    filter: &Filter,
    keyed: impl Iterator<Item = (u128, JobId)>,
) -> impl Iterator<Item = JobId> {
    let flip = if filter.newest { 0 } else { u128::MAX };
    let mut heap: BinaryHeap<(u128, JobId)> = keyed.map(|(key, id)| (key ^ flip, id)).collect();
    std::iter::from_fn(move || heap.pop().map(|(_, id)| id))
}

fn body_preview(job: &Job) -> String {
    let start = job.preview(PREVIEW_BYTES);
    let is_binary =
        job.kind == Kind::Payload && start.contains([char::REPLACEMENT_CHARACTER, '\0']);
    if is_binary { format!("{} bytes of payload", job.body.len()) } else { start }
}

fn build_page<'a>(machine: &Machine, filter: &Filter, jobs: impl Iterator<Item = &'a Job>) -> Page {
    let mut page = Page::default();
    let limit = if filter.limit == 0 { LIMIT_DEFAULT } else { filter.limit as usize };
    let text = filter.text.as_deref().map(Text::new);
    let id_part = filter.id_part.as_deref().and_then(IdPart::new);
    let (mut bytes, mut looked, mut searched) = (0, 0, 0);
    // The cursor if the page ends here.
    let before_all = if filter.newest { JobId([0xff; 16]) } else { JobId::default() };
    let mut next = filter.after.or(Some(before_all));
    for job in jobs {
        if looked >= LOOKED_MAX || searched >= SEARCHED_BYTES_MAX {
            page.next = next;
            break;
        }
        looked += 1;
        let mut takes =
            filter.matches_job_except_searches(job) && id_part.is_none_or(|part| part.fits(job.id));
        if takes && let Some(text) = &text {
            searched += if job.body.here().is_some() {
                job.body.len()
            } else {
                job.body.len().max(READ_BYTES)
            };
            let found = contains_text(job, text);
            if found.is_none() && !job.body.is_file_released() {
                page.damaged = Some(job.id);
            }
            takes = found == Some(true);
        }
        if takes {
            bytes += job.told_bytes() + job.options().full_setup_memory() as u64;
            let over = bytes > LIST_BYTES_MAX && !page.jobs.is_empty();
            if page.jobs.len() >= limit || over {
                page.next = next;
                break;
            }
            page.jobs.push(JobView {
                preview: filter.previews.then(|| body_preview(job)),
                ..machine.job_view_in_wall_time(job, false)
            });
        }
        next = Some(job.id);
    }
    page
}
