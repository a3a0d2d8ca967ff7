//! Checks that each API's message and handler files start with the name, key and versions from the API table.

use std::path::Path;

use strandline_protocol::ApiKey;

/// Returns the first module doc line that lists the versions.
fn versions(text: &str) -> &str {
    text.lines().take_while(|line| line.starts_with("//!")).find(|line| line.starts_with("//! Version")).unwrap_or("")
}

#[test]
fn api_file_headers_match_the_api_table() {
    let mut violations = Vec::new();
    for api in ApiKey::ALL {
        let spec = api.spec();
        let title = format!("//! {} (key {}): ", spec.name, spec.key);
        let served = spec.served;
        let range = if served.min == served.max { format!("Version {served}") } else { format!("Versions {served}") };
        let verb = if served.min == served.max { "is" } else { "are" };
        for (directory, prefix) in [
            ("src/wire/protocol/messages", format!("//! {range}")),
            ("src/broker/broker/handlers", format!("//! {range} {verb} served")),
        ] {
            let file = format!("{directory}/{}.rs", spec.file);
            let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(&file)).unwrap();
            if !text.starts_with(&title) {
                violations.push(format!("{file}:1: must begin with `{title}`"));
            }
            let rest = versions(&text).strip_prefix(&prefix);
            if rest.is_none_or(|rest| rest.starts_with(|next: char| next.is_ascii_digit() || next == '-')) {
                violations.push(format!(
                    "{file}: must have a line that begins with `{prefix}`, as in src/wire/protocol/api.rs"
                ));
            }
        }
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
