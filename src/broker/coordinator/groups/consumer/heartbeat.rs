//! ConsumerGroupHeartbeat: the request with which members join, report changes, receive assignments and leave.
//!
//! Rules
//! - Member epoch 0 joins the group. An existing member keeps its state.
//! - The member's current epoch is accepted. So is its previous epoch if it owns only partitions that are assigned to
//!   it, because the last response may have been lost. Any other epoch gets FENCED_MEMBER_EPOCH, and the member must
//!   rejoin.
//! - Epochs -1 and -2 leave the group. With -2, a static member keeps its partitions until its session times out.
//! - A null field means that the value is unchanged.
//! - The response's assignment lists all partitions that the member may use. It is null if unchanged, unless the member
//!   is joining or sent a full request, as clients do after an error.
//! - The heartbeat interval is short while partitions are moving, so that a released partition is picked up quickly.
//! - A member that changes its subscription receives its new assignment with the next heartbeat.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use strandline_common::ids::{Timestamp, TopicIdPartition};
use strandline_config::IntMs;
use strandline_config::{ConfigValues, Key, broker as key, group};
use strandline_metadata::MetadataImage;
use strandline_metadata::image::ResourceConfigMap;
use strandline_protocol::ErrorCode;

use super::assignor::ServerSideAssignor;
use super::group::{
    ConsumerGroup, ConsumerGroupChange, ConsumerGroupMember, STATIC_MEMBER_LEAVE_EPOCH, SubscribedTopic,
};
use super::reconcile::{self, OwnedPartitions};
use super::records::{
    ClassicProtocolMetadata, ConsumerGroupRecord, ConsumerMemberAssignment, ConsumerMemberMetadata, ResolvedTopicRegex,
};
use super::{PartitionsByTopic, target};
use crate::groups::timeouts::{TimeoutLimits, next_heartbeat_ms};
use crate::result::write_error;

/// The epoch with which a member leaves.
const LEAVE_GROUP_EPOCH: i32 = -1;
/// How long the topics that match a regular expression are cached.
const EXPRESSION_AGE_MS: i64 = 10_000;

/// The part of the broker's configuration that consumer groups use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroupConfig {
    /// group.consumer.session.timeout.ms
    pub session_timeout_ms: i64,
    /// group.consumer.heartbeat.interval.ms
    pub heartbeat_interval_ms: i64,
    /// group.consumer.assignment.interval.ms
    pub assignment_interval_ms: i64,
    /// group.consumer.max.size
    pub max_size: usize,
    /// group.consumer.assignors
    pub assignors: Vec<ServerSideAssignor>,
    /// Whether `group.consumer.migration.policy` allows upgrading a non-empty classic group to a consumer group.
    pub may_upgrade: bool,
    /// Whether a consumer group may become a classic group when only classic members are left.
    pub may_downgrade: bool,
    /// The minimum and maximum of the session timeout, the heartbeat interval and the assignment interval.
    limits: [TimeoutLimits; 3],
}

impl ConsumerGroupConfig {
    /// Reads the settings from a broker's configuration, clamping values to their limits.
    pub fn new(values: &ConfigValues) -> ConsumerGroupConfig {
        let limits =
            group::LIMITS.map(|(_, min, max)| TimeoutLimits { min_ms: values.get(min), max_ms: values.get(max) });
        let [session, heartbeat, assignment] = limits;
        let policy = values.get(key::GROUP_CONSUMER_MIGRATION_POLICY);
        let allows =
            |direction: &str| ["bidirectional", direction].iter().any(|name| policy.eq_ignore_ascii_case(name));

        ConsumerGroupConfig {
            session_timeout_ms: session.apply(values.get(key::GROUP_CONSUMER_SESSION_TIMEOUT_MS)),
            heartbeat_interval_ms: heartbeat.apply(values.get(key::GROUP_CONSUMER_HEARTBEAT_INTERVAL_MS)),
            assignment_interval_ms: assignment.apply(values.get(key::GROUP_CONSUMER_ASSIGNMENT_INTERVAL_MS)),
            max_size: usize::try_from(values.get(key::GROUP_CONSUMER_MAX_SIZE)).unwrap_or(usize::MAX),
            assignors: values
                .get(key::GROUP_CONSUMER_ASSIGNORS)
                .iter()
                .filter_map(|name| ServerSideAssignor::named(name))
                .collect(),
            may_upgrade: allows("upgrade"),
            may_downgrade: allows("downgrade"),
            limits,
        }
    }

