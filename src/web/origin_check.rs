//! Protects the HTTP interface against DNS rebinding and cross-site requests.
//!
//! Any page in a local browser can reach the node's port, and the node runs commands. So a request
//! must use one of the node's host names, and a write must not come from another site.
//!
//! - A page whose name resolves to 127.0.0.1 (DNS rebinding) is same-origin. Only the `Host` header
//!   reveals this attack, so reads check that header too.
//! - Another site can send a request without reading the response. Browsers mark such a request
//!   with `Sec-Fetch-Site`. Over plain HTTP to another host, browsers send only `Origin`.
//! - A request with neither header is not from a browser.

use hyper::header::{CONTENT_TYPE, HOST, HeaderMap, HeaderName, ORIGIN};
use hyper::{Method, StatusCode, Uri};

const SEC_FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");

/// The status and message of a rejection.
pub type Denied = (StatusCode, String);

/// The host names that this node accepts.
#[derive(Clone, Debug, Default)]
pub struct Hosts {
    names: Vec<String>,
}

impl Hosts {
    /// Creates the list of accepted hosts from `names` and the `HOST:PORT` values in `addresses`.
    #[must_use]
    pub fn new<'a>(
        addresses: impl IntoIterator<Item = &'a str>,
        names: impl IntoIterator<Item = &'a str>,
    ) -> Self {
        let names = addresses.into_iter().map(host_of).chain(names).map(normalize_host);
        Self { names: names.collect() }
    }

    /// Returns whether a host is `localhost`, a configured name or an IP address. Any IP address is
    /// safe, because DNS rebinding needs a name.
    #[must_use]
    pub fn has(&self, host: &str) -> bool {
        let host = normalize_host(host_of(host));
        let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(&host);
        bare.parse::<std::net::IpAddr>().is_ok()
            || host == "localhost"
            || self.names.contains(&host)
    }
}

/// Strips the port.
fn host_of(address: &str) -> &str {
    match address.rsplit_once(':') {
        Some((host, port)) if port.len() <= 5 && port.bytes().all(|it| it.is_ascii_digit()) => host,
        Some(_) | None => address,
    }
}

fn normalize_host(host: &str) -> String {
    host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase()
}

/// Checks a request's host and, for a write, its origin.
pub fn check(method: &Method, uri: &Uri, headers: &HeaderMap, hosts: &Hosts) -> Result<(), Denied> {
    let text = |name| headers.get(name).and_then(|value| value.to_str().ok());
    // The host of an absolute URL takes precedence (RFC 9112 §3.2.2).
    let host = uri.authority().map(|it| it.as_str()).or_else(|| text(HOST));
    let is_named = uri.authority().is_some() || headers.contains_key(HOST);
    if is_named && host.is_none_or(|host| !hosts.has(host)) {
        let host = host_of(host.unwrap_or_default());
        return Err((
            StatusCode::MISDIRECTED_REQUEST,
            format!(
                "this node does not accept the host name {host:?}. Use its IP address or a name \
                 in --peers, or start the node with --ui-host {host}"
            ),
        ));
    }
    if matches!(*method, Method::GET | Method::HEAD) {
        return Ok(());
    }
    let is_ours = match (text(SEC_FETCH_SITE), text(ORIGIN)) {
        (Some(site), _) => matches!(site, "same-origin" | "none"),
        (None, Some(origin)) => {
            let origin = origin.split_once("://").map_or(origin, |(_, host)| host);
            host.is_some_and(|host| host.eq_ignore_ascii_case(origin))
        }
        (None, None) => !headers.contains_key(SEC_FETCH_SITE) && !headers.contains_key(ORIGIN),
    };
    if is_ours {
        return Ok(());
    }
    Err((
        StatusCode::FORBIDDEN,
        "cross-site requests cannot make changes. If you use a proxy, it must forward the \
         browser's Host header"
            .into(),
    ))
}

