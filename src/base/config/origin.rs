//! The lineage of a forked or restored topic: the incarnations that it continues, and the offsets that it shares with
//! each.
//!
//! The lineage is stored in `remote.log.restore.from` as JSON, with the newest incarnation first:
//!
//! ```text
//! {"version":1,"lives":[{"folder":"CLUSTER/flights-ID","epoch":3,"ends":[120,7],"is_fork":true}]}
//! ```

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The format version that this release writes.
const VERSION: u32 = 1;

/// The stored JSON record.
#[derive(Debug, Serialize, Deserialize)]
struct TopicLineage {
    version: u32,
    lives: Vec<TopicOrigin>,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// An earlier incarnation of a topic, which a fork or a restored topic continues.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TopicOrigin {
    /// The origin's key prefix in the object store: `<cluster id>/<topic>-<topic id>`.
    pub folder: String,
    /// The first leader epoch of the new incarnation.
    pub epoch: i32,
    /// For each partition, the offset below which both incarnations have the same records. `None` means every record in
    /// the store.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ends: Option<Vec<i64>>,
    /// Whether the new incarnation coexists with its origin rather than replacing it.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_fork: bool,
    /// Whether the new incarnation started with all records on local disk, and so uses none of the origin's segments.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_complete: bool,
    /// Rows below `ends` that are in the origin's table, but are missing from the new incarnation.
    #[serde(default, skip_serializing_if = "is_default")]
    pub undone: RolledBackRecords,
    /// For a topic with a table, the origin's own origin. It is needed because the origin's table may not have
    /// inherited any data yet.
    #[serde(skip)]
    pub earlier: Option<Box<TopicOrigin>>,
}

/// The maximum number of incarnations in a [`TopicOrigin`] chain.
const MAX_INCARNATIONS: usize = 8;

/// Records below a [`TopicOrigin`]'s `ends` that the origin's table may contain, but that are not part of the new
/// incarnation.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RolledBackRecords {
    /// By partition, the first offset of the transactions that the new incarnation aborted. The origin may have
    /// committed them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub aborted: BTreeMap<i32, i64>,
    /// The point in time to which the new incarnation was restored.
    #[serde(default, skip_serializing_if = "is_default")]
    pub as_of: Option<i64>,
    /// By partition, the first offset of a range at the end of the log whose records are missing. Only the row
    /// timestamps in the table show whether those records are older than `as_of`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub unknown: BTreeMap<i32, i64>,
}

impl TopicOrigin {
    /// Parses the stored record. Returns `None` if it is corrupt or has an unknown version.
    pub fn parse(text: &str) -> Option<TopicOrigin> {
        let incarnations = match serde_json::from_str::<TopicLineage>(text) {
            Ok(TopicLineage { version: VERSION, lives: incarnations }) => incarnations,
            Ok(_) => return None,
            Err(_) => text.split('<').map(parse_unversioned).collect::<Option<_>>()?,
        };
        TopicOrigin::from_incarnations(incarnations).filter(|origin| origin.incarnations().all(TopicOrigin::is_valid))
    }

    /// Returns whether the epoch and all offsets are non-negative.
    fn is_valid(&self) -> bool {
        let undone = self.undone.aborted.values().chain(self.undone.unknown.values());
        self.epoch >= 0 && self.ends.iter().flatten().chain(undone).all(|offset| *offset >= 0)
    }

    /// Links incarnations, given newest first, into a chain of at most `MAX_INCARNATIONS`. Returns the newest.
    pub fn from_incarnations(incarnations: Vec<TopicOrigin>) -> Option<TopicOrigin> {
        incarnations
            .into_iter()
            .take(MAX_INCARNATIONS)
            .rev()
            .reduce(|earlier, origin| TopicOrigin { earlier: Some(Box::new(earlier)), ..origin })
    }

    /// Iterates over this incarnation and the earlier ones, newest first.
    pub fn incarnations(&self) -> impl Iterator<Item = &TopicOrigin> {
        std::iter::successors(Some(self), |origin| origin.earlier.as_deref())
    }

