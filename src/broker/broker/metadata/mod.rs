//! The cluster's metadata: reads the image, and changes it if this node is the active controller.
//!
//! Readers see a change to the image immediately. `publisher` then applies its effects to this broker, and
//! [`ClusterMetadata::change`] waits for that. The individual changes are implemented in `topics`, `configs` and the
//! handlers.

pub(super) mod applied;
pub(super) mod configs;
mod replication_defaults;
pub(super) mod topics;

use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::{NodeId, Offset, TopicIdPartition, Uuid};
use strandline_controller::Controller;
use strandline_metadata::image::PartitionImage;
use strandline_metadata::{ApiError, MetadataImage, MetadataRecord};
use strandline_protocol::{ErrorCode, Str};
use strandline_replica::LeaderHint;
use tokio::sync::{mpsc, oneshot, watch};

use crate::node::LocalNode;
use applied::AppliedMetadataOffsets;

/// How long a stopping broker waits for the controllers to commit a change.
const SHUTDOWN_COMMIT_TIMEOUT: Duration = Duration::from_millis(500);

/// How a request identifies a topic.
#[derive(Debug, Clone, Copy)]
pub(super) enum TopicRef<'a> {
    /// The topic id.
    Id(Uuid),
    /// The topic name.
    Name(&'a str),
}

/// The result of a change that a client requested. The inner error goes to the client. The outer error means that
/// another node must make the change.
pub(super) type MetadataChangeResult<T> = Result<Result<T, ApiError>, NotController>;

/// A change was rejected because this node is not the active controller. The request is forwarded to the active
/// controller instead of failing, because librdkafka would not retry it.
#[derive(Debug)]
pub(super) struct NotController(pub(super) ApiError);

/// Separates NOT_CONTROLLER from the errors that the client should receive.
///
/// # Errors
/// This node is not the active controller.
pub(super) fn for_client<T>(changed: Result<T, ApiError>) -> MetadataChangeResult<T> {
    match changed {
        Err(error) if error.code == ErrorCode::NOT_CONTROLLER => Err(NotController(error)),
        changed => Ok(changed),
    }
}

/// A broker's address and rack, as the clients of one listener see them.
#[derive(Debug)]
pub(super) struct AdvertisedEndpoint {
    pub(super) host: Str,
    pub(super) port: i32,
    pub(super) rack: Option<Str>,
}

/// This node's view of the cluster metadata.
#[derive(Debug)]
pub(super) struct ClusterMetadata {
    pub(super) node: Arc<LocalNode>,
    pub(super) controller: Arc<Controller>,
    pub(super) publish_progress: MetadataPublishProgress,
    pub(super) applied_offsets: AppliedMetadataOffsets,
}

/// How far this broker has applied the effects of metadata changes.
#[derive(Debug, Default)]
pub(super) struct MetadataPublishProgress {
    pub(super) offset: AtomicI64,
    /// The last offset in the last image that was applied as a whole.
    pub(super) image_offset: AtomicI64,
    /// Whether the image has caught up with this incarnation's registration. An older image may be missing replicas
    /// that were later assigned to this broker, so it must not be used to remove partitions.
    is_caught_up: watch::Sender<bool>,
    /// When the broker joined its cluster, on the socket clock.
    joined_at: OnceLock<Duration>,
    /// Registers callers that wait until all changes in the current image have been applied.
    pub(super) waiter_sender: Mutex<Option<mpsc::UnboundedSender<oneshot::Sender<()>>>>,
}

impl ClusterMetadata {
    pub(super) fn new(node: Arc<LocalNode>, controller: Arc<Controller>) -> ClusterMetadata {
        ClusterMetadata {
            node,
            controller,
            publish_progress: MetadataPublishProgress::default(),
            applied_offsets: AppliedMetadataOffsets::default(),
        }
    }

    /// Calls `reader` with the current image, and returns its result.
    pub(super) fn read<R>(&self, reader: impl FnOnce(&MetadataImage) -> R) -> R {
        self.controller.read(reader)
    }

    /// Returns whether this node is the active controller.
    pub(super) fn is_active_controller(&self) -> bool {
        self.controller.leader().borrow().is_us
    }

    /// Returns whether any broker other than this node is registered.
    pub(super) fn has_other_brokers(&self) -> bool {
        self.read(|image| image.brokers().any(|broker| broker.id != self.node.id))
    }

