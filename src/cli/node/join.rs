//! `node --join TICKET`: fetches a certificate and expands the ticket into options.

use std::ffi::OsString;
use std::fs;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use sha2::{Digest, Sha256};

use crate::cli::cert::ca_directory::install_node_cert;
use crate::cli::node::ticket_address::{self, PeersEntry};
use crate::cli::support::credentials::{KNOWN, setting};
use crate::cli::support::deadline::Deadline;
use crate::cli::support::exit::{Exit, Failure, narrate};
use crate::cli::support::owned_files::create_private_dir;
use crate::cli::support::user_settings::save_credentials_or_warn;
use crate::client::http::one_request;
use crate::format::ticket::{Asked, BEGINNING, Given, Ticket};
use crate::net::tls::{CA, CERTIFICATE};
use crate::transport::certificates;
use crate::transport::inspection::fetch_node_cert_expiries;
use crate::transport::tls::{Connector, first_certificate};
use crate::types::NodeId;
use crate::worker::hung_paths;

/// Timeout for the certificate request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// How long to wait for the inviting node to load its reissued certificate.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(5);

/// Pause between handshakes while waiting for the reload.
const RELOAD_PAUSE: Duration = Duration::from_millis(250);

/// Expands a ticket in the command line into options, and fetches its certificate. A command line
/// without a ticket is returned unchanged.
pub fn expand(args: Vec<OsString>) -> Result<Vec<OsString>, Failure> {
    if find_subcommand(&args) != Some("node") {
        return Ok(args);
    }
    let given = |name: &str| {
        let with_value = format!("{name}=");
        let mut rest = args.iter();
        while let Some(arg) = rest.next() {
            if arg == name {
                return rest.next().cloned();
            }
            if let Some(value) = arg.to_str().and_then(|arg| arg.strip_prefix(&with_value)) {
                return Some(value.into());
            }
        }
        None
    };
    let (mut whole, values) = take_join_args(&args);
    let (tickets, mut addrs): (Vec<_>, Vec<_>) =
        values.into_iter().partition(|it| looks_like_ticket_or_file(it));
    let Some(ticket) = tickets.last() else { return Ok(args) };
    let ticket = match ticket.strip_prefix('@') {
        Some(file) => {
            hung_paths::run_and_warn_if_slow("the ticket", Path::new(file), || read_ticket(ticket))?
        }
        None => read_ticket(ticket)?,
    };
    let own = ticket.own_address().ok_or_else(|| Failure::usage("the ticket has no address"))?;
    let joins =
        ticket.joins_at.is_some() || !addrs.is_empty() || args.iter().any(|arg| arg == "--replace");
    if joins {
        addrs.push(ticket.at.clone());
        whole.extend(["--join".into(), addrs.join(",").into()]);
    }
    let mut add = |name: &str, value: OsString| {
        if given(name).is_none() {
            whole.extend([name.into(), value]);
        }
    };
    let listen = given("--listen")
        .map_or_else(|| listen_address(own), |it| it.to_string_lossy().into_owned());
    add("--id", ticket.node.to_string().into());
    add("--listen", listen.clone().into());
    if !joins {
        add("--peers", ticket.peers.clone().into());
    }
    if let Some(data) = given("--data") {
        // Strip a trailing slash.
        let mut beside = Path::new(&data).components().collect::<PathBuf>().into_os_string();
        beside.push("-tls");
        let tls = given("--tls").unwrap_or(beside);
        let (data, tls_dir) = (Path::new(&data), Path::new(&tls));
        hung_paths::wait_for_file_system("--data", data);
        hung_paths::wait_for_file_system("--tls", tls_dir);
        if !tls_dir.join(CERTIFICATE).exists() {
            let settings = setting(KNOWN).unwrap_or_default();
            let save_settings = redeem_join_ticket(&ticket, tls_dir)?;
            hung_paths::run_with_path_timeout("the setting", &settings, save_settings);
            print_certificate_location(&ticket, tls_dir);
        }
        // If `--peers` is given explicitly, a bootstrap node takes its address from that list.
        if given("--advertise").is_none() && (joins || given("--peers").is_none()) {
            let entry = given("--peers").and_then(|it| PeersEntry::find(it.to_str()?, &ticket));
            let addr =
                ticket_address::choose_advertised_address(own, entry, &listen, data, tls_dir);
            add("--advertise", addr.into());
        }
        add("--tls", tls);
    }
    Ok(whole)
}

