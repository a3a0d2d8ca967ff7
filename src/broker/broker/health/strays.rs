//! Reports the `*-stray` directories, and advises deleting only those that contain nothing but a log.
//!
//! Earlier releases also renamed a user's directory to `*-stray` if its name ended in a number, such as `sales-2024`.

use strandline_common::ids::NodeId;
use strandline_log::StorageError;
use strandline_log::ownership::{self, LogDirSuffix};
use strandline_replica::ReplicaManager;

/// The maximum number of directories of each kind that a message names.
const MAX_NAMED: usize = 10;

#[derive(Debug, Clone, PartialEq, Eq)]
struct RenamedDir {
    name: String,
    original_name: String,
}

/// The stray directories in a data directory, by name.
#[derive(Debug, Clone, Default)]
pub(super) struct StrayDirectories {
    /// The logs that belong to no partition.
    pub(super) removable: Vec<String>,
    /// The directories that contain user files.
    renamed: Vec<RenamedDir>,
    /// Whether the pattern `*-stray` also matches something that must not be deleted.
    has_other_matches: bool,
}

impl StrayDirectories {
    /// Lists the data directory. Blocks on disk I/O.
    pub(super) fn find(replicas: &ReplicaManager) -> Result<StrayDirectories, StorageError> {
        let fs = replicas.dir().file_cache().fs().as_ref();
        let root = replicas.root();
        let mut entries = fs.list(root).map_err(StorageError::io("listing", root))?;
        entries.retain(|entry| entry.name.ends_with("-stray"));
        entries.sort_unstable();
        if entries.is_empty() {
            return Ok(StrayDirectories::default());
        }

        let logs = replicas.dir().strays()?;
        // Excludes the logs that a repair still needs.
        let unneeded_logs = replicas.strays()?;
        let mut strays = StrayDirectories::default();
        for entry in entries.iter().filter(|entry| entry.is_dir) {
            let Some((original, LogDirSuffix::Stray)) = ownership::split_suffix(&entry.name) else { continue };
            let path = root.join(&entry.name);
            let has_only_log_files = matches!(ownership::first_foreign(fs, &path, &ownership::is_log_entry), Ok(None));

            if !logs.contains(&path) || !has_only_log_files {
                strays.renamed.push(RenamedDir { name: entry.name.clone(), original_name: original.to_owned() });
            } else if unneeded_logs.contains(&path) {
                strays.removable.push(entry.name.clone());
            }
        }
        strays.has_other_matches = entries.len() > strays.removable.len();
        Ok(strays)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.removable.is_empty() && self.renamed.is_empty()
    }

    /// Returns the health message of node `id`, whose data directory is `dir`.
    pub(super) fn describe(&self, id: NodeId, dir: &str) -> Option<String> {
        let mut messages = Vec::new();
        if !self.removable.is_empty() {
            // Suggest a wildcard only if everything that it matches is safe to remove.
            let paths = if self.has_other_matches {
                list(self.removable.iter().map(|name| format!("{dir}/{name}")))
            } else {
                format!("{dir}/*-stray")
            };
            messages.push(format!(
                "node {id} keeps records that belong to no partition in {paths} ({} in all): remove these \
                 directories if they are not needed",
                self.removable.len()
            ));
        }

        if !self.renamed.is_empty() {
            let paths = list(
                self.renamed.iter().map(|renamed| format!("{dir}/{} (was {})", renamed.name, renamed.original_name)),
            );
            messages.push(format!(
                "node {id} has renamed directories that may contain your own files: {paths}. Restore their original \
                 names, or move them out of the data directory"
            ));
        }
        (!messages.is_empty()).then(|| messages.join("; "))
    }
}

fn list(items: impl ExactSizeIterator<Item = String>) -> String {
    let omitted = items.len().saturating_sub(MAX_NAMED);
    let named = items.take(MAX_NAMED).collect::<Vec<_>>().join(", ");
    if omitted == 0 { named } else { format!("{named} and {omitted} more") }
}
