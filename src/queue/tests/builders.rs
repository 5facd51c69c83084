//! Shorthand for the names, jobs and reports that commands carry.

use bytes::Bytes;

use crate::jobs::command::{Pair, Registration, StatusUpdate};
use crate::jobs::job::{Body, NewJob, Serves, Verdict};
use crate::jobs::options::{Options, Tags};
use crate::jobs::output_layout::Layout;
use crate::types::{Fence, Incarnation, JobId, Millis, QueueName, Tag, WorkerId};

/// Returns the id of the job with this number. Ids have the order of their numbers.
pub(crate) fn id(number: u64) -> JobId {
    JobId::new(Millis(number), 7)
}

/// The inverse of [`id`].
pub(crate) fn number(job: JobId) -> u64 {
    let number = (u128::from_be_bytes(job.0) >> 80) as u64;
    assert_eq!(id(number), job, "the job has no number");
    number
}

pub(crate) fn queue(name: &str) -> QueueName {
    QueueName::new(name).unwrap()
}

pub(crate) fn worker(name: &str) -> WorkerId {
    WorkerId::new(name).unwrap()
}

pub(crate) fn tags(names: &[&str]) -> Tags {
    Tags::new(names.iter().map(|name| Tag::new(name).unwrap()))
}

pub(crate) fn command(number: u64) -> NewJob {
    let words = ["echo".into(), number.to_string()];
    NewJob {
        id: id(number),
        queue: QueueName::default(),
        body: Body::Command(words.into()),
        options: None,
    }
}

pub(crate) fn command_with(number: u64, options: Options) -> NewJob {
    NewJob { options: Options::shared(options), ..command(number) }
}

pub(crate) fn payload(number: u64, name: &str, bytes: &'static [u8]) -> NewJob {
    NewJob {
        id: id(number),
        queue: queue(name),
        body: Body::Payload(Bytes::from_static(bytes)),
        options: None,
    }
}

pub(crate) fn pair(number: u64, name: &str, incarnation: u64) -> Pair {
    Pair { job: id(number), worker: worker(name), incarnation: Incarnation(incarnation) }
}

pub(crate) fn registration(
    name: &str,
    incarnation: u64,
    slots: u32,
    serves: Serves,
) -> Registration {
    Registration {
        worker: worker(name),
        incarnation: Incarnation(incarnation),
        slots,
        serves,
        tags: Tags::default(),
        gave_up: None,
    }
}

pub(crate) fn verdict(completed: bool) -> Verdict {
    Verdict {
        completed,
        exit_code: Some(i32::from(!completed)),
        output: Bytes::from_static(b"said\n"),
        output_cut: false,
        error: (!completed).then(|| "exit code 1".into()),
        layout: Layout::NONE,
    }
}

pub(crate) fn update(number: u64, fence: Fence, completed: bool) -> StatusUpdate {
    StatusUpdate { job: id(number), fence, verdict: verdict(completed) }
}
