//! A CA with arbitrary dates, and helpers that run the program.

use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    date_time_ymd,
};

use super::harness::{Cluster, scratch};
use crate::support::binary::raftq_binary;

pub const HOUR: i64 = 3600;
pub const DAY: i64 = 24 * HOUR;

/// Start and end of a validity period, in seconds from now.
pub type Period = (i64, i64);

pub const FRESH: Period = (-HOUR, 100 * DAY);

/// Text that no certificate or key file may end with, and a part of the resulting error.
pub const UNSUPPORTED: [(&str, &str); 4] = [
    ("-----BEGIN X509 CRL-----\nMAA=\n-----END X509 CRL-----\n", "revocation list"),
    ("text-----BEGIN X509 CRL-----\r\nMAA=\r\n-----END X509 CRL-----", "revocation list"),
    ("-----BEGIN PKCS7-----\nMAA=\n-----END PKCS7-----\n", "unsupported PEM block (PKCS7)"),
    ("\x30\x03\x06\x01\x2a", "binary data"),
];

/// Text that OpenSSL may write before a certificate or key.
pub const PREAMBLE: &str =
    "subject=Zoë\n-----BEGIN EC PARAMETERS-----\nBggqhkjOPQMBBw==\n-----END EC PARAMETERS-----\n";

/// A certificate chain and its key, in PEM.
pub struct Leaf {
    pub chain: String,
    pub key: String,
}

/// A CA like one that an operator supplies.
pub struct Ca {
    pub certificate: String,
    pub key: String,
    issuer: Issuer<'static, KeyPair>,
}

fn params(names: &[&str], common_name: &str, (start, end): Period) -> CertificateParams {
    let at = |offset: i64| {
        let seconds = (raftq::clock::wall().0 / 1000).checked_add_signed(offset).unwrap();
        date_time_ymd(1970, 1, 1) + Duration::from_secs(seconds)
    };
    let names: Vec<String> = names.iter().map(ToString::to_string).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = (at(start), at(end));
    params
}

impl Ca {
    pub fn new(name: &str, period: Period, parent: Option<&Self>) -> Self {
        let mut params = params(&[], name, period);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().unwrap();
        let certificate = match parent {
            Some(parent) => params.signed_by(&key, &parent.issuer),
            None => params.self_signed(&key),
        };
        let certificate = certificate.unwrap().pem();
        Self { certificate, key: key.serialize_pem(), issuer: Issuer::new(params, key) }
    }

    /// Loads the CA that `cert init` created in `dir`.
    pub fn load(dir: &Path) -> Self {
        let (certificate, key) = (read(dir.join("ca.crt")), read(dir.join("ca.key")));
        let issuer = Issuer::from_ca_cert_pem(&certificate, KeyPair::from_pem(&key).unwrap());
        Self { issuer: issuer.unwrap(), certificate, key }
    }

    pub fn leaf(&self, name: &str, period: Period, usages: &[ExtendedKeyUsagePurpose]) -> Leaf {
        let mut params = params(&[name], name, period);
        params.extended_key_usages = usages.to_vec();
        let key = KeyPair::generate().unwrap();
        let chain = params.signed_by(&key, &self.issuer).unwrap().pem();
        Leaf { chain, key: key.serialize_pem() }
    }

    pub fn node(&self, id: usize, period: Period) -> Leaf {
        self.leaf(&format!("{id}.node.raftq"), period, &[ServerAuth, ClientAuth])
    }

    /// Returns the contents of a `client.pem`.
    pub fn client(&self, name: &str) -> String {
        let leaf = self.leaf(&format!("{name}.client.raftq"), FRESH, &[ClientAuth]);
        leaf.chain + &leaf.key
    }
}

impl Leaf {
    pub fn install(&self, dir: &Path) {
        put(dir.join("node.key"), &self.key);
        put(dir.join("node.crt"), &self.chain);
    }
}

/// Replaces a file atomically, with mode 0600.
pub fn put(path: impl AsRef<Path>, contents: &str) {
    let (path, new) = (path.as_ref(), path.as_ref().with_extension("tmp"));
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    fs::write(&new, contents).unwrap();
    fs::set_permissions(&new, Permissions::from_mode(0o600)).unwrap();
    fs::rename(new, path).unwrap();
}

pub fn read(path: impl AsRef<Path>) -> String {
    fs::read_to_string(path).unwrap()
}

/// Asserts the exit code, and returns stdout followed by stderr.
#[track_caller]
pub fn exits(code: i32, output: &Output) -> String {
    let text = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

#[track_caller]
pub fn assert_contains(text: &str, part: &str) {
    assert!(text.contains(part), "{part:?} is not in:\n{text}");
}

/// Returns the `--tls` directory of a node of an encrypted cluster.
pub fn tls_dir(cluster: &Cluster, id: usize) -> PathBuf {
    cluster.tls().join(format!("node-{id}"))
}

/// Returns a metric of a node, or `None` if the node does not report it.
pub fn metric(cluster: &Cluster, id: usize, name: &str) -> Option<i64> {
    let page = get(cluster, id, "/metrics");
    page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok())
}

/// Fetches a page in plain text, as the node's own user can.
pub fn get(cluster: &Cluster, id: usize, path: &str) -> String {
    cluster.text(id, &format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n"))
}

/// Returns a command that inherits no raftq settings from the developer.
pub fn command(program: impl AsRef<OsStr>, settings: &Path) -> Command {
    let mut command = Command::new(program);
    for (name, _) in std::env::vars().filter(|(name, _)| name.starts_with("RAFTQ_")) {
        command.env_remove(name);
    }
    command.env("XDG_CONFIG_HOME", settings).stdin(Stdio::null());
    command
}

/// A temporary working directory.
pub struct Folder(pub PathBuf);

impl Folder {
    pub fn new(name: &str) -> Self {
        Self(scratch(name))
    }

    /// Runs the program in this directory; `line` is split at spaces.
    pub fn raftq(&self, line: &str) -> Output {
        let mut timeout = command("timeout", &self.0.join("settings"));
        timeout.args(["30", raftq_binary()]).args(line.split(' '));
        timeout.current_dir(&self.0).output().unwrap()
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            eprintln!("{} is left behind: {error}", self.0.display());
        }
    }
}

/// A process that is killed on drop.
pub struct Process(pub Child);

impl Process {
    pub fn is_running(&mut self) -> bool {
        self.0.try_wait().unwrap().is_none()
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        if let Err(error) = self.0.kill().and_then(|()| self.0.wait()) {
            eprintln!("process {} is left behind: {error}", self.0.id());
        }
    }
}

pub const NODE: &str = "listen = '127.0.0.1:1'\ndata = 'data'\ntls = 'tls'\n";

pub const FOUNDER: &str = "id = 1\npeers = ['1=127.0.0.1:1']\n";

/// Returns a folder with the config file and certificates of node 1.
pub fn configured(ca: &Ca) -> Folder {
    let folder = Folder::new("verification");
    put(folder.0.join("node.toml"), &format!("{NODE}{FOUNDER}"));
    put(folder.0.join("tls/ca.crt"), &ca.certificate);
    ca.node(1, FRESH).install(&folder.0.join("tls"));
    folder
}
