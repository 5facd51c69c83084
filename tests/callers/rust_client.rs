//! The Rust client of `scripts/faults/links_clients.py`, which has its usage. It also builds as an
//! example of release 0.4.0.

#![expect(clippy::print_stdout, reason = "the script that runs this reads stdout")]

use std::error::Error;
use std::path::Path;
use std::time::Duration;
use std::{env, future};

use bytes::Bytes;
use raftq::{Client, Context, Failure, Job, Status, Worker};
use tokio::time::{sleep, timeout};

/// Runs a job whose payload is the size of its result, or the path of a file to wait for. A
/// blank payload does nothing.
async fn run(_: Context, payload: Bytes) -> Result<Vec<u8>, Failure> {
    let argument = String::from_utf8_lossy(&payload);
    if let Ok(size) = argument.parse() {
        return Ok(vec![b'x'; size]);
    }
    while !argument.trim().is_empty() && !Path::new(&*argument).exists() {
        sleep(Duration::from_millis(100)).await;
    }
    Ok(Vec::new())
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    env_logger::Builder::new().filter_level(log::LevelFilter::Warn).init();
    let client = Client::from_env()?;
    let argument = env::args().nth(2).unwrap_or_default();
    let submit = || client.submit(Job::payload("rust", argument.clone()).keep_output(1 << 20));
    match env::args().nth(1).as_deref() {
        Some("work") => {
            let worker = Worker::new(&client).queue("rust", run);
            worker.run(future::pending()).await?;
        }
        Some("hold") => _ = submit().await?,
        Some("fetch") => {
            let job = client.wait(&[submit().await?.id], None).await?.remove(0)?;
            assert!(job.output == vec![b'x'; argument.parse()?], "the result is wrong");
        }
        Some("send") => {
            let job = client.submit(Job::payload("rust", vec![b' '; argument.parse()?])).await?;
            let job = client.wait(&[job.id], None).await?.remove(0)?;
            assert_eq!(job.status, Status::Completed, "the job has failed");
        }
        Some("repeat") => loop {
            match timeout(Duration::from_secs(1), submit()).await {
                Ok(Ok(_)) => println!("ok"),
                failure => println!("failed: {failure:?}"),
            }
            sleep(Duration::from_millis(200)).await;
        },
        _ => return Err("usage: rust_client work | hold GATE | fetch N | send N | repeat 1".into()),
    }
    Ok(())
}
