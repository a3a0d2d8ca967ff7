//! Cluster membership: an in-memory list that can change while its entries are borrowed, and its on-disk form.
//!
//! Once a broker has been added or removed, the data directory contains `brokers.json`: `{"brokers": [1, 2, 3],
//! "voters": [1, 2, 3], "next": 4}`. Without that file, ids are consecutive from 0, and the first brokers are the
//! voters.
//!
//! Crash: the file is replaced atomically, after the membership change. An added broker that is missing from the file
//! is not started, and a removed broker that is still listed rejoins without replicas.

use std::io;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use serde::{Deserialize, Serialize};
use strandline_common::ids::NodeId;
use strandline_config::rules;
use strandline_log::fs::{FileSystem, FsyncMode, read_file, replace_file, with_suffix};
use strandline_log::meta_properties::MetaProperties;
use strandline_log::ownership::check_replaceable;

use super::local::{LocalError, Member, voter_count};
use super::settings::BrokerSettings;

const FILE: &str = "brokers.json";
/// The maximum size of `brokers.json`.
const MAX_FILE_BYTES: usize = 1 << 20;

/// An append-only linked list of brokers, ordered by id. A removed broker stays in memory, because callers may still
/// borrow it.
#[derive(Debug)]
pub(super) struct Members {
    member: Member,
    is_removed: AtomicBool,
    next: OnceLock<Box<Members>>,
}

impl Members {
    /// Builds the list, or returns `None` if `members` is empty.
    pub(super) fn new(members: Vec<Member>) -> Option<Members> {
        let mut members = members.into_iter();
        let list = Members::one(members.next()?);
        for member in members {
            list.push(member);
        }
        Some(list)
    }

    fn one(member: Member) -> Members {
        Members { member, is_removed: AtomicBool::new(false), next: OnceLock::new() }
    }

    fn entries(&self) -> impl Iterator<Item = &Members> {
        std::iter::successors(Some(self), |entry| entry.next.get().map(|next| &**next))
    }

    /// Returns the current brokers.
    pub(super) fn iter(&self) -> std::vec::IntoIter<&Member> {
        let current = self.entries().filter(|entry| !entry.is_removed.load(Ordering::Acquire));
        current.map(|entry| &entry.member).collect::<Vec<_>>().into_iter()
    }

    pub(super) fn len(&self) -> usize {
        self.iter().len()
    }

    /// Returns the current broker with the lowest id.
    pub(super) fn first(&self) -> &Member {
        self.iter().next().unwrap_or(&self.member)
    }

    /// Returns the cluster's original first broker, even if it has been removed.
    pub(super) fn original(&self) -> &Member {
        &self.member
    }

    pub(super) fn push(&self, member: Member) {
        let mut new = Box::new(Members::one(member));
        // Another thread may append at the same time.
        while let Err(refused) = self.entries().last().unwrap_or(self).next.set(new) {
            new = refused;
        }
    }

    pub(super) fn remove(&self, id: NodeId) {
        self.entries()
            .filter(|entry| entry.member.id == id)
            .for_each(|entry| entry.is_removed.store(true, Ordering::Release));
    }
}

/// The ids of a cluster's brokers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Roster {
    pub(super) brokers: Vec<NodeId>,
    pub(super) voters: Vec<NodeId>,
    /// The id for the next added broker. Ids are never reused, because the metadata keeps a removed broker's configs.
    pub(super) next: NodeId,
}

impl Roster {
    /// Returns the roster of a new cluster with these brokers.
    pub(super) fn new(brokers: Vec<NodeId>) -> Roster {
        let voters = brokers.iter().copied().take(voter_count(brokers.len())).collect();
        Roster { voters, next: brokers.iter().max().map_or(0, |id| id.saturating_add(1)), brokers }
    }

    /// Reads the roster from a data directory, and checks that it has `count` brokers. If the file is missing, returns
    /// the default roster.
    pub(super) fn read(fs: &dyn FileSystem, data_dir: &Path, count: NodeId) -> Result<Roster, LocalError> {
        let path = data_dir.join(FILE);
        let file_error = |source| LocalError::DataDir { path: path.clone(), source };
        let Some(bytes) = read_file(fs, &path, MAX_FILE_BYTES).map_err(file_error)? else {
            check_broker_count(fs, data_dir, count)?;
            return Ok(Roster::new((0..count).collect()));
        };

        let roster: Roster = serde_json::from_slice(&bytes).map_err(|error| file_error(io::Error::other(error)))?;
        if usize::try_from(count) != Ok(roster.brokers.len()) {
            return Err(wrong_count(data_dir, count, &roster.brokers));
        }
        Ok(roster)
    }

    pub(super) fn write(&self, fs: &dyn FileSystem, data_dir: &Path, is_durable: bool) -> Result<(), LocalError> {
        let path = data_dir.join(FILE);
        let durability = if is_durable { FsyncMode::Synced } else { FsyncMode::Lazy };
        check_replaceable(fs, &with_suffix(&path, ".tmp"), b"{\"brokers\":")
            .map_err(|error| LocalError::Members(error.to_string()))?;
        let written = serde_json::to_vec(self)
            .map_err(io::Error::other)
            .and_then(|bytes| replace_file(fs, &path, &bytes, durability));
        written.map_err(|source| LocalError::DataDir { path, source })
    }
}

/// Rejects starting a single broker in a multi-broker data directory, where it would mistake the brokers' directories
/// for stray partitions.
///
/// # Errors
/// Fails if a data directory contains `broker-<id>` directories.
pub fn check_single(settings: &BrokerSettings) -> Result<(), LocalError> {
    // Startup reports invalid settings.
    let Ok(values) = settings.values() else { return Ok(()) };
    rules::data_dirs(&values)
        .iter()
        .try_for_each(|dir| check_broker_count(settings.file_system.as_ref(), Path::new(dir), 1))
}

/// Rejects a broker count that cannot serve the data in `data_dir`. Non-voters may be omitted, in which case they stay
/// down.
fn check_broker_count(fs: &dyn FileSystem, data_dir: &Path, count: NodeId) -> Result<(), LocalError> {
    // Startup creates a missing directory, and reports an unreadable one.
    let entries = fs.list(data_dir).unwrap_or_default();
    // Partitions of a topic named "broker" match this pattern too, but contain no `meta.properties`.
    let broker_id_of = |name: &str| {
        let id = name.strip_prefix("broker-")?.parse::<NodeId>().ok()?;
        MetaProperties::is_in(fs, &data_dir.join(name)).then_some(id)
    };
    let mut ids: Vec<NodeId> = entries.iter().filter_map(|entry| broker_id_of(&entry.name)).collect();
    ids.sort_unstable();

    if ids.is_empty() {
        if count > 1 && MetaProperties::is_in(fs, data_dir) {
            let dir = data_dir.display();
            return Err(LocalError::Members(format!(
                "brokers is {count}, but {dir} contains the data of a single broker: it must be 1"
            )));
        }
        return Ok(());
    }

    // A single broker uses `data_dir` itself, not a `broker-N` directory. A cluster needs all of its voters.
    if count == 1 || usize::try_from(count).is_ok_and(|count| voter_count(count) < voter_count(ids.len())) {
        return Err(wrong_count(data_dir, count, &ids));
    }
    Ok(())
}

fn wrong_count(data_dir: &Path, count: NodeId, ids: &[NodeId]) -> LocalError {
    let dir = data_dir.display();
    let have = ids.len().max(2);
    LocalError::Members(format!("brokers is {count}, but {dir} contains the brokers {ids:?}: it must be {have}"))
}
