//! Writes and restores the snapshot records of calls.

use std::sync::Arc;

use crate::jobs::job::calls::DIGEST_BYTES;
use crate::jobs::job::children::CHILDREN_MAX;
use crate::queue::calls::{CallAdmission, Cascade};
use crate::queue::machine::Machine;
use crate::queue::signals::Children;
use crate::queue::snapshot::image::{
    CALL_ADMISSION, CASCADES, CHILDREN, ImageError, Part, encode_in_chunks_of, encode_part,
};
use crate::queue::snapshot::restore_job::inconsistency_error;
use crate::types::{JobId, Level};

/// Calls or cascades per record. A call has up to 11 KB.
const GROUP_CALLS: usize = 64;

/// The children of one call, with its job and name. A job's calls together may exceed one record.
pub(super) type ChildrenRecord = (JobId, Arc<str>, Arc<Children>);

impl Machine {
    pub(super) fn encode_call_parts(&self) -> impl Iterator<Item = Result<Part, JobId>> + '_ {
        let children = self.jobs.values().flat_map(|job| {
            job.signal_records()
                .iter()
                .filter_map(|it| Some((job.id, &it.name, it.call.as_ref()?.children.as_ref()?)))
        });
        let admission = Some(self.admission).filter(|it| *it != CallAdmission::default());
        encode_in_chunks_of(CASCADES, GROUP_CALLS, self.cascades.iter())
            .chain(admission.map(|it| encode_part(CALL_ADMISSION, &it)))
            .chain(encode_in_chunks_of(CHILDREN, GROUP_CALLS, children))
    }

    pub(super) fn restore_cascade(&mut self, cascade: Cascade) -> Result<(), ImageError> {
        let id = cascade.job;
        if self.level < Level::CALLS || self.cascades.get(id).is_some() {
            return Err(inconsistency_error(&format!("job {id} has an invalid cascade")));
        }
        self.add_cascade(cascade);
        Ok(())
    }

    pub(super) fn restore_admission(&mut self, admission: CallAdmission) -> Result<(), ImageError> {
        if self.level < Level::CALLS || self.admission != CallAdmission::default() {
            return Err(inconsistency_error("the admission of calls is repeated, or too new"));
        }
        self.admission = admission;
        Ok(())
    }

    pub(super) fn restore_children(&mut self, saved: ChildrenRecord) -> Result<(), ImageError> {
        let (id, name, children) = saved;
        let count = children.count.unwrap_or(1);
        let is_valid = self.level >= Level::CALLS
            && count <= CHILDREN_MAX
            && [1, count as usize].contains(&children.digests.len().div_ceil(DIGEST_BYTES))
            && children.positions.iter().all(|it| u32::from(*it) < count);
        let found = self.jobs.get(&id).and_then(|job| job.find_wait(&name));
        let found =
            found.filter(|(_, it)| it.call.as_ref().is_some_and(|it| it.children.is_none()));
        let Some((index, mut record)) = found.filter(|_| is_valid).map(|it| (it.0, it.1.clone()))
        else {
            return Err(inconsistency_error(&format!("job {id} has an invalid call")));
        };
        record.call.iter_mut().for_each(|it| it.children = Some(Arc::clone(&children)));
        self.change_job(id, |job| job.change_signals(|it| it.put(Some(index), record)));
        self.indexes.take_touched();
        Ok(())
    }
}
