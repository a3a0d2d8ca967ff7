//! The boundary between a broker and the service that writes its topics as Iceberg tables.
//!
//! The service needs Arrow, Parquet and a client, which the broker does not. So the code that starts a broker passes a
//! [`IcebergSinkServiceFactory`], and the service sees the broker only through a [`BrokerHandle`].

use std::any::Any;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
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
use crate::{LocalNode, ObjectStoreCheckpoint};

/// The service that writes tables, as a broker uses it.
pub trait IcebergSinkService: Any + Debug + Send + Sync {
    /// Starts its tasks, which end with the broker.
    fn start(self: Arc<Self>);

    /// Commits the records that the tables lack, and then stops committing.
    fn drain(self: Arc<Self>) -> BoxFuture<'static, ()>;

    /// Returns the lag of a topic's table in milliseconds; `None` if this broker does not commit it.
    fn lag_ms(&self, topic: Uuid) -> Option<i64>;

    /// Adds the lags of the tables.
    fn add_metrics(&self, samples: &mut MetricSamples);
}

/// Creates the [`IcebergSinkService`] of a broker. The error of each function is a sentence with the config key.
#[derive(Debug, Clone, Copy)]
pub struct IcebergSinkServiceFactory {
    /// Checks the configs of catalogs, at the start and before they change.
    pub check: fn(&ConfigValues) -> Result<(), String>,
    /// Creates the service, before the log cleaner and retention run for the first time.
    pub create: fn(BrokerHandle, Option<Store>) -> Result<SharedIcebergSinkService, String>,
}

type SharedIcebergSinkService = Arc<dyn IcebergSinkService>;

/// What an [`IcebergSinkService`] may use of its broker.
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

    /// Waits until the broker has joined its cluster. Returns false if it stops before.
    pub async fn until_joined(&self) -> bool {
        self.partitions.metadata.until_joined().await.is_ok()
    }

    /// Reads the cluster's metadata.
    pub fn read<T>(&self, read: impl FnOnce(&MetadataImage) -> T) -> T {
        self.partitions.metadata.read(read)
    }

    /// Returns this broker's replica of a partition.
    ///
    /// # Errors
    /// Those of [`Broker::open_partition`](crate::Broker::open_partition).
    pub async fn partition(&self, topic: &str, index: i32) -> Result<Arc<Partition>, ErrorCode> {
        self.partitions.find(topic, index).await
    }

    /// Makes compaction and `retention.ms` remove records of each partition only below the offset that `limit` returns for it.
    pub fn limit_removal(&self, limit: impl Fn(&Partition) -> Offset + Send + Sync + 'static) {
        self.partitions.replicas.limit_removal(Box::new(limit));
    }

    /// Returns what this broker has seen in the object store, if there is one.
    pub fn store_checkpoint(&self) -> Option<&ObjectStoreCheckpoint> {
        self.partitions.store_checkpoint.as_deref()
    }

    /// Returns whether the ACLs allow a client an operation on a topic.
    pub fn allows(&self, client: (&Principal, IpAddr), operation: Operation, topic: &str) -> bool {
        let authorizer = self.access.authorizer.as_ref();
        authorizer.is_none_or(|authorizer| authorizer.allows(client, operation, AuthorizerResource::topic(topic)))
    }

    /// Returns what opens connections to the other brokers.
    pub fn connector(&self) -> &ConnectionFactory {
        self.broker_channel.connector()
    }

    /// Returns the address of this broker's listener for other brokers.
    pub fn address(&self) -> Option<(String, u16)> {
        self.broker_channel.address_of(self.node().id)
    }
}
