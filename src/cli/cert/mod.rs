//! The `cert` subcommand and `cluster invite`: issue certificates, and tickets for new nodes.

pub(super) mod ca_directory;
mod install;
mod revoke;
mod rotate;

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use sha2::{Digest, Sha256};

use crate::cli::cert::ca_directory::{
    CaDirectory, host_of, parse_client_name, read_certificates, read_text_file,
};
use crate::cli::cert::install::InstallArgs;
use crate::cli::cert::revoke::RevokeArgs;
use crate::cli::cert::rotate::RotateStep;
use crate::cli::node::join;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::output::Out;
use crate::cli::support::owned_files::{FileAccess, create_private_dir, write_synced_files};
use crate::clock;
use crate::format::ticket::{GOOD_MS, Invitation, Ticket, file_name};
use crate::format::values::{self, Peers};
use crate::net::handshake::peer_list;
use crate::net::tls::{
    CA, CA_KEY, CERTIFICATE, INVITATIONS, JOINED, PEERS, node_id_from_certificate,
};
use crate::transport::certificates::new_authority;
use crate::transport::tls::{CaBundle, first_certificate};
use crate::types::NodeId;

const EXAMPLES: &str = "\
Set up three hosts. On the first one, which keeps the CA:
  PEERS=1=10.0.0.1:7101,2=10.0.0.2:7101,3=10.0.0.3:7101
  raftq cert init --peers $PEERS tls
  raftq node --id 1 --listen 10.0.0.1:7101 --peers $PEERS --data data --tls tls
  raftq cluster invite 2 --tls tls           prints a ticket for node 2
On each other host, with its own ticket:
  raftq node --join TICKET --data data

Renew certificates, even if they have expired. Nodes reload them within 2 s:
  raftq cert reissue tls                     on the first host; start its node if it is down
  raftq cluster invite 2 --tls tls           on the first host, for each other node
  raftq cert renew TICKET data-tls           on the host of that node

Replace the CA: raftq cert rotate --help

`init` also writes a client certificate for your own commands. Other users need a token and a copy \
of tls/ca.crt in ~/.config/raftq. ca.crt is not secret. Procedures are in docs/certificates.md.";

/// Options of `cert`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct CertArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: CertVerb,
}

