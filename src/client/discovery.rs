//! Finds the nodes to contact, for both the command line and [`Client::from_env`].

use std::env::{self, VarError};
use std::fs::File;
use std::io::Read;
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
pub(crate) fn find_addresses(
    given: Option<&Addresses>,
    cluster_dir: Option<&Path>,
    from: &Path,
) -> Result<(Vec<String>, Origin), DiscoveryError> {
    if let Some(Addresses(addrs)) = given {
        return Ok((addrs.clone(), Origin::Given));
    }
    if let Some(dir) = cluster_dir {
        return read_addrs_file(dir)?.ok_or_else(|| DiscoveryError::NotStarted(dir.to_owned()));
    }
    for dir in from.ancestors().take(LEVELS_MAX) {
        if let Some(found) = read_addrs_file(&dir.join(STATE_DIR))? {
            return Ok(found);
        }
    }
    Ok((vec![ADDRESS_DEFAULT.into()], Origin::Default))
}

/// Reads the addresses file of a state directory. Returns `None` if the file cannot be opened.
fn read_addrs_file(dir: &Path) -> Result<Option<(Vec<String>, Origin)>, DiscoveryError> {
    let path = dir.join(ADDRS_FILE);
    let Ok(file) = File::open(&path) else { return Ok(None) };
    let damaged = |why: String| DiscoveryError::Damaged(path.clone(), why);
    let mut text = String::new();
    let read = file.take(ADDRS_BYTES_MAX).read_to_string(&mut text);
    read.map_err(|error| damaged(error.to_string()))?;
    let Addresses(addrs) = addresses(text.trim()).map_err(damaged)?;
    Ok(Some((addrs, Origin::Cluster(path))))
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
    match find_addresses(given.as_ref(), cluster_dir.as_deref(), &from) {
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
    /// directory or its parents, or `127.0.0.1:7101`. [`Builder::credentials_from_env`] lists the
    /// sources of credentials.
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
