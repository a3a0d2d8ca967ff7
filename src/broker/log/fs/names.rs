//! The names that a volume cannot tell apart or cannot store.
//!
//! Windows and macOS usually ignore case, so `Orders-0` and `orders-0` are one folder. Windows 10 also takes `aux` and
//! `aux.events` for a device. Both depend on the volume and not on the system, so they are found by trying.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::FileSystem;

/// How a volume treats names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileNameRules {
    /// Whether names that differ only in case are one name.
    pub ignores_case: bool,
    /// Whether the names of Windows' devices are reserved.
    pub reserves_devices: bool,
}

impl FileNameRules {
    /// Finds the rules in the folder of `existing`, whose name must have a letter. Nothing is written.
    pub fn beside(fs: &dyn FileSystem, existing: &Path) -> io::Result<FileNameRules> {
        let (dir, name) = split(existing);
        let other = with_other_case(name);
        let ignores_case =
            fs.stat(&dir.join(&other))?.is_some() && fs.list(dir)?.iter().all(|entry| entry.name != other);
        Ok(FileNameRules { ignores_case, reserves_devices: ignores_case && reserves_devices(fs, dir) })
    }

    /// Returns a sentence with the reason if a topic cannot have folders of its own beside those of the `others`.
    pub fn refusal<'a>(self, topic: &str, mut others: impl Iterator<Item = &'a str>) -> Option<String> {
        if self.reserves_devices && is_device(topic) {
            return Some(format!("topic '{topic}' {DEVICE}: choose another name"));
        }
        let other = self.ignores_case.then(|| others.find(|other| differ_in_case(other, topic)))??;
        Some(format!(
            "topic '{topic}' collides with topic '{other}': the volume of the data dir ignores case, so their names \
             must differ in more than case"
        ))
    }
}

const DEVICE: &str = "has the name of a device (CON, PRN, AUX, NUL, COM0 to COM9 or LPT0 to LPT9, alone or before a \
                      dot), which Windows reserves";

/// Returns whether Windows takes a name for a device.
pub(super) fn is_device(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or(name).to_ascii_lowercase();
    matches!(
        stem.as_bytes(),
        b"con" | b"prn" | b"aux" | b"nul" | [b'c', b'o', b'm', b'0'..=b'9'] | [b'l', b'p', b't', b'0'..=b'9']
    )
}

/// Returns whether a device's name in `dir` is something else than a missing file.
fn reserves_devices(fs: &dyn FileSystem, dir: &Path) -> bool {
    !matches!(fs.stat(&dir.join("nul.strandline")), Ok(None))
}

fn differ_in_case(left: &str, right: &str) -> bool {
    left.eq_ignore_ascii_case(right) && left != right
}

fn with_other_case(name: &str) -> String {
    let upper = name.to_ascii_uppercase();
    if upper == name { name.to_ascii_lowercase() } else { upper }
}

fn split(path: &Path) -> (&Path, &str) {
    let dir = path.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    (dir, path.file_name().and_then(|name| name.to_str()).unwrap_or_default())
}

/// Fails with `InvalidFilename` if the path of a partition's folder leads to another topic's folder, or to a device.
pub fn check_folder(fs: &dyn FileSystem, partition_dir: &Path) -> io::Result<()> {
    let invalid_name = |text: String| Err(io::Error::new(io::ErrorKind::InvalidFilename, text));
    let (dir, name) = split(partition_dir);
    if is_device(name) && reserves_devices(fs, dir) {
        return invalid_name(format!("the directory {name} {DEVICE}: keep this topic on another system"));
    }
    // A volume that distinguishes case hardly ever has this name, and so is not listed.
    let other = with_other_case(name);
    if other == name || fs.stat(&dir.join(other))?.is_none() || fs.stat(partition_dir)?.is_none() {
        return Ok(());
    }
    let entries = fs.list(dir)?;
    match entries.iter().find(|entry| differ_in_case(&entry.name, name)) {
        Some(other) if entries.iter().all(|entry| entry.name != name) => invalid_name(format!(
            "{name} would share the directory {} of another topic, because this volume ignores case: delete one of the \
             topics, or use a volume that distinguishes case",
            other.name
        )),
        _ => Ok(()),
    }
}

/// Creates a partition's folder if it is missing. Fails as [`check_folder`] does.
pub fn create_folder(fs: &dyn FileSystem, partition_dir: &Path) -> io::Result<()> {
    let created = fs.create_dir_all(partition_dir);
    // Afterwards, because the other topic's folder may be created at the same time.
    check_folder(fs, partition_dir).and(created)
}

/// Fails with `InvalidFilename` if two of the topics would share their folders in the existing folder `root`.
pub fn check_topics<'a>(fs: &dyn FileSystem, root: &Path, topics: impl Iterator<Item = &'a str>) -> io::Result<()> {
    let mut seen = BTreeMap::new();
    let mut pairs = topics.filter_map(|topic| Some((topic, seen.insert(topic.to_ascii_lowercase(), topic)?)));
    let Some((topic, other)) = pairs.find(|(topic, other)| topic != other) else { return Ok(()) };
    let probe = root.join(".strandline-case");
    fs.create_dir_all(&probe)?;
    let rules = FileNameRules::beside(fs, &probe);
    fs.remove_dir_all(&probe)?;
    let refusal = rules?.refusal(topic, [other].into_iter());
    refusal.map_or(Ok(()), |sentence| Err(io::Error::new(io::ErrorKind::InvalidFilename, sentence)))
}
