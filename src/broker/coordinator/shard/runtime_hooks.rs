//! The [`Coordinator`] callbacks through which the runtime reports log, timer and metadata events.

use std::collections::BTreeMap;

use bytes::Bytes;
use strandline_common::ids::{LeaderEpoch, Timestamp};
use strandline_config::ConfigValues;
use strandline_metadata::image::ResourceConfigMap;
use strandline_metadata::{MetadataImage, ResourceType, plan};
use strandline_protocol::{EncodeError, ErrorCode};

use super::shares::ShareGroupEvent;
use super::{GroupCoordinatorConfig, GroupCoordinatorShard};
use crate::groups::classic::{ClassicGroupContext, join, rebalance, sync};
use crate::groups::consumer::records::MemberStateEncoding;
use crate::groups::kind::Group;
use crate::groups::share::{ShareCoordinatorRpc, ShareCoordinatorRpcResult};
use crate::machine::{Coordinator, CoordinatorWriteId, EncodedRecord, ProducerIdAndEpoch};
use crate::records::{CoordinatorRecordError, GroupRecord};
use crate::result::{GroupCoordinatorResult, GroupPostWriteActions, Reply};
use crate::timers::CoordinatorTimerKey;

impl Coordinator for GroupCoordinatorShard {
    type Record = GroupRecord;
    type Reply = Reply;
    type Call = ShareCoordinatorRpc;
    type Answer = ShareCoordinatorRpcResult;

    fn configured(values: &ConfigValues) -> GroupCoordinatorShard {
        GroupCoordinatorShard::new(GroupCoordinatorConfig::new(values))
    }

    fn encode(record: &GroupRecord) -> Result<EncodedRecord, EncodeError> {
        record.encode()
    }

    fn encode_for_cluster(&self, record: &GroupRecord) -> Result<EncodedRecord, EncodeError> {
        record.encode_with(self.state_codes)
    }

    fn on_configs(&mut self, values: &ConfigValues) {
        self.config = GroupCoordinatorConfig::new(values);
    }

    fn replay(
        &mut self,
        key: Bytes,
        value: Option<Bytes>,
        producer: Option<ProducerIdAndEpoch>,
    ) -> Result<(), CoordinatorRecordError> {
        match GroupRecord::decode(key, value) {
            Ok(Some(record)) => {
                self.replay_counts.applied += 1;
                match producer {
                    // The record takes effect only if its transaction is committed.
                    Some(producer) => self.apply_pending(producer.id, &record, 0),
                    None => self.apply(&record),
                }
                Ok(())
            }
            Ok(None) => {
                self.replay_counts.skipped += 1;
                Ok(())
            }
            Err(error) => {
                self.replay_counts.damaged += 1;
                Err(error)
            }
        }
    }

    fn replay_marker(&mut self, producer: ProducerIdAndEpoch, committed: bool) {
        self.end_pending(producer.id, committed, 0);
    }

    fn on_loaded(&mut self, _: LeaderEpoch, now: Timestamp) -> GroupCoordinatorResult {
        self.next_expiry = Some(now.saturating_add(self.config.offsets_retention_check_interval_ms));

        let ids: Vec<String> = self.groups.keys().cloned().collect();
        let mut step = GroupCoordinatorResult::default();
        // Timers are not persisted, so every member starts with a full session timeout.
        for group_id in ids {
            self.restart_sessions(&group_id, now);
            self.with_group(&group_id, now, &mut step, |group, cx| {
                let members: Vec<String> = group.members().keys().cloned().collect();
                for member_id in &members {
                    cx.restart_session_timer(group, member_id);
                }
                // `group.max.size` may have been changed.
                if members.len() > cx.config.max_size {
                    rebalance::prepare_rebalance(group, cx);
                }
            });
        }

        self.on_shares_loaded(&mut step, now);
        self.restart_streams_session_timers(now);
        step
    }

    fn on_metadata(&mut self, image: &MetadataImage, now: Timestamp) -> GroupCoordinatorResult {
        // The release that added share groups also switched to Kafka's member state numbering.
        let is_upgraded = plan::supported_by_all(image, plan::SHARE_FEATURE, 1);
        self.state_codes = if is_upgraded { MemberStateEncoding::Kafka } else { MemberStateEncoding::FromOne };

        self.consumer_configs = group_overrides(image, |overrides| self.config.consumer.with_overrides(overrides));

        let mut step = GroupCoordinatorResult::default();
        let mut records = self.offsets.delete_topics(image);
        records.extend(self.pending_txn_offsets.delete_topics(image));
        self.apply_in_batches(&mut step, records);

        self.share_configs = group_overrides(image, |overrides| self.config.share.with_overrides(overrides));
        self.streams_configs = group_overrides(image, |overrides| self.config.streams.with_overrides(overrides));

        self.forget_deleted_topics(image, &mut step, now);
        step
    }

