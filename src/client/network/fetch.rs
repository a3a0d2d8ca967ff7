//! A single fetch from one partition that returns encoded batches, for readers that need raw bytes instead of records.
//!
//! To read a range of offsets, or several partitions, use the [`scheduler`](crate::scheduler).

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_connection::{ClientError, Result};

pub use super::leader_fetch::FetchedBatches;
use super::leader_fetch::{LeaderFetch, PartitionFetch};
use super::network::{MetadataRequestScope, NetworkClient};
use super::offsets::retrying;

/// A fetch of one partition.
#[derive(Debug, Clone)]
pub struct FetchBatchesRequest {
    /// The partition.
    pub partition: TopicPartition,
    /// The offset of the first record. The response includes the whole batch that contains this offset.
    pub offset: Offset,
    /// The maximum number of bytes; the first batch is returned even if it is larger.
    pub max_bytes: i32,
    /// Whether to exclude records of open transactions.
    pub read_committed: bool,
    /// Whether to check the batches' CRCs (`check.crcs`).
    pub check_crcs: bool,
}

impl FetchBatchesRequest {
    /// Sends the request to the leader. Retries for up to `within`, because the leader may change or its object store
    /// may be slow.
    ///
    /// # Errors
    /// `OFFSET_OUT_OF_RANGE` and other broker errors, and [`ClientError::Batch`] or [`ClientError::CorruptLog`] for
    /// corrupt data.
    pub fn fetch<'a>(
        &'a self,
        network: &'a Arc<NetworkClient>,
        within: Duration,
    ) -> BoxFuture<'a, Result<FetchedBatches>> {
        Box::pin(async move {
            let topic: [Arc<str>; 1] = [self.partition.topic.as_str().into()];
            let mut is_cached = network.view().topics.contains_key(&topic[0]);
            retrying(network, within, || {
                // Only the first attempt may use cached metadata, because a failure suggests that it is stale.
                let needs_refresh = !std::mem::take(&mut is_cached);
                let topic = &topic;
                async move {
                    if needs_refresh {
                        network.refresh(MetadataRequestScope::Topics(topic)).await?;
                    }
                    self.fetch_once(network).await
                }
            })
            .await
        })
    }

    async fn fetch_once(&self, network: &NetworkClient) -> Result<FetchedBatches> {
        let leader = network.view().leader_or_error(&self.partition);
        let (leader, _) = leader.map_err(|code| ClientError::fetch_failed(code, &self.partition, None))?;
        let max_bytes = usize::try_from(self.max_bytes).unwrap_or(0);
        let fetch = LeaderFetch {
            leader,
            partitions: &[PartitionFetch {
                partition: self.partition.clone(),
                offset: self.offset,
                max_bytes,
                end_offset: None,
            }],
            read_committed: self.read_committed,
            check_crcs: self.check_crcs,
            timeout: network.config().request_timeout,
        };
        fetch.send(network).await?.swap_remove(0)
    }
}
