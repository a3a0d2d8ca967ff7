//! StreamsGroupHeartbeat: the request with which an application's threads join, report changes, receive tasks and
//! leave.
//!
//! Rules
//! - Member epoch 0 joins the group, and must include the topology. An existing member keeps its state.
//! - The member's current epoch is accepted. So is its previous epoch if it owns only tasks that are assigned to it,
//!   because the last response may have been lost. Any other epoch gets FENCED_MEMBER_EPOCH, and the member must
//!   rejoin.
//! - Epochs -1 and -2 leave the group. With -2, a static member keeps its tasks until its session times out.
//! - A null field means that the value is unchanged.
//! - The response lists all tasks that the member may run. The lists are null if unchanged, unless the member is
//!   joining or reported its own tasks.
//! - Problems that prevent the topology from running are reported as statuses, not errors, so the member stays in the
//!   group and waits.
//! - The heartbeat interval is short while tasks are moving.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use strandline_common::address::HostPort;
use strandline_common::ids::Timestamp;
use strandline_config::{ConfigValues, split_list, streams as key};
use strandline_metadata::image::ResourceConfigMap;
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::streams_group_heartbeat::{EndpointToPartitions, TopicInfo, Topology};

use super::endpoints::by_endpoint;
use super::group::{StreamsGroup, StreamsGroupChange, StreamsMember};
use super::reconcile;
use super::records::{StreamsGroupRecord, StreamsMemberAssignment, StreamsMemberMetadata};
use super::tasks::{StreamsTaskAssignment, StreamsTaskId, StreamsTaskSet};
use super::topology::{self, TopologyStatus};
use crate::groups::consumer::group::{STATIC_MEMBER_LEAVE_EPOCH, SubscribedTopic};
use crate::groups::consumer::heartbeat::HeartbeatError;
use crate::groups::consumer::target::metadata_hash;
use crate::groups::share::heartbeat::TopicPartitionCounts;
use crate::groups::timeouts::{GroupTimeouts, next_heartbeat_ms};

/// The epoch with which a member leaves.
const LEAVE_GROUP_EPOCH: i32 = -1;

/// The streams group settings that the group coordinator uses.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StreamsGroupConfig {
    /// The session timeout, the heartbeat interval and the assignment interval.
    pub timeouts: GroupTimeouts,
    /// group.streams.max.size
    pub max_size: usize,
    /// The number of standby replicas per stateful task.
    pub standby_replicas: usize,
    /// The upper limit for a group's override of `standby_replicas`.
    max_standbys: usize,
    /// How long an empty group waits for more members.
    pub initial_delay_ms: i64,
    /// How often members report their restore progress.
    pub offset_interval_ms: i64,
    /// The maximum changelog lag at which restored state counts as caught up.
    pub recovery_lag: i64,
    /// The client tags that members must set for rack-aware assignment.
    pub tags: Vec<String>,
}

impl StreamsGroupConfig {
    /// Reads the settings from a broker's configuration.
    pub fn new(values: &ConfigValues) -> StreamsGroupConfig {
        StreamsGroupConfig {
            timeouts: GroupTimeouts::new(values, key::GROUP_TIMES),
            max_size: usize::try_from(values.get(key::MAX_SIZE)).unwrap_or(usize::MAX),
            standby_replicas: usize::try_from(values.get(key::NUM_STANDBY_REPLICAS)).unwrap_or(0),
            max_standbys: usize::try_from(values.get(key::MAX_STANDBY_REPLICAS)).unwrap_or(0),
            initial_delay_ms: values.get(key::INITIAL_REBALANCE_DELAY_MS),
            offset_interval_ms: values.get(key::TASK_OFFSET_INTERVAL_MS),
            recovery_lag: values.get(key::ACCEPTABLE_RECOVERY_LAG),
            tags: values.get(key::RACK_AWARE_ASSIGNMENT_TAGS),
        }
    }

