//! Comments, errors and names speak of replicas, requests and offsets: software does not tell, wish or stand.
//!
//! This test finds such words in `src`.

use std::fs;
use std::path::Path;

use regex::Regex;

use super::source_rules::rust_files;

/// The words in comments, log messages and errors.
const TEXT: &str = "told|tells|whoever|nobody|anew|wish|wishes|whom|stands|lies|hears|heard|speaks|has not an?|goes by";
/// The words in names, which are split at underscores and capital letters.
const NAME: &str = "told|tell|tells|asked|wish|wishes|wished|said|says|hear|hears|heard|nobody|anew|stands|ailment";

#[test]
fn no_text_describes_software_as_a_person() {
    let in_text = Regex::new(&format!(r"(?i)\b({TEXT})\b")).unwrap();
    let in_name = Regex::new(&format!(r"(?i)^({NAME})$")).unwrap();
    let token = Regex::new(r##"(?s)//[^\n]*|r#".*?"#|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'|\w+"##).unwrap();
    let part = Regex::new("[A-Z]?[a-z0-9]+|[A-Z]+").unwrap();
    let mut files = Vec::new();
    rust_files(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"), &mut files);
    let mut found = Vec::new();
    for file in files {
        let source = fs::read_to_string(&file).unwrap();
        for token in token.find_iter(&source) {
            let is_name = token.as_str().starts_with(|first: char| first.is_alphanumeric() || first == '_');
            let is_raw = token.as_str().starts_with("r#");
            let count = match is_name && !is_raw {
                true => part.find_iter(token.as_str()).filter(|part| in_name.is_match(part.as_str())).count(),
                false => in_text.find_iter(token.as_str()).count(),
            };
            let line = || source[..token.start()].lines().count();
            found.extend((0..count).map(|_| format!("{}:{}: {:.100}", file.display(), line(), token.as_str())));
        }
    }
    assert!(found.is_empty(), "write what happens, as in the texts around:\n{}", found.join("\n"));
}
