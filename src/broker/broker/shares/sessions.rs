//! Share sessions: a member lists its partitions once, and afterwards only the changes.
//!
//! | epoch | ShareFetch | ShareAcknowledge |
//! |---|---|---|
//! | 0 | opens a session, replacing the member's previous session | INVALID_SHARE_SESSION_EPOCH |
//! | 1, 2, 3, ... | the next request | the next request (both APIs share one epoch counter) |
//! | -1 | the final request, which releases the member's records | the same |
//!
//! A session is tied to a connection, and ends when it closes. If the member opens a new session, its records stay
//! locked.

use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use strandline_common::ids::TopicIdPartition;
use strandline_coordinator::share::partition::MemberId;
use strandline_protocol::ErrorCode;
use strandline_replica::PartitionWaiter;

/// The epoch of a member's final request.
pub(crate) const LAST: i32 = -1;

/// The sessions of all members that read from this broker, by group and member.
#[derive(Debug, Default)]
pub(crate) struct ShareSessions {
    sessions: Mutex<BTreeMap<String, HashMap<MemberId, ShareSession>>>,
}

#[derive(Debug)]
struct ShareSession {
    /// The epoch of the next request.
    next_epoch: i32,
    connection_id: u64,
    /// The partitions in the order in which they are read.
    partitions: Vec<TopicIdPartition>,
    /// The previous fetch's waiter, if that fetch is still waiting.
    waiter: Weak<PartitionWaiter>,
}

/// The member and partitions of an accepted ShareFetch request.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ShareFetchContext {
    pub(crate) member: MemberId,
    /// The partitions to read, in this order.
    pub(crate) partitions: Vec<TopicIdPartition>,
}

/// The changes in a ShareFetch request.
#[derive(Debug, Default)]
pub(crate) struct ShareSessionChanges {
    pub(crate) added: Vec<TopicIdPartition>,
    pub(crate) forgotten: Vec<TopicIdPartition>,
    pub(crate) has_acknowledgements: bool,
}

impl ShareSessions {
    /// Accepts a ShareFetch request.
    ///
    /// # Errors
    /// INVALID_REQUEST, or a session error after which the client opens a new session.
    pub(crate) fn fetch(
        &self,
        group_id: &str,
        member_id: &str,
        epoch: i32,
        changes: ShareSessionChanges,
        connection_id: u64,
        max_sessions: usize,
    ) -> Result<ShareFetchContext, ErrorCode> {
        let mut sessions = self.sessions.lock();
        // Epoch 0 opens a session, which replaces the member's previous one.
        if epoch == 0 {
            if changes.has_acknowledgements {
                return Err(ErrorCode::INVALID_REQUEST);
            }

            let session_count: usize = sessions.values().map(HashMap::len).sum();
            let is_known = sessions.get(group_id).is_some_and(|members| members.contains_key(member_id));
            if session_count >= max_sessions && !is_known {
                return Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED);
            }

            let member = MemberId::from(member_id);
            let session =
                ShareSession { next_epoch: 1, connection_id, partitions: changes.added.clone(), waiter: Weak::new() };
            sessions.entry(group_id.to_owned()).or_default().insert(member.clone(), session);
            return Ok(ShareFetchContext { member, partitions: changes.added });
        }

        let session = sessions.get_mut(group_id).and_then(|members| members.get_key_value(member_id));
        let member = session.map(|(member, _)| member.clone()).ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?;
        let session = sessions.get_mut(group_id).and_then(|members| members.get_mut(member_id));
        let session = session.ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?;

        session.advance_epoch(epoch)?;
        if epoch == LAST {
            return Ok(ShareFetchContext { member, partitions: Vec::new() });
        }

        for partition in changes.added {
            if !session.partitions.contains(&partition) {
                session.partitions.push(partition);
            }
        }
        // Remove after adding, because a request also lists a forgotten partition to acknowledge its last records.
        session.partitions.retain(|partition| !changes.forgotten.contains(partition));

        // Rotate the partitions so that each gets to be read first.
        if !session.partitions.is_empty() {
            session.partitions.rotate_left(1);
        }
        Ok(ShareFetchContext { member, partitions: session.partitions.clone() })
    }

    /// Accepts a ShareAcknowledge request.
    ///
    /// # Errors
    /// INVALID_SHARE_SESSION_EPOCH, SHARE_SESSION_NOT_FOUND.
    pub(crate) fn acknowledge(&self, group_id: &str, member_id: &str, epoch: i32) -> Result<(), ErrorCode> {
        if epoch == 0 {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        let mut sessions = self.sessions.lock();
        let session = sessions.get_mut(group_id).and_then(|members| members.get_mut(member_id));
        session.ok_or(ErrorCode::SHARE_SESSION_NOT_FOUND)?.advance_epoch(epoch)
    }

    /// Returns whether the member has sent a later request or its session has ended. If not, `waiter` is woken when
    /// that happens.
    pub(super) fn is_superseded(
        &self,
        group_id: &str,
        member_id: &str,
        epoch: i32,
        waiter: &Arc<PartitionWaiter>,
    ) -> bool {
        let mut sessions = self.sessions.lock();
        let session = sessions.get_mut(group_id).and_then(|members| members.get_mut(member_id));
        let Some(session) = session else { return true };
        session.waiter = Arc::downgrade(waiter);
        session.next_epoch != next(epoch)
    }

    /// Ends a session.
    pub(crate) fn end(&self, group_id: &str, member_id: &str) {
        let mut sessions = self.sessions.lock();
        if let Some(members) = sessions.get_mut(group_id) {
            members.remove(member_id);
            if members.is_empty() {
                sessions.remove(group_id);
            }
        }
    }

    /// Ends a connection's sessions, and returns their group and member ids.
    pub(super) fn end_for_connection(&self, connection: u64) -> Vec<(String, MemberId)> {
        let mut ended = Vec::new();
        self.sessions.lock().retain(|group_id, members| {
            members.retain(|member, session| {
                let stays = session.connection_id != connection;
                if !stays {
                    ended.push((group_id.clone(), member.clone()));
                }
                stays
            });
            !members.is_empty()
        });
        ended
    }

    /// Returns the members of a group that have a session.
    pub(super) fn members(&self, group_id: &str) -> Vec<MemberId> {
        self.sessions.lock().get(group_id).map(|members| members.keys().cloned().collect()).unwrap_or_default()
    }

    /// Returns whether a member has a session.
    pub(super) fn has(&self, group_id: &str, member_id: &str) -> bool {
        self.sessions.lock().get(group_id).is_some_and(|members| members.contains_key(member_id))
    }

    /// Returns whether a member of the group has a session.
    pub(super) fn has_group(&self, group_id: &str) -> bool {
        self.sessions.lock().contains_key(group_id)
    }
}

