//! A broker opens a log on first use, but the log's chunks must count toward the limit, and be evicted, before that.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Once};

use parking_lot::Mutex;
use strandline_common::ids::Offset;

use super::{ColumnCache, LogChunks};
use crate::ownership::parse_partition;

/// The chunks in the partition directories that no log has opened.
#[derive(Debug)]
pub(super) struct UnopenedLogs {
    root: Option<PathBuf>,
    search: Once,
    dirs: Mutex<Dirs>,
}

#[derive(Debug, Default)]
struct Dirs {
    /// The directories that the search must skip. Empty once it has ended.
    opened: HashSet<PathBuf>,
    unopened: HashMap<PathBuf, Arc<LogChunks>>,
}

impl UnopenedLogs {
    pub(super) fn new(root: Option<PathBuf>) -> UnopenedLogs {
        UnopenedLogs { root, search: Once::new(), dirs: Mutex::default() }
    }

    /// Hands the files in `dir` over to a log that is being opened.
    pub(super) fn hand_over(&self, dir: &Path) {
        let mut dirs = self.dirs.lock();
        if self.root.is_some() && !self.search.is_completed() {
            dirs.opened.insert(dir.to_owned());
        }
        dirs.unopened.remove(dir).inspect(|chunks| chunks.close());
    }
}

impl ColumnCache {
    /// Adds the chunks of the unopened logs to the cache. Only the first call lists the directories, which would slow
    /// down the broker's startup.
    pub fn find_unopened_logs(self: &Arc<Self>) {
        let UnopenedLogs { root: Some(root), search, dirs } = &self.unopened else { return };
        search.call_once(|| {
            // A directory that cannot be listed is reported when its log is opened.
            for entry in self.fs.list(root).unwrap_or_default() {
                if let Some(partition) = parse_partition(&entry.name) {
                    self.adopt_unless_opened(&partition.topic, root.join(&entry.name));
                }
            }
            dirs.lock().opened = HashSet::new();
        });
    }

    fn adopt_unless_opened(self: &Arc<Self>, topic: &str, dir: PathBuf) {
        const ALL_OFFSETS: Range<Offset> = 0..Offset::MAX;
        let names: Vec<_> = self.fs.list(&dir).unwrap_or_default().into_iter().map(|entry| entry.name).collect();

        let mut dirs = self.unopened.dirs.lock();
        if !dirs.opened.contains(&dir) {
            let chunks = LogChunks::adopt(self, topic, &dir, &names, &ALL_OFFSETS);
            dirs.unopened.extend((chunks.size() > 0).then_some((dir, chunks)));
        }
    }

    /// Forgets the unopened logs, whose chunks would otherwise keep the cache alive.
    pub(crate) fn close(&self) {
        self.unopened.search.call_once(|| {});
        self.unopened.dirs.lock().unopened.clear();
    }
}
