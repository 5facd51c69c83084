//! Checks and routes each request for the web pages and the API.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use hyper::header::{
    ALLOW, CONTENT_SECURITY_POLICY, HeaderValue, REFERRER_POLICY, WWW_AUTHENTICATE,
    X_CONTENT_TYPE_OPTIONS,
};
use hyper::{Method, StatusCode};

use crate::client::client::Client;
use crate::jobs::access::{Pass, Role};
use crate::net::auth::job_token::AttemptId;
use crate::net::auth::login;
use crate::net::http::messages::{Admitted, Request, Response};
use crate::net::http::unsent;
use crate::net::permits::Places;
use crate::net::session::local::ThisNode;
use crate::net::shared::{Ctx, Site};
use crate::net::stalls::StallEpoch;
use crate::transport::tls::Connector;
use crate::types::JobId;
use crate::web::cluster::Cluster;
#[cfg(feature = "tls")]
use crate::web::join;
use crate::web::origin_check;
use crate::web::origin_check::Hosts;
use crate::web::pages::BacklogHistory;
use crate::web::query::Query;
use crate::web::relay_limits::RelayLimits;
use crate::web::request::Call;
use crate::web::response;
use crate::web::state::{FOLLOWERS_MAX, Inner};
use crate::web::{api, pages};
use crate::wire::message::{Code, Refusal};

const API: &str = "/api/v1/";

/// Maximum open event streams. Further clients get `RESOURCE_EXHAUSTED`.
const STREAMS_MAX: usize = 200;

/// Maximum concurrent backups. Each backup keeps an old image in memory. Further clients get
/// `RESOURCE_EXHAUSTED`.
const BACKUPS_MAX: usize = 2;

#[derive(Clone, Debug)]
pub struct SiteConfig {
    /// The addresses of the cluster's nodes, including this one.
    pub peers: Vec<String>,
    /// Additional host names of this node.
    pub names: Vec<String>,
    /// TLS for connections to the nodes, if any.
    pub tls: Option<Connector>,
}

impl SiteConfig {
    #[must_use]
    pub fn of(peers: &[String], names: &[String]) -> Self {
        Self { peers: peers.to_vec(), names: names.to_vec(), tls: None }
    }
}

/// The pages and the API of a node.
#[derive(Clone, Debug)]
pub struct Pages {
    site: Arc<Inner>,
    backlog: Arc<BacklogHistory>,
    node: Arc<ThisNode>,
}

impl Pages {
    /// Creates the site, which connects to the cluster on first use. Fails if a peer address is
    /// invalid.
    pub fn new(config: SiteConfig) -> Result<Self, String> {
        let SiteConfig { peers, names, tls } = config;
        let addresses = peers.iter().map(String::as_str);
        let hosts = Hosts::new(addresses, names.iter().map(String::as_str));
        let node = Arc::<ThisNode>::default();
        let client = Client::builder()
            .seeds(peers)
            .name(concat!("raftq http/", env!("CARGO_PKG_VERSION")))
            .tls_connector(tls)
            .local_node(Arc::<ThisNode>::clone(&node))
            .build()
            .map_err(|error| error.to_string())?;
        let site = Arc::new(Inner {
            client,
            cluster: Cluster::default(),
            streams: Places::new(STREAMS_MAX),
            followers: Places::new(FOLLOWERS_MAX),
            backups: Places::new(BACKUPS_MAX),
            hosts,
        });
        Ok(Self { site, backlog: Arc::default(), node })
    }

    /// Returns the node's client of its own cluster.
    pub(crate) fn client(&self) -> &Client {
        &self.site.client
    }

    /// Samples the backlog for the charts until the node stops.
    pub(crate) fn start_sampling(&self, ctx: &Arc<Ctx>) {
        self.backlog.start_sampling(ctx);
    }
}

impl Site for Pages {
    fn attach(&self, ctx: &Arc<Ctx>) {
        self.node.attach(ctx);
    }

    fn answer(&self, ctx: Arc<Ctx>, request: Request) -> BoxFuture<'static, Response> {
        let is_api = request.uri().path().starts_with(API);
        let (pages, is_read, budget) =
            (self.clone(), is_read_only(&request), ctx.bytes_listed.clone());
        async move {
            let answer = unsent::charge_to_budget(
                serve_request(ctx, pages, request, is_api).await,
                &budget,
                is_read,
            );
            let mut answer = answer.unwrap_or_else(|refusal| response::refused(&refusal));
            add_security_headers(&mut answer);
            answer
        }
        .boxed()
    }
}

/// Returns whether a request changes nothing, so that its response may be discarded.
fn is_read_only(request: &Request) -> bool {
    request.method().is_safe() || request.uri().path().ends_with(":wait")
}

/// Adds the security headers.
fn add_security_headers(answer: &mut Response) {
    let headers = answer.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.insert("cross-origin-resource-policy", HeaderValue::from_static("same-origin"));
    // A browser omits `Origin` from form submissions if the referrer policy forbids referrers.
    headers.insert(REFERRER_POLICY, HeaderValue::from_static("same-origin"));
    if !headers.contains_key(CONTENT_SECURITY_POLICY) {
        // Job output must never be rendered as a page.
        let nothing =
            HeaderValue::from_static("default-src 'none'; sandbox; frame-ancestors 'none'");
        headers.insert(CONTENT_SECURITY_POLICY, nothing);
    }
}

