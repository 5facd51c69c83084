//! What the program shows the nodes, and by what it knows them, from the environment or `~/.config/raftq/`:
//!
//! | what | environment | file |
//! |---|---|---|
//! | its token | `RAFTQ_TOKEN`, or a file: `RAFTQ_TOKEN_FILE` | `token` |
//! | the authority that names the nodes | a file: `RAFTQ_CA` | `ca.crt` |
//! | its own certificate, and the key | a file with both, or the certificate beside its key: `RAFTQ_CERT` | `client.pem` |

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::bench::submits::Access;
use crate::cli::exit::{Exit, Failure, narrate};
use crate::client::client::{Builder, Client};
use crate::client::credentials::wants_local_auth;
use crate::clock;
use crate::dial::tls::{Connector, good_until};
use crate::jobs::access::Secret;
use crate::jobs::secret;

/// The file with the authority that names the nodes.
pub const KNOWN: &str = "ca.crt";

/// The file with one's own certificate and its key.
pub const OWN: &str = "client.pem";

/// Bytes read of a file, at most: a token is shorter.
const BYTES_MAX: u64 = 4096;

/// Bits of a file's mode by which others than its owner read it.
const OTHERS: u32 = 0o077;

fn said(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

/// Returns the path of a file among the user's settings.
pub fn setting(name: &str) -> Option<PathBuf> {
    let home = || said("HOME").map(|home| Path::new(&home).join(".config"));
    let folder = said("XDG_CONFIG_HOME").map(PathBuf::from).or_else(home)?;
    Some(folder.join("raftq").join(name))
}

/// Makes a client that shows and knows all this.
///
/// # Errors
/// A [`Failure`]: something is damaged, or a file that others can read.
pub fn client() -> Result<Builder, Failure> {
    let token = find()?.map(|token| token.expose().to_owned()).unwrap_or_default();
    Ok(Client::builder().token(token).encryption(encryption()?).local_auth(wants_local_auth()))
}

/// Finds what a load shows, which speaks the protocol itself.
///
/// # Errors
/// As [`client`].
pub fn access() -> Result<Access, Failure> {
    Ok(Access { token: find()?, tls: encryption()? })
}

/// Makes what encrypts connections, if there is an authority.
///
/// # Errors
/// A [`Failure`]: a file that was named is missing, or a certificate is damaged.
pub fn encryption() -> Result<Option<Connector>, Failure> {
    // Empty, it says that there is none, whatever the settings have.
    let named = std::env::var_os("RAFTQ_CA").map(PathBuf::from);
    if named.as_ref().is_some_and(|path| path.as_os_str().is_empty()) {
        return Ok(None);
    }
    let read = |variable: &str, path: &Path| {
        let text = fs::read(path);
        text.map_err(|error| Failure::usage(format!("{variable}: {}: {error}", path.display())))
    };
    let own = said("RAFTQ_CERT").map(PathBuf::from);
    let (path, ca, own) = match named {
        Some(path) => (path.clone(), read("RAFTQ_CA", &path)?, own),
        None => match setting(KNOWN).and_then(|path| Some((fs::read(&path).ok()?, path))) {
            // What is among the settings belongs together.
            Some((ca, path)) => (path, ca, own.or_else(|| setting(OWN).filter(|own| own.exists()))),
            None if own.is_none() => return Ok(None),
            None => {
                let text = "RAFTQ_CERT is of no use without RAFTQ_CA, the certificate of the cluster's authority";
                return Err(Failure::usage(text));
            }
        },
    };
    let own = own.map(|own| Ok((read("RAFTQ_CERT", &own)?, key_of(&own)?, own))).transpose()?;
    let own = own.filter(|(pem, _, path)| !is_over(pem, path));
    let shown = own.as_ref().map(|(pem, key, _)| (pem.as_slice(), key.as_slice()));
    let connector = Connector::new(&ca, shown).map_err(|why| {
        let own = own.as_ref().map(|(.., own)| format!(", {}", own.display())).unwrap_or_default();
        Failure::new(Exit::Failure, format!("{}{own}: {why}", path.display()))
    })?;
    Ok(Some(connector))
}

/// Reads the key of a certificate: that of a node is in a file beside it.
fn key_of(certificate: &Path) -> Result<Vec<u8>, Failure> {
    let beside = certificate.with_extension("key");
    let path = if beside.exists() { &*beside } else { certificate };
    refuse_shared(path)?;
    let key = fs::read(path);
    key.map_err(|error| Failure::usage(format!("RAFTQ_CERT: {}: {error}", path.display())))
}

/// Tells whether a certificate is good no more, and says so: nobody would let in who shows it.
fn is_over(pem: &[u8], path: &Path) -> bool {
    let until = good_until(pem).unwrap_or(i64::MAX);
    let is_over = i64::try_from(clock::wall().0 / 1000).is_ok_and(|now| until < now);
    if is_over {
        narrate(&format!(
            "raftq: {} has expired, and is not shown: raftq cert --help",
            path.display()
        ));
    }
    is_over
}

/// Finds the token, if there is one.
///
/// # Errors
/// A [`Failure`]: it is damaged, or a file that others can read.
fn find() -> Result<Option<Secret>, Failure> {
    if let Some(token) = said("RAFTQ_TOKEN") {
        let text = token.to_string_lossy();
        return checked(&Secret::new(text.trim()), "RAFTQ_TOKEN").map(Some);
    }
    if let Some(path) = said("RAFTQ_TOKEN_FILE") {
        let path = PathBuf::from(path);
        let missing =
            || Failure::usage(format!("RAFTQ_TOKEN_FILE: there is no {}", path.display()));
        return read(&path)?.ok_or_else(missing).map(Some);
    }
    setting("token").map_or(Ok(None), |path| read(&path))
}

fn checked(token: &Secret, from: &str) -> Result<Secret, Failure> {
    match secret::fault(token) {
        None => Ok(token.clone()),
        Some(fault) => Err(Failure::usage(format!("{from}: {fault}"))
            .hint("A token is made by: raftq token add NAME")),
    }
}

/// Refuses a secret that others than its owner can read.
fn refuse_shared(path: &Path) -> Result<(), Failure> {
    let failed = |why: String| Failure::new(Exit::Failure, format!("{}: {why}", path.display()));
    let mode = fs::metadata(path).map_err(|error| failed(error.to_string()))?.mode();
    if mode & OTHERS == 0 {
        return Ok(());
    }
    let hint = format!("Keep it to yourself: chmod 600 {}", path.display());
    Err(failed("others can read this secret, and use it".into()).hint(hint))
}

/// Reads a token from a file; `None` if there is no such file, or this user may not read it.
fn read(path: &Path) -> Result<Option<Secret>, Failure> {
    let Ok(file) = File::open(path) else { return Ok(None) };
    refuse_shared(path)?;
    let mut bytes = Vec::new();
    let read = file.take(BYTES_MAX).read_to_end(&mut bytes);
    read.map_err(|error| Failure::new(Exit::Failure, format!("{}: {error}", path.display())))?;
    // Editors add line ends, marks and, in UTF-16, zeros; none of them is in a token.
    let text: String = bytes.into_iter().filter(u8::is_ascii_graphic).map(char::from).collect();
    checked(&Secret::new(&text), &path.display().to_string()).map(Some)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn a_token_is_read_as_people_save_it_unless_others_can_read_it_too() {
        let path = std::env::temp_dir().join(format!("raftq-token-{}", std::process::id()));
        let mut rng = fastrand::Rng::with_seed(1);
        let token = secret::make(|| rng.u8(..));
        let text = token.expose();
        let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let forms = [
            format!("{text}\r\n").into_bytes(),
            format!("\u{feff}{text}").into_bytes(),
            [vec![0xFF, 0xFE], wide].concat(),
        ];
        for form in forms {
            fs::write(&path, form).unwrap();
            fs::set_permissions(&path, PermissionsExt::from_mode(0o600)).unwrap();
            assert_eq!(read(&path).unwrap(), Some(token.clone()));
        }
        // S8: a secret that others can read is none.
        fs::set_permissions(&path, PermissionsExt::from_mode(0o640)).unwrap();
        assert!(read(&path).unwrap_err().hints[0].contains("chmod 600"));
        fs::remove_file(&path).unwrap();
        assert_eq!(read(&path), Ok(None));
    }
}
