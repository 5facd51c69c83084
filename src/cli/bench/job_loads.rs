//! `bench cycle`, `latency` and `failover`.

use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures::channel::oneshot;
use hdrhistogram::Histogram;
use serde_json::{Value, json};

use crate::bench::cpu_usage::Servers;
use crate::bench::load::{self, Window, latencies, nanos};
use crate::bench::local_cluster::Own;
use crate::bench::purging::{Backpressure, Ended, Sweeper};
use crate::bench::stop::Stop;
use crate::bench::submits::{self, QUEUE, Submits};
use crate::cli::bench::cleanup::Run;
use crate::cli::bench::report::{median, shown, warn_of_memory};
use crate::cli::support::credentials;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::session::Session;
use crate::client::blocking::{Client, run_worker};
use crate::client::job::{Job, new_id};
use crate::client::worker::Worker;
use crate::clock::monotonic;
use crate::collections;
use crate::types::JobId;

/// Number of threads that submit at a steady rate.
const SUBMITTERS: usize = 16;

/// Timeout for finding a leader. Also limits the wait for remaining work at the end.
const LEADER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long workers may take to finish the last jobs before the jobs are cancelled.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

/// Timeout of one status request during a failover.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Payload size for `bench latency`.
const LATENCY_BYTES: usize = 256;

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A submitting thread checks for a stop request at least this often.
const HALT_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Timeout of a submit during a failover, including retries.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(30);

/// A gap that starts within this time of a kill counts as part of the failover.
const FAILOVER_WINDOW: Duration = Duration::from_secs(4);

/// Options of `bench cycle`.
#[derive(Clone, Debug, Args)]
pub struct CycleArgs {
    /// Number of client library workers, which complete each job immediately.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub workers: u16,

    /// Concurrent jobs per worker.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub slots: u32,

    /// Maximum number of jobs that are submitted but not yet started.
    #[arg(long, value_name = "N", default_value_t = 512, value_parser = clap::value_parser!(u16).range(1..=4096))]
    pub in_flight: u16,

    /// Seconds to measure.
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=3600))]
    pub secs: u16,

    /// Size of each job's payload.
    #[arg(long, value_name = "BYTES", default_value = "256", value_parser = crate::format::values::payload)]
    pub payload: usize,
}

/// Options of `bench latency`.
#[derive(Clone, Debug, Args)]
pub struct LatencyArgs {
    /// Jobs to submit per second, regardless of how fast the cluster responds.
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=5000))]
    pub rate: u16,

    /// Number of idle workers.
    #[arg(long, value_name = "N", default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub workers: u16,

    /// Seconds to measure.
    #[arg(long, value_name = "S", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=3600))]
    pub secs: u16,
}

/// Options of `bench failover`.
#[derive(Clone, Debug, Args)]
pub struct FailoverArgs {
    /// Number of nodes in the temporary cluster.
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=7))]
    pub nodes: u16,

    /// Number of times to kill the leader.
    #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=1000))]
    pub kills: u16,

    /// Jobs to submit per second, regardless of how fast the cluster responds.
    #[arg(long, value_name = "N", default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..=5000))]
    pub rate: u16,

    /// The directory for the cluster's data [default: the temporary directory].
    #[arg(long, value_name = "DIR")]
    pub dir: Option<PathBuf>,
}

fn to_failure(why: impl std::fmt::Display) -> Failure {
    Failure::other(why.to_string())
}

/// A set of workers with one thread each. Finished jobs are purged promptly.
struct Workers {
    /// Dropping a sender stops its worker.
    stops: Vec<oneshot::Sender<()>>,
    threads: Vec<JoinHandle<Result<(), String>>>,
    /// The sweeper is dropped last, so that it also purges the final jobs.
    _sweeper: Sweeper,
}

