//! Derives the partition count of each topic in a topology, and finds the topics that are missing.
//!
//! A topology names its internal topics, but usually leaves their partition counts to be derived from its source
//! topics:
//!
//! - A repartition topic gets the highest partition count among the sources of the subtopology that writes it, unless
//!   the topology sets a count.
//! - Copartitioned topics must have the same partition count. External source topics take precedence over repartition
//!   topics.
//! - A subtopology has as many tasks as its largest source topic has partitions.
//! - A changelog topic has one partition per task.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use strandline_protocol::ErrorCode;
use strandline_protocol::messages::streams_group_heartbeat::{Subtopology, TopicInfo, Topology};

use crate::groups::consumer::heartbeat::HeartbeatError;
use crate::groups::share::heartbeat::TopicPartitionCounts;

/// A Kafka Streams status, such as a reason why the topology cannot run yet. It is not an error, so the member stays in
/// the group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopologyStatus {
    /// Kafka's status code.
    pub code: i8,
    /// The status message.
    pub text: String,
}

/// The member has an older topology than the group.
pub const STALE_TOPOLOGY: i8 = 0;
const MISSING_SOURCE_TOPICS: i8 = 1;
const INCORRECTLY_PARTITIONED_TOPICS: i8 = 2;
/// Internal topics, which the broker creates, do not exist yet.
pub const MISSING_INTERNAL_TOPICS: i8 = 3;
/// A member requested a shutdown of the whole application.
pub const SHUTDOWN_APPLICATION: i8 = 4;
/// The assignment is delayed by the initial rebalance delay or the assignment interval.
pub const ASSIGNMENT_DELAYED: i8 = 5;
/// The member is missing client tags that the group's config requires.
pub const MISSING_CLIENT_TAGS: i8 = 6;

/// A topology's task counts, and the internal topics that must be created for it.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ConfiguredTopology {
    /// The number of tasks in each subtopology.
    pub task_counts: BTreeMap<Arc<str>, i32>,
    /// The subtopologies that have changelog topics.
    pub stateful_subtopologies: BTreeSet<Arc<str>>,
    /// The internal topics to create, with their partition counts.
    pub missing_topics: Vec<TopicInfo>,
}

/// Returns all topics that a topology uses.
pub fn topics(topology: &Topology) -> BTreeSet<&str> {
    let mut topics = BTreeSet::new();
    for subtopology in &topology.subtopologies {
        topics.extend(subtopology.source_topics.iter().chain(&subtopology.repartition_sink_topics).map(|name| &**name));
        topics.extend(
            subtopology
                .repartition_source_topics
                .iter()
                .chain(&subtopology.state_changelog_topics)
                .map(|topic| &*topic.name),
        );
    }
    topics
}

/// Returns the topics that the tasks of a subtopology read.
pub fn sources(subtopology: &Subtopology) -> impl Iterator<Item = &str> {
    subtopology
        .source_topics
        .iter()
        .map(|name| &**name)
        .chain(subtopology.repartition_source_topics.iter().map(|topic| &*topic.name))
}

/// Sorts a topology into a canonical order, so that equivalent topologies compare equal.
pub fn sorted(mut topology: Topology) -> Topology {
    topology.subtopologies.sort_by(|one, other| one.subtopology_id.cmp(&other.subtopology_id));
    for subtopology in &mut topology.subtopologies {
        for topic in subtopology.state_changelog_topics.iter_mut().chain(&mut subtopology.repartition_source_topics) {
            topic.topic_configs.sort_by(|one, other| one.key.cmp(&other.key));
        }
        subtopology.state_changelog_topics.sort_by(|one, other| one.name.cmp(&other.name));
        subtopology.repartition_sink_topics.sort();
    }
    topology
}

fn invalid(reason: impl Into<String>) -> HeartbeatError {
    HeartbeatError::new(ErrorCode::STREAMS_INVALID_TOPOLOGY, reason)
}

