//! Serves the console's HTML, CSS and scripts, which are embedded in the binary.

use axum::Router;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, REFERRER_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::routing::get;

const HTML: &str = "text/html; charset=utf-8";
const CSS: &str = "text/css; charset=utf-8";
const SCRIPT: &str = "text/javascript; charset=utf-8";

/// The static files, as `(path, content type, contents)`.
const FILES: &[(&str, &str, &str)] = &[
    ("/", HTML, include_str!("page/page.html")),
    ("/page.css", CSS, include_str!("page/page.css")),
    ("/narrow.css", CSS, include_str!("page/narrow.css")),
    ("/page.js", SCRIPT, include_str!("page/page.js")),
    ("/dom.js", SCRIPT, include_str!("page/dom.js")),
    ("/load.js", SCRIPT, include_str!("page/load.js")),
    ("/action.js", SCRIPT, include_str!("page/action.js")),
    ("/list.js", SCRIPT, include_str!("page/list.js")),
    ("/configs.js", SCRIPT, include_str!("page/configs.js")),
    ("/search.js", SCRIPT, include_str!("page/search.js")),
    ("/export.js", SCRIPT, include_str!("page/export.js")),
    ("/table.js", SCRIPT, include_str!("page/table.js")),
    ("/topics.js", SCRIPT, include_str!("page/topics.js")),
    ("/records.js", SCRIPT, include_str!("page/records.js")),
    ("/find.js", SCRIPT, include_str!("page/find.js")),
    ("/record.js", SCRIPT, include_str!("page/record.js")),
    ("/clients.js", SCRIPT, include_str!("page/clients.js")),
    ("/subjects.js", SCRIPT, include_str!("page/subjects.js")),
    ("/groups.js", SCRIPT, include_str!("page/groups.js")),
    ("/jobs.js", SCRIPT, include_str!("page/jobs.js")),
    ("/dataflow.js", SCRIPT, include_str!("page/dataflow.js")),
    ("/brokers.js", SCRIPT, include_str!("page/brokers.js")),
];

/// The content security policy. The page runs only its own scripts and connects only to its own server. Local notebooks
/// may embed it in an iframe.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
                      base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'self' http://localhost:* http://127.0.0.1:* https://localhost:*";

/// Returns the routes of all files.
pub(super) fn router() -> Router {
    FILES.iter().fold(Router::new(), |router, (path, kind, text)| {
        let headers = [
            (CONTENT_TYPE, *kind),
            (CONTENT_SECURITY_POLICY, POLICY),
            (REFERRER_POLICY, "no-referrer"),
            (X_CONTENT_TYPE_OPTIONS, "nosniff"),
            // Always revalidate, because another console version may have served the same address.
            (CACHE_CONTROL, "no-cache"),
        ];
        router.route(path, get(async move || (headers, *text)))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_small_and_avoids_html_injection_apis() {
        let size: usize = FILES.iter().map(|(.., text)| text.len()).sum();
        assert!(size < 150_000, "the page has {size} bytes, and must stay below 150 KB");
        for (path, _, text) in FILES {
            for word in ["innerHTML", "outerHTML", "insertAdjacentHTML", "document.write", "eval(", "https://"] {
                assert!(!text.contains(word), "{path}: {word}");
            }
        }
    }
}