impl ShareSession {
    /// Validates and advances the epoch, and wakes any fetch that is still waiting.
    fn advance_epoch(&mut self, epoch: i32) -> Result<(), ErrorCode> {
        if epoch != LAST && self.next_epoch != epoch {
            return Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH);
        }
        self.next_epoch = if epoch == LAST { LAST } else { next(epoch) };
        if let Some(waiter) = std::mem::take(&mut self.waiter).upgrade() {
            waiter.wake();
        }
        Ok(())
    }
}

/// Returns the epoch after `epoch`.
fn next(epoch: i32) -> i32 {
    epoch.checked_add(1).unwrap_or(1)
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use strandline_common::ids::Uuid;

    use super::*;

    const TOPIC: Uuid = Uuid([1; 16]);

    fn partition(index: i32) -> TopicIdPartition {
        TopicIdPartition { topic_id: TOPIC, partition: index }
    }

    fn added(partitions: &[i32]) -> ShareSessionChanges {
        ShareSessionChanges {
            added: partitions.iter().map(|index| TopicIdPartition { topic_id: TOPIC, partition: *index }).collect(),
            ..ShareSessionChanges::default()
        }
    }

    #[test]
    fn fetches_and_acknowledgements_share_one_epoch_counter() {
        let sessions = ShareSessions::default();
        let fetch = |epoch, changes| sessions.fetch("g", "a", epoch, changes, 7, 2).map(|accepted| accepted.partitions);
        assert_eq!(fetch(1, ShareSessionChanges::default()), Err(ErrorCode::SHARE_SESSION_NOT_FOUND));
        assert_eq!(fetch(0, added(&[0, 1])), Ok(vec![partition(0), partition(1)]));
        assert_eq!(sessions.acknowledge("g", "a", 1), Ok(()));
        assert_eq!(fetch(1, ShareSessionChanges::default()), Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH));
        let forgotten = ShareSessionChanges { forgotten: vec![partition(0)], ..added(&[0, 2, 3]) };
        assert_eq!(fetch(2, forgotten), Ok(vec![partition(2), partition(3), partition(1)]));
        let waiter = PartitionWaiter::new();
        assert!(!sessions.is_superseded("g", "a", 2, &waiter) && waiter.woken().now_or_never().is_none());
        assert_eq!(fetch(3, ShareSessionChanges::default()), Ok(vec![partition(3), partition(1), partition(2)]));
        assert!(waiter.woken().now_or_never().is_some() && sessions.is_superseded("g", "a", 2, &waiter));
        assert_eq!(sessions.acknowledge("g", "a", 0), Err(ErrorCode::INVALID_SHARE_SESSION_EPOCH));
        assert_eq!(fetch(LAST, ShareSessionChanges::default()), Ok(Vec::new()));
    }

    #[test]
    fn closing_connection_ends_session_and_frees_its_slot() {
        let sessions = ShareSessions::default();
        let open = |member, connection| sessions.fetch("g", member, 0, added(&[0]), connection, 2).map(drop);
        assert_eq!((open("a", 7), open("b", 8), open("a", 7)), (Ok(()), Ok(()), Ok(())));
        assert_eq!(open("c", 9), Err(ErrorCode::SHARE_SESSION_LIMIT_REACHED));
        assert_eq!(sessions.end_for_connection(7), [("g".to_owned(), MemberId::from("a"))]);
        assert_eq!((open("c", 9), sessions.has_group("g")), (Ok(()), true));
        sessions.end("g", "b");
        sessions.end("g", "c");
        assert!(!sessions.has_group("g"));
    }

    #[test]
    fn concurrent_members_cannot_exceed_the_session_limit() {
        let sessions = &ShareSessions::default();
        std::thread::scope(|scope| {
            for connection in 0..4 {
                scope.spawn(move || {
                    for number in 0..10 {
                        let member = format!("{connection}-{number}");
                        let result = sessions.fetch("g", member.as_str(), 0, added(&[0]), connection, 8);
                        assert!(result.err().is_none_or(|code| code == ErrorCode::SHARE_SESSION_LIMIT_REACHED));
                    }
                });
            }
        });

        let ended: usize = (0..4).map(|connection| sessions.end_for_connection(connection).len()).sum();
        assert_eq!(ended, 8);
    }
}
