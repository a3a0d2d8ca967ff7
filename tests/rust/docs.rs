//! Checks and regenerates the tables in `docs/` that are derived from definitions in the code.

use std::fmt::Write;
use std::path::Path;

use strandline_admin::doctor::DiagnosticCode;
use strandline_broker::served_apis;
use strandline_config::docs::{markdown, without_effect};
use strandline_config::{ConfigScope, names};
use strandline_metrics::table;

/// Returns the table of APIs, ordered by key.
fn apis() -> String {
    let mut apis: Vec<_> = served_apis().collect();
    apis.sort_unstable();
    let mut table = String::from("| Key | API | Versions |\n|---:|---|---|\n");
    for api in apis {
        let spec = api.spec();
        writeln!(table, "| {} | {} | {} |", spec.key, spec.name, versions(spec.served.min, spec.served.max)).unwrap();
    }
    table
}

fn versions(min: i16, max: i16) -> String {
    if min == max { min.to_string() } else { format!("{min}-{max}") }
}

/// Returns the table of the doctor's findings, in the order of its checks.
fn findings() -> String {
    let mut table = String::from("| Code | Meaning |\n|---|---|\n");
    for code in DiagnosticCode::ALL {
        writeln!(table, "| `{}` | {} |", code.name(), code.meaning()).unwrap();
    }
    table
}

/// Compares the section of a page between two markers with `expected`, or replaces it if `UPDATE_DOCS` is set.
fn check(page: &str, mark: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs").join(page);
    let text = std::fs::read_to_string(&path).unwrap();
    let begin = format!("<!-- {mark}:begin -->\n");
    let end = format!("<!-- {mark}:end -->");
    let (before, rest) = text.split_once(&begin).unwrap();
    let (found, after) = rest.split_once(&end).unwrap();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        std::fs::write(&path, format!("{before}{begin}{expected}{end}{after}")).unwrap();
    } else {
        assert!(found == expected, "docs/{page} is behind: UPDATE_DOCS=1 cargo test --test it docs");
    }
}

#[test]
fn generated_docs_tables_are_up_to_date() {
    check("reference/compatibility.md", "apis", &apis());
    check("reference/security.md", "names", &names::markdown());
    check("reference/metrics.md", "metrics", &table::markdown());
    check("reference/doctor-findings.md", "findings", &findings());
    let scopes = [
        ("topic", ConfigScope::Topic),
        ("group", ConfigScope::Group),
        ("client-metrics", ConfigScope::ClientMetrics),
        ("broker", ConfigScope::Broker),
        ("client", ConfigScope::Client),
        ("producer", ConfigScope::Producer),
        ("consumer", ConfigScope::Consumer),
    ];
    for (mark, scope) in scopes {
        check("reference/configuration.md", mark, &markdown(scope));
    }
    check("reference/configuration.md", "without-effect", &without_effect());
}