    fn unload(&mut self, now: Timestamp) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let ids: Vec<String> = self.groups.keys().cloned().collect();
        for group_id in ids {
            self.with_group(&group_id, now, &mut step, rebalance::unload);
        }

        for mut action in self.writes.drain() {
            for (token, reply) in action.take_replies() {
                step.replies.push((token, reply.into_write_error(ErrorCode::NOT_COORDINATOR)));
            }
        }
        self.fail_deferred_share_replies(&mut step);

        *self = GroupCoordinatorShard::new(self.config.clone());
        step
    }

    fn on_answer(&mut self, answer: ShareCoordinatorRpcResult, now: Timestamp) -> GroupCoordinatorResult {
        let group_id = answer.group_id().to_owned();
        self.share_event(&group_id, ShareGroupEvent::RpcResult(answer), now)
    }

    fn next_deadline(&self) -> Option<Timestamp> {
        [self.timers.next(), self.next_expiry].into_iter().flatten().min()
    }

    fn on_time(&mut self, now: Timestamp) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        while let Some(key) = self.timers.take_due(now) {
            match key {
                CoordinatorTimerKey::Session { ref group_id, .. }
                | CoordinatorTimerKey::Revocation { ref group_id, .. }
                | CoordinatorTimerKey::Assignment { ref group_id }
                    if self.consumer_group(group_id).is_some() =>
                {
                    self.on_consumer_timer(group_id, &key, &mut step, now);
                    if !step.writes.is_empty() {
                        // Stop here, because the next timer may belong to the same group, which does not reflect this
                        // change yet.
                        return step;
                    }
                }
                CoordinatorTimerKey::Session { ref group_id, .. }
                | CoordinatorTimerKey::Revocation { ref group_id, .. }
                | CoordinatorTimerKey::Assignment { ref group_id }
                    if self.streams_group(group_id).is_some() =>
                {
                    self.on_streams_timer(group_id, &key, &mut step, now);
                    if !step.writes.is_empty() {
                        return step;
                    }
                }
                CoordinatorTimerKey::Session { ref group_id, .. }
                | CoordinatorTimerKey::Assignment { ref group_id }
                    if self.share_group(group_id).is_some() =>
                {
                    let group_id = group_id.clone();
                    step.extend(self.share_event(&group_id, ShareGroupEvent::Timer(key), now));
                    if !step.writes.is_empty() {
                        return step;
                    }
                }
                CoordinatorTimerKey::Revocation { .. } | CoordinatorTimerKey::Assignment { .. } => {}
                CoordinatorTimerKey::Session { group_id, member_id } => {
                    self.with_group(&group_id, now, &mut step, |group, cx| {
                        rebalance::on_session_timeout(group, cx, &member_id);
                    });
                }
                CoordinatorTimerKey::Join { group_id } => {
                    self.with_group(&group_id, now, &mut step, rebalance::on_join_timeout)
                }
                CoordinatorTimerKey::Sync { group_id } => {
                    self.with_group(&group_id, now, &mut step, rebalance::on_sync_timeout)
                }
            }
        }

        if self.next_expiry.is_some_and(|expiry| expiry <= now) {
            self.next_expiry = Some(now.saturating_add(self.config.offsets_retention_check_interval_ms));
            self.expire(now, &mut step);
        }
        step
    }

    fn abandon_clients(&mut self, now: Timestamp) -> bool {
        self.timers.make_due(now)
    }

    fn on_appended(&mut self, id: CoordinatorWriteId, now: Timestamp) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        if let Some(after) = self.writes.remove(id) {
            let after = self.apply_appended_write(after, Some(id), &mut step, now);
            self.writes.insert(id, after);
        }
        step
    }

    /// Fails the requests that wait for a write whose replication is overdue. The write itself may still succeed.
    fn on_late(&mut self, id: CoordinatorWriteId, error: ErrorCode, now: Timestamp) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        match self.writes.get_mut(id) {
            // Treat the write as failed, so that the group rolls back and its members retry.
            Some(
                GroupPostWriteActions::AssignmentReceived { .. } | GroupPostWriteActions::StaticMemberReplaced(..),
            ) => {
                return self.on_written(id, Err(error), now);
            }
            Some(action) => {
                let replies = action.take_replies().into_iter();
                step.replies.extend(replies.map(|(token, reply)| (token, reply.into_write_error(error))));
            }
            None => {}
        }
        step
    }

    fn on_written(
        &mut self,
        id: CoordinatorWriteId,
        result: Result<(), ErrorCode>,
        now: Timestamp,
    ) -> GroupCoordinatorResult {
        let mut step = GroupCoordinatorResult::default();
        let Some(mut action) = self.writes.remove(id) else { return step };
        if result.is_ok() {
            action = self.apply_appended_write(action, None, &mut step, now);
        }

        match action {
            GroupPostWriteActions::AssignmentReceived { group_id, generation_id, assignments } => {
                self.with_group(&group_id, now, &mut step, |group, cx| {
                    sync::handle_assignment_written(group, cx, generation_id, &assignments, result);
                });
                return step;
            }
            GroupPostWriteActions::StaticMemberReplaced(token, replaced) => {
                let group = match self.groups.get_mut(&replaced.group_id) {
                    Some(Group::Classic(group)) => Some(group),
                    _ => None,
                };
                let mut cx = ClassicGroupContext {
                    config: &self.config,
                    timers: &mut self.timers,
                    writes: &mut self.writes,
                    result: &mut step,
                    now,
                };
                join::handle_replacement_written(group, &mut cx, token, *replaced, result);
                return step;
            }
            GroupPostWriteActions::ShareGroupChanged { then, .. } => {
                self.on_share_written(then, result, &mut step, now);
                return step;
            }
            GroupPostWriteActions::GroupCreated { ref group_id, .. } if result.is_err() => {
                // The group was created in memory before the write, so fail its waiting requests and remove it.
                self.with_group(group_id, now, &mut step, rebalance::unload);
                self.groups.remove(group_id);
                self.timers.cancel_group(group_id);
            }
            GroupPostWriteActions::RecordsApplied { ref records, .. } => self.offsets.mark_replicated(records, id),
            GroupPostWriteActions::TransactionMarker { end, .. } if result.is_ok() => {
                self.end_pending(end.producer.id, end.committed, now)
            }
            _ => {}
        }

        step.replies.extend(action.take_replies());
        if let Err(error) = result {
            let replies = std::mem::take(&mut step.replies).into_iter();
            step.replies = replies.map(|(token, reply)| (token, reply.into_write_error(error))).collect();
        }
        step
    }
}

