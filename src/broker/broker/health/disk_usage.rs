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

use super::size_limit::{self, SegmentSizes, SizeLimit};

/// How many times larger than the headroom the topics may be.
const HEADROOM_FACTOR: u64 = 4;
/// The topics are measured again when the free space has changed by the headroom divided by this value.
const REMEASURE_DIVISOR: u64 = 16;
/// The number of topics that a message names.
const NAMED_TOPICS: usize = 3;
/// Advice deletes records only if that frees at least the size of all topics divided by this value.
const WORTHWHILE_DIVISOR: u64 = 20;

/// The segments of one topic on this node.
#[derive(Debug, Clone)]
struct TopicSize {
    name: String,
    bytes: u64,
    partitions: Vec<SegmentSizes>,
}

/// The size of a node's topics.
#[derive(Debug, Clone, Default)]
pub(super) struct TopicUsage {
    /// The free space at the time of the measurement, or `None` if the topics were never measured.
    free_when_measured: Option<u64>,
    total_bytes: u64,
    /// The largest topics that users can limit.
    largest: Vec<TopicSize>,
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
        let mut sizes: BTreeMap<String, Vec<SegmentSizes>> = BTreeMap::new();
        for entry in fs.list(root)?.into_iter().filter(|entry| entry.is_dir) {
            let Some(partition) = ownership::parse_partition(&entry.name) else { continue };
            let dir = root.join(&entry.name);
            // The partition may have been deleted since the listing, or this may be an unreadable directory of the user's.
            let Ok(mut files) = fs.list(&dir) else { continue };
            files.sort_unstable_by(|left, right| left.name.cmp(&right.name));

            let mut segments = SegmentSizes::new();
            for file in files.iter().filter(|file| file.name.ends_with(".log")) {
                segments.push(fs.stat(&dir.join(&file.name))?.map_or(0, |stat| stat.len));
            }
            sizes.entry(partition.topic).or_default().push(segments);
        }

        let topic_size = |(name, partitions): (String, Vec<SegmentSizes>)| TopicSize {
            name,
            bytes: partitions.iter().flatten().sum(),
            partitions,
        };
        let mut largest: Vec<TopicSize> = sizes.into_iter().map(topic_size).collect();
        let total_bytes = largest.iter().map(|topic| topic.bytes).sum();
        let is_limitable = |name: &str| {
            !topic_name::is_internal(name) && name != topic_name::METADATA_TOPIC && name != crate::schemas::SCHEMAS.name
        };
        largest.retain(|topic| topic.bytes > 0 && is_limitable(&topic.name));
        largest.sort_by_key(|topic| Reverse(topic.bytes));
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

    /// Names the largest topics, and a command that frees enough space. Returns `None` if no topic has records.
    pub(super) fn advice(
        &self,
        space: DiskSpaceMeasurement,
        configs: impl Fn(&str) -> Option<ConfigValues>,
    ) -> Option<String> {
        if self.largest.is_empty() {
            return None;
        }
        let describe = |topic: &TopicSize| format!("{} ({})", topic.name, readable(topic.bytes));
        let topics: Vec<String> = self.largest.iter().map(describe).collect();

        let needed_bytes = space.reserve.saturating_mul(2).saturating_sub(space.free);
        let needed_bytes = needed_bytes.max(self.total_bytes / WORTHWHILE_DIVISOR);
        let helps = |topic: &&TopicSize| {
            topic.bytes >= needed_bytes && configs(&topic.name).is_some_and(|values| is_plain_log(&values))
        };
        let remedy = match self.largest.iter().find(helps) {
            Some(topic) => topic.remedy(needed_bytes, space),
            None => "No size limit on one of them would free enough space: enlarge the disk, or delete other files"
                .to_owned(),
        };
        Some(format!("Its largest topics are {}. {remedy}", topics.join(", ")))
    }
}

impl TopicSize {
    fn remedy(&self, needed_bytes: u64, space: DiskSpaceMeasurement) -> String {
        let name = &self.name;
        // Segments are trimmed only once the disk is full, with half of the reserve.
        let max_copy_bytes = space.free.min(space.reserve).saturating_sub(space.reserve / 2);
        match size_limit::find(&self.partitions, needed_bytes.max(self.bytes / 4), max_copy_bytes) {
            Some(SizeLimit { limit, freed_bytes }) => format!(
                "To free {} by deleting all but the newest {} of each partition of {name}, run `strandline topics alter \
                 {name} --config retention.bytes={limit}` (for a mirrored topic, pass that --config to the mirror)",
                readable(freed_bytes),
                readable(limit)
            ),
            None => format!(
                "The disk has no room to shorten the segments of {name}: enlarge the disk, or free {} by deleting all \
                 its records with `strandline topics delete {name}`",
                readable(self.bytes)
            ),
        }
    }
}

fn readable(bytes: u64) -> String {
    numbers::bytes(bytes.cast_signed())
}

/// Returns whether `retention.bytes` applies to a topic, and deletes only what this disk stores.
fn is_plain_log(values: &ConfigValues) -> bool {
    let only_deletes = matches!(&values.get(topic::CLEANUP_POLICY)[..], [policy] if policy == "delete");
    only_deletes && !values.get(topic::REMOTE_STORAGE_ENABLE)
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
    fn advice_never_targets_a_topic_that_is_too_small_to_help() {
        const MIB: u64 = 1 << 20;
        let topic = |name: &str, segments: Vec<u64>| TopicSize {
            name: name.to_owned(),
            bytes: segments.iter().sum(),
            partitions: vec![segments],
        };
        let largest = vec![topic("logs", vec![1024 * MIB; 10]), topic("invoices", vec![10 * MIB])];
        let usage = TopicUsage { free_when_measured: None, total_bytes: 10_250 * MIB, largest };
        let full = DiskSpaceMeasurement { free: 64 * MIB, total: 10_314 * MIB, reserve: 64 * MIB };
        let broker = std::sync::Arc::new(ConfigValues::broker([("node.id", "1")]).unwrap().0);
        let defaults = || ConfigValues::topic("logs", broker.clone(), [("cleanup.policy", "delete")]).unwrap();

        let advice = usage.advice(full, |_| Some(defaults())).unwrap();
        assert!(advice.contains("`strandline topics alter logs --config retention.bytes=5368709120`"), "{advice}");
        let advice = usage.advice(full, |name| (name == "invoices").then(defaults)).unwrap();
        assert!(advice.ends_with("enlarge the disk, or delete other files"), "{advice}");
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
