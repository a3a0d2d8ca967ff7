//! Object names.
//!
//! ```text
//! writers/0000000003                          the claim on epoch 3. Each startup writes one, and none is ever deleted
//! journal/0000000003-0000000000.checkpoint    the full manifest. An epoch's object 0 is always a checkpoint
//! journal/0000000003-0000000001.changes       one round's changes
//! chunks/0000000003-0000000017                up to 8 MiB of one file
//! store/                                      remote segments and Iceberg tables, which this crate does not manage
//! ```
//!
//! A name is never reused for different content, so every request is safe to retry.

use std::fmt;

/// A counter that starts at 1, and increases each time a broker claims the data directory.
pub(crate) type WriterEpoch = u64;

/// The name of a journal object. Names sort in the order in which the objects were written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JournalObjectName {
    pub(crate) epoch: WriterEpoch,
    pub(crate) number: u64,
    pub(crate) is_checkpoint: bool,
}

/// The name of a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ChunkObjectName {
    pub(crate) epoch: WriterEpoch,
    pub(crate) number: u64,
}

/// The name of any object.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum ObjectName {
    Claim(WriterEpoch),
    Journal(JournalObjectName),
    Chunk(ChunkObjectName),
}

/// The key prefixes that are listed.
pub(crate) const JOURNAL: &str = "journal";
pub(crate) const CHUNKS: &str = "chunks";

impl ObjectName {
    /// Parses an object name. Returns `None` unless `text` is in the exact canonical form.
    pub(crate) fn parse(text: &str) -> Option<ObjectName> {
        let (prefix, name) = text.split_once('/')?;
        let (name, suffix) = name.split_once('.').unwrap_or((name, ""));
        let (epoch, number) = name.split_once('-').unwrap_or((name, "0"));
        let epoch = epoch.parse().ok()?;
        let number = number.parse().ok()?;

        let object = match prefix {
            JOURNAL => ObjectName::Journal(JournalObjectName { epoch, number, is_checkpoint: suffix == "checkpoint" }),
            CHUNKS => ObjectName::Chunk(ChunkObjectName { epoch, number }),
            _ => ObjectName::Claim(epoch),
        };
        (object.to_string() == text).then_some(object)
    }

    /// Returns the epoch of the broker that wrote the object.
    pub(crate) fn epoch(self) -> WriterEpoch {
        match self {
            ObjectName::Claim(epoch) => epoch,
            ObjectName::Journal(name) => name.epoch,
            ObjectName::Chunk(name) => name.epoch,
        }
    }

    pub(crate) fn is_checkpoint(self) -> bool {
        matches!(self, ObjectName::Journal(name) if name.is_checkpoint)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ObjectName::Claim(epoch) => write!(f, "writers/{epoch:010}"),
            ObjectName::Journal(JournalObjectName { epoch, number, is_checkpoint }) => {
                let suffix = if *is_checkpoint { "checkpoint" } else { "changes" };
                write!(f, "{JOURNAL}/{epoch:010}-{number:010}.{suffix}")
            }
            ObjectName::Chunk(ChunkObjectName { epoch, number }) => write!(f, "{CHUNKS}/{epoch:010}-{number:010}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_accepts_only_canonical_object_names() {
        for name in ["writers/0000000003", "journal/0000000003-0000000000.checkpoint", "chunks/0000000003-0000000017"] {
            assert_eq!(ObjectName::parse(name).unwrap().to_string(), name);
        }
        for name in ["chunks/3-17", "chunks/0000000003-0000000017.bak", "store/0000000003", "journal/notes.txt", ""] {
            assert_eq!(ObjectName::parse(name), None, "{name}");
        }
    }
}
