//! The verb `cert`, and invitations: certificates for nodes, and tickets for those to come.

use std::fs::{self, File};
use std::io::Read;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use sha2::{Digest, Sha256};

use crate::cli::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::join;
use crate::cli::out::Out;
use crate::cli::own_settings::settle;
use crate::cli::owned_files::{Readers, failed, make_dir, write};
use crate::clock;
use crate::dial::certificates::{Authority, Pair, new_authority};
use crate::dial::tls::{first_certificate, node_of};
use crate::forms::ticket::{GOOD_MS, Invitation, Ticket, file_name};
use crate::forms::values::{self, Peers};
use crate::net::peer_user;
use crate::net::tls::{CA, CA_KEY, CERTIFICATE, INVITATIONS, JOINED, KEY, PEERS};
use crate::node::config::peers_text;
use crate::types::NodeId;

const EXAMPLES: &str = "\
Three machines, each node with a certificate. On the first one:
  PEERS=1=10.0.0.1:7101,2=10.0.0.2:7101,3=10.0.0.3:7101
  raftq cert init --peers $PEERS tls
  raftq node --id 1 --listen 10.0.0.1:7101 --peers $PEERS --data data --tls tls
  raftq cluster invite 2 --tls tls         prints a ticket for the second one

On the others, with the ticket of each:
  raftq node --join TICKET --data data

`init` gives you a certificate as well, so that your own commands need nothing more. Others need a token and tls/ca.crt \
(which is no secret) in ~/.config/raftq, or RAFTQ_CA=ca.crt.";

/// Options of `cert`.
#[derive(Clone, Debug, Args)]
#[command(after_help = EXAMPLES)]
pub struct CertArgs {
    /// What to do.
    #[command(subcommand)]
    pub verb: CertVerb,
}

/// What can be done with certificates.
#[derive(Clone, Debug, Subcommand)]
pub enum CertVerb {
    /// Make an authority for a cluster, and the certificate of its first node. Where there is an authority already, the
    /// certificate is made anew: send the node SIGHUP then.
    Init(InitArgs),
    /// Fetch a new certificate for a node that has one, with a ticket of `raftq cluster invite`; send the node SIGHUP then.
    Renew {
        /// The ticket; @FILE: it is in that file.
        #[arg(value_name = "TICKET")]
        ticket: String,
        /// Where the certificate of the node is.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
    /// Make a certificate for a person or a program, who may do everything with it: RAFTQ_CERT=NAME.pem.
    Client {
        /// Whose it is; the log says so of what is done with it.
        #[arg(value_name = "NAME", value_parser = client_name)]
        name: String,
        /// Where the authority is.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
    },
}

/// Options of `cert init`.
#[derive(Clone, Debug, Args)]
pub struct InitArgs {
    /// Every node of the cluster, as `node --peers` takes them.
    #[arg(long, value_name = "1=HOST:PORT,...", value_parser = values::peers)]
    pub peers: Peers,

    /// The node whose certificate it is [default: the first one].
    #[arg(long, value_name = "N", value_parser = values::number)]
    pub id: Option<u64>,

    /// Make the certificates of all nodes, each in a directory of its own (DIR/node-N), to be copied there by hand.
    #[arg(long)]
    pub all: bool,

    /// Where they go; made if it is missing.
    #[arg(value_name = "DIR")]
    pub dir: PathBuf,
}

/// Options of `cluster invite`.
#[derive(Clone, Debug, Args)]
pub struct InviteArgs {
    /// The number of the node that is to come.
    #[arg(value_name = "N", value_parser = values::count)]
    pub node: u64,

    /// Where it is reached, if it is a new node or has moved; a founder's address is known.
    #[arg(long, value_name = "HOST:PORT", value_parser = values::address)]
    pub at: Option<String>,

