//! Compares two clusters, and returns their differences as a table.
//!
//! | column | type | content |
//! |---|---|---|
//! | `what` | text | `topic`, `partitions`, `config`, `offset` (committed by a group) or `record` |
//! | `topic` | text | the topic |
//! | `partition` | int | the partition, for records and offsets |
//! | `offset` | int | the offset of the record |
//! | `name` | text | the config name, the group id, or the parts in which two records differ |
//! | `here`, `there` | text | the value in each cluster (for records, of the first differing part); null if absent |
//!
//! Records are compared by offset, timestamp, key, value and headers. Transaction markers and aborted records are
//! ignored. For a mirror topic, only the configs that follow its source are compared, by their effective values. If
//! records are deleted during the comparison, only the records that both clusters still contain are compared.

mod record;
mod records;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use arrow_array::builder::{Int32Builder, Int64Builder, StringBuilder};
use arrow_array::{ArrayRef, RecordBatch};
use arrow_schema::ArrowError;
use strandline_admin::Admin;
use strandline_admin::configs::{ConfigResource, mirror_state};
use strandline_client::ClientError;
use strandline_common::ids::{NodeId, Offset, TopicPartition};
use strandline_config::{mirror, topic as key};
use strandline_protocol::ErrorCode;
use strandline_scan::ScanError;

/// Kafka's config source code for a topic-level override.
const TOPIC_CONFIG_SOURCE: i8 = 1;

/// A callback that returns, in ascending order, the offset ranges of a partition that both clusters store in the same
/// files. Its second argument is the partition's leader in each cluster.
pub type SharedOffsets<'a> = &'a dyn Fn(&TopicPartition, [NodeId; 2]) -> Vec<Range<Offset>>;

/// An error in comparing two clusters.
#[derive(Debug, thiserror::Error)]
pub enum DiffError {
    /// A request to a cluster failed.
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The records of a topic cannot be read.
    #[error(transparent)]
    Scan(#[from] ScanError),
    /// The table would be too large.
    #[error(transparent)]
    Arrow(#[from] ArrowError),
}

/// What [`diff`] compares.
#[derive(Debug, Clone, Default)]
pub struct DiffOptions {
    /// The topics to compare, or `None` for all non-internal topics.
    pub topics: Option<Vec<String>>,
    /// The maximum number of differences to return.
    pub limit: usize,
    /// The parts to ignore: `timestamp`, `offset`, `key`, `value`, `header:NAME`, or a dotted path to a field of JSON
    /// values, optionally prefixed with `value.`. If offsets are ignored, a partition's records are matched by
    /// position.
    pub ignore: Vec<String>,
    /// Whether to match the records of each key in order, regardless of their partitions and offsets.
    pub by_key: bool,
}

/// One difference.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Difference {
    /// The kind of thing that differs.
    pub what: &'static str,
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: Option<i32>,
    /// The offset of the record.
    pub offset: Option<Offset>,
    /// The name of the config, the id of the group, or the parts in which two records differ.
    pub name: Option<String>,
    /// The value in the first cluster.
    pub here: Option<String>,
    /// The value in the second cluster.
    pub there: Option<String>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct GroupPartition {
    group: String,
    partition: TopicPartition,
}

/// A cluster's topics, configs and committed offsets.
struct ClusterContents {
    topics: BTreeMap<String, Topic>,
    offsets: BTreeMap<GroupPartition, Offset>,
}

struct Topic {
    /// The leader of each partition.
    leaders: Vec<Option<NodeId>>,
    /// Whether this is a mirror topic, even if it has become writable.
    is_mirror: bool,
    /// The topic-level config overrides.
    configs: BTreeMap<String, String>,
    /// The effective values of the configs that a mirror topic copies from its source.
    mirrored_configs: BTreeMap<String, String>,
}

/// Returns up to `options.limit` differences between two clusters. This blocks on requests, so call it from a thread
/// outside the clients' runtime.
///
/// # Errors
/// [`DiffError`].
pub fn diff(
    here: &Admin,
    there: &Admin,
    options: &DiffOptions,
    shared: SharedOffsets<'_>,
) -> Result<Vec<Difference>, DiffError> {
    let topics = options.topics.as_deref();
    let limit = options.limit;
    let ours = contents(here, topics)?;
    let theirs = contents(there, topics)?;

    let mut differences = Vec::new();
    for (name, Sides { our, their }) in pairs(&ours.topics, &theirs.topics) {
        let count_before = differences.len();
        if let (Some(our), Some(their)) = (our, their) {
            differences.extend(settings(our, their));
            if options.by_key {
                records::compare_by_key(here, there, name, options, &mut differences)?;
            } else {
                for (partition, leaders) in (0..).zip(our.leaders.iter().zip(&their.leaders)) {
                    let shared = match leaders {
                        (Some(our), Some(their)) if !options.ignores("offset") => {
                            shared(&TopicPartition::new(name.as_str(), partition), [*our, *their])
                        }
                        _ => Vec::new(),
                    };
                    records::compare(here, there, name, partition, &shared, options, &mut differences)?;
                }
            }
        } else {
            let exists = |topic: Option<&Topic>| topic.map(|_| "exists".to_owned());
            differences.push(Difference {
                what: "topic",
                here: exists(our),
                there: exists(their),
                ..Difference::default()
            });
        }

        differences[count_before..].iter_mut().for_each(|difference| difference.topic.clone_from(name));
        if differences.len() >= limit {
            break;
        }
    }

    // Group offsets are comparable only if records are matched by offset.
    let has_offsets = !options.by_key && !options.ignores("offset");
    let offsets = pairs(&ours.offsets, &theirs.offsets).filter(|(_, Sides { our, their })| has_offsets && our != their);
    differences.extend(offsets.map(|(GroupPartition { group, partition: id }, Sides { our, their })| Difference {
        what: "offset",
        topic: id.topic.clone(),
        partition: Some(id.partition),
        name: Some(group.clone()),
        here: our.map(ToString::to_string),
        there: their.map(ToString::to_string),
        ..Difference::default()
    }));

    differences.truncate(limit);
    Ok(differences)
}

/// Returns the differences in partition count and configs between two topics.
fn settings(ours: &Topic, theirs: &Topic) -> Vec<Difference> {
    let mut differences = Vec::new();
    let counts = [ours, theirs].map(|topic| topic.leaders.len());
    if counts[0] != counts[1] {
        let [here, there] = counts.map(|count| Some(count.to_string()));
        differences.push(Difference { what: "partitions", here, there, ..Difference::default() });
    }

    // A mirror topic stores as overrides the values that its source only inherits, so compare effective values.
    let is_mirror = ours.is_mirror || theirs.is_mirror;
    let [ours, theirs] = [ours, theirs].map(|topic| if is_mirror { &topic.mirrored_configs } else { &topic.configs });
    let configs = pairs(ours, theirs).filter(|(_, Sides { our, their })| our != their);
    differences.extend(configs.map(|(name, Sides { our, their })| Difference {
        what: "config",
        name: Some(name.clone()),
        here: our.cloned(),
        there: their.cloned(),
        ..Difference::default()
    }));
    differences
}

/// A key's value in each of the two clusters.
struct Sides<'a, V> {
    our: Option<&'a V>,
    their: Option<&'a V>,
}

/// Returns each key of either map, with its value in each map.
fn pairs<'a, K: Ord, V>(
    ours: &'a BTreeMap<K, V>,
    theirs: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Sides<'a, V>)> {
    let keys: BTreeSet<&K> = ours.keys().chain(theirs.keys()).collect();
    keys.into_iter().map(|key| (key, Sides { our: ours.get(key), their: theirs.get(key) }))
}