    /// Returns the configuration with a group's own overrides applied.
    pub fn with_overrides(&self, overrides: &ResourceConfigMap) -> StreamsGroupConfig {
        let number = |name: &str| overrides.get(name).and_then(|text| text.trim().parse::<i64>().ok());
        let standbys = number(key::GROUP_NUM_STANDBY_REPLICAS.name()).and_then(|count| usize::try_from(count).ok());
        StreamsGroupConfig {
            timeouts: self.timeouts.with_overrides(overrides),
            standby_replicas: standbys.map_or(self.standby_replicas, |count| count.min(self.max_standbys)),
            initial_delay_ms: number(key::GROUP_INITIAL_REBALANCE_DELAY_MS.name()).unwrap_or(self.initial_delay_ms),
            offset_interval_ms: number(key::GROUP_TASK_OFFSET_INTERVAL_MS.name()).unwrap_or(self.offset_interval_ms),
            recovery_lag: number(key::GROUP_ACCEPTABLE_RECOVERY_LAG.name()).unwrap_or(self.recovery_lag),
            tags: match overrides.get(key::GROUP_RACK_AWARE_ASSIGNMENT_TAGS.name()) {
                Some(text) => split_list(text),
                None => self.tags.clone(),
            },
            ..self.clone()
        }
    }

    /// Returns the configs that affect the assignment, in the form stored in the group's record.
    fn assignment_configs(&self) -> BTreeMap<String, String> {
        let standbys = (key::GROUP_NUM_STANDBY_REPLICAS.name().to_owned(), self.standby_replicas.to_string());
        let tags = (key::GROUP_RACK_AWARE_ASSIGNMENT_TAGS.name().to_owned(), self.tags.join(","));
        BTreeMap::from([standbys, tags])
    }
}

/// A StreamsGroupHeartbeat request. `None`, or -1 for the timeout, means that the value is unchanged.
#[derive(Debug, Clone, Default)]
pub struct StreamsHeartbeat {
    /// The group ID, which is the `application.id`.
    pub group_id: String,
    /// The member ID.
    pub member_id: String,
    /// The member's epoch: 0 to join, and -1 or -2 to leave.
    pub epoch: i32,
    /// The last endpoint epoch that the member received.
    pub endpoint_epoch: i32,
    /// The `group.instance.id` of a static member.
    pub instance_id: Option<String>,
    /// The client's `client.rack`.
    pub rack_id: Option<String>,
    /// How long the member may take to revoke tasks.
    pub rebalance_timeout_ms: i32,
    /// The member's topology, which is sent only when joining.
    pub topology: Option<Topology>,
    /// The tasks that the member currently owns.
    pub owned_tasks: Option<StreamsTaskAssignment>,
    /// The ID of the member's process.
    pub process_id: Option<String>,
    /// The host and port for interactive queries.
    pub endpoint: Option<HostPort>,
    /// The member's client tags.
    pub tags: Option<BTreeMap<String, String>>,
    /// The sum of the restored changelog offsets of each task.
    pub offsets: Option<BTreeMap<StreamsTaskId, i64>>,
    /// The sum of the changelog end offsets of each task.
    pub end_offsets: Option<BTreeMap<StreamsTaskId, i64>>,
    /// Whether the member requests a shutdown of the whole application.
    pub requests_shutdown: bool,
    /// Whether the request version supports the `MISSING_CLIENT_TAGS` status.
    pub knows_tags: bool,
    /// The client's `client.id`.
    pub client_id: String,
    /// The client's address.
    pub client_host: String,
}

/// The response to a heartbeat.
#[derive(Debug, Clone, PartialEq)]
pub struct StreamsHeartbeatReply {
    /// The member's epoch. For a leaving member, the epoch from the request.
    pub epoch: i32,
    /// The time until the next heartbeat is due.
    pub interval_ms: i64,
    /// How often the member should report its restore progress.
    pub offset_interval_ms: i64,
    /// The maximum changelog lag at which restored state counts as caught up.
    pub recovery_lag: i64,
    /// Statuses for the member, such as problems that prevent the topology from running.
    pub statuses: Vec<TopologyStatus>,
    /// All tasks that the member may run, or `None` if they are unchanged.
    pub tasks: Option<StreamsTaskAssignment>,
    /// Increases when an endpoint or its tasks change.
    pub endpoint_epoch: i32,
    /// The partitions hosted at each endpoint, if the member's endpoint epoch is out of date.
    pub endpoints: Option<Vec<EndpointToPartitions>>,
    /// The internal topics that must be created for the topology.
    pub missing_topics: Vec<TopicInfo>,
}

