//! Metrics that are computed on each scrape instead of each turn: readiness, members and queues.

use std::cmp::Reverse;
use std::time::Duration;

use async_std::future::timeout;

use crate::collections::{self, CollectExt};
use crate::jobs::cron::CronView;
use crate::net::metrics::job_totals;
use crate::net::metrics::prometheus::MetricsWriter;
use crate::net::replica_queries;
use crate::net::shared::Ctx;
use crate::queue::job::Job;
use crate::queue::machine::Machine;
use crate::raft::quorum::majority;
use crate::transport::expiry::{Expiry, Validity};
use crate::types::Millis;
use crate::wire::health::Finding;
use crate::wire::message::{ClusterStatus, Reply, Request};
use crate::wire::reads::{Findings, Viewpoint};

/// How long a scrape waits for the Raft thread before it omits members, queues and tasks. The
/// other metrics matter most when that thread is stuck.
const QUERY_TIMEOUT: Duration = Duration::from_millis(500);

/// Maximum number of reported queues without ready or running jobs. Those with the most pending
/// jobs are chosen. All other queues are reported, because an autoscaler may read a missing series
/// as 0.
const IDLE_QUEUES_MAX: usize = 100;

/// Maximum number of crons in one metric. The crons with the worst values are reported.
const CRONS_MAX: usize = 100;

#[derive(Clone, Copy, Debug)]
pub(in crate::net) struct Scraper {
    pub(in crate::net) is_prometheus: bool,
    /// Task names are job metadata, which `--open-metrics` does not reveal.
    pub(in crate::net) may_read_jobs: bool,
}

pub(in crate::net) async fn render(ctx: &Ctx, scraper: Scraper) -> String {
    let view = ctx.shared.view.load();
    let mut page = MetricsWriter::default();
    page.write_bool_gauge(
        "ready",
        "1 if /readyz reports that this node is ready, otherwise 0.",
        view.ready && !view.stopping,
    );
    page.write_bool_gauge(
        "healing",
        "1 if this node cannot vote until it recovers lost data.",
        view.healing,
    );
    let known = &view.configuration;
    page.write_usize_gauge("voters", "Voting members.", known.voters.len());
    page.write_usize_gauge(
        "learners",
        "Non-voting members: learners and observers.",
        known.learners.len(),
    );
    render_certificate_lifetimes(ctx.shared.tls.as_ref().map(|tls| tls.expiry()), &mut page);
    let help = "Proposals that are queued or uncommitted. Submits are rejected at 256 proposals.";
    page.write_usize_gauge("proposals_pending", help, ctx.shared.inbox.proposals_pending());
    if let Some(status) = ctx.shared.snapshots.status() {
        status.render(&mut page);
    }
    page.write_signed_gauge(
        "clock_offset_seconds",
        "How far this node's clock is ahead of a majority of the clocks; 0 within a second.",
        ctx.shared.auth.clock_skew_ms() / 1000,
    );
    let own = replica_queries::reply(
        ctx,
        Request::GetClusterStatus(Viewpoint::Local, Findings::Include),
        Duration::ZERO,
    );
    let Ok(own) = timeout(QUERY_TIMEOUT, own).await else { return page.text };
    if let Ok(Reply::ClusterStatus(_, Some(mut found))) = own {
        found.retain(|it| !it.is_advisory_only());
        render_findings(&found, &mut page);
    }
    let look = timeout(QUERY_TIMEOUT, replica_queries::fetch_local_replica_state(ctx)).await;
    let Ok(Ok(look)) = look else { return page.text };
    let scraped_at = scraper.is_prometheus.then(ctx.shared.clock);
    job_totals::render(look.rates.totals(), scraped_at, scraper.may_read_jobs, &mut page);
    let waits = look.machine.wait_counts(None);
    let signals = waits.waiting - waits.parents;
    let rows =
        [("signal", signals), ("sleep", waits.sleeping), ("child", waits.parents)].into_iter();
    let help = "Pending jobs that are in a wait. The kind is signal, child or sleep.";
    page.write_labelled_gauge("jobs_waiting", help, "kind", rows);
    // Only the leader reports members, because no other node is in contact with all of them.
    // Likewise, only the leader reports queues, so that a sum over all nodes counts each queue
    // once.
    if !view.leads || !look.cluster.from_leader {
        return page.text;
    }
    let now = (ctx.shared.wall)();
    let looked = replica_queries::run_blocking_with_permit(&ctx.images.metrics, move || {
        let mut page = MetricsWriter::default();
        render_members(&look.cluster, &mut page);
        render_queues(&look.machine, now, &mut page);
        render_crons(&look.machine, &mut page);
        let help = "Attempts whose worker is out of contact, and whose lease has not expired.";
        page.write_usize_gauge("attempts_detached", help, look.machine.leases().detached_count());
        page.text
    });
    page.text + &looked.await.unwrap_or_default()
}

