//! Determines whether the consumer group named after a job belongs to that job.
//!
//! A job commits offsets only so that Kafka tools show its lag. It never joins the group, and tags each commit with the
//! metadata `strandline-KIND`. A group with a member or with any other commit belongs to someone else.

use futures_util::future::BoxFuture;
use strandline_common::job_names;
use strandline_connection::Result;
use strandline_protocol::ErrorCode;

use crate::Admin;

impl Admin {
    /// Returns whether a job may modify the group `name`. `is_legacy` means that the job was last run by a release that
    /// left its commits untagged.
    ///
    /// # Errors
    /// Fails if a request fails.
    pub fn is_job_group<'a>(&'a self, name: &'a str, kind: &'a str, is_legacy: bool) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            let group = match self.describe_groups(&[name.to_owned()]).await?.pop() {
                Some((_, Ok(group))) => group,
                Some((_, Err(error))) if error.code() != Some(ErrorCode::GROUP_ID_NOT_FOUND) => return Err(error),
                // The group does not exist, so nothing else uses the name.
                _ => return Ok(true),
            };
            if !group.members.is_empty() || group.is_share_group() {
                return Ok(false);
            }

            // A job tags its commits. Any other commit belongs to an application whose offsets must not be overwritten.
            let tag = job_names::offset_tag(kind);
            let allows_untagged = is_legacy && group.protocol_type.is_empty();
            let offsets = self.group_offsets(name, None).await?;
            Ok(offsets.values().all(|offset| offset.metadata == tag || (allows_untagged && offset.metadata.is_empty())))
        })
    }
}
