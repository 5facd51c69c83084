//! Fencing in an external store, with the worker from `tests/examples/sqlite_fence.rs`. The store
//! rejects late writes from a frozen worker whose jobs were reassigned.

#[path = "../../examples/sqlite_fence.rs"]
#[expect(dead_code, reason = "the tests call `run`, not `main`")]
mod example;

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use bytes::Bytes;
use raftq::client::blocking::Client;
use raftq::client::client::CallOptions;
use raftq::client::job::{Job, new_id};
use raftq::jobs::command::StatusUpdate;
use raftq::jobs::job::{JobView, Status, Verdict};
use raftq::jobs::output_layout::Layout;
use raftq::types::{JobId, WorkerId};
use raftq::wire::message::{Code, Filter, Reply, Request, WorkerView};
use rusqlite::Connection;

use crate::support::harness::{self, Cluster, until};

/// Number of times that a worker is frozen: each worker once, and the first worker again after it
/// has registered anew.
const ROUNDS: usize = 3;

/// Jobs per round, and the duration of each.
const JOBS: usize = 50;
const WORK_MS: u64 = 200;

const ENV: [&str; 3] = ["SQLITE_FENCE_ADDRS", "SQLITE_FENCE_DB", "SQLITE_FENCE_NAME"];

/// A worker process.
struct Bank {
    name: WorkerId,
    child: Child,
    log: PathBuf,
}

impl Bank {
    fn start(cluster: &Cluster, store: &Path, name: &str) -> Self {
        let log = cluster.dir().join(name);
        // The test binary includes the example, so it cannot be a stale build.
        let child = Command::new(std::env::current_exe().unwrap())
            .args(["example_runs_until_stopped", "--ignored", "--nocapture"])
            .env(ENV[0], cluster.addrs())
            .env(ENV[1], store)
            .env(ENV[2], name)
            .stdout(Stdio::null())
            .stderr(File::create(&log).unwrap())
            .spawn()
            .unwrap();
        Self { name: WorkerId::new(name).unwrap(), child, log }
    }

    fn signal(&self, signal: &str) {
        let pid = self.child.id().to_string();
        assert!(
            Command::new("kill").args([&format!("-{signal}"), &pid]).status().unwrap().success()
        );
    }

    fn freeze(&self) {
        self.signal("STOP");
        until("all its threads stand still", || {
            let threads = fs::read_dir(format!("/proc/{}/task", self.child.id())).unwrap();
            let mut stats = threads.map(|it| fs::read_to_string(it.unwrap().path().join("stat")));
            stats.all(|stat| stat.is_ok_and(|stat| stat.contains(") T "))).then_some(())
        });
    }

    /// Counts the jobs among `ids` whose handler has started. The cluster lists a job as running
    /// before that.
    fn started(&self, ids: &[JobId]) -> usize {
        let log = fs::read_to_string(&self.log).unwrap();
        ids.iter().filter(|id| log.contains(&format!("started: job {id} "))).count()
    }

    /// Counts this worker's writes that the store rejected.
    fn refused(&self) -> usize {
        let log = fs::read_to_string(&self.log).unwrap();
        log.lines().filter(|line| line.starts_with("refused: ")).count()
    }

    fn live(&self, client: &Client) -> Option<WorkerView> {
        let workers = client.workers().ok()?;
        workers.into_iter().find(|it| it.id == self.name && it.state == "live")
    }

    /// Returns the jobs that the cluster lists as running on this worker.
    fn running_jobs(&self, client: &Client) -> Vec<JobView> {
        let filter = Filter {
            status: Some(Status::Running),
            worker: Some(self.name.clone()),
            ..Filter::default()
        };
        client.list(filter).unwrap().0
    }
}

impl Drop for Bank {
    fn drop(&mut self) {
        // SIGKILL also kills a stopped process.
        self.child.kill().ok();
        self.child.wait().ok();
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.name, fs::read_to_string(&self.log).unwrap_or_default());
        }
    }
}

#[test]
#[ignore = "the process that the other test starts"]
fn example_runs_until_stopped() {
    let [addrs, store, name] = ENV.map(|name| std::env::var(name).unwrap());
    let report = example::run(&addrs, Path::new(&store), &name).unwrap();
    eprintln!("{report:?}");
}

