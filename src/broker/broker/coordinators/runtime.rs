//! Runs one coordinator shard for each partition of an internal topic that this broker leads.
//!
//! ```text
//! elected    a non-empty partition is loaded in the background, so that its timers start running. An empty
//!            partition costs nothing until its first request
//! request    waits until the partition is loaded, and starts loading it if necessary
//! replaced   another broker leads, this broker was re-elected, or the topic was deleted: the shard is unloaded, all
//!            waiting requests get NOT_COORDINATOR, and the shard writes nothing more
//! ```
//! A shard belongs to one [`TopicIdAndLeaderEpoch`]. Even if the metadata image is stale, a request never reaches a
//! shard from an earlier election.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use strandline_common::ids::{LeaderEpoch, Timestamp, TopicPartition, Uuid};
use strandline_coordinator::{Coordinator, CoordinatorResultOf, PendingRequestId, TypedPendingRequestId};
use strandline_protocol::ErrorCode;
use strandline_replica::Partition;
use tokio::sync::OnceCell;

use super::CoordinatorRpcDispatcher;
use super::loading::{CoordinatorLoadError, load};
use super::shard::CoordinatorShard;
use super::topics::InternalTopic;
use crate::partitions::LocalPartitions;

/// The coordinator shards of one internal topic.
#[derive(Debug)]
pub(super) struct CoordinatorRuntime<C: CoordinatorRpcDispatcher> {
    /// The topic that stores the records.
    topic: &'static InternalTopic,
    partitions: Arc<LocalPartitions>,
    caller: Arc<C::Caller>,
    slots: Mutex<HashMap<i32, Arc<CoordinatorShardEntry<C>>>>,
    next_request_id: AtomicU64,
}

/// The election that made this broker the leader of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct TopicIdAndLeaderEpoch {
    topic_id: Uuid,
    epoch: LeaderEpoch,
}

/// A partition that this broker leads.
#[derive(Debug)]
struct CoordinatorShardEntry<C: Coordinator> {
    leader_term: TopicIdAndLeaderEpoch,
    /// Set once requests may reach the coordinator.
    loaded: OnceCell<()>,
    /// Set just before `loaded`, so that the coordinator does not miss a topic that is deleted in between.
    shard: OnceLock<Arc<CoordinatorShard<C>>>,
    /// Every request retries a failed load, but only the first failure is logged.
    has_logged_failure: AtomicBool,
}

impl<C: CoordinatorRpcDispatcher> CoordinatorRuntime<C> {
    /// Returns a runtime without any loaded coordinators.
    pub(super) fn new(
        topic: &'static InternalTopic,
        partitions: Arc<LocalPartitions>,
        caller: Arc<C::Caller>,
    ) -> Arc<CoordinatorRuntime<C>> {
        Arc::new(CoordinatorRuntime {
            topic,
            partitions,
            caller,
            slots: Mutex::default(),
            next_request_id: AtomicU64::new(0),
        })
    }

    /// Sends a request to the coordinator of a partition, and waits for the reply.
    ///
    /// # Errors
    /// As [`CoordinatorRuntime::shard`], and NOT_COORDINATOR if the shard is unloaded before it replies.
    pub(super) async fn send_request<T: TryFrom<C::Reply>>(
        &self,
        index: i32,
        submit: impl FnOnce(&mut C, TypedPendingRequestId<T>, Timestamp) -> CoordinatorResultOf<C>,
    ) -> Result<T, ErrorCode> {
        let shard = self.shard(index).await?;
        let token = PendingRequestId(self.next_request_id.fetch_add(1, Ordering::Relaxed));
        let reply = shard.send_request(token, |machine, token, now| submit(machine, token.into(), now));

        let reply = tokio::select! {
            reply = reply => reply.map_err(|_| ErrorCode::NOT_COORDINATOR)?,
            () = self.partitions.node.shutdown.begun() => return Err(ErrorCode::NOT_COORDINATOR),
        };
        // The type of the token determines the type of the reply, so this cannot fail.
        T::try_from(reply).map_err(|_| ErrorCode::UNKNOWN_SERVER_ERROR)
    }