/// Derives a topology's tasks and internal topics. The inner error is a status that explains why the topology cannot
/// run yet.
///
/// # Errors
/// STREAMS_INVALID_TOPOLOGY.
pub fn configure(
    topology: &Topology,
    sizes: &TopicPartitionCounts,
) -> Result<Result<ConfiguredTopology, TopologyStatus>, HeartbeatError> {
    let existing = |name: &str| sizes.get(name).copied().flatten().map(|topic| topic.partitions);
    let subtopologies = &topology.subtopologies;

    let missing: BTreeSet<&str> = subtopologies
        .iter()
        .flat_map(|subtopology| &subtopology.source_topics)
        .map(|name| &**name)
        .filter(|name| existing(name).is_none())
        .collect();
    if !missing.is_empty() {
        let text = format!("Source topics {} are missing.", summarize_names(missing.into_iter()));
        return Ok(Err(TopologyStatus { code: MISSING_SOURCE_TOPICS, text }));
    }

    let mut partition_counts = repartition_counts(subtopologies, &existing)?;
    for subtopology in subtopologies {
        for group in &subtopology.copartition_groups {
            let names = copartitioned_topics(subtopology, &group.source_topics, &group.repartition_source_topics)
                .ok_or_else(|| invalid("A copartition group names a topic that its subtopology lacks."))?;
            if let Err(text) = copartition(&names, subtopologies, &existing, &mut partition_counts) {
                return Ok(Err(TopologyStatus { code: INCORRECTLY_PARTITIONED_TOPICS, text }));
            }
        }
    }

    let mut layout = ConfiguredTopology::default();
    let mut internal: BTreeMap<&str, TopicInfo> = BTreeMap::new();
    for subtopology in subtopologies {
        let counts =
            sources(subtopology).filter_map(|name| existing(name).or_else(|| partition_counts.get(name).copied()));
        let tasks = counts
            .max()
            .ok_or_else(|| invalid(format!("Subtopology {} has no source topic.", subtopology.subtopology_id)))?;

        let id: Arc<str> = (*subtopology.subtopology_id).into();
        if !subtopology.state_changelog_topics.is_empty() {
            layout.stateful_subtopologies.insert(id.clone());
        }
        layout.task_counts.insert(id, tasks);

        for topic in &subtopology.repartition_source_topics {
            let partitions = partition_counts.get(&*topic.name).copied().unwrap_or(topic.partitions);
            internal.insert(&topic.name, TopicInfo { partitions, ..topic.clone() });
        }
        for topic in &subtopology.state_changelog_topics {
            internal.insert(&topic.name, TopicInfo { partitions: tasks, ..topic.clone() });
        }
    }

    for (name, topic) in internal {
        match existing(name) {
            None => layout.missing_topics.push(topic),
            Some(actual) if actual != topic.partitions => {
                let text = format!(
                    "Existing topic {name} has different number of partitions: expected {}, found {actual}",
                    topic.partitions
                );
                return Ok(Err(TopologyStatus { code: INCORRECTLY_PARTITIONED_TOPICS, text }));
            }
            Some(_) => {}
        }
    }
    Ok(Ok(layout))
}

/// Returns the names of a copartition group's topics, given their indexes among the subtopology's source topics and
/// repartition source topics. Returns `None` if an index is out of range.
fn copartitioned_topics(
    subtopology: &Subtopology,
    source_indexes: &[i16],
    repartition_indexes: &[i16],
) -> Option<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for index in source_indexes {
        let name = subtopology.source_topics.get(usize::try_from(*index).ok()?)?;
        names.insert(name.to_string());
    }
    for index in repartition_indexes {
        let topic = subtopology.repartition_source_topics.get(usize::try_from(*index).ok()?)?;
        names.insert(topic.name.to_string());
    }
    Some(names)
}

