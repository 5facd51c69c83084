//! The jobs that the application submits or calls. Each is written like a line of a batch.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::FutureExt;
use serde_json::json;

use crate::cli::worker::stdio::link::Ask;
use crate::cli::worker::stdio::output::Reply;
use crate::client::client::Client;
use crate::client::job::{Job, new_id};
use crate::format::job_options::JobOptions;
use crate::format::json::SubmittedShape;
use crate::format::metadata::OutputSize;
use crate::format::new_job;
use crate::jobs::job::NewJob;
use crate::jobs::output_limit::KEEP_OUTPUT_BYTES_MAX;
use crate::tasks;
use crate::types::QueueName;

/// Maximum total size of the submits that have no reply yet.
const OPEN_BYTES_MAX: usize = 256 << 20;

pub(super) struct Submits {
    client: Client,
    open_bytes: Arc<AtomicUsize>,
}

impl Submits {
    pub(super) fn new(client: Client) -> Self {
        Self { client, open_bytes: Arc::default() }
    }

    /// Submits a job in the background. The client keeps the order of a group's submits.
    pub(super) fn start(&self, ask: Ask, text: Result<String, String>) {
        let bytes = text.as_ref().map_or(0, String::len);
        let job = text.and_then(|text| parse_job(&text, &QueueName::default()));
        let (job, has_id) = match job {
            Ok(_) if self.open_bytes.load(Ordering::Relaxed) + bytes > OPEN_BYTES_MAX => {
                let why = format!(
                    "{} MiB of submits have no reply yet: wait for some, and submit again",
                    OPEN_BYTES_MAX >> 20
                );
                return ask.reply(json!({ "error": why }).into());
            }
            Ok(job) => job,
            Err(why) => return ask.reply(json!({ "error": why, "final": true }).into()),
        };
        let (client, open_bytes) = (self.client.clone(), Arc::clone(&self.open_bytes));
        open_bytes.fetch_add(bytes, Ordering::Relaxed);
        let mut submit = Box::pin(async move {
            let id = job.id;
            let result = client.submit(job).await;
            open_bytes.fetch_sub(bytes, Ordering::Relaxed);
            ask.reply(Reply::from(match result {
                Ok(mut submitted) => {
                    // Only this submit, before a retry, can have created a job with a fresh id.
                    submitted.created |= !has_id && submitted.id == id;
                    json!({ "value": SubmittedShape::from(&submitted) })
                }
                Err(error) if error.is_definite() => json!({ "error": error.to_string() }),
                Err(error) => json!({ "error": error.to_string(), "unknown": id.to_string() }),
            }));
        });
        // The first poll fixes the submit's place in that order.
        if submit.as_mut().now_or_never().is_none() {
            tasks::spawn_boxed(submit);
        }
    }
}

/// Parses a child, which is in its parent's queue by default.
pub(super) fn parse_child(text: &str, queue: &QueueName) -> Result<Job, String> {
    let (job, has_id) = parse_job(text, queue)?;
    Ok(if has_id { job.into() } else { Job::from(job).without_id() })
}

/// Returns a job, and whether the application has chosen its id.
fn parse_job(text: &str, queue: &QueueName) -> Result<(NewJob, bool), String> {
    if !text.starts_with('{') {
        return Err(r#"a job is an object, such as {"queue":"mail","payload":"text"}"#.into());
    }
    let asked = new_job::read(text.as_bytes())?;
    if asked.wait == Some(true) {
        return Err("`wait` does not work here: to get a job's result, call it".into());
    }
    // A result may be as large as in the task libraries.
    let largest = u32::try_from(KEEP_OUTPUT_BYTES_MAX).ok().filter(|_| asked.command.is_none());
    let defaults = JobOptions { keep_output: largest.map(OutputSize), ..JobOptions::default() };
    let id = asked.id;
    Ok((new_job::job(asked, id.unwrap_or_else(new_id), queue, &defaults)?, id.is_some()))
}