    /// Returns the origin's own origin as a direct origin of the new incarnation, limited to the records that all three
    /// share.
    pub fn skip_to_earlier_origin(&self) -> Option<TopicOrigin> {
        let mut origin = TopicOrigin::clone(self.earlier.as_ref()?);
        // A record is inherited only if both steps inherit it, so use the lower end offset.
        for (partition, end) in (0..).zip(origin.ends.as_mut()?) {
            *end = self.end_of(partition)?.min(*end);
        }

        // A record that either step rolled back stays rolled back, so keep the earlier offsets and time.
        let RolledBackRecords { aborted, as_of, unknown } = &mut origin.undone;
        for (offsets, own_offsets) in [(aborted, &self.undone.aborted), (unknown, &self.undone.unknown)] {
            for (partition, first) in own_offsets {
                offsets.entry(*partition).and_modify(|known| *known = *first.min(known)).or_insert(*first);
            }
        }
        *as_of = as_of.iter().copied().chain(self.undone.as_of).min();
        Some(origin)
    }

    /// Returns the offset up to which a partition shares records with its origin. It is 0 for a partition that was
    /// added later.
    pub fn end_of(&self, partition: i32) -> Option<i64> {
        let ends = self.ends.as_ref()?;
        Some(usize::try_from(partition).ok().and_then(|index| ends.get(index)).copied().unwrap_or(0))
    }
}

impl fmt::Display for TopicOrigin {
    /// Writes the stored JSON record.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut incarnations: Vec<TopicOrigin> = self.incarnations().cloned().collect();
        // Drop trailing zeros, because config values have a size limit and a topic may have thousands of unused
        // partitions.
        for ends in incarnations.iter_mut().filter_map(|origin| origin.ends.as_mut()) {
            ends.truncate(ends.iter().rposition(|end| *end > 0).unwrap_or(0) + 1);
        }

        let lineage = TopicLineage { version: VERSION, lives: incarnations };
        let json = serde_json::to_string(&lineage).map_err(|_| fmt::Error)?;
        f.write_str(&json)
    }
}

/// Parses one incarnation in the legacy unversioned format, which separates incarnations with `<`.
///
/// ```text
/// FOLDER@EPOCH[:END,END,...[:fork][:complete][:aborted=PARTITION/OFFSET,...][:as-of=TIME:unknown=PARTITION/OFFSET,...]]
/// ```
fn parse_unversioned(text: &str) -> Option<TopicOrigin> {
    let (prefix, rest) = text.rsplit_once('@')?;
    let mut parts = rest.split(':');
    let epoch = parts.next()?.parse().ok()?;
    let ends = match parts.next() {
        Some(ends) => Some(ends.split(',').map(|end| end.parse().ok()).collect::<Option<_>>()?),
        None => None,
    };

    let mut origin = TopicOrigin {
        folder: prefix.to_owned(),
        epoch,
        ends,
        is_fork: false,
        is_complete: false,
        undone: RolledBackRecords::default(),
        earlier: None,
    };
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

/// Parses `PARTITION/OFFSET,...`.
fn parse_offsets(text: &str) -> Option<BTreeMap<i32, i64>> {
    let pair = |text: &str| {
        let (partition, offset) = text.split_once('/')?;
        Some((partition.parse().ok()?, offset.parse().ok()?))
    };
    text.split(',').map(pair).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn legacy_lineage_format_parses_like_versioned_json() {
        let incarnations = concat!(
            r#"{"folder":"b/t-2","epoch":3,"ends":[5,0,7],"is_fork":true,"is_complete":true,"#,
            r#""undone":{"aborted":{"0":4,"2":1},"as_of":99,"unknown":{"2":6}}},{"folder":"a/t-1","epoch":1}"#
        );
        let record = format!(r#"{{"version":1,"lives":[{incarnations}]}}"#);
        let origin =
            TopicOrigin::parse("b/t-2@3:5,0,7:fork:complete:aborted=0/4,2/1:as-of=99:unknown=2/6<a/t-1@1").unwrap();
        assert_eq!(origin.to_string(), record);
        assert_eq!(TopicOrigin::parse(&record), Some(origin));
        for (right, wrong) in [(r#""version":1"#, r#""version":2"#), ("[5,", "[-5,"), (incarnations, "")] {
            assert_eq!(TopicOrigin::parse(&record.replace(right, wrong)), None, "{wrong}");
        }
    }
}