/// Removes every `--join` from a command line. Returns the other arguments and the `--join` values.
fn take_join_args(args: &[OsString]) -> (Vec<OsString>, Vec<String>) {
    let (mut rest, mut values, mut args) = (Vec::new(), Vec::new(), args.iter());
    while let Some(arg) = args.next() {
        let value = match arg.to_str() {
            Some("--join") => args.next().and_then(|value| value.to_str()),
            word => word.and_then(|word| word.strip_prefix("--join=")),
        };
        match value {
            Some(value) => values.extend(value.split(',').map(str::to_owned)),
            None => rest.push(arg.clone()),
        }
    }
    (rest, values)
}

/// Returns whether the text is a ticket or `@FILE`. An address contains a colon or is short.
fn looks_like_ticket_or_file(text: &str) -> bool {
    text.starts_with('@') || (!text.contains(':') && (text.contains(BEGINNING) || text.len() > 80))
}

/// Returns the subcommand: the first word that is neither an option nor an option's value.
fn find_subcommand(args: &[OsString]) -> Option<&str> {
    let mut words = args.iter().skip(1).map(|arg| arg.to_str());
    while let Some(word) = words.next()? {
        match word {
            "--addrs" | "--timeout" => drop(words.next()),
            option if option.starts_with('-') => {}
            verb => return Some(verb),
        }
    }
    None
}

/// Returns the listen address for an advertised address. A host name is replaced by a wildcard,
/// because a host may resolve its own name to 127.0.1.1.
fn listen_address(own: &str) -> String {
    let is_address = own.parse::<SocketAddr>().is_ok();
    let Some((_, port)) = own.rsplit_once(':').filter(|_| !is_address) else { return own.into() };
    let found: Vec<SocketAddr> = own.to_socket_addrs().into_iter().flatten().collect();
    let is_v6 = !found.is_empty() && found.iter().all(SocketAddr::is_ipv6);
    if is_v6 { format!("[::]:{port}") } else { format!("0.0.0.0:{port}") }
}

/// Parses a ticket, or reads it from a file if the text is `@FILE`.
pub(in crate::cli) fn read_ticket(text: &str) -> Result<Ticket, Failure> {
    let text = match text.strip_prefix('@') {
        None => text.to_owned(),
        Some(path) => fs::File::open(path)
            .and_then(crate::text::read)
            .map_err(|error| Failure::usage(format!("cannot read the ticket {path}: {error}")))?,
    };
    Ticket::parse(&text).map_err(Failure::usage)
}

/// Gets a certificate for the node's directory and for the user's settings.
pub(in crate::cli) fn fetch_and_install_certificate(
    ticket: &Ticket,
    dir: &Path,
) -> Result<(), Failure> {
    let save_settings = redeem_join_ticket(ticket, dir)?;
    save_settings();
    print_certificate_location(ticket, dir);
    Ok(())
}

fn print_certificate_location(ticket: &Ticket, dir: &Path) {
    narrate(&format!("raftq: node {} has its certificate, in {}", ticket.node, dir.display()));
}