    /// The directory that `raftq cert init` made, with which a node of this machine runs.
    #[arg(long, value_name = "DIR")]
    pub tls: PathBuf,
}

fn client_name(text: &str) -> Result<String, String> {
    let is_plain = (1..=63).contains(&text.len())
        && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
        && !text.starts_with('-')
        && !text.ends_with('-');
    if is_plain { Ok(text.into()) } else { Err("1 to 63 letters, digits and dashes".into()) }
}

fn read(path: &Path) -> Result<String, Failure> {
    fs::read_to_string(path).map_err(|error| failed(path, &error))
}

/// Reads the authority of a directory.
fn authority(dir: &Path) -> Result<(Authority, Pair), Failure> {
    let pair = Pair { certificate: read(&dir.join(CA))?, key: read(&dir.join(CA_KEY))? };
    let authority = Authority::new(&pair).map_err(|why| failed(&dir.join(CA_KEY), &why))?;
    Ok((authority, pair))
}

/// Runs `cert`.
///
/// # Errors
/// A [`Failure`]: a file cannot be read or written.
pub fn run(args: &CertArgs, out: &mut Out) -> Outcome {
    match &args.verb {
        CertVerb::Init(args) => init(args),
        CertVerb::Renew { ticket, dir } => {
            let ticket = join::read(ticket)?;
            let known = fs::read(dir.join(CERTIFICATE)).map_err(|error| failed(dir, &error))?;
            if node_of(&known) != Some(NodeId(ticket.node)) {
                let text = format!(
                    "the ticket is for node {}, and {} is another one's",
                    ticket.node,
                    dir.display()
                );
                return Err(Failure::usage(text));
            }
            join::fetch(&ticket, dir)?;
            Ok(Exit::Ok)
        }
        CertVerb::Client { name, dir } => {
            let (authority, _) = authority(dir)?;
            let made = authority.client(name, clock::wall()).map_err(|why| failed(dir, &why))?;
            let file = format!("{name}.pem");
            let text = format!("{}{}", made.certificate, made.key);
            write(Path::new("."), &[(&file, &text, Readers::Owner)])?;
            out.line(&file)?;
            out.flush().map(|()| Exit::Ok)
        }
    }
}

fn init(args: &InitArgs) -> Outcome {
    let InitArgs { peers: Peers(peers), id, all, dir } = args;
    make_dir(dir)?;
    if !dir.join(CA_KEY).exists() {
        if dir.join(CA).exists() {
            let text = "there is an authority without its key: use the directory in which it was made, or an empty one";
            return Err(failed(dir, &text));
        }
        let new = new_authority(clock::wall()).map_err(|why| failed(dir, &why))?;
        let files = [(CA_KEY, &*new.key, Readers::Owner), (CA, &new.certificate, Readers::All)];
        write(dir, &files)?;
    }
    let (authority, pair) = authority(dir)?;
    let list: Vec<String> = peers.iter().map(|(id, addr)| format!("{id}={addr}")).collect();
    write(dir, &[(PEERS, &list.join(","), Readers::All)])?;
    let first = peers.first().map(|(id, _)| id.0).unwrap_or_default();
    let own = NodeId(id.unwrap_or(first));
    if !peers.iter().any(|(id, _)| *id == own) {
        return Err(Failure::usage(format!("--id {own}: no such node in --peers")));
    }
    for (id, addr) in peers.iter().filter(|(id, _)| *all || *id == own) {
        let host = addr.rsplit_once(':').map_or(addr.as_str(), |(host, _)| host);
        let folder = if *all { dir.join(format!("node-{id}")) } else { dir.clone() };
        make_dir(&folder)?;
        let made = authority.node(*id, host, clock::wall()).map_err(|why| failed(&folder, &why))?;
        // Whoever has a ticket knows the authority by its hash, and takes it from here.
        let certificate = made.certificate + &pair.certificate;
        let files = [
            (CA, &*pair.certificate, Readers::All),
            (KEY, &made.key, Readers::Owner),
            (CERTIFICATE, &certificate, Readers::All),
        ];
        write(&folder, &files)?;
        narrate(&format!(
            "raftq: node {id} has a certificate for a year: --tls {}",
            folder.display()
        ));
    }
    let own = authority.client(&user_name(), clock::wall()).map_err(|why| failed(dir, &why))?;
    let dir = dir.display();
    let otherwise =
        format!("raftq cert client NAME {dir}, and RAFTQ_CA={dir}/{CA} RAFTQ_CERT=NAME.pem");
    settle(&pair.certificate, &(own.certificate + &own.key), &otherwise);
    Ok(Exit::Ok)
}

/// Returns the name of this user, as far as a certificate can have it.
fn user_name() -> String {
    let name = peer_user::name_of(rustix::process::geteuid().as_raw());
    client_name(&name).unwrap_or_else(|_other_letters| "operator".into())
}

/// Runs `cluster invite`: writes down what the secret of a ticket is good for, and prints the ticket.
///
/// # Errors
/// A [`Failure`]: the directory has no authority, or the node is not in its list.
pub fn invite(args: &InviteArgs, out: &mut Out) -> Outcome {
    let dir = &args.tls;
    let (_, pair) = authority(dir).map_err(|failure| {
        failure.hint("Tickets are made where the authority is: raftq cert init --help")
    })?;
    let list = read(&dir.join(PEERS))?;
    let Peers(peers) = values::peers(&list).map_err(|why| failed(&dir.join(PEERS), &why))?;
    let joined = joined(args)?;
    let joins_at = joined.iter().find(|(id, _)| id.0 == args.node).map(|(_, addr)| addr.clone());
    let peers = [joined, peers].concat();
    let host = peers.iter().find(|(id, _)| id.0 == args.node);
    let Some((node, addr)) = host else {
        let text = format!(
            "node {} is not among those for which there are certificates: {list}. For a new node, say where it is: --at HOST:PORT",
            args.node
        );
        return Err(Failure::usage(text));
    };
    let at = own_address(dir, &peers)?;
    let mut secret = vec![0; 16];
    let drawn = File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut secret));
    drawn.map_err(|error| Failure::new(Exit::Failure, format!("no random numbers: {error}")))?;
    let host = addr.rsplit_once(':').map_or(addr.as_str(), |(host, _)| host);
    let invitation = Invitation::new(*node, host, clock::wall());
    let text = serde_json::to_string(&invitation).map_err(|error| failed(dir, &error))?;
    let invitations = dir.join(INVITATIONS);
    make_dir(&invitations)?;
    forget_expired(&invitations);
    write(&invitations, &[(&file_name(&secret), &text, Readers::Owner)])?;
    let authority = Sha256::digest(certificate_bytes(&pair.certificate)).to_vec();
    let ticket = Ticket { node: args.node, peers: list, at, authority, secret, joins_at };
    let text = ticket.to_text().map_err(|why| failed(dir, &why))?;
    narrate(&format!(
        "raftq: a ticket for node {node}, good once and for {} minutes. On its machine: raftq node --join TICKET --data DIR",
        GOOD_MS / 60_000
    ));
    out.line(&text)?;
    out.flush().map(|()| Exit::Ok)
}

