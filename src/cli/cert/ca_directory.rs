//! Manages a cluster's CA directory and issues certificates from the CA.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cli::support::exit::{Failure, narrate};
use crate::cli::support::owned_files::{FileAccess, create_private_dir, write_synced_files};
use crate::cli::support::user_settings::save_credentials_or_warn;
use crate::clock;
use crate::collections;
use crate::format::values;
use crate::net::auth::peer_user;
use crate::net::tls::{
    CA, CA_KEY, CERTIFICATE, CertFiles, JOINED, KEY, PEERS, node_id_from_certificate,
};
use crate::transport::certificates::{Authority, Pair};
use crate::transport::expiry::format_timestamp;
use crate::transport::tls::{CaBundle, good_until, split_certificates};
use crate::types::NodeId;

/// Nodes and their addresses.
pub(in crate::cli) type Nodes = Vec<(NodeId, String)>;

/// A CA whose key matches the first certificate in `ca.crt`.
pub(in crate::cli) struct CaDirectory<'a> {
    dir: &'a Path,
    authority: Authority,
    /// The whole contents of `ca.crt`. During a rotation, the file contains two CAs.
    bundle: String,
    /// The certificate of the signing CA.
    signer: String,
}

impl<'a> CaDirectory<'a> {
    pub(in crate::cli) fn open(dir: &'a Path) -> Result<Self, Failure> {
        let pair = Pair {
            certificate: read_text_file(&dir.join(CA))?,
            key: read_text_file(&dir.join(CA_KEY))?,
        };
        let authority = Authority::new(&pair).map_err(|why| Failure::at_path(dir, why))?;
        let signer = read_certificates(&dir.join(CA))?.swap_remove(0);
        Ok(Self { dir, authority, bundle: pair.certificate, signer })
    }

    pub(super) fn signer_certificate(&self) -> &str {
        &self.signer
    }

    /// Creates and verifies a node's key and certificate, then writes both to `folder`.
    pub(super) fn issue_node_cert(
        &self,
        id: NodeId,
        addr: &str,
        folder: &Path,
    ) -> Result<(), Failure> {
        let made = self.authority.node(id, host_of(addr), clock::wall());
        let Pair { certificate, key } = made.map_err(|why| Failure::at_path(self.dir, why))?;
        // A joining node reads the CA from this chain, because its ticket has only the CA's hash.
        let chain = certificate + &self.signer;
        install_node_cert(folder, id, &self.bundle, &chain, &key)?;
        let until = format_timestamp(good_until(chain.as_bytes()).unwrap_or_default());
        let folder = folder.display();
        narrate(&format!(
            "raftq: issued a certificate for node {id}, valid until {until}: use --tls {folder}"
        ));
        Ok(())
    }

    /// Returns a new, verified client certificate followed by its key.
    pub(super) fn issue_client_cert(&self, name: &str) -> Result<String, Failure> {
        let made = self.authority.client(name, clock::wall()).and_then(|made| {
            let ca = CaBundle::new(self.bundle.as_bytes())?;
            let verified = ca.verify_client(made.certificate.as_bytes());
            verified.map_err(|why| format!("the new certificate would be invalid: {why}"))?;
            Ok(made.certificate + &made.key)
        });
        made.map_err(|why| Failure::at_path(self.dir, why))
    }

    /// Puts the CA and a new client certificate into this user's settings.
    pub(super) fn install_user_credentials(&self) -> Result<(), Failure> {
        let user = peer_user::name_of(rustix::process::geteuid().as_raw());
        let own = self
            .issue_client_cert(&parse_client_name(&user).unwrap_or_else(|_| "operator".into()))?;
        let dir = self.dir.display();
        let otherwise =
            format!("raftq cert client NAME {dir}, and RAFTQ_CA={dir}/{CA} RAFTQ_CERT=NAME.pem");
        save_credentials_or_warn(&self.bundle, &own, &otherwise);
        Ok(())
    }

    /// Replaces every node certificate in the directory, and this user's client certificate.
    pub(super) fn reissue_local_certs(&self) -> Result<(), Failure> {
        for (id, addr, folder) in find_node_certs(self.dir)? {
            self.issue_node_cert(id, &addr, &folder)?;
        }
        self.install_user_credentials()
    }
}

