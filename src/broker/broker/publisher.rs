//! Applies metadata changes to this broker: it leads, follows or removes partitions, and updates configs.
//!
//! A single task processes the controller's updates in order. Readers of the image see a change immediately, and this
//! module then applies its effects. The caller that made a change waits until that work is done
//! ([`ClusterMetadata::wait_until_published`]).

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use strandline_common::ids::{TopicIdPartition, TopicPartition, Uuid};
use strandline_config::topic;
use strandline_controller::MetadataUpdate;
use strandline_metadata::image::TopicImage;
use strandline_metadata::{MetadataImage, MetadataRecord, ResourceType, plan};
use strandline_replica::PartitionSpec;
use strandline_store::Store;
use tokio::sync::{mpsc, oneshot};

use super::coordinators::Coordinators;
use super::coordinators::topics::InternalTopic;
use super::lifecycle::BrokerLifecycle;
use super::metadata::ClusterMetadata;
use super::metadata::configs::{ThrottledReplicaLists, log_config, throttle_rates, warn_of_refused};
use super::node::LocalNode;
use super::partitions::LocalPartitions;
use super::peers::broker_channel::InterBrokerChannel;
use super::telemetry::ClientMetricsManager;
use super::{disk, remote_store};

#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct ConfigResourceKey {
    type_code: i8,
    name: String,
}

/// The parts of the metadata that a sequence of records changes.
#[derive(Debug, Default)]
struct MetadataDelta {
    topics: BTreeSet<Uuid>,
    /// Topic ids and partition indexes.
    partitions: BTreeSet<TopicIdPartition>,
    removed_topics: BTreeSet<Uuid>,
    configs: BTreeSet<ConfigResourceKey>,
    has_broker_changes: bool,
    has_feature_changes: bool,
    /// Whether users, tokens, ACLs or quotas changed. These take effect as soon as they are in the image.
    has_access_changes: bool,
}

impl MetadataDelta {
    fn from_records(records: &[MetadataRecord]) -> MetadataDelta {
        let mut delta = MetadataDelta::default();
        for record in records {
            match record {
                MetadataRecord::Topic(topic) => drop(delta.topics.insert(topic.topic_id)),
                MetadataRecord::Partition(partition) => {
                    delta.topics.insert(partition.topic_id);
                    delta
                        .partitions
                        .insert(TopicIdPartition { topic_id: partition.topic_id, partition: partition.partition_id });
                }
                MetadataRecord::PartitionChange(change) => {
                    delta
                        .partitions
                        .insert(TopicIdPartition { topic_id: change.topic_id, partition: change.partition_id });
                }
                MetadataRecord::RemoveTopic(topic) => drop(delta.removed_topics.insert(topic.topic_id)),
                MetadataRecord::Config(config) if config.is_provenance() => {}
                MetadataRecord::Config(config) => {
                    delta.configs.insert(ConfigResourceKey {
                        type_code: config.resource_type,
                        name: config.resource_name.to_string(),
                    });
                }
                MetadataRecord::RegisterBroker(_)
                | MetadataRecord::UnregisterBroker(_)
                | MetadataRecord::BrokerRegistrationChange(_) => delta.has_broker_changes = true,
                MetadataRecord::FeatureLevel(_) => delta.has_feature_changes = true,
                MetadataRecord::AccessControlEntry(_)
                | MetadataRecord::ClientQuota(_)
                | MetadataRecord::RemoveAccessControlEntry(_)
                | MetadataRecord::UserScram(_)
                | MetadataRecord::RemoveUserScram(_)
                | MetadataRecord::DelegationToken(_)
                | MetadataRecord::RemoveDelegationToken(_) => delta.has_access_changes = true,
                MetadataRecord::ProducerIds(_) | MetadataRecord::Other { .. } => {}
            }
        }
        delta
    }

    /// Returns whether a client may have made the change. Such a client waits until all brokers have applied it.
    fn may_be_from_a_client(&self) -> bool {
        let topics = !self.topics.is_empty() || !self.removed_topics.is_empty();
        topics || !self.configs.is_empty() || self.has_feature_changes || self.has_access_changes
    }
}