/// The subcommands of `cert`.
#[derive(Clone, Debug, Subcommand)]
pub enum CertVerb {
    /// Create a CA (unless one exists) and the first node's certificate.
    Init(InitArgs),
    /// Renew the node certificates in the CA directory, and your own client certificate.
    Reissue {
        /// The CA directory, which contains ca.key.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Renew a node's certificate on a host that does not have the CA, using a ticket from `raftq
    /// cluster invite`.
    Renew {
        /// The ticket. Use @FILE to read it from a file, or - to read it from standard input.
        #[arg(value_name = "TICKET")]
        ticket: String,
        /// The node's --tls directory.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Write NAME.pem, a client certificate with admin rights. To use it, set RAFTQ_CERT=NAME.pem.
    Client {
        /// The holder's name, which is recorded in the log.
        #[arg(value_name = "NAME", value_parser = parse_client_name)]
        name: String,
        /// The CA directory, which contains ca.key.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Permanently revoke all client certificates with the given name, including future ones.
    ///
    /// Names ignore case. You cannot revoke the certificate that you are using. `cert init`,
    /// `reissue` and `rotate switch` name your certificate after your user. If you revoke that
    /// name, install another certificate after each of these commands.
    Revoke(RevokeArgs),
    /// Replace the CA of a running cluster, in three steps.
    #[command(subcommand)]
    Rotate(RotateStep),
    /// Replace ca.crt atomically, unless that would invalidate node.crt or client.pem in the same
    /// directory.
    ///
    /// This also updates ~/.config/raftq if those settings are for the same cluster.
    InstallCa(InstallArgs),
    /// Replace client.pem atomically, if the new certificate verifies against ca.crt in the same
    /// directory.
    InstallClient(InstallArgs),
}

/// Options of `cert init`.
#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// All nodes of the cluster, in the same format as `node --peers`.
    #[arg(long, value_name = "1=HOST:PORT,...", value_parser = values::peers)]
    pub peers: Peers,

    /// The node to issue a certificate for [default: the node named in DIR/node.crt, or else the
    /// first peer].
    #[arg(long, value_name = "N", value_parser = values::number)]
    pub id: Option<u64>,

    /// Issue certificates for all nodes into DIR/node-N, to be copied to their hosts by hand.
    #[arg(long)]
    pub all: bool,

    /// The output directory, created if missing.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}

/// Options of `cluster invite`.
#[derive(Clone, Debug, Args)]
pub struct InviteArgs {
    /// The id of the node to invite.
    #[arg(value_name = "N", value_parser = values::count)]
    pub node: u64,

    /// The node's address. It is required if the node is new or has moved.
    #[arg(long, value_name = "HOST:PORT", value_parser = values::address)]
    pub at: Option<String>,

    /// The directory that `raftq cert init` created. A node on this host must be using it.
    #[arg(long, value_name = "DIR")]
    pub tls: PathBuf,
}

pub fn run(args: &CertArgs, out: &mut Out) -> Outcome {
    match &args.verb {
        CertVerb::Init(args) => run_init(args),
        CertVerb::Reissue { dir } => {
            CaDirectory::open(dir)?.reissue_local_certs().map(|()| Exit::Ok)
        }
        CertVerb::Renew { ticket, dir } => run_renew(ticket, dir),
        CertVerb::Client { name, dir } => {
            let pem = CaDirectory::open(dir)?.issue_client_cert(name)?;
            let file = format!("{name}.pem");
            write_synced_files(Path::new("."), &[(&file, &pem, FileAccess::Owner)])?;
            out.line(&file)?;
            out.flush().map(|()| Exit::Ok)
        }
        CertVerb::Revoke(args) => revoke::run(args),
        CertVerb::Rotate(step) => rotate::run(step),
        CertVerb::InstallCa(args) => install::install_ca(args),
        CertVerb::InstallClient(args) => install::install_client_cert(args),
    }
}

fn run_init(args: &InitArgs) -> Outcome {
    let InitArgs { peers: Peers(peers), id, all, dir } = args;
    let first = peers.first().map(|(id, _)| *id).unwrap_or_default();
    let existing = node_id_from_certificate(dir).filter(|_| !all);
    let own = id.map(NodeId).or(existing).unwrap_or(first);
    if !peers.iter().any(|(id, _)| *id == own) {
        return Err(Failure::usage(format!("--id {own}: no such node in --peers"))
            .hint("To renew the certificate of a node that joined later: raftq cert reissue DIR"));
    }
    create_private_dir(dir)?;
    if !dir.join(CA_KEY).exists() {
        if dir.join(CA).exists() {
            let text = "there is a ca.crt but no ca.key: use the CA directory or a new directory";
            return Err(Failure::at_path(dir, text));
        }
        let new = new_authority(clock::wall()).map_err(|why| Failure::at_path(dir, why))?;
        let files =
            [(CA_KEY, &*new.key, FileAccess::Owner), (CA, &new.certificate, FileAccess::All)];
        write_synced_files(dir, &files)?;
    }
    let ca = CaDirectory::open(dir)?;
    write_synced_files(dir, &[(PEERS, &peer_list(peers), FileAccess::All)])?;
    for (id, addr) in peers.iter().filter(|(id, _)| *all || *id == own) {
        let folder = if *all { dir.join(format!("node-{id}")) } else { dir.clone() };
        ca.issue_node_cert(*id, addr, &folder)?;
    }
    ca.install_user_credentials().map(|()| Exit::Ok)
}

fn run_renew(ticket: &str, dir: &Path) -> Outcome {
    let text = if ticket == "-" { install::read_stdin()? } else { ticket.to_owned() };
    let ticket = join::read_ticket(&text)?;
    read_text_file(&dir.join(CERTIFICATE))?;
    if node_id_from_certificate(dir).is_some_and(|node| node != NodeId(ticket.node)) {
        let (node, dir) = (ticket.node, dir.display());
        let text = format!("the ticket is for node {node}, but {dir} belongs to another node");
        return Err(Failure::usage(text));
    }
    if !read_certificates(&dir.join(CA))?.iter().any(|ca| ca_fingerprint(ca) == ticket.authority) {
        let text = format!("the ticket is from a CA that is not in {}", dir.join(CA).display());
        return Err(Failure::usage(text)
            .hint("If this cluster has a new CA, install it first: raftq cert install-ca --help"));
    }
    join::fetch_and_install_certificate(&ticket, dir).map(|()| Exit::Ok)
}

/// Runs `cluster invite`: records the invitation and prints its ticket.
pub fn invite(args: &InviteArgs, out: &mut Out) -> Outcome {
    let dir = &args.tls;
    if !dir.join(CA_KEY).exists() || !dir.join(CERTIFICATE).exists() {
        return Err(cannot_invite_error(dir));
    }
    let ca = CaDirectory::open(dir)?;
    // The invited node will connect to this directory's node, and will trust only the signing CA.
    let chain = read_text_file(&dir.join(CERTIFICATE))?;
    let signer = CaBundle::new(ca.signer_certificate().as_bytes());
    signer.and_then(|signer| signer.verify_node(chain.as_bytes())).map_err(|why| {
        Failure::at_path(
            &dir.join(CERTIFICATE),
            format!(
                "the invited node would reject this \
            certificate: {why}"
            ),
        )
        .hint(format!("Renew it first: raftq cert reissue {}", dir.display()))
    })?;
    let peers = ca_directory::read_initial_nodes(dir)?;
    // A file that was written by hand has white space, which must not get into an address.
    let list = peer_list(&peers);
    let joined = record_invited_node(args)?;
    let joins_at = joined.iter().find(|(id, _)| id.0 == args.node).map(|(_, addr)| addr.clone());
    let peers = [joined, peers].concat();
    let host = peers.iter().find(|(id, _)| id.0 == args.node);
    let Some((node, addr)) = host else {
        let text = format!(
            "node {} is not among the known nodes: {list}. For a new node, add --at HOST:PORT",
            args.node
        );
        return Err(Failure::usage(text));
    };
    let at = own_address(dir, &peers)?;
    let mut secret = vec![0; 16];
    let drawn = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut secret));
    drawn.map_err(|error| Failure::other(format!("cannot read /dev/urandom: {error}")))?;
    let invitation = Invitation::new(*node, host_of(addr), clock::wall());
    let text = serde_json::to_string(&invitation).map_err(|error| Failure::at_path(dir, error))?;
    let invitations = dir.join(INVITATIONS);
    create_private_dir(&invitations)?;
    remove_expired_invitations(&invitations);
    write_synced_files(&invitations, &[(&file_name(&secret), &text, FileAccess::Owner)])?;
    let authority = ca_fingerprint(ca.signer_certificate());
    let ticket = Ticket { node: args.node, peers: list, at, authority, secret, joins_at };
    let text = ticket.to_text().map_err(|why| Failure::at_path(dir, why))?;
    narrate(&format!(
        "raftq: this ticket for node {node} can be used once and expires in {} minutes. On that \
         node's host, run: raftq node --join TICKET --data DIR (add --replace to replace a lost \
         node)",
        GOOD_MS / 60_000
    ));
    out.line(&text)?;
    out.flush().map(|()| Exit::Ok)
}

/// Explains how to get a directory that can issue tickets, for example after `cert init --all`.
fn cannot_invite_error(dir: &Path) -> Failure {
    let missing = if dir.join(CA_KEY).exists() { CERTIFICATE } else { CA_KEY };
    let text = format!(
        "cannot issue a ticket: there is no {missing}. Tickets are redeemed by a running node \
         whose --tls directory also holds the CA"
    );
    Failure::at_path(dir, text)
        .hint(format!(
            "If you ran raftq cert init --all, copy {CA_KEY} and {PEERS} from its output \
             directory into one node's --tls directory. Then run this command on that node's \
             host, with --tls set to that directory"
        ))
        .hint("If ca.key is lost, replace the CA: raftq cert rotate --help")
        .hint("If there is no CA yet: raftq cert init --help")
}

/// Records the invited node's address. Returns the nodes that joined or moved after bootstrap.
fn record_invited_node(args: &InviteArgs) -> Result<Vec<(NodeId, String)>, Failure> {
    let mut joined = ca_directory::read_joined_nodes(&args.tls)?;
    if let Some(at) = &args.at {
        joined.retain(|(id, _)| id.0 != args.node);
        joined.push((NodeId(args.node), at.clone()));
        write_synced_files(&args.tls, &[(JOINED, &peer_list(&joined), FileAccess::All)])?;
    }
    Ok(joined)
}

/// Deletes expired invitations.
fn remove_expired_invitations(invitations: &Path) {
    let files = fs::read_dir(invitations).into_iter().flatten().flatten();
    for path in files.map(|file| file.path()) {
        let invitation = fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok());
        if invitation.is_some_and(|known: Invitation| known.until_ms < clock::wall().0) {
            let _gone = fs::remove_file(&path);
        }
    }
}

/// Returns the address of the node that owns the certificate in `dir`.
fn own_address(dir: &Path, peers: &[(NodeId, String)]) -> Result<String, Failure> {
    let own = node_id_from_certificate(dir);
    let found = own.and_then(|own| peers.iter().find(|(id, _)| *id == own));
    let missing = || {
        Failure::at_path(
            &dir.join(CERTIFICATE),
            "this certificate's node is not in the \
        list of peers",
        )
    };
    found.map(|(_, addr)| addr.clone()).ok_or_else(missing)
}

/// Returns the hash by which a ticket identifies a CA.
fn ca_fingerprint(pem: &str) -> Vec<u8> {
    Sha256::digest(first_certificate(pem.as_bytes()).unwrap_or_default()).to_vec()
}
