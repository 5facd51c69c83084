//! The `bench` subcommand: measures a cluster and, in the same run, a baseline called the floor.

pub mod args;
pub mod cleanup;
pub mod job_loads;
pub mod report;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};

use crate::bench::baseline;
use crate::bench::baseline::Group;
use crate::bench::cpu_usage;
use crate::bench::cpu_usage::{Servers, Used};
use crate::bench::load::{self, Line, Measured, Window};
use crate::bench::plot::{self, Point, Series};
use crate::bench::stop::Stop;
use crate::bench::submits::{self, Submits};
use crate::cli::bench::args::{
    BatchArgs, BenchArgs, BenchVerb, FloorArgs, FloorNodeArgs, LoadArgs, RoundArgs,
};
use crate::cli::bench::cleanup::{Run, measured};
use crate::cli::bench::report::{median, shown, warn_of_memory};
use crate::cli::support::addresses::Origin;
use crate::cli::support::credentials;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::{Column, Out, Table};
use crate::cli::support::session::Session;
use crate::client::job::new_id;
use crate::jobs::job::{Body, NewJob};
use crate::types::QueueName;
use crate::wire::request::{BATCH_BYTES_MAX, job_bytes_max};

/// Default requests in flight per connection.
const IN_FLIGHT_PER_CONNECTION: usize = 64;

/// Maximum default number of connections.
const CONNECTIONS_MAX: usize = 16;

/// A plot has one point for each of these numbers of concurrent requests.
const PLOT_CONCURRENCIES: [usize; 8] = [1, 4, 16, 64, 128, 256, 512, 1024];

/// Runs one node of the baseline (the floor) until the parent process exits.
pub fn floor_node(args: &FloorNodeArgs) -> Outcome {
    let followers = args.leads.as_ref().map(|addrs| {
        let named = addrs.iter().filter(|addr| !addr.is_empty());
        named.cloned().collect::<Vec<String>>()
    });
    match baseline::node(&args.dir, followers.as_deref()) {
        Ok(()) => Ok(Exit::Ok),
        Err(error) => Err(Failure::other(format!("a floor node failed: {error}"))),
    }
}

/// Runs `bench`. The session is opened only if a cluster is needed.
pub fn run(
    args: &BenchArgs,
    open: impl FnOnce() -> Result<Session, Failure>,
    json: bool,
    out: &mut Out,
) -> Outcome {
    match &args.verb {
        BenchVerb::Submit(load) => run_benchmark_in_session(&open()?, |session, run| {
            measure_cluster("submit", load, 1, session, run, out)
        }),
        BenchVerb::Batch(args) => {
            let jobs = validated_jobs_per_request(args)?;
            run_benchmark_in_session(&open()?, |session, run| {
                measure_cluster("batch", &args.load, jobs, session, run, out)
            })
        }
        BenchVerb::Cycle(args) => run_benchmark_in_session(&open()?, |session, run| {
            job_loads::cycle(args, session, run, out)
        }),
        BenchVerb::Latency(args) => run_benchmark_in_session(&open()?, |session, run| {
            job_loads::latency(args, session, run, out)
        }),
        BenchVerb::Failover(args) => {
            measured(None, |run| job_loads::failover(args, json, run, out))
        }
        BenchVerb::Floor(args) => measured(None, |run| measure_baseline(args, json, run, out)),
        BenchVerb::FloorNode(args) => floor_node(args),
    }
}

/// Returns the number of jobs per request. Fails if the request would be too large.
fn validated_jobs_per_request(args: &BatchArgs) -> Result<usize, Failure> {
    let (jobs, payload) = (usize::from(args.jobs), args.load.rounds.payload);
    let body = Body::Payload(vec![0; payload].into());
    let job = NewJob::plain(new_id(), QueueName::default(), body);
    let jobs_max = BATCH_BYTES_MAX / job_bytes_max(&job);
    if jobs <= jobs_max {
        return Ok(jobs);
    }
    let why = format!(
        "{jobs} jobs of {payload} bytes exceed the request limit ({BATCH_BYTES_MAX} bytes): \
         use --jobs {jobs_max} or a smaller --payload"
    );
    Err(Failure::new(Exit::Usage, why))
}

