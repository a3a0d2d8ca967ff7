//! The rules for topics with tiered storage, and their limits for the part on the brokers' disks.

use std::fmt;

use super::values::Values;
use super::{broker, topic};

/// The value of `local.retention.*` that means the value of `retention.*`.
const AS_RETENTION: i64 = -2;

/// Returns the limits of the local part in bytes and in milliseconds; -1 for no limit.
pub fn local_retention(values: &Values) -> (i64, i64) {
    let or = |local: i64, total: i64| if local == AS_RETENTION { total } else { local };
    (
        or(values.get(topic::LOCAL_RETENTION_BYTES), values.get(topic::RETENTION_BYTES)),
        or(values.get(topic::LOCAL_RETENTION_MS), values.get(topic::RETENTION_MS)),
    )
}

/// The value of `remote.log.restore.from`: the life of a topic that a fork or a restored topic continues.
///
/// ```text
/// FOLDER@EPOCH[:END,END,...[:fork][:complete]]
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The origin's folder in the object store: `<cluster id>/<topic>-<topic id>`.
    pub folder: String,
    /// The first leader epoch of the new life.
    pub epoch: i32,
    /// For each partition, the offset before which both lives have the same records; `None` for all in the store.
    pub ends: Option<Vec<i64>>,
    /// Whether the new life is beside its origin, and does not take its place.
    pub is_fork: bool,
    /// Whether the new life began with all records on its disks, and so uses no segment of its origin.
    pub is_complete: bool,
}

impl Origin {
    /// Parses the value; `None` if it has another form.
    pub fn parse(text: &str) -> Option<Origin> {
        let (folder, rest) = text.rsplit_once('@')?;
        let mut parts = rest.split(':');
        let epoch = parts.next()?.parse().ok().filter(|epoch| *epoch >= 0)?;
        let end = |end: &str| end.parse().ok().filter(|end| *end >= 0);
        let ends = match parts.next() {
            Some(ends) => Some(ends.split(',').map(end).collect::<Option<_>>()?),
            None => None,
        };
        let mut origin = Origin { folder: folder.to_owned(), epoch, ends, is_fork: false, is_complete: false };
        for flag in parts {
            match flag {
                "fork" => origin.is_fork = true,
                "complete" => origin.is_complete = true,
                _ => return None,
            }
        }
        Some(origin)
    }

    /// Returns the offset up to which a partition continues its origin. It is 0 for a partition that was added later.
    pub fn end_of(&self, partition: i32) -> Option<i64> {
        let ends = self.ends.as_ref()?;
        Some(usize::try_from(partition).ok().and_then(|index| ends.get(index)).copied().unwrap_or(0))
    }
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.folder, self.epoch)?;
        let Some(ends) = &self.ends else { return Ok(()) };
        let count = ends.iter().rposition(|end| *end > 0).unwrap_or(0);
        write!(f, ":{}", ends.first().unwrap_or(&0))?;
        ends.iter().skip(1).take(count).try_for_each(|end| write!(f, ",{end}"))?;
        let flags = [(self.is_fork, ":fork"), (self.is_complete, ":complete")];
        flags.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, flag)| f.write_str(flag))
    }
}

/// Checks that a topic does not lose the records in the object store by accident.
///
/// # Errors
/// A sentence for a topic that is no longer tiered, although its records in the store are to be kept.
pub fn check_change(before: &Values, after: &Values) -> Result<(), String> {
    let ends = before.get(topic::REMOTE_STORAGE_ENABLE) && !after.get(topic::REMOTE_STORAGE_ENABLE);
    if !ends || after.get(topic::REMOTE_LOG_DELETE_ON_DISABLE) {
        return Ok(());
    }
    Err("remote.storage.enable cannot become false alone: also set remote.log.delete.on.disable=true to delete the \
         records in the object store, or keep it and set remote.log.copy.disable=true to copy no more"
        .to_owned())
}

/// Returns the violated rule of a tiered topic.
pub(super) fn rules(values: &Values) -> Option<String> {
    if values.base().is_some_and(|broker| !broker.get(broker::REMOTE_LOG_STORAGE_SYSTEM_ENABLE)) {
        return Some(
            "remote.storage.enable is true: the brokers need remote.log.storage.system.enable=true and object.store.url"
                .to_owned(),
        );
    }
    if let Some(text) = values.get(topic::REMOTE_LOG_RESTORE_FROM).filter(|text| Origin::parse(text).is_none()) {
        return Some(format!("remote.log.restore.from is {text}: it must be FOLDER@EPOCH"));
    }
    let policy = values.get(topic::CLEANUP_POLICY);
    if policy.iter().any(|word| word != "delete") {
        return Some(format!(
            "remote.storage.enable is true and cleanup.policy is {}: a tiered topic cannot be compacted",
            policy.join(",")
        ));
    }
    let (bytes, ms) = local_retention(values);
    let limits = [
        ("local.retention.bytes", bytes, "retention.bytes", values.get(topic::RETENTION_BYTES)),
        ("local.retention.ms", ms, "retention.ms", values.get(topic::RETENTION_MS)),
        ("remote.copy.lag.bytes", values.get(topic::REMOTE_COPY_LAG_BYTES), "local.retention.bytes", bytes),
        ("remote.copy.lag.ms", values.get(topic::REMOTE_COPY_LAG_MS), "local.retention.ms", ms),
    ];
    for (name, value, limit_name, limit) in limits {
        let is_lag = name.starts_with("remote");
        if limit >= 0 && (value > limit || (value == -1 && !is_lag)) {
            return Some(format!("{name} is {value} and {limit_name} is {limit}: the first must not be larger"));
        }
    }
    let is_whole = bytes == values.get(topic::RETENTION_BYTES) && ms == values.get(topic::RETENTION_MS);
    (values.get(topic::REMOTE_LOG_COPY_DISABLE) && !is_whole).then(|| {
        "remote.log.copy.disable is true: local.retention.ms and local.retention.bytes must be -2 or equal to retention.ms \
         and retention.bytes, because records that are not copied stay on the brokers"
            .to_owned()
    })
}
