//! Turns a copy into a new incarnation of a cluster. Forks, both kinds of snapshot, and restores all follow these
//! rules.
//!
//! | rule | how |
//! |---|---|
//! | owns nothing of its origin | it gets a new cluster id, and therefore its own prefixes for remote segments and tables |
//! | records its origin | `remote.log.restore.from` of each tiered topic and table stores the origin's prefix and offsets |
//! | records what it rolled back | in the same config, because the origin's table may contain those records |
//! | mirrors nothing | a mirror topic becomes an ordinary topic, and keeps `mirror.origin` and `mirror.failovers` |
//! | counters never decrease | leader epochs and producer ids are above those in the logs |
//! | no transaction stays open | markers are written for every open transaction |
//! | group offsets are within the logs | the offsets of consumer, streams and share groups are clamped to the log ends |
//!
//! `topics restore` starts a new incarnation of one topic in a running cluster, using the same config
//! ([`origin_in_store`]). Brokers read that config: [`strandline_tiered::incarnations`] shares the remote segments, and
//! a table starts with its origin's rows.

use std::collections::BTreeMap;
use std::ops::Range;

use strandline_broker::{PointInTimeRestore, SnapshotRecoveryInput, finalize, is_tiered};
use strandline_common::ids::{Offset, Timestamp, TopicPartition, Uuid};
use strandline_config::tiered::{RolledBackRecords, TopicOrigin};
use strandline_config::{ConfigValues, mirror, topic as key};
use strandline_log::checkpoint::CheckpointOffsets;
use strandline_log::fs::{FileSystem, SharedFs};
use strandline_metadata::{MetadataImage, ResourceType};
use strandline_tiered::topics::RemoteStorageTopic;
use strandline_tiered::{RemoteLogState, RemotePartitionDir};

use super::assemble::{AssembledLogDir, CopyError};

/// How a new incarnation relates to its origin.
#[derive(Debug, Clone, Copy, Default)]
pub struct Lineage<'a> {
    /// The origin's cluster id, or `None` if the records were masked and no longer match the origin's.
    pub origin: Option<&'a str>,
    /// Whether the new incarnation runs alongside its origin, rather than replacing it.
    pub is_fork: bool,
    /// Whether it uses all of the origin's remote segments, rather than only those missing from its local logs.
    pub shares_segments: bool,
    /// Set if the logs were truncated to a point in time.
    pub as_of: Option<&'a PointInTimeRestore>,
}

/// Returns a topic's key prefix in the object store.
pub(super) fn store_prefix(cluster_id: &str, topic: &str, topic_id: Uuid) -> String {
    RemotePartitionDir { cluster_id: cluster_id.to_owned(), topic: topic.to_owned(), topic_id, partition: 0 }
        .topic_prefix()
}

/// Returns, for each partition in a log directory, the offsets that exist only in the object store.
pub(super) fn remote_ranges(
    fs: &dyn FileSystem,
    root: &std::path::Path,
    image: &MetadataImage,
    starts: &CheckpointOffsets,
) -> Result<BTreeMap<TopicPartition, Range<Offset>>, CopyError> {
    let mut ranges = BTreeMap::new();
    for topic in image.topics().filter(|topic| is_tiered(image, &topic.name)) {
        for (index, _) in (0..).zip(&topic.partitions) {
            let id = TopicPartition::new(topic.name.as_str(), index);
            let dir = root.join(id.to_string());
            if fs.stat(&dir).map_err(CopyError::file(&dir))?.is_none() {
                continue;
            }

            let names = fs.list(&dir).map_err(CopyError::file(&dir))?;
            let first = names.iter().filter_map(|entry| strandline_log::ownership::segment_base(&entry.name)).min();
            let range = starts.get(&id).copied().unwrap_or(0)..first.unwrap_or(0);
            if !range.is_empty() {
                ranges.insert(id, range);
            }
        }
    }
    Ok(ranges)
}

