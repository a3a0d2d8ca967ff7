//! The persisted vote: the latest term known to this node, and the leader or candidate that it supports in that term.
//!
//! ```text
//! __cluster_metadata-0/quorum-state
//! {"leaderId":-1,"leaderEpoch":7,"votedId":2,"votedDirectoryId":"...","data_version":1}     voted for 2 in term 7
//! {"leaderId":2,"leaderEpoch":7,"votedId":-1,"votedDirectoryId":"AAAA...","data_version":1}  2 is the leader in term 7
//! ```
//! The file uses Kafka's format. It is replaced atomically and, with `durable` set, synced before the vote counts, so a
//! node votes at most once per term.
//!
//! Crash: either the old or the new file survives. If the old file survives, the new vote was never announced, because
//! the response waits for the sync. A restarted leader loses its leadership and must be elected again in a new term.

use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use strandline_common::ids::{NodeId, Uuid};
use strandline_log::fs::{FileSystem, FsyncMode, read_file, replace_file};

use super::error::ControllerError;
use super::types::{QuorumNode, Vote, epoch};

/// The file's name.
pub(super) const FILE: &str = "quorum-state";
const MAX_LEN: usize = 64 << 10;

/// Reads the vote in `dir`, if any. If this node was the leader, the result is downgraded to an uncommitted vote for
/// itself.
pub(super) fn read(fs: &dyn FileSystem, dir: &Path, local_id: NodeId) -> Result<Option<Vote>, ControllerError> {
    let path = dir.join(FILE);
    let bytes = read_file(fs, &path, MAX_LEN).map_err(|error| vote_error(&path, error.to_string()))?;
    let Some(bytes) = bytes else { return Ok(None) };

    let damaged = |problem| ControllerError::Damaged { path: path.clone(), problem, removable: vec![path.clone()] };
    let state: Value = serde_json::from_slice(&bytes).map_err(|error| damaged(error.to_string()))?;
    let number = |name: &str| state.get(name).and_then(Value::as_i64).and_then(|number| i32::try_from(number).ok());
    let term = number("leaderEpoch").and_then(|epoch| u64::try_from(epoch).ok());
    let term = term.ok_or_else(|| damaged("leaderEpoch must be a number of at least 0".to_owned()))?;

    let leader = number("leaderId").unwrap_or(-1);
    let voted = number("votedId").unwrap_or(-1);
    Ok(Some(match (leader, voted) {
        (leader, _) if leader >= 0 && leader != local_id => Vote::new_committed(term, leader),
        (leader, _) if leader >= 0 => Vote::new(term, leader),
        (_, voted) if voted >= 0 => Vote::new(term, voted),
        _ => undecided(term),
    }))
}

/// Returns a vote in `term` for no candidate.
pub(super) fn undecided(term: u64) -> Vote {
    let mut vote = Vote::default();
    vote.leader_id.term = term;
    vote
}

/// Saves the vote, syncing it if `durability` requires. `directory` is the directory ID of the node voted for.
pub(super) fn write(
    fs: &dyn FileSystem,
    dir: &Path,
    vote: &Vote,
    directory: Uuid,
    durability: FsyncMode,
) -> Result<(), ControllerError> {
    let path = dir.join(FILE);
    let voted_for = vote.leader_id.voted_for.unwrap_or(-1);
    // Kafka's format stores either a known leader or a vote. A committed vote identifies the leader.
    let (leader, voted) = if vote.committed { (voted_for, -1) } else { (-1, voted_for) };
    let directory = if vote.committed { Uuid::ZERO } else { directory };

    let state = json!({
        "leaderId": leader,
        "leaderEpoch": epoch(vote.leader_id.term),
        "votedId": voted,
        "votedDirectoryId": directory.to_string(),
        "data_version": 1,
    });
    replace_file(fs, &path, state.to_string().as_bytes(), durability)
        .map_err(|error| vote_error(&path, error.to_string()))
}

/// Returns the directory ID of the node voted for, or zero if that node is not in `voters`.
pub(super) fn directory_of<'a>(vote: &Vote, mut voters: impl Iterator<Item = &'a QuorumNode>) -> Uuid {
    let voted_for = vote.leader_id.voted_for;
    voters.find(|voter| Some(voter.id) == voted_for).map_or(Uuid::ZERO, |voter| voter.directory_id)
}

fn vote_error(path: &Path, problem: String) -> ControllerError {
    ControllerError::Vote { path: PathBuf::from(path).display().to_string(), problem }
}

#[cfg(test)]
mod tests {
    use strandline_log::fs::memory::MemoryFs;

    use super::*;

    #[test]
    fn stored_vote_round_trips_except_for_own_leadership() {
        let fs = MemoryFs::new();
        let dir = Path::new("/data");
        fs.create_dir_all(dir).unwrap();
        assert_eq!(read(&fs, dir, 1).unwrap(), None);
        for (vote, found) in [
            (Vote::new(7, 2), Vote::new(7, 2)),
            (Vote::new_committed(8, 2), Vote::new_committed(8, 2)),
            (Vote::new_committed(9, 1), Vote::new(9, 1)),
            (undecided(10), undecided(10)),
        ] {
            write(&fs, dir, &vote, Uuid::METADATA_TOPIC, FsyncMode::Synced).unwrap();
            assert_eq!(read(&fs, dir, 1).unwrap(), Some(found));
        }
    }

    #[test]
    fn reads_quorum_state_files_written_by_kafka() {
        let fs = MemoryFs::new();
        let dir = Path::new("/data");
        fs.create_dir_all(dir).unwrap();
        let old = r#"{"clusterId":"","leaderId":1,"leaderEpoch":3,"votedId":-1,"appliedOffset":0,"currentVoters":[{"voterId":1}],"data_version":0}"#;
        let new = r#"{"leaderId":-1,"leaderEpoch":4,"votedId":2,"votedDirectoryId":"AAAAAAAAAAAAAAAAAAAAAQ","data_version":1}"#;
        for (text, vote) in [(old, Vote::new_committed(3, 1)), (new, Vote::new(4, 2))] {
            replace_file(&fs, &dir.join(FILE), text.as_bytes(), FsyncMode::Synced).unwrap();
            assert_eq!(read(&fs, dir, 9).unwrap(), Some(vote));
        }
        replace_file(&fs, &dir.join(FILE), b"{\"leaderEpoch\":-4}", FsyncMode::Synced).unwrap();
        assert!(read(&fs, dir, 9).unwrap_err().to_string().contains("quorum-state is damaged: leaderEpoch"));
    }
}
