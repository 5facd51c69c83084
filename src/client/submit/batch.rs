//! Submits many jobs, either split into ordered requests or atomically in one.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use crate::client::call::decisions::SUBMIT_RETRY_TIMEOUT;
use crate::client::client::{CallOptions, Client, unexpected_reply};
use crate::client::clock;
use crate::client::error::Error;
use crate::client::job::Job;
use crate::client::submit::order::Key;
use crate::jobs::groups::RejectedGroups;
use crate::jobs::job::NewJob;
use crate::wire::message::{
    ATOMIC_JOBS_MAX, BATCH_JOBS_MAX, Code, Refusal, Reply, Request, Submitted,
};
use crate::wire::request::{BATCH_BYTES_MAX, job_bytes_max};

/// Maximum request size for [`Client::submit_batch`], unless a single job is larger. The size is a
/// quarter of a node's limit, so that a large request does not hold up other requests.
pub(super) const BATCH_BYTES: usize = 512 << 10;

/// Minimum pause before temporarily rejected jobs are resent. A node may request a longer pause.
const ITEMS_PAUSE: Duration = Duration::from_millis(50);

type Results = Vec<Result<Submitted, Refusal>>;

impl Client {
    /// Submits jobs in order, in as few requests as possible, and returns a result for each.
    ///
    /// If only some requests fail, each job in a failed request gets a `Refusal`. The client
    /// retries jobs that are rejected temporarily, for example because a queue is full. Retries
    /// stop at the request timeout or after 50 s, whichever is sooner. If a job of a group is still
    /// rejected then, or its outcome is unknown, the later jobs of that group are not sent.
    ///
    /// # Errors
    /// If no request succeeds, returns the error from the first request.
    pub async fn submit_batch<J: Into<Job>>(
        &self,
        jobs: impl IntoIterator<Item = J>,
    ) -> Result<Vec<Result<Submitted, Refusal>>, Error> {
        let (valid, results) = validate_jobs(jobs.into_iter());
        let (client, keys) =
            (self.clone(), Key::ordering_keys_for_jobs(valid.iter().map(|(_, job)| job)));
        let submit =
            async move { client.send_batch(valid, results, &mut RejectedGroups::new()).await };
        self.run_after_earlier_submits(keys, submit).await
    }

    /// Like [`Client::submit_batch`], for one part of a longer batch. All parts share `rejected`.
    /// It does not wait for concurrent submits.
    #[cfg(feature = "server")]
    pub(crate) async fn submit_batch_part<J: Into<Job>>(
        &self,
        jobs: impl IntoIterator<Item = J>,
        rejected: &mut RejectedGroups<Refusal>,
    ) -> Result<Vec<Result<Submitted, Refusal>>, Error> {
        let (valid, results) = validate_jobs(jobs.into_iter());
        self.send_batch(valid, results, rejected).await
    }

    async fn send_batch(
        &self,
        valid: Vec<(usize, NewJob)>,
        mut results: Results,
        rejected: &mut RejectedGroups<Refusal>,
    ) -> Result<Results, Error> {
        let mut first_error = None;
        let mut any_succeeded = valid.is_empty();
        for mut chunk in split_into_chunks(valid) {
            skip_rejected_groups(&mut chunk, rejected, &mut results);
            if chunk.is_empty() {
                continue;
            }
            let grouped = chunk.iter().filter(|(_, job)| has_group(job));
            let grouped: Vec<(usize, NewJob)> = grouped.cloned().collect();
            match self.submit_chunk_with_retries(chunk, &mut results).await {
                Ok(()) => any_succeeded = true,
                Err(error) => first_error = first_error.or(Some(error)),
            }
            for (at, job) in &grouped {
                if let Some(Err(refusal)) = results.get(*at)
                    && (refusal.is_retryable() || refusal.unknown)
                {
                    rejected.insert(job, refusal);
                }
            }
        }
        match first_error {
            Some(error) if !any_succeeded => Err(error),
            Some(_) | None => Ok(results),
        }
    }

    /// Submits jobs atomically: either all are accepted, in order, or none is.
    ///
    /// The limits are [`ATOMIC_JOBS_MAX`] jobs and [`BATCH_BYTES_MAX`] encoded bytes. The call is
    /// safe to retry: if an identical job already exists, the result is `created: false`. The call
    /// is rejected if another job holds one of the unique keys.
    ///
    /// # Errors
    /// - [`Error::Refused`]: no job was accepted. [`Refusal::item`] is the first rejected job's
    ///   index.
    /// - [`Error::Unknown`]: all or none were accepted. To learn the outcome, resubmit the jobs.
    /// - [`Error::Invalid`]: a job is invalid or a limit is exceeded. Nothing was sent.
    pub async fn submit_atomic<J: Into<Job>>(
        &self,
        jobs: impl IntoIterator<Item = J>,
    ) -> Result<Vec<Submitted>, Error> {
        let jobs = jobs.into_iter().map(|job| job.into().into_new());
        let jobs = jobs.collect::<Result<Vec<_>, _>>()?;
        let (client, keys) = (self.clone(), Key::ordering_keys_for_jobs(&jobs));
        self.run_after_earlier_submits(keys, async move { client.send_atomic(jobs).await }).await
    }