impl GroupCoordinatorShard {
    /// Applies the records of a write that is in the log. `unreplicated` is the write's ID, if it is still waiting for
    /// replication.
    fn apply_appended_write(
        &mut self,
        action: GroupPostWriteActions,
        unreplicated: Option<CoordinatorWriteId>,
        step: &mut GroupCoordinatorResult,
        now: Timestamp,
    ) -> GroupPostWriteActions {
        match action {
            GroupPostWriteActions::ApplyRecords { reply, records } => {
                for record in &records {
                    // OffsetFetch must keep returning the old offset until this write is replicated.
                    if let (Some(id), GroupRecord::Offset { group_id, topic, partition, .. }) = (unreplicated, record) {
                        self.offsets.keep_replicated_value(group_id, topic, *partition, id);
                    }
                    self.apply_at(record, now);
                }
                GroupPostWriteActions::RecordsApplied { reply, records }
            }
            GroupPostWriteActions::TransactionalOffsets { reply, producer, records } => {
                for record in &records {
                    self.apply_pending(producer, record, now);
                }
                GroupPostWriteActions::RecordsApplied { reply, records: Vec::new() }
            }
            GroupPostWriteActions::ConsumerGroupChanged { reply, changed } => {
                self.install_consumer_group(*changed, unreplicated, step, now);
                GroupPostWriteActions::RecordsApplied { reply, records: Vec::new() }
            }
            GroupPostWriteActions::StreamsGroupChanged { reply, changed } => {
                self.install_streams_group(*changed, unreplicated, now);
                GroupPostWriteActions::RecordsApplied { reply, records: Vec::new() }
            }
            GroupPostWriteActions::ShareGroupChanged { changed: Some(changed), then } => {
                self.install_share_group(*changed, unreplicated, now);
                GroupPostWriteActions::ShareGroupChanged { changed: None, then }
            }
            action => action,
        }
    }
}

/// Returns the config of each group that has overrides, built by `apply`.
fn group_overrides<C>(image: &MetadataImage, apply: impl Fn(&ResourceConfigMap) -> C) -> BTreeMap<String, C> {
    let mut configs = BTreeMap::new();
    for group_id in image.resources_with_configs(ResourceType::Group) {
        if let Some(overrides) = image.configs(ResourceType::Group, group_id) {
            configs.insert(group_id.to_owned(), apply(overrides));
        }
    }
    configs
}