/// Returns the partition count of each repartition topic, before copartitioning is enforced.
fn repartition_counts(
    subtopologies: &[Subtopology],
    existing: &impl Fn(&str) -> Option<i32>,
) -> Result<BTreeMap<String, i32>, HeartbeatError> {
    let mut partition_counts: BTreeMap<String, i32> = BTreeMap::new();
    let repartition_topics = subtopologies.iter().flat_map(|subtopology| &subtopology.repartition_source_topics);
    for topic in repartition_topics.filter(|topic| topic.partitions != 0) {
        partition_counts.insert(topic.name.to_string(), topic.partitions);
    }

    // A repartition topic without an explicit count inherits the largest count among its writer's source topics. Those
    // may be repartition topics too, so repeat until all counts are known.
    loop {
        let mut is_complete = true;
        let mut has_progress = false;
        for subtopology in subtopologies {
            let internal = subtopology
                .repartition_source_topics
                .iter()
                .filter_map(|topic| partition_counts.get(&*topic.name).copied());
            let count = internal.chain(subtopology.source_topics.iter().filter_map(|name| existing(name))).max();
            for sink in &subtopology.repartition_sink_topics {
                match count {
                    _ if partition_counts.contains_key(&**sink) => {}
                    Some(count) => {
                        partition_counts.insert(sink.to_string(), count);
                        has_progress = true;
                    }
                    None => is_complete = false,
                }
            }
        }

        if is_complete {
            break;
        }
        if !has_progress {
            return Err(invalid("The numbers of partitions of the repartition topics depend on each other."));
        }
    }

    let mut sources = subtopologies.iter().flat_map(|subtopology| &subtopology.repartition_source_topics);
    match sources.find(|topic| !partition_counts.contains_key(&*topic.name)) {
        Some(topic) => Err(invalid(format!("No subtopology writes to the repartition topic {}.", topic.name))),
        None => Ok(partition_counts),
    }
}

/// Enforces copartitioning: sets the repartition topics in `names` to the same partition count as the other topics.
fn copartition(
    names: &BTreeSet<String>,
    subtopologies: &[Subtopology],
    existing: &impl Fn(&str) -> Option<i32>,
    partition_counts: &mut BTreeMap<String, i32>,
) -> Result<(), String> {
    let internal = || subtopologies.iter().flat_map(|subtopology| &subtopology.repartition_source_topics);
    let fixed: BTreeMap<&str, i32> =
        internal().filter(|topic| topic.partitions != 0).map(|topic| (&*topic.name, topic.partitions)).collect();
    let count = |name: &str| existing(name).or_else(|| partition_counts.get(name).copied()).unwrap_or(0);

    let (repartition, external): (Vec<&String>, Vec<&String>) =
        names.iter().partition(|name| internal().any(|topic| *topic.name == ***name));
    let mismatch_message = |topics: &mut dyn Iterator<Item = &str>| {
        let counts: Vec<String> = topics.map(|name| format!("{name}={}", count(name))).collect();
        format!("Following topics do not have the same number of partitions: [{}]", counts.join(", "))
    };

    // The group does not manage external topics, so their count takes precedence. Explicit counts come next.
    let required_count = if !external.is_empty() {
        common_count(external.iter().map(|name| count(name)))
            .ok_or_else(|| mismatch_message(&mut external.iter().map(|name| name.as_str())))?
    } else if !fixed.is_empty() {
        common_count(fixed.values().copied()).ok_or_else(|| mismatch_message(&mut fixed.keys().copied()))?
    } else {
        repartition.iter().map(|name| count(name)).max().unwrap_or(0)
    };

    for name in repartition {
        if let Some(fixed) = fixed.get(name.as_str()).filter(|fixed| **fixed != required_count) {
            return Err(format!(
                "Number of partitions [{fixed}] of repartition topic [{name}] doesn't match number of partitions \
                 [{required_count}] of the source topic."
            ));
        }
        partition_counts.insert(name.clone(), required_count);
    }
    Ok(())
}

/// Returns the common value of all counts, or `None` if they differ.
fn common_count(mut counts: impl Iterator<Item = i32>) -> Option<i32> {
    let first = counts.next()?;
    counts.all(|count| count == first).then_some(first)
}