    /// Returns the configuration with a group's own overrides applied, clamping values to their limits.
    pub fn with_overrides(&self, overrides: &ResourceConfigMap) -> ConsumerGroupConfig {
        let [session, heartbeat, assignment] = self.limits;
        let value = |key: Key<IntMs>, limits: TimeoutLimits, broker_default: i64| {
            let set = overrides.get(key.name()).and_then(|text| text.trim().parse().ok());
            set.map_or(broker_default, |value| limits.apply(value))
        };

        ConsumerGroupConfig {
            session_timeout_ms: value(group::CONSUMER_SESSION_TIMEOUT_MS, session, self.session_timeout_ms),
            heartbeat_interval_ms: value(group::CONSUMER_HEARTBEAT_INTERVAL_MS, heartbeat, self.heartbeat_interval_ms),
            assignment_interval_ms: value(
                group::CONSUMER_ASSIGNMENT_INTERVAL_MS,
                assignment,
                self.assignment_interval_ms,
            ),
            ..self.clone()
        }
    }
}

/// A ConsumerGroupHeartbeat request. `None`, or -1 for the timeout, means that the value is unchanged.
#[derive(Debug, Clone, Default)]
pub struct ConsumerHeartbeat {
    /// The group ID.
    pub group_id: String,
    /// The member ID.
    pub member_id: String,
    /// The member's epoch: 0 to join, and -1 or -2 to leave.
    pub epoch: i32,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client's `client.rack`.
    pub rack_id: Option<String>,
    /// How long the member may take to revoke partitions.
    pub rebalance_timeout_ms: i32,
    /// The subscribed topics.
    pub topics: Option<BTreeSet<String>>,
    /// The subscribed regular expression. An empty string clears it.
    pub topic_regex: Option<String>,
    /// The member's preferred assignor.
    pub assignor: Option<String>,
    /// The partitions that the member currently owns.
    pub owned_partitions: Option<OwnedPartitions>,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
    /// Additional metadata of a classic protocol member. `None` for other members.
    pub classic: Option<ClassicProtocolMetadata>,
}

/// The response to a heartbeat.
#[derive(Debug, Clone, PartialEq)]
pub struct ConsumerHeartbeatReply {
    /// The member's epoch. For a leaving member, the epoch from the request.
    pub epoch: i32,
    /// The time until the next heartbeat is due.
    pub interval_ms: i64,
    /// All partitions that the member may use, or `None` if they are unchanged.
    pub assignment: Option<PartitionsByTopic>,
}

/// The reason why a heartbeat was rejected.
#[derive(Debug, Clone, PartialEq)]
pub struct HeartbeatError {
    /// The error code.
    pub code: ErrorCode,
    /// The error message for the client.
    pub reason: String,
}

impl HeartbeatError {
    /// Creates an error with a code and a message.
    pub fn new(code: ErrorCode, reason: impl Into<String>) -> HeartbeatError {
        HeartbeatError { code, reason: reason.into() }
    }
}

/// Returns the error for a heartbeat whose records could not be written.
pub fn not_written(error: ErrorCode) -> HeartbeatError {
    HeartbeatError::new(write_error(error), "The change of the group could not be written.")
}

/// The result of a heartbeat.
pub type ConsumerHeartbeatResult = Result<ConsumerHeartbeatReply, HeartbeatError>;

/// The cluster's topics, as visible to the client that sent a heartbeat.
#[derive(Clone, Copy)]
pub struct TopicResolver<'a> {
    /// The cluster metadata.
    pub image: &'a MetadataImage,
    /// Returns whether the client may describe a topic. Regular expressions match only such topics.
    pub may_describe: &'a dyn Fn(&str) -> bool,
}

/// The topic metadata needed to process one heartbeat.
#[derive(Debug, Clone, Default)]
pub struct TopicMetadataSnapshot {
    /// The topics by name. `None` if the topic does not exist.
    topics: BTreeMap<String, Option<SubscribedTopic>>,
    /// The matching topic names for each regular expression that was resolved.
    regex_matches: BTreeMap<String, BTreeSet<String>>,
}

