//! Loads a client's token and certificates. The files are read again for each connection.
//!
//! | credential | environment | file in `~/.config/raftq` |
//! |---|---|---|
//! | token | `RAFTQ_TOKEN`, or a path in `RAFTQ_TOKEN_FILE` | `token` |
//! | CA | a path in `RAFTQ_CA` | `ca.crt` |
//! | client certificate and key | a path in `RAFTQ_CERT` | `client.pem` |

use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use crate::client::clock;
use crate::jobs::access::Secret;
use crate::transport::secret_file::{self, SecretFileError};
use crate::transport::tls::{Connector, good_until};

pub(crate) const CA_FILE: &str = "ca.crt";

/// Holds both the client certificate and its key.
pub(crate) const CERTIFICATE_FILE: &str = "client.pem";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct CredentialError {
    pub(crate) message: String,
    /// The user specified a credential that is missing, unreadable or not a token.
    pub(crate) is_usage: bool,
}

impl CredentialError {
    fn usage_error(message: String) -> Self {
        Self { message, is_usage: true }
    }
}

/// Reads the current value of a credential. `Ok(None)` means that it is absent.
trait Source<T>: std::fmt::Debug + Send {
    fn load(&mut self, warn: &mut dyn FnMut(String)) -> Result<Option<T>, CredentialError>;

    /// Returns whether the files can be read again. A pipe cannot.
    fn is_rereadable(&self) -> bool;
}

/// A value that is either fixed or reloaded from its files. Clones share the value.
#[derive(Clone, Debug)]
pub(crate) struct Credential<T>(Arc<Mutex<State<T>>>);

#[derive(Debug)]
struct State<T> {
    value: Option<T>,
    source: Option<Box<dyn Source<T>>>,
    /// The most recently logged failure, kept to avoid logging it again.
    warned: Option<String>,
}

impl<T: Clone> Credential<T> {
    pub(crate) fn fixed(value: Option<T>) -> Self {
        Self(Arc::new(Mutex::new(State { value, source: None, warned: None })))
    }

    fn load(
        mut source: impl Source<T> + 'static,
        warn: &mut dyn FnMut(String),
    ) -> Result<Self, CredentialError> {
        let value = source.load(warn)?;
        let source = Some(Box::new(source) as Box<dyn Source<T>>);
        Ok(Self(Arc::new(Mutex::new(State { value, source, warned: None }))))
    }

    /// Reads the files again and returns the value. Keeps the previous value if a file is missing,
    /// incomplete or invalid.
    pub(crate) fn reload_and_get(&self) -> Option<T> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let source = state.source.as_mut().filter(|source| source.is_rereadable());
        match source.map(|source| source.load(&mut drop)) {
            Some(Ok(value)) => (state.value, state.warned) = (value, None),
            Some(Err(error)) if state.warned.as_ref() != Some(&error.message) => {
                log::warn!("keeping the previous credentials: {}", error.message);
                state.warned = Some(error.message);
            }
            Some(Err(_)) | None => {}
        }
        state.value.clone()
    }
}

/// Finds the token in the environment or the settings directory.
pub(crate) fn load_token(
    warn: &mut dyn FnMut(String),
) -> Result<Credential<Secret>, CredentialError> {
    if let Some(token) = load_token_from_env(["RAFTQ_TOKEN", "RAFTQ_TOKEN_FILE"], warn)? {
        return Ok(token);
    }
    match Location::in_settings_dir("token") {
        Some(file) => Credential::load(TokenFile(file), warn),
        None => Ok(Credential::fixed(None)),
    }
}

