//! Serves HTTP/1. This module handles `/metrics`, `/healthz` and `/readyz`, and passes all other
//! paths to the node's [`Site`](crate::net::shared::Site).

mod hyper_io;
pub mod messages;
pub(crate) mod unsent;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine};
use futures::future::{Either, select};
use futures::{AsyncWriteExt, FutureExt};
use hyper::body::Body;
use hyper::header::{
    ALLOW, AUTHORIZATION, CONNECTION, CONTENT_TYPE, HOST, HeaderMap, HeaderName, HeaderValue,
    RETRY_AFTER, WWW_AUTHENTICATE,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, StatusCode};

use crate::jobs::access::Secret;
use crate::jobs::token_format;
use crate::net::auth::Caller;
use crate::net::auth::job_token::AttemptId;
use crate::net::auth::login;
use crate::net::connection::{linger, within};
use crate::net::http::hyper_io::{Clock, Socket};
use crate::net::http::messages::{Admitted, Request, Response, text, while_admitted};
use crate::net::metrics::on_scrape;
use crate::net::shared::{Ctx, Patience, Shared};
use crate::net::stalls::StallEpoch;
use crate::phrases::NOT_READY;
use crate::transport::stream::Stream;
use crate::types::TICK_MS;
use crate::wire::message::{Code, Refusal, Request as Message};
use crate::wire::rights;

/// Maximum size of a request head. A larger head gets status 431. The limit is generous because
/// browsers send the cookies of every port on the host.
pub const HEAD_BYTES_MAX: usize = 32 << 10;

/// Timeout for an idle connection and for a request head. Responses advertise a timeout, so that
/// clients avoid reusing a connection that is about to close.
const IDLE_TIMEOUT: Duration = Duration::from_secs(20);

/// The advertised timeout, which is slightly shorter.
const ADVERTISED_IDLE_TIMEOUT: &str = "timeout=15";

const KEEP_ALIVE: HeaderName = HeaderName::from_static("keep-alive");

/// Headers that mark a request as forwarded by a proxy.
const PROXY_HEADERS: [&str; 7] = [
    "forwarded",
    "via",
    "x-forwarded-for",
    "x-forwarded-host",
    "x-forwarded-port",
    "x-forwarded-proto",
    "x-real-ip",
];

/// The preface of HTTP/2 with prior knowledge, which is not supported.
const HTTP_2_PREFACE: &[u8] = b"PRI * HTTP/2.0";

/// The Raft thread is unhealthy after this long without a turn. Turns normally run every 10 ms.
const TURN_MS_MAX: u64 = 3_000;

