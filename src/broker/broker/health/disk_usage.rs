//! Notices that a disk is filling up, and finds the topics that fill it.
//!
//! The *headroom* is the free space above the reserve. A disk is filling up once the topics occupy four times the
//! headroom, which is 80% of the space that they can use, or once the headroom is smaller than the reserve. Unlike a
//! percentage of the volume, this does not warn about a small cluster on a laptop that is mostly full of other files.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use strandline_common::numbers;
use strandline_config::{ConfigValues, topic};
use strandline_log::disk_space::DiskSpaceMeasurement;
use strandline_log::fs::FileSystem;
use strandline_log::ownership;
use strandline_metadata::topic_name;

/// How many times larger than the headroom the topics may be.
const HEADROOM_FACTOR: u64 = 4;
/// The topics are measured again when the free space has changed by the headroom divided by this value.
const REMEASURE_DIVISOR: u64 = 16;
/// The number of topics that a message names.
const NAMED_TOPICS: usize = 3;

/// The size of a node's topics.
#[derive(Debug, Clone, Default)]
pub(super) struct TopicUsage {
    /// The free space at the time of the measurement, or `None` if the topics were never measured.
    free_when_measured: Option<u64>,
    total_bytes: u64,
    /// The largest topics that users can limit, with their sizes.
    largest: Vec<(String, u64)>,
}

fn headroom(space: DiskSpaceMeasurement) -> u64 {
    space.free.saturating_sub(space.reserve)
}

fn is_filling(space: DiskSpaceMeasurement, topic_bytes: u64) -> bool {
    headroom(space) < space.reserve || headroom(space) < topic_bytes / HEADROOM_FACTOR
}

impl TopicUsage {
    /// Adds up the files of each topic in a data directory, without opening the logs. Blocks on disk I/O.
    pub(super) fn measure(fs: &dyn FileSystem, root: &Path, space: DiskSpaceMeasurement) -> io::Result<TopicUsage> {
        let mut sizes: BTreeMap<String, u64> = BTreeMap::new();
        for entry in fs.list(root)?.into_iter().filter(|entry| entry.is_dir) {
            let Some(partition) = ownership::parse_partition(&entry.name) else { continue };
            let dir = root.join(&entry.name);
            // The partition may have been deleted since the listing, or this may be an unreadable directory of the user's.
            let Ok(files) = fs.list(&dir) else { continue };
            for file in files.iter().filter(|file| file.name.ends_with(".log")) {
                let len = fs.stat(&dir.join(&file.name))?.map_or(0, |stat| stat.len);
                *sizes.entry(partition.topic.clone()).or_default() += len;
            }
        }

        let total_bytes = sizes.values().sum();
        let is_limitable = |name: &str| {
            !topic_name::is_internal(name) && name != topic_name::METADATA_TOPIC && name != crate::schemas::SCHEMAS.name
        };
        let mut largest: Vec<_> = sizes.into_iter().filter(|(name, size)| *size > 0 && is_limitable(name)).collect();
        largest.sort_by_key(|(_, size)| Reverse(*size));
        largest.truncate(NAMED_TOPICS);
        Ok(TopicUsage { free_when_measured: Some(space.free), total_bytes, largest })
    }

    /// Returns whether a new measurement could change what is reported.
    pub(super) fn is_outdated(&self, space: DiskSpaceMeasurement) -> bool {
        let used = space.total.saturating_sub(space.free);
        let has_changed = |free: u64| free.abs_diff(space.free) > headroom(space) / REMEASURE_DIVISOR;
        is_filling(space, used) && self.free_when_measured.is_none_or(has_changed)
    }

    /// Returns whether the disk is filling up.
    pub(super) fn is_filling(&self, space: DiskSpaceMeasurement) -> bool {
        // The topics may have shrunk since they were measured.
        let used = space.total.saturating_sub(space.free);
        self.free_when_measured.is_some() && is_filling(space, self.total_bytes.min(used))
    }

    /// Names the largest topics, and the command that limits them. Returns `None` if no topic has records.
    pub(super) fn advice(&self, configs: impl Fn(&str) -> Option<ConfigValues>) -> Option<String> {
        if self.largest.is_empty() {
            return None;
        }
        let describe = |(name, size): &(String, u64)| format!("{name} ({})", numbers::bytes(size.cast_signed()));
        let topics: Vec<String> = self.largest.iter().map(describe).collect();

        let unlimited = self.largest.iter().find(|(name, _)| configs(name).is_some_and(|values| lacks_limit(&values)));
        let remedy = match unlimited {
            Some((name, _)) => format!(
                "To keep only a week of records, run `strandline topics alter {name} --config \
                 retention.ms=604800000`, or set retention.bytes to limit each partition's size"
            ),
            None => "Each is compacted or already has a retention.ms: enlarge the disk, or lower that setting (for a \
                     mirrored topic, with the mirror's --config)"
                .to_owned(),
        };
        Some(format!("Its largest topics are {}. {remedy}", topics.join(", ")))
    }
}

/// Returns whether a topic keeps its records forever only because nobody chose a retention. A mirror always chooses one.
fn lacks_limit(values: &ConfigValues) -> bool {
    let deletes = values.get(topic::CLEANUP_POLICY).iter().any(|policy| policy == "delete");
    deletes && !values.is_set(topic::RETENTION_MS) && values.get(topic::RETENTION_MS) < 0
}

#[cfg(test)]
mod tests {
    use super::*;

    fn space(free: u64) -> DiskSpaceMeasurement {
        DiskSpaceMeasurement { free, total: 1000, reserve: 10 }
    }

    fn usage(total_bytes: u64, free: u64) -> TopicUsage {
        TopicUsage { free_when_measured: Some(free), total_bytes, largest: Vec::new() }
    }

    #[test]
    fn a_disk_is_filling_once_topics_use_four_fifths_of_their_space() {
        assert!(!usage(780, 220).is_filling(space(220)));
        assert!(usage(800, 200).is_filling(space(200)));
        assert!(!usage(800, 200).is_filling(space(900)), "the topics were deleted");
    }

    #[test]
    fn other_files_cause_a_warning_only_near_the_reserve() {
        assert!(!usage(5, 50).is_filling(space(50)));
        assert!(usage(5, 19).is_filling(space(19)));
    }

    #[test]
    fn topics_are_measured_only_on_a_nearly_full_disk_whose_free_space_changed() {
        assert!(!TopicUsage::default().is_outdated(space(500)));
        assert!(TopicUsage::default().is_outdated(space(170)));
        assert!(!usage(5, 170).is_outdated(space(165)));
        assert!(usage(5, 170).is_outdated(space(150)));
    }
}