/// The result of a heartbeat.
#[derive(Debug, Clone, PartialEq)]
pub struct StreamsHeartbeatResult(pub Result<StreamsHeartbeatReply, HeartbeatError>);

/// Handles a heartbeat.
///
/// # Errors
/// The error for the client. The caller must then discard `change`.
pub fn heartbeat(
    change: &mut StreamsGroupChange,
    request: &StreamsHeartbeat,
    partition_counts: &TopicPartitionCounts,
    config: &StreamsGroupConfig,
    now: Timestamp,
) -> Result<StreamsHeartbeatReply, HeartbeatError> {
    check(request)?;
    // A negative epoch means that the member is leaving, and epoch 0 that it is joining.
    if request.epoch < 0 {
        return leave(change, request, config, now);
    }

    let id = &request.member_id;
    let was_empty = change.group.members.is_empty();
    let previous = find(change, request, config)?;
    let mut affects_assignment = update_member(change, request, &previous);

    let mut conditions = Vec::new();
    if let Some(topology) = &request.topology {
        conditions.extend(register_topology(change, topology)?);
    }
    affects_assignment |= update_layout(change, partition_counts)?;
    check_tasks(&change.group, request.owned_tasks.as_ref())?;
    record_member_report(change, request);

    // Delay the first assignment, so that members that start together are all included in it.
    if was_empty && config.initial_delay_ms > 0 {
        change.group.soft_state.first_assignment_at = Some(now.saturating_add(config.initial_delay_ms));
    }

    let configs = config.assignment_configs();
    let validated = validated_topology(&change.group);
    let hash = topics_hash(change, partition_counts);
    let current_epoch = &change.group.epoch;
    let has_new_inputs = current_epoch.validated_topology != validated
        || current_epoch.metadata_hash != hash
        || current_epoch.configs != configs;
    if affects_assignment || has_new_inputs {
        change.begin_epoch(now, |epoch| {
            epoch.validated_topology = validated;
            epoch.metadata_hash = hash;
            epoch.configs = configs;
        });
    }

    match change.group.assignment_due_at(config.timeouts.assignment_ms) {
        // Report the delay only to members without tasks. The others keep running theirs.
        Some(due) if due > now && previous.current.assigned.is_empty() => {
            conditions.push(assignment_delayed_status(&change.group))
        }
        Some(due) if due > now => {}
        Some(_) => change.assign(config.standby_replicas, now),
        None => {}
    }

    let member = change.group.members.get(id).cloned().unwrap_or_default();
    let current = reconcile::next(&change.group, id, &member, request.owned_tasks.as_ref());
    if current != member.current {
        change.write(StreamsGroupRecord::Current(id.clone(), Some(current.clone())));
    }

    let has_changed = !current.assigned.has_same_tasks(&previous.current.assigned);
    // A new endpoint epoch makes every member receive the updated mapping from endpoints to partitions.
    if member.metadata.endpoint != previous.metadata.endpoint || (has_changed && member.metadata.endpoint.is_some()) {
        change.group.soft_state.endpoint_epoch += 1;
    }

    let group = &change.group;
    conditions.extend(statuses(group, &member.metadata, request, config));
    let sends_tasks = request.epoch == 0 || has_changed || request.owned_tasks.is_some();
    let missing_topics = match group.soft_state.layout.as_deref() {
        Some(Ok(layout)) => layout.missing_topics.clone(),
        _ => Vec::new(),
    };
    let endpoint_epoch = group.soft_state.endpoint_epoch;
    Ok(StreamsHeartbeatReply {
        epoch: current.epoch,
        interval_ms: interval(group, config, now),
        offset_interval_ms: config.offset_interval_ms,
        recovery_lag: config.recovery_lag,
        statuses: conditions,
        tasks: sends_tasks.then(|| tasks_of(&current)),
        endpoint_epoch,
        endpoints: (endpoint_epoch != request.endpoint_epoch).then(|| by_endpoint(group, partition_counts)),
        missing_topics,
    })
}

