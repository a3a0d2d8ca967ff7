//! Tests of a shard with a simulated log and clock.

mod administration;
mod consumers;
mod joining;
mod migration;
mod offsets;
mod property;
mod replay;
mod replication;
mod shares;
mod static_members;
mod streams;

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use strandline_common::ids::Uuid;
use strandline_metadata::MetadataImage;

use super::*;
use crate::groups::classic::leave::LeavingMember;
use crate::groups::classic::member::ClassicMemberProtocol;
use crate::groups::offsets::{CommittedOffset, PartitionOffsetCommit, TopicOffsetCommit};
use crate::machine::EncodedRecord;
use crate::{Coordinator, CoordinatorWriteId, PendingRequestId, groups};

const SESSION: i32 = 10_000;
const REBALANCE: i32 = 60_000;
const DELAY: i64 = 3_000;

fn group_and_offset_counts(shard: &GroupCoordinatorShard) -> (usize, usize) {
    (shard.group_count(), shard.offset_count())
}

fn config() -> GroupCoordinatorConfig {
    let (values, _) = ConfigValues::broker([("offsets.retention.minutes", "10080")]).unwrap();
    GroupCoordinatorConfig::new(&values)
}

/// A shard with a simulated log and clock. Writes succeed immediately, unless a test makes them fail or wait for
/// replication.
struct World {
    shard: GroupCoordinatorShard,
    log: Vec<EncodedRecord>,
    now: Timestamp,
    next_token: u64,
    next_id: u128,
    replies: BTreeMap<PendingRequestId, Reply>,
    write_error: Option<ErrorCode>,
    /// The calls to the share coordinator.
    calls: Vec<groups::share::ShareCoordinatorRpc>,
    /// The writes waiting for [`World::replicate`], or `None` if all replicas are in sync.
    unreplicated: Option<VecDeque<CoordinatorWriteId>>,
    /// The log's length when the replicas started lagging.
    replicated: usize,
    image: MetadataImage,
}

impl World {
    fn new() -> World {
        World::with(config())
    }

    fn with(config: GroupCoordinatorConfig) -> World {
        let mut shard = GroupCoordinatorShard::new(config);
        assert_eq!(shard.on_loaded(0, 1_000), GroupCoordinatorResult::default());
        World {
            shard,
            log: Vec::new(),
            now: 1_000,
            next_token: 0,
            next_id: 0,
            replies: BTreeMap::new(),
            write_error: None,
            calls: Vec::new(),
            unreplicated: None,
            replicated: 0,
            image: MetadataImage::default(),
        }
    }

    fn token(&mut self) -> PendingRequestId {
        self.next_token += 1;
        PendingRequestId(self.next_token)
    }

    fn take(&mut self, step: GroupCoordinatorResult) {
        for (token, reply) in step.replies {
            assert!(self.replies.insert(token, reply).is_none(), "{token:?} is answered twice");
        }
        self.calls.extend(step.calls);
        for write in step.writes {
            let result = self.write_error.take_if(|_| !write.is_empty()).map_or(Ok(()), Err);
            if result.is_ok() {
                self.log.extend(write.records.iter().map(|record| record.encode().unwrap()));
            }
            let step = match &mut self.unreplicated {
                Some(unreplicated) if result.is_ok() => {
                    unreplicated.push_back(write.id);
                    self.shard.on_appended(write.id, self.now)
                }
                _ => {
                    assert!(!write.is_empty(), "it has nothing to wait for");
                    self.shard.on_written(write.id, result, self.now)
                }
            };
            self.take(step);
        }
    }

    /// Makes the replicas lag, so that later writes stay unreplicated.
    fn lag(&mut self) {
        self.replicated = self.log.len();
        self.unreplicated = Some(VecDeque::new());
    }

    /// Reports a replication timeout for all unreplicated writes.
    fn time_out_writes(&mut self) {
        for id in self.unreplicated.clone().unwrap_or_default() {
            let step = self.shard.on_late(id, ErrorCode::REQUEST_TIMED_OUT, self.now);
            self.take(step);
        }
    }

    /// Brings all replicas in sync.
    fn replicate(&mut self) {
        for id in self.unreplicated.take().unwrap_or_default() {
            let step = self.shard.on_written(id, Ok(()), self.now);
            self.take(step);
        }
    }

