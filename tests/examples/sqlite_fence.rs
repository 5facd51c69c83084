//! A worker that applies each effect once by writing it to SQLite with a fencing token.
//!
//! ```sh
//! cargo run --example sqlite_fence -- 127.0.0.1:7101,127.0.0.1:7102 bank.db
//! raftq submit --queue payments --payload 25       # an amount, and milliseconds of work if you
//! like: '25 2000' sqlite3 bank.db 'SELECT sum(amount) FROM effects'
//! ```
//!
//! A job can run twice: on a worker that is frozen, partitioned or slow, and on the worker that
//! replaces it. The stale worker may write last. The last line of [`BOOK`] rejects that write.

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use futures::channel::oneshot;
use raftq::blocking::{Client, run_worker};
use raftq::{Context, StopReport, Worker};
use rusqlite::{Connection, params};
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

/// Maximum number of concurrent jobs.
pub(crate) const SLOTS: u32 = 8;

/// The job id is the primary key, so a job has one row however often it runs.
pub(crate) const TABLE: &str = "CREATE TABLE IF NOT EXISTS effects (
    job TEXT PRIMARY KEY, fence INTEGER NOT NULL, worker TEXT NOT NULL, amount INTEGER NOT NULL) WITHOUT ROWID";

/// The first attempt to write creates the job's row. An attempt with a higher fence overwrites the
/// row, and a stale attempt changes nothing.
const BOOK: &str = "INSERT INTO effects (job, fence, worker, amount) VALUES (?1, ?2, ?3, ?4)
    ON CONFLICT (job) DO UPDATE SET fence = ?2, worker = ?3, amount = ?4
    WHERE fence < ?2";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let (addrs, path, name) = match args.as_slice() {
        [addrs, path] => (addrs, path, format!("bank-{}", std::process::id())),
        [addrs, path, name] => (addrs, path, name.clone()),
        _ => {
            eprintln!("usage: sqlite_fence HOST:PORT,HOST:PORT DATABASE [NAME]");
            return ExitCode::from(2);
        }
    };
    match run(addrs, Path::new(path), &name) {
        Ok(report) => {
            eprintln!("{} attempts ended, {} given up", report.finished, report.abandoned);
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("sqlite_fence: {error}");
            ExitCode::FAILURE
        }
    }
}

/// Runs until SIGTERM or SIGINT.
pub(crate) fn run(addrs: &str, path: &Path, name: &str) -> Result<StopReport, Box<dyn Error>> {
    let mut signals = Signals::new([SIGTERM, SIGINT])?;
    let (stop, stopped) = oneshot::channel();
    thread::Builder::new().name("signals".into()).spawn(move || {
        signals.forever().next();
        // The send fails if the worker has already stopped.
        stop.send(()).ok();
    })?;
    let store = Arc::new(Mutex::new(open(path)?));
    let client = Client::builder().seeds(addrs.split(',')).build()?;
    let worker_name = name.to_owned();
    let worker = Worker::new(client.as_async()).name(name).slots(SLOTS).queue_blocking(
        "payments",
        move |context, payload| {
            let payment = Payment::parse(&payload)?;
            eprintln!("started: job {} under fence {}", context.id(), context.fence());
            // Simulated work. If the worker freezes here, the job may be reassigned.
            thread::sleep(payment.work);
            book(&store, &context, &worker_name, payment.amount)
        },
    );
    let shutdown = async {
        stopped.await.ok();
    };
    Ok(run_worker(worker, shutdown)?)
}

/// Opens the database, which several workers may share.
fn open(path: &Path) -> rusqlite::Result<Connection> {
    let store = Connection::open(path)?;
    // A writer holds the lock only briefly, unless it freezes during the write.
    store.busy_timeout(Duration::from_secs(30))?;
    // The effect must survive a power failure, as the job's result does. Below `extra`, SQLite does
    // not sync the directory after deleting its journal, so it may roll back. (To use
    // `journal_mode=wal`, set it before the workers start. SQLite rejects the change while another
    // connection is open, regardless of the timeout.)
    store.pragma_update(None, "synchronous", "extra")?;
    store.execute(TABLE, [])?;
    Ok(store)
}

struct Payment {
    amount: i64,
    work: Duration,
}

impl Payment {
    /// Parses `AMOUNT` or `AMOUNT MS`.
    fn parse(payload: &[u8]) -> Result<Self, String> {
        let wrong =
            || "a payment is an amount, and the milliseconds it takes if you like: '25 2000'";
        let text = std::str::from_utf8(payload).map_err(|_no_text| wrong())?;
        let mut words = text.split_whitespace();
        let amount = words.next().and_then(|word| word.parse().ok()).ok_or_else(wrong)?;
        let work_ms = words.next().map_or(Ok(0), str::parse).map_err(|_no_number| wrong())?;
        Ok(Self { amount, work: Duration::from_millis(work_ms) })
    }
}

/// Writes the effect, or fails if a later attempt has already written it.
fn book(
    store: &Mutex<Connection>,
    context: &Context,
    worker: &str,
    amount: i64,
) -> Result<String, String> {
    let (job, fence) = (context.id().to_string(), context.fence());
    let number = i64::try_from(fence.0).map_err(|_too_high| format!("the fence {fence}"))?;
    let store = store.lock().unwrap_or_else(PoisonError::into_inner);
    let rows = store
        .execute(BOOK, params![job, number, worker, amount])
        .map_err(|error| format!("not booked: {error}"))?;
    if rows == 0 {
        // The cluster ignores this result because the job has been reassigned.
        eprintln!("refused: job {job} under fence {fence}, which a later attempt has overtaken");
        return Err("a later attempt has booked it".into());
    }
    Ok(format!("booked {amount}"))
}
