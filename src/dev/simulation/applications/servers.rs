//! Request handling in the simulated brokers. The coordinators, the logs and the translation of group requests are the
//! real code. Other requests are translated here, without authorization or quotas.

use bytes::Bytes;
use strandline_broker::coordinators::txn_verification::TxnVerificationMode;
use strandline_broker::handlers::{consumer_group_heartbeat, join_group, leave_group, sync_group};
use strandline_common::ids::{TopicPartition, Uuid};
use strandline_coordinator::groups::classic::heartbeat::HeartbeatRequest as Beat;
use strandline_coordinator::groups::classic::join::JoinGroupReply;
use strandline_coordinator::groups::classic::leave::LeaveGroupReply;
use strandline_coordinator::groups::classic::sync::SyncGroupReply;
use strandline_coordinator::groups::consumer::heartbeat::{TopicResolver, not_written};
use strandline_coordinator::groups::offsets::{
    CommitOffsetsReply, CommitOffsetsRequest, OffsetFetchSelection, PartitionOffsetCommit, TopicOffsetCommit,
};
use strandline_coordinator::transactions::end::{EndTransactionReply, EndTransactionRequest};
use strandline_coordinator::transactions::init::{InitTxnProducerReply, InitTxnProducerRequest};
use strandline_coordinator::transactions::partitions::{AddTxnPartitionsReply as Joined, AddTxnPartitionsRequest};
use strandline_coordinator::{
    self as coordinator, CoordinatorResultOf, GroupCoordinatorShard, PendingRequestId, ProducerIdAndEpoch,
    TxnCoordinatorShard,
};
use strandline_log::{FirstTxnBatch, TxnVerificationGuard};
use strandline_protocol::messages::add_offsets_to_txn::{AddOffsetsToTxnRequest, AddOffsetsToTxnResponse};
use strandline_protocol::messages::add_partitions_to_txn::{
    AddPartitionsToTxnPartitionResult, AddPartitionsToTxnRequest, AddPartitionsToTxnResponse,
    AddPartitionsToTxnTopicResult,
};
use strandline_protocol::messages::api_versions::{ApiVersionsRequest, ApiVersionsResponse, FinalizedFeatureKey};
use strandline_protocol::messages::consumer_group_heartbeat::{
    ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse,
};
use strandline_protocol::messages::end_txn::{EndTxnRequest, EndTxnResponse};
use strandline_protocol::messages::heartbeat::{HeartbeatRequest, HeartbeatResponse};
use strandline_protocol::messages::init_producer_id::{InitProducerIdRequest, InitProducerIdResponse};
use strandline_protocol::messages::join_group::{JoinGroupRequest, JoinGroupResponse};
use strandline_protocol::messages::leave_group::{LeaveGroupRequest, LeaveGroupResponse};
use strandline_protocol::messages::offset_commit::{
    OffsetCommitRequest, OffsetCommitResponse, OffsetCommitResponsePartition, OffsetCommitResponseTopic,
};
use strandline_protocol::messages::offset_fetch::{
    OffsetFetchRequest, OffsetFetchResponse, OffsetFetchResponseGroup, OffsetFetchResponsePartition,
    OffsetFetchResponsePartitions, OffsetFetchResponseTopic, OffsetFetchResponseTopics,
};
use strandline_protocol::messages::sync_group::{SyncGroupRequest, SyncGroupResponse};
use strandline_protocol::messages::txn_offset_commit::{
    TxnOffsetCommitRequest, TxnOffsetCommitResponse, TxnOffsetCommitResponsePartition, TxnOffsetCommitResponseTopic,
};
use strandline_protocol::{ApiKey, Decoder, ErrorCode, Request, Str, decode_request_header, encode_response};
use tokio::sync::oneshot;
use tokio::sync::oneshot::error::TryRecvError;

use super::Simulation;
use super::network::{Later, content};

/// Wraps a value that is available immediately.
fn ready<T: 'static>(value: T) -> Later<T> {
    let mut value = Some(value);
    Box::new(move |_| value.take())
}