impl TopicMetadataSnapshot {
    /// Resolves the topics and regular expressions that the request and the group subscribe to.
    ///
    /// # Errors
    /// INVALID_REGULAR_EXPRESSION.
    pub fn resolve(
        TopicResolver { image, may_describe }: TopicResolver<'_>,
        group: &ConsumerGroup,
        request: &ConsumerHeartbeat,
        now: Timestamp,
    ) -> Result<TopicMetadataSnapshot, HeartbeatError> {
        let mut matches = BTreeMap::new();

        let is_fresh = |expression: &&String| {
            let matches = group.resolved_regexes.get(*expression);
            matches.is_some_and(|matches| now - matches.resolved_at < EXPRESSION_AGE_MS)
        };

        let requested = request.topic_regex.as_ref().filter(|expression| !expression.is_empty());
        let expressions: BTreeSet<&String> = group.resolved_regexes.keys().chain(requested).collect();
        for expression in expressions.into_iter().filter(|expression| !is_fresh(expression)) {
            // The whole name must match.
            let pattern = regex::Regex::new(&format!("^(?:{expression})$")).map_err(|error| {
                let reason = format!("SubscribedTopicRegex `{expression}` is not a valid regular expression: {error}");
                HeartbeatError::new(ErrorCode::INVALID_REGULAR_EXPRESSION, reason)
            })?;

            let names = image.topics().map(|topic| topic.name.as_str()).filter(|name| pattern.is_match(name));
            let names = names.filter(|name| may_describe(name));
            matches.insert(expression.clone(), names.map(str::to_owned).collect());
        }

        Ok(TopicMetadataSnapshot::with_matches(image, group, request, matches))
    }

    /// Resolves the subscribed topics, including the new `regex_matches` of regular expressions. Any other expression
    /// keeps the matches that the group has cached.
    pub fn with_matches(
        image: &MetadataImage,
        group: &ConsumerGroup,
        request: &ConsumerHeartbeat,
        regex_matches: BTreeMap<String, BTreeSet<String>>,
    ) -> TopicMetadataSnapshot {
        let mut topics = BTreeMap::new();
        let requested = request.topics.iter().flatten();
        let matched = regex_matches.values().flatten();

        for name in group.all_subscribed_topics().into_iter().chain(requested.chain(matched).map(String::as_str)) {
            let topic = image.topic(name).map(|topic| SubscribedTopic {
                id: topic.id,
                partitions: i32::try_from(topic.partitions.len()).unwrap_or(i32::MAX),
            });
            topics.insert(name.to_owned(), topic);
        }
        TopicMetadataSnapshot { topics, regex_matches }
    }
}

/// Handles a heartbeat whose fields passed `check`.
///
/// # Errors
/// The error for the client. The caller must then discard `change`.
pub fn heartbeat(
    change: &mut ConsumerGroupChange,
    request: &ConsumerHeartbeat,
    view: &TopicMetadataSnapshot,
    config: &ConsumerGroupConfig,
    now: Timestamp,
) -> ConsumerHeartbeatResult {
    // A negative epoch means that the member is leaving, and epoch 0 that it is joining.
    if request.epoch < 0 {
        return leave(change, request, config, now);
    }

    let previous = find(change, request, config)?;
    let current = reconcile_member(change, request, &previous, view, config, now);

    // A member sends all fields after an error or a timeout, when it may have missed its assignment.
    let is_full_request = request.rebalance_timeout_ms != -1
        && (request.topics.is_some() || request.topic_regex.is_some())
        && request.owned_partitions.is_some();
    let has_changed = !current.assigned.keys().eq(previous.current.assigned.keys());
    let assignment = (request.epoch == 0 || is_full_request || has_changed).then(|| by_topic(&current));
    Ok(ConsumerHeartbeatReply { epoch: current.epoch, interval_ms: interval(&change.group, config, now), assignment })
}

