//! Client methods for crons, which submit a job on a schedule.

use std::sync::Arc;

use crate::client::blocking;
use crate::client::client::{Client, unexpected_reply};
use crate::client::error::Error;
use crate::client::job::Job;
use crate::jobs::cron::{CronChange, CronView, Missed, MissedChoice, NewCron, Placing, UTC};
use crate::tasks;
use crate::types::CronName;
use crate::wire::crons::{CronAdded, CronChanged, CronFilter};
use crate::wire::message::{Reply, Request};

/// A cron to add: a schedule and the job to submit.
///
/// ```no_run
/// # use raftq::client::{crons::Cron, client::Client, error::Error, job::Job};
/// # async fn example(client: &Client) -> Result<(), Error> {
/// let backup = Job::command(["./backup"]).retries(3);
/// client.add_cron(Cron::new("backup", "30 2 * * *", backup).zone("Europe/Berlin")).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cron {
    name: String,
    spec: String,
    zone: String,
    missed: Option<Missed>,
    job: Job,
    on_failure: Option<String>,
}

impl Cron {
    /// Creates a cron that submits `job` on the schedule `spec` (see
    /// [`crate::jobs::cron_spec::Spec`]). The job's id is ignored: each run gets its own.
    #[must_use]
    pub fn new(name: impl Into<String>, spec: impl Into<String>, job: impl Into<Job>) -> Self {
        let (name, spec, zone) = (name.into(), spec.into(), UTC.into());
        Self { name, spec, zone, missed: None, job: job.into(), on_failure: None }
    }

    /// Sets the schedule's time zone, such as `Europe/Berlin`. The default is UTC.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Self {
        self.zone = zone.into();
        self
    }

    /// Sets what happens to missed runs. Runs are missed when the cluster has no leader for a
    /// minute or more. The default is [`Missed::Once`], but a stored cron keeps [`Missed::Skip`].
    #[must_use]
    pub fn missed(mut self, missed: Missed) -> Self {
        self.missed = Some(missed);
        self
    }

    /// Sets a shell command that a node runs whenever one of the cron's jobs has failed. Its stdin
    /// is the job's error and output.
    #[must_use]
    pub fn on_failure(mut self, command: impl Into<String>) -> Self {
        self.on_failure = Some(command.into());
        self
    }

    /// Validates the cron and converts it to its wire form.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the name or job is invalid, or if [`NewCron::fault`] finds an error.
    pub fn into_new(self) -> Result<NewCron, Error> {
        let name = CronName::new(&self.name).map_err(|error| {
            Error::Invalid(format!("invalid cron name {:?}: {error}", self.name))
        })?;
        let job = self.job.into_new()?;
        let (spec, tz, missed) = (self.spec, self.zone, self.missed.unwrap_or_default());
        let (queue, body, mut options) = (job.queue, job.body, job.options);
        if let Some(command) = self.on_failure {
            Arc::make_mut(options.get_or_insert_default()).on_failure = Some(Arc::new(command));
        }
        let cron = NewCron { name, spec, tz, missed, queue, body, options };
        cron.fault().map_or(Ok(cron), |fault| Err(Error::Invalid(fault)))
    }
}

impl Client {
    /// Adds a cron and returns its first run time. If an identical cron already exists, returns
    /// `created: false`. It is therefore safe to retry after an unknown outcome.
    ///
    /// # Errors
    /// [`Error::Refused`] with `ALREADY_EXISTS` if a different cron has the same name.
    pub async fn add_cron(&self, cron: Cron) -> Result<CronAdded, Error> {
        let choice = MissedChoice::of(cron.missed);
        self.send_cron(cron.into_new()?, Placing::default(), choice).await
    }