/// Returns the nodes that came or moved after the founding, and writes down the one that is invited to.
fn joined(args: &InviteArgs) -> Result<Vec<(NodeId, String)>, Failure> {
    let path = args.tls.join(JOINED);
    let mut joined = match path.exists() {
        true => values::peers(&read(&path)?).map_err(|why| failed(&path, &why))?.0,
        false => Vec::new(),
    };
    if let Some(at) = &args.at {
        joined.retain(|(id, _)| id.0 != args.node);
        joined.push((NodeId(args.node), at.clone()));
        write(&args.tls, &[(JOINED, &peers_text(&joined), Readers::All)])?;
    }
    Ok(joined)
}

/// Takes away invitations that nobody has followed in time.
fn forget_expired(invitations: &Path) {
    let files = fs::read_dir(invitations).into_iter().flatten().flatten();
    for path in files.map(|file| file.path()) {
        let invitation = fs::read(&path).ok().and_then(|text| serde_json::from_slice(&text).ok());
        if invitation.is_some_and(|known: Invitation| known.until_ms < clock::wall().0) {
            let _gone = fs::remove_file(&path);
        }
    }
}

/// Returns the address of the node whose certificate is in a directory.
fn own_address(dir: &Path, peers: &[(NodeId, String)]) -> Result<String, Failure> {
    let certificate = read(&dir.join(CERTIFICATE))?;
    let own = node_of(certificate.as_bytes());
    let found = own.and_then(|own| peers.iter().find(|(id, _)| *id == own));
    let missing = || failed(&dir.join(CERTIFICATE), &"it is that of no node in the list");
    found.map(|(_, addr)| addr.clone()).ok_or_else(missing)
}

fn certificate_bytes(pem: &str) -> Vec<u8> {
    first_certificate(pem.as_bytes()).unwrap_or_default()
}
