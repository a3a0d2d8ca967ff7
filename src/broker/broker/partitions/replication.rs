//! Connects this broker's followers to their leaders, and its leaders to the controller.
//!
//! Followers fetch from their leader's listener. A leader requests ISR changes from the controller (AlterPartition).
//! Pending changes are batched into one request, and only one request is in flight at a time. If a request gets no
//! response, its partitions treat the changes as rejected, and request them again if they are still needed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use strandline_common::ids::{NodeId, TopicIdPartition, TopicPartition, Uuid};
use strandline_common::quota::QuotaWindows;
use strandline_config::broker as key;
use strandline_metadata::{MetadataImage, plan};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::alter_partition::{
    AlterPartitionRequest, AlterPartitionResponse, BrokerState, PartitionData, TopicData,
};
use strandline_replica::{FetchLimits, FetcherOptions, IsrChangeRequest, IsrState, RemoteLogSource, ReplicaManager};
use tokio::sync::mpsc;

use crate::metadata::ClusterMetadata;
use crate::metadata::configs::throttle_rates;
use crate::partitions::LocalPartitions;
use crate::peers::broker_channel::InterBrokerChannel;
use crate::peers::controller_channel::ControllerChannel;

/// The maximum number of ISR changes in one request.
const MAX_ISR_CHANGES_PER_REQUEST: usize = 10_000;

/// Starts the fetchers, and the task that sends ISR changes.
pub(crate) fn start(
    partitions: &Arc<LocalPartitions>,
    to_controller: &Arc<ControllerChannel>,
    broker_channel: &Arc<InterBrokerChannel>,
) {
    let LocalPartitions { node, metadata, replicas, .. } = &**partitions;
    let values = node.values();
    let millis = |number: i64| Duration::from_millis(u64::try_from(number).unwrap_or(0));

    let window_seconds = u64::try_from(values.get(key::REPLICATION_QUOTA_WINDOW_SIZE_SECONDS)).unwrap_or(1);
    replicas.set_quota_windows(QuotaWindows {
        number: u32::try_from(values.get(key::REPLICATION_QUOTA_WINDOW_NUM)).unwrap_or(1),
        length: Duration::from_secs(window_seconds),
    });
    replicas.set_throttle_rates(throttle_rates(&values));
    replicas.set_max_lag(millis(values.get(key::REPLICA_LAG_TIME_MAX_MS)));

    let local_node = node.clone();
    let broker_channel = broker_channel.clone();
    replicas.start_fetchers(FetcherOptions {
        local_id: node.id,
        broker_epoch: Arc::new(move || local_node.epoch()),
        dialer: broker_channel.dialer().clone(),
        address_of: Arc::new(move |id| broker_channel.address_of(id)),
        shutdown: node.shutdown.clone(),
        fetcher_count: values.get(key::NUM_REPLICA_FETCHERS),
        limits: FetchLimits::from_config(&values),
        socket_timeout: millis(values.get(key::REPLICA_SOCKET_TIMEOUT_MS)),
        remote_log_source: partitions.remote_segments.clone().map(|segments| RemoteLogSource {
            resolve_log_start: Arc::new(move |partition, offset| {
                let segments = segments.clone();
                let partition = partition.clone();
                Box::pin(async move { segments.follower_log_start(&partition, offset).await })
            }),
            skips_tiered_records: values.get(key::FOLLOWER_FETCH_LAST_TIERED_OFFSET_ENABLE),
        }),
    });

    let cluster = metadata.clone();
    let shortage = move |id: &TopicPartition| cluster.read(|image| plan::shortage(image, &id.topic, id.partition));
    replicas.enable_disk_checks(partitions.disk_space.clone(), Box::new(shortage));
    let metadata = metadata.clone();
    replicas.set_eligibility(Arc::new(move |id, epoch| is_active(&metadata, id, epoch)));

    if let Some(requests) = replicas.isr_requests() {
        let changes = AlterPartitionManager { replicas: replicas.clone(), controller_channel: to_controller.clone() };
        node.shutdown.spawn(changes.send_all(requests));
    }
}

/// Returns whether a broker may join the ISR. `epoch` is the broker epoch from its fetch request, or -1.
fn is_active(metadata: &ClusterMetadata, id: NodeId, epoch: i64) -> bool {
    metadata.read(|image| {
        image.broker(id).is_some_and(|broker| broker.is_active() && (epoch == -1 || epoch == broker.epoch))
    })
}

impl LocalPartitions {
    /// Returns whether the last attempts to fetch from a leader failed.
    pub(crate) fn is_leader_unreachable(&self, leader: NodeId) -> bool {
        self.replicas.is_leader_unreachable(leader, self.node.socket_clock.monotonic())
    }

