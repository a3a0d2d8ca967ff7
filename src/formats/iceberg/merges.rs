//! Plans the compaction of small data files, which slow down queries.
//!
//! Files of similar size are merged once a partition has [`MIN_FILES_TO_MERGE`] of them. Each row is therefore
//! rewritten only a few times, however small the commits are: eight 100 KB files become one 800 KB file, and eight of
//! those become one 6.4 MB file.

use std::collections::BTreeMap;

use super::manifest::DataFile;

/// The number of similarly sized files that triggers a merge.
pub const MIN_FILES_TO_MERGE: usize = 8;

/// The indexes and sizes of the files in each partition and size class.
type SizeClasses = BTreeMap<(Option<i32>, u32), Vec<(usize, i64)>>;

/// Returns groups of file indexes. Each group can be merged into one file of at most about `target_bytes` bytes.
pub fn plan<'a>(files: impl Iterator<Item = &'a DataFile>, target_bytes: i64) -> Vec<Vec<usize>> {
    let mut size_classes = SizeClasses::new();
    for (index, file) in files.enumerate().filter(|(_, file)| file.bytes < target_bytes / 2) {
        // Each size class is eight times as large as the previous one.
        let class = u64::try_from(file.bytes).unwrap_or(0).max(1).ilog2() / MIN_FILES_TO_MERGE.ilog2();
        size_classes.entry((file.partition, class)).or_default().push((index, file.bytes));
    }

    let mut groups = Vec::new();
    for files in size_classes.into_values().filter(|files| files.len() >= MIN_FILES_TO_MERGE) {
        let mut group = Vec::new();
        let mut size = 0;
        for (index, bytes) in files {
            if size + bytes > target_bytes {
                groups.push(std::mem::take(&mut group));
                size = 0;
            }
            group.push(index);
            size += bytes;
        }
        groups.push(group);
    }

    groups.retain(|group| group.len() > 1);
    groups
}

#[cfg(test)]
mod tests {
    use super::*;

    fn file(partition: i32, bytes: i64) -> DataFile {
        DataFile { partition: Some(partition), bytes, ..DataFile::default() }
    }

    #[test]
    fn plan_merges_small_files_within_a_partition() {
        let mut files: Vec<_> = (0..8).map(|n| file(1, 100 + n)).collect();
        files.extend([file(2, 100), file(1, 90_000)]);
        assert_eq!(plan(files.iter(), 1_000_000), [(0..8).collect::<Vec<_>>()]);
        files.remove(0);
        assert!(plan(files.iter(), 1_000_000).is_empty());
    }

    #[test]
    fn write_amplification_stays_below_four_for_small_commits() {
        let mut files = Vec::new();
        let mut written = 0;
        for _ in 0..1000 {
            files.push(file(1, 1000));
            while let Some(group) = plan(files.iter(), 64 << 20).first() {
                let bytes = group.iter().map(|index| files[*index].bytes).sum();
                for index in group.iter().rev() {
                    files.remove(*index);
                }
                files.push(file(1, bytes));
                written += bytes;
            }
        }
        assert!(files.len() < 30 && written < 4_000_000, "{} files, {written} bytes written again", files.len());
    }
}
