//! Runs many checkouts and checks every result, for `scripts/faults/shop.sh`.

use std::time::Duration;

use raftq::Client;
use tokio::task::JoinSet;

use super::Error;
use super::tasks::{CHARGE, Invoice, Order, Receipt, TOTAL, checkout};

const CONCURRENT_ORDERS_MAX: usize = 100;
const CUSTOMERS: u64 = 50;
const JOBS_PER_ORDER: u64 = 4;
const WAIT_MAX: Option<Duration> = Some(Duration::from_secs(120));

/// Prints the percentage of checked orders whenever it changes.
pub(super) async fn run(client: &Client, jobs: u64) -> Result<(), Error> {
    let orders = jobs.div_ceil(JOBS_PER_ORDER);
    let (mut numbers, mut running) = (0..orders, JoinSet::new());
    for checked in 0..orders {
        for number in numbers.by_ref().take(CONCURRENT_ORDERS_MAX - running.len()) {
            running.spawn(check(client.clone(), number));
        }
        running.join_next().await.ok_or("no order is running")???;
        let percent = (checked + 1) * 100 / orders;
        if percent > checked * 100 / orders {
            eprintln!("{percent}%");
        }
    }
    eprintln!("{} jobs have the right result", orders * JOBS_PER_ORDER);
    Ok(())
}

async fn check(client: Client, number: u64) -> Result<(), Error> {
    let items = (1..JOBS_PER_ORDER).map(|item| (number * JOBS_PER_ORDER + item) % 100_000);
    let order =
        Order { customer: format!("customer-{}", number % CUSTOMERS), items: items.collect() };
    let submitted = checkout(&client, &order).await?;
    let invoice = TOTAL.wait(&client, submitted.id, WAIT_MAX).await?;
    let mut expected = Invoice { cents: order.items.iter().sum(), receipts: Vec::new() };
    for (id, cents) in submitted.jobs.into_iter().zip(order.items) {
        let receipt = CHARGE.wait(&client, id, WAIT_MAX).await?;
        if receipt != (Receipt { payment: id.to_string(), cents }) {
            return Err(format!("job {id} charged {cents} cents, but returned {receipt:?}").into());
        }
        expected.receipts.push(receipt);
    }
    if invoice != expected {
        return Err(format!("expected {expected:?}, but got {invoice:?}").into());
    }
    Ok(())
}