fn run_benchmark_in_session(
    session: &Session,
    measure: impl FnOnce(&Session, &Run) -> Outcome,
) -> Outcome {
    measured(Some(session), |run| measure(session, run))
}

/// One round of measurements, of either the cluster or the floor.
#[derive(Clone, Debug)]
struct Round {
    measured: Measured,
    secs: f64,
    used: Used,
}

struct BenchPlan<'a> {
    args: &'a RoundArgs,
    batch: usize,
    in_flight: usize,
}

impl BenchPlan<'_> {
    fn connection_count(&self) -> usize {
        let enough = self.in_flight.div_ceil(IN_FLIGHT_PER_CONNECTION).min(CONNECTIONS_MAX);
        self.args.connections.map_or(enough, usize::from).min(self.in_flight)
    }

    /// Opens the connections and divides the requests in flight among them.
    fn open_connections(
        &self,
        connect: impl Fn(usize) -> Result<Line, String>,
    ) -> Result<Vec<Line>, Failure> {
        let count = self.connection_count();
        (0..count)
            .map(|number| {
                let more = usize::from(number < self.in_flight % count);
                connect(self.in_flight / count + more)
            })
            .collect::<Result<_, _>>()
            .map_err(|why| Failure::new(Exit::Unreachable, why))
    }

    fn run_round(
        &self,
        lines: Vec<Line>,
        servers: &Servers,
        stop: &Stop,
    ) -> Result<Round, Failure> {
        let time = load::phase_duration(self.args.secs);
        let window = Window { warm_up: load::phase_duration(1), time };
        let mut readings = Vec::new();
        let ran = load::run(lines, window, None, stop, || readings.push(servers.read()));
        let measured = ran.map_err(Failure::other)?;
        let used = match &readings[..] {
            [before, after] => after.since(before),
            _ => Used::default(),
        };
        Ok(Round { measured, secs: time.as_secs_f64(), used })
    }

    fn run_baseline_round(&self, group: &Group, stop: &Stop) -> Result<Round, Failure> {
        let payload = self.args.payload;
        let lines = self.open_connections(|places| {
            baseline::connect(group.addr(), payload, self.batch, places)
        })?;
        let servers = Servers { pids: Some(group.pids()), addrs: Vec::new() };
        self.run_round(lines, &servers, stop)
    }
}

/// The results for the cluster or the floor. Each value is the median of all rounds.
#[derive(Clone, Debug)]
struct Medians {
    per_s: f64,
    /// p50, p90, p99, p99.9 and the maximum latency, in milliseconds.
    ms: [f64; 5],
    errors: BTreeMap<String, u64>,
    refused: BTreeMap<String, u64>,
    /// Completed requests.
    requests: u64,
    client_cores: f64,
    server_cores: Option<f64>,
    machine_cores: f64,
    stolen_cores: f64,
    server_us: Option<f64>,
    syncs_per_job: Option<f64>,
}

/// The latency quantiles to report.
const QUANTILES: [f64; 5] = [0.5, 0.9, 0.99, 0.999, 1.0];

impl Medians {
    fn from_rounds(rounds: &[Round]) -> Self {
        let each = |figure: &dyn Fn(&Round) -> f64| median(rounds.iter().map(figure).collect());
        let known = |figure: &dyn Fn(&Round) -> Option<f64>| {
            rounds.iter().map(figure).collect::<Option<Vec<f64>>>().map(median)
        };
        let mut all = Measured::default();
        rounds.iter().for_each(|round| all.add(&round.measured));
        let a_job = |round: &Round, whole: Option<f64>| {
            whole.filter(|_| round.measured.done > 0).map(|it| it / round.measured.done as f64)
        };
        Self {
            per_s: each(&|round| round.measured.done as f64 / round.secs),
            ms: QUANTILES.map(|quantile| {
                each(&|round| round.measured.latency.value_at_quantile(quantile) as f64 / 1e6)
            }),
            requests: all.latency.len(),
            errors: all.failed,
            refused: all.refused,
            client_cores: each(&|round| round.used.own_cores),
            server_cores: known(&|round| round.used.server_cores),
            machine_cores: each(&|round| round.used.machine_cores),
            stolen_cores: each(&|round| round.used.stolen_cores),
            server_us: known(&|round| {
                a_job(round, round.used.server_cores.map(|cores| cores * round.secs * 1e6))
            }),
            syncs_per_job: known(&|round| a_job(round, round.used.syncs.map(|syncs| syncs as f64))),
        }
    }

