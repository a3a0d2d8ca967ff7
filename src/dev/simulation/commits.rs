//! A simulated group that commits offsets through any broker that considers itself the coordinator. It runs the real
//! coordinator, including loading and record encoding, on the partition under test. Only the event loop differs:
//! pending writes are checked after each step.
//!
//! The group commits offsets 0, 1, 2 and so on, and waits for each response before the next commit. It gives up after a
//! timeout, or when its coordinator is gone. Every later leader must return the last acknowledged commit, or a newer
//! one whose response was lost.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use strandline_broker::coordinators::loading::{load, replay};
use strandline_broker::coordinators::shard::batch;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Uuid};
use strandline_config::ConfigValues;
use strandline_coordinator::groups::offsets::{
    CommitOffsetsRequest, OffsetFetchSelection, PartitionOffsetCommit, TopicOffsetCommit,
};
use strandline_coordinator::records::GroupRecord;
use strandline_coordinator::{
    Coordinator as _, CoordinatorWriteId, GroupCoordinatorConfig, GroupCoordinatorResult, GroupCoordinatorShard,
    GroupCoordinatorWrite, PendingRequestId, Reply,
};
use strandline_log::AppendError;
use strandline_metadata::MetadataImage;
use strandline_protocol::ErrorCode;
use strandline_replica::{Partition, PartitionAppendError, PendingProduceAck};

use super::{InjectedBug, NODES, World};

const GROUP: &str = "pilots";

/// The producer id that represents commits in the checks.
const COMMITS: i64 = -2;

/// The coordinator on a broker.
pub(super) struct Coordinator {
    groups: GroupCoordinatorShard,
    partition: Arc<Partition>,
    /// The leader epoch in which the coordinator was loaded.
    epoch: LeaderEpoch,
    pending_writes: VecDeque<(CoordinatorWriteId, Offset, Option<PendingProduceAck>)>,
    /// The offset of the last write.
    last_written_offset: Offset,
}

/// The consumer of the group.
#[derive(Debug, Default)]
pub(super) struct Committer {
    next_offset: Offset,
    /// The pending commit's offset, and the broker it was sent to.
    pending_commit: Option<(Offset, NodeId)>,
    /// The last acknowledged commit, and the offset of its record.
    pub(super) committed: Option<(Offset, Offset)>,
}

impl Committer {
    /// Abandons the pending commit if it was sent to `node`, which has stopped or is no longer the coordinator.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.pending_commit.take_if(|(_, waits_for)| *waits_for == node);
    }
}

/// Formats a commit record like the value of a produced record (`producer:sequence`).
pub(super) fn commit_value(key: &[u8], value: Option<&[u8]>) -> String {
    let record = GroupRecord::decode(Bytes::copy_from_slice(key), value.map(Bytes::copy_from_slice));
    match record {
        Ok(Some(GroupRecord::Offset { value: Some(committed), .. })) => format!("{COMMITS}:{}", committed.offset),
        other => panic!("{other:?} is no commit"),
    }
}

impl World {
    /// Commits the next offset. If a commit is still pending, usually keeps waiting instead.
    pub(super) fn commit_offset(&mut self) {
        if self.committer.pending_commit.is_some() && self.chance(90) {
            return;
        }
        let leads = |id: &NodeId| self.partition(*id).is_some_and(|partition| partition.is_leader());
        let leaders: Vec<NodeId> = NODES.into_iter().filter(leads).collect();
        if leaders.is_empty() {
            return;
        }

        let node = leaders[self.one_of(leaders.len())];
        let offset = self.committer.next_offset;
        let now = self.wall(node);
        self.committer.next_offset += 1;
        self.committer.pending_commit = Some((offset, node));
        let token = PendingRequestId(u64::try_from(offset).unwrap());
        let Some(coordinator) = self.coordinate(node) else { return };
        let step = coordinator.groups.commit(token.into(), request(offset), now);
        self.take_step(node, step);
    }

    /// Returns the coordinator on a broker that considers itself the leader. Loads it if necessary, which fails if
    /// the log is damaged.
    fn coordinate(&mut self, node: NodeId) -> Option<&mut Coordinator> {
        let partition = self.partition(node).unwrap();
        let now = self.wall(node);
        let wrong = self.injected_bug;
        let epoch = partition.leader_epoch();
        let coordinator = &mut self.up(node).unwrap().coordinator;

        if coordinator.is_none() {
            let none: [(&str, &str); 0] = [];
            let mut groups =
                GroupCoordinatorShard::new(GroupCoordinatorConfig::new(&ConfigValues::broker(none).unwrap().0));
            let loaded = match wrong {
                InjectedBug::LoadsWhatIsShown => replay(&partition, partition.high_watermark(), &mut groups),
                _ => load(&partition, epoch, &mut groups),
            };

            if loaded.is_err() && !partition.log_reader().damage().is_empty() {
                return None;
            }
            loaded.unwrap();
            assert_eq!(
                groups.on_loaded(0, now),
                GroupCoordinatorResult::default(),
                "a group without members does not wait"
            );
            *coordinator = Some(Coordinator {
                groups,
                partition,
                epoch,
                pending_writes: VecDeque::new(),
                last_written_offset: -1,
            });
        }
        coordinator.as_mut()
    }