impl Workers {
    fn start(
        addrs: &[String],
        count: u16,
        slots: u32,
        count_purged: impl Fn(usize) + Send + 'static,
        handle: impl Fn(Bytes) + Clone + Send + Sync + 'static,
    ) -> Result<Self, Failure> {
        let builder = credentials::client()?.seeds(addrs.iter().cloned());
        let client = builder.clone().build().map(Client::from).map_err(to_failure)?;
        let ended = Ended::default();
        let sweeper = Sweeper::start(client, ended.clone(), count_purged).map_err(to_failure)?;
        let (mut stops, mut threads) = (Vec::new(), Vec::new());
        for _ in 0..count {
            let client = builder.clone().build().map_err(to_failure)?;
            let (handle, ended) = (handle.clone(), ended.clone());
            let worker = Worker::new(&client).slots(slots).queue(QUEUE, move |context, payload| {
                ended.add(context.id());
                handle(payload);
                std::future::ready(Ok::<Bytes, String>(Bytes::new()))
            });
            let (stop, stopped) = oneshot::channel::<()>();
            let run = move || {
                let asked = async move {
                    // Dropping the sender is the stop signal.
                    let (Ok(()) | Err(oneshot::Canceled)) = stopped.await;
                };
                run_worker(worker, asked).map(drop).map_err(|error| error.to_string())
            };
            let thread =
                thread::Builder::new().name("worker".into()).spawn(run).map_err(to_failure)?;
            stops.push(stop);
            threads.push(thread);
        }
        Ok(Self { stops, threads, _sweeper: sweeper })
    }

    /// Lets the workers finish their jobs, and joins them.
    fn stop(self) -> Result<(), Failure> {
        drop(self.stops);
        for thread in self.threads {
            let ended = thread.join().map_err(|_panic| to_failure("a worker panicked"))?;
            ended.map_err(to_failure)?;
        }
        Ok(())
    }
}

fn wait_until(stop: &Stop, what: &str, mut holds: impl FnMut() -> bool) -> Result<(), Failure> {
    let since = monotonic();
    while !holds() {
        if monotonic().saturating_sub(since) > LEADER_TIMEOUT {
            return Err(to_failure(format!(
                "timed out after {LEADER_TIMEOUT:?} waiting until {what}"
            )));
        }
        stop.sleep(POLL_INTERVAL).map_err(to_failure)?;
    }
    Ok(())
}

fn quantile_ms(histogram: &Histogram<u64>, quantile: f64) -> f64 {
    histogram.value_at_quantile(quantile) as f64 / 1e6
}