/// Serves a connection whose first bytes have already been read. Later input is never parsed as a
/// text-mode command. This stops a web page from sending such commands through a browser.
///
/// If `is_reserved` is true, the node is full and serves only the monitoring endpoints.
///
/// The input may have waited `since` an earlier epoch.
pub(super) async fn serve_connection(
    ctx: &Arc<Ctx>,
    stream: Stream,
    since: StallEpoch,
    caller: Caller,
    received: Vec<u8>,
    is_reserved: bool,
) {
    let Some(place) = ctx.http.take() else {
        ctx.metrics().connections_refused.raise();
        return refuse(ctx, stream, "503 Service Unavailable", "too many connections").await;
    };
    if received.starts_with(HTTP_2_PREFACE) {
        return refuse(ctx, stream, "400 Bad Request", "this node speaks HTTP/1.1").await;
    }
    let mut last = stream.clone();
    let socket = Socket::new(stream, received, since, ctx.config.patience.write);
    let exchange = socket.request_tracker();
    let is_still_sending = &AtomicBool::new(false);
    let service = service_fn(|mut request: Request| {
        let (ctx, exchange, caller) = (Arc::clone(ctx), exchange.clone(), caller.clone());
        request.extensions_mut().insert(exchange.start_request());
        async move {
            let is_large =
                request.body().size_hint().upper().is_none_or(|it| it > HEAD_BYTES_MAX as u64);
            let mut answer = respond(ctx, request, caller, is_reserved).await;
            let is_deferred = matches!(
                answer.status(),
                StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE
            );
            is_still_sending.store(is_large && is_deferred, Ordering::Relaxed);
            if is_large && is_deferred || answer.status() == StatusCode::REQUEST_TIMEOUT {
                answer.headers_mut().remove(KEEP_ALIVE);
                answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            exchange.mark_response_ready();
            Ok::<_, Infallible>(answer)
        }
    });
    let mut connection = http1::Builder::new()
        .timer(Clock)
        .header_read_timeout(IDLE_TIMEOUT)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(2 * HEAD_BYTES_MAX)
        .keep_alive(!is_reserved)
        .title_case_headers(true)
        .serve_connection(socket, service);
    let draining = ctx.stop.draining();
    let ended = match select(&mut connection, Box::pin(draining.recv())).await {
        Either::Left((ended, _)) => ended,
        Either::Right(_) => {
            Pin::new(&mut connection).graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        log::debug!("an HTTP connection ended: {error}");
    }
    drop(place);
    // Many clients read the response only after they have sent the whole body. If the connection
    // closed earlier, they would not learn that they may retry.
    let Patience { frame, linger: briefly, .. } = ctx.config.patience;
    linger(&mut last, if is_still_sending.load(Ordering::Relaxed) { frame } else { briefly }).await;
}

/// Rejects a connection with a short response, without reading its requests.
pub async fn refuse(ctx: &Ctx, mut stream: Stream, status: &str, why: &str) {
    let later = if status.starts_with("503") { "Retry-After: 1\r\n" } else { "" };
    let now = i64::try_from((ctx.shared.wall)().0)
        .ok()
        .and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    let date = now.unwrap_or_default().strftime("%a, %d %b %Y %H:%M:%S GMT").to_string();
    let text = format!(
        "HTTP/1.1 {status}\r\nDate: {date}\r\n{later}Content-Type: text/plain; charset=utf-8\r\nContent-Length: {}\r\n\
         Connection: close\r\n\r\n{why}\n",
        why.len() + 1
    );
    let written = within(ctx.config.patience.write, async {
        stream.write_all(text.as_bytes()).await?;
        stream.flush().await
    });
    if let Err(error) = written.await {
        log::debug!("cannot send the rejection of an HTTP connection: {error}");
    }
    linger(&mut stream, ctx.config.patience.linger).await;
}

async fn respond(
    ctx: Arc<Ctx>,
    mut request: Request,
    caller: Caller,
    is_reserved: bool,
) -> Response {
    ctx.metrics().http_requests.raise();
    if request.headers().get_all(HOST).iter().count() > 1 {
        // RFC 9112 §3.2: a proxy and this node could each use a different `Host` header.
        let mut no = text(StatusCode::BAD_REQUEST, "the request has more than one Host header\n");
        no.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
        return no;
    }
    let token = token_from_headers(request.headers());
    let is_proxied = PROXY_HEADERS.iter().any(|name| request.headers().contains_key(*name));
    let caller = if is_proxied { caller.without_uid() } else { caller };
    let admitted = Admitted(match request.uri().path() {
        // Probes must never wait for the Raft thread.
        "/healthz" | "/readyz" => ctx.shared.admit(&caller, None),
        "/metrics" => {
            let admitted = login::authenticate(&ctx, &caller, token.as_ref()).await;
            let auth = &ctx.shared.auth;
            admitted.or_else(|no| {
                auth.authenticate_for_metrics(&caller, token.as_ref(), (ctx.shared.wall)())
                    .ok_or(no)
            })
        }
        _ => login::authenticate(&ctx, &caller, token.as_ref()).await,
    });
    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let pass = admitted.0.as_ref().ok().filter(|pass| AttemptId::from_pass(pass).is_none());
    let mut ended =
        pass.and_then(|pass| ctx.shared.auth.ended(&caller, token, pass, ctx.shared.wall));
    // A request without a host was probably typed by hand, so its sender expects the connection to
    // close. The RFC requires status 400, but the first release accepted such requests and probes
    // rely on that.
    let is_by_hand = !request.headers().contains_key(HOST) && request.uri().host().is_none();
    let mut answer = match (serve_monitoring(&ctx, &request, &admitted).await, &ctx.shared.site) {
        (Some(answer), _) => answer,
        (None, Some(site)) if !is_reserved => {
            request.extensions_mut().insert(admitted);
            site.answer(Arc::clone(&ctx), request).await
        }
        (None, Some(_)) => {
            text(StatusCode::SERVICE_UNAVAILABLE, "this node has too many connections\n")
        }
        (None, None) => text(StatusCode::NOT_FOUND, "try /metrics, /healthz or /readyz\n"),
    };
    if is_read && ended.as_mut().is_some_and(|ended| ended.now_or_never().is_some()) {
        (answer, ended) = (rejection_response(&ctx.shared.auth.disconnect_reason()), None);
    }
    let headers = answer.headers_mut();
    if is_by_hand {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    } else if !headers.contains_key(CONNECTION) {
        headers.insert(KEEP_ALIVE, HeaderValue::from_static(ADVERTISED_IDLE_TIMEOUT));
    }
    if let Some(ended) = ended {
        answer = answer.map(|body| while_admitted(body, ended));
    }
    if answer.status() == StatusCode::SERVICE_UNAVAILABLE {
        answer.headers_mut().entry(RETRY_AFTER).or_insert(const { HeaderValue::from_static("1") });
    }
    answer
}

/// Returns the `Bearer` token or the `Basic` password. `Basic` lets a browser prompt for the token.
///
/// A token in another place counts as malformed, because its sender did not mean to use the rights
/// of a caller without one. Other credentials may be those of a proxy's own login.
fn token_from_headers(headers: &HeaderMap) -> Option<Secret> {
    let header = String::from_utf8_lossy(headers.get(AUTHORIZATION)?.as_bytes());
    let (scheme, rest) = header.split_once(' ').unwrap_or((&header, ""));
    if scheme.eq_ignore_ascii_case("bearer") {
        return Some(Secret::new(rest.trim()));
    }
    let login = BASE64_STANDARD.decode(rest.trim()).ok();
    match login.filter(|_| scheme.eq_ignore_ascii_case("basic")) {
        Some(login) => {
            let login = String::from_utf8_lossy(&login);
            let (_name, password) = login.split_once(':').unwrap_or_default();
            login.contains(token_format::TOKEN_PREFIX).then(|| Secret::new(password))
        }
        None => header.contains(token_format::TOKEN_PREFIX).then(|| Secret::new("")),
    }
}

/// Serves the monitoring endpoints. They are polled rarely, so the connection is closed after the
/// response.
async fn serve_monitoring(ctx: &Ctx, request: &Request, admitted: &Admitted) -> Option<Response> {
    let shared = &ctx.shared;
    let mut answer = match request.uri().path() {
        "/metrics" | "/healthz" | "/readyz"
            if !matches!(*request.method(), Method::GET | Method::HEAD) =>
        {
            let mut no = text(StatusCode::METHOD_NOT_ALLOWED, "only GET and HEAD are allowed\n");
            no.headers_mut().insert(ALLOW, HeaderValue::from_static("GET, HEAD"));
            no
        }
        "/metrics" => match authorize_metrics(shared, admitted) {
            Ok(()) => {
                let is_prometheus =
                    request.headers().contains_key("x-prometheus-scrape-timeout-seconds");
                let may_read_jobs = check_cluster_read_permission(admitted).is_ok();
                let scraper = on_scrape::Scraper { is_prometheus, may_read_jobs };
                let all = metrics(shared, true) + &on_scrape::render(ctx, scraper).await;
                let mut page = text(StatusCode::OK, all);
                let kind = HeaderValue::from_static("text/plain; version=0.0.4; charset=utf-8");
                page.headers_mut().insert(CONTENT_TYPE, kind);
                page
            }
            Err(refusal) => rejection_response(&refusal),
        },
        "/healthz" => match health(shared) {
            Ok(()) => text(StatusCode::OK, "ok\n"),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
        },
        "/readyz" => match readiness(shared).and_then(|()| match request.uri().query() {
            Some("promoted") => check_promoted(shared),
            Some(_) | None => Ok(()),
        }) {
            Ok(()) => text(StatusCode::OK, "ready\n"),
            Err(reason) => text(StatusCode::SERVICE_UNAVAILABLE, format!("{NOT_READY}{reason}\n")),
        },
        _ => return None,
    };
    answer.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    Some(answer)
}

/// Turns a failed authentication or authorization into a plain-text response.
fn rejection_response(refusal: &Refusal) -> Response {
    let status = if refusal.code == Code::Unauthenticated {
        StatusCode::UNAUTHORIZED
    } else if refusal.is_retryable() {
        StatusCode::SERVICE_UNAVAILABLE
    } else {
        StatusCode::FORBIDDEN
    };
    let mut response = text(status, format!("{}\n", refusal.message));
    response.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    response
}

/// The metrics need authorization because they reveal the names of queues and tasks.
fn authorize_metrics(shared: &Shared, admitted: &Admitted) -> Result<(), Refusal> {
    if shared.auth.shows_metrics() {
        return Ok(());
    }
    check_cluster_read_permission(admitted)
}

fn check_cluster_read_permission(admitted: &Admitted) -> Result<(), Refusal> {
    rights::check(admitted.0.as_ref().map_err(Clone::clone)?, &Message::ListWorkers)
}

/// Returns the metrics as Prometheus text. A scrape resets the recent maxima.
#[must_use]
pub fn metrics(shared: &Shared, scrape: bool) -> String {
    let waiting = u64::try_from(shared.inbox.proposals_waiting()).unwrap_or(u64::MAX);
    shared.metrics.proposals_waiting.set(waiting);
    shared.metrics.render(scrape)
}

/// Checks that the Raft thread is running. A node without a quorum is healthy, because restarting
/// it would not help.
pub fn health(shared: &Shared) -> Result<(), String> {
    let turned_at = shared.metrics.turned_at.value();
    let silent_ms = (shared.clock)().0.saturating_sub(turned_at).saturating_mul(TICK_MS);
    if shared.metrics.turns.count() == 0 {
        Err("the Raft thread has not started".into())
    } else if silent_ms > TURN_MS_MAX {
        Err(format!("the Raft thread has not run for {:?}", Duration::from_millis(silent_ms)))
    } else {
        Ok(())
    }
}

/// Checks that the node votes or observes. A learner serves requests, but no commit waits for it.
fn check_promoted(shared: &Shared) -> Result<(), String> {
    let view = shared.view.load();
    match view.configuration.member(view.node) {
        Some(own) if own.is_voter || own.is_observer => Ok(()),
        Some(_) | None => Err("a learner, which votes once it has kept up for 10 s".into()),
    }
}

/// Checks that the node has caught up with a leader that can commit.
pub fn readiness(shared: &Shared) -> Result<(), String> {
    let view = shared.view.load();
    if view.stopping {
        Err("stopping".into())
    } else if view.ready {
        match shared.view.commit_stall_ms.value() / 1000 {
            0 => Ok(()),
            seconds => Err(format!("no entry has committed for {seconds} s")),
        }
    } else if view.healing {
        Err("healing: synced data was lost and is still being recovered".into())
    } else if view.leader.is_none() {
        Err(format!("no leader is known in term {}", view.term))
    } else {
        Err("catching up with the leader".into())
    }
}