/// Checks that a body is JSON, which a cross-site form cannot send.
pub fn check_json(headers: &HeaderMap) -> Result<(), Denied> {
    let kind = headers.get(CONTENT_TYPE).map(|kind| kind.to_str().unwrap_or_default());
    let is_json = |kind: &str| {
        kind.split(';').next().unwrap_or_default().trim().eq_ignore_ascii_case("application/json")
    };
    if kind.is_none_or(is_json) {
        return Ok(());
    }
    let why = "the body must be sent as JSON: use curl --json '{...}', or \
               -H 'Content-Type: application/json'";
    Err((StatusCode::UNSUPPORTED_MEDIA_TYPE, why.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "127.0.0.1:7101";

    /// Checks a request with these `Name: value` headers, and returns the status of a rejection.
    fn rejection_status(method: &Method, headers: &[&str]) -> Option<u16> {
        let pairs = headers.iter().map(|line| line.split_once(": ").unwrap());
        let pairs = pairs.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
        let headers: HeaderMap = pairs.collect::<Vec<(HeaderName, _)>>().into_iter().collect();
        let hosts = Hosts::new(["queue-a.internal:7101", "[::1]:7101"], ["Jobs.Example."]);
        let uri = Uri::from_static("/api/v1/jobs");
        check(method, &uri, &headers, &hosts).err().map(|(status, _)| status.as_u16())
    }

    #[test]
    fn foreign_host_header_is_rejected() {
        let mut methods = vec![Method::GET, Method::HEAD, Method::POST, Method::PUT];
        methods.extend([Method::DELETE, Method::PATCH, Method::OPTIONS]);
        for method in &methods {
            for host in [OWN, "127.0.0.1", "[::1]:7101", "10.0.0.7:80", "localhost:7101"] {
                assert_eq!(
                    rejection_status(method, &[&format!("Host: {host}")]),
                    None,
                    "{method} {host}"
                );
            }
            for host in ["QUEUE-A.internal:1", "jobs.example", "jobs.example.:443", "LOCALHOST"] {
                assert_eq!(
                    rejection_status(method, &[&format!("Host: {host}")]),
                    None,
                    "{method} {host}"
                );
            }
            for host in [
                "evil.example:7101",
                "127.0.0.1.evil.example",
                "jobs.example.evil",
                "localhost.evil.example",
                "",
                ":7101",
                "1.2.3",
            ] {
                assert_eq!(
                    rejection_status(method, &[&format!("Host: {host}")]),
                    Some(421),
                    "{method} {host}"
                );
            }
        }
    }

    #[test]
    fn cross_site_requests_are_rejected_except_for_link_navigation() {
        let host = format!("Host: {OWN}");
        let own = format!("Origin: http://{OWN}");
        for (headers, read, change) in [
            (vec![], None, None),
            (vec!["Sec-Fetch-Site: same-origin"], None, None),
            (vec!["Sec-Fetch-Site: none"], None, None),
            // Following a link is a read, and browsers hide the response from the other page.
            (vec!["Sec-Fetch-Site: cross-site"], None, Some(403)),
            (vec!["Sec-Fetch-Site: same-site"], None, Some(403)),
            (vec!["Sec-Fetch-Site: cross-site", &own], None, Some(403)),
            (vec![&*own], None, None),
            (vec!["Origin: http://127.0.0.1:8080"], None, Some(403)),
            (vec!["Origin: http://evil.example"], None, Some(403)),
            (vec!["Origin: null"], None, Some(403)),
        ] {
            let headers: Vec<&str> = headers.into_iter().chain([&*host]).collect();
            for method in [Method::GET, Method::HEAD] {
                assert_eq!(rejection_status(&method, &headers), read, "{method} {headers:?}");
            }
            for method in [Method::POST, Method::PUT, Method::PATCH, Method::DELETE] {
                assert_eq!(rejection_status(&method, &headers), change, "{method} {headers:?}");
            }
        }
    }

    #[test]
    fn non_json_content_types_are_rejected() {
        let check = |kind: &str| {
            let headers = HeaderMap::from_iter([(CONTENT_TYPE, kind.parse().unwrap())]);
            check_json(&headers).is_ok()
        };
        assert!(check("application/json") && check("Application/JSON; charset=utf-8"));
        for kind in ["text/plain", "application/x-www-form-urlencoded", "multipart/form-data", ""] {
            assert!(!check(kind), "{kind}");
        }
        assert!(
            check_json(&HeaderMap::new()).is_ok(),
            "a request without a body says nothing of it"
        );
    }
}