/// Returns the result of `then` as soon as `value` is available.
fn map<T: 'static, U>(mut value: Later<T>, then: impl Fn(T) -> U + 'static) -> Later<U> {
    Box::new(move |simulation| value(simulation).map(&then))
}

/// Waits for the reply of a coordinator.
fn reply<A: 'static, T: TryFrom<A>>(
    mut pending: Result<oneshot::Receiver<A>, ErrorCode>,
) -> Later<Result<T, ErrorCode>> {
    Box::new(move |_| match pending.as_mut().map(oneshot::Receiver::try_recv) {
        Ok(Ok(reply)) => T::try_from(reply).ok().map(Ok),
        Ok(Err(TryRecvError::Empty)) => None,
        // Another broker has become the coordinator.
        Ok(Err(TryRecvError::Closed)) => Some(Err(ErrorCode::NOT_COORDINATOR)),
        Err(code) => Some(Err(*code)),
    })
}

/// Downgrades PRODUCER_FENCED to INVALID_PRODUCER_EPOCH for request versions before `since`.
fn downgrade_fenced_error(version: i16, since: i16, code: ErrorCode) -> ErrorCode {
    let is_old = version < since && code == ErrorCode::PRODUCER_FENCED;
    if is_old { ErrorCode::INVALID_PRODUCER_EPOCH } else { code }
}

impl Simulation {
    /// Handles a request.
    pub(super) fn handle(&mut self, node: usize, frame: Bytes) -> Later<Bytes> {
        let (header, body) = decode_request_header(frame).unwrap();
        let version = header.api_version;
        match header.api_key {
            ApiKey::Produce => self.serve_as(version, body, |sim, request| sim.produce(node, version, request)),
            ApiKey::JoinGroup => self.serve_as(version, body, |sim, request| sim.join(node, version, request)),
            ApiKey::SyncGroup => self.serve_as(version, body, |sim, request| sim.sync(node, version, request)),
            ApiKey::Heartbeat => self.serve_as(version, body, |sim, request| sim.beat(node, request)),
            ApiKey::LeaveGroup => self.serve_as(version, body, |sim, request| sim.leave(node, version, request)),
            ApiKey::ConsumerGroupHeartbeat => {
                self.serve_as(version, body, |sim, request| sim.consumer_beat(node, version, request))
            }
            ApiKey::OffsetCommit => {
                self.serve_as(version, body, |sim, request| sim.store_offsets(node, version, request))
            }
            ApiKey::OffsetFetch => self.serve_as(version, body, |sim, request| sim.committed(node, version, request)),
            ApiKey::ApiVersions => self.serve_as(version, body, |sim, _: ApiVersionsRequest| sim.features()),
            ApiKey::InitProducerId => self.serve_as(version, body, |sim, request| sim.init(node, version, request)),
            ApiKey::AddPartitionsToTxn => {
                self.serve_as(version, body, |sim, request| sim.add_partitions(node, version, request))
            }
            ApiKey::AddOffsetsToTxn => {
                self.serve_as(version, body, |sim, request| sim.add_offsets(node, version, request))
            }
            ApiKey::TxnOffsetCommit => {
                self.serve_as(version, body, |sim, request| sim.commit_in_transaction(node, version, request))
            }
            ApiKey::EndTxn => self.serve_as(version, body, |sim, request| sim.decide(node, version, request)),
            other => panic!("no simulated client sends {other}"),
        }
    }

    fn serve_as<R: Request>(
        &mut self,
        version: i16,
        mut body: Decoder,
        work: impl FnOnce(&mut Simulation, R) -> Later<R::Response>,
    ) -> Later<Bytes>
    where
        R::Response: 'static,
    {
        let request = R::decode(&mut body, version).unwrap();
        self.narrate(|| format!("  {} {version}: {request:?}", R::KEY));
        let mut response = work(self, request);
        Box::new(move |simulation| {
            let response = response(simulation)?;
            simulation.narrate(|| format!("  {response:?}"));
            Some(content(&encode_response::<R>(&response, version, 0).unwrap()))
        })
    }

