//! Paginated job lists, sorted by id, which is by creation time. A batch's jobs are sorted in
//! submission order.

use std::collections::BinaryHeap;

use crate::jobs::job::{JobView, Status};
use crate::jobs::metadata::Metadata;
use crate::jobs::text_search::{IdPart, Text};
use crate::queue::index::sorted_map::Ordered;
use crate::queue::job::{Job, Kind};
use crate::queue::machine::Machine;
use crate::types::{CronName, GroupName, JobId, Millis, QueueName, Tag, WorkerId};

/// Limits a page's total bytes of output, errors and setups, so that the page fits in a frame.
pub const LIST_BYTES_MAX: u64 = 1 << 20;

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

/// The high half of the cursor of a batch's list. The low half is a sequence number, so the cursor
/// stays valid if its job is purged.
const BATCH_CURSOR: u128 = u128::MAX << 64;

/// Maximum bytes of a body in [`JobView::preview`].
const PREVIEW_BYTES: usize = 120;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Page {
    /// The jobs, without their bodies.
    pub jobs: Vec<JobView>,
    /// The cursor for the next page, or `None` at the end.
    pub next: Option<JobId>,
}

/// A page, and any job that had to be skipped.
#[derive(Debug, Default)]
pub(crate) struct Search {
    pub(crate) page: Page,
    /// A job that the text search skipped because of a damaged payload.
    pub(crate) damaged: Option<JobId>,
}

/// Which jobs to list.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    pub status: Option<Status>,
    pub queue: Option<QueueName>,
    /// The current or last worker.
    pub worker: Option<WorkerId>,
    /// A tag that the job requires.
    pub tag: Option<Tag>,
    pub group: Option<GroupName>,
    /// The callback of the job's batch.
    pub batch: Option<JobId>,
    /// The cron that submitted the job.
    pub cron: Option<CronName>,
    /// Metadata that the job must have.
    pub meta: Metadata,
    /// Text in the command or payload.
    pub text: Option<Text>,
    /// The earliest submit time, inclusive.
    pub since: Option<Millis>,
    /// The latest submit time, inclusive.
    pub until: Option<Millis>,
    /// An exclusive cursor: the previous [`Page::next`], or the last job seen.
    pub after: Option<JobId>,
    /// Sort by descending id.
    pub newest: bool,
    /// A prefix or suffix of the id.
    pub id_part: Option<IdPart>,
    /// Include [`JobView::preview`].
    pub previews: bool,
    /// The page size. 0 returns no jobs.
    pub limit: usize,
}

impl Filter {
    fn takes(&self, job: &Job) -> bool {
        self.status.is_none_or(|status| job.status == status)
            && self.queue.as_ref().is_none_or(|queue| job.queue == *queue)
            && self.worker.as_ref().is_none_or(|worker| job.worker() == Some(worker))
            && self.group.as_ref().is_none_or(|group| job.group() == Some(group))
            && self
                .cron
                .as_ref()
                .is_none_or(|name| job.options().cron.as_ref().is_some_and(|it| it.name == *name))
            && (self.meta.is_empty() || job.options().meta.includes(&self.meta))
            && self.is_past_cursor(job.id)
            && self.id_part.is_none_or(|part| part.fits(job.id))
            && self.since.is_none_or(|since| job.created_ms >= since)
            && self.until.is_none_or(|until| job.created_ms <= until)
            && self.tag.as_ref().is_none_or(|tag| job.options().tags.as_slice().contains(tag))
    }

    /// Returns whether an id is past the cursor.
    fn is_past_cursor(&self, id: JobId) -> bool {
        self.after.is_none_or(|after| if self.newest { id < after } else { id > after })
    }

    /// Iterates over the ids past the cursor, in page order.
    fn rest<'a, V: Clone>(
        &self,
        all: &'a Ordered<JobId, V>,
    ) -> Box<dyn Iterator<Item = (&'a JobId, &'a V)> + 'a> {
        match &self.after {
            after if self.newest => Box::new(all.below(after.as_ref())),
            Some(after) => Box::new(all.above(after)),
            None => Box::new(all.iter()),
        }
    }

    /// Returns whether a job contains the text, or `None` if its payload cannot be read.
    fn finds(&self, job: &Job) -> Option<bool> {
        let Some(text) = &self.text else { return Some(true) };
        job.whole().map(|body| match job.kind {
            Kind::Command => text.is_in_words(&body),
            Kind::Payload => text.is_in_payload(&body),
        })
    }
}

impl Machine {
    /// Like [`Machine::page`], but skips empty pages. The call may therefore scan every job. Also
    /// returns whether more jobs may follow.
    #[must_use]
    pub fn list(&self, filter: &Filter) -> (Vec<JobView>, bool) {
        let mut page = self.page(filter);
        while page.jobs.is_empty() && page.next.is_some() && filter.limit > 0 {
            page = self.page(&Filter { after: page.next, ..filter.clone() });
        }
        (page.jobs, page.next.is_some())
    }

    /// Returns a page of jobs without their bodies. Running jobs are found through their workers.
    /// Other filters scan up to [`LOOKED_MAX`] jobs or [`SEARCHED_BYTES_MAX`] bytes. Call this
    /// method on an image, outside the Raft thread.
    #[must_use]
    pub fn page(&self, filter: &Filter) -> Page {
        self.search(filter).page
    }

