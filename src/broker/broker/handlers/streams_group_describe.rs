//! StreamsGroupDescribe (key 89): returns the state, topology and members of streams groups (KIP-1071).
//!
//! Versions 0-1 are served.
//!   1  the assignor name, and a topology description (never available, because it requires a plug-in)
//!
//! Rules
//!   other types    GROUP_ID_NOT_FOUND for a group that is not a streams group
//!   topics         TOPIC_AUTHORIZATION_FAILED if the topology contains a topic that the client may not describe

use std::collections::BTreeMap;

use strandline_coordinator::GroupCoordinatorShard;
use strandline_coordinator::groups::streams::group::{StreamsMember, TaskRestoreProgress};
use strandline_coordinator::groups::streams::tasks::{StreamsTaskAssignment, StreamsTaskId, ids};
use strandline_coordinator::groups::streams::{StreamsGroup, records, topology};
use strandline_protocol::Str;
use strandline_protocol::acl::Operation;
use strandline_protocol::messages::streams_group_describe::{
    Assignment, DescribedGroup, DescribedSubtopology, DescribedTopology, Member, StreamsGroupDescribeRequest,
    StreamsGroupDescribeResponse,
};
use strandline_protocol::messages::streams_group_heartbeat::{Subtopology, TaskOffset, TopicInfo};

use super::{ApiHandlerOutcome, RequestContext, found_groups};
use crate::access::authorizer::AuthorizerResource;
use crate::coordinators::GroupCoordinator;

/// The name of the assignor.
const ASSIGNOR: &str = "sticky";
/// The status code for a topology description that is not stored.
const NOT_STORED: i8 = 1;

pub(super) async fn handle(
    groups: &GroupCoordinator,
    context: &RequestContext,
    request: StreamsGroupDescribeRequest,
) -> ApiHandlerOutcome<StreamsGroupDescribeResponse> {
    let get_group = |shard: &GroupCoordinatorShard, group_id: &str| shard.streams_group(group_id).cloned();
    let may_describe_topics = |group: &_| may_describe_topics(context, group);
    let found = found_groups::find(groups, request.group_ids, "streams", get_group, may_describe_topics).await;

    let described = found.into_iter().map(|(group_id, group)| match group {
        Err((error_code, error_message)) => {
            DescribedGroup { error_code, error_message, group_id, ..Default::default() }
        }
        Ok(group) => DescribedGroup {
            authorized_operations: context
                .operations(AuthorizerResource::group(&group_id), request.include_authorized_operations),
            topology_description_status: if request.include_topology_description { NOT_STORED } else { 0 },
            ..describe(&group)
        },
    });
    ApiHandlerOutcome::Reply(StreamsGroupDescribeResponse { groups: described.collect(), ..Default::default() })
}

fn may_describe_topics(context: &RequestContext, group: &StreamsGroup) -> bool {
    let topics = group.topology.as_deref().map(topology::topics).into_iter().flatten();
    topics.into_iter().all(|name| context.may(Operation::Describe, AuthorizerResource::topic(name)))
}

fn describe(group: &StreamsGroup) -> DescribedGroup {
    DescribedGroup {
        group_id: Str::from(group.group_id.as_str()),
        group_state: Str::from(group.state_name()),
        group_epoch: group.epoch.number,
        assignment_epoch: group.assignment_epoch,
        topology: group.topology.as_ref().map(|topology| DescribedTopology {
            epoch: topology.epoch,
            // Without a valid layout, the partition counts are unknown.
            subtopologies: matches!(group.soft_state.layout.as_deref(), Some(Ok(_)))
                .then(|| topology.subtopologies.iter().map(subtopology).collect()),
        }),
        members: group.members.iter().map(|(id, member)| describe_member(group, id, member)).collect(),
        assignor_name: Some(Str::from_static(ASSIGNOR)),
        ..Default::default()
    }
}

fn describe_member(group: &StreamsGroup, id: &str, member: &StreamsMember) -> Member {
    let thread = &member.metadata;
    let current = &member.current;
    let restored = group
        .soft_state
        .restore_progress
        .get(id)
        .map(|restored| TaskRestoreProgress::clone(restored))
        .unwrap_or_default();

    // The assignment includes tasks that are still being revoked.
    let owned = [&current.assigned, &current.revoked];
    let sorted_ids = |mut tasks: Vec<&StreamsTaskId>| {
        tasks.sort();
        tasks.dedup();
        ids(tasks.into_iter())
    };
    let current_assignment = Assignment {
        active_tasks: sorted_ids(owned.iter().flat_map(|tasks| tasks.active.keys()).collect()),
        standby_tasks: sorted_ids(owned.iter().flat_map(|tasks| tasks.standby.iter()).collect()),
        warmup_tasks: sorted_ids(owned.iter().flat_map(|tasks| tasks.warmup.iter()).collect()),
    };

    Member {
        member_id: Str::from(id),
        member_epoch: current.epoch,
        instance_id: thread.instance_id.as_deref().map(Str::from),
        rack_id: thread.rack_id.as_deref().map(Str::from),
        client_id: Str::from(thread.client_id.as_str()),
        client_host: Str::from(thread.client_host.as_str()),
        topology_epoch: thread.topology_epoch,
        process_id: Str::from(thread.process_id.as_str()),
        user_endpoint: thread.endpoint.as_ref().map(records::endpoint),
        client_tags: records::to_key_values(&thread.tags),
        task_offsets: offsets(&restored.offsets),
        task_end_offsets: offsets(&restored.end_offsets),
        assignment: current_assignment,
        target_assignment: group.target_assignment.get(id).map(|target| assignment(target)).unwrap_or_default(),
        is_classic: false,
    }
}

fn subtopology(part: &Subtopology) -> DescribedSubtopology {
    let sorted = |names: &[Str]| {
        let mut names = names.to_vec();
        names.sort();
        names
    };
    let by_name = |topics: &[TopicInfo]| {
        let mut topics = topics.to_vec();
        topics.sort_by(|left, right| left.name.cmp(&right.name));
        topics
    };

    DescribedSubtopology {
        subtopology_id: part.subtopology_id.clone(),
        source_topics: sorted(&part.source_topics),
        repartition_sink_topics: sorted(&part.repartition_sink_topics),
        state_changelog_topics: by_name(&part.state_changelog_topics),
        repartition_source_topics: by_name(&part.repartition_source_topics),
    }
}

fn assignment(tasks: &StreamsTaskAssignment) -> Assignment {
    Assignment {
        active_tasks: tasks.active.ids(),
        standby_tasks: tasks.standby.ids(),
        warmup_tasks: tasks.warmup.ids(),
    }
}

fn offsets(offsets: &BTreeMap<StreamsTaskId, i64>) -> Vec<TaskOffset> {
    let offset = |(task, offset): (&StreamsTaskId, &i64)| TaskOffset {
        subtopology_id: (&*task.subtopology).into(),
        partition: task.partition,
        offset: *offset,
    };
    offsets.iter().map(offset).collect()
}
