//! `backup save`: tries each node, followers first, until one delivers a valid backup.

use std::io::{self, IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use serde_json::{Value, json};

use crate::bench::submits::Access;
use crate::cli::support::credentials;
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::session::{REQUEST_TIME, Session};
use crate::client::connection::tls_failure;
use crate::client::http::download;
use crate::clock;
use crate::collections;
use crate::format::display::{format_job_count, plain};
use crate::format::number::Number;
use crate::phrases::TLS_FAILURE;
use crate::storage::backup::file::BackupFile;
use crate::storage::backup::{self, BackupError, Verified};
use crate::storage::threads::in_background;

/// Timeout for finding the leader. After a timeout, the nodes are tried in the order given.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Pause between rounds in which every node failed.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// Maximum number of bytes to read from an error response.
const REFUSAL_BYTES_MAX: u64 = 4096;

/// Options of `backup save`.
#[derive(Clone, Debug, Args)]
pub struct SaveArgs {
    /// The output file, or - for stdout. An existing file is replaced only after the new backup is
    /// verified.
    pub file: PathBuf,

    /// Save one node's local state. This works without a quorum, but the backup may lack
    /// acknowledged jobs.
    #[arg(long)]
    pub stale: bool,
}

/// The reason why a node did not deliver a backup.
enum FetchError {
    /// Another node or a later attempt may succeed.
    Retry(String),
    /// The node rejected the credentials. Another node may accept them.
    Unauthenticated(String),
    /// Retrying does not help.
    Final(Failure),
}

pub(in crate::cli) fn run(
    args: &SaveArgs,
    session: &Session,
    out: &mut Out,
) -> Result<(), Failure> {
    let file = Some(args.file.clone()).filter(|path| path != Path::new("-"));
    let is_piped = file.is_none();
    if is_piped && io::stdout().is_terminal() {
        return Err(Failure::usage("a backup is binary: specify a file, or redirect stdout"));
    }
    let read_timeout = session.limit().unwrap_or(REQUEST_TIME);
    let fetch =
        BackupDownload { file, is_stale: args.stale, access: credentials::access()?, read_timeout };
    let addrs = addrs_with_followers_first(session);
    // Use a low priority, because backups often run on the same host as a node.
    let fetched = in_background("backup", move || fetch.fetch_from_any(&addrs));
    let Verified { head, bytes } =
        fetched.map_err(|error| Failure::at_path(&args.file, error))??;
    narrate(&format!(
        "raftq: saved and verified: {} up to entry {}, {bytes} bytes, from node {}{}",
        format_job_count(head.jobs),
        head.index,
        head.node,
        if head.is_stale { "; stale: it may lack acknowledged jobs" } else { "" }
    ));
    if is_piped || !session.json() {
        return Ok(());
    }
    out.json(&json!({
        "cluster_id": head.cluster.to_string(),
        "node": Number(head.node.0),
        "index": Number(head.index.0),
        "jobs": Number(head.jobs),
        "bytes": Number(bytes),
        "is_stale": head.is_stale,
    }))
}

/// Sorts the given nodes: live followers first, then the leader, then the rest.
fn addrs_with_followers_first(session: &Session) -> Vec<String> {
    let mut addrs = session.target().addrs.clone();
    if addrs.len() > 1
        && let Ok(status) = session.status_within(STATUS_TIMEOUT)
    {
        collections::sort_by_key(&mut addrs, |addr| {
            let node = status.nodes.iter().find(|node| node.addr == *addr);
            node.map(|node| (!node.is_alive, Some(node.id) == status.leader)).unwrap_or_default()
        });
    }
    addrs
}

struct BackupDownload {
    /// The output file, or `None` for stdout.
    file: Option<PathBuf>,
    is_stale: bool,
    access: Access,
    /// The read timeout. No new round of attempts starts after this much time.
    read_timeout: Duration,
}

impl BackupDownload {
    fn fetch_from_any(&self, addrs: &[String]) -> Result<Verified, Failure> {
        let began = clock::monotonic();
        loop {
            let mut failure =
                Failure::new(Exit::Unreachable, "no node delivered a backup; nothing was saved");
            let mut rejections = Vec::new();
            for addr in addrs {
                match self.fetch_from(addr) {
                    Ok(verified) => return Ok(verified),
                    Err(FetchError::Final(failure)) => return Err(failure),
                    Err(FetchError::Retry(why)) => failure.hints.push(format!("{addr}: {why}")),
                    Err(FetchError::Unauthenticated(why)) => {
                        rejections.push(format!("{addr}: {why}"))
                    }
                }
            }
            let is_conclusive = rejections.len() * 2 >= addrs.len() || self.access.token.is_none();
            if let Some(first) = rejections.first().filter(|_| is_conclusive) {
                return Err(Failure::new(Exit::Denied, first));
            }
            failure.hints.extend(rejections);
            if clock::monotonic().saturating_sub(began) + RETRY_PAUSE >= self.read_timeout {
                let hint = "If a node is running without a leader, --stale saves its local state";
                let is_tls = failure.hints.iter().any(|why| TLS_FAILURE.occurs_in(why));
                return Err(if self.is_stale || is_tls { failure } else { failure.hint(hint) });
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn fetch_from(&self, addr: &str) -> Result<Verified, FetchError> {
        let Some(path) = &self.file else {
            // Output to a pipe cannot be undone, so there is no retry.
            return backup::copy(&mut self.request_backup(addr)?, &mut io::stdout().lock())
                .map_err(|why| {
                    let text = format!(
                        "the backup from {addr} is incomplete, so discard the output: {why}"
                    );
                    FetchError::Final(Failure::other(text))
                });
        };
        let mut file = BackupFile::create(path)
            .map_err(|error| FetchError::Final(Failure::at_path(path, error)))?;
        match backup::copy(&mut self.request_backup(addr)?, &mut file) {
            Ok(_) => {
                file.finish().map_err(|error| FetchError::Final(Failure::at_path(path, error)))
            }
            Err(BackupError::Write(error)) => Err(FetchError::Final(Failure::at_path(path, error))),
            Err(error) => Err(FetchError::Retry(format!("its backup is unusable: {error}"))),
        }
    }

    fn request_backup(&self, addr: &str) -> Result<impl Read + use<>, FetchError> {
        let path =
            if self.is_stale { "/api/v1/backup?consistency=stale" } else { "/api/v1/backup" };
        let Access { token, tls } = &self.access;
        let lost = |error: io::Error| {
            FetchError::Retry(tls_failure::describe_io_or_tls_error(&error, tls.is_some()))
        };
        let (status, body) =
            download::get(addr, path, token.as_ref(), tls.as_ref(), self.read_timeout)
                .map_err(lost)?;
        if status == 200 {
            return Ok(body);
        }
        let text = io::read_to_string(body.take(REFUSAL_BYTES_MAX)).map_err(lost)?;
        let refusal: Value = serde_json::from_str(&text).unwrap_or_default();
        let why = plain(refusal.get("message").and_then(Value::as_str).unwrap_or(text.trim()));
        Err(match status {
            401 => FetchError::Unauthenticated(why),
            403 => FetchError::Final(Failure::new(Exit::Denied, format!("{addr}: {why}"))),
            _ => FetchError::Retry(why),
        })
    }
}
