//! Compresses pages, which an open tab reloads every second.

use std::io::Write;

use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::BodyExt;
use hyper::header::{
    ACCEPT_ENCODING, CONTENT_ENCODING, CONTENT_TYPE, HeaderMap, HeaderValue, VARY,
};

use crate::net::http::messages::{Response, whole};
use crate::tasks::spawn_blocking;
use crate::web::response;
use crate::wire::message::Refusal;

/// Returns whether the response to a request may be compressed.
///
/// A page repeats its search text next to job data, so its compressed size would reveal that data
/// to a site that can make the browser send requests (BREACH).
pub(super) fn may_compress_response(request: &HeaderMap) -> bool {
    let is_foreign =
        request.get("sec-fetch-site").is_some_and(|it| it != "same-origin" && it != "none");
    let lines = request.get_all(ACCEPT_ENCODING).into_iter().filter_map(|it| it.to_str().ok());
    !is_foreign && lines.flat_map(|line| line.split(',')).any(allows_gzip)
}

fn allows_gzip(coding: &str) -> bool {
    let (name, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
    name.trim().eq_ignore_ascii_case("gzip") && weight.contains(|c| matches!(c, '1'..='9'))
}

/// Compresses a response if it is a page. Streams and downloads are left alone.
pub(super) async fn gzip_if_html(answer: Response) -> Response {
    let kind = answer.headers().get(CONTENT_TYPE);
    if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/html")) {
        return answer;
    }
    let (mut head, body) = answer.into_parts();
    let compressed = async {
        let page = body.collect().await?.to_bytes();
        spawn_blocking(move || {
            let mut encoder = GzEncoder::new(Vec::new(), Compression::new(2));
            encoder.write_all(&page).and_then(|()| encoder.finish())
        })
        .await
    };
    head.headers.insert(CONTENT_ENCODING, HeaderValue::from_static("gzip"));
    head.headers.insert(VARY, HeaderValue::from_static("accept-encoding"));
    match compressed.await {
        Ok(bytes) => Response::from_parts(head, whole(bytes)),
        Err(error) => {
            response::refused(&Refusal::internal(format!("cannot compress the page: {error}")))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gzip_is_used_only_if_accepted_and_the_request_is_not_cross_origin() {
        for (codings, site, expected) in [
            ("gzip, deflate, br", "same-origin", true),
            ("br;q=1.0, GZIP; q=0.5", "none", true),
            ("gzip;q=0.0", "none", false),
            ("identity", "none", false),
            ("gzip", "cross-site", false),
            ("gzip", "same-site", false),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(ACCEPT_ENCODING, HeaderValue::from_static(codings));
            headers.insert("sec-fetch-site", HeaderValue::from_static(site));
            assert_eq!(may_compress_response(&headers), expected, "{codings} {site}");
        }
    }
}