    fn to_json(&self) -> Value {
        let [p50, p90, p99, p999, max] = self.ms;
        json!({
            "per_s": self.per_s, "p50_ms": p50, "p90_ms": p90, "p99_ms": p99, "p99_9_ms": p999, "max_ms": max,
            "requests": self.requests, "errors": self.errors.values().sum::<u64>(), "errors_by_code": self.errors,
            "refused": self.refused.values().sum::<u64>(), "client_cores": self.client_cores,
            "server_cores": self.server_cores, "machine_cores": self.machine_cores,
            "stolen_cores": self.stolen_cores, "server_cpu_us_per_job": self.server_us,
            "syncs_per_job": self.syncs_per_job,
        })
    }

    fn to_table_row(&self, name: &str) -> Vec<String> {
        let [p50, p90, p99, p999, _max] = self.ms.map(|ms| format!("{ms:.2}"));
        vec![
            name.into(),
            format!("{:.0}", self.per_s),
            p50,
            p90,
            p99,
            p999,
            self.errors.values().sum::<u64>().to_string(),
            self.refused.values().sum::<u64>().to_string(),
            format!("{:.2}", self.client_cores),
            shown(self.server_cores, 2),
            shown(self.server_us, 1),
            shown(self.syncs_per_job, 3),
        ]
    }
}

fn new_results_table() -> Table {
    Table::new(&[
        Column::Left(""),
        Column::Right("JOBS/S"),
        Column::Right("P50 MS"),
        Column::Right("P90"),
        Column::Right("P99"),
        Column::Right("P99.9"),
        Column::Right("ERRORS"),
        Column::Right("REFUSED"),
        Column::Right("CLIENT CORES"),
        Column::Right("SERVER CORES"),
        Column::Right("SERVER US/JOB"),
        Column::Right("SYNCS/JOB"),
    ])
}

/// Returns the directory for the floor's logs.
fn baseline_dir(args: &LoadArgs, session: &Session) -> PathBuf {
    let beside = match &session.target().origin {
        Origin::Cluster(file) => file.parent().map(Path::to_owned),
        Origin::Given | Origin::Default => None,
    };
    args.floor_dir.clone().or(beside).unwrap_or_else(std::env::temp_dir)
}

fn start_baseline(nodes: usize, dir: &Path, run: &Run) -> Result<Group, Failure> {
    narrate(&format!("starting a floor of {nodes} nodes in {}", dir.display()));
    warn_of_memory(dir);
    Group::start(nodes, dir, &run.traces, &run.stop).map_err(|why| {
        Failure::other(why).hint("Use --floor-dir DIR to move its logs, or --no-floor to skip it")
    })
}

/// Measures the floor alone.
fn measure_baseline(args: &FloorArgs, json: bool, run: &Run, out: &mut Out) -> Outcome {
    let nodes = usize::from(args.nodes);
    let dir = args.floor_dir.clone().unwrap_or_else(std::env::temp_dir);
    let group = start_baseline(nodes, &dir, run)?;
    let in_flight = usize::from(args.rounds.in_flight);
    let plan = BenchPlan { args: &args.rounds, batch: 1, in_flight };
    let mut rounds = Vec::new();
    let repeats = args.rounds.repeats;
    for number in 1..=repeats {
        narrate(&format!("floor, {in_flight} in flight: round {number} of {repeats}"));
        rounds.push(plan.run_baseline_round(&group, &run.stop)?);
    }
    let figures = Medians::from_rounds(&rounds);
    if json {
        let mut object = figures.to_json();
        add_plan_to_json(&mut object, "floor", &plan, nodes);
        out.json(&object)?;
    } else {
        out.line(&format_headline("floor", &plan, nodes))?;
        let mut table = new_results_table();
        table.row(figures.to_table_row("floor"));
        table.write(out, true)?;
    }
    out.flush()?;
    Ok(Exit::Ok)
}

