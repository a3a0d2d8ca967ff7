//! Decides which files belong to the broker. A data directory may also contain the user's files, so code that deletes,
//! renames or overwrites the result of a directory listing must go through this module.
//!
//! - A file in a log directory belongs to the broker if its name is exactly one that Strandline or Kafka writes.
//! - A directory is a log if it is named after a partition and contains log files ([`inspect`]).
//! - If a log's directory contains other files, the log is deleted or moved file by file, and those files stay in
//!   place.
//! - Reserved names in the root of a data directory are checked only before it is formatted ([`check_unformatted`]).
//! - Files that a desktop or Jupyter creates ([`is_system_entry`]) are ignored silently, and never deleted.

mod contents;
mod names;
mod removal;
mod root;
#[cfg(test)]
mod tests;

pub use contents::{LogDirContents, check_available, first_foreign, inspect};
pub use names::{
    LogDirSuffix, is_log_entry, is_log_file, is_number, is_system_entry, parse_partition, segment_base, split_suffix,
};
pub use removal::{OwnershipRule, move_log, move_tree, remove_log, remove_owned};
pub use root::{check_replaceable, check_unformatted, is_data_dir_entry, remove_data_dir};