/// The name and partition count of each topic applied so far, because a topic deletion record contains only the id.
type AppliedTopicMetadata = BTreeMap<Uuid, (String, usize)>;

/// Applies metadata changes to this broker.
pub(super) struct MetadataPublisher {
    pub(super) node: Arc<LocalNode>,
    pub(super) metadata: Arc<ClusterMetadata>,
    pub(super) partitions: Arc<LocalPartitions>,
    pub(super) coordinators: Coordinators,
    pub(super) lifecycle: Arc<BrokerLifecycle>,
    pub(super) telemetry: Arc<ClientMetricsManager>,
    pub(super) broker_channel: Arc<InterBrokerChannel>,
    pub(super) object_store: Option<Store>,
}

impl MetadataPublisher {
    /// Starts the task that applies metadata changes.
    pub(super) fn start(self) {
        let (sender, waiting) = mpsc::unbounded_channel();
        *self.metadata.publish_progress.waiter_sender.lock() = Some(sender);
        let applied = self.metadata.controller.subscribe();
        self.node.shutdown.clone().spawn(self.run(applied, waiting));
    }

    /// Applies metadata updates in order until shutdown. A sender from `waiting` is signaled once all earlier updates
    /// have been applied.
    async fn run(
        self,
        mut applied: mpsc::UnboundedReceiver<MetadataUpdate>,
        mut waiting: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
    ) {
        let mut applied_topics = AppliedTopicMetadata::new();
        let mut has_reconciled = false;
        self.publish_all(&mut applied_topics).await;

        loop {
            tokio::select! {
                biased;
                () = self.node.shutdown.begun() => return,
                update = applied.recv() => match update {
                    Some(update) => self.publish(update, &mut applied_topics).await,
                    None => return,
                },
                // Changes made before this request are in `applied`, which this biased select drains first.
                waiter = waiting.recv() => match waiter {
                    Some(waiter) => {
                        // Until the broker has joined, its image may be stale, so this work is postponed until then.
                        if !has_reconciled && self.metadata.has_joined() {
                            self.remove_reassigned_replicas().await;
                            self.open_deferred().await;
                            has_reconciled = true;
                        }
                        // The receiver may have been dropped.
                        let _ = waiter.send(());
                    }
                    None => return,
                },
            }
        }
    }

    /// Removes replicas that were reassigned to other brokers while this broker was down.
    async fn remove_reassigned_replicas(&self) {
        let mut reassigned = BTreeSet::new();
        self.metadata.read(|image| {
            for topic in image.topics() {
                for (index, partition) in (0..).zip(&topic.partitions) {
                    if !partition.replicas.contains(&self.node.id) {
                        reassigned.insert(TopicIdPartition { topic_id: topic.id, partition: index });
                    }
                }
            }
        });
        self.publish_partitions(reassigned).await;
    }

    /// Applies the state of partitions that were deferred because their directories could not be validated against a
    /// stale image.
    async fn open_deferred(&self) {
        let deferred = self.partitions.replicas.end_deferring();
        let partitions = self.metadata.read(|image| {
            deferred
                .iter()
                .filter_map(|id| {
                    Some(TopicIdPartition { topic_id: image.topic(&id.topic)?.id, partition: id.partition })
                })
                .collect()
        });
        self.publish_partitions(partitions).await;
    }