async fn serve_request(ctx: Arc<Ctx>, pages: Pages, request: Request, is_api: bool) -> Response {
    let Pages { site, backlog, .. } = pages;
    let epoch = request.extensions().get().copied().unwrap_or_else(StallEpoch::current);
    if let Err(refusal) = epoch.ensure_no_stall_since() {
        return response::with_connection_close(response::refused(&refusal));
    }
    #[cfg(feature = "tls")]
    if request.uri().path() == "/join" && request.method() == Method::POST {
        return join::handle_join_request(&ctx, request).await;
    }
    let (head, body) = request.into_parts();
    let mut allowed = origin_check::check(&head.method, &head.uri, &head.headers, &site.hosts);
    if is_api && head.method != Method::GET && allowed.is_ok() {
        allowed = origin_check::check_json(&head.headers);
    }
    if let Err((status, why)) = allowed {
        let is_malformed = status == StatusCode::UNSUPPORTED_MEDIA_TYPE;
        let code = if is_malformed { Code::InvalidArgument } else { Code::PermissionDenied };
        // Close the connection, because further requests from this client would fail too.
        return response::with_connection_close(response::refused_with(
            status,
            &Refusal::new(code, why),
        ));
    }
    let pass = match head.extensions.get() {
        Some(Admitted(Ok(pass))) => Arc::clone(pass),
        Some(Admitted(Err(refusal))) => {
            // A page asks in this way why its heartbeats have stopped, and a prompt would block it.
            let is_probe = head.method == Method::HEAD && head.uri.path() == "/ui/live";
            return reject_caller(refusal, is_api || is_probe);
        }
        None => return response::refused(&Refusal::internal("the request was not authenticated")),
    };
    let job_token = AttemptId::from_pass(&pass);
    let pass = match job_token {
        None => pass,
        Some(attempt) => {
            match authorize_job_token_route(&ctx, attempt, &head.method, head.uri.path()).await {
                // The route itself checks each element of an array.
                Ok(id) if id != attempt.job && head.uri.path().ends_with("/inputs") => pass,
                // A job token is neither an owner nor an admin, so it gets no values of variables.
                Ok(_) if is_job_itself(head.uri.path()) => {
                    Arc::new(Pass { role: Role::Reader, ..Pass::full("") })
                }
                Ok(_) => Arc::new(Pass::full("")),
                Err(refusal) => return reject_caller(&refusal, is_api),
            }
        }
    };
    let limits = match RelayLimits::from_headers(epoch, &head.headers) {
        Ok(limits) => limits,
        Err(refusal) => return response::refused(&refusal),
    };
    let call = Call {
        ctx,
        client: site.client.for_relay(&pass, Arc::new(limits)),
        pass,
        job_token,
        site,
        path: head.uri.path().to_owned(),
        named: Vec::new(),
        query: Query::new(head.uri.query().unwrap_or_default().as_bytes()),
        uri_query: head.uri.query().unwrap_or_default().to_owned(),
        // HEAD is handled as GET, and the connection omits the body.
        method: if head.method == Method::HEAD { Method::GET } else { head.method },
        headers: head.headers,
        body: Some(body),
        holds: Vec::new(),
    };
    match call.path.strip_prefix(API) {
        Some(path) => {
            let path = path.to_owned();
            api::routes::dispatch_request(call, &path).await
        }
        None => pages::route::serve_ui_request(call, backlog).await,
    }
}

/// Checks that a job token allows the requested route. Each allowed route accesses only the job in
/// its path, which is returned, or that job's inputs.
async fn authorize_job_token_route(
    ctx: &Ctx,
    attempt: AttemptId,
    method: &Method,
    path: &str,
) -> Result<JobId, Refusal> {
    let id = job_id_if_job_token_allows_route(attempt.job, method, path)
        .ok_or_else(login::job_token_scope_error)?;
    login::check_job_token_can_read(ctx, attempt, vec![id]).await.map(|()| id)
}

/// Returns the job that a route accesses, if the command of job `own` may use that route.
fn job_id_if_job_token_allows_route(own: JobId, method: &Method, path: &str) -> Option<JobId> {
    let path = path.strip_prefix(API)?.strip_prefix("jobs/")?;
    let (id, action) = path.split_at(path.find(['/', ':']).unwrap_or(path.len()));
    let id: JobId = id.parse().ok()?;
    let actions: &[&str] = match *method {
        Method::POST if id == own => &[
            ":progress",
            ":save-step",
            ":save-cursor",
            ":save-failure",
            ":forget-failure",
            ":go-on",
            ":wait-for",
            ":call",
        ],
        Method::GET | Method::HEAD if id == own => &["", "/inputs", "/checkpoints", "/calls"],
        Method::GET | Method::HEAD => &["/result", "/output", "/inputs"],
        _ => &[],
    };
    actions.contains(&action).then_some(id)
}

/// Returns whether a path is `jobs/ID`, without an action or a part of the job.
fn is_job_itself(path: &str) -> bool {
    let id = path.strip_prefix(API).and_then(|path| path.strip_prefix("jobs/"));
    id.is_some_and(|id| id.parse::<JobId>().is_ok())
}

/// Rejects a caller. For a page, the browser prompts for the token as a password.
fn reject_caller(refusal: &Refusal, is_api: bool) -> Response {
    let mut answer = response::refused(refusal);
    if refusal.code == Code::Unauthenticated {
        let how = if is_api { "Bearer" } else { r#"Basic realm="raftq", charset="UTF-8""# };
        answer.headers_mut().insert(WWW_AUTHENTICATE, HeaderValue::from_static(how));
    }
    answer
}

/// Builds a 405 response with the allowed methods.
#[must_use]
pub fn not_allowed(methods: &[&str]) -> Response {
    let allowed = methods.join(", ");
    let refusal = Refusal::invalid(format!("method not allowed (allowed: {allowed})"));
    let mut answer = response::refused_with(StatusCode::METHOD_NOT_ALLOWED, &refusal);
    if let Ok(allowed) = HeaderValue::from_str(&allowed) {
        answer.headers_mut().insert(ALLOW, allowed);
    }
    answer
}
