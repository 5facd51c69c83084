//! Writes and restores the snapshot records of waits and signals.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::jobs::job::signals::{invalid_signal_error, signal_name_error};
use crate::msgpack::unpack::list;
use crate::queue::machine::Machine;
use crate::queue::signals::{
    CHILD_ERROR_BYTES_MAX, JOB_SIGNAL_BYTES_MAX, LatestWaits, SignalRecord, UNREAD_VALUES_MAX,
    WAITS_MAX,
};
use crate::queue::snapshot::image::{GROUP_BYTES, ImageError, Part, SIGNALS, encode_part};
use crate::queue::snapshot::restore_job::inconsistency_error;
use crate::types::{JobId, Level};

/// All waits and signals of one job. Their limits let them fit in one record.
#[derive(Serialize, Deserialize)]
pub(super) struct JobSignalsRecord {
    job: JobId,
    latest: LatestWaits,
    #[serde(deserialize_with = "list")]
    records: Vec<Arc<SignalRecord>>,
}

impl Machine {
    pub(super) fn encode_signal_parts(&self) -> impl Iterator<Item = Result<Part, JobId>> + '_ {
        let mut jobs = self.jobs.values().filter_map(|job| Some((job, job.signals()?)));
        std::iter::from_fn(move || {
            let (mut group, mut bytes) = (Vec::new(), 0);
            while bytes < GROUP_BYTES as u64
                && let Some((job, signals)) = jobs.next()
            {
                bytes += signals.accounted_bytes();
                let (latest, records) = (signals.latest.clone(), job.signal_records().to_vec());
                group.push(JobSignalsRecord { job: job.id, latest, records });
            }
            (!group.is_empty()).then(|| encode_part(SIGNALS, &group))
        })
    }

    pub(super) fn restore_signals(&mut self, saved: JobSignalsRecord) -> Result<(), ImageError> {
        let JobSignalsRecord { job: id, latest, records } = saved;
        let is_valid = self.level >= Level::WAITS
            && (1..=WAITS_MAX + UNREAD_VALUES_MAX).contains(&records.len())
            && records.iter().all(|it| signal_name_error(&it.name).is_none())
            && records.iter().all(|it| {
                invalid_signal_error(it.signal_name(), it.key(), it.value_bytes()).is_none()
            })
            && records.iter().map(|it| it.value_bytes()).sum::<usize>() <= JOB_SIGNAL_BYTES_MAX
            && records
                .iter()
                .filter(|it| it.call.is_some())
                .all(|it| is_valid_call(it, self.level))
            && (!latest.is_repeating || self.level >= Level::REPEATS)
            && (latest.in_doubt.is_none() || self.level >= Level::CALLS)
            && self.jobs.get(&id).is_some_and(|job| !job.has_waits_or_signals());
        if !is_valid {
            return Err(inconsistency_error(&format!("job {id} has invalid signals")));
        }
        self.change_job(id, |job| {
            job.change_signals(|signals| {
                signals.latest = latest;
                records
                    .into_iter()
                    .for_each(|record| signals.put(None, Arc::unwrap_or_clone(record)));
            });
        });
        self.indexes.take_touched();
        Ok(())
    }
}

fn is_valid_call(record: &SignalRecord, level: Level) -> bool {
    level >= Level::CHILDREN
        && (level >= Level::CALLS || record.call_state().is_empty())
        && record.wait.is_some()
        && record.sent.is_none()
        && record.child_outcome().is_none_or(|it| it.error.len() <= CHILD_ERROR_BYTES_MAX)
}
