//! A shop's back end on tokio. `docs/rust.md` describes it.
//!
//! ```text
//! shop apply          install the queue rule and the cron (admin token)
//! shop worker         run the tasks until SIGTERM (worker token)
//! shop web ADDRESS    serve POST /checkout (submitter token)
//! shop load JOBS      submit about JOBS jobs and check every result (submitter token)
//! ```

mod gateway;
mod load;
mod tasks;
mod web;

use std::process::ExitCode;
use std::sync::Arc;

use raftq::admin::GroupRuleChange;
use raftq::{Client, Cron, QueueName, Worker};
use tokio::signal::unix::{SignalKind, signal};

use gateway::Gateway;
use tasks::{CHARGE, REPORT, TOTAL, charge, report, total};

type Error = Box<dyn std::error::Error + Send + Sync>;

fn main() -> ExitCode {
    run(&std::env::args().skip(1).collect::<Vec<_>>().join(" "))
}

#[tokio::main]
pub(crate) async fn run(command: &str) -> ExitCode {
    let outcome = async {
        let client = Client::from_env()?;
        match command.split_once(' ').unwrap_or((command, "")) {
            ("apply", "") => apply(&client).await,
            ("worker", "") => work(&client).await,
            ("web", address) => web::serve(&client, address).await,
            ("load", jobs) => load::run(&client, jobs.parse()?).await,
            _ => Err("usage: shop apply | worker | web ADDRESS | load JOBS".into()),
        }
    };
    match outcome.await {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("shop: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn apply(client: &Client) -> Result<(), Error> {
    client.change_group_rules(QueueName::new("shop")?, GroupRuleChange::Limit(Some(1))).await?;
    let report = REPORT.job(&())?;
    client.set_cron(Cron::new("report", "0 6 * * *", report).zone("Europe/Berlin")).await?;
    Ok(())
}

async fn work(client: &Client) -> Result<(), Error> {
    let mut terminate = signal(SignalKind::terminate())?;
    let gateway = Arc::new(Gateway::default());
    Worker::new(client)
        .slots(32)
        .spawn_with(|attempt| drop(tokio::spawn(attempt)))
        .register(CHARGE, move |job, cents| charge(job, gateway.clone(), cents))
        .register(TOTAL, total)
        .register(REPORT, report)
        .run(async { terminate.recv().await.unwrap_or_default() })
        .await?;
    Ok(())
}