    /// Returns a partition's shard, loading it if necessary.
    ///
    /// # Errors
    /// NOT_COORDINATOR if this broker does not lead the partition, COORDINATOR_NOT_AVAILABLE if it cannot be read.
    pub(super) async fn shard(&self, index: i32) -> Result<Arc<CoordinatorShard<C>>, ErrorCode> {
        self.leader_term(index).ok_or(ErrorCode::NOT_COORDINATOR)?;
        // The metadata image may be stale until the broker has joined the cluster.
        self.partitions.metadata.until_joined().await?;

        let slot = self.current_slot(index)?;

        slot.loaded.get_or_try_init(|| self.load(index, &slot)).await?;
        let shard = slot.shard.get().ok_or(ErrorCode::NOT_COORDINATOR)?;
        // Leadership may have changed while the shard was loading.
        if self.leader_term(index) != Some(slot.leader_term) {
            shard.end();
            return Err(ErrorCode::NOT_COORDINATOR);
        }
        Ok(shard.clone())
    }

    /// Returns the entry for the partition's current election, and ends the entry of any earlier election.
    fn current_slot(&self, index: i32) -> Result<Arc<CoordinatorShardEntry<C>>, ErrorCode> {
        let mut slots = self.slots.lock();
        let leader_term = self.leader_term(index).ok_or(ErrorCode::NOT_COORDINATOR)?;
        if let Some(slot) = slots.get(&index)
            && slot.leader_term == leader_term
        {
            return Ok(slot.clone());
        }

        let slot = Arc::new(CoordinatorShardEntry {
            leader_term,
            loaded: OnceCell::new(),
            shard: OnceLock::new(),
            has_logged_failure: AtomicBool::new(false),
        });
        if let Some(replaced) = slots.insert(index, slot.clone()) {
            replaced.end();
        }
        Ok(slot)
    }

    /// Returns the shards of all non-empty partitions that this broker leads.
    ///
    /// # Errors
    /// A partition cannot be read.
    pub(super) async fn shards_in_use(&self) -> Result<Vec<Arc<CoordinatorShard<C>>>, ErrorCode> {
        let mut shards = Vec::new();
        for index in self.filter_used_partitions(self.partitions()).await {
            match self.shard(index).await {
                Ok(shard) => shards.push(shard),
                Err(ErrorCode::NOT_COORDINATOR) => {}
                Err(code) => return Err(code),
            }
        }
        Ok(shards)
    }

    /// Unloads shards whose partition has a new leader or leader epoch, and loads the shards of any `partitions` that
    /// this broker was elected to lead.
    pub(super) fn leaders_changed(self: &Arc<Self>, partitions: &[i32]) {
        self.slots.lock().retain(|index, slot| {
            let is_current = self.leader_term(*index) == Some(slot.leader_term);
            if !is_current {
                // Unload the shard before a request can load its replacement.
                slot.end();
            }
            is_current
        });

        let needs_loading = |index: &i32| self.leader_term(*index).is_some() && !self.is_loaded(*index);
        let elected: Vec<i32> = partitions.iter().copied().filter(needs_loading).collect();
        if elected.is_empty() || !self.partitions.metadata.has_joined() {
            return;
        }

        // Mark the clock busy, so that a test that advances it waits until the shards have set their timers.
        let clock_guard = self.partitions.node.clock.busy();
        let runtime = self.clone();
        self.partitions.node.shutdown.spawn(async move {
            let _clock_guard = clock_guard;
            for index in runtime.filter_used_partitions(elected).await {
                tokio::select! {
                    // A failure is logged, and the next request tries again.
                    _ = runtime.shard(index) => {}
                    () = runtime.partitions.node.shutdown.begun() => return,
                }
            }
        });
    }

    /// Notifies all coordinators that the metadata has changed.
    pub(super) fn metadata_changed(&self) {
        let shards: Vec<_> = self.slots.lock().values().filter_map(|slot| slot.shard.get().cloned()).collect();
        for shard in shards {
            self.apply_metadata(&shard);
        }
    }

    /// Passes the current configs and metadata image to the coordinator. Its writes happen only after the image lock is
    /// released, because an append may read the image too.
    fn apply_metadata(&self, shard: &CoordinatorShard<C>) {
        shard.step(self.partitions.node.clock.now(), |machine, now| {
            machine.on_configs(&self.partitions.node.values());
            self.partitions.metadata.read(|image| machine.on_metadata(image, now))
        });
    }

    /// Returns the shards that are currently loaded.
    pub(super) fn loaded_shards(&self) -> Vec<Arc<CoordinatorShard<C>>> {
        let slots = self.slots.lock();
        slots.values().filter(|slot| slot.loaded.initialized()).filter_map(|slot| slot.shard.get().cloned()).collect()
    }

    fn is_loaded(&self, index: i32) -> bool {
        self.slots.lock().get(&index).is_some_and(|slot| slot.loaded.initialized())
    }