    /// Like [`Client::submit_atomic`], but does not wait for concurrent submits.
    pub(in crate::client) async fn send_atomic(
        &self,
        jobs: Vec<NewJob>,
    ) -> Result<Vec<Submitted>, Error> {
        let count = jobs.len();
        let request = Request::SubmitAtomic(jobs);
        let bytes = request.to_frame(0).body.len();
        if count > ATOMIC_JOBS_MAX || bytes > BATCH_BYTES_MAX {
            return Err(Error::Invalid(format!(
                "atomic submit of {count} jobs and {bytes} bytes is too large: the limit is \
                 {ATOMIC_JOBS_MAX} jobs and {BATCH_BYTES_MAX} bytes; submit them in parts"
            )));
        }
        let options = CallOptions::timeout(self.request_timeout);
        let Reply::SubmittedBatch(results) = self.call(request, options).await? else {
            return Err(unexpected_reply());
        };
        results
            .into_iter()
            .collect::<Result<_, _>>()
            .map_err(|_a_part_was_refused| unexpected_reply())
    }

    /// Sends one chunk, retrying until every job has a final result or the deadline passes.
    async fn submit_chunk_with_retries(
        &self,
        mut chunk: Vec<(usize, NewJob)>,
        results: &mut [Result<Submitted, Refusal>],
    ) -> Result<(), Error> {
        let deadline = clock::now().after(self.request_timeout.min(SUBMIT_RETRY_TIMEOUT));
        let mut is_first = true;
        loop {
            let (places, jobs): (Vec<usize>, Vec<NewJob>) = chunk.into_iter().unzip();
            let request = Arc::new(Request::SubmitBatch(jobs));
            let reply = self.call_with_deadline(Arc::clone(&request), None, deadline).await;
            let answered = reply.and_then(|reply| {
                if let Reply::SubmittedBatch(answered) = reply {
                    Ok(answered)
                } else {
                    Err(unexpected_reply())
                }
            });
            let answered = match answered {
                Ok(answered) => answered,
                // Keep the results of earlier tries, unless this try's outcome is unknown.
                Err(error) => {
                    for at in &places {
                        if let Some(result) = results.get_mut(*at)
                            && (is_first || !error.is_definite())
                        {
                            *result = Err(Refusal::from(&error));
                        }
                    }
                    return if is_first { Err(error) } else { Ok(()) };
                }
            };
            is_first = false;
            let (mut pause, mut retry_until) = (ITEMS_PAUSE, deadline);
            let mut again = Vec::new();
            let Request::SubmitBatch(jobs) = &*request else { unreachable!("it was built above") };
            for ((at, job), result) in places.iter().copied().zip(jobs).zip(answered) {
                if let Err(refusal) = &result
                    && (refusal.is_retryable() || refusal.unknown)
                {
                    let asked = Duration::from_millis(refusal.retry_after_ms.unwrap_or(0));
                    pause = pause.max(asked);
                    if refusal.code == Code::ResourceExhausted {
                        retry_until = deadline.min(self.exhausted_deadline());
                    }
                    again.push((at, job.clone()));
                }
                if let Some(place) = results.get_mut(at) {
                    *place = preserve_unknown_outcome(place, result);
                }
            }
            drop_superseded_retries(&mut again, places.iter().copied().zip(jobs), results);
            let next = clock::now().after(pause);
            if again.is_empty() || next >= retry_until {
                return Ok(());
            }
            clock::sleep_until(next).await;
            chunk = again;
        }
    }
}

/// Returns the valid jobs with their positions, and a result for every job. The result of a valid
/// job is a placeholder, which is replaced when the job is sent or withheld.
fn validate_jobs<J: Into<Job>>(jobs: impl Iterator<Item = J>) -> (Vec<(usize, NewJob)>, Results) {
    let (count, _) = jobs.size_hint();
    let (mut valid, mut results) = (Vec::with_capacity(count), Vec::with_capacity(count));
    for job in jobs {
        let queue = valid.last().map(|(_, job): &(usize, NewJob)| &job.queue);
        results.push(Err(match job.into().into_new_job_reusing_queue_name(queue) {
            Ok(job) => {
                valid.push((results.len(), job));
                Refusal::unavailable(String::new())
            }
            Err(error) => Refusal::from(&error),
        }));
    }
    (valid, results)
}

/// Removes the rejected jobs whose unique key a later job has taken, because a resent job could
/// replace that job.
fn drop_superseded_retries<'a>(
    again: &mut Vec<(usize, NewJob)>,
    sent: impl Iterator<Item = (usize, &'a NewJob)>,
    results: &[Result<Submitted, Refusal>],
) {
    if again.is_empty() {
        return;
    }
    let accepted = sent.filter(|(at, _)| results.get(*at).is_some_and(Result::is_ok));
    let last: BTreeMap<Key, usize> =
        accepted.filter_map(|(at, job)| Some((Key::from_unique_key(job)?, at))).collect();
    again.retain(|(at, job)| Key::from_unique_key(job).and_then(|key| last.get(&key)) < Some(at));
}

