//! Helpers for tests that measure process-wide resources. Each such test runs in its own process, so that other tests
//! cannot interfere.

use std::fs;
use std::process::Command;

const ALONE: &str = "STRANDLINE_ALONE";

/// Runs `work` in a dedicated process, by re-executing the test binary for the test `name` (`module::function`).
pub(crate) fn alone(name: &str, work: impl FnOnce()) {
    if std::env::var(ALONE).is_ok_and(|word| word == name) {
        return work();
    }
    let output = Command::new(std::env::current_exe().unwrap())
        .args([name, "--exact", "--nocapture", "--test-threads=1"])
        .env(ALONE, name)
        .output()
        .unwrap();
    let shown = String::from_utf8_lossy(&output.stdout).into_owned() + &String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && shown.contains("1 passed"), "{shown}");
    print!("{shown}");
}

/// A snapshot of this process's resource usage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResourceUsage {
    pub(crate) threads: usize,
    pub(crate) files: usize,
    pub(crate) maps: usize,
    pub(crate) resident_kib: usize,
}

impl ResourceUsage {
    /// Measures the current resource usage.
    pub(crate) fn now() -> ResourceUsage {
        let count = |dir: &str| fs::read_dir(dir).unwrap().count();
        let status = fs::read_to_string("/proc/self/status").unwrap();
        let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        ResourceUsage {
            threads: count("/proc/self/task"),
            files: count("/proc/self/fd"),
            maps: fs::read_to_string("/proc/self/maps").unwrap().lines().count(),
            resident_kib: resident.trim_end_matches("kB").trim().parse().unwrap(),
        }
    }
}