    /// Applies one metadata update to this broker's replicas, coordinators and configs.
    async fn publish(&self, update: MetadataUpdate, applied_topics: &mut AppliedTopicMetadata) {
        let (offset, delta) = match update {
            MetadataUpdate::Snapshot => return self.publish_all(applied_topics).await,
            MetadataUpdate::Records { offset, records } => {
                self.metadata.count_elections(&records);
                self.node.deleted_users.apply(&records);
                (offset, MetadataDelta::from_records(&records))
            }
        };
        let may_be_from_a_client = delta.may_be_from_a_client();
        if delta.has_broker_changes {
            self.note_full_disks();
        }

        // A partition that is being opened may have read the metadata before this update, and must not miss it.
        self.partitions.until_opened().await;
        if !delta.removed_topics.is_empty() {
            self.topics_removed(delta.removed_topics, applied_topics).await;
        }
        self.metadata.read(|image| delta.topics.iter().for_each(|id| record_topic(image, *id, applied_topics)));

        if !delta.configs.is_empty() && !delta.partitions.is_empty() {
            self.configure_mirror_topics().await;
        }
        self.publish_partitions(delta.partitions).await;

        for ConfigResourceKey { type_code, name } in delta.configs {
            if let Some(kind) = ResourceType::from_code(type_code) {
                self.configs_changed(kind, &name).await;
            }
        }
        if delta.has_broker_changes {
            // This broker may be fenced, or may need a shorter session because it has gained its first peer.
            self.lifecycle.trigger_heartbeat();
        }
        if delta.has_feature_changes {
            self.coordinators.features_changed();
        }

        self.metadata.publish_progress.offset.store(offset, Ordering::Release);
        if may_be_from_a_client && !self.metadata.is_active_controller() {
            // The client that made the change waits for this heartbeat.
            self.lifecycle.trigger_heartbeat();
        }
    }

    /// Applies the entire image, at startup and after a snapshot has replaced the image.
    async fn publish_all(&self, applied_topics: &mut AppliedTopicMetadata) {
        let image_offset = self.metadata.controller.last_applied();
        self.metadata.read(|image| self.node.deleted_users.apply_image(image));
        self.note_full_disks();
        // A partition that is being opened may have read an older image, and must not miss this one.
        self.partitions.until_opened().await;
        let open_topic_ids: Vec<Uuid> =
            self.partitions.replicas.all_open().iter().map(|partition| partition.topic_id()).collect();
        let (removed_ids, partitions) = self.metadata.read(|image| {
            let removed_ids = applied_topics
                .keys()
                .chain(&open_topic_ids)
                .filter(|id| image.topic_by_id(**id).is_none())
                .copied()
                .collect();
            image.topics().for_each(|topic| record_topic(image, topic.id, applied_topics));
            let indexes = |topic: &TopicImage| 0..i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX);
            let all = image.topics().flat_map(|topic| {
                indexes(topic).map(|index| TopicIdPartition { topic_id: topic.id, partition: index })
            });
            (removed_ids, all.collect())
        });

        self.topics_removed(removed_ids, applied_topics).await;
        self.configure_mirror_topics().await;
        self.publish_partitions(partitions).await;

