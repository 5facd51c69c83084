//! An HTTP request in progress, with its caller's rights and access to the cluster.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use async_lock::Semaphore;
use bytes::Bytes;
use encoding_rs::UTF_8;
use http_body_util::BodyExt;
use hyper::Method;
use hyper::body::{Body, Incoming};
use hyper::header::HeaderMap;
use serde::de::DeserializeOwned;

use crate::client::client::{CallOptions, Client, REQUEST_TIMEOUT};
use crate::format::input_limits;
use crate::format::values;
use crate::jobs::access::Pass;
use crate::net::auth::job_token::AttemptId;
use crate::net::replica_queries;
use crate::net::shared::{Budget, Ctx, Hold};
use crate::tasks::spawn_blocking;
use crate::text::{self, InvalidText};
use crate::types::{Index, JobId};
use crate::web::query::Query;
use crate::web::response;
use crate::web::state::Inner;
use crate::wire::message::{Refusal, Reply, Request};
use crate::wire::rights;

/// Maximum size of a request body. The limit fits the largest payload with every byte escaped, plus
/// the other fields.
pub const BODY_BYTES_MAX: usize = (6 << 20) + (64 << 10);

/// An authenticated request.
pub struct Call {
    pub ctx: Arc<Ctx>,
    pub site: Arc<Inner>,
    pub pass: Arc<Pass>,
    /// The attempt whose job token the caller presented. `pass` then has more rights than that.
    pub(crate) job_token: Option<AttemptId>,
    /// Sends requests to the leader on behalf of the caller.
    pub client: Client,
    pub method: Method,
    /// The path, not decoded.
    pub path: String,
    /// The decoded path parameters.
    pub named: Vec<String>,
    /// The parameters that are not consumed yet.
    pub query: Query,
    /// The raw query string.
    pub uri_query: String,
    pub headers: HeaderMap,
    /// `None` once it has been read.
    pub body: Option<Incoming>,
    /// The body's memory reservations, held until the response.
    pub holds: Vec<Hold>,
}

/// Maximum body size that is parsed inline. Larger bodies are parsed on a blocking thread.
const INLINE_PARSE_BYTES_MAX: usize = 64 << 10;

/// Maximum number of larger bodies that are parsed concurrently. A parser makes several copies.
const PARSERS_MAX: usize = 2;

static PARSERS: Semaphore = Semaphore::new(PARSERS_MAX);

/// The approximate memory of one parsed JSON value.
const VALUE_BYTES: usize = 64;

/// A body up to this size is not counted, and neither is a parsed form up to the second size. A
/// worker's heartbeats therefore get through while large requests are rejected.
const FREE_BODY_BYTES: usize = 16 << 10;
const FREE_PARSED_BYTES: usize = 64 << 10;

/// Returns how much of the budget may be in use with a request for `path`. Workers get more than
/// other callers, because their requests keep leases and drain the queue. The rest is for frames,
/// which include the requests that are forwarded to this node, and must fit the largest one.
fn memory_limit_for_path(budget: &Budget, path: &str) -> usize {
    let (whole, eighth) = (budget.bytes_max(), budget.bytes_max() / 8);
    let for_workers = whole.saturating_sub(eighth.max(crate::wire::frame::BODY_BYTES_MAX));
    let is_worker = path.starts_with("/api/v1/workers/") || path == "/api/v1/jobs:save-checkpoints";
    if is_worker { for_workers.max(6 * eighth) } else { 6 * eighth }
}

/// Reserves the memory of a parsed form. One that exceeds half of the share is served without
/// another of its kind.
fn reserve_parsed_body_memory(
    budget: &Budget,
    share: usize,
    bytes: usize,
) -> Result<Hold, Refusal> {
    if bytes / 2 > budget.bytes_max() {
        let text = "the request needs more memory than this node has for it: send it in parts";
        return Err(Refusal::invalid(text));
    }
    let counted = if bytes > FREE_PARSED_BYTES { bytes.min(share / 2 + 1) } else { 0 };
    budget.reserve_with_limit_override(counted, share).ok_or_else(busy_error)
}

fn busy_error() -> Refusal {
    Refusal::exhausted("this node is receiving too many request bodies", 1000)
}

impl Call {
    /// Parses the first path parameter.
    pub fn name<T: std::str::FromStr<Err: std::fmt::Display>>(&self) -> Result<T, Refusal> {
        let name = self.named.first().map(String::as_str).unwrap_or_default();
        name.parse().map_err(|error: T::Err| Refusal::invalid(format!("{name:?}: {error}")))
    }

    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Sends a request to the cluster. After an error the outcome may be unknown.
    pub async fn ask(&self, request: Request) -> Result<Reply, Refusal> {
        Ok(self.client.call(request, CallOptions::timeout(REQUEST_TIMEOUT)).await?)
    }