/// Measures jobs from submit to completion.
pub fn cycle(args: &CycleArgs, session: &Session, run: &Run, out: &mut Out) -> Outcome {
    let status = session.status()?;
    let leader = status.nodes.iter().find(|node| Some(node.id) == status.leader);
    let leader = leader.ok_or_else(|| to_failure("the cluster has no leader at the moment"))?;
    let addrs: Vec<String> = status.nodes.iter().map(|node| node.addr.clone()).collect();
    let servers = Servers::at(&addrs);
    let pressure = Arc::new(Backpressure::new(args.in_flight.into()));
    let (of_sweeper, of_workers) = (Arc::clone(&pressure), Arc::clone(&pressure));
    let count_purged = move |jobs| of_sweeper.record_purged_jobs(jobs);
    let workers =
        Workers::start(&addrs, args.workers, args.slots, count_purged, move |_payload| {
            of_workers.record_job_start();
        })?;
    let access = credentials::access()?;
    narrate(&format!("cycle: {} s with {} workers", args.secs, args.workers));
    let places = 64;
    let lines = (0..2)
        .map(|_| {
            let submits = Submits::new(args.payload, 1, places, run.traces.block(args.payload));
            submits::connect(&leader.addr, submits, places, &access)
        })
        .collect::<Result<Vec<_>, _>>()
        .map_err(to_failure)?;
    let window = Window { warm_up: load::phase_duration(2), time: load::phase_duration(args.secs) };
    let mut marks = Vec::new();
    let ran = load::run(lines, window, Some(&pressure.gate), &run.stop, || {
        // Jobs finish immediately, so the start rate equals the completion rate.
        marks.push((servers.read(), pressure.started_count()));
    });
    let done = || pressure.started_count();
    // Let the workers finish first, so that fewer jobs have to be cancelled.
    let since = monotonic();
    while done() < run.traces.jobs_count() && monotonic().saturating_sub(since) < DRAIN_TIMEOUT {
        thread::sleep(POLL_INTERVAL);
    }
    let measured = ran.map_err(to_failure)?;
    wait_until(&run.stop, "the last jobs are done", || done() >= measured.done_ever)?;
    workers.stop()?;
    let [(before, done_before), (after, done_after)] = &marks[..] else {
        return Err(to_failure("the measurement has no start or end"));
    };
    let used = after.since(before);
    let jobs = done_after.saturating_sub(*done_before);
    let per_s = jobs as f64 / used.secs;
    let per_job = |cores: f64| cores * used.secs * 1e6 / (jobs as f64).max(1.0);
    let server_us = used.server_cores.map(per_job);
    let [p50, p99] = [0.5, 0.99].map(|quantile| quantile_ms(&measured.latency, quantile));
    let errors = measured.failed.values().sum::<u64>();
    if session.json() {
        out.json(&json!({
            "what": "cycle", "nodes": addrs.len(), "workers": args.workers, "slots": args.slots,
            "in_flight": args.in_flight, "payload_bytes": args.payload, "secs": args.secs,
            "per_s": per_s, "p50_ms": p50, "p99_ms": p99, "errors": errors,
            "client_cores": used.own_cores, "server_cores": used.server_cores,
            "server_cpu_us_per_job": server_us, "stolen_cores": used.stolen_cores,
        }))?;
    } else {
        out.line(&format!(
            "cycle: {} nodes, {} workers of {} slots, {} B a job, at most {} in flight",
            addrs.len(),
            args.workers,
            args.slots,
            args.payload,
            args.in_flight
        ))?;
        let mut table = Table::new(&[
            Column::Right("JOBS/S"),
            Column::Right("SUBMIT P50 MS"),
            Column::Right("P99"),
            Column::Right("ERRORS"),
            Column::Right("CLIENT CORES"),
            Column::Right("SERVER CORES"),
            Column::Right("SERVER US/JOB"),
        ]);
        table.row(vec![
            format!("{per_s:.0}"),
            format!("{p50:.2}"),
            format!("{p99:.2}"),
            errors.to_string(),
            format!("{:.2}", used.own_cores),
            shown(used.server_cores, 2),
            shown(server_us, 1),
        ]);
        table.write(out, true)?;
    }
    out.flush()?;
    Ok(Exit::Ok)
}

/// Submits at a steady rate from several threads, and returns each thread's results. A slow submit
/// delays later submits, so latency is measured from each submit's scheduled time.
fn submit_at_rate<T: Send + 'static>(
    client: &Client,
    rate: u16,
    halt: &Arc<AtomicBool>,
    submit: impl Fn(&Client, Duration) -> T + Clone + Send + 'static,
) -> Result<Vec<JoinHandle<Vec<T>>>, Failure> {
    let begin = monotonic();
    let every = Duration::from_secs(1) / u32::from(rate);
    (0..SUBMITTERS)
        .map(|first| {
            let (client, halt, submit) = (client.clone(), Arc::clone(halt), submit.clone());
            let run = move || {
                let mut made = Vec::new();
                let mut number = u32::try_from(first).unwrap_or_default();
                while !halt.load(Ordering::Relaxed) {
                    let due = begin + every * number;
                    let wait = due.saturating_sub(monotonic());
                    thread::sleep(wait.min(HALT_CHECK_INTERVAL));
                    if wait <= HALT_CHECK_INTERVAL {
                        made.push(submit(&client, due));
                        number += u32::try_from(SUBMITTERS).unwrap_or(1);
                    }
                }
                made
            };
            thread::Builder::new().name("submits".into()).spawn(run).map_err(to_failure)
        })
        .collect()
}

fn join_all<T>(threads: Vec<JoinHandle<Vec<T>>>) -> Result<Vec<T>, Failure> {
    let mut all = Vec::new();
    for thread in threads {
        all.extend(thread.join().map_err(|_panic| to_failure("a submitter panicked"))?);
    }
    Ok(all)
}