    /// Like [`Machine::page`], but also reports a damaged payload that the search had to skip.
    pub(crate) fn search(&self, filter: &Filter) -> Search {
        if let Some(queue) = &filter.queue
            && !self.indexes.queues().contains_key(queue)
        {
            return Search::default();
        }
        if let Some(callback) = filter.batch {
            return self.search_batch(callback, filter);
        }
        if let Some(cron) = &filter.cron {
            return self
                .page_of(filter, self.relations.jobs_of_cron(cron, filter.after, filter.newest));
        }
        match (filter.status, &filter.worker) {
            (Some(Status::Running), Some(worker)) => {
                let running = self.registry.get(worker).map(|it| it.running.clone());
                let detached = self.detached_jobs().map(|job| job.id);
                let ids = running.unwrap_or_default().values().copied().chain(detached).collect();
                self.list_ids(filter, ids)
            }
            (Some(Status::Running), None)
                if self.indexes.totals().running <= COLLECTED_MAX as u64 =>
            {
                let workers = self.registry.iter();
                let ids = workers.flat_map(|it| it.running.values().copied());
                self.list_ids(filter, ids.chain(self.detached_jobs().map(|job| job.id)).collect())
            }
            (Some(Status::Completed | Status::Cancelled), _)
                if self.indexes.finished().len() + self.indexes.results().retained_len()
                    < COLLECTED_MAX.min(self.jobs.len() / 8) =>
            {
                let retained = self.indexes.results().retained().map(|(_, id)| id);
                let ids = self.indexes.finished().values().copied().chain(retained);
                self.list_ids(filter, ids.collect())
            }
            (Some(Status::Failed), _) => {
                self.page_of(filter, filter.rest(self.indexes.dead_ids()).map(|(id, ())| *id))
            }
            _ => page(self, filter, filter.rest(&self.jobs).map(|(_, job)| &**job)),
        }
    }

    /// Returns an error message if a filter's cursor has no position in its batch.
    pub(crate) fn cursor_fault(&self, filter: &Filter) -> Option<String> {
        let after = filter.after.filter(|_| filter.batch.is_some())?;
        self.sequence_at(after).is_none().then(|| {
            format!(
                "cannot list the batch after job {after}, which does not exist: use the cursor of \
                 the previous page"
            )
        })
    }

    /// Returns the sequence number that a batch's cursor stands for. The cursor may also be a job.
    fn sequence_at(&self, cursor: JobId) -> Option<u64> {
        let encoded = u64::try_from(u128::from_be_bytes(cursor.0) ^ BATCH_CURSOR).ok();
        encoded.or_else(|| Some(self.jobs.get(&cursor)?.sequence))
    }

    /// Lists a batch's members in submission order.
    fn search_batch(&self, callback: JobId, filter: &Filter) -> Search {
        let cursor = match filter.after.map(|after| self.sequence_at(after)) {
            Some(None) => return Search::default(),
            cursor => cursor.flatten(),
        };
        // Jobs that are older than the callback belong to a purged batch with the same id.
        let first = self.jobs.get(&callback).map_or(0, |job| job.sequence);
        let others = Filter { after: None, ..filter.clone() };
        let mut search = if filter.newest {
            let members = self.relations.members_before(callback, cursor.unwrap_or(u64::MAX));
            self.page_of(&others, members.take_while(|(at, _)| *at > first).map(|(_, id)| id))
        } else {
            let members = self.relations.members_after(callback, cursor.unwrap_or(0).max(first));
            self.page_of(&others, members.map(|(_, id)| id))
        };
        search.page.next = search.page.next.map(|last| match self.jobs.get(&last) {
            Some(job) => JobId((BATCH_CURSOR | u128::from(job.sequence)).to_be_bytes()),
            None => filter.after.unwrap_or(last),
        });
        search
    }

    /// Builds a page from unsorted ids. A heap is used, so that only the ids on the page are
    /// sorted.
    fn list_ids(&self, filter: &Filter, ids: Vec<JobId>) -> Search {
        let flip = if filter.newest { 0 } else { u128::MAX };
        let to_come = ids.into_iter().filter(|id| filter.is_past_cursor(*id));
        let mut heap: BinaryHeap<u128> =
            to_come.map(|id| u128::from_be_bytes(id.0) ^ flip).collect();
        self.page_of(filter, std::iter::from_fn(|| Some(JobId((heap.pop()? ^ flip).to_be_bytes()))))
    }

    fn page_of(&self, filter: &Filter, ids: impl Iterator<Item = JobId>) -> Search {
        page(self, filter, ids.filter_map(|id| self.jobs.get(&id)).map(|job| &**job))
    }
}

fn preview(job: &Job) -> String {
    let start = job.preview(PREVIEW_BYTES);
    let is_binary =
        job.kind == Kind::Payload && start.contains([char::REPLACEMENT_CHARACTER, '\0']);
    if is_binary { format!("{} bytes of payload", job.body.len()) } else { start }
}

fn page<'a>(machine: &Machine, filter: &Filter, jobs: impl Iterator<Item = &'a Job>) -> Search {
    let (mut page, mut damaged) = (Page::default(), None);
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
        let mut takes = filter.takes(job);
        if takes && filter.text.is_some() {
            searched += if job.body.here().is_some() {
                job.body.len()
            } else {
                job.body.len().max(READ_BYTES)
            };
            let found = filter.finds(job);
            if found.is_none() && !job.body.is_released() {
                damaged = Some(job.id);
            }
            takes = found == Some(true);
        }
        if takes {
            bytes += job.told_bytes() + job.options().setup_memory() as u64;
            let over = bytes > LIST_BYTES_MAX && !page.jobs.is_empty();
            if page.jobs.len() >= filter.limit || over {
                page.next = next;
                break;
            }
            page.jobs.push(JobView {
                preview: filter.previews.then(|| preview(job)),
                ..machine.view_of(job, false)
            });
        }
        next = Some(job.id);
    }
    Search { page, damaged }
}
