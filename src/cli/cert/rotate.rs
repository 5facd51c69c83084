//! `cert rotate`: replaces a cluster's CA in three steps, without an outage.
//!
//! | after | `ca.crt` | `ca.key` | `next-ca.crt`, `next-ca.key` |
//! |---|---|---|---|
//! | `start` | old, new | old | new |
//! | `switch` | new, old | new | |
//! | `finish` | new | new | |
//!
//! The `switch` and `finish` steps first check that the previous step has taken effect on every
//! node. A step that was interrupted can be run again.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use clap::{Args, Subcommand};

use crate::cli::cert::ca_directory::{
    CaDirectory, find_node_certs, read_certificates, read_initial_and_joined_nodes, read_text_file,
};
use crate::cli::cert::install::replace_ca;
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::owned_files::{FileAccess, sync_dir, write_synced_files};
use crate::client::http::one_request;
use crate::clock;
use crate::net::tls::{CA, CA_KEY, INVITATIONS};
use crate::transport::certificates::{Authority, Pair, new_authority};
use crate::transport::plaintext::OrPlain;
use crate::transport::tls::Connector;

/// The file that stores the new CA between the `start` and `switch` steps.
const NEXT_CA: &str = "next-ca.crt";
const NEXT_CA_KEY: &str = "next-ca.key";

/// How long the nodes may take to pass a check. They notice changed files within 2 s.
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);

/// Timeout of one request to one node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// Pause between two rounds of requests.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The steps of `cert rotate`.
#[derive(Clone, Debug, Subcommand)]
#[non_exhaustive]
pub enum RotateStep {
    /// Step 1: create a new CA and add it to ca.crt. The old CA still signs certificates.
    Start {
        /// The CA directory.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Step 2: sign with the new CA from now on, and reissue the certificates in DIR.
    ///
    /// Exit code 5 if a node does not trust the new CA yet.
    ///
    /// Unused tickets are cancelled.
    Switch(CheckedStep),
    /// Step 3: remove the old CA from ca.crt.
    ///
    /// Exit code 5 if a node still uses a certificate from the old CA.
    Finish(CheckedStep),
}

/// Options of `cert rotate switch` and `cert rotate finish`.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct CheckedStep {
    /// The CA directory.
    #[arg(value_name = "DIR")]
    dir: PathBuf,

    /// Do not check these nodes. Use this for nodes that were removed or are down.
    #[arg(long, value_name = "N,...", value_delimiter = ',')]
    skip: Vec<u64>,

    /// Do not check any node. Use this when the cluster is down.
    #[arg(long, conflicts_with = "skip")]
    force: bool,
}

pub(in crate::cli) fn run(step: &RotateStep) -> Outcome {
    match step {
        RotateStep::Start { dir } => start_rotation(dir),
        RotateStep::Switch(args) => switch_to_new_ca(args),
        RotateStep::Finish(args) => finish_rotation(args),
    }
    .map(|()| Exit::Ok)
}

/// This step does not need the old key. It therefore works even if the old CA has expired or its
/// key is lost.
fn start_rotation(dir: &Path) -> Result<(), Failure> {
    let mut bundle = read_certificates(&dir.join(CA))?;
    let folders = certificate_dirs(dir)?;
    if !dir.join(NEXT_CA).exists() {
        let new = new_authority(clock::wall()).map_err(|why| Failure::at_path(dir, why))?;
        let key = (NEXT_CA_KEY, &*new.key, FileAccess::Owner);
        write_synced_files(dir, &[key, (NEXT_CA, &new.certificate, FileAccess::All)])?;
    }
    let next = read_certificates(&dir.join(NEXT_CA))?.swap_remove(0);
    if !bundle.contains(&next) {
        bundle.push(next);
    }
    replace_ca(&folders, &bundle.concat())?;
    let dir = dir.display();
    narrate(&format!(
        "raftq: added a new CA. Install {dir}/{CA} on every node and client (raftq cert \
         install-ca), then run: raftq cert rotate switch {dir}"
    ));
    Ok(())
}

