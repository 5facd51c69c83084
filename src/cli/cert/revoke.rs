//! `cert revoke`: revokes every client certificate with a given name.

use std::path::Path;
use std::time::Duration;

use clap::Args;

use crate::cli::cert::ca_directory::{parse_client_name, read_text_file};
use crate::cli::support::addresses::Target;
use crate::cli::support::exit::{Exit, Failure, Outcome, narrate};
use crate::cli::support::session::Session;
use crate::format::values::Addresses;
use crate::jobs::access::{KeyChange, TokenId};
use crate::transport::tls::{client_name_in, node_of};

/// Options of `cert revoke`.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct RevokeArgs {
    /// The name that was given to `cert client`, or a certificate file that contains the name. A
    /// value with a dot or a slash is treated as a file.
    #[arg(value_name = "NAME|FILE")]
    certificate: String,

    // This is the only `cert` command that contacts the cluster, so it opens its own session.
    #[arg(from_global)]
    addrs: Option<Addresses>,
    #[arg(from_global)]
    timeout: Option<Duration>,
}

pub(in crate::cli) fn run(args: &RevokeArgs) -> Outcome {
    let name = resolve_certificate_name(&args.certificate)?;
    let target = Target::from_env(args.addrs.as_ref())?;
    let session = Session::open(target, args.timeout, false)?;
    session.change_keys(KeyChange::Revoke(TokenId::for_certificate(&name)))?;
    narrate(&format!("raftq: every client certificate named {name} is revoked permanently"));
    Ok(Exit::Ok)
}

fn resolve_certificate_name(value: &str) -> Result<String, Failure> {
    if !value.contains(['.', '/']) {
        let invalid = |why| Failure::usage(format!("invalid name `{value}`: expected {why}"));
        return parse_client_name(value).map_err(invalid);
    }
    let pem = read_text_file(Path::new(value))?;
    // Check for a node name first. Connection authentication uses the same order.
    if let Some(node) = node_of(pem.as_bytes()) {
        return Err(Failure::usage(format!("{value} is the certificate of node {node}"))
            .hint(format!("To revoke it, remove the node: raftq cluster remove {node}")));
    }
    client_name_in(pem.as_bytes()).ok_or_else(|| {
        Failure::usage(format!("{value} contains no certificate named NAME.client.raftq"))
    })
}