fn tasks_of(current: &StreamsMemberAssignment) -> StreamsTaskAssignment {
    let held = &current.assigned;
    let active: StreamsTaskSet = held.active.keys().cloned().collect();
    StreamsTaskAssignment { active, standby: held.standby.clone(), warmup: held.warmup.clone() }
}

/// Returns the heartbeat interval for the response.
fn interval(group: &StreamsGroup, config: &StreamsGroupConfig, now: Timestamp) -> i64 {
    let normal = config.timeouts.heartbeat_ms;
    if matches!(group.soft_state.layout.as_deref(), Some(Err(_))) {
        // A user must create or alter a topic first. Keep the normal interval, because clients give up after two
        // intervals.
        return normal;
    }
    let is_settled =
        group.epoch.number == group.assignment_epoch && group.members.values().all(|member| group.is_settled(member));
    next_heartbeat_ms(group.members.len(), is_settled, now - group.soft_state.changed_at, normal)
}

/// Validates the fields of a request.
fn check(request: &StreamsHeartbeat) -> Result<(), HeartbeatError> {
    let invalid = |reason: &str| Err(HeartbeatError::new(ErrorCode::INVALID_REQUEST, reason));
    let is_blank = |text: &Option<String>| text.as_ref().is_some_and(|text| text.trim().is_empty());

    if request.member_id.trim().is_empty() {
        return invalid("MemberId can't be empty.");
    }
    if request.group_id.trim().is_empty() {
        return invalid("GroupId can't be empty.");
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
        if request.owned_tasks.as_ref().is_none_or(|owned| *owned != StreamsTaskAssignment::default()) {
            return invalid("ActiveTasks, StandbyTasks and WarmupTasks must be empty when (re-)joining.");
        }
        let Some(topology) = &request.topology else {
            return invalid("Topology must be non-null when (re-)joining.");
        };
        if topology.subtopologies.iter().any(|part| !part.source_topic_regex.is_empty()) {
            return invalid("Regular expressions for source topics are not supported yet.");
        }
        let mut changelogs = topology.subtopologies.iter().flat_map(|part| &part.state_changelog_topics);
        if let Some(topic) = changelogs.find(|topic| topic.partitions != 0) {
            let reason = format!(
                "Changelog topic {} must have an undefined partition count, but it is set to {}.",
                topic.name, topic.partitions
            );
            return Err(HeartbeatError::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, reason));
        }
    } else if request.topology.is_some() {
        return invalid("Topology can only be provided when (re-)joining.");
    }

    if request.epoch < STATIC_MEMBER_LEAVE_EPOCH {
        return invalid("MemberEpoch is invalid: it must be at least -2.");
    }
    if request.epoch == STATIC_MEMBER_LEAVE_EPOCH && request.instance_id.is_none() {
        return invalid("InstanceId can't be null.");
    }
    Ok(())
}