        // An empty name stands for the cluster-wide broker configs. This also reconfigures every open partition.
        self.configs_changed(ResourceType::Broker, "").await;
        self.coordinators.features_changed();
        self.telemetry.subscriptions_changed();
        self.metadata.publish_progress.image_offset.store(image_offset, Ordering::Release);
    }

    /// Applies the configs of topics that have stopped mirroring. This must happen before a replica becomes the leader.
    /// Otherwise, a mirror could append beyond the end offset that a failover read from the previous leader.
    async fn configure_mirror_topics(&self) {
        let has_stopped_mirroring = |image: &MetadataImage, name: &str| {
            let state = image.topic_config(name, topic::MIRROR_STATE.name());
            state.is_some_and(|state| state != strandline_config::mirror::MIRRORING)
        };

        let mut open = self.partitions.replicas.all_open();
        self.metadata.read(|image| open.retain(|partition| has_stopped_mirroring(image, &partition.id().topic)));
        // Only partitions that are still configured as mirrors need the update.
        open.retain(|partition| partition.mirror_refusal().is_some());

        let topics: BTreeSet<&str> = open.iter().map(|partition| partition.id().topic.as_str()).collect();
        for name in topics {
            self.configs_changed(ResourceType::Topic, name).await;
        }
    }

    /// Applies the image's state of these partitions to the replicas.
    async fn publish_partitions(&self, partitions: BTreeSet<TopicIdPartition>) {
        let has_joined = self.metadata.has_joined();
        let mut coordinator_partitions: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
        let mut needs_heartbeat = false;

        let specs: Vec<PartitionSpec> = self.metadata.read(|image| {
            let mut specs = Vec::new();
            for TopicIdPartition { topic_id, partition: index } in partitions {
                let Some(topic) = image.topic_by_id(topic_id) else { continue };
                let Some(partition) = usize::try_from(index).ok().and_then(|index| topic.partitions.get(index)) else {
                    continue;
                };
                if let Some(internal) = InternalTopic::find_by_name(&topic.name) {
                    coordinator_partitions.entry(internal.name).or_default().push(index);
                }

                let replicas = &self.partitions.replicas;
                let id = || TopicPartition::new(topic.name.as_str(), index);
                let is_affected = if partition.replicas.contains(&self.node.id) {
                    // A partition that this broker leads is opened by the first request for it.
                    let is_follower = partition.leader >= 0 && partition.leader != self.node.id;
                    // The controller needs the log end offset for an election.
                    needs_heartbeat |= partition.needs_recovery();
                    let is_election_candidate = partition.needs_recovery() && replicas.has(&id());

                    let is_open = replicas.get(&topic.name, index).is_some();
                    if partition.leader == self.node.id && !is_open {
                        replicas.record_election(id(), partition.leader_epoch);
                    }
                    is_follower || is_election_candidate || is_open
                } else {
                    // The replica was reassigned, but may still be on this disk.
                    has_joined && replicas.has(&id())
                };
                if is_affected {
                    specs.extend(self.partitions.spec(image, &topic.name, index));
                }
            }
            specs
        });

        let replicas = self.partitions.replicas.clone();
        if !specs.is_empty() {
            // This opens followed partitions, which reads from the disk.
            self.node.shutdown.blocking(move || replicas.apply(specs)).await;
        }
        if needs_heartbeat {
            self.lifecycle.trigger_heartbeat();
        }

        for (topic, indexes) in coordinator_partitions {
            self.coordinators.leaders_changed(topic, &indexes);
        }
    }

    fn note_full_disks(&self) {
        self.partitions.replicas.set_any_full(self.metadata.read(|image| image.brokers().any(|broker| broker.is_full)));
    }

    /// Cleans up after deleted topics. Requests see the image before this task does, so they may have opened partitions
    /// that are not in `known`.
    async fn topics_removed(&self, removed: BTreeSet<Uuid>, known: &mut AppliedTopicMetadata) {
        let mut removed_topics: AppliedTopicMetadata = removed.iter().filter_map(|id| known.remove_entry(id)).collect();
        for partition in
            self.partitions.replicas.all_open().iter().filter(|partition| removed.contains(&partition.topic_id()))
        {
            let (_, count) =
                removed_topics.entry(partition.topic_id()).or_insert_with(|| (partition.id().topic.clone(), 0));
            *count = (*count).max(usize::try_from(partition.id().partition + 1).unwrap_or(0));
        }

        if !removed_topics.is_empty() {
            self.remove_topics(removed_topics).await;
        }
    }

    /// Removes the committed offsets, partitions and files of deleted topics. Each checkpoint file is rewritten only
    /// once.
    async fn remove_topics(&self, topics: AppliedTopicMetadata) {
        let names: Vec<&str> = topics.values().map(|(name, _)| name.as_str()).collect();
        self.coordinators.topics_deleted(&names);

        let mut specs = Vec::new();
        for (id, (name, partitions)) in &topics {
            let indexes = 0..i32::try_from(*partitions).unwrap_or(i32::MAX);
            specs.extend(indexes.map(|index| self.partitions.spec_of_removed(name, *id, index)));
        }

        let replicas = self.partitions.replicas.clone();
        let remote_segments = self.partitions.remote_segments.clone();
        let removing = self.node.shutdown.blocking(move || {
            if let Some(remote_segments) = remote_segments {
                remote_segments.topics_deleted(topics.into_iter().map(|(id, (name, _))| (name, id)).collect());
            }
            replicas.remove(specs)
        });

        if let Some(Err(error)) = removing.await {
            // The topics are deleted regardless. The next startup cleans up their directories.
            tracing::error!(%error, "could not delete the files of a deleted topic");
        }
    }

    /// Applies changed configs to the open partitions or the group coordinators.
    async fn configs_changed(&self, kind: ResourceType, name: &str) {
        let partitions = match kind {
            ResourceType::Topic => self.partitions.replicas.open_of(name),
            ResourceType::Broker => {
                self.reconfigure_broker().await;
                self.partitions.until_opened().await;
                self.partitions.replicas.all_open()
            }
            ResourceType::Group => return self.coordinators.group_configs_changed(),
            ResourceType::ClientMetrics => return self.telemetry.subscriptions_changed(),
        };

        self.metadata.read(|image| {
            let is_affected = |topic: &&str| kind == ResourceType::Broker || *topic == name;
            for topic in image.resources_with_configs(ResourceType::Topic).filter(is_affected) {
                warn_of_refused(&plan::topic_values(image, &self.node.values(), topic).1);
            }
        });

        let mut is_any_throttled = false;
        // Each topic's partitions are contiguous.
        for topic_partitions in partitions.chunk_by(|a, b| a.id().topic == b.id().topic) {
            let topic = &topic_partitions[0].id().topic;
            let (values, _) = self.metadata.read(|image| plan::topic_values(image, &self.node.values(), topic));
            let config = log_config(&values, &self.node);
            let throttled = ThrottledReplicaLists::from_config(&values);
            for partition in topic_partitions {
                let index = partition.id().partition;
                let min_isr =
                    self.metadata.read(|image| Some(plan::leader_min_in_sync(&values, image.partition(topic, index)?)));
                let min_isr = min_isr.unwrap_or_else(|| partition.min_in_sync_replicas());
                let throttled = throttled.at(self.node.id, index);
                is_any_throttled |= partition.reconfigure(config.clone(), min_isr, throttled);
            }
        }

        if is_any_throttled {
            self.partitions.replicas.throttles_changed();
        }
    }

    /// Applies the broker's current dynamic configs to every component except the partitions.
    async fn reconfigure_broker(&self) {
        let (values, refused) =
            self.metadata.read(|image| plan::broker_values(image, &self.node.properties, self.node.id));
        warn_of_refused(&refused);
        values.without_effect().for_each(|notice| tracing::info!("{notice}"));

        self.broker_channel.reload_security(&values);
        remote_store::offer_credentials(&self.node, &values);
        if let Some(store) = &self.object_store {
            remote_store::configure(store, &values);
        }
        if let Some(remote_segments) = &self.partitions.remote_segments {
            remote_segments.configure(&values);
        }

        let disk_space = self.partitions.disk_space.clone();
        let reserve = disk::reserve(&values);
        let column_cache_limit = disk::column_cache_limit(&values);
        let resize = move || {
            disk_space.set_reserve(reserve);
            disk_space.set_column_cache_limit(column_cache_limit);
        };
        self.node.shutdown.blocking(resize).await;

        self.node.values.send_replace(Arc::new(values));
        self.partitions.replicas.set_throttle_rates(throttle_rates(&self.node.values()));
        self.coordinators.group_configs_changed();
    }
}

