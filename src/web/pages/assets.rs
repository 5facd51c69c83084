//! Serves the scripts and the style sheet under a content hash, so that browsers can cache them.

use std::sync::OnceLock;

use hyper::StatusCode;
use hyper::header::{CACHE_CONTROL, HeaderValue};

use crate::net::http::messages::Response;
use crate::web::response;
use crate::wire::message::Refusal;

/// Each file's name and text. `page.js` imports the other scripts.
const FILES: &[(&str, &str)] = &[
    ("page.js", include_str!("../ui/page.js")),
    ("clipboard.js", include_str!("../ui/clipboard.js")),
    ("connection.js", include_str!("../ui/connection.js")),
    ("dom.js", include_str!("../ui/dom.js")),
    ("forms.js", include_str!("../ui/forms.js")),
    ("keys.js", include_str!("../ui/keys.js")),
    ("morph.js", include_str!("../ui/morph.js")),
    ("preferences.js", include_str!("../ui/preferences.js")),
    ("refresh.js", include_str!("../ui/refresh.js")),
    ("selection.js", include_str!("../ui/selection.js")),
    ("toast.js", include_str!("../ui/toast.js")),
    ("style.css", include_str!("../ui/style.css")),
];

/// The favicon.
pub(super) const ICON: &str = "data:image/svg+xml,%3Csvg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 16 16'%3E\
    %3Crect width='16' height='16' rx='4' fill='%23146c5c'/%3E%3Cpath d='M4 5h8M4 8h8M4 11h5' stroke='white' \
    stroke-width='1.6' stroke-linecap='round'/%3E%3C/svg%3E";

/// Returns the content hash of all files.
pub(super) fn content_hash() -> &'static str {
    static HASH: OnceLock<String> = OnceLock::new();
    HASH.get_or_init(|| {
        let all: String = FILES.iter().map(|(_, text)| *text).collect();
        format!("{:08x}", crc32fast::hash(all.as_bytes()))
    })
}

pub(super) fn serve_asset(requested_hash: &str, name: &str) -> Response {
    let Some((_, text)) = FILES.iter().find(|(known, _)| *known == name) else {
        return response::refused(&Refusal::not_found("this file does not exist"));
    };
    let kind = match name {
        "style.css" => "text/css; charset=utf-8",
        _ => "text/javascript; charset=utf-8",
    };
    let mut answer = response::bytes(StatusCode::OK, HeaderValue::from_static(kind), *text);
    if requested_hash == content_hash() {
        let forever = HeaderValue::from_static("public, max-age=31536000, immutable");
        answer.headers_mut().insert(CACHE_CONTROL, forever);
    }
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_never_parse_text_as_markup_and_stay_small() {
        let forbidden = [
            "innerHTML",
            "outerHTML",
            "insertAdjacent",
            "eval(",
            "document.write",
            "DOMParser",
            "style=",
        ];
        for (name, text) in FILES {
            assert!(!forbidden.iter().any(|word| text.contains(word)), "{name}");
        }
        assert!(FILES.iter().map(|(_, text)| text.len()).sum::<usize>() < 60 << 10);
    }

    #[test]
    fn every_imported_script_is_served() {
        for rest in FILES.iter().flat_map(|(_, text)| text.split(" './").skip(1)) {
            let name = rest.split('\'').next().unwrap();
            assert!(name.is_empty() || serve_asset("", name).status() == StatusCode::OK, "{name}");
        }
    }
}
