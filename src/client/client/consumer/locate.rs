//! Resolves each partition's fetch position: from the committed offset, by timestamp, or by validation after a leader
//! change.
//!
//! Partitions are resolved independently, so a missing or unresponsive leader does not delay other partitions.
//!
//! After an unclean election, the new leader may be missing records that the consumer has read, and may write different
//! records at those offsets. When the leader epoch changes, the consumer therefore requests the end offset of the epoch
//! of the last record it read (KIP-320), and fetches nothing from the partition until the leader responds.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use futures_util::future::join_all;
use strandline_common::ids::{LeaderEpoch, NodeId, Offset, Timestamp, TopicPartition};
use strandline_connection::describe_lost_offsets;
use strandline_network::MetadataRequestScope;
use strandline_network::config::OffsetResetStrategy;
use strandline_network::offsets::{self, EpochQuery};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::offset_for_leader_epoch::EpochEndOffset;

use super::fetcher::Fetcher;
use super::subscription::{AssignedPartition, ConsumerPosition, LogDivergence};
use crate::{ClientError, Result};

/// A partition whose position is being looked up, and the position's seek generation when the lookup started.
type FetchPositionLookup = (TopicPartition, u64);

/// A position to be validated against the leader's log.
#[derive(Debug, Clone)]
struct UnvalidatedFetchPosition {
    lookup: FetchPositionLookup,
    fetch_offset: Offset,
    epoch: LeaderEpoch,
    leader: NodeId,
    leader_epoch: LeaderEpoch,
}

impl Fetcher {
    /// Starts background lookups for positions that are unknown or need validation.
    pub(super) fn start_position_lookups(&self) {
        let now = self.now();
        let view = self.network.view();
        let mut without_position = Vec::new();
        let mut timestamp_resets = Vec::new();
        let mut unvalidated = Vec::new();

        for partition in self.assignment.lock().iter_mut() {
            if partition.is_looking_up_position || now < partition.not_before {
                continue;
            }

            let lookup = (TopicPartition::clone(&partition.name), partition.seek_generation);
            match partition.position {
                ConsumerPosition::Unknown => without_position.push(lookup),
                ConsumerPosition::Reset(timestamp) => timestamp_resets.push((lookup, timestamp)),
                ConsumerPosition::At(_) => match view.leader(&partition.name.topic, partition.name.partition) {
                    Some((leader, leader_epoch)) if partition.needs_validation(leader_epoch) => {
                        let fetch_offset = partition.fetch_offset;
                        let epoch = partition.fetched_epoch;
                        unvalidated.push(UnvalidatedFetchPosition {
                            lookup,
                            fetch_offset,
                            epoch,
                            leader,
                            leader_epoch,
                        });
                    }
                    _ => continue,
                },
            }
            partition.is_looking_up_position = true;
        }

        if !without_position.is_empty() {
            let lookup = without_position.clone();
            self.spawn_lookup(lookup, |fetcher| async move { fetcher.find_committed(without_position).await });
        }
        if !timestamp_resets.is_empty() {
            let lookup = timestamp_resets.iter().map(|(lookup, _)| lookup.clone()).collect();
            self.spawn_lookup(lookup, |fetcher| async move { fetcher.resolve_timestamps(timestamp_resets).await });
        }
        if !unvalidated.is_empty() {
            let lookup = unvalidated.iter().map(|unvalidated| unvalidated.lookup.clone()).collect();
            self.spawn_lookup(lookup, |fetcher| async move { fetcher.validate_positions(unvalidated).await });
        }
    }

    /// Runs a lookup in the background.
    fn spawn_lookup<F>(&self, lookups: Vec<FetchPositionLookup>, lookup: impl FnOnce(Fetcher) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let fetcher = self.clone();
        let lookup = lookup(self.clone());

        self.network.spawn(async move {
            lookup.await;
            for (name, seek_generation) in &lookups {
                if let Some(partition) = fetcher.assignment.lock().get_if_unchanged(name, *seek_generation) {
                    partition.is_looking_up_position = false;
                }
            }

            fetcher.start_requests();
            fetcher.caller_wakeup.notify_one();
        });
    }