/// Formats up to three names, followed by the number of names omitted.
pub fn summarize_names<'a>(names: impl Iterator<Item = &'a str>) -> String {
    let names: Vec<&str> = names.collect();
    let (shown, left) = names.split_at(names.len().min(3));
    match left.len() {
        0 => shown.join(", "),
        left => format!("{} and {left} more", shown.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use strandline_common::ids::Uuid;
    use strandline_protocol::messages::streams_group_heartbeat::CopartitionGroup;

    use super::*;
    use crate::groups::consumer::group::SubscribedTopic;

    fn info(name: &str, partitions: i32) -> TopicInfo {
        TopicInfo { name: name.into(), partitions, ..TopicInfo::default() }
    }

    fn sizes(topics: &[(&str, i32)]) -> TopicPartitionCounts {
        let topic = |(name, partitions): &(&str, i32)| {
            ((*name).to_owned(), Some(SubscribedTopic { id: Uuid([1; 16]), partitions: *partitions }))
        };
        topics.iter().map(topic).collect()
    }

    /// Returns the topology of Kafka's word count example.
    fn word_count() -> Topology {
        let split = Subtopology {
            subtopology_id: "0".into(),
            source_topics: vec!["lines".into()],
            repartition_sink_topics: vec!["words".into()],
            ..Subtopology::default()
        };
        let count = Subtopology {
            subtopology_id: "1".into(),
            repartition_source_topics: vec![info("words", 0)],
            state_changelog_topics: vec![info("counts", 0)],
            ..Subtopology::default()
        };
        Topology { epoch: 0, subtopologies: vec![split, count] }
    }

    fn missing(layout: &ConfiguredTopology) -> Vec<(&str, i32)> {
        layout.missing_topics.iter().map(|topic| (&*topic.name, topic.partitions)).collect()
    }

    #[test]
    fn internal_topics_inherit_source_topic_partition_counts() {
        let layout = configure(&word_count(), &sizes(&[("lines", 3)])).unwrap().unwrap();
        assert_eq!(layout.task_counts.values().copied().collect::<Vec<_>>(), [3, 3]);
        assert_eq!(layout.stateful_subtopologies.iter().map(|id| &**id).collect::<Vec<_>>(), ["1"]);
        assert_eq!(missing(&layout), [("counts", 3), ("words", 3)]);
        let all = sizes(&[("lines", 3), ("words", 3), ("counts", 3)]);
        assert_eq!(missing(&configure(&word_count(), &all).unwrap().unwrap()), []);
        let mut fixed = word_count();
        fixed.subtopologies[1].repartition_source_topics[0].partitions = 5;
        assert_eq!(
            missing(&configure(&fixed, &sizes(&[("lines", 3)])).unwrap().unwrap()),
            [("counts", 5), ("words", 5)]
        );
    }

    #[test]
    fn missing_or_mispartitioned_topics_are_reported_as_statuses() {
        let none = configure(&word_count(), &TopicPartitionCounts::new()).unwrap().unwrap_err();
        assert_eq!((none.code, &*none.text), (MISSING_SOURCE_TOPICS, "Source topics lines are missing."));
        let wrong = configure(&word_count(), &sizes(&[("lines", 3), ("counts", 2)])).unwrap().unwrap_err();
        assert_eq!(wrong.code, INCORRECTLY_PARTITIONED_TOPICS);
        assert!(wrong.text.ends_with("expected 3, found 2"), "{}", wrong.text);
    }

    #[test]
    fn copartitioned_topics_get_the_same_partition_count() {
        let mut join = word_count();
        join.subtopologies[1].source_topics = vec!["names".into()];
        let group = CopartitionGroup {
            source_topics: vec![0],
            repartition_source_topics: vec![0],
            ..CopartitionGroup::default()
        };
        join.subtopologies[1].copartition_groups = vec![group];
        let layout = configure(&join, &sizes(&[("lines", 3), ("names", 2)])).unwrap().unwrap();
        assert_eq!(missing(&layout), [("counts", 2), ("words", 2)]);
        join.subtopologies[1].repartition_source_topics[0].partitions = 4;
        let wrong = configure(&join, &sizes(&[("lines", 3), ("names", 2)])).unwrap().unwrap_err();
        assert_eq!(wrong.code, INCORRECTLY_PARTITIONED_TOPICS);
    }

    #[test]
    fn unwritten_or_circular_repartition_topics_are_rejected() {
        let mut unwritten = word_count();
        unwritten.subtopologies[0].repartition_sink_topics.clear();
        let mut circular = word_count();
        circular.subtopologies[0].source_topics.clear();
        circular.subtopologies[0].repartition_source_topics = vec![info("words", 0)];
        for topology in [unwritten, circular] {
            let error = configure(&topology, &sizes(&[("lines", 3)])).unwrap_err();
            assert_eq!(error.code, ErrorCode::STREAMS_INVALID_TOPOLOGY, "{}", error.reason);
        }
    }
}
