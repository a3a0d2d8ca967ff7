//! Checks that every config key marked `Honoured` is read somewhere.
//!
//! Each entry of the tables in `src/base/config` defines a constant. If no other file uses the constant, the key has no
//! effect, and must be marked `NoEffect` (with a reason) or `NotYet`.

use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

/// Recursively collects the Rust files in a directory, with their contents.
fn sources(dir: &Path, found: &mut Vec<(PathBuf, String)>) {
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            sources(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push((path.clone(), fs::read_to_string(path).unwrap()));
        }
    }
}

/// Returns the constant names of the keys marked `Honoured` in a config table.
fn honoured(table: &str) -> Vec<String> {
    let entry = Regex::new(r#"(?ms)^\s+([A-Z][A-Z0-9_]+): [^="]+= "[^"]+"(.*?);\n"#).unwrap();
    let entries = entry.captures_iter(table).filter(|entry| entry[2].contains("Honoured"));
    entries.map(|entry| entry[1].to_owned()).collect()
}

#[test]
fn every_honoured_config_key_is_read() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut files = Vec::new();
    sources(&root, &mut files);
    let mut unread = Vec::new();
    for table in ["broker", "topic", "client"] {
        let table_path = root.join(format!("base/config/{table}.rs"));
        let text = fs::read_to_string(&table_path).unwrap();
        let names = honoured(&text);
        assert!(names.len() > 15, "{table}: {names:?}");
        for name in names {
            let word = Regex::new(&format!(r"\b{name}\b")).unwrap();
            // A broker key's only use may be as the default of a topic key, in `topic.rs`.
            if !files.iter().any(|(path, text)| *path != table_path && word.is_match(text)) {
                unread.push(format!("src/base/config/{table}.rs: {name}"));
            }
        }
    }
    assert!(unread.is_empty(), "honoured, and read by nobody:\n{}", unread.join("\n"));
}