    /// Applies `change` to a partition, unless its position has been set since the lookup started.
    fn update_if_unchanged(
        &self,
        lookup: &FetchPositionLookup,
        change: impl FnOnce(&mut AssignedPartition) -> Result<()>,
    ) {
        let (name, seek_generation) = lookup;
        let mut assignment = self.assignment.lock();
        let Some(partition) = assignment.get_if_unchanged(name, *seek_generation) else { return };
        if let Err(error) = change(partition) {
            self.postpone_lookup(partition);
            assignment.fail(name, error);
        }
    }

    fn postpone_lookup(&self, partition: &mut AssignedPartition) {
        partition.failures += 1;
        partition.not_before = self.now() + self.config.retry.after(partition.failures);
    }

    /// Schedules a retry of a failed lookup, and reports a non-retriable error to the caller.
    fn on_lookup_failed(&self, lookup: &FetchPositionLookup, error: ClientError) {
        tracing::debug!(partition = %lookup.0, %error, "could not find the position in a partition");
        self.update_if_unchanged(lookup, |partition| {
            if error.retriable() {
                self.postpone_lookup(partition);
                return Ok(());
            }
            Err(error)
        });
    }

    /// Sets each partition's position to its committed offset, or applies `auto.offset.reset` if it has none.
    async fn find_committed(self, unknown: Vec<FetchPositionLookup>) {
        let names: Vec<_> = unknown.iter().map(|(name, _)| name.clone()).collect();
        let timeout = self.network.config().request_timeout;
        let committed = match &self.config.group_id {
            Some(group) => {
                offsets::committed(&self.network, group, Some(&names), offsets::PendingOffsets::Await, timeout).await
            }
            None => Ok(HashMap::new()),
        };
        let committed = match committed {
            Ok(committed) => committed,
            Err(error) => {
                for lookup in &unknown {
                    self.on_lookup_failed(lookup, error.clone());
                }
                return;
            }
        };

        let now = self.network.connector().clock.now();
        for lookup in &unknown {
            self.update_if_unchanged(lookup, |partition| match committed.get(&lookup.0) {
                Some(committed) => {
                    partition.leader_epoch = committed.leader_epoch;
                    partition.on_position_found(committed.offset, committed.leader_epoch);
                    Ok(())
                }
                None => partition.reset(self.config.offset_reset, now),
            });
        }
    }

    /// Sets each partition's position to the offset that its leader returns for the timestamp.
    async fn resolve_timestamps(self, resets: Vec<(FetchPositionLookup, Timestamp)>) {
        let view = self.network.view();
        if resets.iter().any(|((name, _), _)| view.leader(&name.topic, name.partition).is_none()) {
            let topics: BTreeSet<&str> = resets.iter().map(|((name, _), _)| name.topic.as_str()).collect();
            let topics: Vec<Arc<str>> = topics.into_iter().map(Arc::from).collect();
            // If the refresh fails, the lookup below reports the missing leader.
            let _ = self.network.refresh(MetadataRequestScope::Topics(&topics)).await;
        }

        let wanted: Vec<_> = resets.iter().map(|((name, _), timestamp)| (name.clone(), *timestamp)).collect();
        let seek_generations: HashMap<_, _> = resets.into_iter().map(|(lookup, _)| lookup).collect();
        let mut needs_refresh = false;
        offsets::list_offsets_each(&self.network, &wanted, self.config.read_committed, |results| {
            for (name, result) in results {
                let Some(seek_generation) = seek_generations.get(&name) else { continue };
                let subject = name.to_string();
                let lookup = (name, *seek_generation);
                match result {
                    Ok(listed) => {
                        self.network.connection_errors().record_recovery(&subject);
                        self.update_if_unchanged(&lookup, |partition| {
                            partition.on_position_found(listed.offset, listed.leader_epoch);
                            partition.is_looking_up_position = false;
                            self.finish_out_of_range_reset(partition)
                        });
                    }
                    Err(error) => {
                        needs_refresh |= error.wants_metadata();
                        if error.code().is_some() {
                            self.network.record_error(&subject, &error);
                        }
                        self.on_lookup_failed(&lookup, error);
                    }
                }
            }
            // Start fetching the resolved partitions while the other lookups are still running.
            self.start_requests();
            self.caller_wakeup.notify_one();
        })
        .await;

        if needs_refresh {
            self.refresh_assigned();
        }
    }