/// Applies the changes that a member reports, and returns its next assignment.
pub(super) fn reconcile_member(
    change: &mut ConsumerGroupChange,
    request: &ConsumerHeartbeat,
    previous: &ConsumerGroupMember,
    view: &TopicMetadataSnapshot,
    config: &ConsumerGroupConfig,
    now: Timestamp,
) -> ConsumerMemberAssignment {
    let is_new_epoch = subscribe(change, request, previous, view, now);
    refresh_topics(change, view, is_new_epoch, now);

    if target::due_at(&change.group, config.assignment_interval_ms).is_some_and(|due| due <= now) {
        target::assign(change, &config.assignors, now);
    }

    // Defer reconciliation to the next heartbeat, because the subscription may change several times in a row.
    if only_changes_subscription(request, previous) {
        return previous.current.clone();
    }

    let id = &request.member_id;
    let member = change.group.members.get(id).cloned().unwrap_or_default();
    let current = reconcile::next(&change.group, id, &member, request.owned_partitions.as_ref());
    if current != member.current {
        change.write(ConsumerGroupRecord::Current(id.clone(), Some(current.clone())));
    }
    current
}

/// Returns whether a heartbeat only changes the member's subscription.
///
/// Reconciliation is then deferred to the next heartbeat, which is due soon. Applications may change their subscription
/// several times in a row, and librdkafka never rejoins if it unsubscribes while revoking partitions.
fn only_changes_subscription(request: &ConsumerHeartbeat, before: &ConsumerGroupMember) -> bool {
    let old = &before.subscription;
    let has_other_topics = request.topics.as_ref().is_some_and(|topics| *topics != old.topics);
    let old_expression = old.topic_regex.as_deref().unwrap_or_default();
    let has_other_expression = request.topic_regex.as_ref().is_some_and(|expression| expression != old_expression);
    let has_report = request.owned_partitions.is_some() || request.classic.is_some();
    request.epoch > 0 && !has_report && (has_other_topics || has_other_expression)
}

/// Returns the assigned partitions by topic.
pub(super) fn by_topic(current: &ConsumerMemberAssignment) -> PartitionsByTopic {
    let mut topics = PartitionsByTopic::new();
    for TopicIdPartition { topic_id: topic, partition } in current.assigned.keys() {
        topics.entry(*topic).or_default().insert(*partition);
    }
    topics
}

/// Returns the heartbeat interval for the response.
fn interval(group: &ConsumerGroup, config: &ConsumerGroupConfig, now: Timestamp) -> i64 {
    let is_settled =
        group.epoch == group.assignment_epoch && group.members.values().all(|member| group.is_settled(member));
    next_heartbeat_ms(group.members.len(), is_settled, now - group.changed_at, config.heartbeat_interval_ms)
}

/// Validates the fields of a request.
pub(crate) fn check(request: &ConsumerHeartbeat, config: &ConsumerGroupConfig) -> Result<(), HeartbeatError> {
    let invalid = |reason: &str| Err(HeartbeatError::new(ErrorCode::INVALID_REQUEST, reason));
    let is_blank = |text: &Option<String>| text.as_ref().is_some_and(|text| text.trim().is_empty());

    if request.group_id.trim().is_empty() {
        return invalid("GroupId can't be empty.");
    }
    if request.member_id.trim().is_empty() {
        return invalid("MemberId can't be empty.");
    }
    if is_blank(&request.instance_id) {
        return invalid("InstanceId can't be empty.");
    }
    if is_blank(&request.rack_id) {
        return invalid("RackId can't be empty.");
    }

    if request.epoch == 0 {
        if request.rebalance_timeout_ms == -1 {
            return invalid("RebalanceTimeoutMs must be provided in first request.");
        }
        if request.owned_partitions.as_ref().is_none_or(|owned| !owned.is_empty()) {
            return invalid("TopicPartitions must be empty when (re-)joining.");
        }
        if request.topics.is_none() && request.topic_regex.is_none() {
            return invalid("Either SubscribedTopicNames or SubscribedTopicRegex must be non-null when (re-)joining.");
        }
    }

    if request.epoch < STATIC_MEMBER_LEAVE_EPOCH {
        return invalid("MemberEpoch is invalid: it must be at least -2.");
    }
    if request.epoch == STATIC_MEMBER_LEAVE_EPOCH && request.instance_id.is_none() {
        return invalid("InstanceId can't be null.");
    }

    if let Some(name) = &request.assignor
        && ServerSideAssignor::named(name).is_none_or(|assignor| !config.assignors.contains(&assignor))
    {
        let names: Vec<&str> = config.assignors.iter().map(|assignor| assignor.name()).collect();
        let reason = format!("ServerAssignor {name} is not supported. Supported assignors: {}.", names.join(", "));
        return Err(HeartbeatError::new(ErrorCode::UNSUPPORTED_ASSIGNOR, reason));
    }
    Ok(())
}

