//! The rules for topics with tiered storage, and their limits for the part on the brokers' disks.

use std::collections::BTreeMap;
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
/// FOLDER@EPOCH[:END,END,...[:fork][:complete][:aborted=PARTITION/OFFSET,...][:as-of=TIME:unknown=PARTITION/OFFSET,...]][<EARLIER]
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
    /// The rows of the origin's table before `ends` that the new life lacks.
    pub undone: Undone,
    /// For a topic with a table: the origin's own origin, because its table may not have inherited anything yet.
    pub earlier: Option<Box<Origin>>,
}

/// The largest number of lives that an [`Origin`] names.
const MAX_LIVES: usize = 8;

/// The records before the ends of an [`Origin`] that its table may have, although they do not count in the new life.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Undone {
    /// By partition, the first offset of the transactions that the new life has aborted. The origin may have committed them.
    pub aborted: BTreeMap<i32, i64>,
    /// The time as of which the new life was restored.
    pub as_of: Option<i64>,
    /// By partition, the offset from which the log lacks the records up to its end. Only the timestamps of their rows show
    /// whether they are older than `as_of`.
    pub unknown: BTreeMap<i32, i64>,
}

/// Parses `PARTITION/OFFSET,...`.
fn parse_offsets(text: &str) -> Option<BTreeMap<i32, i64>> {
    let pair = |text: &str| {
        let (partition, offset) = text.split_once('/')?;
        Some((partition.parse().ok()?, offset.parse().ok().filter(|offset| *offset >= 0)?))
    };
    text.split(',').map(pair).collect()
}

/// Writes a part that [`parse_offsets`] reads, unless it is empty.
fn write_offsets(f: &mut fmt::Formatter<'_>, name: &str, offsets: &BTreeMap<i32, i64>) -> fmt::Result {
    let pairs: Vec<String> = offsets.iter().map(|(partition, offset)| format!("{partition}/{offset}")).collect();
    if pairs.is_empty() { Ok(()) } else { write!(f, ":{name}={}", pairs.join(",")) }
}

impl Origin {
    /// Parses the value; `None` if it has another form.
    pub fn parse(text: &str) -> Option<Origin> {
        Origin::of_lives(text.split('<').map(Origin::parse_one).collect::<Option<_>>()?)
    }

    /// Returns the first of these lives, with the next ones as its earlier ones.
    pub fn of_lives(lives: Vec<Origin>) -> Option<Origin> {
        lives
            .into_iter()
            .take(MAX_LIVES)
            .rev()
            .reduce(|earlier, life| Origin { earlier: Some(Box::new(earlier)), ..life })
    }

    /// Returns this life and the earlier ones, the newest first.
    pub fn lives(&self) -> impl Iterator<Item = &Origin> {
        std::iter::successors(Some(self), |life| life.earlier.as_deref())
    }

    /// Returns the earlier life as the origin of the new one: with only the records that all three have.
    pub fn skipped(&self) -> Option<Origin> {
        let mut origin = Origin::clone(self.earlier.as_ref()?);
        for (partition, end) in (0..).zip(origin.ends.as_mut()?) {
            *end = self.end_of(partition)?.min(*end);
        }
        let Undone { aborted, as_of, unknown } = &mut origin.undone;
        for (offsets, own) in [(aborted, &self.undone.aborted), (unknown, &self.undone.unknown)] {
            for (partition, first) in own {
                offsets.entry(*partition).and_modify(|known| *known = *first.min(known)).or_insert(*first);
            }
        }
        *as_of = as_of.iter().copied().chain(self.undone.as_of).min();
        Some(origin)
    }

    fn parse_one(text: &str) -> Option<Origin> {
        let (folder, rest) = text.rsplit_once('@')?;
        let mut parts = rest.split(':');
        let epoch = parts.next()?.parse().ok().filter(|epoch| *epoch >= 0)?;
        let end = |end: &str| end.parse().ok().filter(|end| *end >= 0);
        let ends = match parts.next() {
            Some(ends) => Some(ends.split(',').map(end).collect::<Option<_>>()?),
            None => None,
        };
        let (folder, undone) = (folder.to_owned(), Undone::default());
        let mut origin = Origin { folder, epoch, ends, is_fork: false, is_complete: false, undone, earlier: None };
        for flag in parts {
            match flag.split_once('=') {
                None if flag == "fork" => origin.is_fork = true,
                None if flag == "complete" => origin.is_complete = true,
                Some(("aborted", offsets)) => origin.undone.aborted = parse_offsets(offsets)?,
                Some(("as-of", time)) => origin.undone.as_of = Some(time.parse().ok()?),
                Some(("unknown", offsets)) => origin.undone.unknown = parse_offsets(offsets)?,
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
        flags.iter().filter(|(is_set, _)| *is_set).try_for_each(|(_, flag)| f.write_str(flag))?;
        write_offsets(f, "aborted", &self.undone.aborted)?;
        self.undone.as_of.iter().try_for_each(|time| write!(f, ":as-of={time}"))?;
        write_offsets(f, "unknown", &self.undone.unknown)?;
        self.earlier.iter().try_for_each(|earlier| write!(f, "<{earlier}"))
    }
}

/// Checks that a new topic does not get the records of another one, because its configs were copied from a forked or restored
/// topic.
///
/// # Errors
/// A sentence for a value of `remote.log.restore.from` that `topics restore` does not set for this topic.
pub fn check_new_origin(name: &str, origin: &Origin) -> Result<(), String> {
    // The folder ends with a hyphen and the 22 characters of a topic id.
    let named = origin.folder.rsplit('/').next().and_then(|last| last.get(..last.len().checked_sub(23)?));
    if origin.ends.is_none() || named == Some(name) && !origin.is_fork && !origin.is_complete {
        return Ok(());
    }
    Err(format!(
        "remote.log.restore.from of topic {name:?} is that of another topic, whose records it would get from {}: leave it \
         out, because only forks and restores set it",
        origin.folder
    ))
}

/// Checks that a topic does not lose the records in the object store by accident.
///
/// # Errors
/// A sentence for a topic that gets another origin, or is no longer tiered although its records in the store are to be kept.
pub fn check_change(before: &Values, after: &Values) -> Result<(), String> {
    let origin = after.get(topic::REMOTE_LOG_RESTORE_FROM);
    if origin.is_some() && origin != before.get(topic::REMOTE_LOG_RESTORE_FROM) {
        return Err(
            "remote.log.restore.from is read-only: leave it out, because only forks and restores set it".to_owned()
        );
    }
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
