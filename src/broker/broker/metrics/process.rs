//! The CPU time and memory of the process, from Linux's `/proc`. Other systems do not report them.

use std::path::Path;

use strandline_log::fs::{OpenMode, RealFs};
use strandline_metrics::samples::MetricSamples;
use strandline_metrics::table::Metric;

/// CPU time ticks per second in `/proc`, on every architecture in use.
const TICKS_PER_SECOND: f64 = 100.0;

pub(super) fn add(samples: &mut MetricSamples) {
    samples.add(Metric::Build, &[env!("CARGO_PKG_VERSION")], 1);
    if !cfg!(target_os = "linux") {
        return;
    }

    if let Some(seconds) = read("/proc/self/stat").as_deref().and_then(cpu_seconds) {
        samples.add(Metric::Cpu, &[], seconds);
    }
    if let Some(bytes) = read("/proc/self/status").as_deref().and_then(resident_bytes) {
        samples.add(Metric::Memory, &[], bytes);
    }
}

fn read(path: &str) -> Option<String> {
    let file = RealFs::shared().open(Path::new(path), OpenMode::Read).ok()?;
    let mut text = vec![0; 4096];
    let length = file.read_at(0, &mut text).ok()?;
    text.truncate(length);
    Some(String::from_utf8_lossy(&text).into_owned())
}

/// Returns the sum of user and system time (fields 14 and 15). Field 2 is the process name in parentheses, which may
/// contain spaces.
fn cpu_seconds(stat: &str) -> Option<f64> {
    let mut fields = stat.rsplit_once(") ")?.1.split(' ').skip(11);
    let mut ticks = || fields.next()?.parse::<f64>().ok();
    Some((ticks()? + ticks()?) / TICKS_PER_SECOND)
}

fn resident_bytes(status: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    Some(line.trim().strip_suffix(" kB")?.parse::<u64>().ok()? * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_and_memory_are_read_from_proc() {
        let stat = "42 (a ) b) S 1 42 42 0 -1 4194304 90 0 0 0 250 150 0 0 20 0 9 0 77 1000 20 184 1";
        assert_eq!(cpu_seconds(stat), Some(4.0));
        assert_eq!(resident_bytes("VmPeak:\t  900 kB\nVmRSS:\t     12 kB\n"), Some(12_288));
        assert_eq!((cpu_seconds(""), resident_bytes("")), (None, None));
    }
}