    /// Logs what a partition has missed, if its new position replaces an offset that was out of range.
    fn finish_out_of_range_reset(&self, partition: &mut AssignedPartition) -> Result<()> {
        let ConsumerPosition::At(position) = partition.position else { return Ok(()) };
        let Some(offset) = partition.out_of_range_offset else { return Ok(()) };
        let name = partition.name.clone();

        if position > offset && partition.reset_strategy == Some(OffsetResetStrategy::Earliest) {
            tracing::warn!(
                "offsets {offset} to {} of {name} were deleted before they were read: resuming at the oldest record, \
                 at offset {position}",
                position - 1
            );
        } else if partition.reset_strategy != Some(self.config.offset_reset) {
            // There is no gap: the offset is past the end, which is where a consumer without a group starts.
            return partition.reset(self.config.offset_reset, self.network.connector().clock.now());
        } else {
            tracing::warn!(
                "offset {offset} is out of range for {name}: resuming at offset {position}, according to \
                 auto.offset.reset"
            );
        }
        partition.out_of_range_offset = None;
        Ok(())
    }

    /// Checks with each leader that its log still contains the records that were read.
    async fn validate_positions(self, unvalidated: Vec<UnvalidatedFetchPosition>) {
        let mut by_leader: HashMap<NodeId, Vec<UnvalidatedFetchPosition>> = HashMap::new();
        for position in unvalidated {
            by_leader.entry(position.leader).or_default().push(position);
        }
        join_all(by_leader.into_iter().map(|(leader, requested)| self.validate_with_leader(leader, requested))).await;
    }

    /// Checks with a new leader that its log was not truncated below the fetch positions (KIP-320).
    async fn validate_with_leader(&self, leader: NodeId, requested: Vec<UnvalidatedFetchPosition>) {
        let queries = requested.iter().map(|position| EpochQuery {
            partition: position.lookup.0.clone(),
            leader_epoch: position.leader_epoch,
            epoch: position.epoch,
        });
        let queries: Vec<_> = queries.collect();

        match offsets::epoch_ends_at(&self.network, leader, &queries).await {
            Ok(Some(ends)) => {
                for position in &requested {
                    match ends.get(&position.lookup.0) {
                        Some(end) if end.error_code == ErrorCode::NONE => self.on_epoch_end_offset(position, end),
                        end => {
                            let code = end.map_or(ErrorCode::UNKNOWN_SERVER_ERROR, |end| end.error_code);
                            let error = ClientError::kafka(code, format!("leader epochs of {}", position.lookup.0));
                            self.on_lookup_failed(&position.lookup, error);
                            self.refresh_assigned();
                        }
                    }
                }
            }
            // The broker does not support the request.
            Ok(None) => {
                for position in &requested {
                    self.update_if_unchanged(&position.lookup, |partition| {
                        partition.validated_epoch = position.leader_epoch;
                        Ok(())
                    });
                }
            }
            Err(error) => {
                for position in &requested {
                    self.on_lookup_failed(&position.lookup, error.clone());
                }
                self.refresh_assigned();
            }
        }
    }

    /// Compares a position with the end of its epoch in the new leader's log. If records that were already consumed
    /// have been truncated, rewinds the position, or fails if `auto.offset.reset` is `none`.
    fn on_epoch_end_offset(&self, unvalidated: &UnvalidatedFetchPosition, epoch_end: &EpochEndOffset) {
        let name = &unvalidated.lookup.0;
        let now = self.network.connector().clock.now();
        self.update_if_unchanged(&unvalidated.lookup, |partition| {
            let end = if epoch_end.leader_epoch < 0 { -1 } else { epoch_end.end_offset };
            match partition.on_epoch_end_offset(unvalidated.fetch_offset, unvalidated.leader_epoch, end) {
                LogDivergence::Nowhere => Ok(()),
                LogDivergence::At { position } if self.config.offset_reset == OffsetResetStrategy::None => {
                    Err(ClientError::Truncated { partition: name.clone(), end, position })
                }
                LogDivergence::At { position } => {
                    tracing::warn!(
                        "{name} lost records that this consumer has read, {}: its leader was elected from outside the \
                         in-sync replicas; resuming from the new leader's log",
                        describe_lost_offsets(end, position)
                    );
                    // The point of divergence is unknown, so there is no offset to rewind to.
                    if end < 0 {
                        return partition.reset(self.config.offset_reset, now);
                    }
                    partition.on_position_found(end, epoch_end.leader_epoch);
                    partition.validated_epoch = unvalidated.leader_epoch;
                    Ok(())
                }
            }
        });
    }
}
