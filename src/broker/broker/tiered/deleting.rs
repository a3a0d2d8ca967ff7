//! Deletes the objects of deleted topics, retrying until it succeeds.
//!
//! Before removing a deleted topic's partitions, each broker saves the topic's name to a file in its log directory. It
//! removes the name once the topic's directory in the store contains only objects that forks or restored topics use.
//! Every broker does this, because any broker may be lost permanently. Only topics that this cluster deleted are
//! affected, so a restart with empty disks deletes nothing from the store.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use strandline_common::ids::Uuid;
use strandline_log::fs::{FsyncMode, SharedFs, read_file, replace_file};
use strandline_tiered::{RemotePartitionDir, names};

use super::{RemoteSegments, RemoteTransferDirection};

/// The file that lists the store directories of deleted topics, one per line.
const FILE: &str = "deleted-tiered-topics";
const MAX_LEN: usize = 16 << 20;

/// The deleted topics whose objects may still be in the store.
#[derive(Debug)]
pub(super) struct RemoteTopicDeletions {
    fs: SharedFs,
    path: PathBuf,
    directories: Mutex<BTreeSet<String>>,
}

impl RemoteTopicDeletions {
    /// Loads the pending deletions from the log directory.
    pub(super) fn read(fs: SharedFs, dir: &Path) -> RemoteTopicDeletions {
        let path = dir.join(FILE);
        let text = read_file(fs.as_ref(), &path, MAX_LEN).ok().flatten().unwrap_or_default();
        let lines = String::from_utf8_lossy(&text);
        let is_topic = |line: &&str| line.split_once('/').is_some_and(|(_, topic)| names::topic_of(topic).is_some());
        let directories = lines.lines().filter(is_topic).map(str::to_owned).collect();
        RemoteTopicDeletions { fs, path, directories: Mutex::new(directories) }
    }

    fn change(&self, change: impl FnOnce(&mut BTreeSet<String>)) {
        let mut directories = self.directories.lock();
        change(&mut directories);

        let text: String = directories.iter().map(|directory| format!("{directory}\n")).collect();
        if let Err(error) = replace_file(self.fs.as_ref(), &self.path, text.as_bytes(), FsyncMode::Synced) {
            tracing::warn!(path = %self.path.display(), %error, "could not save the names of deleted topics");
        }
    }
}

impl RemoteSegments {
    /// Records deleted topics for later cleanup. Blocks on disk I/O.
    pub(crate) fn topics_deleted(&self, topics: Vec<(String, Uuid)>) {
        let directory = |(topic, topic_id): (String, Uuid)| {
            RemotePartitionDir { cluster_id: self.node.cluster_id.to_string(), topic, topic_id, partition: 0 }
                .topic_prefix()
        };
        self.topic_deletions.change(|directories| directories.extend(topics.iter().cloned().map(directory)));

        for (_, topic_id) in topics {
            self.managers.lock().retain(|key, _| key.topic_id != topic_id);
            self.states.remove(topic_id);
            self.log_start_resolver.lock().remove(topic_id);
        }
    }

    /// Deletes the objects of deleted topics.
    pub(super) async fn delete_topics(&self) {
        let directories: Vec<String> = self.topic_deletions.directories.lock().iter().cloned().collect();
        let mut emptied = BTreeSet::new();
        for prefix in directories {
            // Verify the store first, because the directory would also appear empty in the wrong store.
            let deleted = match self.checkpoint.confirm().await {
                Ok(()) => self.files.delete_incarnation(&prefix).await,
                Err(error) => Err(error),
            };
            if !matches!(deleted, Ok(0)) {
                self.traffic.count(&prefix, RemoteTransferDirection::Delete, deleted.as_ref().map(|_| 0).map_err(drop));
            }
            match deleted {
                // Finish only after a pass that deletes nothing, because a concurrent upload may have completed.
                Ok(0) => _ = emptied.insert(prefix),
                Ok(objects) => {
                    tracing::info!(folder = prefix, objects, "deleted the remote segments of a deleted topic")
                }
                Err(error) => {
                    tracing::warn!(
                        folder = prefix,
                        %error,
                        "could not delete the remote segments of a deleted topic yet"
                    );
                }
            }
        }

        if !emptied.is_empty() {
            self.topic_deletions.change(|directories| directories.retain(|prefix| !emptied.contains(prefix)));
        }
    }
}