/// Complements `raftq_certificate_expires_seconds`. All values are 0 without TLS.
fn render_certificate_lifetimes(expiry: Option<Expiry>, page: &mut MetricsWriter) {
    let ca = expiry.and_then(|expiry| expiry.ca);
    let mut gauge = |name, help, seconds: Option<i64>| {
        page.write_u64_gauge(
            name,
            help,
            seconds.and_then(|it| u64::try_from(it).ok()).unwrap_or(0),
        );
    };
    gauge(
        "certificate_lifetime_seconds",
        "Total lifetime of the certificate that raftq_certificate_expires_seconds refers to.",
        expiry.map(|expiry| expiry.earliest_expiring_validity().lifetime_seconds()),
    );
    gauge(
        "ca_expires_seconds",
        "Unix time at which the CA of this node's certificate expires.",
        ca.map(|ca| ca.not_after),
    );
    gauge("ca_lifetime_seconds", "Total lifetime of the CA.", ca.map(Validity::lifetime_seconds));
}

fn render_findings(findings: &[Finding], page: &mut MetricsWriter) {
    let problems = findings.iter().filter(|it| it.is_problem).count();
    page.write_usize_gauge("problems", "Findings that impair work or fault tolerance.", problems);
    let labels = findings.iter().map(|it| {
        let member = it.node.map_or(String::new(), |id| id.to_string());
        format!("kind=\"{}\",severity=\"{}\",member=\"{member}\"", it.kind, it.severity())
    });
    page.write_presence_gauge(
        "finding",
        "1 for each finding of this node, or 0 without labels if it has none.",
        labels,
    );
}

fn render_members(status: &ClusterStatus, page: &mut MetricsWriter) {
    let nodes = || status.nodes.iter();
    let alive = nodes().map(|node| (node.id, u64::from(node.is_alive)));
    page.write_labelled_gauge(
        "member_alive",
        "1 if the leader can reach this member.",
        "member",
        alive,
    );
    let commit = status.commit_index.0;
    let lags = nodes().map(|node| (node.id, commit.saturating_sub(node.match_index.0)));
    page.write_labelled_gauge(
        "member_lag_entries",
        "Committed entries that this member lacks.",
        "member",
        lags,
    );
    let spare = status.in_sync.len().saturating_sub(majority(status.voters().count()));
    page.write_usize_gauge(
        "failures_tolerated",
        "Voters that can fail without loss of the quorum.",
        spare,
    );
    let help = "1 if two members have computed different states from the same log, otherwise 0.";
    page.write_bool_gauge(
        "digests_differ",
        help,
        digests_differ(nodes().map(|node| node.digest.as_str())),
    );
}

/// Compares the digests in a leader's status. All digests refer to the same index. An unknown
/// digest is empty.
fn digests_differ<'a>(digests: impl Iterator<Item = &'a str>) -> bool {
    digests.filter(|digest| !digest.is_empty()).collect_set().len() > 1
}