    fn partitions(&self) -> Vec<i32> {
        let count =
            self.partitions.metadata.read(|image| image.topic(self.topic.name).map(|topic| topic.partitions.len()));
        (0..count.and_then(|count| i32::try_from(count).ok()).unwrap_or(0)).collect()
    }

    /// Filters `partitions` down to the ones that are loaded or contain records.
    async fn filter_used_partitions(&self, partitions: Vec<i32>) -> Vec<i32> {
        let (loaded, others): (Vec<i32>, Vec<i32>) = partitions.into_iter().partition(|index| self.is_loaded(*index));

        let replicas = self.partitions.replicas.clone();
        let topic = self.topic.name;
        let disk_check = self.partitions.node.shutdown.blocking(move || {
            let holds_records = |index: &i32| replicas.holds_records(&TopicPartition::new(topic, *index));
            others.into_iter().filter(holds_records).collect::<Vec<i32>>()
        });
        let others = disk_check.await.unwrap_or_default();
        loaded.into_iter().chain(others).collect()
    }

    /// Returns the topic id and leader epoch of a partition, or `None` if this broker does not lead it.
    fn leader_term(&self, index: i32) -> Option<TopicIdAndLeaderEpoch> {
        self.partitions.metadata.read(|image| {
            let topic_id = image.topic(self.topic.name)?.id;
            let partition = image.partition(self.topic.name, index)?;
            (partition.leader == self.partitions.node.id)
                .then_some(TopicIdAndLeaderEpoch { topic_id, epoch: partition.leader_epoch })
        })
    }

    /// Replays a partition's log into a new coordinator, starts the shard and stores it in `slot`.
    async fn load(&self, index: i32, slot: &CoordinatorShardEntry<C>) -> Result<(), ErrorCode> {
        let now = self.partitions.node.clock.now();
        let partition = self.open(index, slot.leader_term).await?;
        let values = self.partitions.node.values();

        let loading = {
            let partition = partition.clone();
            let epoch = slot.leader_term.epoch;
            let values = values.clone();
            self.partitions.node.shutdown.blocking(move || {
                let mut machine = C::configured(&values);
                load(&partition, epoch, &mut machine)?;
                Ok(machine)
            })
        };

        let machine = loading.await.unwrap_or(Err(CoordinatorLoadError::Ended)).map_err(|error| match error {
            CoordinatorLoadError::NotLed(_) => ErrorCode::NOT_COORDINATOR,
            CoordinatorLoadError::Read(_) | CoordinatorLoadError::Batch(_) | CoordinatorLoadError::Ended => {
                if !slot.has_logged_failure.swap(true, Ordering::Relaxed) {
                    tracing::error!(%error, partition = %partition.id(), "could not load a coordinator");
                }
                ErrorCode::COORDINATOR_NOT_AVAILABLE
            }
        })?;

        let write_timeout = (self.topic.write_timeout)(&values);
        let shard = CoordinatorShard::start(&self.partitions.node, &self.caller, machine, partition, write_timeout);
        let shard = slot.shard.get_or_init(|| shard);

        shard.step(now, |machine, now| machine.on_loaded(slot.leader_term.epoch, now));
        self.apply_metadata(shard);
        Ok(())
    }

    /// Opens a partition that this broker was elected to lead.
    async fn open(&self, index: i32, election: TopicIdAndLeaderEpoch) -> Result<Arc<Partition>, ErrorCode> {
        // If a topic of this name was just deleted, its files must be removed first.
        self.partitions.metadata.wait_until_published().await;
        let partition = self.partitions.find(self.topic.name, index).await.inspect_err(|code| {
            tracing::error!(%code, partition = index, "could not open a partition of {}", self.topic.name);
        })?;

        let spec = self.partitions.metadata.read(|image| self.partitions.spec(image, self.topic.name, index));
        let spec = spec.filter(|spec| spec.leader == self.partitions.node.id).ok_or(ErrorCode::NOT_COORDINATOR)?;
        // The topic was deleted and recreated since the election.
        if spec.topic_id != election.topic_id || partition.topic_id() != election.topic_id {
            return Err(ErrorCode::NOT_COORDINATOR);
        }

        // A request may arrive before the partition has applied the leader change.
        partition.apply(&spec, self.partitions.node.clock.monotonic());
        Ok(partition)
    }
}

impl<C: Coordinator> CoordinatorShardEntry<C> {
    /// Unloads the shard if it is loaded. If it is still loading, the loading task unloads it.
    fn end(&self) {
        if let Some(shard) = self.shard.get() {
            shard.end();
        }
    }
}