/// Reads a token from the first variable, or else from the file that the second one names.
pub(super) fn load_token_from_env(
    [variable, file_variable]: [&'static str; 2],
    warn: &mut dyn FnMut(String),
) -> Result<Option<Credential<Secret>>, CredentialError> {
    if let Some(text) = nonempty_env_var(variable) {
        let token = parse_token(text.to_string_lossy().trim(), variable)?;
        return Ok(Some(Credential::fixed(Some(token))));
    }
    let file = Location::from_env_var(file_variable);
    file.map(|file| Credential::load(TokenFile(file), warn)).transpose()
}

/// Finds the CA and client certificates in the environment or the settings directory.
pub(crate) fn load_tls_connector(
    warn: &mut dyn FnMut(String),
) -> Result<Credential<Connector>, CredentialError> {
    // An empty RAFTQ_CA turns TLS off, regardless of the files in the settings directory.
    if std::env::var_os("RAFTQ_CA").is_some_and(|path| path.is_empty()) {
        return Ok(Credential::fixed(None));
    }
    let certificate = Location::from_env_var("RAFTQ_CERT");
    let (ca, certificate) = match Location::from_env_var("RAFTQ_CA") {
        Some(ca) => (Some(ca), certificate),
        // The default certificate belongs to the default CA, so it is not used with another CA.
        None => (
            Location::in_settings_dir(CA_FILE),
            certificate.or_else(|| Location::in_settings_dir(CERTIFICATE_FILE)),
        ),
    };
    Credential::load(TlsFiles { ca, certificate, loaded: None }, warn)
}

/// Returns the path of a file in the user's settings directory.
pub(crate) fn settings_path(name: &str) -> Option<PathBuf> {
    let profile = || nonempty_env_var("USERPROFILE").filter(|_| cfg!(windows));
    let home =
        || nonempty_env_var("HOME").or_else(profile).map(|home| Path::new(&home).join(".config"));
    let directory = nonempty_env_var("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home)?;
    Some(directory.join("raftq").join(name))
}

/// Returns the path of a file in the running user's own settings, if this process is part of a job
/// whose `HOME` belongs to another user or host. `--here` sends the submitter's `HOME`.
#[cfg(feature = "server")]
fn own_settings_path_if_home_is_foreign(name: &str) -> Option<PathBuf> {
    use std::os::unix::fs::MetadataExt;

    use nix::unistd::{Uid, User};

    let (_job, home, uid) =
        (nonempty_env_var("RAFTQ_JOB_ID")?, nonempty_env_var("HOME")?, Uid::effective());
    if fs::metadata(home).is_ok_and(|home| home.uid() == uid.as_raw()) {
        return None;
    }
    Some(User::from_uid(uid).ok()??.dir.join(".config/raftq").join(name))
}

/// This build cannot read the user database.
#[cfg(not(feature = "server"))]
fn own_settings_path_if_home_is_foreign(_name: &str) -> Option<PathBuf> {
    None
}

fn nonempty_env_var(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

#[derive(Debug)]
struct Location {
    path: PathBuf,
    /// The environment variable that specified the file's path.
    variable: Option<&'static str>,
    /// A default file is optional until it has been read once.
    is_required: bool,
}

impl Location {
    fn from_env_var(name: &'static str) -> Option<Self> {
        Some(Self { path: nonempty_env_var(name)?.into(), variable: Some(name), is_required: true })
    }

    fn in_settings_dir(name: &str) -> Option<Self> {
        let usual = settings_path(name)?;
        let path = own_settings_path_if_home_is_foreign(name)
            .filter(|_| fs::File::open(&usual).is_err())
            .unwrap_or(usual);
        Some(Self { path, variable: None, is_required: false })
    }

    /// Returns whether there is a file to read. An inaccessible settings directory causes only a
    /// warning, because `HOME` often stays the same when a process switches to another user.
    fn is_required_or_exists(&self, warn: &mut dyn FnMut(String)) -> bool {
        if self.is_required {
            return true;
        }
        match fs::metadata(&self.path).map_err(SecretFileError::from) {
            Ok(_) => true,
            Err(SecretFileError::Missing) => false,
            Err(error) => {
                let directory = self.path.parent().unwrap_or(&self.path).display();
                warn(format!("ignoring the credentials in {directory}: {error}"));
                false
            }
        }
    }

    fn is_rereadable(&self) -> bool {
        fs::metadata(&self.path).ok().is_none_or(|metadata| metadata.is_file())
    }

    fn read_non_secret_file(&self) -> Result<Vec<u8>, CredentialError> {
        fs::read(&self.path).map_err(|error: io::Error| self.file_error(&self.path, &error.into()))
    }

    fn read_secret_file(&self, path: &Path) -> Result<Vec<u8>, CredentialError> {
        secret_file::read(path).map_err(|error| self.file_error(path, &error))
    }

    fn file_error(&self, path: &Path, error: &SecretFileError) -> CredentialError {
        let prefix = self.variable.map(|name| format!("{name}: ")).unwrap_or_default();
        let is_exposed = matches!(error, SecretFileError::Exposed { .. });
        CredentialError {
            message: format!("{prefix}{}: {error}", path.display()),
            is_usage: self.variable.is_some() && !is_exposed,
        }
    }
}

#[derive(Debug)]
struct TokenFile(Location);

impl Source<Secret> for TokenFile {
    fn load(&mut self, warn: &mut dyn FnMut(String)) -> Result<Option<Secret>, CredentialError> {
        let Self(file) = self;
        if !file.is_required_or_exists(warn) {
            return Ok(None);
        }
        let (bytes, origin) = (file.read_secret_file(&file.path)?, file.path.display());
        let text = crate::text::decode(&bytes)
            .map_err(|why| CredentialError::usage_error(format!("{origin}: {why}")))?;
        let token = parse_token(text.trim(), &origin.to_string())?;
        file.is_required = true;
        Ok(Some(token))
    }

    fn is_rereadable(&self) -> bool {
        self.0.is_rereadable()
    }
}

fn parse_token(text: &str, origin: &str) -> Result<Secret, CredentialError> {
    let token = Secret::new(text);
    #[cfg(feature = "server")]
    let fault = crate::jobs::token_format::fault(&token);
    // This build cannot verify the checksum, but the length still detects a half-written file.
    #[cfg(not(feature = "server"))]
    let fault = (!text.starts_with("rq_") || text.len() != 61)
        .then_some("invalid token: expected 61 characters starting with rq_");
    match fault {
        None => Ok(token),
        Some(fault) => Err(CredentialError::usage_error(format!(
            "{origin}: {fault}. Create a token with: raftq token add NAME"
        ))),
    }
}

#[derive(Debug)]
struct TlsFiles {
    ca: Option<Location>,
    certificate: Option<Location>,
    loaded: Option<CachedConnector>,
}

/// The connector is reused while the files are unchanged, so that TLS sessions can be resumed.
struct CachedConnector {
    ca: Vec<u8>,
    identity: Option<Identity>,
    /// Always `Some`. A plain `Connector` would not work here: in builds without the `tls` feature,
    /// the compiler reports a clone of it as unreachable code.
    connector: Option<Connector>,
}

impl std::fmt::Debug for CachedConnector {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Loaded").finish_non_exhaustive()
    }
}

/// A client certificate and its key, as PEM.
#[derive(PartialEq, Eq)]
struct Identity {
    certificate: Vec<u8>,
    key: Vec<u8>,
}

impl TlsFiles {
    fn load_identity(
        &self,
        warn: &mut dyn FnMut(String),
    ) -> Result<Option<Identity>, CredentialError> {
        let Some(file) = self.certificate.as_ref().filter(|file| file.is_required_or_exists(warn))
        else {
            return Ok(None);
        };
        // A node keeps its key in a separate file next to the certificate.
        let beside = file.path.with_extension("key");
        let identity = if beside.exists() {
            Identity {
                certificate: file.read_non_secret_file()?,
                key: file.read_secret_file(&beside)?,
            }
        } else {
            let both = file.read_secret_file(&file.path)?;
            Identity { certificate: both.clone(), key: both }
        };
        // If the certificate expires while in use, keep it. Handshakes then fail with a retryable
        // error. Dropping the certificate would make a worker exit for lack of credentials.
        let is_in_use = self.loaded.as_ref().is_some_and(|loaded| loaded.identity.is_some());
        let now = i64::try_from(clock::wall_time().0 / 1000).unwrap_or(i64::MAX);
        if !is_in_use && good_until(&identity.certificate).is_ok_and(|end| end < now) {
            let path = file.path.display();
            warn(format!("{path} has expired and is not used; see raftq cert --help"));
            return Ok(None);
        }
        Ok(Some(identity))
    }
}

impl Source<Connector> for TlsFiles {
    fn load(&mut self, warn: &mut dyn FnMut(String)) -> Result<Option<Connector>, CredentialError> {
        let Some(file) = self.ca.as_ref().filter(|file| file.is_required_or_exists(warn)) else {
            if self.certificate.as_ref().is_some_and(|file| file.variable.is_some()) {
                let text =
                    "RAFTQ_CERT requires RAFTQ_CA: set RAFTQ_CA to the cluster's ca.crt file";
                return Err(CredentialError::usage_error(text.into()));
            }
            return Ok(None);
        };
        let (ca, identity) = (file.read_non_secret_file()?, self.load_identity(warn)?);
        if let Some(loaded) =
            self.loaded.as_ref().filter(|it| it.ca == ca && it.identity == identity)
        {
            return Ok(loaded.connector.clone());
        }
        let pems = identity.as_ref().map(|it| (it.certificate.as_slice(), it.key.as_slice()));
        let connector = Connector::new(&ca, pems).map(Some).map_err(|why| {
            let certificate = self.certificate.as_ref().filter(|_| identity.is_some());
            let second = certificate.map(|it| format!(", {}", it.path.display()));
            let message = format!("{}{}: {why}", file.path.display(), second.unwrap_or_default());
            CredentialError { message, is_usage: false }
        })?;
        let certificate = self.certificate.as_mut().filter(|_| identity.is_some());
        for file in self.ca.iter_mut().chain(certificate) {
            file.is_required = true;
        }
        self.loaded = Some(CachedConnector { ca, identity, connector: connector.clone() });
        Ok(connector)
    }

    fn is_rereadable(&self) -> bool {
        self.ca.iter().chain(&self.certificate).all(Location::is_rereadable)
    }
}

#[cfg(feature = "server")]
#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::jobs::token_format;

    fn token(seed: u64) -> Secret {
        let mut rng = fastrand::Rng::with_seed(seed);
        token_format::make(|| rng.u8(..))
    }

    fn write(path: &Path, bytes: impl AsRef<[u8]>, mode: u32) {
        fs::write(path, bytes).unwrap();
        fs::set_permissions(path, PermissionsExt::from_mode(mode)).unwrap();
    }

    fn default_token_file(name: &str) -> (PathBuf, Credential<Secret>) {
        let path = std::env::temp_dir().join(format!("raftq-{name}-{}", std::process::id()));
        let file = Location { path: path.clone(), variable: None, is_required: false };
        (path, Credential::load(TokenFile(file), &mut drop).unwrap())
    }

    #[test]
    fn token_file_tolerates_newlines_a_bom_and_utf16() {
        let (path, credential) = default_token_file("token-forms");
        assert_eq!(credential.reload_and_get(), None);
        let forms: [fn(&str) -> Vec<u8>; 3] = [
            |text| format!("{text}\r\n").into_bytes(),
            |text| format!("\u{feff}{text}").into_bytes(),
            |text| format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        ];
        for (seed, form) in (1..).zip(forms) {
            write(&path, form(token(seed).expose()), 0o600);
            assert_eq!(credential.reload_and_get(), Some(token(seed)));
        }
        fs::remove_file(path).unwrap();
    }

    #[test]
    fn an_unusable_token_file_keeps_the_previous_token() {
        let (path, credential) = default_token_file("token-reload");
        let (old, new) = (token(1), token(2));
        write(&path, old.expose(), 0o600);
        assert_eq!(credential.reload_and_get(), Some(old.clone()));
        for (text, mode) in [("", 0o600), (&new.expose()[..30], 0o600), (new.expose(), 0o644)] {
            write(&path, text, mode);
            assert_eq!(credential.reload_and_get(), Some(old.clone()), "{text:?} {mode:o}");
        }
        fs::remove_file(&path).unwrap();
        assert_eq!(credential.reload_and_get(), Some(old));
        write(&path, new.expose(), 0o600);
        assert_eq!(credential.reload_and_get(), Some(new));
        fs::remove_file(path).unwrap();
    }
}