/// Measures how soon a job reaches an idle worker.
pub fn latency(args: &LatencyArgs, session: &Session, run: &Run, out: &mut Out) -> Outcome {
    let addrs: Vec<String> = session.status()?.nodes.iter().map(|node| node.addr.clone()).collect();
    let delivered = Arc::new(Mutex::new(latencies()));
    let arrived = Arc::clone(&delivered);
    let workers = Workers::start(&addrs, args.workers, 64, drop, move |payload| {
        let due = payload.get(..8).and_then(|bytes| bytes.try_into().ok()).map(u64::from_be_bytes);
        if let Some(due) = due.filter(|due| *due > 0) {
            let took = monotonic().saturating_sub(Duration::from_nanos(due));
            arrived.lock().unwrap_or_else(PoisonError::into_inner).saturating_record(nanos(took));
        }
    })?;
    let client = credentials::client()?.seeds(addrs.iter().cloned()).build();
    let client = client.map(Client::from).map_err(to_failure)?;
    narrate(&format!("latency: {} jobs/s for {} s", args.rate, args.secs));
    let counts_from = monotonic() + load::phase_duration(2);
    let ids = run.traces.block(LATENCY_BYTES);
    let submit = move |client: &Client, due: Duration| {
        let counts = due >= counts_from;
        // Jobs sent during warm-up carry no timestamp.
        let stamp = if counts { to_nonzero_nanos(due) } else { 0 };
        let mut payload = stamp.to_be_bytes().to_vec();
        payload.resize(LATENCY_BYTES, 7);
        let result = client.submit(Job::payload(QUEUE, payload).id(ids.make()));
        counts.then(|| (monotonic().saturating_sub(due), result.is_ok()))
    };
    let halt = Arc::new(AtomicBool::new(false));
    let threads = submit_at_rate(&client, args.rate, &halt, submit)?;
    let slept = run.stop.sleep(load::phase_duration(2) + load::phase_duration(args.secs));
    halt.store(true, Ordering::Relaxed);
    let outcomes: Vec<(Duration, bool)> = join_all(threads)?.into_iter().flatten().collect();
    slept.map_err(to_failure)?;
    let good = outcomes.iter().filter(|(_, is_good)| *is_good).count();
    let count = || delivered.lock().unwrap_or_else(PoisonError::into_inner).len();
    wait_until(&run.stop, "every job was delivered", || count() >= good as u64)?;
    workers.stop()?;
    client.close();
    let mut acknowledged = latencies();
    for (took, _) in outcomes.iter().filter(|(_, is_good)| *is_good) {
        acknowledged.saturating_record(nanos(*took));
    }
    let delivered = delivered.lock().unwrap_or_else(PoisonError::into_inner);
    let errors = outcomes.len() - good;
    if session.json() {
        let figures = |histogram: &Histogram<u64>| -> Value {
            json!({"p50_ms": quantile_ms(histogram, 0.5), "p90_ms": quantile_ms(histogram, 0.9),
                "p99_ms": quantile_ms(histogram, 0.99), "max_ms": quantile_ms(histogram, 1.0)})
        };
        out.json(&json!({
            "what": "latency", "nodes": addrs.len(), "workers": args.workers, "rate": args.rate,
            "per_s": good as f64 / load::phase_duration(args.secs).as_secs_f64(), "errors": errors,
            "p50_ms": quantile_ms(&delivered, 0.5), "p99_ms": quantile_ms(&delivered, 0.99),
            "acknowledged": figures(&acknowledged), "delivered": figures(&delivered),
            "delivered_of_acknowledged":
                quantile_ms(&delivered, 0.5) / quantile_ms(&acknowledged, 0.5),
        }))?;
    } else {
        out.line(&format!(
            "latency: {} nodes, {} jobs/s, {} idle workers, {good} jobs, {errors} errors",
            addrs.len(),
            args.rate,
            args.workers
        ))?;
        let mut table = Table::new(&[
            Column::Left("FROM SUBMIT TO"),
            Column::Right("P50 MS"),
            Column::Right("P90"),
            Column::Right("P99"),
            Column::Right("MAX"),
        ]);
        for (name, histogram) in [("acknowledged", &acknowledged), ("delivered", &delivered)] {
            let cells = [0.5, 0.9, 0.99, 1.0]
                .map(|quantile| format!("{:.2}", quantile_ms(histogram, quantile)));
            table.row([vec![name.into()], cells.to_vec()].concat());
        }
        table.write(out, true)?;
    }
    out.flush()?;
    Ok(Exit::Ok)
}

