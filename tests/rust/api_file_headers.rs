//! The files of each API begin with what the API table says: its name, its key and its versions.

use std::path::Path;

use strandline_protocol::ApiKey;

/// Returns the first line that gives the versions.
fn versions(text: &str) -> &str {
    text.lines().take_while(|line| line.starts_with("//!")).find(|line| line.starts_with("//! Version")).unwrap_or("")
}

#[test]
fn each_file_of_an_api_begins_with_its_name_its_key_and_its_versions() {
    let mut wrong = Vec::new();
    for api in ApiKey::ALL {
        let spec = api.spec();
        let (title, served) = (format!("//! {} (key {}): ", spec.name, spec.key), spec.served);
        let range = if served.min == served.max { format!("Version {served}") } else { format!("Versions {served}") };
        let verb = if served.min == served.max { "is" } else { "are" };
        for (folder, begins) in [
            ("src/wire/protocol/messages", format!("//! {range}")),
            ("src/broker/broker/handlers", format!("//! {range} {verb} served")),
        ] {
            let file = format!("{folder}/{}.rs", spec.file);
            let text = std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join(&file)).unwrap();
            if !text.starts_with(&title) {
                wrong.push(format!("{file}:1: must begin with `{title}`"));
            }
            let rest = versions(&text).strip_prefix(&begins);
            if rest.is_none_or(|rest| rest.starts_with(|next: char| next.is_ascii_digit() || next == '-')) {
                wrong.push(format!(
                    "{file}: must have a line that begins with `{begins}`, as in src/wire/protocol/api.rs"
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