    /// Returns whether responses to the clients of `listener` include the fenced brokers. They do if every broker is
    /// fenced, stopping or unreachable, because a client forgets the brokers that are not listed, and any of them may
    /// be the first to return.
    pub(crate) fn lists_fenced_brokers(&self, image: &MetadataImage, listener: &str) -> bool {
        let mut active = image.brokers().filter(|broker| broker.is_active() && broker.endpoint(listener).is_some());
        self.metadata.has_joined() && active.all(|broker| self.is_leader_unreachable(broker.id))
    }

    /// Returns the node that is reported to clients as the controller. This is normally this broker, because every
    /// broker forwards controller requests and this broker is known to be up. Apache Kafka reports an arbitrary
    /// unfenced broker, which makes librdkafka wait if that broker has just failed. If this broker is fenced, another
    /// broker is reported.
    pub(crate) fn controller_for_clients(&self, image: &MetadataImage) -> NodeId {
        let live = || image.live_brokers().map(|broker| broker.id);
        if live().any(|id| id == self.node.id) {
            return self.node.id;
        }
        live().find(|id| !self.is_leader_unreachable(*id)).unwrap_or(-1)
    }

    /// Requests that followers which have lagged for too long be removed from the ISR (`replica.lag.time.max.ms`).
    pub(crate) fn shrink_isrs(&self) {
        self.replicas.shrink_isrs(self.node.clock.monotonic());
    }
}

/// Sends the ISR changes requested by this broker's leaders to the active controller.
struct AlterPartitionManager {
    replicas: Arc<ReplicaManager>,
    controller_channel: Arc<ControllerChannel>,
}

impl AlterPartitionManager {
    async fn send_all(self, mut requests: mpsc::UnboundedReceiver<IsrChangeRequest>) {
        let mut batch = Vec::new();
        loop {
            let count = tokio::select! {
                count = requests.recv_many(&mut batch, MAX_ISR_CHANGES_PER_REQUEST) => count,
                () = self.controller_channel.node.shutdown.begun() => return,
            };
            if count == 0 {
                return;
            }
            self.send(std::mem::take(&mut batch)).await;
        }
    }

    /// Sends ISR changes to the controller in one AlterPartition request, and passes each result to its partition.
    async fn send(&self, requests: Vec<IsrChangeRequest>) {
        let node = &self.controller_channel.node;
        let mut topics: BTreeMap<Uuid, Vec<PartitionData>> = BTreeMap::new();
        let mut unanswered: BTreeMap<TopicIdPartition, TopicPartition> = BTreeMap::new();
        for request in requests {
            let isr = request.isr.iter().map(|member| BrokerState {
                broker_id: member.id,
                broker_epoch: if member.id == node.id { node.epoch() } else { member.broker_epoch },
            });
            topics.entry(request.topic_id).or_default().push(PartitionData {
                partition_index: request.id.partition,
                leader_epoch: request.leader_epoch,
                new_isr_with_epochs: isr.collect(),
                partition_epoch: request.partition_epoch,
                ..Default::default()
            });
            unanswered
                .insert(TopicIdPartition { topic_id: request.topic_id, partition: request.id.partition }, request.id);
        }

        let topics = topics.into_iter().map(|(topic_id, partitions)| TopicData { topic_id, partitions });
        let request =
            AlterPartitionRequest { broker_id: node.id, broker_epoch: node.epoch(), topics: topics.collect() };

        let is_not_controller = |response: &AlterPartitionResponse| response.error_code == ErrorCode::NOT_CONTROLLER;
        let code = match self.controller_channel.send_request(&request, is_not_controller).await {
            Ok(response) if response.error_code.is_none() => {
                for topic in response.topics {
                    for partition in topic.partitions {
                        let Some(id) = unanswered.remove(&TopicIdPartition {
                            topic_id: topic.topic_id,
                            partition: partition.partition_index,
                        }) else {
                            continue;
                        };
                        let result = match partition.error_code {
                            ErrorCode::NONE => Ok(IsrState {
                                leader_epoch: partition.leader_epoch,
                                partition_epoch: partition.partition_epoch,
                                isr: partition.isr,
                            }),
                            code => Err(code),
                        };
                        self.replicas.handle_isr_response(&id, topic.topic_id, result);
                    }
                }
                // This code applies only to partitions that the response omits.
                ErrorCode::UNKNOWN_SERVER_ERROR
            }
            Ok(response) => response.error_code,
            Err(code) => code,
        };

        // Every partition needs a result, because it proposes no further change while it awaits one.
        for (TopicIdPartition { topic_id, .. }, id) in unanswered {
            self.replicas.handle_isr_response(&id, topic_id, Err(code));
        }
    }
}