fn format_headline(what: &str, plan: &BenchPlan<'_>, nodes: usize) -> String {
    let RoundArgs { payload, repeats, secs, .. } = plan.args;
    let jobs =
        if plan.batch == 1 { String::new() } else { format!("{} jobs a request, ", plan.batch) };
    format!(
        "{what}: {nodes} nodes, {jobs}{payload} B a job, {} in flight on {} connections, {repeats} \
         rounds of {secs} s",
        plan.in_flight,
        plan.connection_count()
    )
}

fn add_plan_to_json(object: &mut Value, what: &str, plan: &BenchPlan<'_>, nodes: usize) {
    let about = json!({
        "what": what, "nodes": nodes, "in_flight": plan.in_flight, "connections": plan.connection_count(),
        "payload_bytes": plan.args.payload, "jobs_a_request": plan.batch,
        "secs": plan.args.secs, "repeats": plan.args.repeats,
    });
    if let (Some(object), Value::Object(about)) = (object.as_object_mut(), about) {
        object.extend(about);
    }
}

/// The cluster's leader and nodes.
struct Cluster {
    leader: String,
    nodes: usize,
    /// Whether all nodes are on this host, judging by their addresses.
    is_local: bool,
    servers: Servers,
}

impl Cluster {
    fn discover(session: &Session) -> Result<Self, Failure> {
        let status = session.status()?;
        let leader = status.nodes.iter().find(|node| Some(node.id) == status.leader);
        let leader = leader.ok_or_else(|| {
            Failure::new(Exit::Unreachable, "the cluster has no leader at the moment")
        })?;
        let addrs: Vec<String> = status.nodes.iter().map(|node| node.addr.clone()).collect();
        Ok(Self {
            leader: leader.addr.clone(),
            nodes: addrs.len(),
            is_local: addrs.iter().all(|addr| cpu_usage::is_here(addr)),
            servers: Servers::at(&addrs),
        })
    }
}

/// Measures a cluster and compares it with the floor.
fn measure_cluster(
    what: &str,
    args: &LoadArgs,
    batch: usize,
    session: &Session,
    run: &Run,
    out: &mut Out,
) -> Outcome {
    let cluster = Cluster::discover(session)?;
    let is_beside = cluster.is_local || args.floor_dir.is_some();
    if !is_beside && !args.no_floor {
        narrate(
            "the nodes are on other hosts, so the floor is skipped (use --floor-dir DIR to measure \
             it)",
        );
    }
    let floor = (is_beside && !args.no_floor)
        .then(|| start_baseline(cluster.nodes, &baseline_dir(args, session), run))
        .transpose()?;
    let loads: Vec<usize> = match args.plot {
        Some(_) => PLOT_CONCURRENCIES.to_vec(),
        None => vec![usize::from(args.rounds.in_flight)],
    };
    let mut points = [Vec::new(), Vec::new()];
    for in_flight in loads {
        let plan = BenchPlan { args: &args.rounds, batch, in_flight };
        let (ours, floors) =
            measure_against_baseline(what, &plan, &cluster, floor.as_ref(), session, run)?;
        print_comparison(what, &plan, &cluster, (&ours, floors.as_ref()), session.json(), out)?;
        if ours.requests == 0 {
            return Err(Failure::other("no request completed during the measurement"));
        }
        for (points, figures) in points.iter_mut().zip([Some(&ours), floors.as_ref()]) {
            points.extend(figures.map(|figures| {
                let [p50_ms, _, p99_ms, ..] = figures.ms;
                Point { in_flight, per_s: figures.per_s, p50_ms, p99_ms }
            }));
        }
    }
    if let Some(file) = &args.plot {
        let [ours, floors] = points;
        let mut series = vec![Series { name: "raftq".into(), colour: "#0969da", points: ours }];
        if !floors.is_empty() {
            series.push(Series { name: "floor".into(), colour: "#8c959f", points: floors });
        }
        let title = format!(
            "{what}: {} nodes, {} B a job, durable on a majority",
            cluster.nodes, args.rounds.payload
        );
        fs::write(file, plot::draw(&title, &series))
            .map_err(|error| Failure::other(format!("{}: {error}", file.display())))?;
        narrate(&format!("wrote {}", file.display()));
    }
    Ok(Exit::Ok)
}