    /// Checks that `node` leads a coordinator's partition and has finished loading it.
    ///
    /// # Errors
    /// NOT_COORDINATOR, COORDINATOR_LOAD_IN_PROGRESS.
    fn check_coordinator(&self, node: usize, partition: usize) -> Result<(), ErrorCode> {
        if !self.leads(node, partition) {
            return Err(ErrorCode::NOT_COORDINATOR);
        }
        if self.placements[partition].loads_until > self.now() {
            return Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS);
        }
        Ok(())
    }

    fn ask_groups<T: TryFrom<coordinator::Reply>>(
        &mut self,
        node: usize,
        ask: impl FnOnce(&mut GroupCoordinatorShard, PendingRequestId, i64) -> CoordinatorResultOf<GroupCoordinatorShard>,
    ) -> Later<Result<T, ErrorCode>> {
        let is_here = self.check_coordinator(node, self.cluster.group_coordinator());
        reply(is_here.and_then(|()| self.cluster.ask_groups(ask)))
    }

    /// Records the current transaction request if its client has already abandoned it, because it may fence its own
    /// producer.
    fn note_stray(&mut self, transactional_id: &str) {
        if self.is_late {
            self.abandoned_requests.insert(transactional_id.to_owned(), self.now());
        }
    }

    fn ask_transactions<T: TryFrom<coordinator::transactions::Reply>>(
        &mut self,
        node: usize,
        ask: impl FnOnce(&mut TxnCoordinatorShard, PendingRequestId, i64) -> CoordinatorResultOf<TxnCoordinatorShard>,
    ) -> Later<Result<T, ErrorCode>> {
        let is_here = self.check_coordinator(node, self.cluster.transaction_coordinator());
        reply(is_here.and_then(|()| self.cluster.ask_transactions(ask)))
    }

    fn fresh_id(&mut self) -> Uuid {
        self.next_member += 1;
        Uuid(self.next_member.to_be_bytes())
    }

    fn join(&mut self, node: usize, version: i16, request: JoinGroupRequest) -> Later<JoinGroupResponse> {
        let member_id = request.member_id.to_string();
        let fresh_id = self.fresh_id();
        let image = self.cluster.image.clone();
        let join = join_group::to_coordinator(request, version, "client".into(), "/client".into(), fresh_id);
        let pending = self.ask_groups(node, |groups, token, now| groups.join(token.into(), join, &image, now));
        map(pending, move |reply: Result<JoinGroupReply, _>| {
            join_group::to_client(reply.unwrap_or_else(|code| JoinGroupReply::error(&member_id, code)), version)
        })
    }

    fn sync(&mut self, node: usize, version: i16, request: SyncGroupRequest) -> Later<SyncGroupResponse> {
        let sync = sync_group::to_coordinator(request, version).unwrap();
        let image = self.cluster.image.clone();
        let pending = self.ask_groups(node, |groups, token, now| groups.sync(token.into(), sync, &image, now));
        map(pending, |reply: Result<SyncGroupReply, _>| {
            sync_group::to_client(reply.unwrap_or_else(SyncGroupReply::error))
        })
    }

    fn beat(&mut self, node: usize, request: HeartbeatRequest) -> Later<HeartbeatResponse> {
        let beat = Beat {
            group_id: request.group_id.to_string(),
            generation_id: request.generation_id,
            member_id: request.member_id.to_string(),
            group_instance_id: None,
        };
        let pending = self.ask_groups(node, |groups, token, now| groups.heartbeat(token.into(), &beat, now));
        map(pending, |reply: Result<ErrorCode, _>| {
            let (Ok(error_code) | Err(error_code)) = reply;
            HeartbeatResponse { error_code, ..Default::default() }
        })
    }

    fn leave(&mut self, node: usize, version: i16, request: LeaveGroupRequest) -> Later<LeaveGroupResponse> {
        let leave = leave_group::to_coordinator(request, version);
        let pending = self.ask_groups(node, |groups, token, now| groups.leave(token.into(), leave, now));
        map(pending, move |reply: Result<LeaveGroupReply, _>| {
            let reply = reply.unwrap_or_else(|error| LeaveGroupReply { error, members: Vec::new() });
            leave_group::to_client(reply, version)
        })
    }

    fn consumer_beat(
        &mut self,
        node: usize,
        version: i16,
        request: ConsumerGroupHeartbeatRequest,
    ) -> Later<ConsumerGroupHeartbeatResponse> {
        let member_id = request.member_id.clone();
        let fresh_id = self.fresh_id();
        let image = self.cluster.image.clone();
        let beat =
            consumer_group_heartbeat::to_coordinator(request, version, "client".into(), "/client".into(), fresh_id);
        let topics = TopicResolver { image: &image, may_describe: &|_| true };
        let pending =
            self.ask_groups(node, |groups, token, now| groups.consumer_heartbeat(token.into(), &beat, topics, now));
        map(pending, move |reply| {
            let reply = reply.unwrap_or_else(|code| Err(not_written(code)));
            consumer_group_heartbeat::to_client(reply, member_id.clone())
        })
    }

    fn store_offsets(
        &mut self,
        node: usize,
        version: i16,
        request: OffsetCommitRequest,
    ) -> Later<OffsetCommitResponse> {
        let topics = request.topics.into_iter().map(|topic| TopicOffsetCommit {
            name: topic.name.to_string(),
            topic_id: Uuid::ZERO,
            partitions: topic
                .partitions
                .into_iter()
                .map(|partition| PartitionOffsetCommit {
                    partition: partition.partition_index,
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: None,
                })
                .collect(),
        });
        let commit = CommitOffsetsRequest {
            group_id: request.group_id.to_string(),
            generation_id: request.generation_id_or_member_epoch,
            member_id: request.member_id.to_string(),
            group_instance_id: None,
            knows_member_epochs: version >= 9,
            retention_time_ms: -1,
            topics: topics.collect(),
        };

        let topics = commit.topics.clone();
        let member = commit.member_id.clone();
        let pending = self.ask_groups(node, |groups, token, now| groups.commit(token.into(), commit, now));
        self.check_offsets(Some(&member));

        map(pending, move |reply: Result<CommitOffsetsReply, _>| {
            let reply = reply.unwrap_or_else(|code| CommitOffsetsReply::error(&topics, code));
            let code = |code| match code {
                ErrorCode::GROUP_ID_NOT_FOUND if version < 9 => ErrorCode::ILLEGAL_GENERATION,
                code => code,
            };

            let topics = reply.topics.into_iter().map(|(name, partitions)| OffsetCommitResponseTopic {
                name: Str::from(name),
                partitions: partitions
                    .into_iter()
                    .map(|(partition_index, error)| OffsetCommitResponsePartition {
                        partition_index,
                        error_code: code(error),
                    })
                    .collect(),
                ..Default::default()
            });
            OffsetCommitResponse { topics: topics.collect(), ..Default::default() }
        })
    }

    fn committed(&mut self, node: usize, version: i16, request: OffsetFetchRequest) -> Later<OffsetFetchResponse> {
        let is_here = self.check_coordinator(node, self.cluster.group_coordinator());
        let is_single = version < 8;
        let (group_id, topics): (Str, Vec<(Str, Vec<i32>)>) = if is_single {
            let topics = request.topics.unwrap().into_iter();
            (request.group_id, topics.map(|topic| (topic.name, topic.partition_indexes)).collect())
        } else {
            let group = request.groups.into_iter().next().unwrap();
            let topics = group.topics.unwrap().into_iter();
            (group.group_id, topics.map(|topic| (topic.name, topic.partition_indexes)).collect())
        };

        let mut answers = Vec::new();
        if is_here.is_ok() {
            for (name, partitions) in &topics {
                let stable = partitions.iter().map(|index| {
                    let read = |groups: &GroupCoordinatorShard| {
                        let topics = OffsetFetchSelection::Named(vec![(name.to_string(), vec![*index])]);
                        let fetched = groups.fetch_offsets(&group_id, &topics, &self.cluster.image);
                        let offset = fetched[0].1[0].1.as_ref().map_or(-1, |found| found.offset);
                        let is_unstable = request.require_stable && groups.is_unstable(&group_id, name, *index);
                        if is_unstable { (-1, ErrorCode::UNSTABLE_OFFSET_COMMIT) } else { (offset, ErrorCode::NONE) }
                    };
                    (*index, self.cluster.look_at_groups(read).unwrap())
                });
                answers.push((name.clone(), stable.collect::<Vec<_>>()));
            }
        }

        let error_code = is_here.err().unwrap_or(ErrorCode::NONE);
        if is_single {
            let topics = answers.into_iter().map(|(name, partitions)| OffsetFetchResponseTopic {
                name,
                partitions: partitions
                    .into_iter()
                    .map(|(partition_index, (committed_offset, error_code))| OffsetFetchResponsePartition {
                        partition_index,
                        committed_offset,
                        error_code,
                        ..Default::default()
                    })
                    .collect(),
            });
            return ready(OffsetFetchResponse { topics: topics.collect(), error_code, ..Default::default() });
        }
        let topics = answers.into_iter().map(|(name, partitions)| OffsetFetchResponseTopics {
            name,
            partitions: partitions
                .into_iter()
                .map(|(partition_index, (committed_offset, error_code))| OffsetFetchResponsePartitions {
                    partition_index,
                    committed_offset,
                    error_code,
                    ..Default::default()
                })
                .collect(),
            ..Default::default()
        });
        let group = OffsetFetchResponseGroup { group_id, topics: topics.collect(), error_code };
        ready(OffsetFetchResponse { groups: vec![group], ..Default::default() })
    }

    fn features(&mut self) -> Later<ApiVersionsResponse> {
        let level = self.release.transaction_version;
        let feature =
            FinalizedFeatureKey { name: "transaction.version".into(), max_version_level: level, min_version_level: 1 };
        let finalized_features = if level > 0 { vec![feature] } else { Vec::new() };
        ready(ApiVersionsResponse { finalized_features_epoch: 1, finalized_features, ..Default::default() })
    }

    fn init(&mut self, node: usize, version: i16, request: InitProducerIdRequest) -> Later<InitProducerIdResponse> {
        let current = ProducerIdAndEpoch { id: request.producer_id, epoch: request.producer_epoch };
        let Some(transactional_id) = request.transactional_id else {
            let producer_id = self.cluster.new_producer_id();
            return ready(InitProducerIdResponse { producer_id, producer_epoch: 0, ..Default::default() });
        };

        self.note_stray(&transactional_id);
        let init = InitTxnProducerRequest {
            transactional_id: transactional_id.to_string(),
            timeout_ms: request.transaction_timeout_ms,
            current: (current.id != -1).then_some(current),
        };

        let pending = self.ask_transactions(node, |shard, token, now| shard.init(token.into(), init, now));
        map(pending, move |reply: Result<InitTxnProducerReply, _>| match reply.and_then(|reply| reply) {
            Ok(ProducerIdAndEpoch { id, epoch }) => {
                InitProducerIdResponse { producer_id: id, producer_epoch: epoch, ..Default::default() }
            }
            Err(code) => {
                InitProducerIdResponse { error_code: downgrade_fenced_error(version, 4, code), ..Default::default() }
            }
        })
    }

    fn add_partitions(
        &mut self,
        node: usize,
        version: i16,
        request: AddPartitionsToTxnRequest,
    ) -> Later<AddPartitionsToTxnResponse> {
        self.note_stray(&request.v3_and_below_transactional_id);
        let topics = request.v3_and_below_topics.clone();
        let partitions = topics.iter().flat_map(|topic| {
            topic.partitions.iter().map(|partition| TopicPartition::new(topic.name.to_string(), *partition))
        });
        let join = AddTxnPartitionsRequest {
            transactional_id: request.v3_and_below_transactional_id.to_string(),
            producer: ProducerIdAndEpoch {
                id: request.v3_and_below_producer_id,
                epoch: request.v3_and_below_producer_epoch,
            },
            partitions: partitions.collect(),
            version: 0,
        };

        let pending = self.ask_transactions(node, |shard, token, now| shard.join(token.into(), &join, now));
        map(pending, move |reply: Result<Joined, _>| {
            let code = reply.map_or_else(|code| code, |Joined(code)| code);
            let result = |partition_index: &i32| AddPartitionsToTxnPartitionResult {
                partition_index: *partition_index,
                partition_error_code: downgrade_fenced_error(version, 2, code),
            };
            let results = topics.iter().map(|topic| AddPartitionsToTxnTopicResult {
                name: topic.name.clone(),
                results_by_partition: topic.partitions.iter().map(result).collect(),
            });
            AddPartitionsToTxnResponse { results_by_topic_v3_and_below: results.collect(), ..Default::default() }
        })
    }

    fn add_offsets(
        &mut self,
        node: usize,
        version: i16,
        request: AddOffsetsToTxnRequest,
    ) -> Later<AddOffsetsToTxnResponse> {
        self.note_stray(&request.transactional_id);
        let join = AddTxnPartitionsRequest {
            transactional_id: request.transactional_id.to_string(),
            producer: ProducerIdAndEpoch { id: request.producer_id, epoch: request.producer_epoch },
            partitions: [self.cluster.brokers[self.cluster.group_coordinator()].id().clone()].into(),
            version: 0,
        };
        let pending = self.ask_transactions(node, |shard, token, now| shard.join(token.into(), &join, now));
        map(pending, move |reply: Result<Joined, _>| {
            let code = reply.map_or_else(|code| code, |Joined(code)| code);
            AddOffsetsToTxnResponse { error_code: downgrade_fenced_error(version, 2, code), ..Default::default() }
        })
    }

    fn decide(&mut self, node: usize, version: i16, request: EndTxnRequest) -> Later<EndTxnResponse> {
        let end = EndTransactionRequest {
            transactional_id: request.transactional_id.to_string(),
            producer: ProducerIdAndEpoch { id: request.producer_id, epoch: request.producer_epoch },
            committed: request.committed,
            version: if version >= 5 { 2 } else { 0 },
        };
        let pending = self.ask_transactions(node, |shard, token, now| shard.end(token.into(), end, now));
        map(pending, move |reply: Result<EndTransactionReply, _>| match reply.and_then(|reply| reply) {
            Ok(next) => {
                let next = next.unwrap_or(ProducerIdAndEpoch { id: -1, epoch: -1 });
                EndTxnResponse { producer_id: next.id, producer_epoch: next.epoch, ..Default::default() }
            }
            Err(code) => EndTxnResponse { error_code: downgrade_fenced_error(version, 2, code), ..Default::default() },
        })
    }

    /// Verifies the first batch of a transaction in a partition, or adds the partition to the transaction: see
    /// [`txn_verification`](strandline_broker::coordinators::txn_verification).
    pub(super) fn guard(
        &mut self,
        transactional_id: &str,
        joining: TxnVerificationMode,
        at: usize,
        batch: FirstTxnBatch,
    ) -> Result<TxnVerificationGuard, ErrorCode> {
        if joining != TxnVerificationMode::Added && !self.release.verifies_transactions {
            return Ok(TxnVerificationGuard::Unchecked);
        }

        let partition = self.cluster.brokers[at].partition().ok_or(ErrorCode::NOT_LEADER_OR_FOLLOWER)?;
        let guard = partition.begin_verification(batch, self.cluster.now());
        let guard = guard.map_err(|error| error.code())?;
        if !matches!(guard, TxnVerificationGuard::Noted(_)) {
            return Ok(guard);
        }

        let request = AddTxnPartitionsRequest {
            transactional_id: transactional_id.to_owned(),
            producer: ProducerIdAndEpoch { id: batch.producer_id, epoch: batch.epoch },
            partitions: [partition.id().clone()].into(),
            version: if joining == TxnVerificationMode::Added { 2 } else { 0 },
        };

        let coordinator = self.placements[self.cluster.transaction_coordinator()].node;
        let is_cut_off = !self.is_calm && self.cluster.chance(1) || !self.nodes[coordinator].is_up;
        let code = if is_cut_off {
            ErrorCode::NETWORK_EXCEPTION
        } else if joining == TxnVerificationMode::Added {
            let pending =
                self.ask_transactions(coordinator, |shard, token, now| shard.join(token.into(), &request, now));
            let mut pending: Later<Result<Joined, ErrorCode>> = pending;
            pending(self).unwrap().map_or_else(|code| code, |Joined(code)| code)
        } else {
            let verified = self.cluster.look_at_transactions(|shard| shard.verify(&request));
            verified.map_or(ErrorCode::NOT_COORDINATOR, |verified| verified.map_or_else(|code| code, |all| all[0].1))
        };
        if code == ErrorCode::NONE { Ok(guard) } else { Err(joining.verification_error(code)) }
    }

    fn commit_in_transaction(
        &mut self,
        node: usize,
        version: i16,
        request: TxnOffsetCommitRequest,
    ) -> Later<TxnOffsetCommitResponse> {
        let producer = ProducerIdAndEpoch { id: request.producer_id, epoch: request.producer_epoch };
        let joining = match version {
            5.. => TxnVerificationMode::Added,
            4 => TxnVerificationMode::Verified,
            _ => TxnVerificationMode::VerifiedInOldTerms,
        };

        let at = self.cluster.group_coordinator();
        let raises_epoch = joining == TxnVerificationMode::Added;
        let first = FirstTxnBatch { producer_id: producer.id, epoch: producer.epoch, sequence: -1, raises_epoch };
        let is_here = self.check_coordinator(node, at);
        let guard = is_here.and_then(|()| self.guard(&request.transactional_id, joining, at, first));

        let topics = request.topics.iter().map(|topic| TopicOffsetCommit {
            name: topic.name.to_string(),
            topic_id: Uuid::ZERO,
            partitions: topic
                .partitions
                .iter()
                .map(|partition| PartitionOffsetCommit {
                    partition: partition.partition_index,
                    offset: partition.committed_offset,
                    leader_epoch: partition.committed_leader_epoch,
                    metadata: None,
                })
                .collect(),
        });
        let topics: Vec<TopicOffsetCommit> = topics.collect();

        let commit = CommitOffsetsRequest {
            group_id: request.group_id.to_string(),
            generation_id: request.generation_id_or_member_epoch,
            member_id: request.member_id.to_string(),
            group_instance_id: None,
            knows_member_epochs: true,
            retention_time_ms: -1,
            topics: topics.clone(),
        };

        let pending: Later<Result<CommitOffsetsReply, ErrorCode>> = match guard {
            Ok(guard) => self.ask_groups(node, |groups, token, now| {
                groups.commit_in_transaction(token.into(), commit, producer, guard, now)
            }),
            Err(ErrorCode::NETWORK_EXCEPTION) => ready(Err(ErrorCode::COORDINATOR_LOAD_IN_PROGRESS)),
            Err(code) => ready(Err(code)),
        };

        map(pending, move |reply| {
            let reply = reply.unwrap_or_else(|code| CommitOffsetsReply::error(&topics, code));
            let code = |code| match code {
                ErrorCode::GROUP_ID_NOT_FOUND | ErrorCode::STALE_MEMBER_EPOCH if version < 6 => {
                    ErrorCode::ILLEGAL_GENERATION
                }
                ErrorCode::COORDINATOR_LOAD_IN_PROGRESS if version < 2 => ErrorCode::COORDINATOR_NOT_AVAILABLE,
                code => code,
            };

            let topics = reply.topics.into_iter().map(|(name, partitions)| TxnOffsetCommitResponseTopic {
                name: Str::from(name),
                partitions: partitions
                    .into_iter()
                    .map(|(partition_index, error)| TxnOffsetCommitResponsePartition {
                        partition_index,
                        error_code: code(error),
                    })
                    .collect(),
                ..Default::default()
            });
            TxnOffsetCommitResponse { topics: topics.collect(), ..Default::default() }
        })
    }
}