/// Looks up the member that sent the request and validates its epoch, or returns a new member if it is joining. A
/// returning static member takes over its predecessor's records.
fn find(
    change: &mut StreamsGroupChange,
    request: &StreamsHeartbeat,
    config: &StreamsGroupConfig,
) -> Result<StreamsMember, HeartbeatError> {
    let id = &request.member_id;
    let is_joining = request.epoch == 0;

    let predecessor = request.instance_id.as_deref().and_then(|instance| change.group.static_member(instance));
    let predecessor = predecessor.map(|(id, member)| (id.clone(), StreamsMember::clone(member)));
    if let (Some((holder, member)), Some(instance)) = (predecessor, &request.instance_id)
        && holder != *id
    {
        if !is_joining {
            let reason = format!("Static member {id} with instance id {instance} was fenced by member {holder}.");
            return Err(HeartbeatError::new(ErrorCode::FENCED_INSTANCE_ID, reason));
        }
        if member.current.epoch != STATIC_MEMBER_LEAVE_EPOCH {
            let reason = format!(
                "Static member {id} with instance id {instance} cannot join the group because the instance id is owned by \
                 member {holder}."
            );
            return Err(HeartbeatError::new(ErrorCode::UNRELEASED_INSTANCE_ID, reason));
        }
        return Ok(take_over(change, &holder, member, id));
    }

    let Some(member) = change.group.members.get(id) else {
        if !is_joining {
            let reason = format!("Member {id} is not a member of group {}.", request.group_id);
            return Err(HeartbeatError::new(ErrorCode::UNKNOWN_MEMBER_ID, reason));
        }
        if change.group.members.len() >= config.max_size {
            let reason = format!("The streams group has reached its maximum capacity of {} members.", config.max_size);
            return Err(HeartbeatError::new(ErrorCode::GROUP_MAX_SIZE_REACHED, reason));
        }
        return Ok(StreamsMember::default());
    };

    let StreamsMemberAssignment { epoch, previous_epoch, assigned, .. } = &member.current;
    // A member that missed the response with its new epoch still sends the previous one. Accept that unless it claims
    // tasks that are not assigned to it.
    let has_lost_response = request.epoch == *previous_epoch
        && request.owned_tasks.as_ref().is_some_and(|owned| {
            owned.active.iter().all(|task| assigned.active.contains_key(task))
                && owned.standby.is_subset(&assigned.standby)
                && owned.warmup.is_subset(&assigned.warmup)
        });
    if is_joining || request.epoch == *epoch || has_lost_response {
        return Ok(StreamsMember::clone(member));
    }

    let reason = format!(
        "The streams group member has epoch {} and the one known by the group coordinator is {epoch}. The member must \
         abandon all its tasks and rejoin.",
        request.epoch
    );
    Err(HeartbeatError::new(ErrorCode::FENCED_MEMBER_EPOCH, reason))
}

/// Moves the records of a static member to its successor, which keeps the tasks.
fn take_over(change: &mut StreamsGroupChange, holder: &str, member: StreamsMember, successor: &str) -> StreamsMember {
    let target = change
        .group
        .target_assignment
        .get(holder)
        .map(|target| StreamsTaskAssignment::clone(target))
        .unwrap_or_default();
    let restored = change.group.soft_state.restore_progress.get(holder).cloned();
    change.delete(holder);

    let current = StreamsMemberAssignment { epoch: 0, previous_epoch: 0, ..member.current };
    change.write(StreamsGroupRecord::Member(successor.to_owned(), Some(member.metadata.clone())));
    change.write(StreamsGroupRecord::TargetMember(successor.to_owned(), Some(target)));
    change.write(StreamsGroupRecord::Current(successor.to_owned(), Some(current.clone())));
    change.group.soft_state.restore_progress.extend(restored.map(|restored| (successor.to_owned(), restored)));
    StreamsMember { metadata: member.metadata, current }
}

/// Updates the member's metadata. Returns whether the group needs a new epoch.
fn update_member(change: &mut StreamsGroupChange, request: &StreamsHeartbeat, previous: &StreamsMember) -> bool {
    let old = &previous.metadata;
    let new = StreamsMemberMetadata {
        instance_id: request.instance_id.clone().or_else(|| old.instance_id.clone()),
        rack_id: request.rack_id.clone().or_else(|| old.rack_id.clone()),
        client_id: request.client_id.clone(),
        client_host: request.client_host.clone(),
        rebalance_timeout_ms: match request.rebalance_timeout_ms {
            -1 => old.rebalance_timeout_ms,
            timeout => timeout,
        },
        topology_epoch: request.topology.as_ref().map_or(old.topology_epoch, |topology| topology.epoch),
        process_id: request.process_id.clone().unwrap_or_else(|| old.process_id.clone()),
        // When a member rejoins, a missing endpoint means that it has none, not that it is unchanged.
        endpoint: if request.epoch == 0 {
            request.endpoint.clone()
        } else {
            request.endpoint.clone().or_else(|| old.endpoint.clone())
        },
        tags: request.tags.clone().unwrap_or_else(|| old.tags.clone()),
    };

    let is_new = !change.group.members.contains_key(&request.member_id);
    let assignment_inputs = |member: &StreamsMemberMetadata| {
        let StreamsMemberMetadata { rack_id, tags, process_id, topology_epoch, .. } = member.clone();
        (rack_id, tags, process_id, topology_epoch)
    };
    // A restarted static member may report a new client ID or host, which must not cause a rebalance.
    let has_changed =
        if new.instance_id.is_some() { assignment_inputs(&new) != assignment_inputs(old) } else { new != *old };
    let needs_epoch = is_new || has_changed;

    if is_new || new != *old {
        change.write(StreamsGroupRecord::Member(request.member_id.clone(), Some(new)));
    }
    needs_epoch
}