    /// Sends a request to this node on behalf of the caller. The node may delay its response by up
    /// to `wait`.
    pub async fn ask_here(&self, request: Request, wait: Duration) -> Result<Reply, Refusal> {
        rights::check(&self.pass, &request)?;
        replica_queries::reply(&self.ctx, rights::signed(&self.pass, request), wait).await
    }

    fn memory_limit(&self) -> usize {
        memory_limit_for_path(&self.ctx.bytes_partial, &self.path)
    }

    /// Reads the body. The frame timeout and the shared budget for partial requests both apply.
    pub async fn body(&mut self) -> Result<Bytes, Refusal> {
        let Some(mut body) = self.body.take() else { return Ok(Bytes::new()) };
        let too_long =
            || Refusal::invalid(format!("the body must be at most {BODY_BYTES_MAX} bytes"));
        if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
            return Err(too_long());
        }
        let declared = body.size_hint().exact().and_then(|bytes| usize::try_from(bytes).ok());
        let share = self.memory_limit();
        let (budget, holds, mut whole) = (&self.ctx.bytes_partial, &mut self.holds, Vec::new());
        let read = async move {
            while let Some(frame) = body.frame().await {
                let broke = |error| Refusal::invalid(format!("cannot read the body: {error}"));
                let Ok(data) = frame.map_err(broke)?.into_data() else { continue };
                let needed = whole.len() + data.len();
                if needed > BODY_BYTES_MAX {
                    return Err(too_long());
                }
                // Reserve per growth of the buffer, because a body may arrive one byte at a time.
                if needed > whole.capacity() {
                    let capacity = (2 * needed).min(declared.unwrap_or(BODY_BYTES_MAX)).max(needed);
                    let counted = capacity.saturating_sub(whole.capacity().max(FREE_BODY_BYTES));
                    holds.push(
                        budget
                            .reserve_with_limit_override(counted, share)
                            .ok_or_else(busy_error)?,
                    );
                    whole.reserve_exact(capacity - whole.len());
                }
                whole.extend_from_slice(&data);
            }
            Ok(Bytes::from(whole))
        };
        let read = async_std::future::timeout(self.ctx.config.patience.frame, read).await;
        read.unwrap_or_else(|_late| Err(response::slow_body_error()))
    }

    /// Reserves memory for what was built from the body, until the response.
    pub(in crate::web) fn reserve_memory(&mut self, bytes: usize) -> Result<(), Refusal> {
        let (budget, share) = (&self.ctx.bytes_partial, self.memory_limit());
        // A request must fit once it is the only one.
        let left = share.saturating_sub(self.holds.iter().map(Hold::bytes).sum());
        self.holds.push(reserve_parsed_body_memory(budget, share, bytes.min(left))?);
        Ok(())
    }

    /// Parses the body as a JSON object. An empty body counts as `{}`.
    pub async fn object<T: DeserializeOwned + Send + 'static>(&mut self) -> Result<T, Refusal> {
        self.parse_object_with(parse_json).await
    }

    /// Like [`Call::object`], with another parser.
    pub(in crate::web) async fn parse_object_with<T: Send + 'static>(
        &mut self,
        parser: fn(&[u8]) -> serde_json::Result<T>,
    ) -> Result<T, Refusal> {
        self.decode_and_parse_object(text::decode, parser).await
    }

    /// Like [`Call::object`], but U+FFFD replaces invalid UTF-8.
    pub(in crate::web) async fn lossy_object<T: DeserializeOwned + Send + 'static>(
        &mut self,
    ) -> Result<T, Refusal> {
        self.decode_and_parse_object(|body| Ok(UTF_8.decode(body).0), parse_json).await
    }

    async fn decode_and_parse_object<T: Send + 'static>(
        &mut self,
        decode: fn(&[u8]) -> Result<Cow<'_, str>, InvalidText>,
        parser: fn(&[u8]) -> serde_json::Result<T>,
    ) -> Result<T, Refusal> {
        let (budget, share) = (self.ctx.bytes_partial.clone(), self.memory_limit());
        let parsed = self.read_and_parse_body(move |body| {
            let invalid = |why: String| Refusal::invalid(format!("invalid body: {why}"));
            let text = decode(body).map_err(|error| invalid(error.to_string()))?;
            let body = text.as_bytes();
            // serde would assign the items of a list to the fields of a struct.
            if body.trim_ascii_start().starts_with(b"[") {
                return Err(invalid("expected a JSON object, not a list".into()));
            }
            let values = input_limits::check_streamed_json_limits(body)
                .map_err(invalid)?
                .min(body.len() / 2);
            let hold = reserve_parsed_body_memory(&budget, share, values * VALUE_BYTES)?;
            let body = if body.trim_ascii().is_empty() { b"{}" } else { body };
            Ok((parser(body).map_err(|error| invalid(error.to_string()))?, hold))
        });
        let (object, hold) = parsed.await?;
        self.holds.push(hold);
        Ok(object)
    }

    /// Reads the body, and parses it without delaying other requests.
    pub(in crate::web) async fn read_and_parse_body<T: Send + 'static>(
        &mut self,
        parser: impl FnOnce(&[u8]) -> Result<T, Refusal> + Send + 'static,
    ) -> Result<T, Refusal> {
        let body = self.body().await?;
        if body.len() <= INLINE_PARSE_BYTES_MAX {
            return parser(&body);
        }
        // The blocking task owns the permit, because the caller may be cancelled.
        let permit = PARSERS.acquire().await;
        let (parsed, _permit) = spawn_blocking(move || (parser(&body), permit)).await;
        parsed
    }
}

