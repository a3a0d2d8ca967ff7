//! Validation rules and local retention limits for topics with tiered storage.

use super::error::ConfigRuleError;
pub use super::origin::{RolledBackRecords, TopicOrigin};
use super::values::ConfigValues;
use super::{broker, topic};

/// The special `local.retention.*` value that means "same as `retention.*`".
const AS_RETENTION: i64 = -2;

/// The limits on what a tiered topic keeps on local disk. -1 means no limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalRetentionLimits {
    /// The size limit, in bytes.
    pub bytes: i64,
    /// The age limit, in milliseconds.
    pub ms: i64,
}

/// Returns the effective local retention.
pub fn local_retention(values: &ConfigValues) -> LocalRetentionLimits {
    let or = |local: i64, total: i64| if local == AS_RETENTION { total } else { local };
    LocalRetentionLimits {
        bytes: or(values.get(topic::LOCAL_RETENTION_BYTES), values.get(topic::RETENTION_BYTES)),
        ms: or(values.get(topic::LOCAL_RETENTION_MS), values.get(topic::RETENTION_MS)),
    }
}

/// Checks that a new topic will not inherit another topic's records, which could happen if its configs were copied from
/// a forked or restored topic.
///
/// # Errors
/// Returns a message if `remote.log.restore.from` is not a value that `topics restore` would set for this topic.
pub fn check_new_origin(name: &str, origin: &TopicOrigin) -> Result<(), ConfigRuleError> {
    // The key prefix ends with a hyphen and the 22-character topic id.
    let named = origin.folder.rsplit('/').next().and_then(|last| last.get(..last.len().checked_sub(23)?));
    if origin.ends.is_none() || named == Some(name) && !origin.is_fork && !origin.is_complete {
        return Ok(());
    }
    Err(ConfigRuleError(format!(
        "remote.log.restore.from for topic {name:?} belongs to another topic, whose records it would get from {}: \
         remove it, because only forks and restores set it",
        origin.folder
    )))
}

/// Checks that a config change does not accidentally lose the topic's records in the object store.
///
/// # Errors
/// Returns a message if the change sets a different origin, or disables tiering without `remote.log.delete.on.disable`.
pub fn check_change(before: &ConfigValues, after: &ConfigValues) -> Result<(), ConfigRuleError> {
    let origin = after.get(topic::REMOTE_LOG_RESTORE_FROM);
    if origin.is_some() && origin != before.get(topic::REMOTE_LOG_RESTORE_FROM) {
        return Err(ConfigRuleError(
            "remote.log.restore.from is read-only: remove it, because only forks and restores set it".to_owned(),
        ));
    }

    let disables_tiering = before.get(topic::REMOTE_STORAGE_ENABLE) && !after.get(topic::REMOTE_STORAGE_ENABLE);
    if !disables_tiering || after.get(topic::REMOTE_LOG_DELETE_ON_DISABLE) {
        return Ok(());
    }
    Err(ConfigRuleError(
        "remote.storage.enable cannot be set to false on its own: also set remote.log.delete.on.disable=true to \
         delete the records in the object store, or keep it and set remote.log.copy.disable=true to stop copying"
            .to_owned(),
    ))
}

/// Validates a tiered topic's configs, and returns the error message for the first violated rule.
pub(super) fn rules(values: &ConfigValues) -> Option<String> {
    if values.base().is_some_and(|broker| !broker.get(broker::REMOTE_LOG_STORAGE_SYSTEM_ENABLE)) {
        return Some(
            "remote.storage.enable is true: the brokers need remote.log.storage.system.enable=true and object.store.url"
                .to_owned(),
        );
    }
    if let Some(text) = values.get(topic::REMOTE_LOG_RESTORE_FROM).filter(|text| TopicOrigin::parse(text).is_none()) {
        return Some(format!(
            "remote.log.restore.from is {text}: it must be the value that a fork or a restore has set"
        ));
    }

    let policy = values.get(topic::CLEANUP_POLICY);
    if policy.iter().any(|word| word != "delete") {
        return Some(format!(
            "remote.storage.enable is true and cleanup.policy is {}: a tiered topic cannot be compacted",
            policy.join(",")
        ));
    }

    let local = local_retention(values);
    let limits = [
        ("local.retention.bytes", local.bytes, "retention.bytes", values.get(topic::RETENTION_BYTES)),
        ("local.retention.ms", local.ms, "retention.ms", values.get(topic::RETENTION_MS)),
        ("remote.copy.lag.bytes", values.get(topic::REMOTE_COPY_LAG_BYTES), "local.retention.bytes", local.bytes),
        ("remote.copy.lag.ms", values.get(topic::REMOTE_COPY_LAG_MS), "local.retention.ms", local.ms),
    ];
    for (name, value, limit_name, limit) in limits {
        // A negative limit is unlimited. A local retention of -1 is unlimited too, so it exceeds any other limit.
        let is_copy_lag = name.starts_with("remote");
        if limit >= 0 && (value > limit || (value == -1 && !is_copy_lag)) {
            return Some(format!("{name} is {value} and {limit_name} is {limit}: the first must not be larger"));
        }
    }

    let keeps_all_locally =
        local.bytes == values.get(topic::RETENTION_BYTES) && local.ms == values.get(topic::RETENTION_MS);
    (values.get(topic::REMOTE_LOG_COPY_DISABLE) && !keeps_all_locally).then(|| {
        "remote.log.copy.disable is true: local.retention.ms and local.retention.bytes must be -2 or equal to retention.ms \
         and retention.bytes, because records that are not copied stay on the brokers"
            .to_owned()
    })
}
