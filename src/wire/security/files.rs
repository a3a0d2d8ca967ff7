//! Reads certificates, keys and tokens from disk.

use std::fs::File;
use std::io::Read;
use std::time::SystemTime;

use super::SecurityConfigError;

/// The maximum file size. Real certificate files are far smaller.
const MAX_FILE_BYTES: u64 = 16 << 20;

/// Reads the file at `path`, which is the value of the config key `key`.
///
/// # Errors
/// An error whose message names the config key and the path.
pub fn read(key: &str, path: &str) -> Result<Vec<u8>, SecurityConfigError> {
    let fail = |cause: &dyn std::fmt::Display| SecurityConfigError(format!("{key} is {path}: {cause}"));
    let file = File::open(path).map_err(|cause| fail(&cause))?;
    let mut bytes = Vec::new();
    file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes).map_err(|cause| fail(&cause))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(fail(&"the file is larger than 16 MiB"));
    }
    Ok(bytes)
}

/// A file's modification time, used to detect later changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ModificationTime(SystemTime);

/// Returns when a file was last changed; `None` if it cannot be read.
pub fn changed(path: &str) -> Option<ModificationTime> {
    std::fs::metadata(path).and_then(|file| file.modified()).map(ModificationTime).ok()
}