    /// Drops a coordinator whose broker no longer leads, or leads in another epoch.
    pub(super) fn resign(&mut self, node: NodeId) {
        let led = self.partition(node).filter(|partition| partition.is_leader()).map(|leader| leader.leader_epoch());
        if let Some(up) = self.up(node)
            && up.coordinator.take_if(|coordinator| Some(coordinator.epoch) != led).is_some()
        {
            self.committer.forget(node);
        }
    }

    /// Delivers the replies of a step, and performs its writes.
    fn take_step(&mut self, node: NodeId, step: GroupCoordinatorResult) {
        for (token, reply) in step.replies {
            self.commit_answered(node, token, &reply);
        }
        for GroupCoordinatorWrite { id, records, .. } in step.writes {
            let now = self.wall(node);
            let Some(coordinator) = self.up(node).and_then(|up| up.coordinator.as_mut()) else { return };
            match coordinator.partition.append_acks_all(batch::<GroupCoordinatorShard>(&records, now).unwrap(), now) {
                Ok((appended, replication)) => {
                    coordinator.pending_writes.push_back((id, appended.first_offset, replication));
                }
                Err(PartitionAppendError::Log(AppendError::Storage(error))) => return self.stop_on(node, &error),
                Err(error) => {
                    let step = coordinator.groups.on_written(id, Err(error.code()), now);
                    self.take_step(node, step);
                }
            }
        }
    }

    fn commit_answered(&mut self, node: NodeId, token: PendingRequestId, reply: &Reply) {
        let Reply::Commit(reply) = reply else { panic!("a commit is answered with {reply:?}") };
        let error = reply.topics[0].1[0].1;
        let offset = Offset::try_from(token.0).unwrap();
        if self.committer.pending_commit != Some((offset, node)) {
            return;
        }

        self.committer.pending_commit = None;
        if error == ErrorCode::NONE {
            let at = self
                .up(node)
                .and_then(|up| up.coordinator.as_ref())
                .map(|coordinator| coordinator.last_written_offset)
                .unwrap();
            self.committer.committed = Some((offset, at));
            self.stats.committed += 1;
            self.trace(|| format!("{node} has committed {offset}, at {at}"));
        }
    }

    /// Processes the results of pending commits.
    pub(super) fn settle_commits(&mut self) {
        for node in NODES {
            let now = self.wall(node);
            while let Some(coordinator) = self.up(node).and_then(|up| up.coordinator.as_mut())
                && let Some((id, at, replication)) = coordinator.pending_writes.front().copied()
                && let Some(end) =
                    replication.map_or(Some(Ok(())), |append| coordinator.partition.replication_result(append))
            {
                coordinator.pending_writes.pop_front();
                coordinator.last_written_offset = at;
                let step = coordinator.groups.on_written(id, end, now);
                self.take_step(node, step);
            }
        }
    }

    /// Checks that every leader has the acknowledged commit.
    pub(super) fn check_commits(&mut self) {
        let Some((offset, _)) = self.committer.committed else { return };
        for node in NODES.into_iter().filter(|node| self.truly_leads(*node)).collect::<Vec<_>>() {
            let Some(coordinator) = self.coordinate(node) else { continue };
            let fetched =
                coordinator.groups.fetch_offsets(GROUP, &OffsetFetchSelection::All, &MetadataImage::default());
            let found =
                fetched.first().and_then(|(_, partitions)| partitions[0].1.as_ref()).map(|committed| committed.offset);
            assert!(found >= Some(offset), "{offset} was committed, and {node}, where it is {found:?}, lacks it");
        }
    }
}

fn request(offset: Offset) -> CommitOffsetsRequest {
    let partition = PartitionOffsetCommit { partition: 0, offset, leader_epoch: -1, metadata: None };
    CommitOffsetsRequest {
        group_id: GROUP.into(),
        generation_id: -1,
        member_id: String::new(),
        group_instance_id: None,
        knows_member_epochs: true,
        retention_time_ms: -1,
        topics: vec![TopicOffsetCommit { name: "flights".into(), topic_id: Uuid::ZERO, partitions: vec![partition] }],
    }
}
