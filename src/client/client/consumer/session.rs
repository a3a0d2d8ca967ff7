//! Fetch sessions (KIP-227): a broker remembers what a consumer fetches, so that requests contain only changes.

use std::collections::HashMap;

use strandline_common::ids::{LeaderEpoch, Offset, TopicPartition, Uuid};
use strandline_protocol::ErrorCode;

/// The fetch parameters of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PartitionFetchParams {
    pub(super) topic_id: Uuid,
    pub(super) fetch_offset: Offset,
    pub(super) leader_epoch: LeaderEpoch,
    pub(super) max_bytes: i32,
}

/// The session fields of a fetch request.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FetchSessionRequest {
    pub(super) session_id: i32,
    pub(super) epoch: i32,
    /// New or changed partitions.
    pub(super) to_send: Vec<(TopicPartition, PartitionFetchParams)>,
    /// Partitions that are no longer fetched.
    pub(super) to_forget: Vec<(TopicPartition, Uuid)>,
}

/// A consumer's session with one broker.
#[derive(Debug, Default)]
pub(super) struct FetchSession {
    id: i32,
    /// The epoch of the next request; 0 starts a session.
    epoch: i32,
    partitions: HashMap<TopicPartition, PartitionFetchParams>,
    /// The watermarks last returned for each partition. The broker resends them only when they change.
    watermarks: HashMap<TopicPartition, Watermarks>,
}

/// The log start offset and the end offsets of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Watermarks {
    pub(super) high_watermark: Offset,
    pub(super) last_stable: Offset,
    pub(super) log_start: Offset,
}

impl FetchSession {
    /// Returns the next request, for these partitions.
    pub(super) fn next_request(
        &mut self,
        wanted: HashMap<TopicPartition, PartitionFetchParams>,
    ) -> FetchSessionRequest {
        // A recreated topic has the same name but a new id, which requires a new session.
        let is_recreated = |partition: &TopicPartition, params: &PartitionFetchParams| {
            self.partitions.get(partition).is_some_and(|known| known.topic_id != params.topic_id)
        };
        if self.epoch > 0 && wanted.iter().any(|(partition, params)| is_recreated(partition, params)) {
            self.epoch = 0;
        }

        // Epoch 0 is a full fetch. Later epochs are incremental, and list only the changes (KIP-227).
        if self.epoch == 0 {
            let to_send = wanted.iter().map(|(partition, params)| (partition.clone(), *params)).collect();
            self.partitions = wanted;
            self.watermarks.clear();
            // The broker closes the given session and starts another.
            return FetchSessionRequest { session_id: self.id, epoch: 0, to_send, to_forget: Vec::new() };
        }

        let to_send = wanted
            .iter()
            .filter(|(partition, params)| self.partitions.get(partition) != Some(params))
            .map(|(partition, params)| (partition.clone(), *params))
            .collect();
        let removed = self.partitions.iter().filter(|(partition, _)| !wanted.contains_key(partition));
        let to_forget = removed.map(|(partition, known)| (partition.clone(), known.topic_id)).collect();

        self.watermarks.retain(|partition, _| wanted.contains_key(partition));
        self.partitions = wanted;
        FetchSessionRequest { session_id: self.id, epoch: self.epoch, to_send, to_forget }
    }

    /// Handles a response to the last request; `session_id` is 0 if the broker keeps no session.
    pub(super) fn on_response(&mut self, code: ErrorCode, session_id: i32) {
        match code {
            ErrorCode::NONE if session_id == 0 => (self.id, self.epoch) = (0, 0),
            ErrorCode::NONE => {
                // The epoch wraps around to 1, because 0 would start a new session.
                self.epoch =
                    if self.id == session_id && self.epoch > 0 { self.epoch.checked_add(1).unwrap_or(1) } else { 1 };
                self.id = session_id;
            }
            ErrorCode::FETCH_SESSION_ID_NOT_FOUND => (self.id, self.epoch) = (0, 0),
            _ => self.epoch = 0,
        }
    }

    /// Caches a partition's watermarks from a response.
    pub(super) fn record_watermarks(&mut self, name: &TopicPartition, marks: Watermarks) {
        self.watermarks.insert(name.clone(), marks);
    }

    /// Returns a partition's watermarks from the last response that included the partition.
    pub(super) fn watermarks(&self, name: &TopicPartition) -> Option<Watermarks> {
        self.watermarks.get(name).copied()
    }

    /// Handles a missing response: the broker may or may not have processed the request.
    pub(super) fn on_response_lost(&mut self) {
        self.epoch = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wanted(partitions: &[(i32, Offset)]) -> HashMap<TopicPartition, PartitionFetchParams> {
        let params = |fetch_offset| PartitionFetchParams {
            topic_id: Uuid([7; 16]),
            fetch_offset,
            leader_epoch: 1,
            max_bytes: 1,
        };
        partitions
            .iter()
            .map(|(partition, fetch_offset)| (TopicPartition::new("t", *partition), params(*fetch_offset)))
            .collect()
    }

    #[test]
    fn incremental_fetch_sends_only_changed_partitions() {
        let mut session = FetchSession::default();
        let session_request = session.next_request(wanted(&[(0, 10), (1, 20)]));
        assert_eq!((session_request.session_id, session_request.epoch, session_request.to_send.len()), (0, 0, 2));
        session.on_response(ErrorCode::NONE, 42);
        let session_request = session.next_request(wanted(&[(0, 10), (1, 25)]));
        assert_eq!(
            (
                session_request.session_id,
                session_request.epoch,
                session_request.to_send.len(),
                session_request.to_forget.len()
            ),
            (42, 1, 1, 0)
        );
        session.on_response(ErrorCode::NONE, 42);
        let session_request = session.next_request(wanted(&[(1, 25)]));
        assert_eq!(
            (session_request.epoch, session_request.to_send.len(), session_request.to_forget[0].0.partition),
            (2, 0, 0)
        );
    }

    #[test]
    fn a_lost_or_uncertain_session_is_restarted() {
        let mut session = FetchSession::default();
        session.next_request(wanted(&[(0, 10)]));
        session.on_response(ErrorCode::NONE, 42);
        session.next_request(wanted(&[(0, 11)]));
        session.on_response_lost();
        let session_request = session.next_request(wanted(&[(0, 11)]));
        assert_eq!((session_request.session_id, session_request.epoch, session_request.to_send.len()), (42, 0, 1));
        session.on_response(ErrorCode::FETCH_SESSION_ID_NOT_FOUND, 0);
        let session_request = session.next_request(wanted(&[(0, 11)]));
        assert_eq!((session_request.session_id, session_request.epoch), (0, 0));
    }

    #[test]
    fn sessionless_fetch_requests_every_partition() {
        let mut session = FetchSession::default();
        for _ in 0..3 {
            assert_eq!(session.next_request(wanted(&[(0, 10)])).to_send.len(), 1);
            session.on_response(ErrorCode::NONE, 0);
        }
    }
}
