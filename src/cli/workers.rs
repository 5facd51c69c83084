//! The `workers` subcommand, and warnings about jobs that no worker can run.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal, stdout};
use std::time::Duration;

use clap::Args;

use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Outcome, narrate};
use crate::cli::support::leases;
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::read_options::ReadArgs;
use crate::cli::support::resources;
use crate::cli::support::session::Session;
use crate::client::client::CallOptions;
use crate::client::leases::Leases;
use crate::collections::CollectExt;
use crate::format::display::{format_account, moment};
use crate::format::json::WorkerShape;
use crate::format::lease::count_detached_by_worker;
use crate::format::resources::format_free_resources;
use crate::jobs::job::{Body, NewJob, Serves};
use crate::jobs::options::Tags;
use crate::jobs::reason::format_count;
use crate::jobs::resources::{DeviceHolder, Size, WorkerResources};
use crate::phrases::NO_WORKER_ACCEPTS;
use crate::types::QueueName;
use crate::wire::message::WorkerView;
use crate::wire::message::{Reply, Request};
use crate::wire::reads::Consistency;

/// Timeout for fetching the worker list. After a timeout, the warning is omitted.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of a worker that can be assigned jobs.
const LIVE: &str = "live";

/// Options of `workers`.
#[derive(Clone, Debug, Args)]
#[command(after_help = "DETACHED counts the attempts that a worker may still be running under \
        their leases, although it is out of contact. FREE shows the free and the total amount of \
        each resource. On a terminal, DEVICES shows the last digits and the owner of the job that \
        holds each device (\"devices\" in JSON). On a terminal or with owners, RUNS-AS shows \
        the account that runs commands (\"run_as\" and \"run_as_owner\"). These columns appear \
        only if a worker has a value, and not with --stale, --min-index or --at-index.")]
pub struct WorkersArgs {
    /// Read options.
    #[command(flatten)]
    pub reads: ReadArgs,
}

pub fn run(args: &WorkersArgs, session: &Session, out: &mut Out) -> Outcome {
    let workers = args.reads.workers(session)?;
    // Only the current leases can be read, and only while there is a leader.
    let is_current = args.reads.consistency().is_none_or(|it| it == Consistency::Linearizable);
    let leases = is_current.then(|| leases::fetch_leases(None, session)).transpose()?;
    let is_cut = |it: &Leases| it.more && it.attempts.iter().all(|it| it.detached_ms.is_some());
    if leases.as_ref().is_some_and(is_cut) {
        narrate("raftq: there are too many detached attempts to count them all");
    }
    let detached = count_detached_by_worker(leases.into_iter().flat_map(|it| it.attempts));
    let detached_of = |worker: &WorkerView| detached.get(&worker.id).copied().unwrap_or_default();
    let free =
        if is_current { resources::fetch_worker_resources(session)? } else { BTreeMap::new() };
    let settings = is_current.then(|| session.fetch_owner_settings()).transpose()?;
    let declared = settings.iter().flat_map(|it| &it.workers);
    let accounts = declared.map(|it| (&it.worker, it.account.as_ref())).collect_map();
    if session.json() {
        let shape = |it: &WorkerView| {
            WorkerShape::new(it, detached_of(it), free.get(&it.id))
                .with_account(accounts.get(&it.id).copied().flatten())
        };
        workers.iter().try_for_each(|it| out.json(&shape(it)))?;
        return out.flush().map(|()| Exit::Ok);
    }
    let mut columns = vec![
        Column::Left("WORKER"),
        Column::Left("STATE"),
        Column::Right("RUNNING"),
        Column::Right("SLOTS"),
        Column::Left("SERVES"),
        Column::Left("TAGS"),
        Column::Left("REGISTERED"),
    ];
    // Scripts select columns by position, so the optional columns come last.
    columns.extend((!detached.is_empty()).then_some(Column::Right("DETACHED")));
    let has_resources = free.values().any(|it| !it.offered.is_empty());
    columns.extend(has_resources.then_some(Column::Left("FREE")));
    let shows_devices = stdout().is_terminal() && free.values().any(|it| !it.holders.is_empty());
    columns.extend(shows_devices.then_some(Column::Left("DEVICES")));
    let is_shared = settings.as_ref().is_some_and(|it| it.enabled)
        || accounts.values().flatten().any(|it| it.run_as_owner.is_some());
    let shows_accounts = !accounts.is_empty() && (is_shared || stdout().is_terminal());
    columns.extend(shows_accounts.then_some(Column::Left("RUNS-AS")));
    let mut table = Table::new(&columns);
    for worker in &workers {
        let serves = match &worker.serves {
            Serves::Commands => free
                .get(&worker.id)
                .map(WorkerResources::job_selection)
                .unwrap_or_default()
                .to_string(),
            Serves::Payloads(queues) => {
                let names: Vec<&str> = queues.iter().map(|queue| queue.as_str()).collect();
                format!("payloads of {}", names.join(","))
            }
        };
        let mut row = vec![
            worker.id.to_string(),
            worker.intake.beside(&worker.state),
            worker.running.to_string(),
            worker.slots.to_string(),
            serves,
            in_a_row(&worker.tags),
            moment(worker.registered_ms),
        ];
        row.extend((!detached.is_empty()).then(|| detached_of(worker).to_string()));
        let own = free.get(&worker.id).map(format_free_resources).unwrap_or_default();
        row.extend(has_resources.then(|| own.join(" ")));
        let holders = free.get(&worker.id).into_iter().flat_map(|it| &it.holders);
        row.extend(
            shows_devices.then(|| holders.map(format_device_holder).collect::<Vec<_>>().join(", ")),
        );
        let account = accounts.get(&worker.id).map(|it| format_account(*it));
        row.extend(shows_accounts.then(|| account.unwrap_or_default()));
        table.row(row);
    }
    table.write(out, true)?;
    out.flush()?;
    for (worker, attempts) in &detached {
        narrate(&format!(
            "raftq: worker {worker} may still be running {} without contact. If it is dead: {} \
             worker forget {worker}",
            format_count(u64::from(*attempts), "attempt", "attempts"),
            session.program()
        ));
    }
    Ok(Exit::Ok)
}