/// Checks that the group has room for another member.
pub(super) fn check_size(group: &ConsumerGroup, config: &ConsumerGroupConfig) -> Result<(), HeartbeatError> {
    if group.members.len() < config.max_size {
        return Ok(());
    }
    let reason = format!("The consumer group has reached its maximum capacity of {} members.", config.max_size);
    Err(HeartbeatError::new(ErrorCode::GROUP_MAX_SIZE_REACHED, reason))
}

/// Looks up the member that sent the request and validates its epoch, or returns a new member if it is joining. A
/// returning static member takes over its predecessor's records.
fn find(
    change: &mut ConsumerGroupChange,
    request: &ConsumerHeartbeat,
    config: &ConsumerGroupConfig,
) -> Result<ConsumerGroupMember, HeartbeatError> {
    let id = &request.member_id;
    let is_joining = request.epoch == 0;
    let unknown_member = || {
        let reason = format!("Member {id} is not a member of group {}.", request.group_id);
        HeartbeatError::new(ErrorCode::UNKNOWN_MEMBER_ID, reason)
    };

    let predecessor = request.instance_id.as_deref().and_then(|instance| change.group.static_member(instance));
    let predecessor = predecessor.map(|(id, member)| (id.clone(), ConsumerGroupMember::clone(member)));
    match (predecessor, &request.instance_id) {
        (Some((holder, member)), Some(instance)) if holder != *id => {
            if !is_joining {
                let reason = format!("Static member {id} with instance id {instance} was fenced by member {holder}.");
                return Err(HeartbeatError::new(ErrorCode::FENCED_INSTANCE_ID, reason));
            }
            // A static member that is migrating from the classic protocol may replace a predecessor that has not left.
            if member.current.epoch != STATIC_MEMBER_LEAVE_EPOCH && member.subscription.classic.is_none() {
                let reason = format!(
                    "Static member {id} with instance id {instance} cannot join the group because the instance id is \
                     owned by member {holder}."
                );
                return Err(HeartbeatError::new(ErrorCode::UNRELEASED_INSTANCE_ID, reason));
            }
            return Ok(take_over(change, &holder, member, id));
        }
        (None, Some(_)) if !is_joining => return Err(unknown_member()),
        _ => {}
    }

    let Some(member) = change.group.members.get(id) else {
        if !is_joining {
            return Err(unknown_member());
        }
        check_size(&change.group, config)?;
        return Ok(ConsumerGroupMember::default());
    };

    let epoch = member.current.epoch;
    let is_assigned = |partition: &TopicIdPartition| member.current.assigned.contains_key(partition);
    // A member that missed the response with its new epoch still sends the previous one. Accept that unless it claims
    // partitions that are not assigned to it.
    let has_lost_response = request.epoch == member.current.previous_epoch
        && request.owned_partitions.as_ref().is_some_and(|owned| owned.iter().all(is_assigned));
    if is_joining || request.epoch == epoch || has_lost_response {
        return Ok(ConsumerGroupMember::clone(member));
    }

    let reason = format!(
        "The consumer group member has epoch {} and the one known by the group coordinator is {epoch}. The member must \
         abandon all its partitions and rejoin.",
        request.epoch
    );
    Err(HeartbeatError::new(ErrorCode::FENCED_MEMBER_EPOCH, reason))
}

/// Moves the records of a static member to its successor, which keeps the partitions.
pub(super) fn take_over(
    change: &mut ConsumerGroupChange,
    holder: &str,
    member: ConsumerGroupMember,
    successor: &str,
) -> ConsumerGroupMember {
    let target =
        change.group.target_assignment.get(holder).map(|target| PartitionsByTopic::clone(target)).unwrap_or_default();
    change.delete(holder);
    let current = ConsumerMemberAssignment { epoch: 0, previous_epoch: 0, ..member.current };
    change.write(ConsumerGroupRecord::Member(successor.to_owned(), Some(member.subscription.clone())));
    change.write(ConsumerGroupRecord::TargetMember(successor.to_owned(), Some(target)));
    change.write(ConsumerGroupRecord::Current(successor.to_owned(), Some(current.clone())));
    ConsumerGroupMember { subscription: member.subscription, current }
}