    /// Adds a cron, or replaces the cron of the same name. Use this method in a deploy.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn set_cron(&self, cron: Cron) -> Result<CronAdded, Error> {
        let choice = MissedChoice::of(cron.missed);
        self.send_cron(cron.into_new()?, Placing { replace: true, source: None }, choice).await
    }

    /// Like [`Self::add_cron`], but takes the wire form.
    ///
    /// # Errors
    /// Same as `add_cron`.
    pub async fn add_new_cron(&self, cron: NewCron) -> Result<CronAdded, Error> {
        self.place_cron(cron, Placing::default()).await
    }

    /// Adds a cron or, with [`Placing::replace`], replaces the cron of the same name.
    ///
    /// # Errors
    /// Same as [`Self::add_cron`].
    pub async fn place_cron(&self, cron: NewCron, placing: Placing) -> Result<CronAdded, Error> {
        self.send_cron(cron, placing, MissedChoice::Given).await
    }

    pub(crate) async fn send_cron(
        &self,
        cron: NewCron,
        placing: Placing,
        choice: MissedChoice,
    ) -> Result<CronAdded, Error> {
        let Reply::CronAdded(added) =
            self.request(Request::AddCron(Box::new(cron), placing, choice)).await?
        else {
            return Err(unexpected_reply());
        };
        Ok(added)
    }

    /// Changes a cron. [`CronChange::Trigger`] takes an id from [`crate::client::job::new_id`].
    ///
    /// # Errors
    /// [`Error::Refused`] with `NOT_FOUND` if the cron does not exist. Changes are idempotent,
    /// except that removing a cron a second time returns `NOT_FOUND`.
    pub async fn change_cron(
        &self,
        name: CronName,
        change: CronChange,
    ) -> Result<CronChanged, Error> {
        let Reply::CronChanged(changed) =
            self.request(Request::ChangeCron { name, change }).await?
        else {
            return Err(unexpected_reply());
        };
        Ok(changed)
    }

    /// Returns one cron, including its job.
    ///
    /// # Errors
    /// [`Error::Refused`] with `NOT_FOUND` if the cron does not exist.
    pub async fn cron(&self, name: CronName) -> Result<CronView, Error> {
        let filter = CronFilter { name: Some(name), ..CronFilter::default() };
        let Reply::Crons { crons, .. } = self.request(Request::ListCrons(filter)).await? else {
            return Err(unexpected_reply());
        };
        crons.into_iter().next().ok_or_else(unexpected_reply)
    }

    /// Returns all crons, sorted by name.
    ///
    /// # Errors
    /// Any [`Error`].
    pub async fn crons(&self) -> Result<Vec<CronView>, Error> {
        let mut crons: Vec<CronView> = Vec::new();
        loop {
            let after = crons.last().map(|cron| cron.name.clone());
            let request = Request::ListCrons(CronFilter { after, ..CronFilter::default() });
            let Reply::Crons { crons: page, more } = self.request(request).await? else {
                return Err(unexpected_reply());
            };
            let is_last = !more || page.is_empty();
            crons.extend(page);
            if is_last {
                return Ok(crons);
            }
        }
    }
}

impl blocking::Client {
    /// See [`Client::add_cron`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn add_cron(&self, cron: Cron) -> Result<CronAdded, Error> {
        tasks::block_on(self.as_async().add_cron(cron))
    }

    /// See [`Client::set_cron`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn set_cron(&self, cron: Cron) -> Result<CronAdded, Error> {
        tasks::block_on(self.as_async().set_cron(cron))
    }

    /// See [`Client::add_new_cron`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn add_new_cron(&self, cron: NewCron) -> Result<CronAdded, Error> {
        tasks::block_on(self.as_async().add_new_cron(cron))
    }

    /// See [`Client::place_cron`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn place_cron(&self, cron: NewCron, placing: Placing) -> Result<CronAdded, Error> {
        tasks::block_on(self.as_async().place_cron(cron, placing))
    }

    /// See [`Client::change_cron`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn change_cron(&self, name: CronName, change: CronChange) -> Result<CronChanged, Error> {
        tasks::block_on(self.as_async().change_cron(name, change))
    }

    /// See [`Client::cron`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn cron(&self, name: CronName) -> Result<CronView, Error> {
        tasks::block_on(self.as_async().cron(name))
    }

    /// See [`Client::crons`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn crons(&self) -> Result<Vec<CronView>, Error> {
        tasks::block_on(self.as_async().crons())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_cron_is_rejected_locally() {
        let of = |name: &str, spec: &str| Cron::new(name, spec, Job::command(["true"])).into_new();
        assert_eq!(of("nightly", "@daily").map(|cron| cron.tz), Ok("UTC".into()));
        for (name, spec, why) in
            [("a b", "@daily", "a b"), ("c", "0 25 * * *", "field 2 (hour)"), ("c", "", "0 fields")]
        {
            let Err(Error::Invalid(text)) = of(name, spec) else { panic!("{name} {spec}") };
            assert!(text.contains(why), "{text}");
        }
        let at = Job::command(["true"]).at(crate::types::Millis(1));
        assert!(matches!(Cron::new("c", "@daily", at).into_new(), Err(Error::Invalid(_))));
    }
}
