//! The differences between two clusters, as a table.
//!
//! | column | type | content |
//! |---|---|---|
//! | `what` | text | `topic`, `partitions`, `config`, `offset` (committed by a group) or `record` |
//! | `topic` | text | the topic |
//! | `partition` | int | the partition, for records and offsets |
//! | `offset` | int | the offset of the record |
//! | `name` | text | the name of the config, the id of the group, or the parts in which two records differ |
//! | `here`, `there` | text | the value in each cluster, or the first of these parts; null if it has none |
//!
//! Records are compared by offset, timestamp, key, value and headers, without markers of transactions and aborted records.
//! Of a mirror topic, only the effective values of the configs that follow its source count.
//! If records are deleted while they are read, the comparison is of those that both clusters still have.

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

/// Kafka's number for a config of the topic itself.
const TOPIC_CONFIG_SOURCE: i8 = 1;

/// Returns the offsets of a partition whose records both clusters have in the same files, in ascending order. It gets the
/// partition's leader in each cluster.
pub type SharedOffsets<'a> = &'a dyn Fn(&TopicPartition, [NodeId; 2]) -> Vec<Range<Offset>>;

/// Why two clusters cannot be compared.
#[derive(Debug, thiserror::Error)]
pub enum DiffError {
    /// A cluster refused a request.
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
    /// The topics; `None` for all but internal ones.
    pub topics: Option<Vec<String>>,
    /// The largest number of differences.
    pub limit: usize,
    /// What does not count: `timestamp`, `offset`, `key`, `value`, `header:NAME`, or a field of JSON values with dots for fields
    /// of fields, which may begin with `value.`. Without offsets, the records of a partition are matched in their order.
    pub ignore: Vec<String>,
    /// Whether the records of each key are matched in their order, whatever their partitions and offsets.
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

/// What a cluster has besides records.
struct ClusterContents {
    topics: BTreeMap<String, Topic>,
    /// The committed offsets, by group.
    offsets: BTreeMap<(String, TopicPartition), Offset>,
}

struct Topic {
    /// The leader of each partition.
    leaders: Vec<Option<NodeId>>,
    /// Whether it is a mirror topic, also one that is writable.
    is_mirror: bool,
    /// Its own configs.
    configs: BTreeMap<String, String>,
    /// The effective values of the configs that a mirror topic takes from its source.
    followed: BTreeMap<String, String>,
}

/// Returns the first differences between two clusters. Blocks on requests, so call it on a thread that
/// does not belong to the clients' runtime.
///
/// # Errors
/// [`DiffError`].
pub fn diff(
    (here, there): (&Admin, &Admin),
    options: &DiffOptions,
    shared: SharedOffsets<'_>,
) -> Result<Vec<Difference>, DiffError> {
    let (topics, limit) = (options.topics.as_deref(), options.limit);
    let (ours, theirs) = (contents(here, topics)?, contents(there, topics)?);
    let mut found = Vec::new();
    for (name, pair) in pairs(&ours.topics, &theirs.topics) {
        let before = found.len();
        if let (Some(our), Some(their)) = pair {
            found.extend(settings(our, their));
            if options.by_key {
                records::compare_by_key((here, there), name, options, &mut found)?;
            }
            for (partition, leaders) in (0..).zip(our.leaders.iter().zip(&their.leaders)).filter(|_| !options.by_key) {
                let shared = match leaders {
                    (Some(our), Some(their)) if !options.ignores("offset") => {
                        shared(&TopicPartition::new(name.as_str(), partition), [*our, *their])
                    }
                    _ => Vec::new(),
                };
                records::compare((here, there), (name, partition), &shared, options, &mut found)?;
            }
        } else {
            let exists = |topic: Option<&Topic>| topic.map(|_| "exists".to_owned());
            found.push(Difference {
                what: "topic",
                here: exists(pair.0),
                there: exists(pair.1),
                ..Difference::default()
            });
        }
        found[before..].iter_mut().for_each(|difference| difference.topic.clone_from(name));
        if found.len() >= limit {
            break;
        }
    }
    let has_offsets = !options.by_key && !options.ignores("offset");
    let offsets = pairs(&ours.offsets, &theirs.offsets).filter(|(_, (our, their))| has_offsets && our != their);
    found.extend(offsets.map(|((group, id), (our, their))| Difference {
        what: "offset",
        topic: id.topic.clone(),
        partition: Some(id.partition),
        name: Some(group.clone()),
        here: our.map(ToString::to_string),
        there: their.map(ToString::to_string),
        ..Difference::default()
    }));
    found.truncate(limit);
    Ok(found)
}

/// Returns the differences between two topics besides their records.
fn settings(ours: &Topic, theirs: &Topic) -> Vec<Difference> {
    let mut found = Vec::new();
    let counts = [ours, theirs].map(|topic| topic.leaders.len());
    if counts[0] != counts[1] {
        let [here, there] = counts.map(|count| Some(count.to_string()));
        found.push(Difference { what: "partitions", here, there, ..Difference::default() });
    }
    let is_mirror = ours.is_mirror || theirs.is_mirror;
    let [ours, theirs] = [ours, theirs].map(|topic| if is_mirror { &topic.followed } else { &topic.configs });
    let configs = pairs(ours, theirs).filter(|(_, (our, their))| our != their);
    found.extend(configs.map(|(name, (our, their))| Difference {
        what: "config",
        name: Some(name.clone()),
        here: our.cloned(),
        there: their.cloned(),
        ..Difference::default()
    }));
    found
}

/// Returns each key that either map has, with its value in both.
fn pairs<'a, K: Ord, V>(
    ours: &'a BTreeMap<K, V>,
    theirs: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, (Option<&'a V>, Option<&'a V>))> {
    let keys: BTreeSet<&K> = ours.keys().chain(theirs.keys()).collect();
    keys.into_iter().map(|key| (key, (ours.get(key), theirs.get(key))))
}