/// Updates the member's subscription. Returns whether the group needs a new epoch.
fn subscribe(
    change: &mut ConsumerGroupChange,
    request: &ConsumerHeartbeat,
    previous: &ConsumerGroupMember,
    view: &TopicMetadataSnapshot,
    now: Timestamp,
) -> bool {
    let old = &previous.subscription;
    let preferred = target::preferred_assignor(&change.group);
    let new = ConsumerMemberMetadata {
        instance_id: request.instance_id.clone().or_else(|| old.instance_id.clone()),
        rack_id: request.rack_id.clone().or_else(|| old.rack_id.clone()),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        topics: request.topics.clone().unwrap_or_else(|| old.topics.clone()),
        topic_regex: match &request.topic_regex {
            Some(expression) => Some(expression.clone()).filter(|expression| !expression.is_empty()),
            None => old.topic_regex.clone(),
        },
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => old.rebalance_timeout_ms,
            timeout => timeout,
        },
        assignor: request.assignor.clone().or_else(|| old.assignor.clone()),
        classic: request.classic.clone(),
    };

    let is_new = !change.group.members.contains_key(&request.member_id);
    let mut affects_assignment = is_new || new.topics != old.topics || new.topic_regex != old.topic_regex;
    if is_new || new != *old {
        change.write(ConsumerGroupRecord::Member(request.member_id.clone(), Some(new)));
        change.delete_unused_expressions();
    }

    for (expression, topics) in &view.regex_matches {
        let is_used = |member: &Arc<ConsumerGroupMember>| member.subscription.topic_regex.as_ref() == Some(expression);
        if !change.group.members.values().any(is_used) {
            continue;
        }

        let matches = ResolvedTopicRegex { topics: topics.clone(), resolved_at: now };
        let known = change.group.resolved_regexes.get(expression).map(|known| &known.topics);
        if known == Some(topics) {
            // Only the timestamp changed, so update the cache without writing a record.
            change.group.resolved_regexes.insert(expression.clone(), Arc::new(matches));
        } else {
            affects_assignment = true;
            change.write(ConsumerGroupRecord::Expression(expression.clone(), Some(matches)));
        }
    }

    affects_assignment || preferred != target::preferred_assignor(&change.group)
}

/// Updates the group's topic metadata, and bumps the group epoch if the metadata changed or `is_new_epoch` is set.
fn refresh_topics(change: &mut ConsumerGroupChange, view: &TopicMetadataSnapshot, is_new_epoch: bool, now: Timestamp) {
    let names = change.group.all_subscribed_topics().into_iter();
    let topics = names.filter_map(|name| Some((name.to_owned(), view.topics.get(name).copied()??)));
    change.group.topics = Arc::new(topics.collect());
    let hash = target::metadata_hash(&change.group.topics);
    if is_new_epoch || hash != change.group.metadata_hash {
        change.begin_epoch(hash, now);
    }
}

/// Handles a heartbeat with which a member leaves the group.
fn leave(
    change: &mut ConsumerGroupChange,
    request: &ConsumerHeartbeat,
    config: &ConsumerGroupConfig,
    now: Timestamp,
) -> ConsumerHeartbeatResult {
    // Ignore FENCED_MEMBER_EPOCH, because a leave request does not carry the member's epoch.
    if let Err(error) = find(change, request, config)
        && error.code != ErrorCode::FENCED_MEMBER_EPOCH
    {
        return Err(error);
    }
    let member = change.group.members.get(&request.member_id).cloned().unwrap_or_default();

    if request.epoch == LEAVE_GROUP_EPOCH {
        change.remove(&request.member_id, now);
    } else {
        let current = ConsumerMemberAssignment {
            epoch: STATIC_MEMBER_LEAVE_EPOCH,
            previous_epoch: member.current.epoch,
            ..member.current.clone()
        };
        change.write(ConsumerGroupRecord::Current(request.member_id.clone(), Some(current)));
    }

    let interval_ms = config.heartbeat_interval_ms;
    Ok(ConsumerHeartbeatReply { epoch: request.epoch, interval_ms, assignment: None })
}
