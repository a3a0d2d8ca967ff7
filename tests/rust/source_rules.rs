//! Checks the repository's source code rules.
//!
//! Each directory in `src` is a group of crates, and no crate may depend on a crate in a later group. The other rules
//! cover file length, module docs, direct access to the clock, network and file system, and `unsafe`. A violation is
//! reported as `file:line: problem: fix`. A small lexer reads the sources, so that paths in comments and strings are
//! ignored and `use` trees are expanded.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use strandline_common::log_levels::{PARTS, logger_of};

use super::source_parser::Source;

/// The maximum length of a file, including its tests.
const MAX_LINES: usize = 700;

/// The files in `src`, parsed once for all tests.
static SOURCES: LazyLock<Vec<Source>> = LazyLock::new(|| read("src"));

/// Paths that only certain files may use.
struct Restriction {
    uses: &'static [&'static [&'static str]],
    /// The path prefixes of the files that are exempt.
    files: &'static [&'static str],
    instead: &'static str,
    /// Whether test code is exempt too.
    open_to_tests: bool,
}

const RESTRICTIONS: &[Restriction] = &[
    Restriction {
        uses: &[
            &["SystemTime"],
            &["UNIX_EPOCH"],
            &["Instant", "now"],
            &["thread", "sleep"],
            &["thread", "sleep_ms"],
            &["tokio", "time"],
        ],
        // The bindings poll for Ctrl-C in wall-clock time, and files and log lines carry real timestamps. The append
        // watchdog must keep running even when the clock's timers are stalled.
        files: &[
            "src/base/common/log_levels.rs",
            "src/base/common/clock.rs",
            "src/broker/log/fs/real.rs",
            "src/broker/log/fs/windows.rs",
            "src/broker/replica/stalls.rs",
            "src/wire/security/files.rs",
            "src/bindings/",
        ],
        instead: "take `now` as an argument, or wait on a common::clock::Clock",
        open_to_tests: false,
    },
    Restriction {
        uses: &[
            &["tokio", "net"],
            &["net", "TcpListener"],
            &["net", "TcpStream"],
            &["net", "UdpSocket"],
            &["unix", "net"],
            &["net", "ToSocketAddrs"],
        ],
        files: &["src/base/common/transport/tcp.rs"],
        instead: "use the common::transport::Transport that you are given",
        open_to_tests: false,
    },
    Restriction {
        uses: &[&["std", "fs"], &["tokio", "fs"], &["File", "open"], &["File", "create"]],
        // The CLI reads the user's files, including compressed files. Certificates are loaded from ordinary files, and
        // an object store can be a local directory.
        files: &[
            "src/broker/log/fs",
            "src/base/common/os/",
            "src/base/common/supervisor.rs",
            "src/base/store/",
            "src/tools/cli/",
            "src/formats/load/compressed.rs",
            "src/wire/security/files.rs",
            "src/bindings/python/cluster/access.rs",
        ],
        instead: "use the log's FileSystem",
        open_to_tests: true,
    },
];

/// The path prefixes where `unsafe` is allowed. Each use also needs a `SAFETY` comment.
const UNSAFE: &[&str] = &[
    "src/broker/broker/tiered/cache/chunk_files.rs",
    "src/broker/bucket/fs.rs",
    "src/broker/bucket/tests/small_disk.rs",
    "src/broker/log/column_cache/access.rs",
    "src/broker/log/fs",
    "src/broker/log/segment.rs",
    "src/broker/log/tests/windows.rs",
    "src/broker/server/low_watermark.rs",
    "src/base/common/buffer.rs",
    "src/base/common/os/fork.rs",
    "src/wire/protocol/primitives/string.rs",
    "src/wire/security/kerberos/exit.rs",
    "src/wire/security/kerberos/library.rs",
    "src/wire/security/kerberos/loader.rs",
    "src/tools/cli/os/windows.rs",
    "src/tools/snapshot/verify.rs",
    "src/bindings/",
];

/// The groups of crates. A crate depends only on crates of its own group and of earlier ones.
const GROUPS: [&str; 9] = ["base", "wire", "formats", "broker", "client", "tables", "tools", "bindings", "dev"];

/// Returns the name of each crate, with the position of its group in [`GROUPS`].
fn crates() -> BTreeMap<String, usize> {
    let roots = SOURCES.iter().filter(|source| source.file.ends_with("/lib.rs") && source.module.len() == 1);
    let group_of = |file: &str| GROUPS.iter().position(|group| file.split('/').nth(1) == Some(group));
    let entry = |root: &Source| (root.module[0].clone(), group_of(&root.file).expect(&root.file));
    roots.map(entry).collect()
}