    /// Commits the records that `decide` returns, and waits until this broker has applied them.
    ///
    /// # Errors
    /// The error from `decide`, or NOT_CONTROLLER if this node is not the active controller.
    pub(super) async fn change<T: Send + 'static>(
        &self,
        decide: impl FnOnce(&MetadataImage) -> Result<(T, Vec<MetadataRecord>), ApiError> + Send + 'static,
    ) -> Result<T, ApiError> {
        let stopped = async {
            self.node.shutdown.begun().await;
            self.node.socket_clock.sleep(SHUTDOWN_COMMIT_TIMEOUT).await;
        };
        let proposed = tokio::select! {
            proposed = self.controller.propose(decide) => proposed,
            // The other controllers may also have stopped, leaving no majority to commit the change.
            () = stopped => Err(ApiError::new(ErrorCode::NOT_CONTROLLER, "the broker is stopping")),
        };

        let result = proposed?;
        self.wait_until_published().await;
        Ok(result)
    }

    /// Like [`ClusterMetadata::change`], but writes nothing if `validate_only` is set.
    pub(super) async fn change_or_validate<T: Send + 'static>(
        &self,
        decide: impl FnOnce(&MetadataImage) -> Result<(T, Vec<MetadataRecord>), ApiError> + Send + 'static,
        validate_only: bool,
    ) -> Result<T, ApiError> {
        if validate_only {
            return self.read(decide).map(|(result, _)| result);
        }
        self.change(decide).await
    }

    /// Like [`ClusterMetadata::change`], but also waits until every live broker has applied the change. The client may
    /// then send its next request to any broker.
    pub(super) async fn change_for_client<T: Send + 'static>(
        &self,
        decide: impl FnOnce(&MetadataImage) -> Result<(T, Vec<MetadataRecord>), ApiError> + Send + 'static,
    ) -> MetadataChangeResult<T> {
        let changed = for_client(self.change(decide).await)?;
        if changed.is_ok() {
            self.applied_by_all().await;
        }
        Ok(changed)
    }

    /// Like [`ClusterMetadata::change_for_client`], but writes nothing if `validate_only` is set.
    pub(super) async fn change_or_validate_for_client<T: Send + 'static>(
        &self,
        decide: impl FnOnce(&MetadataImage) -> Result<(T, Vec<MetadataRecord>), ApiError> + Send + 'static,
        validate_only: bool,
    ) -> MetadataChangeResult<T> {
        if validate_only {
            return for_client(self.read(decide).map(|(result, _)| result));
        }
        self.change_for_client(decide).await
    }

    /// Returns the offset up to which this broker has applied the metadata.
    pub(super) fn published_offset(&self) -> Offset {
        self.publish_progress.offset.load(Ordering::Acquire)
    }

    /// Returns whether this broker has applied the change at `offset`, as a record or as part of a snapshot.
    pub(super) fn has_published(&self, offset: Offset) -> bool {
        self.published_offset().max(self.publish_progress.image_offset.load(Ordering::Acquire)) >= offset
    }

    /// Waits until this broker has applied all changes in the current image.
    pub(super) async fn wait_until_published(&self) {
        let (sender, receiver) = oneshot::channel();
        let sent =
            self.publish_progress.waiter_sender.lock().as_ref().is_some_and(|waiting| waiting.send(sender).is_ok());
        if sent {
            tokio::select! {
                _ = receiver => {}
                // No more changes are applied after shutdown starts.
                () = self.node.shutdown.begun() => {}
            }
        }
    }

    /// Records that the broker has joined its cluster, and that the image includes this incarnation's registration.
    pub(super) fn mark_joined(&self) {
        // A broker joins only once.
        let _ = self.publish_progress.joined_at.set(self.node.socket_clock.monotonic());
        self.publish_progress.is_caught_up.send_replace(true);
    }

    /// Returns whether the broker has joined its cluster, so that the image includes this incarnation's registration.
    pub(super) fn has_joined(&self) -> bool {
        *self.publish_progress.is_caught_up.borrow()
    }

    /// Waits until the broker has joined its cluster.
    ///
    /// # Errors
    /// NOT_COORDINATOR if the broker stops first.
    pub(super) async fn until_joined(&self) -> Result<(), ErrorCode> {
        let mut joined = self.publish_progress.is_caught_up.subscribe();
        tokio::select! {
            joined = joined.wait_for(|joined| *joined) => joined.map(|_| ()).map_err(|_| ErrorCode::NOT_COORDINATOR),
            () = self.node.shutdown.begun() => Err(ErrorCode::NOT_COORDINATOR),
        }
    }

    /// Returns how long ago the broker joined its cluster, or `None` if it has not joined yet.
    pub(super) fn joined_since(&self) -> Option<Duration> {
        self.publish_progress.joined_at.get().map(|at| self.node.socket_clock.monotonic().saturating_sub(*at))
    }

    /// Returns whether the partition exists.
    pub(super) fn has_partition(&self, topic: &str, index: i32) -> bool {
        self.read(|image| image.partition(topic, index).is_some())
    }

    /// Calls `reader` with a partition's ID and current state. Returns `None` if the partition does not exist.
    pub(super) fn read_partition<R>(
        &self,
        topic: TopicRef<'_>,
        index: i32,
        reader: impl FnOnce(TopicIdPartition, &PartitionImage) -> R,
    ) -> Option<R> {
        self.read(|image| {
            let topic = match topic {
                TopicRef::Id(id) => image.topic_by_id(id)?,
                TopicRef::Name(name) => image.topic(name)?,
            };
            let partition = topic.partitions.get(usize::try_from(index).ok()?)?;
            Some(reader(TopicIdPartition { topic_id: topic.id, partition: index }, partition))
        })
    }

    /// Returns the leader of a partition according to the metadata.
    pub(super) fn leader_of(&self, topic: TopicRef<'_>, index: i32) -> LeaderHint {
        let found = self.read_partition(topic, index, |_, partition| LeaderHint {
            leader_id: partition.leader,
            leader_epoch: partition.leader_epoch,
        });

        // Without a lease, this broker redirects clients elsewhere. A hint that named it would keep them here.
        let found = found.filter(|hint| hint.leader_id != self.node.id || self.node.has_lease());
        found.unwrap_or(LeaderHint { leader_id: -1, leader_epoch: -1 })
    }

    /// Returns the host, port and rack of broker `id` for clients of the given listener; `None` if the broker is not
    /// registered or has no such listener.
    pub(super) fn endpoint_of(&self, id: NodeId, listener: &str) -> Option<AdvertisedEndpoint> {
        self.read(|image| {
            let broker = image.broker(id)?;
            let endpoint = broker.endpoint(listener)?;
            Some(AdvertisedEndpoint {
                host: Str::from(endpoint.host.as_str()),
                port: i32::from(endpoint.port),
                rack: broker.rack.as_deref().map(Str::from),
            })
        })
    }
}
