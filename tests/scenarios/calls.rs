//! The calls of the task `waits`, in Rust. `children.py` specifies them.

use std::fs;
use std::sync::OnceLock;
use std::time::Duration;

use raftq::{CallError, Client, Context, Failure, Job, Task, UniqueKey};
use serde::Deserialize;
use serde_json::Value;

/// Supplies the token that a call presents.
pub(crate) static CLIENT: OnceLock<Client> = OnceLock::new();

#[derive(Deserialize)]
struct Call {
    is_list: bool,
    children: Vec<Child>,
}

#[derive(Deserialize)]
struct Child {
    argument: Value,
    options: Vec<Setting>,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum Setting {
    After(String),
    Group(String),
    Id(String),
    KeepOutput(usize),
    Lease(u64),
    Queue(String),
    Retries(u32),
    Ttl(u64),
    Unique(String),
}

impl Child {
    fn into_job(self) -> Result<Job, Failure> {
        let mut job = Task::<Value, Vec<String>>::new("waits").job(&self.argument)?;
        for setting in self.options {
            job = match setting {
                Setting::After(id) => job.after([id.parse()?]),
                Setting::Group(group) => job.group(group),
                Setting::Id(id) => job.id(id.parse()?),
                Setting::KeepOutput(bytes) => job.keep_output(bytes),
                Setting::Lease(ms) => job.lease(Duration::from_millis(ms)),
                Setting::Queue(queue) => job.queue(queue),
                Setting::Retries(retries) => job.retries(retries),
                Setting::Ttl(ms) => job.ttl(Duration::from_millis(ms)),
                Setting::Unique(key) => job.unique(UniqueKey::new(key.as_str())?),
            };
        }
        Ok(job)
    }
}

/// Makes the call that the file `NAME.LABEL.call` describes, and joins the children's lists.
pub(crate) async fn call(
    job: &Context,
    name: &str,
    label: &str,
    timeout: Duration,
) -> Result<Result<Vec<String>, CallError>, Failure> {
    let client = CLIENT.get().ok_or("the worker has no client")?;
    let call: Call = serde_json::from_slice(&fs::read(format!("{name}.{label}.call"))?)?;
    let mut children = call.children.into_iter().map(Child::into_job);
    if call.is_list {
        let children = children.collect::<Result<Vec<_>, _>>()?;
        let lists = job.call_all::<Vec<String>>(client, label, children, timeout).await?;
        Ok(lists.map(|lists| lists.concat()))
    } else {
        job.call(client, label, children.next().ok_or("the call has no child")??, timeout).await
    }
}

/// Like [`call`] for a list. A child that has not completed produces its status.
pub(crate) async fn settle(
    job: &Context,
    name: &str,
    label: &str,
    timeout: Duration,
) -> Result<Vec<String>, Failure> {
    let client = CLIENT.get().ok_or("the worker has no client")?;
    let call: Call = serde_json::from_slice(&fs::read(format!("{name}.{label}.call"))?)?;
    let children = call.children.into_iter().map(Child::into_job).collect::<Result<Vec<_>, _>>()?;
    let mut values = Vec::new();
    for outcome in job.call_all_settled::<Vec<String>>(client, label, children, timeout).await?? {
        match outcome {
            Err(CallError::ChildFailed { status, .. }) => values.push(status.as_str().into()),
            outcome => values.extend(outcome?),
        }
    }
    Ok(values)
}

/// Records the fields of a handled error in `NAME.error`, and returns the value that it produces.
pub(crate) fn handle(name: &str, error: &CallError) -> Result<&'static str, Failure> {
    let CallError::ChildFailed { job_id, status, error, .. } = error else { return Ok("timeout") };
    fs::write(format!("{name}.error"), format!("child {job_id} is {}: {error}", status.as_str()))?;
    Ok("failed")
}
