//! The interface between a broker and the service that writes its topics as Iceberg tables.
//!
//! The service depends on Arrow, Parquet and a client, which the broker does not. The code that starts a broker
//! therefore passes in an [`IcebergSinkServiceFactory`], and the service accesses the broker only through a
//! [`BrokerHandle`].

use std::any::Any;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use strandline_common::address::HostPort;
use strandline_common::ids::{Offset, Uuid};
use strandline_common::principal::Principal;
use strandline_config::ConfigValues;
use strandline_connection::ConnectionFactory;
use strandline_metadata::MetadataImage;
use strandline_metrics::samples::MetricSamples;
use strandline_protocol::ErrorCode;
use strandline_protocol::acl::Operation;
use strandline_replica::Partition;
use strandline_store::Store;

use crate::access::AccessControl;
use crate::access::authorizer::AuthorizerResource;
use crate::partitions::LocalPartitions;
use crate::peers::broker_channel::InterBrokerChannel;
use crate::{LocalNode, ObjectStoreCheckpoint, PartitionOffsets};

/// The broker's interface to the service that writes Iceberg tables.
pub trait IcebergSinkService: Any + Debug + Send + Sync {
    /// Starts the service's tasks, which stop with the broker.
    fn start(self: Arc<Self>);

    /// Commits all pending records to the tables, and then stops committing.
    fn drain(self: Arc<Self>) -> BoxFuture<'static, ()>;

    /// Returns the lag of a topic's table in milliseconds, or `None` if this broker does not commit that table.
    fn lag_ms(&self, topic: Uuid) -> Option<i64>;

    /// Adds the table lag metrics.
    fn add_metrics(&self, samples: &mut MetricSamples);
}

/// Creates a broker's [`IcebergSinkService`]. Each function's error is a message that names the config key.
#[derive(Debug, Clone, Copy)]
pub struct IcebergSinkServiceFactory {
    /// Validates the catalog configs, at startup and before each change.
    pub check: fn(&ConfigValues) -> Result<(), String>,
    /// Creates the service, before the log cleaner and retention run for the first time.
    pub create: fn(BrokerHandle, Option<Store>) -> Result<SharedIcebergSinkService, String>,
}

type SharedIcebergSinkService = Arc<dyn IcebergSinkService>;

/// The broker functionality available to an [`IcebergSinkService`].
#[derive(Debug)]
pub struct BrokerHandle {
    pub(crate) partitions: Arc<LocalPartitions>,
    pub(crate) broker_channel: Arc<InterBrokerChannel>,
    pub(crate) access: Arc<AccessControl>,
}

impl BrokerHandle {
    /// Returns the node: its identity, configs, clock and shutdown signal.
    pub fn node(&self) -> &Arc<LocalNode> {
        &self.partitions.node
    }

    /// Waits until the broker has joined its cluster. Returns `false` if it stops first.
    pub async fn until_joined(&self) -> bool {
        self.partitions.metadata.until_joined().await.is_ok()
    }

    /// Reads the cluster's metadata.
    pub fn read<T>(&self, read: impl FnOnce(&MetadataImage) -> T) -> T {
        self.partitions.metadata.read(read)
    }

    /// Returns the offset lookups of a partition that this broker leads.
    ///
    /// # Errors
    /// The same as for [`Broker::leader_offsets`](crate::Broker::leader_offsets).
    pub async fn leader_offsets(&self, topic: &str, index: i32) -> Result<PartitionOffsets, ErrorCode> {
        PartitionOffsets::of_leader(&self.partitions, topic, index).await
    }

    /// Restricts compaction and `retention.ms` to records below the offset that `limit` returns for each partition.
    pub fn limit_removal(&self, limit: impl Fn(&Partition) -> Offset + Send + Sync + 'static) {
        self.partitions.replicas.limit_removal(Box::new(limit));
    }

    /// Returns the object store checkpoint, if an object store is configured.
    pub fn store_checkpoint(&self) -> Option<&ObjectStoreCheckpoint> {
        self.partitions.store_checkpoint.as_deref()
    }

    /// Returns whether the ACLs allow a client to perform an operation on a topic.
    pub fn allows(&self, client: (&Principal, IpAddr), operation: Operation, topic: &str) -> bool {
        let authorizer = self.access.authorizer.as_ref();
        authorizer.is_none_or(|authorizer| authorizer.allows(client, operation, AuthorizerResource::topic(topic)))
    }

    /// Returns the factory for connections to other brokers.
    pub fn connector(&self) -> &ConnectionFactory {
        self.broker_channel.connector()
    }

    /// Returns the address of this broker's inter-broker listener.
    pub fn address(&self) -> Option<HostPort> {
        self.broker_channel.address_of(self.node().id)
    }
}
