//! What the reader of a followed topic decides itself: which partitions are read, from where, and what is committed.

use std::collections::{BTreeMap, HashMap, VecDeque};

use strandline_client::ClientError;
use strandline_client::consumer::RebalanceEvent;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_network::offsets::{CommittedOffset, ConsumerGroupMetadata, LATEST, of_current_topics};

use super::TopicTailReader;

impl TopicTailReader {
    /// Makes [`TopicTailReader::next`] return at each rebalance, which the caller then takes by [`TopicTailReader::next_rebalance`].
    pub fn report_rebalances(&mut self) {
        self.events = Some(VecDeque::new());
    }

    /// Takes the oldest rebalance that was reported.
    pub fn next_rebalance(&mut self) -> Option<RebalanceEvent> {
        self.events.as_mut()?.pop_front()
    }

    /// Continues these partitions at these offsets, which are also the next ones to commit.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned, or a negative offset.
    pub fn seek(&mut self, offsets: &BTreeMap<i32, Offset>) -> Result<(), ClientError> {
        offsets.iter().try_for_each(|(partition, offset)| {
            let name = self.topic_partition(*partition);
            self.consumer.seek(&name, *offset)?;
            self.gathered.forget(std::slice::from_ref(&name));
            self.unplaced.retain(|other| *other != name);
            self.begun.insert(*partition);
            self.positions.insert(*partition, *offset);
            self.given.insert(name, CommittedOffset { topic_id: self.topic_id, ..CommittedOffset::new(*offset) });
            Ok(())
        })
    }

    /// Returns no rows of these partitions until they are resumed. Rows that wait for a batch are read again then.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned.
    pub fn pause(&mut self, partitions: &[i32]) -> Result<(), ClientError> {
        partitions.iter().try_for_each(|partition| {
            let name = [self.topic_partition(*partition)];
            self.consumer.pause(&name)?;
            let waiting = self.gathered.batches.iter().filter(|batch| **batch.partition() == name[0]);
            let first = waiting.flat_map(|batch| batch.records()).next().map(|record| record.offset);
            if let Some(offset) = first {
                self.consumer.seek(&name[0], offset)?;
                self.gathered.forget(&name);
            }
            Ok(())
        })
    }

    /// Returns rows of these partitions again.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] for a partition that is not assigned.
    pub fn resume(&mut self, partitions: &[i32]) -> Result<(), ClientError> {
        let names: Vec<_> = partitions.iter().map(|partition| self.topic_partition(*partition)).collect();
        self.consumer.resume(&names)
    }

    /// Returns the paused partitions.
    pub fn paused(&self) -> Vec<i32> {
        self.consumer.paused().iter().map(|name| name.partition).collect()
    }

    /// Returns the offset after the last readable record of each partition of the topic.
    ///
    /// # Errors
    /// The errors of the cluster.
    pub async fn end_offsets(&self) -> Result<BTreeMap<i32, Offset>, ClientError> {
        let names = self.consumer.partitions(&self.topic).await?;
        let found = self.consumer.list_offsets(&names.into_iter().map(|name| (name, LATEST)).collect()).await?;
        Ok(found.into_iter().map(|(name, listed)| (name.partition, listed.offset)).collect())
    }

    /// Returns the offsets after the returned rows for a transaction, and the identity to commit them with.
    ///
    /// # Errors
    /// [`ClientError::Invalid`] without a group, and if the stream commits by itself.
    pub fn offsets_to_send(
        &self,
    ) -> Result<(ConsumerGroupMetadata, HashMap<TopicPartition, CommittedOffset>), ClientError> {
        let no_group = || ClientError::invalid("the stream has no group: create it with group_id");
        let committer = self.consumer.committer().ok_or_else(no_group)?;
        if self.commits {
            return Err(ClientError::invalid(
                "the stream commits offsets automatically, even for aborted transactions: create it with commit=False",
            ));
        }
        Ok((committer, of_current_topics(&self.consumer.network().view(), self.given.clone())))
    }

    fn topic_partition(&self, partition: i32) -> TopicPartition {
        TopicPartition::new(&*self.topic, partition)
    }
}
