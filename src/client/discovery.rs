//! Finds the nodes to contact, for both the command line and [`Client::from_env`].

use std::env::{self, VarError};
use std::fs::{File, Metadata};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use crate::client::blocking;
use crate::client::client::{Builder, Client};
use crate::client::error::Error;
use crate::wire::address::{Addresses, addresses};

/// The state directory of `scripts/cluster.sh`. Parent directories are searched too.
const STATE_DIR: &str = ".cluster";

/// The file in the state directory that lists the nodes' addresses.
const ADDRS_FILE: &str = "addrs";

/// The fallback address: node 1 of a local cluster.
const ADDRESS_DEFAULT: &str = "127.0.0.1:7101";

/// Maximum number of bytes read from an addresses file.
const ADDRS_BYTES_MAX: u64 = 16 << 10;

/// Maximum number of parent directories searched.
const LEVELS_MAX: usize = 64;

/// Where the addresses came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// `--addrs` or `RAFTQ_ADDRS`.
    Given,
    /// The addresses file of a local cluster.
    Cluster(PathBuf),
    Default,
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum DiscoveryError {
    #[error("CLUSTER_DIR is {}, but no cluster was started there", .0.display())]
    NotStarted(PathBuf),
    #[error("{} is damaged: {}", .0.display(), .1)]
    Damaged(PathBuf, String),
}

/// Returns the value of `CLUSTER_DIR` and the working directory, as arguments for
/// [`find_addresses`].
pub(crate) fn search_dirs_from_env() -> (Option<PathBuf>, PathBuf) {
    let cluster_dir = env::var_os("CLUSTER_DIR").filter(|dir| !dir.is_empty()).map(PathBuf::from);
    (cluster_dir, env::current_dir().unwrap_or_else(|_removed| PathBuf::from(".")))
}

/// Returns the addresses from the first available source:
///
/// - `given`
/// - the cluster in `cluster_dir`, which must exist
/// - the nearest `.cluster` in `from` or its parents
/// - `127.0.0.1:7101`
///
/// The search skips another user's file, because its nodes would receive the caller's token.
pub(crate) fn find_addresses(
    given: Option<&Addresses>,
    cluster_dir: Option<&Path>,
    from: &Path,
    warn: &mut dyn FnMut(String),
) -> Result<(Vec<String>, Origin), DiscoveryError> {
    if let Some(Addresses(addrs)) = given {
        return Ok((addrs.clone(), Origin::Given));
    }
    if let Some(dir) = cluster_dir {
        let path = dir.join(ADDRS_FILE);
        let file = File::open(&path).map_err(|_missing| DiscoveryError::NotStarted(dir.into()))?;
        return read_addrs_file(file, path);
    }
    for dir in from.ancestors().take(LEVELS_MAX) {
        let dir = dir.join(STATE_DIR);
        let path = dir.join(ADDRS_FILE);
        match open_own_file(&path) {
            Ok(Some(file)) => return read_addrs_file(file, path),
            Ok(None) => warn(format!(
                "ignoring {}, which belongs to another user. To use it, set CLUSTER_DIR={}",
                path.display(),
                dir.display()
            )),
            Err(_missing) => {}
        }
    }
    Ok((vec![ADDRESS_DEFAULT.into()], Origin::Default))
}

/// Opens a file. Returns `None` if the file, or the link at `path`, belongs to another user.
fn open_own_file(path: &Path) -> io::Result<Option<File>> {
    // This check comes first, because opening another user's FIFO would block.
    if !belongs_to_caller_or_root(&path.symlink_metadata()?) {
        return Ok(None);
    }
    let file = File::open(path)?;
    Ok(belongs_to_caller_or_root(&file.metadata()?).then_some(file))
}

#[cfg(unix)]
fn belongs_to_caller_or_root(metadata: &Metadata) -> bool {
    use std::os::unix::fs::MetadataExt;

    [0, rustix::process::geteuid().as_raw()].contains(&metadata.uid())
}

#[cfg(not(unix))]
fn belongs_to_caller_or_root(_metadata: &Metadata) -> bool {
    true
}

fn read_addrs_file(file: File, path: PathBuf) -> Result<(Vec<String>, Origin), DiscoveryError> {
    let damaged = |why: String| DiscoveryError::Damaged(path.clone(), why);
    let text = crate::text::read(file.take(ADDRS_BYTES_MAX));
    let text = text.map_err(|error| damaged(error.to_string()))?;
    let Addresses(addrs) = addresses(text.trim()).map_err(damaged)?;
    Ok((addrs, Origin::Cluster(path)))
}

/// Returns the addresses that the command line uses without `--addrs`.
fn seeds_from_env() -> Result<Vec<String>, Error> {
    let given = match env::var("RAFTQ_ADDRS") {
        Ok(text) => addresses(&text).map(Some),
        Err(VarError::NotPresent) => Ok(None),
        Err(error @ VarError::NotUnicode(_)) => Err(error.to_string()),
    };
    let given = given.map_err(|why| Error::Invalid(format!("RAFTQ_ADDRS: {why}")))?;
    let (cluster_dir, from) = search_dirs_from_env();
    let warn = &mut |text| log::warn!("{text}");
    match find_addresses(given.as_ref(), cluster_dir.as_deref(), &from, warn) {
        Ok((addrs, _)) => Ok(addrs),
        Err(error) => Err(Error::Invalid(format!("{error}. Set RAFTQ_ADDRS to HOST:PORT,..."))),
    }
}

impl Builder {
    /// Returns a builder with the settings of [`Client::from_env`], so that others can be changed.
    ///
    /// # Errors
    /// Same as [`Client::from_env`].
    pub fn from_env() -> Result<Self, Error> {
        Client::builder().seeds(seeds_from_env()?).credentials_from_env()
    }
}

impl Client {
    /// Creates a client that finds its nodes, token and certificates as the `raftq` command does.
    /// It does not connect until the first request.
    ///
    /// The nodes are those in `RAFTQ_ADDRS` (`HOST:PORT,HOST:PORT`). If that variable is not set,
    /// the client uses the local cluster in `CLUSTER_DIR`, or the nearest `.cluster` in the working
    /// directory or its parents, or `127.0.0.1:7101`. It ignores a `.cluster/addrs` that belongs to
    /// neither the caller nor root. [`Builder::credentials_from_env`] lists the sources of
    /// credentials.
    ///
    /// # Errors
    /// [`Error::Invalid`], which names the variable or file that cannot be used.
    pub fn from_env() -> Result<Self, Error> {
        Builder::from_env()?.build()
    }
}

impl blocking::Builder {
    /// See [`Builder::from_env`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn from_env() -> Result<Self, Error> {
        blocking::Client::builder().seeds(seeds_from_env()?).credentials_from_env()
    }
}

impl blocking::Client {
    /// See [`Client::from_env`].
    ///
    /// # Errors
    /// Same as the async version.
    pub fn from_env() -> Result<Self, Error> {
        Client::from_env().map(Self::from)
    }
}