/// Verifies and writes a node's CA file, certificate and key.
pub(in crate::cli) fn install_node_cert(
    dir: &Path,
    id: NodeId,
    ca: &str,
    chain: &str,
    key: &str,
) -> Result<(), Failure> {
    let files = CertFiles { ca: ca.into(), certificate: chain.into(), key: key.into() };
    files.verify(dir, id).map_err(|why| {
        Failure::at_path(
            dir,
            format!("no file was changed, because the new files are invalid: {why}"),
        )
    })?;
    create_private_dir(dir)?;
    // Write the certificate last, because `node --join` assumes that the other files exist if the
    // certificate exists.
    write_synced_files(
        dir,
        &[
            (CA, ca, FileAccess::All),
            (KEY, key, FileAccess::Owner),
            (CERTIFICATE, chain, FileAccess::All),
        ],
    )
}

/// Finds node certificates in `dir` and `dir/node-N`. Returns each node's id, address and folder.
pub(super) fn find_node_certs(dir: &Path) -> Result<Vec<(NodeId, String, PathBuf)>, Failure> {
    let (nodes, own) = (read_initial_and_joined_nodes(dir)?, node_id_from_certificate(dir));
    if let Some(id) = own.filter(|own| !nodes.iter().any(|(id, _)| id == own)) {
        let text = format!(
            "this directory has a certificate for node {id}, but that node's \
            address is unknown"
        );
        let hint = format!("Record it: raftq cluster invite {id} --at HOST:PORT --tls DIR");
        return Err(Failure::at_path(dir, text).hint(hint));
    }
    let mut found = Vec::new();
    for (id, addr) in nodes {
        if own == Some(id) {
            found.push((id, addr.clone(), dir.to_owned()));
        }
        let folder = dir.join(format!("node-{id}"));
        if folder.is_dir() {
            found.push((id, addr, folder));
        }
    }
    Ok(found)
}

/// Returns all initial and invited nodes with their latest addresses.
pub(in crate::cli) fn read_initial_and_joined_nodes(dir: &Path) -> Result<Nodes, Failure> {
    let mut nodes = [read_joined_nodes(dir)?, read_initial_nodes(dir)?].concat();
    collections::sort_by_key(&mut nodes, |(id, _)| *id);
    nodes.dedup_by_key(|(id, _)| *id);
    Ok(nodes)
}

/// Returns the nodes in the file `peers`, which only `cert init` creates.
pub(super) fn read_initial_nodes(dir: &Path) -> Result<Nodes, Failure> {
    let path = dir.join(PEERS);
    read_node_list(&path).map_err(|failure| match path.exists() {
        true => failure,
        false => failure
            .hint("Only the CA directory has this file. Run this command on the host with ca.key")
            .hint(format!(
                "If that host is lost, list the remaining nodes, as in --peers: echo \
                 2=HOST:PORT,3=HOST:PORT > {}",
                path.display()
            )),
    })
}

/// Returns the nodes that joined or moved after bootstrap.
pub(in crate::cli) fn read_joined_nodes(dir: &Path) -> Result<Nodes, Failure> {
    let path = dir.join(JOINED);
    if path.exists() { read_node_list(&path) } else { Ok(Vec::new()) }
}

fn read_node_list(path: &Path) -> Result<Nodes, Failure> {
    Ok(values::peers(&read_text_file(path)?).map_err(|why| Failure::at_path(path, why))?.0)
}

/// Returns the certificates in a file; there is at least one.
pub(super) fn read_certificates(path: &Path) -> Result<Vec<String>, Failure> {
    match split_certificates(read_text_file(path)?.as_bytes()) {
        Ok(all) if all.is_empty() => Err(Failure::at_path(path, "it contains no certificate")),
        split => split.map_err(|why| Failure::at_path(path, why)),
    }
}

pub(in crate::cli) fn read_text_file(path: &Path) -> Result<String, Failure> {
    fs::File::open(path).and_then(crate::text::read).map_err(|error| Failure::at_path(path, error))
}

pub(super) fn host_of(addr: &str) -> &str {
    addr.rsplit_once(':').map_or(addr, |(host, _)| host)
}

/// Parses the name of a client certificate, which must be a DNS label.
pub(super) fn parse_client_name(text: &str) -> Result<String, String> {
    let is_label = (1..=63).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        && !text.starts_with('-')
        && !text.ends_with('-');
    if is_label { Ok(text.into()) } else { Err("1 to 63 letters, digits and dashes".into()) }
}