fn to_nonzero_nanos(moment: Duration) -> u64 {
    u64::try_from(moment.as_nanos()).unwrap_or(u64::MAX).max(1)
}

/// Repeatedly kills the leader under load, and reports the gaps in acknowledgements. Fails if an
/// acknowledged job is lost.
pub fn failover(args: &FailoverArgs, json: bool, run: &Run, out: &mut Out) -> Outcome {
    let dir = args.dir.clone().unwrap_or_else(std::env::temp_dir);
    warn_of_memory(&dir);
    let mut own = Own::start(args.nodes.into(), &dir, &run.traces).map_err(to_failure)?;
    let seeds = own.addrs().to_vec();
    let client = |time| {
        let builder = Client::builder().seeds(seeds.iter().cloned()).request_timeout(time);
        builder.build().map_err(to_failure)
    };
    let (client, looks) = (client(FAILOVER_TIMEOUT)?, client(STATUS_TIMEOUT)?);
    let submit = |client: &Client, due: Duration| -> (JobId, Duration, Duration, bool) {
        let id = new_id();
        let result = client.submit(Job::payload(QUEUE, vec![7; 256]).id(id));
        let now = monotonic();
        (id, now, now.saturating_sub(due), result.is_ok())
    };
    let halt = Arc::new(AtomicBool::new(false));
    let mut threads = None;
    let mut kills = Vec::new();
    for number in 1..=args.kills {
        wait_until(&run.stop, "all nodes have caught up", || are_all_nodes_caught_up(&looks))?;
        if threads.is_none() {
            threads = Some(submit_at_rate(&client, args.rate, &halt, submit)?);
        }
        run.stop.sleep(Duration::from_secs(2)).map_err(to_failure)?;
        let mut found = None;
        wait_until(&run.stop, "there is a leader", || {
            found = fetch_leader_addr(&looks);
            found.is_some()
        })?;
        let leader = found.unwrap_or_default();
        narrate(&format!("failover: kill {number} of {}: the leader at {leader}", args.kills));
        kills.push(monotonic());
        own.kill(&leader).map_err(to_failure)?;
        run.stop.sleep(Duration::from_secs(2)).map_err(to_failure)?;
        own.restart(&leader).map_err(to_failure)?;
    }
    halt.store(true, Ordering::Relaxed);
    let outcomes = join_all(threads.unwrap_or_default())?;
    let mut times: Vec<Duration> =
        outcomes.iter().filter(|(.., is_good)| *is_good).map(|(_, at, ..)| *at).collect();
    times.sort_unstable();
    let kept = cancel_to_verify_jobs_exist(&client, &outcomes)?;
    client.close();
    looks.close();
    let gaps: Option<Vec<f64>> = kills
        .iter()
        .map(|kill| Some(longest_failover_gap(&times, *kill)?.as_secs_f64() * 1e3))
        .collect();
    // A submit that failed after the last acknowledgement means that the last gap had no end.
    let ends_in_outage =
        outcomes.iter().any(|(_, at, _, is_good)| !is_good && Some(at) > times.last());
    let mut gaps = gaps.filter(|_| !ends_in_outage).ok_or_else(|| {
        to_failure(
            "cannot measure the failover: acknowledgements had not started before a kill, or did \
             not resume after it. Try again on a less busy machine",
        )
    })?;
    collections::sort_by(&mut gaps, f64::total_cmp);
    let (median, worst) = (median(gaps.clone()), gaps.last().copied().unwrap_or_default());
    let mut latency = latencies();
    outcomes
        .iter()
        .filter(|(.., is_good)| *is_good)
        .for_each(|(_, _, took, _)| latency.saturating_record(nanos(*took)));
    let errors = outcomes.len() - times.len();
    if json {
        out.json(&json!({
            "what": "failover", "nodes": args.nodes, "rate": args.rate, "kills": args.kills,
            "gap_median_ms": median, "gap_worst_ms": worst, "gaps_ms": gaps,
            "per_s": times.len() as f64 / time_span_secs(&times), "errors": errors, "acknowledged": kept, "lost": 0,
            "p50_ms": quantile_ms(&latency, 0.5), "p99_ms": quantile_ms(&latency, 0.99), "max_ms": quantile_ms(&latency, 1.0),
        }))?;
    } else {
        out.line(&format!(
            "failover: {} nodes, {} submits/s, the leader killed {} times: longest time without an acknowledgement \
             {median:.0} ms (median), {worst:.0} ms (worst); {kept} acknowledged, none lost; {errors} errors",
            args.nodes, args.rate, args.kills
        ))?;
    }
    out.flush()?;
    Ok(Exit::Ok)
}

