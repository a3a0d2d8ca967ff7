//! The start offsets of a share group: all records before them are finished.

use std::collections::BTreeMap;

use super::{Admin, outcome, unanswered};
use crate::client::Result;
use crate::client::offsets::{self, group_error};
use crate::common::ids::{Offset, TopicPartition};
use crate::protocol::messages::describe_share_group_offsets::{
    DescribeShareGroupOffsetsRequest, DescribeShareGroupOffsetsRequestGroup,
};

impl Admin {
    /// Returns the start offset of a share group in each partition that it reads.
    ///
    /// # Errors
    /// The error of the group, or of any partition.
    pub async fn share_start_offsets(&self, group: &str) -> Result<BTreeMap<TopicPartition, Offset>> {
        let groups = vec![DescribeShareGroupOffsetsRequestGroup { group_id: group.into(), topics: None }];
        let request = DescribeShareGroupOffsetsRequest { groups };
        offsets::retrying(&self.network, self.timeout, || async {
            let context = || format!("offsets of share group {group}");
            let response = self.ask_coordinator(group, &request).await?;
            let found = response.groups.into_iter().next().ok_or_else(|| unanswered(context()))?;
            group_error(&self.network, group, found.error_code, context)?;
            let mut starts = BTreeMap::new();
            for topic in found.topics {
                for partition in topic.partitions {
                    outcome(partition.error_code, partition.error_message.as_ref(), context, ())?;
                    if partition.start_offset >= 0 {
                        let id = TopicPartition::new(&*topic.topic_name, partition.partition_index);
                        starts.insert(id, partition.start_offset);
                    }
                }
            }
            Ok(starts)
        })
        .await
    }
}