    /// Advances the clock by `ms`, firing each timer at its deadline.
    fn wait(&mut self, ms: i64) {
        let end = self.now + ms;
        while let Some(deadline) = self.shard.next_deadline().filter(|deadline| *deadline <= end) {
            self.now = self.now.max(deadline);
            let step = self.shard.on_time(self.now);
            self.take(step);
        }
        self.now = end;
    }

    fn send_join(&mut self, request: ClassicJoinRequest) -> PendingRequestId {
        let token = self.token();
        let step = self.shard.join(token.into(), request, &self.image, self.now);
        self.take(step);
        token
    }

    fn request(&mut self, group: &str, member_id: &str) -> ClassicJoinRequest {
        self.next_id += 1;
        ClassicJoinRequest {
            group_id: group.to_owned(),
            member_id: member_id.to_owned(),
            group_instance_id: None,
            client_id: "client".to_owned(),
            client_host: "/127.0.0.1".to_owned(),
            session_timeout_ms: SESSION,
            rebalance_timeout_ms: REBALANCE,
            protocol_type: "consumer".to_owned(),
            protocols: vec![protocol("range", "t"), protocol("roundrobin", "t")],
            reason: None,
            new_member_id: Uuid(self.next_id.to_be_bytes()),
            requires_known_member_id: true,
            supports_skipping_assignment: true,
        }
    }

    /// Obtains a member ID and joins with it. Returns the member ID and the pending request.
    fn join(&mut self, group: &str) -> (String, PendingRequestId) {
        let request = self.request(group, "");
        let pending = self.send_join(request);
        let reply = self.joined(pending);
        assert_eq!(reply.error, ErrorCode::MEMBER_ID_REQUIRED);
        let request = self.request(group, &reply.member_id);
        (reply.member_id, self.send_join(request))
    }

    fn rejoin(&mut self, group: &str, member_id: &str) -> PendingRequestId {
        let request = self.request(group, member_id);
        self.send_join(request)
    }

    fn waits(&self, token: PendingRequestId) -> bool {
        !self.replies.contains_key(&token)
    }

    #[track_caller]
    fn joined(&self, token: PendingRequestId) -> JoinGroupReply {
        match self.replies.get(&token) {
            Some(Reply::Join(reply)) => reply.clone(),
            other => panic!("{other:?} is no answer to JoinGroup"),
        }
    }

    fn send_sync(
        &mut self,
        group: &str,
        member_id: &str,
        generation_id: i32,
        assignments: &[(&str, &str)],
    ) -> PendingRequestId {
        let token = self.token();
        let request = ClassicSyncRequest {
            group_id: group.to_owned(),
            generation_id,
            member_id: member_id.to_owned(),
            group_instance_id: None,
            protocol_type: Some("consumer".to_owned()),
            protocol_name: Some("range".to_owned()),
            assignments: assignments
                .iter()
                .map(|(id, to)| ((*id).to_owned(), Bytes::copy_from_slice(to.as_bytes())))
                .collect(),
        };
        let step = self.shard.sync(token.into(), request, &self.image, self.now);
        self.take(step);
        token
    }

    #[track_caller]
    fn synced(&self, token: PendingRequestId) -> SyncGroupReply {
        match self.replies.get(&token) {
            Some(Reply::Sync(reply)) => reply.clone(),
            other => panic!("{other:?} is no answer to SyncGroup"),
        }
    }

    fn heartbeat(&mut self, group: &str, member_id: &str, generation_id: i32) -> ErrorCode {
        let token = self.token();
        let request = HeartbeatRequest {
            group_id: group.to_owned(),
            generation_id,
            member_id: member_id.to_owned(),
            group_instance_id: None,
        };
        let step = self.shard.heartbeat(token.into(), &request, self.now);
        self.take(step);
        match self.replies[&token] {
            Reply::Heartbeat(error) => error,
            ref other => panic!("{other:?} is no answer to Heartbeat"),
        }
    }

    fn leave(&mut self, group: &str, members: &[(&str, Option<&str>)]) -> Vec<ErrorCode> {
        let token = self.token();
        let leaving = |(id, instance): &(&str, Option<&str>)| LeavingMember {
            member_id: (*id).to_owned(),
            group_instance_id: instance.map(str::to_owned),
            reason: None,
        };
        let request =
            ClassicLeaveRequest { group_id: group.to_owned(), members: members.iter().map(leaving).collect() };
        let step = self.shard.leave(token.into(), request, self.now);
        self.take(step);
        match &self.replies[&token] {
            Reply::Leave(reply) => reply.members.iter().map(|member| member.error).collect(),
            other => panic!("{other:?} is no answer to LeaveGroup"),
        }
    }