/// Returns the origin for a topic that continues from its data in an object store.
pub fn origin_in_store(name: &str, topic: &RemoteStorageTopic) -> TopicOrigin {
    let latest_epoch = |state: &RemoteLogState| {
        let epochs = state.segments.iter().flat_map(|segment| segment.epochs.iter().map(|(epoch, _)| *epoch));
        epochs.fold(state.leader_epoch, i32::max)
    };

    let count = topic.partitions.keys().max().map_or(0, |last| last + 1);
    let end = |index| topic.partitions.get(&index).map_or(0, |state| state.end().unwrap_or(state.log_start));
    TopicOrigin {
        folder: store_prefix(&topic.cluster_id, name, topic.topic_id),
        // The topic continues in a leader epoch above every epoch in the store.
        epoch: topic.partitions.values().map(latest_epoch).fold(0, i32::max).saturating_add(1),
        ends: Some((0..count).map(end).collect()),
        is_fork: false,
        is_complete: false,
        undone: RolledBackRecords::default(),
        earlier: None,
    }
}

impl AssembledLogDir {
    /// Returns, for each partition, the offsets that exist only in the object store.
    ///
    /// # Errors
    /// File system errors.
    pub fn remote_ranges(&self, fs: &dyn FileSystem) -> Result<BTreeMap<TopicPartition, Range<Offset>>, CopyError> {
        remote_ranges(fs, &self.root, &self.image, &self.start_offsets)
    }

    /// Makes the copy a new incarnation of its origin, following the rules in the module docs. Returns the new cluster
    /// id.
    ///
    /// # Errors
    /// [`CopyError`]. The directory is then left incomplete.
    pub fn begin_incarnation(
        &mut self,
        fs: &SharedFs,
        lineage: &Lineage<'_>,
        values: &ConfigValues,
        now: Timestamp,
    ) -> Result<String, CopyError> {
        // Save the end offsets before recovery appends markers that the origin does not have.
        let mut divergence_offsets = self.end_offsets.clone();
        divergence_offsets.extend(lineage.as_of.into_iter().flat_map(|as_of| as_of.truncation_offsets.clone()));

        let copy = SnapshotRecoveryInput {
            root: &self.root,
            image: &self.image,
            end_offsets: &self.end_offsets,
            unchecked_partitions: &self.unchecked_partitions,
            as_of: lineage.as_of,
        };
        let recovered = finalize(fs.clone(), &copy, values, now)?;
        self.end_offsets.extend(recovered.end_offsets);
        self.notes.extend(recovered.warnings);

        // Bump every leader epoch, so that new records can be distinguished from the origin's later records.
        let next_epoch = |topic: &str, index: i32| {
            let in_metadata = self.image.partition(topic, index)?.leader_epoch;
            let in_log = recovered.leader_epochs.get(&TopicPartition::new(topic, index));
            Some(in_log.map_or(in_metadata, |in_log| in_metadata.max(*in_log)).saturating_add(1))
        };
        self.image = self.image.copy(|_| true, None, next_epoch)?;
        self.image.set_next_producer_id(recovered.next_producer_id)?;

        self.end_mirrors()?;
        self.record_origins(fs.as_ref(), lineage, &divergence_offsets, &recovered.first_aborted_offsets)?;
        Ok(Uuid::random().to_string())
    }

    /// Converts each mirror topic into an ordinary topic, preserving its history.
    fn end_mirrors(&mut self) -> Result<(), CopyError> {
        let mut origins = Vec::new();
        for topic in self.image.topics() {
            let origin = self.image.topic_config(&topic.name, key::MIRROR_ORIGIN.name());
            let source = self.image.topic_config(&topic.name, key::MIRROR_SOURCE.name());
            if source.is_some() {
                origins.push((topic.name.clone(), mirror::earlier_ids(origin, source).map(str::to_owned)));
            }
        }

        for (topic, origin) in origins {
            self.image.set_config(ResourceType::Topic, &topic, key::MIRROR_ORIGIN.name(), origin.as_deref())?;
            for mirror_key in [key::MIRROR_SOURCE, key::MIRROR_STATE, key::MIRROR_SYNCED_MS, key::MIRROR_CONFIGS] {
                self.image.set_config(ResourceType::Topic, &topic, mirror_key.name(), None)?;
            }
        }
        Ok(())
    }