fn contents(admin: &Admin, wanted: Option<&[String]>) -> Result<ClusterContents, DiffError> {
    admin.network().connector().runtime.clone().block_on(async {
        let is_wanted = |name: &str| wanted.is_none_or(|wanted| wanted.iter().any(|other| other == name));
        let found = admin.list_topics(false).await?;
        let found: Vec<_> = found.into_iter().filter(|topic| is_wanted(&topic.name)).collect();
        let resources: Vec<ConfigResource> =
            found.iter().map(|topic| ConfigResource::Topic(topic.name.to_string())).collect();
        let configs = admin.describe_configs(&resources, false).await?;
        let mut topics = BTreeMap::new();
        for (topic, (_, configs)) in found.iter().zip(configs) {
            let configs = configs?;
            let followed = configs.iter().filter(|config| mirror::FOLLOWED.contains(&config.name.as_str()));
            let followed =
                followed.map(|entry| (entry.name.clone(), entry.value.clone().unwrap_or_default())).collect();
            let is_mirror = mirror_state(&configs).is_some();
            let own = configs.into_iter().filter(|config| config.source == TOPIC_CONFIG_SOURCE);
            // Each fork has another origin.
            let own = own.filter(|config| config.name != key::REMOTE_LOG_RESTORE_FROM.name());
            let own = own.filter(|config| !mirror::is_own_key(&config.name));
            let configs = own.map(|config| (config.name, config.value.unwrap_or_default())).collect();
            let leaders = topic.partitions.iter().map(|partition| partition.leader).collect();
            topics.insert(topic.name.to_string(), Topic { leaders, is_mirror, configs, followed });
        }
        let mut offsets = BTreeMap::new();
        for group in admin.list_groups().await? {
            let positions = match group.is_share_group() {
                true => admin.share_start_offsets(&group.id).await,
                false => admin
                    .group_offsets(&group.id, None)
                    .await
                    .map(|committed| committed.into_iter().map(|(id, committed)| (id, committed.offset)).collect()),
            };
            let positions = match positions {
                Err(error) if error.code() == Some(ErrorCode::GROUP_ID_NOT_FOUND) => continue,
                positions => positions?,
            };
            let own = positions.into_iter().filter(|(id, _)| is_wanted(&id.topic));
            offsets.extend(own.map(|(id, offset)| ((group.id.clone(), id), offset)));
        }
        Ok(ClusterContents { topics, offsets })
    })
}

/// Returns differences as a table.
///
/// # Errors
/// The table would be too large for Arrow.
pub fn diff_table(differences: &[Difference]) -> Result<RecordBatch, ArrowError> {
    let mut texts: [StringBuilder; 5] = std::array::from_fn(|_| StringBuilder::new());
    let (mut partitions, mut offsets) = (Int32Builder::new(), Int64Builder::new());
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