/// Requests a certificate, and saves it with a locally generated private key. Returns a function
/// that also saves both in the user's settings.
fn redeem_join_ticket(
    ticket: &Ticket,
    dir: &Path,
) -> Result<impl FnOnce() + Clone + Send + use<>, Failure> {
    // Fail before the ticket is used up.
    create_private_dir(dir)?;
    let (request, key) = certificates::request().map_err(Failure::other)?;
    let asked = Asked { secret: hex::encode(&ticket.secret), request };
    let body = serde_json::to_string(&asked).map_err(|error| Failure::other(error.to_string()))?;
    let tls = Connector::pinned(&ticket.authority).map_err(Failure::other)?;
    await_certificate_reload(&ticket.at, &tls);
    let answered = one_request::ask(&ticket.at, "/join", Some(&body), Some(&tls), REQUEST_TIMEOUT);
    let answer = match answered {
        Ok((200, answer)) => answer,
        Err(why) => {
            let text = format!("{} issued no certificate: {}", ticket.at, why.trim());
            return Err(Failure::new(Exit::Unreachable, text)
                .hint(
                    "The node whose TLS directory issued the ticket must be running at that \
                    address",
                )
                .hint(
                    "If it has moved, first run: raftq cluster invite ITS-ID --at \
                    HOST:PORT --tls DIR",
                )
                .hint(
                    "If it is gone, copy ca.key, peers and joined into the --tls directory of a \
                    running node, and run raftq cluster invite on that host",
                ));
        }
        Ok((_, why)) => {
            let text = format!("{} issued no certificate: {}", ticket.at, why.trim());
            let hint = "A ticket can be used once and expires after an hour. To get a new ticket: \
                     raftq cluster invite";
            return Err(Failure::new(Exit::Unreachable, text).hint(hint));
        }
    };
    let given: Given = serde_json::from_str(&answer).map_err(|error| {
        Failure::other(format!("{} sent an invalid response: {error}", ticket.at))
    })?;
    let shown = first_certificate(given.authority.as_bytes()).unwrap_or_default();
    if Sha256::digest(shown).as_slice() != ticket.authority {
        return Err(Failure::other(format!(
            "{} sent a CA that does not match the ticket",
            ticket.at
        )));
    }
    install_node_cert(dir, NodeId(ticket.node), &given.authority, &given.certificate, &key)?;
    let folder = dir.display();
    let otherwise = format!("RAFTQ_CA={folder}/{CA} RAFTQ_CERT={folder}/{CERTIFICATE}");
    let (authority, own) = (given.authority, given.certificate + &key);
    Ok(move || save_credentials_or_warn(&authority, &own, &otherwise))
}

/// Waits until `tls` accepts the certificate of the node at `addr`. Stops early if the node is
/// down.
fn await_certificate_reload(addr: &str, tls: &Connector) {
    let deadline = Deadline::after(Some(RELOAD_TIMEOUT));
    let is_up = || fetch_node_cert_expiries(&[addr], RELOAD_TIMEOUT).iter().any(Option::is_some);
    let is_rejected =
        || one_request::ask(addr, "/healthz", None, Some(tls), REQUEST_TIMEOUT).is_err();
    while !deadline.has_passed() && is_up() && is_rejected() {
        std::thread::sleep(RELOAD_PAUSE);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_file_may_have_a_byte_order_mark() {
        let ticket = Ticket {
            node: 2,
            peers: String::new(),
            at: "10.0.0.1:7101".into(),
            authority: vec![7; 32],
            secret: vec![9; 16],
            joins_at: None,
        };
        let text = format!("\u{feff}{}\r\n", ticket.to_text().unwrap());
        let path = std::env::temp_dir().join(format!("raftq-marked-ticket-{}", std::process::id()));
        let read = |bytes: Vec<u8>| {
            fs::write(&path, bytes).unwrap();
            let result = read_ticket(&format!("@{}", path.display()));
            fs::remove_file(&path).unwrap();
            result.map(|it| it == ticket).map_err(|failure| failure.message)
        };
        assert_eq!(read(text.encode_utf16().flat_map(u16::to_le_bytes).collect()), Ok(true));
        assert_eq!(read(text.into_bytes()), Ok(true));
        assert!(read(b"\n\xe4".to_vec()).unwrap_err().contains("line 2 is not UTF-8"));
    }

    #[test]
    fn subcommand_and_listen_address_are_found_in_arguments() {
        let verb_of = |line: &str| {
            let args: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            find_subcommand(&args).map(ToOwned::to_owned)
        };
        assert_eq!(verb_of("raftq --json --timeout 5s node --join x").as_deref(), Some("node"));
        assert_eq!(verb_of("raftq submit -- node --join x").as_deref(), Some("submit"));
        assert_eq!(verb_of("raftq --help"), None);
        assert_eq!(listen_address("10.0.0.2:7101"), "10.0.0.2:7101");
        assert_eq!(listen_address("localhost:7101"), "0.0.0.0:7101");
    }
}
