//! The shop's tasks, and the jobs of one checkout.

use std::sync::Arc;

use raftq::{Client, Context, Failure, SubmittedFanIn, Task};
use serde::{Deserialize, Serialize};

use super::Error;
use super::gateway::Gateway;

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Order {
    pub(super) customer: String,
    /// The price of each item in cents.
    pub(super) items: Vec<u64>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Receipt {
    pub(super) payment: String,
    pub(super) cents: u64,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Invoice {
    pub(super) cents: u64,
    pub(super) receipts: Vec<Receipt>,
}

pub(super) const CHARGE: Task<u64, Receipt> =
    Task::new("charge").queue("shop").defaults(|job| job.retries(5));

pub(super) async fn charge(
    job: Context,
    gateway: Arc<Gateway>,
    cents: u64,
) -> Result<Receipt, Failure> {
    job.log(format!("charging {cents} cents"));
    let response = gateway.charge(job.id(), cents).await;
    match response.status {
        200 => Ok(Receipt { payment: job.id().to_string(), cents }),
        402 => Err(Failure::final_("card declined")),
        429 => Err(Failure::hold_group(response.retry_after, "too many requests")),
        status => Err(Failure::new(format!("the gateway responded with {status}"))),
    }
}

pub(super) const TOTAL: Task<Vec<Receipt>, Invoice> =
    Task::new("total").queue("shop").defaults(|job| job.retries(2));

pub(super) async fn total(_: Context, receipts: Vec<Receipt>) -> Result<Invoice, Failure> {
    Ok(Invoice { cents: receipts.iter().map(|receipt| receipt.cents).sum(), receipts })
}

pub(super) const REPORT: Task<(), ()> = Task::new("report").queue("shop");

pub(super) async fn report(job: Context, (): ()) -> Result<(), Failure> {
    eprintln!("daily report, job {}", job.id());
    Ok(())
}

/// Submits one charge per item, and the job that adds up their receipts.
pub(super) async fn checkout(client: &Client, order: &Order) -> Result<SubmittedFanIn, Error> {
    let charges = CHARGE.jobs(&order.items)?.into_iter().map(|job| job.group(&order.customer));
    Ok(client.submit_fan_in(charges, TOTAL.fan_in().group(&order.customer)).await?)
}

#[cfg(test)]
mod tests {
    use raftq::TestAttempt;

    use super::*;

    #[tokio::test]
    async fn a_declined_card_is_not_retried() -> Result<(), raftq::Error> {
        let attempt = TestAttempt::new(CHARGE.job(&999_999)?.group("ada"))?;
        let result = charge(attempt.context(), Arc::default(), 999_999).await;
        assert_eq!(result, Err(Failure::final_("card declined")));
        Ok(())
    }
}