/// Reads the configs and leaders of the `wanted` topics (or of all topics), and the groups' offsets in them.
fn contents(admin: &Admin, wanted: Option<&[String]>) -> Result<ClusterContents, DiffError> {
    admin.network().connector().runtime.clone().block_on(async {
        let is_wanted = |name: &str| wanted.is_none_or(|wanted| wanted.iter().any(|other| other == name));
        let listed = admin.list_topics().await?;
        let listed: Vec<_> = listed.into_iter().filter(|topic| is_wanted(&topic.name)).collect();
        let resources: Vec<ConfigResource> =
            listed.iter().map(|topic| ConfigResource::Topic(topic.name.to_string())).collect();
        let configs = admin.describe_configs(&resources).await?;

        let mut topics = BTreeMap::new();
        for (topic, (_, configs)) in listed.iter().zip(configs) {
            let configs = configs?;
            let followed = configs.iter().filter(|config| mirror::FOLLOWED.contains(&config.name.as_str()));
            let followed =
                followed.map(|entry| (entry.name.clone(), entry.value.clone().unwrap_or_default())).collect();
            let is_mirror = mirror_state(&configs).is_some();

            let overrides = configs.into_iter().filter(|config| config.source == TOPIC_CONFIG_SOURCE);
            // This config always differs between forks.
            let overrides = overrides.filter(|config| config.name != key::REMOTE_LOG_RESTORE_FROM.name());
            let overrides = overrides.filter(|config| !mirror::is_own_key(&config.name));
            let configs = overrides.map(|config| (config.name, config.value.unwrap_or_default())).collect();
            let leaders = topic.partitions.iter().map(|partition| partition.leader).collect();
            topics.insert(topic.name.to_string(), Topic { leaders, is_mirror, configs, mirrored_configs: followed });
        }

        let mut offsets = BTreeMap::new();
        for group in admin.list_groups().await? {
            let positions = if group.is_share_group() {
                admin.share_start_offsets(&group.id).await
            } else {
                let committed = admin.group_offsets(&group.id, None).await;
                committed.map(|committed| committed.into_iter().map(|(id, committed)| (id, committed.offset)).collect())
            };
            let positions = match positions {
                // The group was deleted after the listing.
                Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => continue,
                positions => positions?,
            };
            let selected = positions.into_iter().filter(|(id, _)| is_wanted(&id.topic));
            offsets.extend(
                selected.map(|(id, offset)| (GroupPartition { group: group.id.clone(), partition: id }, offset)),
            );
        }
        Ok(ClusterContents { topics, offsets })
    })
}

/// Returns differences as a table.
///
/// # Errors
/// Fails if the table is too large for Arrow.
pub fn diff_table(differences: &[Difference]) -> Result<RecordBatch, ArrowError> {
    let mut texts: [StringBuilder; 5] = std::array::from_fn(|_| StringBuilder::new());
    let mut partitions = Int32Builder::new();
    let mut offsets = Int64Builder::new();

    for difference in differences {
        let [what, topic, name, here, there] = &mut texts;
        what.append_value(difference.what);
        topic.append_value(&difference.topic);
        name.append_option(difference.name.as_deref());
        here.append_option(difference.here.as_deref());
        there.append_option(difference.there.as_deref());
        partitions.append_option(difference.partition);
        offsets.append_option(difference.offset);
    }

    let [what, topic, name, here, there] = texts.map(|mut text| Arc::new(text.finish()) as ArrayRef);
    RecordBatch::try_from_iter_with_nullable([
        ("what", what, false),
        ("topic", topic, false),
        ("partition", Arc::new(partitions.finish()) as ArrayRef, true),
        ("offset", Arc::new(offsets.finish()) as ArrayRef, true),
        ("name", name, true),
        ("here", here, true),
        ("there", there, true),
    ])
}
