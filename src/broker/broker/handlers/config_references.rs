//! Authorizes config values that name another resource, which the broker later accesses on the client's behalf.
//!
//! | config | permission |
//! |---|---|
//! | `remote.log.restore.from` (only at topic creation) | Read on each topic that it names |
//! | `errors.deadletterqueue.topic.name` | Write on that topic |

use strandline_config::tiered::TopicOrigin;
use strandline_config::{share, topic};
use strandline_metadata::ApiError;
use strandline_protocol::ErrorCode;
use strandline_protocol::acl::Operation;
use strandline_tiered::RemotePartitionDir;

use super::RequestContext;
use crate::access::authorizer::AuthorizerResource;

/// Checks one config of a new topic.
pub(super) fn authorize_new_topic(context: &RequestContext, key: &str, value: &str) -> Result<(), ApiError> {
    let value = value.trim();
    if context.allows_all() || key.trim() != topic::REMOTE_LOG_RESTORE_FROM.name() || value.is_empty() {
        return Ok(());
    }

    let invalid = || {
        let message = format!("{key} is {value}: it must be the value that a fork or a restore has set");
        ApiError::new(ErrorCode::INVALID_CONFIG, message)
    };
    for origin in TopicOrigin::parse(value).ok_or_else(invalid)?.incarnations() {
        let dir = RemotePartitionDir::from_topic_prefix(&origin.folder, 0);
        // With a deeper path, the last component might not be the topic's full name.
        let dir = dir.filter(|dir| !dir.cluster_id.contains('/')).ok_or_else(invalid)?;
        require(context, key, Operation::Read, &dir.topic)?;
    }
    Ok(())
}

/// Checks one config that a request sets on an existing resource.
pub(super) fn authorize_change(context: &RequestContext, key: &str, value: Option<&str>) -> Result<(), ApiError> {
    let value = value.unwrap_or_default().trim();
    if key.trim() != share::DEAD_LETTER_TOPIC.name() || value.is_empty() {
        return Ok(());
    }
    require(context, key, Operation::Write, value)
}

fn require(context: &RequestContext, key: &str, operation: Operation, topic: &str) -> Result<(), ApiError> {
    if context.authorize(operation, AuthorizerResource::topic(topic)) {
        return Ok(());
    }
    let message = format!("{key} refers to topic {topic:?}, so it requires the {operation} permission on that topic");
    Err(ApiError::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, message))
}