/// Measures the cluster and the floor in alternating rounds.
fn measure_against_baseline(
    what: &str,
    plan: &BenchPlan<'_>,
    cluster: &Cluster,
    floor: Option<&Group>,
    session: &Session,
    run: &Run,
) -> Result<(Medians, Option<Medians>), Failure> {
    let (mut ours, mut floors) = (Vec::new(), Vec::new());
    let BenchPlan { args, batch, in_flight } = *plan;
    let access = credentials::access()?;
    for number in 1..=args.repeats {
        narrate(&format!("{what}, {in_flight} in flight: round {number} of {}", args.repeats));
        let connect = |places| {
            let submits = Submits::new(args.payload, batch, places, run.traces.block(args.payload));
            submits::connect(&cluster.leader, submits, places, &access)
        };
        ours.push(plan.run_round(plan.open_connections(connect)?, &cluster.servers, &run.stop)?);
        run.cancel_jobs(session)?;
        if let Some(floor) = floor {
            floors.push(plan.run_baseline_round(floor, &run.stop)?);
        }
    }
    let floors = (!floors.is_empty()).then(|| Medians::from_rounds(&floors));
    Ok((Medians::from_rounds(&ours), floors))
}

fn print_comparison(
    what: &str,
    plan: &BenchPlan<'_>,
    cluster: &Cluster,
    (ours, floor): (&Medians, Option<&Medians>),
    json: bool,
    out: &mut Out,
) -> Result<(), Failure> {
    let share = floor.map(|floor| ours.per_s / floor.per_s);
    let p50 = floor.map(|floor| {
        ours.ms.first().zip(floor.ms.first()).map_or(f64::NAN, |(ours, floor)| ours / floor)
    });
    if json {
        let mut object = ours.to_json();
        add_plan_to_json(&mut object, what, plan, cluster.nodes);
        if let Some(object) = object.as_object_mut() {
            object.insert("floor".into(), floor.map_or(Value::Null, Medians::to_json));
            object.insert("share_of_floor".into(), json!(share));
            object.insert("p50_of_floor".into(), json!(p50));
        }
        out.json(&object)?;
        return out.flush();
    }
    out.line(&format_headline(what, plan, cluster.nodes))?;
    let mut table = new_results_table();
    table.row(ours.to_table_row("raftq"));
    if let Some(floor) = floor {
        table.row(floor.to_table_row("floor"));
    }
    table.write(out, true)?;
    for (counts, which) in [(&ours.errors, "failed"), (&ours.refused, "refused, and tried again")] {
        for (code, count) in counts {
            out.line(&format!("{} requests done, {count} {which}: {code}", ours.requests))?;
        }
    }
    if let (Some(share), Some(p50)) = (share, p50) {
        out.line(&format!(
            "raftq reaches {:.0} % of the floor's throughput; its median latency is {p50:.1} times \
             the floor's",
            100.0 * share
        ))?;
    }
    if ours.stolen_cores > 0.05 {
        out.line(&format!(
            "CPU steal time was {:.2} cores: do not compare these figures with other runs",
            ours.stolen_cores
        ))?;
    }
    out.flush()
}