    /// Creates a stable group of `count` members in its first generation. Returns the member IDs, leader first.
    fn stable(&mut self, group: &str, count: usize) -> Vec<String> {
        let joining: Vec<_> = (0..count).map(|_| self.join(group)).collect();
        self.wait(DELAY * 2);
        let leader = self.joined(joining[0].1).leader;
        let mut ids: Vec<String> = joining.into_iter().map(|(id, _)| id).collect();
        ids.sort_by_key(|id| *id != leader);
        let generation = self.shard.group(group).unwrap().generation_id();
        let assignments: Vec<(&str, &str)> = ids.iter().map(|id| (id.as_str(), id.as_str())).collect();
        for id in ids.iter().rev() {
            let given = if *id == leader { &assignments[..] } else { &[] };
            self.send_sync(group, id, generation, given);
        }
        assert_eq!(self.state(group), ClassicGroupState::Stable);
        ids
    }

    #[track_caller]
    fn state(&self, group: &str) -> ClassicGroupState {
        self.shard.group(group).unwrap().state()
    }

    fn commit_of(
        &self,
        group: &str,
        member_id: &str,
        generation_id: i32,
        topic: &str,
        offset: i64,
    ) -> CommitOffsetsRequest {
        CommitOffsetsRequest {
            group_id: group.to_owned(),
            generation_id,
            member_id: member_id.to_owned(),
            group_instance_id: None,
            knows_member_epochs: true,
            retention_time_ms: -1,
            topics: vec![TopicOffsetCommit {
                name: topic.to_owned(),
                topic_id: Uuid::ZERO,
                partitions: vec![PartitionOffsetCommit { partition: 0, offset, leader_epoch: -1, metadata: None }],
            }],
        }
    }

    fn send_commit(&mut self, request: CommitOffsetsRequest) -> ErrorCode {
        let token = self.token();
        let step = self.shard.commit(token.into(), request, self.now);
        self.take(step);
        match &self.replies[&token] {
            Reply::Commit(reply) => reply.topics[0].1[0].1,
            other => panic!("{other:?} is no answer to OffsetCommit"),
        }
    }

    fn commit(&mut self, group: &str, member_id: &str, generation_id: i32, topic: &str, offset: i64) -> ErrorCode {
        let request = self.commit_of(group, member_id, generation_id, topic, offset);
        self.send_commit(request)
    }

    fn committed(&self, group: &str, topic: &str) -> Option<CommittedOffset> {
        let topics = OffsetFetchSelection::Named(vec![(topic.to_owned(), vec![0])]);
        self.shard.fetch_offsets(group, &topics, &self.image)[0].1[0].1.clone()
    }

    fn offset(&self, group: &str, topic: &str) -> Option<i64> {
        self.committed(group, topic).map(|committed| committed.offset)
    }

    /// Returns a new shard rebuilt by replaying the log.
    fn restarted(&self) -> GroupCoordinatorShard {
        let mut shard = GroupCoordinatorShard::new(self.shard.config.clone());
        for EncodedRecord { key, value } in &self.log {
            shard.replay(key.clone(), value.clone(), None).unwrap();
        }
        shard
    }

    /// Simulates a failover, which loses the unreplicated writes.
    fn fail_over(&mut self) {
        if self.unreplicated.take().is_some() {
            self.log.truncate(self.replicated);
        }
        self.restart();
    }

    fn restart(&mut self) {
        self.shard = self.restarted();
        let step = self.shard.on_loaded(0, self.now);
        self.take(step);
    }
}

/// Returns a consumer's subscription to one topic.
fn protocol(name: &str, topic: &str) -> ClassicMemberProtocol {
    let mut metadata = vec![0, 0, 0, 0, 0, 1, 0, topic.len() as u8];
    metadata.extend_from_slice(topic.as_bytes());
    metadata.extend_from_slice(&[0xff; 4]);
    ClassicMemberProtocol { name: name.to_owned(), metadata: metadata.into() }
}

/// Returns the classic groups with their ids.
fn classic_groups(shard: &GroupCoordinatorShard) -> impl Iterator<Item = (&String, &ClassicGroup)> {
    shard.groups.keys().filter_map(|id| Some((id, shard.group(id)?)))
}
