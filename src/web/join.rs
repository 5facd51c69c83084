//! Issues a node certificate in exchange for a single-use ticket. Only the ticket's hash is stored.

use std::fs;
use std::io;
use std::path::Path;

use async_std::future::timeout;
use http_body_util::{BodyExt, Limited};
use hyper::StatusCode;

use crate::format::ticket::{Asked, Given, Invitation, file_name};
use crate::net::http::messages::{Request, Response, text};
use crate::net::shared::Ctx;
use crate::net::tls::{CA, CA_KEY, INVITATIONS};
use crate::tasks::spawn_blocking;
use crate::transport::certificates::{Authority, Pair};
use crate::transport::tls::{CaBundle, split_certificates};
use crate::types::{Millis, NodeId};
use crate::web::response;

const BODY_BYTES_MAX: usize = 16 << 10;

const NO_TICKET: &str = "this ticket is invalid, expired or already used\n";

pub(super) async fn handle_join_request(ctx: &Ctx, request: Request) -> Response {
    let Some(tls) = &ctx.shared.tls else {
        return text(StatusCode::NOT_FOUND, "this node has no certificates\n");
    };
    let body = Limited::new(request.into_body(), BODY_BYTES_MAX).collect();
    let Ok(body) = timeout(ctx.config.patience.frame, body).await else {
        return text(
            StatusCode::REQUEST_TIMEOUT,
            "the certificate request did not arrive in time\n",
        );
    };
    let asked = body.ok().and_then(|body| serde_json::from_slice::<Asked>(&body.to_bytes()).ok());
    let Some(asked) = asked else {
        return text(StatusCode::BAD_REQUEST, "invalid certificate request\n");
    };
    let (dir, now) = (tls.dir().to_owned(), (ctx.shared.wall)());
    match spawn_blocking(move || redeem_ticket_for_certificate(&dir, &asked, now)).await {
        Ok(given) => response::json(StatusCode::OK, &given),
        Err(why) => {
            log::warn!("rejected a certificate request: {}", why.trim());
            text(StatusCode::FORBIDDEN, why)
        }
    }
}

fn redeem_ticket_for_certificate(dir: &Path, asked: &Asked, now: Millis) -> Result<Given, String> {
    let secret =
        hex::decode(&asked.secret).ok().filter(|secret| secret.len() >= 16).ok_or(NO_TICKET)?;
    let path = dir.join(INVITATIONS).join(file_name(&secret));
    let written = fs::read(&path).map_err(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            log::error!("cannot read the invitation {}: {error}", path.display());
        }
        NO_TICKET
    })?;
    let invitation: Invitation = serde_json::from_slice(&written).map_err(|_damaged| NO_TICKET)?;
    if now.0 > invitation.until_ms {
        return Err(NO_TICKET.into());
    }
    let describe_error = |error: io::Error| format!("cannot read ca.crt or ca.key: {error}\n");
    let pair = Pair {
        certificate: fs::read_to_string(dir.join(CA)).map_err(describe_error)?,
        key: fs::read_to_string(dir.join(CA_KEY)).map_err(describe_error)?,
    };
    let node = NodeId(invitation.node);
    let made = Authority::new(&pair)?.node_for(&asked.request, node, &invitation.host, now)?;
    let bundle = pair.certificate.as_bytes();
    let certificate = made + split_certificates(bundle)?.first().map_or("", String::as_str);
    let verified = CaBundle::new(bundle)?.verify_node(certificate.as_bytes());
    verified.map_err(|why| format!("the new certificate would be invalid: {why}\n"))?;
    // Removing the file claims the ticket, so only one of two concurrent requests succeeds.
    fs::remove_file(&path).map_err(|_taken| NO_TICKET)?;
    // Otherwise a power cut could make the ticket valid again.
    if let Err(error) = fs::File::open(dir.join(INVITATIONS)).and_then(|dir| dir.sync_all()) {
        log::warn!("cannot sync the removal of {}: {error}", path.display());
    }
    log::info!("issued a certificate to node {node}");
    Ok(Given { certificate, authority: pair.certificate })
}
