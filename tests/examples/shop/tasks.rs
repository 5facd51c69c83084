//! The shop's tasks, and the jobs of one checkout.

use raftq::{Context, Failure, Job, JobId};
use serde::{Deserialize, Serialize};

use super::{Error, gateway};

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

pub(super) async fn charge(job: Context, cents: u64) -> Result<Receipt, Failure> {
    job.log(format!("charging {cents} cents"));
    let response = gateway::charge(job.id(), cents).await;
    match response.status {
        200 => Ok(Receipt { payment: job.id().to_string(), cents }),
        402 => Err(Failure::final_("card declined")),
        429 => Err(Failure::hold_group(response.retry_after, "too many requests")),
        status => Err(Failure::new(format!("the gateway responded with {status}"))),
    }
}

pub(super) async fn total(_: Context, receipts: Vec<Receipt>) -> Result<Invoice, Failure> {
    Ok(Invoice { cents: receipts.iter().map(|receipt| receipt.cents).sum(), receipts })
}

pub(super) async fn report(job: Context, (): ()) -> Result<(), Failure> {
    eprintln!("daily report, job {}", job.id());
    Ok(())
}

/// Returns one charge per item and then the fan-in, with their ids. The ids make it safe to submit
/// the jobs again.
pub(super) fn checkout(order: &Order) -> Result<(Vec<Job>, Vec<JobId>, JobId), Error> {
    let (mut jobs, mut charges, invoice) = (Vec::new(), Vec::new(), raftq::new_id());
    for cents in &order.items {
        let id = raftq::new_id();
        jobs.push(Job::json("shop", cents)?.task("charge").id(id));
        charges.push(id);
    }
    jobs.push(Job::fan_in("shop").task("total").after(charges.clone()).id(invoice));
    let jobs = jobs.into_iter().map(|job| job.group(&order.customer).retries(5));
    Ok((jobs.collect(), charges, invoice))
}

#[cfg(test)]
mod tests {
    use raftq::TestAttempt;

    use super::*;

    #[tokio::test]
    async fn a_declined_card_is_not_retried() -> Result<(), raftq::Error> {
        let attempt = TestAttempt::new(Job::payload("shop", "").group("ada"))?;
        assert_eq!(charge(attempt.context(), 999_999).await, Err(Failure::final_("card declined")));
        Ok(())
    }
}