/// Stores the member's topology if the group has none, and otherwise validates it against the group's. Returns a status
/// if it is stale.
fn register_topology(
    change: &mut StreamsGroupChange,
    topology: &Topology,
) -> Result<Option<TopologyStatus>, HeartbeatError> {
    let requested = topology::sorted(topology.clone());
    match change.group.topology.as_deref() {
        None => change.write(StreamsGroupRecord::Topology(Some(requested))),
        Some(current) if current.epoch > requested.epoch => {
            let text = format!(
                "The member's topology epoch {} is behind the group's topology epoch {}.",
                requested.epoch, current.epoch
            );
            return Ok(Some(TopologyStatus { code: topology::STALE_TOPOLOGY, text }));
        }
        Some(current) if topology::sorted(current.clone()) != requested => {
            let reason = "The topology differs from that of the group. To run a changed program, use another \
                          application.id, or delete the group.";
            return Err(HeartbeatError::new(ErrorCode::INVALID_REQUEST, reason));
        }
        Some(_) => {}
    }
    Ok(None)
}

/// Recomputes the topology's tasks from the current topic metadata. Returns whether they changed.
fn update_layout(
    change: &mut StreamsGroupChange,
    partition_counts: &TopicPartitionCounts,
) -> Result<bool, HeartbeatError> {
    let Some(topology) = change.group.topology.clone() else { return Ok(false) };
    // The topology may have been set after the topics were looked up. The next heartbeat then repeats the lookup.
    if !topology::topics(&topology).into_iter().all(|topic| partition_counts.contains_key(topic)) {
        return Ok(false);
    }

    let layout = topology::configure(&topology, partition_counts)?;
    let tasks = |layout: &Result<topology::ConfiguredTopology, TopologyStatus>| {
        layout.as_ref().ok().map(|layout| layout.task_counts.clone())
    };
    let has_changed = change.group.soft_state.layout.as_deref().is_some_and(|known| tasks(known) != tasks(&layout));
    change.group.soft_state.layout = Some(Arc::new(layout));
    Ok(has_changed)
}

fn validated_topology(group: &StreamsGroup) -> i32 {
    match (group.layout(), &group.topology, &group.soft_state.layout) {
        (Some(_), Some(topology), _) => topology.epoch,
        // The topics are not known yet.
        (_, _, None) => group.epoch.validated_topology,
        _ => -1,
    }
}

fn topics_hash(change: &StreamsGroupChange, sizes: &TopicPartitionCounts) -> i64 {
    let names = change.topics();
    if !names.iter().all(|name| sizes.contains_key(name)) {
        return change.group.epoch.metadata_hash;
    }

    let topics = names.into_iter().filter_map(|name| {
        let topic = sizes.get(&name).copied().flatten()?;
        Some((name, topic))
    });
    metadata_hash(&topics.collect::<BTreeMap<String, SubscribedTopic>>())
}

/// Checks that every task that a member reports owning exists in the topology.
fn check_tasks(group: &StreamsGroup, owned: Option<&StreamsTaskAssignment>) -> Result<(), HeartbeatError> {
    let (Some(layout), Some(owned)) = (group.layout(), owned) else { return Ok(()) };
    let exists = |task: &&StreamsTaskId| {
        layout.task_counts.get(&task.subtopology).is_some_and(|count| (0..*count).contains(&task.partition))
    };

    let mut tasks = owned.active.iter().chain(owned.standby.iter()).chain(owned.warmup.iter());
    match tasks.find(|task| !exists(task)) {
        Some(task) => {
            let reason = format!("Task {}_{} does not exist in the topology.", task.subtopology, task.partition);
            Err(HeartbeatError::new(ErrorCode::INVALID_REQUEST, reason))
        }
        None => Ok(()),
    }
}