/// Formats a held device as in `gpu 1: 9c41d7e2 (alice)`. Every subcommand accepts such a short id.
fn format_device_holder(holder: &DeviceHolder) -> String {
    let last_digits = u128::from_be_bytes(holder.job.0) & u128::from(u32::MAX);
    let owner = holder.owner.as_ref().map(|owner| format!(" ({owner})")).unwrap_or_default();
    format!("{} {}: {last_digits:08x}{owner}", holder.resource, holder.device)
}

/// What a job requires of a worker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    /// The worker must serve this queue's payloads. `None` if the job is a command.
    payloads_of: Option<QueueName>,
    tags: Tags,
    queue: QueueName,
    size: Size,
}

impl Need {
    /// Returns a job's requirements. Returns `None` if the job is a command that any node can run.
    #[must_use]
    pub fn of(job: &NewJob) -> Option<Self> {
        let payloads_of = match &job.body {
            Body::Payload(_) => Some(job.queue.clone()),
            Body::Command(_) => None,
        };
        let tags = job.options.as_ref().map(|options| options.tags.clone()).unwrap_or_default();
        let size =
            job.options.as_ref().map(|options| options.slots_and_needs()).unwrap_or_default();
        let is_special =
            payloads_of.is_some() || !tags.is_empty() || !size.is_one_slot_without_needs();
        is_special.then(|| Self { payloads_of, tags, queue: job.queue.clone(), size })
    }

    /// Returns a warning if no worker is large enough, or if the workers are kept for other jobs.
    fn worker_capacity_warning(&self, deadline: Deadline, session: &Session) -> Option<String> {
        let (queue, size) = (self.queue.clone(), self.size.clone());
        if size.is_one_slot_without_needs() && self.payloads_of.is_some() {
            return None;
        }
        let (command, tags, slots) =
            (self.payloads_of.is_none(), self.tags.clone(), Some(size.slots()));
        let check = Request::CheckNeeds { queue, command, tags, slots, need: size.needs };
        let options = CallOptions::timeout(deadline.left_at_most(LOOKUP_TIMEOUT));
        let Reply::NeedsChecked(why) = session.client().call(check, options).ok()? else {
            return None;
        };
        let why = why?;
        Some(match NO_WORKER_ACCEPTS.occurs_in(&why) {
            true => format!("{why}; the job waits for another worker. See raftq workers"),
            false => {
                format!("{why}; the job waits until one does. See raftq workers, and --resource")
            }
        })
    }

    fn job_kind_is_served_by(&self, worker: &WorkerView) -> bool {
        match (&self.payloads_of, &worker.serves) {
            (None, Serves::Commands) => true,
            (Some(queue), Serves::Payloads(queues)) => queues.contains(queue),
            (Some(_), Serves::Commands) | (None, Serves::Payloads(_)) => false,
        }
    }

    /// Returns a warning if none of these workers meets the requirement.
    fn no_matching_worker_warning(&self, workers: &[WorkerView]) -> Option<String> {
        let serving: Vec<&WorkerView> = workers
            .iter()
            .filter(|worker| worker.state == LIVE && self.job_kind_is_served_by(worker))
            .collect();
        match &self.payloads_of {
            Some(queue) if serving.is_empty() => Some(format!(
                "no worker serves payloads of queue '{queue}'; its jobs wait until one does. Nodes \
                 run only commands (raftq submit -- CMD): start your own worker, or use another \
                 --queue"
            )),
            // If no node runs commands at all, tags are not the problem.
            None if serving.is_empty() => None,
            Some(_) | None if serving.iter().any(|it| self.tags.are_among(&it.tags)) => None,
            Some(_) | None => {
                let noun =
                    if self.tags.as_slice().len() == 1 { "the tag" } else { "all of the tags" };
                Some(format!(
                    "no worker has {noun} {}; the job waits until one does. List tags with raftq \
                     workers, and set them with raftq node --tag",
                    in_a_row(&self.tags)
                ))
            }
        }
    }
}

/// Joins tags with commas: `gpu,zone=a`.
#[must_use]
pub fn in_a_row(tags: &Tags) -> String {
    tags.to_comma_separated()
}

/// Warns about requirements that no worker meets. This is not an error, because a worker may start
/// later.
pub fn warn_unserved(needs: &BTreeSet<Need>, deadline: Deadline, session: &Session) {
    if needs.is_empty() {
        return;
    }
    // A token that is limited to some queues cannot list the workers.
    let workers = session.workers_within(deadline.left_at_most(LOOKUP_TIMEOUT));
    let unmet =
        |need: &Need| workers.as_ref().and_then(|workers| need.no_matching_worker_warning(workers));
    let warning =
        |need: &Need| unmet(need).or_else(|| need.worker_capacity_warning(deadline, session));
    // The jobs of several queues may lack the same tag.
    let mut warnings: Vec<String> = needs.iter().filter_map(warning).collect();
    warnings.dedup();
    for warning in warnings {
        narrate(&format!("raftq: {warning}"));
    }
}
