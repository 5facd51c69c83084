//! Samples the backlog and the wait time, which the replica's counters do not record.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_std::future::timeout;

use crate::clock;
use crate::collections;
use crate::net::replica_queries;
use crate::net::shared::Ctx;
use crate::queue::machine::Machine;
use crate::replica::rates::QUEUES_MAX;
use crate::tasks;
use crate::types::{Millis, QueueName};
use crate::web::pages::charts::Range;
use crate::web::pages::search::{find_queue, ready_since};

/// Maximum number of queues that one sample examines.
pub(super) const EXAMINED_QUEUES_MAX: usize = 10_000;

/// When all series are in use, a queue without pending jobs for this long gives up its series.
const IDLE_MS: u64 = 5 * 60_000;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Sample {
    pub(super) pending: u64,
    pub(super) ready: u64,
    /// How long the oldest ready job has waited.
    pub(super) wait_ms: u64,
}

/// The peak values of each bucket, for each range. About 10 KB.
#[derive(Debug, Default)]
struct Series {
    /// For each of [`Range::ALL`], the start times and values of its buckets.
    ranges: [VecDeque<(Millis, Sample)>; Range::ALL.len()],
    last_busy: Millis,
}

impl Series {
    fn record_peaks(&mut self, now: Millis, sample: Sample) {
        if sample.pending > 0 {
            self.last_busy = now;
        }
        for (range, buckets) in Range::ALL.into_iter().zip(&mut self.ranges) {
            let start = Millis(now.0 - now.0 % range.bucket_ms);
            match buckets.back_mut().filter(|(last, _)| *last == start) {
                Some((_, peak)) => {
                    peak.pending = peak.pending.max(sample.pending);
                    peak.ready = peak.ready.max(sample.ready);
                    peak.wait_ms = peak.wait_ms.max(sample.wait_ms);
                }
                None => buckets.push_back((start, sample)),
            }
            if buckets.len() as u64 > range.buckets {
                buckets.pop_front();
            }
        }
    }

    fn sample_for_bucket(&self, range: Range, start: Millis) -> Option<Sample> {
        let (_, buckets) = Range::ALL.iter().zip(&self.ranges).find(|(it, _)| **it == range)?;
        buckets.iter().find(|(time, _)| *time == start).map(|(_, sample)| *sample)
    }
}

#[derive(Debug, Default)]
struct Samples {
    all: Series,
    /// At most [`QUEUES_MAX`].
    queues: BTreeMap<QueueName, Series>,
    /// The last sample did not examine every queue.
    is_partial: bool,
}

impl Samples {
    fn sample_queues(&mut self, machine: &Machine, now: Millis) {
        let wait_ms = |name: &QueueName| {
            machine.first_waiting(name).map_or(0, |job| now.since(ready_since(machine, job)))
        };
        let mut rest = machine.queues();
        let mut queues: Vec<_> = rest.by_ref().take(EXAMINED_QUEUES_MAX).collect();
        self.is_partial = rest.next().is_some();
        let counts = machine.counts();
        let longest = queues.iter().map(|(name, _)| wait_ms(name)).max().unwrap_or_default();
        let ready = counts.pending.saturating_sub(counts.held);
        self.all.record_peaks(now, Sample { pending: counts.pending, ready, wait_ms: longest });

        collections::sort_by_key(&mut queues, |(_, queue)| Reverse(queue.counts.pending()));
        for (name, queue) in queues.into_iter().take(QUEUES_MAX) {
            self.allocate_series_if_possible(name, queue.counts.pending() > 0, now);
        }
        for (name, series) in &mut self.queues {
            let counts = find_queue(machine, name).map(|queue| queue.counts).unwrap_or_default();
            let (pending, ready) = (counts.pending(), counts.waiting());
            series.record_peaks(now, Sample { pending, ready, wait_ms: wait_ms(name) });
        }
    }

    /// Gives a queue a series if one is free, or if the queue is busy and another queue is idle.
    fn allocate_series_if_possible(&mut self, name: &QueueName, is_busy: bool, now: Millis) {
        if self.queues.contains_key(name) {
            return;
        }
        if self.queues.len() >= QUEUES_MAX {
            let idlest = self.queues.iter().min_by_key(|(_, series)| series.last_busy);
            let idlest = idlest.filter(|(_, it)| is_busy && now.since(it.last_busy) >= IDLE_MS);
            let Some(idlest) = idlest.map(|(name, _)| name.clone()) else { return };
            self.queues.remove(&idlest);
        }
        let last_busy = if is_busy { now } else { Millis(0) };
        self.queues.insert(name.clone(), Series { last_busy, ..Series::default() });
    }
}

/// The backlog of the last three days, as this node saw it.
#[derive(Debug, Default)]
pub(crate) struct BacklogHistory {
    samples: Mutex<Samples>,
}

impl BacklogHistory {
    /// Samples until the node stops.
    pub(crate) fn start_sampling(self: &Arc<Self>, ctx: &Arc<Ctx>) {
        drop(tasks::spawn(Arc::clone(self).run_sampling_loop(Arc::clone(ctx))));
    }

    async fn run_sampling_loop(self: Arc<Self>, ctx: Arc<Ctx>) {
        let (draining, interval_ms) = (ctx.stop.draining(), Range::MINUTES.bucket_ms);
        loop {
            // The state of a node that is not in sync would be misleading, so leave a gap.
            if ctx.shared.view.load().ready {
                let history = Arc::clone(&self);
                let sampled = replica_queries::look(&ctx, move |look| {
                    let samples = history.samples.lock();
                    let now = clock::wall().max(look.log_now);
                    samples
                        .unwrap_or_else(PoisonError::into_inner)
                        .sample_queues(&look.machine, now);
                });
                if let Err(refusal) = sampled.await {
                    log::debug!("cannot sample the backlog: {}", refusal.message);
                }
            }
            // Wake just after the next bucket starts, so that no bucket is skipped.
            let pause = Duration::from_millis(interval_ms - clock::wall().0 % interval_ms + 20);
            if timeout(pause, draining.recv()).await.is_ok() {
                return;
            }
        }
    }

    /// Returns each bucket's peak values, and whether the wait time omits some queues.
    pub(super) fn bucket_peaks(
        &self,
        queue: Option<&QueueName>,
        range: Range,
        now: Millis,
    ) -> (Vec<Option<Sample>>, bool) {
        let samples = self.samples.lock().unwrap_or_else(PoisonError::into_inner);
        let series = queue.map_or(Some(&samples.all), |queue| samples.queues.get(queue));
        let buckets = range
            .bucket_start_times(now)
            .map(|start| series?.sample_for_bucket(range, start))
            .collect();
        (buckets, samples.is_partial && queue.is_none())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_keeps_its_peak_and_a_missed_bucket_stays_empty() {
        let mut series = Series::default();
        let sample = |pending| Sample { pending, ..Sample::default() };
        for (ms, pending) in [(60_000, 3), (65_000, 9), (75_000, 1)] {
            series.record_peaks(Millis(ms), sample(pending));
        }
        assert_eq!(series.sample_for_bucket(Range::HOUR, Millis(60_000)), Some(sample(9)));
        assert_eq!(series.sample_for_bucket(Range::MINUTES, Millis(70_000)), None);
        (20..200).for_each(|bucket| series.record_peaks(Millis(bucket * 5000), sample(1)));
        assert_eq!(series.ranges[0].len(), 60);
    }
}