/// Records a topic's name and partition count in `known`.
fn record_topic(image: &MetadataImage, id: Uuid, known: &mut AppliedTopicMetadata) {
    if let Some(topic) = image.topic_by_id(id) {
        known.insert(id, (topic.name.clone(), topic.partitions.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delta_detects_records_that_clients_can_cause() {
        let is_from_client = |record| MetadataDelta::from_records(&[record]).may_be_from_a_client();
        for changed in [
            MetadataRecord::Topic(Default::default()),
            MetadataRecord::RemoveTopic(Default::default()),
            MetadataRecord::Config(Default::default()),
            MetadataRecord::FeatureLevel(Default::default()),
            MetadataRecord::ClientQuota(Default::default()),
            MetadataRecord::AccessControlEntry(Default::default()),
            MetadataRecord::RemoveAccessControlEntry(Default::default()),
            MetadataRecord::UserScram(Default::default()),
            MetadataRecord::RemoveUserScram(Default::default()),
            MetadataRecord::DelegationToken(Default::default()),
            MetadataRecord::RemoveDelegationToken(Default::default()),
        ] {
            assert!(is_from_client(changed.clone()), "{changed:?}");
        }
        assert!(!is_from_client(MetadataRecord::PartitionChange(Default::default())), "an election");
        assert!(!is_from_client(MetadataRecord::ProducerIds(Default::default())));
    }
}