/// A directory for the database, in memory if possible. The example syncs several times for each
/// payment, one payment at a time, so on a slow disk a round would take minutes.
struct StoreDir(PathBuf);

impl StoreDir {
    fn new(cluster: &Cluster) -> Self {
        let name = format!("raftq-fence-{:016x}", fastrand::u64(..));
        let dirs = [Path::new("/dev/shm").join(&name), cluster.dir().join(&name)];
        Self(dirs.into_iter().find(|dir| fs::create_dir(dir).is_ok()).unwrap())
    }
}

impl Drop for StoreDir {
    fn drop(&mut self) {
        fs::remove_dir_all(&self.0).ok();
    }
}

/// Creates the example's table, and a table that records every write to it.
fn store(path: &Path) -> Connection {
    let store = Connection::open(path).unwrap();
    store.busy_timeout(Duration::from_secs(30)).unwrap();
    store.execute(example::TABLE, []).unwrap();
    let noted = "BEGIN INSERT INTO written VALUES (new.job, new.fence); END";
    store
        .execute_batch(&format!(
            "CREATE TABLE written (job TEXT, fence INTEGER);
             CREATE TRIGGER made AFTER INSERT ON effects {noted};
             CREATE TRIGGER taken_over AFTER UPDATE ON effects {noted};"
        ))
        .unwrap();
    store
}

/// Counts pairs of writes to one row whose fence did not increase.
fn fence_regressions(store: &Connection) -> i64 {
    let pairs = "SELECT count(*) FROM written one JOIN written two
         ON one.job = two.job AND one.rowid < two.rowid AND one.fence >= two.fence";
    store.query_row(pairs, [], |row| row.get(0)).unwrap()
}

/// Reports completion on behalf of the frozen worker. Returns the rejection code, if any.
fn late_report(client: &Client, job: &JobView) -> Option<Code> {
    let verdict = Verdict {
        completed: true,
        exit_code: None,
        output: Bytes::from_static(b"late"),
        output_cut: false,
        error: None,
        layout: Layout::NONE,
    };
    let update = StatusUpdate { job: job.id, fence: job.fence.unwrap(), verdict };
    let request = Request::BatchUpdateJobStatus(vec![update.into()]);
    let reply = client.call(request, CallOptions::timeout(Duration::from_secs(20))).unwrap();
    let Reply::Updated(results) = reply else { panic!("{reply:?}") };
    results[0].as_ref().err().map(|refusal| refusal.code)
}

