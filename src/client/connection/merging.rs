//! Sends concurrent submits as one batch, and splits the batch's response again.
//!
//! A submit joins the request before it while that request is still waiting to be written, so
//! merging adds no delay and keeps the order. Each caller keeps its own deadline and gets its own
//! response. Retries are not affected, because they happen above the connection.

use crate::jobs::job::{Body, NewJob};
use crate::wire::message::{BATCH_JOBS_MAX, Refusal, Reply, Request};
use crate::wire::request::{BATCH_BYTES_MAX, job_bytes_max};

/// Maximum submits per connection that travel in another submit's request. The leader counts a
/// batch as one proposal, so this limit keeps a client subject to backpressure.
pub(super) const MERGED_IN_FLIGHT_MAX: usize = 2048;

/// Maximum payload of a merged submit. For larger payloads, the cost per request is insignificant.
const PAYLOAD_BYTES_MAX: usize = 2 << 10;

/// Maximum size of a merged job with its options, so that a full batch fits into one request.
const JOB_BYTES_MAX: usize = BATCH_BYTES_MAX / 2 / BATCH_JOBS_MAX;

/// Returns the job of a request that may be merged.
pub(super) fn mergeable_job(request: &Request) -> Option<&NewJob> {
    let Request::SubmitJob(job) = request else { return None };
    let is_small = matches!(&job.body, Body::Payload(it) if it.len() <= PAYLOAD_BYTES_MAX);
    (is_small && job_bytes_max(job) <= JOB_BYTES_MAX).then_some(job)
}

/// Returns whether `request` may join a batch of `count` submits that starts with `first`. A node
/// accepts jobs with the same queue and options on the same conditions, so the rejection of a whole
/// batch applies to each of its jobs.
pub(super) fn may_join_merged_batch(first: &Request, count: usize, request: &Request) -> bool {
    let jobs = mergeable_job(first).zip(mergeable_job(request));
    count < BATCH_JOBS_MAX
        && jobs.is_some_and(|(first, job)| first.queue == job.queue && first.options == job.options)
}

/// Converts the response for a batch of `count` submits to one response per submit. Returns `None`
/// if the response does not match the batch.
pub(super) fn split_batch_reply(reply: Reply, count: usize) -> Option<Vec<Reply>> {
    if let Reply::Refused(refusal) = reply {
        // A position in the batch means nothing to the caller of a single submit.
        return Some(vec![Reply::Refused(Refusal { item: None, ..refusal }); count]);
    }
    let Reply::SubmittedBatch(results) = reply else { return None };
    let replies = results.into_iter().map(|it| it.map_or_else(Reply::Refused, Reply::Submitted));
    (replies.len() == count).then(|| replies.collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::job::Job;
    use crate::types::JobId;
    use crate::wire::message::Submitted;

    fn submit(job: Job) -> Request {
        Request::SubmitJob(job.into_new().unwrap())
    }

    fn payload(queue: &str, bytes: usize) -> Job {
        Job::payload(queue, vec![0; bytes])
    }

    #[test]
    fn only_small_payloads_with_the_same_queue_and_options_are_merged() {
        let first = submit(payload("mail", 0));
        assert!(may_join_merged_batch(&first, 1, &submit(payload("mail", PAYLOAD_BYTES_MAX))));
        for other in [
            submit(payload("mail", PAYLOAD_BYTES_MAX + 1)),
            submit(payload("sms", 0)),
            submit(payload("mail", 0).group("a")),
            submit(Job::command(["true"]).queue("mail")),
            Request::Ping,
        ] {
            assert!(!may_join_merged_batch(&first, 1, &other), "{other:?}");
            assert!(!may_join_merged_batch(&other, 1, &first), "{other:?}");
        }
    }

    #[test]
    fn submits_of_different_tasks_are_not_merged() {
        let task = |name| submit(payload("mail", 100).meta("task", name).retries(3));
        assert!(may_join_merged_batch(&task("send"), 1, &task("send")));
        assert!(!may_join_merged_batch(&task("send"), 1, &task("bounce")));
    }

    #[test]
    fn largest_batch_is_within_the_limits_of_a_node() {
        let largest = submit(payload("mail", PAYLOAD_BYTES_MAX));
        assert!(may_join_merged_batch(&largest, BATCH_JOBS_MAX - 1, &largest));
        assert!(!may_join_merged_batch(&largest, BATCH_JOBS_MAX, &largest));
        let job_bytes = job_bytes_max(mergeable_job(&largest).unwrap());
        assert!(job_bytes * BATCH_JOBS_MAX < BATCH_BYTES_MAX / 2);
    }

    #[test]
    fn merged_submit_gets_its_own_result_or_the_batch_rejection() {
        let submitted = Submitted { id: JobId([1; 16]), created: true, index: None };
        let full = Refusal::exhausted("full", 5);
        let batch = Reply::SubmittedBatch(vec![Ok(submitted), Err(full.clone())]);
        let at_first = Reply::Refused(Refusal { item: Some(0), ..full.clone() });
        let (accepted, refused) = (Reply::Submitted(submitted), Reply::Refused(full));
        assert_eq!(
            split_batch_reply(batch.clone(), 2),
            Some(vec![accepted.clone(), refused.clone()])
        );
        assert_eq!(split_batch_reply(at_first, 2), Some(vec![refused; 2]));
        assert_eq!(split_batch_reply(batch.clone(), 1), None);
        assert_eq!(split_batch_reply(batch, 3), None);
        assert_eq!(split_batch_reply(accepted, 2), None);
    }
}