/// Parses JSON. An error names the key with the invalid value. Tracking keys is slow, so it is done
/// in a second pass, only after an error.
pub(in crate::web) fn parse_json<T: DeserializeOwned>(body: &[u8]) -> serde_json::Result<T> {
    serde_json::from_slice(body).map_err(|error| {
        let mut body = serde_json::Deserializer::from_slice(body);
        match serde_path_to_error::deserialize::<_, T>(&mut body) {
            Err(located) if error.is_data() => serde::de::Error::custom(located),
            Ok(_) | Err(_) => error,
        }
    })
}

#[must_use]
pub fn new_id() -> JobId {
    crate::client::job::new_id()
}

/// Maximum wait that a caller may request.
pub const WAIT_MAX: Duration = Duration::from_secs(30);

/// Returns a requested wait in milliseconds, capped at the maximum.
#[must_use]
pub fn wait_ms(wait: Option<Duration>) -> u64 {
    let wait = wait.unwrap_or_default().min(WAIT_MAX);
    u64::try_from(wait.as_millis()).unwrap_or_default()
}

/// Parses the `wait` key of a request body, and returns it as [`wait_ms`] does.
pub(in crate::web) fn parse_wait_ms(wait: Option<&str>) -> Result<u64, Refusal> {
    let wait = wait.map(values::duration).transpose();
    Ok(wait_ms(wait.map_err(|why| Refusal::invalid(format!("wait: {why}")))?))
}

/// Returns this node's last published applied index.
#[must_use]
pub fn applied(ctx: &Ctx) -> Index {
    Index(ctx.metrics().applied_index.value())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_memory_budget_admits_one_large_job_list_at_a_time() {
        let budget = Budget::new(128 << 20);
        let share = 96 << 20;
        for bytes in [9000 * 153 * VALUE_BYTES, BODY_BYTES_MAX / 2 * VALUE_BYTES] {
            let _first = reserve_parsed_body_memory(&budget, share, bytes).unwrap();
            assert!(
                reserve_parsed_body_memory(&budget, share, bytes)
                    .is_err_and(|refusal| refusal.is_retryable())
            );
            assert!(
                reserve_parsed_body_memory(&budget, share, input_limits::VALUES_MAX * VALUE_BYTES)
                    .is_ok()
            );
        }
    }

    #[test]
    fn worker_routes_get_a_larger_share_of_the_memory_budget() {
        let shares = |mib: usize| {
            let budget = Budget::new(mib << 20);
            ["/api/v1/jobs", "/api/v1/workers/a:report"]
                .map(|path| memory_limit_for_path(&budget, path) >> 20)
        };
        assert_eq!([shares(24), shares(128)], [[18, 20], [96, 112]]);
    }

    #[test]
    fn exhausted_http_memory_budget_still_admits_small_requests_and_binary_frames() {
        let budget = Budget::new(24 << 20);
        let share = 18 << 20;
        let _bodies = budget.hold(share).unwrap();
        assert!(reserve_parsed_body_memory(&budget, share, FREE_PARSED_BYTES).is_ok());
        assert!(reserve_parsed_body_memory(&budget, share, FREE_PARSED_BYTES + 1).is_err());
        assert!(budget.hold(crate::wire::frame::BODY_BYTES_MAX).is_some());
        assert!(
            reserve_parsed_body_memory(&budget, share, 49 << 20)
                .is_err_and(|refusal| !refusal.is_retryable())
        );
    }
}