#[test]
fn fences_block_frozen_workers_and_each_effect_happens_once() {
    let cluster = Cluster::start("fence", 3, &["--slots", "0"]);
    let dir = StoreDir::new(&cluster);
    let path = dir.0.join("bank.db");
    let store = store(&path);
    let client = Client::builder().seeds(cluster.addrs().split(',')).build().unwrap();
    let banks = ["north", "south"].map(|name| Bank::start(&cluster, &path, name));
    for bank in &banks {
        until("a live worker", || bank.live(&client));
    }

    let mut submitted: Vec<(JobId, i64)> = Vec::new();
    let mut stale_reports = 0;
    for round in 0..ROUNDS {
        let frozen = &banks[round % 2];
        let start = until("a live worker", || frozen.live(&client)).incarnation;
        let before = frozen.refused();
        let new: Vec<(JobId, i64)> = (1..=JOBS as i64).map(|amount| (new_id(), amount)).collect();
        let jobs = new
            .iter()
            .map(|(id, amount)| Job::payload("payments", format!("{amount} {WORK_MS}")).id(*id));
        // The lock keeps the handlers from writing before the freeze. It also keeps the worker from
        // freezing during a write, which would block the other worker.
        store.execute_batch("BEGIN EXCLUSIVE").unwrap();
        assert!(client.submit_batch(jobs).unwrap().iter().all(Result::is_ok));
        let ids: Vec<JobId> = new.iter().map(|(id, _)| *id).collect();
        submitted.extend(new);
        until("it runs several handlers", || (frozen.started(&ids) >= 4).then_some(()));
        frozen.freeze();
        store.execute_batch("ROLLBACK").unwrap();
        let held = frozen.running_jobs(&client);

        // The other worker finishes all jobs, including those of the frozen worker.
        let ended = client.wait(&ids, Some(harness::WAIT_TIMEOUT)).unwrap();
        assert!(
            ended.iter().all(|job| job.as_ref().unwrap().status == Status::Completed),
            "{ended:?}"
        );
        for job in &held {
            let now = client.get(job.id).unwrap();
            if now.fence > job.fence {
                assert_eq!(late_report(&client, job), Some(Code::StaleFence));
                assert_eq!(client.get(job.id).unwrap(), now, "a stale report changes nothing");
                stale_reports += 1;
            }
        }

        frozen.signal("CONT");
        until("it writes late", || {
            (frozen.refused() > before || fence_regressions(&store) > 0).then_some(())
        });
        until("it registers anew", || {
            frozen.live(&client).filter(|worker| worker.incarnation > start)
        });
    }

    for bank in &banks {
        bank.signal("TERM");
    }
    let refused = banks.each_ref().map(Bank::refused);
    for mut bank in banks {
        assert!(bank.child.wait().unwrap().success());
    }

    // Each job has one row, written by the attempt that the queue recorded.
    let count: i64 = store.query_row("SELECT count(*) FROM effects", [], |row| row.get(0)).unwrap();
    assert_eq!(submitted.len(), ROUNDS * JOBS);
    assert_eq!(usize::try_from(count), Ok(submitted.len()));
    for (id, amount) in &submitted {
        let row: (i64, String, i64) = store
            .query_row(
                "SELECT fence, worker, amount FROM effects WHERE job = ?1",
                [id.to_string()],
                |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)),
            )
            .unwrap();
        let job = client.get(*id).unwrap();
        let counts = (job.fence.unwrap().0.cast_signed(), job.worker.unwrap().to_string(), *amount);
        assert_eq!(row, counts, "job {id}: another attempt has written than the one that counts");
    }
    let sum: i64 =
        store.query_row("SELECT sum(amount) FROM effects", [], |row| row.get(0)).unwrap();
    assert_eq!(sum, submitted.iter().map(|(_, amount)| amount).sum::<i64>());
    assert_eq!(
        fence_regressions(&store),
        0,
        "writes under a fence that was not higher than the one before"
    );

    println!(
        "late: {refused:?} writes refused by the store, {stale_reports} reports by the cluster"
    );
    assert!(stale_reports > 0 && refused.iter().all(|count| *count > 0), "this has shown nothing");
}

/// B4, B5: jobs that completed after a backup run again after the restore, and the store accepts
/// all their writes.
#[test]
fn fenced_sqlite_store_accepts_writes_after_a_cluster_restore() {
    const PAYMENTS: i64 = 10;
    let mut cluster = Cluster::start("fence restore", 1, &["--slots", "0"]);
    let dir = StoreDir::new(&cluster);
    let path = dir.0.join("bank.db");
    let store = store(&path);
    let count = |query: &str| store.query_row(query, [], |row| row.get::<_, i64>(0)).unwrap();
    let submit = |_| cluster.ok(&["submit", "--queue", "payments", "--payload", "25"]);
    let ids: String = (0..PAYMENTS).map(submit).collect();
    let wait: Vec<&str> = ["wait"].into_iter().chain(ids.lines()).collect();
    let [file, data] =
        [cluster.dir().join("backup"), cluster.data(1)].map(|it| it.display().to_string());
    cluster.ok(&["backup", "save", &file]);
    // Workers from before a restore keep running, and must not receive jobs.
    let mut banks = Vec::new();
    for life in 1..=3 {
        if life > 1 {
            cluster.kill(1);
            fs::remove_dir_all(&data).unwrap();
            cluster.ok(&[
                "backup",
                "restore",
                "--paused=false",
                &file,
                "--data",
                &data,
                "--advertise",
                cluster.addr(1),
            ]);
            cluster.spawn(1);
        }
        banks.push(Bank::start(&cluster, &path, &format!("bank-{life}")));
        cluster.ok(&wait);
        assert_eq!(
            count(&format!("SELECT count(*) FROM effects WHERE worker = 'bank-{life}'")),
            PAYMENTS
        );
        assert_eq!(count("SELECT sum(amount) FROM effects"), 25 * PAYMENTS);
    }
    assert_eq!(banks.iter().map(Bank::refused).sum::<usize>(), 0);
}
