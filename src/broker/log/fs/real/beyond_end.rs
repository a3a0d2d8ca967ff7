//! Measures the blocks that are allocated beyond the ends of segments.

use std::fs;
use std::path::Path;

/// Adds up the blocks beyond the end of each segment in a log directory. Files that disappear meanwhile count as none.
pub(crate) fn preallocated_bytes(root: &Path) -> u64 {
    let list = |dir: &Path| fs::read_dir(dir).into_iter().flatten().flatten();
    let files = list(root).flat_map(|partition| list(&partition.path()));
    let segments = files.filter(|file| file.path().extension().is_some_and(|extension| extension == "log"));
    segments.filter_map(|segment| segment.metadata().ok()).map(|metadata| bytes_beyond_end(&metadata)).sum()
}

#[cfg(unix)]
fn bytes_beyond_end(metadata: &fs::Metadata) -> u64 {
    use std::os::unix::fs::MetadataExt;

    const STAT_BLOCK_BYTES: u64 = 512;
    let needed = metadata.len().next_multiple_of(metadata.blksize().max(1));
    (metadata.blocks() * STAT_BLOCK_BYTES).saturating_sub(needed)
}

#[cfg(not(unix))]
fn bytes_beyond_end(_: &fs::Metadata) -> u64 {
    0
}