fn render_queues(machine: &Machine, now: Millis, page: &mut MetricsWriter) {
    let waited = |job: &Job| now.0.saturating_sub(waiting_since_ms(machine, job)) / 1000;
    let mut rows = Vec::new();
    for (name, queue) in machine.queues() {
        let seconds = machine.first_waiting(name).map_or(0, |job| waited(job));
        let counts = &queue.counts;
        rows.push((seconds, counts.pending(), counts.running, name, counts.waiting()));
    }
    rows.sort_unstable_by(|one, other| other.cmp(one));
    let mut idle_count = 0;
    rows.retain(|(_, _, running, _, ready)| {
        let is_idle = *running == 0 && *ready == 0;
        idle_count += usize::from(is_idle);
        !is_idle || idle_count <= IDLE_QUEUES_MAX
    });
    let pending = rows.iter().map(|(_, pending, _, name, _)| (name, *pending));
    page.write_labelled_gauge("queue_pending", "Pending jobs of this queue.", "queue", pending);
    let help = "Pending jobs of this queue that wait only for a worker, a limit or a pause.";
    let ready = rows.iter().map(|(.., name, ready)| (name, *ready));
    page.write_labelled_gauge("queue_ready", help, "queue", ready);
    let running = rows.iter().map(|(_, _, running, name, _)| (name, *running));
    page.write_labelled_gauge("queue_running", "Running jobs of this queue.", "queue", running);
    let help = "How long the oldest ready job in this queue has waited, excluding its delay.";
    let waits = rows.iter().map(|(seconds, _, _, name, _)| (name, *seconds));
    page.write_labelled_gauge("queue_wait_seconds", help, "queue", waits);
}

fn render_crons(machine: &Machine, page: &mut MetricsWriter) {
    let crons: Vec<CronView> =
        machine.crons().after(None).map(|it| machine.cron_view(it, false)).collect();
    let mut highest = |name, help, value: fn(&CronView) -> u64| {
        let mut rows: Vec<_> = crons.iter().map(|it| (&it.name, value(it))).collect();
        collections::sort_by_key(&mut rows, |(_, value)| Reverse(*value));
        page.write_labelled_gauge(name, help, "cron", rows.into_iter().take(CRONS_MAX));
    };
    let help = "Jobs of this cron that have failed since one last completed.";
    highest("cron_consecutive_failures", help, |cron| {
        cron.last_outcome().map_or(0, |it| it.failures)
    });
    let help =
        "Consecutive failures of this cron's on-failure command, plus 1 while it is pending.";
    highest("cron_on_failure_errors", help, |cron| {
        let failures = cron.on_failure_outcome().map_or(0, |it| it.failures);
        failures.saturating_add(cron.pending_on_failure_job().is_some().into())
    });
    let help = "1 if this cron's jobs no longer finish or its slots are refused, otherwise 0.";
    highest("cron_stalled", help, |cron| cron.stalled_since_ms().is_some().into());
    let help = "Slots without a job since this cron last submitted or finished one; 0 if paused.";
    highest("cron_consecutive_lost_slots", help, |cron| {
        if cron.paused_ms.is_some() { 0 } else { cron.lost.health.lost_in_a_row }
    });
    highest("cron_refused_slots", "Slots of this cron whose job was rejected.", |it| {
        it.lost.refused
    });
    highest("cron_missed_slots", "Slots that this cron has missed.", CronView::missed_count);

    let seconds = |cron: &CronView| cron.last_success_ms().map_or(0, |at| at.0 / 1000);
    let mut rows: Vec<_> = crons.iter().map(|it| (&it.name, seconds(it))).collect();
    collections::sort_by_key(&mut rows, |(_, seconds)| *seconds);
    let help = "Unix time at which a job of this cron last completed, or 0.";
    page.write_labelled_gauge(
        "cron_last_success_seconds",
        help,
        "cron",
        rows.into_iter().take(CRONS_MAX),
    );
}

/// Returns when the job began to wait: at its submission, its requested start or the end of its
/// last attempt or durable wait, whichever is latest.
fn waiting_since_ms(machine: &Machine, job: &Job) -> u64 {
    let tried = job.extra.as_ref().and_then(|extra| extra.past.back()).map(|past| past.ended_ms);
    let times = [job.requested_start_ms(), tried, machine.wait_ended_at(job)];
    times.into_iter().flatten().fold(job.created_ms, Ord::max).0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_comparison_ignores_unknown_digests() {
        assert!(digests_differ(["aa", "", "ab"].into_iter()));
        assert!(!digests_differ(["aa", "", "aa"].into_iter()));
    }
}