fn switch_to_new_ca(args: &CheckedStep) -> Result<(), Failure> {
    let dir = &args.dir;
    if !dir.join(NEXT_CA).exists() {
        return Err(Failure::at_path(dir, "there is no new CA to switch to")
            .hint("To begin a rotation: raftq cert rotate start DIR")
            .hint("To complete an interrupted switch: raftq cert reissue DIR"));
    }
    let next = read_certificates(&dir.join(NEXT_CA))?.swap_remove(0);
    let mut bundle = read_certificates(&dir.join(CA))?;
    bundle.retain(|other| *other != next);
    bundle.insert(0, next);
    let pair = Pair { certificate: bundle.concat(), key: read_text_file(&dir.join(NEXT_CA_KEY))? };
    let probe = Authority::new(&pair).and_then(|ca| ca.client("ca-rotation", clock::wall()));
    let probe = probe.map_err(|why| Failure::at_path(&dir.join(NEXT_CA_KEY), why))?;
    find_node_certs(dir)?;
    await_nodes_reachable_with_ca(
        args,
        &pair.certificate,
        Some(&probe),
        "accept certificates of the new CA",
    )
    .map_err(|failure| {
        failure.hint(
            "Install ca.crt on those nodes: raftq cert install-ca \
            --help",
        )
    })?;

    write_synced_files(
        dir,
        &[(CA_KEY, &pair.key, FileAccess::Owner), (CA, &pair.certificate, FileAccess::All)],
    )?;
    for name in [NEXT_CA, NEXT_CA_KEY] {
        fs::remove_file(dir.join(name))
            .map_err(|error| Failure::at_path(&dir.join(name), error))?;
    }
    // A ticket from before the rotation must not yield a certificate signed by the new CA.
    match fs::remove_dir_all(dir.join(INVITATIONS)) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            return Err(Failure::at_path(&dir.join(INVITATIONS), error));
        }
        Ok(()) | Err(_) => {}
    }
    sync_dir(dir)?;
    CaDirectory::open(dir)?.reissue_local_certs()?;
    narrate(&format!(
        "raftq: the new CA now signs certificates. Replace the certificates of the other nodes and \
         of all clients, then run: raftq cert rotate finish {}",
        dir.display()
    ));
    Ok(())
}

fn finish_rotation(args: &CheckedStep) -> Result<(), Failure> {
    let dir = &args.dir;
    if dir.join(NEXT_CA).exists() {
        return Err(Failure::at_path(dir, "the old CA still signs certificates")
            .hint("Switch to the new CA first: raftq cert rotate switch DIR"));
    }
    let ca = CaDirectory::open(dir)?;
    await_nodes_reachable_with_ca(
        args,
        ca.signer_certificate(),
        None,
        "present a certificate of the new CA",
    )
    .map_err(|failure| {
        failure.hint(
            "Renew the certificates of those nodes: raftq cert renew \
            --help",
        )
    })?;
    replace_ca(&certificate_dirs(dir)?, ca.signer_certificate())?;
    narrate(&format!(
        "raftq: removed the old CA. Nodes and clients still trust it until you install {}/{CA} on \
         each of them (raftq cert install-ca)",
        dir.display()
    ));
    Ok(())
}

/// Returns `dir` and the `node-N` folders in it.
fn certificate_dirs(dir: &Path) -> Result<Vec<PathBuf>, Failure> {
    let nodes = find_node_certs(dir)?.into_iter().map(|(.., folder)| folder);
    Ok(nodes.filter(|folder| folder != dir).chain([dir.to_owned()]).collect())
}

/// Waits until every node responds. The client trusts `ca` and uses `own` as its certificate.
fn await_nodes_reachable_with_ca(
    args: &CheckedStep,
    ca: &str,
    own: Option<&Pair>,
    requirement: &str,
) -> Result<(), Failure> {
    if args.force {
        return Ok(());
    }
    let own = own.map(|own| (own.certificate.as_bytes(), own.key.as_bytes()));
    let mut tls =
        Connector::new(ca.as_bytes(), own).map_err(|why| Failure::at_path(&args.dir, why))?;
    tls.allow_plain(OrPlain::Never);
    let mut waiting = read_initial_and_joined_nodes(&args.dir)?;
    waiting.retain(|(id, _)| !args.skip.contains(&id.0));
    let deadline = Deadline::after(Some(CHECK_TIMEOUT));
    loop {
        let mut reasons = Vec::new();
        waiting.retain(|(id, addr)| {
            let response = one_request::ask(addr, "/healthz", None, Some(&tls), REQUEST_TIMEOUT);
            response.map_err(|why| reasons.push(format!("node {id} at {addr}: {why}"))).is_err()
        });
        if waiting.is_empty() {
            return Ok(());
        }
        if deadline.has_passed() {
            let text = format!("nothing was changed, because every node must {requirement} first");
            let failure =
                reasons.into_iter().fold(Failure::new(Exit::Unhealthy, text), Failure::hint);
            return Err(failure.hint("For a node that was removed or is down: --skip N"));
        }
        std::thread::sleep(RETRY_PAUSE);
    }
}
