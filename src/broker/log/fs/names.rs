//! Detects file names that a volume cannot distinguish or cannot store.
//!
//! Windows and macOS are usually case-insensitive, so `Orders-0` and `orders-0` are the same directory. Windows 10 also
//! treats `aux` and `aux.events` as device names. Both behaviors depend on the volume rather than the operating system,
//! so they are detected by probing.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use super::FileSystem;

/// A volume's file naming rules.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FileNameRules {
    /// Whether the volume is case-insensitive.
    pub ignores_case: bool,
    /// Whether Windows device names are reserved.
    pub reserves_devices: bool,
}

impl FileNameRules {
    /// Detects the rules of the directory that contains `existing`, whose name must contain a letter. Writes nothing.
    pub fn detect_beside(fs: &dyn FileSystem, existing: &Path) -> io::Result<FileNameRules> {
        let (dir, name) = split(existing);
        let other = with_other_case(name);
        let ignores_case =
            fs.stat(&dir.join(&other))?.is_some() && fs.list(dir)?.iter().all(|entry| entry.name != other);
        Ok(FileNameRules { ignores_case, reserves_devices: ignores_case && reserves_devices(fs, dir) })
    }

    /// Returns an error message if the directories of `topic` would have a reserved name or collide with a topic in
    /// `others`.
    pub fn name_error<'a>(self, topic: &str, mut others: impl Iterator<Item = &'a str>) -> Option<String> {
        if self.reserves_devices && is_device(topic) {
            return Some(format!("topic '{topic}' {DEVICE}: choose another name"));
        }
        if !self.ignores_case {
            return None;
        }

        let other = others.find(|other| differ_in_case(other, topic))?;
        Some(format!(
            "topic '{topic}' collides with topic '{other}': the volume of the data dir ignores case, so their names \
             must differ in more than case"
        ))
    }
}

const DEVICE: &str = "has the name of a device (CON, PRN, AUX, NUL, COM0 to COM9 or LPT0 to LPT9, alone or before a \
                      dot), which Windows reserves";

/// Returns whether Windows treats `name` as a device name.
pub(super) fn is_device(name: &str) -> bool {
    let stem = name.split('.').next().unwrap_or(name).to_ascii_lowercase();
    matches!(
        stem.as_bytes(),
        b"con" | b"prn" | b"aux" | b"nul" | [b'c', b'o', b'm', b'0'..=b'9'] | [b'l', b'p', b't', b'0'..=b'9']
    )
}

/// Probes whether device names are reserved in `dir`, by checking that such a name does not resolve to a missing file.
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

/// Fails with `InvalidFilename` if a partition's directory path resolves to another topic's directory or to a device.
pub fn check_partition_dir(fs: &dyn FileSystem, partition_dir: &Path) -> io::Result<()> {
    let invalid_name = |text: String| Err(io::Error::new(io::ErrorKind::InvalidFilename, text));
    let (dir, name) = split(partition_dir);
    if is_device(name) && reserves_devices(fs, dir) {
        return invalid_name(format!("the directory {name} {DEVICE}: keep this topic on another system"));
    }

    // On a case-sensitive volume, the name in the other case almost never exists, so the directory listing is skipped.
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

/// Creates a partition's directory if it is missing. Fails in the same cases as [`check_partition_dir`].
pub fn create_partition_dir(fs: &dyn FileSystem, partition_dir: &Path) -> io::Result<()> {
    let created = fs.create_dir_all(partition_dir);
    // Check after creating the directory, because the other topic's directory may be created concurrently.
    check_partition_dir(fs, partition_dir).and(created)
}

/// Fails with `InvalidFilename` if the directories of any two `topics` would collide in the existing directory `root`.
pub fn check_topics<'a>(fs: &dyn FileSystem, root: &Path, topics: impl Iterator<Item = &'a str>) -> io::Result<()> {
    let mut seen = BTreeMap::new();
    let mut pairs = topics.filter_map(|topic| Some((topic, seen.insert(topic.to_ascii_lowercase(), topic)?)));
    let Some((topic, other)) = pairs.find(|(topic, other)| topic != other) else { return Ok(()) };

    let probe = root.join(".strandline-case");
    fs.create_dir_all(&probe)?;
    let rules = FileNameRules::detect_beside(fs, &probe);
    fs.remove_dir_all(&probe)?;
    let refusal = rules?.name_error(topic, [other].into_iter());
    refusal.map_or(Ok(()), |message| Err(io::Error::new(io::ErrorKind::InvalidFilename, message)))
}