/// Returns the lines of the `[dependencies]` section in a crate's manifest.
fn manifest_lines(name: &str) -> Vec<String> {
    let path = |group| Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("src/{group}/{name}/Cargo.toml"));
    let manifest = GROUPS.iter().find_map(|group| fs::read_to_string(path(group)).ok()).unwrap();
    let lines = manifest.lines().skip_while(|line| *line != "[dependencies]").take_while(|line| !line.is_empty());
    lines.skip(1).map(str::to_owned).collect()
}

/// Returns a crate's direct dependencies within this workspace, excluding dev-dependencies.
fn dependencies(name: &str) -> Vec<String> {
    let own = |line: &String| Some(line.strip_prefix("strandline-")?.split(['.', ' ']).next()?.to_owned());
    manifest_lines(name).iter().filter_map(own).collect()
}

/// Returns a crate and its transitive dependencies within this workspace.
fn needs(name: &str) -> BTreeSet<String> {
    dependencies(name).iter().flat_map(|other| needs(other)).chain([name.to_owned()]).collect()
}

fn check_rules(source: &Source, violations: &mut Vec<String>) {
    let file = &source.file;
    if source.lines > MAX_LINES {
        violations.push(format!(
            "{file}:{MAX_LINES}: {} lines, at most {MAX_LINES}: give an idea its own file",
            source.lines
        ));
    }
    if !source.text.trim_start().starts_with("//!") {
        violations.push(format!("{file}:1: does not open with `//!`: say what the file is for"));
    }
    for rule in RESTRICTIONS {
        if rule.files.iter().any(|prefix| file.starts_with(prefix)) {
            continue;
        }
        for path in source.paths.iter().filter(|path| !(rule.open_to_tests && path.in_tests)) {
            if rule.uses.iter().any(|used| path.parts.windows(used.len()).any(|part| part == *used)) {
                let line = path.line;
                let shown = path.parts.join("::");
                violations.push(format!("{file}:{line}: `{shown}` is not allowed here: {}", rule.instead));
            }
        }
    }
    for line in &source.unsafes {
        if !UNSAFE.iter().any(|prefix| file.starts_with(prefix)) {
            violations
                .push(format!("{file}:{line}: `unsafe` outside the files that tests/rust/source_rules.rs allows it"));
        } else if !source.text.lines().take(*line).skip(line.saturating_sub(6)).any(|text| text.contains("SAFETY")) {
            violations.push(format!("{file}:{line}: `unsafe` without a SAFETY line above it"));
        }
    }
}

fn rust_files(directory: &Path, files: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() && !path.ends_with("fuzz/target") {
            rust_files(&path, files);
        } else if path.extension().is_some_and(|ext| ext == "rs") {
            files.push(path);
        }
    }
}

fn read(directory: &str) -> Vec<Source> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut files = Vec::new();
    rust_files(&root.join(directory), &mut files);
    files.sort();
    let shown = |path: &Path| path.strip_prefix(root).unwrap().to_str().unwrap().to_owned();
    files.iter().map(|path| Source::read(&shown(path), &fs::read_to_string(path).unwrap())).collect()
}

fn lib() -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("src/lib.rs")).unwrap()
}

fn assert_no_violations(violations: Vec<String>) {
    assert!(violations.is_empty(), "{} breaches of the rules:\n{}", violations.len(), violations.join("\n"));
}

#[test]
fn crate_table_lists_every_crate_in_its_group() {
    let lib = lib();
    let crates = crates();
    let mut group = None;
    let mut listed = BTreeMap::new();
    for row in lib.lines().filter_map(|line| line.strip_prefix("//! |")) {
        let cells: Vec<&str> = row.split('|').map(|cell| cell.trim().trim_matches(['`', '*'])).collect();
        if !cells[0].is_empty() {
            group = GROUPS.iter().position(|name| *name == cells[0]);
        }
        listed.extend(group.map(|group| (cells[1].to_owned(), group)));
    }
    assert_eq!(listed, crates, "the table in src/lib.rs");
}

#[test]
fn no_crate_depends_on_a_later_group() {
    let crates = crates();
    let mut violations = Vec::new();
    for (name, group) in &crates {
        // `test-features` has no code.
        let later = dependencies(name).into_iter().filter(|other| crates[other] > *group && other != "test-features");
        violations.extend(
            later.map(|other| format!("src/{}/{name}/Cargo.toml: {other} is in a later group", GROUPS[*group])),
        );
    }
    assert_no_violations(violations);
}

#[test]
fn broker_and_client_crates_do_not_depend_on_each_other() {
    for (name, others) in [("broker", ["client", "scan", "iceberg"]), ("client", ["log", "broker", "scan"])] {
        let needed = needs(name);
        assert!(needed.contains("protocol"), "{name}: {needed:?}");
        assert!(!others.iter().any(|other| needed.contains(*other)), "{name}: {needed:?}");
    }
}