/// Stores a member's restore progress and any shutdown request.
fn record_member_report(change: &mut StreamsGroupChange, request: &StreamsHeartbeat) {
    let id = &request.member_id;
    let soft = &mut change.group.soft_state;
    if request.offsets.is_some() || request.end_offsets.is_some() {
        let restored = Arc::make_mut(soft.restore_progress.entry(id.clone()).or_default());
        if let Some(offsets) = &request.offsets {
            restored.offsets.clone_from(offsets);
        }
        if let Some(ends) = &request.end_offsets {
            restored.end_offsets.clone_from(ends);
        }
    }

    if request.requests_shutdown {
        soft.shutdown_requested_by = Some(id.clone());
    }
}

fn assignment_delayed_status(group: &StreamsGroup) -> TopologyStatus {
    let cause =
        if group.soft_state.first_assignment_at.is_some() { "initial rebalance delay" } else { "assignment interval" };
    let text = format!("Assignment delayed due to the configured {cause}.");
    TopologyStatus { code: topology::ASSIGNMENT_DELAYED, text }
}

/// Returns the statuses for a member: topic problems, a requested shutdown and missing client tags.
fn statuses(
    group: &StreamsGroup,
    metadata: &StreamsMemberMetadata,
    request: &StreamsHeartbeat,
    config: &StreamsGroupConfig,
) -> Vec<TopologyStatus> {
    let mut conditions = Vec::new();
    match group.soft_state.layout.as_deref() {
        Some(Ok(layout)) if !layout.missing_topics.is_empty() => {
            let names = topology::summarize_names(layout.missing_topics.iter().map(|topic| &*topic.name));
            let text = format!("Internal topics are missing: {names}");
            conditions.push(TopologyStatus { code: topology::MISSING_INTERNAL_TOPICS, text });
        }
        Some(Err(condition)) => conditions.push(condition.clone()),
        _ => {}
    }

    if let Some(member) = &group.soft_state.shutdown_requested_by {
        let text = format!(
            "Streams group member {member} encountered a fatal error and requested a shutdown for the entire application."
        );
        conditions.push(TopologyStatus { code: topology::SHUTDOWN_APPLICATION, text });
    }

    let missing_tags: BTreeSet<&str> =
        config.tags.iter().map(String::as_str).filter(|tag| !metadata.tags.contains_key(*tag)).collect();
    if request.knows_tags && !missing_tags.is_empty() {
        let names = missing_tags.into_iter().collect::<Vec<_>>().join(", ");
        let text = format!(
            "Missing required client tags for rack-aware standby assignment: [{names}]. Configure them via \
             'client.tag.<tagKey>' in your Streams config."
        );
        conditions.push(TopologyStatus { code: topology::MISSING_CLIENT_TAGS, text });
    }
    conditions
}

/// Handles a heartbeat with which a member leaves the group.
fn leave(
    change: &mut StreamsGroupChange,
    request: &StreamsHeartbeat,
    config: &StreamsGroupConfig,
    now: Timestamp,
) -> Result<StreamsHeartbeatReply, HeartbeatError> {
    // Ignore FENCED_MEMBER_EPOCH, because a leave request does not carry the member's epoch.
    if let Err(error) = find(change, request, config)
        && error.code != ErrorCode::FENCED_MEMBER_EPOCH
    {
        return Err(error);
    }

    let id = &request.member_id;
    if request.requests_shutdown {
        change.group.soft_state.shutdown_requested_by = Some(id.clone());
    }
    if request.epoch == LEAVE_GROUP_EPOCH {
        change.remove(id, now);
    } else if let Some(member) = change.group.members.get(id) {
        let epoch = STATIC_MEMBER_LEAVE_EPOCH;
        let previous_epoch = member.current.epoch;
        let current = StreamsMemberAssignment { epoch, previous_epoch, ..member.current.clone() };
        change.write(StreamsGroupRecord::Current(id.clone(), Some(current)));
    }

    Ok(StreamsHeartbeatReply {
        epoch: request.epoch,
        interval_ms: config.timeouts.heartbeat_ms,
        offset_interval_ms: config.offset_interval_ms,
        recovery_lag: config.recovery_lag,
        statuses: Vec::new(),
        tasks: None,
        endpoint_epoch: change.group.soft_state.endpoint_epoch,
        endpoints: None,
        missing_topics: Vec::new(),
    })
}
