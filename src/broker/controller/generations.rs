//! Voter generations: a vector clock that lets a voter detect that its directory was restored from an old copy.
//!
//! A voter increments its generation once per run, after catching up with a leader. Every vote request and response
//! carries all generations known to the sender. A voter is stale if a peer reports a higher generation for it than the
//! one on its own disk.
//!
//! ```text
//! __cluster_metadata-0/voter-generations
//! current 1 q5uy1G2zShGvkXYTjmdMJw 4 2 MkU3OEVBNTcwNTJENDM2Qg 7 5c1f03aa
//! ```
//! The first word is `current` or `stale`. The node id, directory id and generation of each voter follow, and then a
//! CRC.
//!
//! Crash: the file is replaced atomically. A voter syncs a generation before it announces it, so a crash never makes it
//! stale.

use std::collections::BTreeMap;
use std::path::Path;

use strandline_common::ids::{NodeId, Uuid};
use strandline_log::StorageError;
use strandline_log::fs::{FileSystem, FsyncMode, read_file, replace_file};
use strandline_protocol::messages::quorum_vote::QuorumGeneration;

use super::committed::{with_crc, without_crc};
use super::types::QuorumNode;

pub(super) const FILE: &str = "voter-generations";
/// Bounds the state that peers can make this node store. Every replaced voter disk adds an entry.
const MAX_ENTRIES: usize = 1024;
const MAX_LEN: usize = 1 << 20;

type VoterKey = (NodeId, Uuid);

/// The highest known generation of each voter.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct VoterGenerations {
    local_voter: VoterKey,
    by_voter: BTreeMap<VoterKey, i64>,
    is_stale: bool,
}

impl VoterGenerations {
    /// Reads the file in `dir`. A damaged file is treated as missing, so this node becomes stale once a peer reports a
    /// generation for it.
    pub(super) fn read(
        fs: &dyn FileSystem,
        dir: &Path,
        local_voter: &QuorumNode,
    ) -> Result<VoterGenerations, StorageError> {
        let local_voter = (local_voter.id, local_voter.directory_id);
        let path = dir.join(FILE);
        let Some(bytes) = read_file(fs, &path, MAX_LEN).map_err(StorageError::io("reading", &path))? else {
            return Ok(VoterGenerations { local_voter, ..VoterGenerations::default() });
        };

        Ok(VoterGenerations::decode(local_voter, &String::from_utf8_lossy(&bytes)).unwrap_or_else(|| {
            tracing::warn!("{} is damaged: rebuilding it from the other voters", path.display());
            VoterGenerations { local_voter, ..VoterGenerations::default() }
        }))
    }

    fn decode(local_voter: VoterKey, text: &str) -> Option<VoterGenerations> {
        let mut words = without_crc(text)?.split(' ');
        let is_stale = words.next()? == "stale";

        let mut by_voter = BTreeMap::new();
        while let Some(id) = words.next() {
            let key = (id.parse().ok()?, words.next()?.parse().ok()?);
            by_voter.insert(key, words.next()?.parse().ok()?);
        }
        Some(VoterGenerations { local_voter, by_voter, is_stale })
    }

    pub(super) fn write(&self, fs: &dyn FileSystem, dir: &Path, durability: FsyncMode) -> Result<(), StorageError> {
        let mut words = vec![if self.is_stale { "stale" } else { "current" }.to_owned()];
        for ((id, directory_id), generation) in &self.by_voter {
            words.push(format!("{id} {directory_id} {generation}"));
        }

        let path = dir.join(FILE);
        let text = with_crc(&words.join(" "));
        replace_file(fs, &path, text.as_bytes(), durability).map_err(StorageError::io("writing", &path))
    }

    /// Returns whether this node may have lost entries or votes that it has acknowledged.
    pub(super) fn is_stale(&self) -> bool {
        self.is_stale
    }

    pub(super) fn mark_stale(&mut self) {
        self.is_stale = true;
    }

    /// Increments this node's generation and clears the stale flag. Call it after catching up.
    pub(super) fn advance(&mut self) {
        let generation = self.by_voter.entry(self.local_voter).or_default();
        *generation = generation.saturating_add(1);
        self.is_stale = false;
    }

    /// Merges the generations reported by a peer. Returns whether anything changed.
    pub(super) fn merge(&mut self, reported: &[QuorumGeneration]) -> bool {
        let mut has_changed = false;
        for voter in reported {
            let key = (voter.node_id, voter.directory_id);
            let known = self.by_voter.get(&key).copied();
            let has_capacity = known.is_some() || key == self.local_voter || self.by_voter.len() < MAX_ENTRIES;
            if has_capacity && voter.generation > known.unwrap_or(0) {
                self.by_voter.insert(key, voter.generation);
                self.is_stale |= key == self.local_voter;
                has_changed = true;
            }
        }
        has_changed
    }

    pub(super) fn to_message(&self) -> Vec<QuorumGeneration> {
        let known = self.by_voter.iter();
        known
            .map(|(&(node_id, directory_id), &generation)| QuorumGeneration { node_id, directory_id, generation })
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_still_detects_a_rollback() {
        let mut generations = VoterGenerations::default();
        let entry = |node_id| QuorumGeneration { node_id, directory_id: Uuid::ZERO, generation: 1 };

        generations.merge(&(1..2000).map(entry).collect::<Vec<_>>());
        assert_eq!(generations.by_voter.len(), MAX_ENTRIES);
        assert!(!generations.is_stale());

        generations.merge(&[entry(0)]);
        assert!(generations.is_stale());
    }
}