#[test]
fn test_features_lists_the_dependencies_of_the_other_crates() {
    // The bindings have no tests of their own.
    let crates = crates().into_keys().filter(|name| name != "test-features" && !name.starts_with("python"));
    let external = crates.flat_map(|name| manifest_lines(&name)).filter(|line| !line.starts_with("strandline-"));
    let names: BTreeSet<String> = external.filter_map(|line| Some(line.split(['.', ' ']).next()?.to_owned())).collect();
    // `half` and `proptest` are optional, and `tokio` is listed separately, with an extra feature.
    let names = names.iter().filter(|name| !["#", "half", "proptest", "tokio"].contains(&name.as_str()));
    let expected: String = names.map(|name| format!("{name}.workspace = true\n")).collect();
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/dev/test-features/Cargo.toml");
    let text = fs::read_to_string(&path).unwrap();
    let mark = "# Generated from the other manifests.\n";
    let (before, rest) = text.split_once(mark).unwrap();
    let (found, after) = rest.split_once("\n[").unwrap();
    if std::env::var_os("UPDATE_DOCS").is_some() {
        fs::write(&path, format!("{before}{mark}{expected}\n[{after}")).unwrap();
    } else {
        assert_eq!(found, expected, "write the list again: UPDATE_DOCS=1 cargo test --test it test_features");
    }
}

#[test]
fn logger_list_matches_the_modules_that_log() {
    let is_subscriber = |source: &Source| source.file == "src/bindings/python-runtime/log.rs";
    let logs = |source: &Source| {
        !is_subscriber(source) && source.paths.iter().any(|path| !path.in_tests && path.parts[0] == "tracing")
    };
    let logger = |source: &Source| logger_of(&format!("strandline_{}", source.module.join("::").replace('-', "_")));
    let loggers: Vec<String> = SOURCES.iter().filter(|source| logs(source)).map(logger).collect();
    let parts: BTreeSet<&str> = loggers.iter().filter_map(|logger| logger.split("::").nth(1)).collect();
    assert_eq!(parts, PARTS.iter().copied().collect(), "common::log_levels::PARTS");
}

#[test]
fn every_source_file_follows_the_rules() {
    let mut violations = Vec::new();
    for source in SOURCES.iter() {
        check_rules(source, &mut violations);
    }
    for source in read("tests").iter().filter(|source| source.lines > MAX_LINES || !source.text.starts_with("//!")) {
        violations.push(format!("{}:1: over {MAX_LINES} lines, or does not open with `//!`", source.file));
    }
    assert_no_violations(violations);
}

/// Returns the rule violations for a file with the given path and text.
fn violations_in(file: &str, text: &str) -> String {
    let source = Source::read(file, &format!("//! For a test.\n{text}\n"));
    let mut violations = Vec::new();
    check_rules(&source, &mut violations);
    violations.join("\n")
}

#[test]
fn violation_is_reported_with_its_line_and_rule() {
    for (file, text, expected) in [
        ("src/broker/log/a.rs", "use std::{fs, io};", "`std::fs` is not allowed here: use the log's FileSystem"),
        ("src/broker/log/a.rs", "fn f() { let t = std::time::Instant::now(); }", "not allowed here: take `now`"),
        ("src/broker/log/a.rs", "use tokio::net::TcpStream;", "not allowed here: use the common::transport"),
        ("src/broker/log/tests.rs", "fn f() { std::thread::sleep(D); }", "not allowed here"),
        ("src/broker/log/a.rs", "fn f() { unsafe { g() } }", "src/broker/log/a.rs:2: `unsafe` outside"),
        ("src/broker/log/fs.rs", "fn f() { unsafe { g() } }", "without a SAFETY line"),
        ("src/broker/log/a.rs", &"\n".repeat(800), "lines, at most 700"),
    ] {
        let found = violations_in(file, text);
        assert!(found.contains(expected), "{file}: {text:.60}\n  found: {found:?}\n  not:  {expected:?}");
    }
    let mut violations = Vec::new();
    check_rules(&Source::read("src/broker/log/a.rs", "use std::io;\n"), &mut violations);
    assert!(violations[0].contains("does not open with"), "{violations:?}");
}

#[test]
fn compliant_source_has_no_violations() {
    for (file, text) in [
        ("src/wire/record/a.rs", "use super::b::C; // std::fs"),
        ("src/wire/record/a.rs", "/* std::fs /* nested */ */ const S: &str = r#\"std::fs \"quoted\"\"#;"),
        ("src/wire/record/a.rs", "pub(crate) fn f<'a>(c: &'a str) -> char { '\"' } mod tests { use super::*; }"),
        ("src/broker/log/a.rs", "use std::time::{Duration, Instant}; use crate::{common, record::Batch};"),
        ("src/broker/log/a.rs", "mod tests { use std::fs; }"),
        ("src/broker/log/fs/real.rs", "use std::fs;\n// SAFETY: nobody writes.\nfn f() { unsafe { g() } }"),
        ("src/base/common/clock.rs", "use std::time::SystemTime;"),
    ] {
        assert_eq!(violations_in(file, text), "", "{file}: {text}");
    }
}
