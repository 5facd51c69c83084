//! The positions of one entry's jobs, and the dependencies among them.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use crate::jobs::job::NewJob;
use crate::types::{JobId, QueueName};

/// The jobs that one entry submits. Both tables are computed once, on first use.
pub(in crate::queue) struct EntryJobs<'a> {
    jobs: &'a [NewJob],
    /// Each id's first position.
    positions: OnceCell<BTreeMap<JobId, usize>>,
    /// For each position, the bit set of positions reachable through `after`.
    reachable: OnceCell<Vec<Vec<u64>>>,
    /// The shared name of the first job's queue, which most other jobs have too.
    first_queue: OnceCell<QueueName>,
    /// The resident limit does not apply, because room for these jobs has been found.
    pub(super) is_admitted: bool,
}

impl<'a> EntryJobs<'a> {
    pub(in crate::queue) fn new(jobs: &'a [NewJob]) -> Self {
        Self {
            jobs,
            positions: OnceCell::new(),
            reachable: OnceCell::new(),
            first_queue: OnceCell::new(),
            is_admitted: false,
        }
    }

    pub(super) fn admitted(jobs: &'a [NewJob]) -> Self {
        Self { is_admitted: true, ..Self::new(jobs) }
    }

    pub(super) fn jobs(&self) -> &'a [NewJob] {
        self.jobs
    }

    /// Returns the name that all jobs of a queue share, and looks up the first queue only once.
    pub(super) fn intern_queue_name(
        &self,
        name: &QueueName,
        look_up: impl Fn() -> QueueName,
    ) -> QueueName {
        let first = self.first_queue.get_or_init(&look_up);
        if first == name { first.clone() } else { look_up() }
    }

    /// Returns an id's first position.
    pub(in crate::queue) fn position(&self, id: JobId) -> Option<usize> {
        let places = self.positions.get_or_init(|| {
            let places = self.jobs.iter().enumerate().rev();
            places.map(|(place, job)| (job.id, place)).collect()
        });
        places.get(&id).copied()
    }

    /// Returns whether `job` equals `other` or depends on `other`. Indirect dependencies within the
    /// entry count too.
    pub(in crate::queue) fn depends_on(&self, job: JobId, other: JobId) -> bool {
        if job == other {
            return true;
        }
        let (Some(from), Some(to)) = (self.position(job), self.position(other)) else {
            return false;
        };
        let row = self.reachable.get_or_init(|| self.transitive_closure()).get(from);
        row.is_some_and(|row| has_bit(row, to))
    }

    /// Computes the transitive closure with Warshall's algorithm. A thousand jobs need a million
    /// steps, but the algorithm runs only once per entry.
    fn transitive_closure(&self) -> Vec<Vec<u64>> {
        let words = self.jobs.len().div_ceil(64);
        let row = |job: &NewJob| {
            let mut row = vec![0_u64; words];
            let after = job.options.as_deref().map_or(&[][..], |options| options.after.as_slice());
            for place in after.iter().filter_map(|id| self.position(*id)) {
                if let Some(word) = row.get_mut(place / 64) {
                    *word |= 1 << (place % 64);
                }
            }
            row
        };
        let mut rows: Vec<Vec<u64>> = self.jobs.iter().map(row).collect();
        for over in 0..rows.len() {
            let Some(further) = rows.get(over).filter(|row| row.iter().any(|it| *it != 0)).cloned()
            else {
                continue;
            };
            for row in rows.iter_mut().filter(|row| has_bit(row, over)) {
                row.iter_mut().zip(&further).for_each(|(word, further)| *word |= further);
            }
        }
        rows
    }
}

fn has_bit(row: &[u64], place: usize) -> bool {
    row.get(place / 64).is_some_and(|word| word >> (place % 64) & 1 == 1)
}
