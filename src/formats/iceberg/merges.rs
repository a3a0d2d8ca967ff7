//! Decides which data files become one, because many small files make queries slow.
//!
//! Files of about the same size are merged when there are [`ENOUGH`] of them in a partition. So each row is written again a
//! few times only, however small the commits are: eight files of 100 KB become one of 800 KB, and eight of these one of
//! 6.4 MB.

use std::collections::BTreeMap;

use super::manifest::DataFile;

/// How many files of about the same size are merged.
pub const ENOUGH: usize = 8;

/// The files of each partition and class of sizes: their indexes and sizes.
type SizeClasses = BTreeMap<(Option<i32>, u32), Vec<(usize, i64)>>;

/// Returns groups of files, by their indexes, each of which can become one file of at most about `full` bytes.
pub fn plan<'a>(files: impl Iterator<Item = &'a DataFile>, full: i64) -> Vec<Vec<usize>> {
    let mut alike = SizeClasses::new();
    for (index, file) in files.enumerate().filter(|(_, file)| file.bytes < full / 2) {
        // Each class of sizes is eight times as large as the one before it.
        let class = u64::try_from(file.bytes).unwrap_or(0).max(1).ilog2() / ENOUGH.ilog2();
        alike.entry((file.partition, class)).or_default().push((index, file.bytes));
    }
    let mut groups = Vec::new();
    for files in alike.into_values().filter(|files| files.len() >= ENOUGH) {
        let (mut group, mut size) = (Vec::new(), 0);
        for (index, bytes) in files {
            if size + bytes > full {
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
        let (mut files, mut written) = (Vec::new(), 0);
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