    /// Sets `remote.log.restore.from` on topics that use the object store, and removes a stale value from other topics.
    /// `divergence_offsets` holds the offsets at which the copy diverges from its origin, and `aborted` the first
    /// offsets that recovery aborted.
    fn record_origins(
        &mut self,
        fs: &dyn FileSystem,
        lineage: &Lineage<'_>,
        divergence_offsets: &CheckpointOffsets,
        aborted: &CheckpointOffsets,
    ) -> Result<(), CopyError> {
        let image = &self.image;
        let remote_only_ranges = self.remote_ranges(fs)?;
        let mut changes = Vec::new();
        for topic in image.topics() {
            let name = topic.name.as_str();
            let earlier = image.origin_of(&topic.name);
            // Include disabled tables, because they may be enabled again.
            let is_table = image.topic_config(name, key::ICEBERG_MODE.name()).is_some();
            let cluster_id = match lineage.origin {
                Some(cluster_id) if is_table || is_tiered(image, name) => cluster_id,
                _ => {
                    changes.extend(earlier.map(|_| (name.to_owned(), None)));
                    continue;
                }
            };

            let prefix = store_prefix(cluster_id, name, topic.id);
            let ids = || (0..).zip(&topic.partitions).map(|(index, _)| TopicPartition::new(name, index));
            let shares_segments = lineage.shares_segments && is_tiered(image, name);
            let has_remote_only_records = ids().any(|id| remote_only_ranges.contains_key(&id));
            let incarnations = earlier.iter().flat_map(TopicOrigin::incarnations);
            let ancestors = incarnations.filter(|incarnation| is_table && incarnation.folder != prefix);
            let ancestors: Vec<TopicOrigin> =
                ancestors.map(|incarnation| TopicOrigin { earlier: None, ..incarnation.clone() }).collect();

            // A snapshot already has this config, with the end offsets from before its own markers.
            let earlier = earlier.filter(|earlier| earlier.folder == prefix);
            let end = |id: TopicPartition| {
                if has_remote_only_records && !shares_segments {
                    return remote_only_ranges.get(&id).map_or(0, |range| range.end);
                }
                let end = divergence_offsets.get(&id).copied().unwrap_or(0);
                let earlier_end = earlier.as_ref().and_then(|earlier| earlier.end_of(id.partition));
                earlier_end.map_or(end, |earlier_end| earlier_end.min(end))
            };

            let by_partition = |offsets: &CheckpointOffsets| -> BTreeMap<i32, Offset> {
                ids().filter_map(|id| Some((id.partition, *offsets.get(&id)?))).collect()
            };
            let unknown = lineage.as_of.map(|as_of| by_partition(&as_of.unknown_from)).unwrap_or_default();
            let as_of = if unknown.is_empty() { None } else { lineage.as_of.map(|as_of| as_of.restore_time) };
            let mut undone = RolledBackRecords { aborted: by_partition(aborted), as_of, unknown };
            for (index, first) in earlier.iter().flat_map(|earlier| &earlier.undone.aborted) {
                undone.aborted.entry(*index).and_modify(|known| *known = *first.min(known)).or_insert(*first);
            }

            let origin = TopicOrigin {
                undone,
                epoch: topic.partitions.iter().map(|partition| partition.leader_epoch).min().unwrap_or(0),
                ends: Some(ids().map(end).collect()),
                is_fork: lineage.is_fork,
                is_complete: !shares_segments && !has_remote_only_records,
                folder: prefix,
                earlier: None,
            };
            let origin = TopicOrigin::from_incarnations([origin].into_iter().chain(ancestors).collect());
            changes.push((name.to_owned(), origin.map(|origin| origin.to_string())));
        }

        for (topic, value) in changes {
            self.image.set_config(
                ResourceType::Topic,
                &topic,
                key::REMOTE_LOG_RESTORE_FROM.name(),
                value.as_deref(),
            )?;
        }
        Ok(())
    }
}