fn has_group(job: &NewJob) -> bool {
    job.options.as_ref().is_some_and(|options| options.group.is_some())
}

/// Removes the jobs of rejected groups from a chunk, and gives each a retryable result.
fn skip_rejected_groups(
    chunk: &mut Vec<(usize, NewJob)>,
    rejected: &RejectedGroups<Refusal>,
    results: &mut [Result<Submitted, Refusal>],
) {
    chunk.retain(|(at, job)| {
        let Some(earlier) = rejected.get(job) else { return true };
        let code = if earlier.unknown { Code::Unavailable } else { earlier.code };
        let message = format!(
            "not sent, because it would overtake an earlier job of its group that has to be \
             submitted again: {}",
            earlier.message
        );
        if let Some(result) = results.get_mut(*at) {
            let retry_after_ms = earlier.retry_after_ms;
            *result = Err(Refusal { retry_after_ms, ..Refusal::new(code, message) });
        }
        false
    });
}

/// Splits jobs into requests of at most [`BATCH_JOBS_MAX`] jobs and [`BATCH_BYTES`] bytes. A larger
/// job gets its own request.
fn split_into_chunks(jobs: Vec<(usize, NewJob)>) -> Vec<Vec<(usize, NewJob)>> {
    let total_bytes: usize = jobs.iter().map(|(_, job)| job_bytes_max(job)).sum();
    if (1..=BATCH_JOBS_MAX).contains(&jobs.len()) && total_bytes <= BATCH_BYTES {
        return vec![jobs];
    }
    let mut chunks = Vec::new();
    let mut chunk = Vec::new();
    let mut bytes = 0;
    for (at, job) in jobs {
        let job_bytes = job_bytes_max(&job);
        let is_full = chunk.len() == BATCH_JOBS_MAX || bytes + job_bytes > BATCH_BYTES;
        if is_full && !chunk.is_empty() {
            chunks.push(std::mem::take(&mut chunk));
            bytes = 0;
        }
        bytes += job_bytes;
        chunk.push((at, job));
    }
    if !chunk.is_empty() {
        chunks.push(chunk);
    }
    chunks
}

/// Preserves an unknown outcome. An earlier try may have succeeded even if the retry is rejected.
fn preserve_unknown_outcome(
    former: &Result<Submitted, Refusal>,
    newer: Result<Submitted, Refusal>,
) -> Result<Submitted, Refusal> {
    let was_unknown = former.as_ref().is_err_and(|refusal| refusal.unknown);
    newer.map_err(|refusal| {
        let settles = refusal.code == Code::AlreadyExists;
        Refusal { unknown: refusal.unknown || was_unknown && !settles, ..refusal }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn job(at: usize, bytes: usize) -> (usize, NewJob) {
        (at, Job::payload("mail", vec![0; bytes]).into_new().unwrap())
    }

    #[test]
    fn batch_is_split_by_count_and_bytes_in_order() {
        let many = split_into_chunks((0..300).map(|at| job(at, 10)).collect());
        let counts: Vec<usize> = many.iter().map(Vec::len).collect();
        assert_eq!(counts, [128, 128, 44]);
        assert!(many.iter().flatten().map(|(at, _)| *at).eq(0..300));
        let large = split_into_chunks(vec![
            job(0, 10),
            job(1, 1 << 20),
            job(2, 10),
            job(3, 500_000),
            job(4, 600_000),
        ]);
        let counts: Vec<usize> = large.iter().map(Vec::len).collect();
        assert_eq!(counts, [1, 1, 2, 1]);
        assert_eq!(split_into_chunks(Vec::new()).len(), 0);
    }

    #[test]
    fn later_jobs_of_a_rejected_group_are_not_sent() {
        let member = |name: &str| Job::payload("mail", vec![0; 1]).group(name).into_new().unwrap();
        let mut rejected = RejectedGroups::new();
        rejected.insert(&member("a"), &Refusal::deadline_exceeded());
        let mut chunk = vec![(0, member("a")), (1, member("b")), job(2, 1)];
        let mut results = vec![Err(Refusal::invalid("unset"))];
        skip_rejected_groups(&mut chunk, &rejected, &mut results);
        assert!(chunk.iter().map(|(at, _)| *at).eq(1..3));
        assert!(results[0].as_ref().is_err_and(|it| it.is_retryable() && !it.unknown));
    }

    #[test]
    fn unknown_outcome_survives_overload_but_not_an_id_conflict() {
        let unknown = Err(Refusal::deadline_exceeded());
        let full = preserve_unknown_outcome(&unknown, Err(Refusal::exhausted("full", 5)));
        assert!(full.is_err_and(|refusal| refusal.unknown));
        let other =
            preserve_unknown_outcome(&unknown, Err(Refusal::already_exists("other content")));
        assert!(other.is_err_and(|refusal| !refusal.unknown));
        let definite = preserve_unknown_outcome(
            &Err(Refusal::exhausted("", 1)),
            Err(Refusal::exhausted("", 1)),
        );
        assert!(definite.is_err_and(|refusal| !refusal.unknown));
    }
}