/// Returns the longest interval between consecutive acknowledgements that overlaps the failover
/// after `kill`, or `None` if the sorted `times` do not surround the kill.
fn longest_failover_gap(times: &[Duration], kill: Duration) -> Option<Duration> {
    if *times.first()? > kill || *times.last()? <= kill {
        return None;
    }
    let intervals = times.iter().zip(times.iter().skip(1));
    intervals
        .filter(|(start, end)| **end + POLL_INTERVAL >= kill && **start <= kill + FAILOVER_WINDOW)
        .map(|(start, end)| end.saturating_sub(*start))
        .max()
}

fn time_span_secs(times: &[Duration]) -> f64 {
    let ends = times.first().zip(times.last());
    ends.map_or(1.0, |(first, last)| {
        last.saturating_sub(*first).as_secs_f64().max(f64::MIN_POSITIVE)
    })
}

fn fetch_leader_addr(client: &Client) -> Option<String> {
    let status = client.cluster_status().ok().filter(|status| status.from_leader)?;
    status.nodes.into_iter().find(|node| Some(node.id) == status.leader).map(|node| node.addr)
}

fn are_all_nodes_caught_up(client: &Client) -> bool {
    client.cluster_status().is_ok_and(|status| {
        status.from_leader
            && status
                .nodes
                .iter()
                .all(|node| node.is_alive && node.match_index >= status.commit_index)
    })
}

/// Checks that every acknowledged job exists, and returns the job count.
fn cancel_to_verify_jobs_exist(
    client: &Client,
    outcomes: &[(JobId, Duration, Duration, bool)],
) -> Result<usize, Failure> {
    let ids: Vec<JobId> =
        outcomes.iter().filter(|(.., is_good)| *is_good).map(|(id, ..)| *id).collect();
    for some in ids.chunks(1000) {
        for (id, result) in some.iter().zip(client.cancel(some).map_err(to_failure)?) {
            result.map_err(|refusal| {
                to_failure(format!("acknowledged job {id} is gone: {refusal}"))
            })?;
        }
    }
    Ok(ids.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gap_ms(times_ms: &[u64], kill_ms: u64) -> Option<u128> {
        let times: Vec<Duration> = times_ms.iter().copied().map(Duration::from_millis).collect();
        longest_failover_gap(&times, Duration::from_millis(kill_ms)).map(|gap| gap.as_millis())
    }

    #[test]
    fn failover_gap_is_the_longest_interval_near_the_kill() {
        assert_eq!(gap_ms(&[0, 900, 995, 1300, 1310], 1000), Some(305));
        assert_eq!(gap_ms(&[995, 2000, 3000, 4000, 5000, 5001, 9000], 1000), Some(1005));
    }

    #[test]
    fn outage_that_is_longer_than_the_window_is_reported_in_full() {
        assert_eq!(gap_ms(&[800, 900, 7000, 7010], 1000), Some(6100));
    }

    #[test]
    fn failover_gap_needs_acks_before_and_after_the_kill() {
        assert_eq!(gap_ms(&[980, 990, 1000], 1000), None);
        assert_eq!(gap_ms(&[1500, 1510], 1000), None);
        assert_eq!(gap_ms(&[], 1000), None);
    }
}
