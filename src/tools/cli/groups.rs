//! `strandline groups`: lists, describes, resets and deletes groups of any type, and redrives dead-letter records.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;
use strandline_admin::Admin;
use strandline_admin::groups::GroupDescription;
use strandline_admin::record_counts::OffsetRange;
use strandline_admin::share_groups::{GroupOffsets, SharePartitionBacklog};
use strandline_client::producer::Producer;
use strandline_client::queue::redrive;
use strandline_common::datetime;
use strandline_common::ids::{Offset, Timestamp, TopicPartition};
use strandline_config::ConfigScope;
use strandline_network::MetadataRequestScope;
use strandline_network::offsets::{CommittedOffset, EARLIEST, LATEST};

use super::Failure;
use super::connect::{self, Connect};
use super::output::{Output, counted};
use super::table::Table;
use super::tokens::duration;
use super::topics::report_results;

/// How long to wait for an unresponsive leader while counting a group's unread records.
const COUNT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline groups describe readers\n         \
                  strandline groups reset readers --topic flights --to earliest --execute")]
pub(super) struct Groups {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON object per line
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List groups
    List {
        /// List only the groups that have had no member and no commit for this long, such as 30d
        #[arg(long, value_parser = duration, value_name = "DURATION")]
        idle: Option<Duration>,
    },
    /// Show a group's members, offsets and lag. For a queue, also count waiting, locked and failed jobs
    Describe {
        /// Group ID
        group: String,
    },
    /// Delete groups and their offsets. The groups must have no active members
    Delete {
        /// IDs of the groups to delete
        #[arg(required_unless_present = "idle")]
        groups: Vec<String>,
        /// Delete all groups that have had no member and no commit for this long, such as 30d
        #[arg(long, value_parser = duration, value_name = "DURATION", conflicts_with = "groups")]
        idle: Option<Duration>,
    },
    /// Reset the offsets of an inactive group. Only prints the plan unless you pass --execute
    Reset(Reset),
    /// Resend a group's dead-letter records to their original topics, skipping those already resent
    Redrive {
        /// Group ID
        group: String,
        /// Dead-letter topic to read from
        #[arg(long, value_name = "TOPIC")]
        from: String,
    },
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("target").required(true))]
struct Reset {
    /// Group ID
    group: String,
    /// Topic to reset, optionally with partitions, such as flights:0,2 (may be repeated)
    #[arg(long = "topic", value_name = "TOPIC[:N,..]", required = true)]
    topics: Vec<String>,
    /// New position: earliest, latest or an offset
    #[arg(long, value_name = "WHERE", alias = "to-offset", group = "target")]
    to: Option<String>,
    /// Reset to the earliest offset, like --to earliest
    #[arg(long, group = "target")]
    to_earliest: bool,
    /// Reset to the latest offset, like --to latest
    #[arg(long, group = "target")]
    to_latest: bool,
    /// Reset to the first record at or after this time, in ISO 8601 (2013-01-01T05:15:00Z) or epoch milliseconds
    #[arg(long, value_name = "DATETIME", group = "target")]
    to_datetime: Option<String>,
    /// Print the plan without applying it (the default)
    #[arg(long, conflicts_with = "execute")]
    dry_run: bool,
    /// Apply the plan
    #[arg(long)]
    execute: bool,
}

/// The position that a reset moves a group's offsets to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Target {
    /// The result of ListOffsets for this timestamp.
    Time(Timestamp),
    /// This offset, clamped to the log's bounds.
    At(Offset),
}

impl Reset {
    fn target(&self) -> Result<Target, String> {
        match (self.to.as_deref(), self.to_datetime.as_deref()) {
            _ if self.to_earliest => Ok(Target::Time(EARLIEST)),
            _ if self.to_latest => Ok(Target::Time(LATEST)),
            (Some("earliest"), _) => Ok(Target::Time(EARLIEST)),
            (Some("latest"), _) => Ok(Target::Time(LATEST)),
            (Some(text), _) => match text.parse() {
                Ok(offset) if offset >= 0 => Ok(Target::At(offset)),
                _ => Err(format!("--to {text:?}: it must be earliest, latest, or an offset")),
            },
            (None, text) => {
                let text = text.unwrap_or_default();
                let target = datetime::parse(text).filter(|timestamp| *timestamp >= 0).map(Target::Time);
                target.ok_or_else(|| {
                    format!("--to-datetime {text:?}: it must be a time like 2013-01-01T05:15:00Z, or milliseconds")
                })
            }
        }
    }
}

/// The value of a `--topic` argument.
#[derive(Debug, PartialEq, Eq)]
struct TopicSelection<'a> {
    name: &'a str,
    /// `None` selects all partitions.
    partitions: Option<Vec<i32>>,
}

/// Parses `flights:0,2` into a topic and an optional list of partitions.
fn topic_and_partitions(text: &str) -> Result<TopicSelection<'_>, String> {
    let Some((topic, list)) = text.split_once(':') else { return Ok(TopicSelection { name: text, partitions: None }) };
    let partitions: Option<Vec<i32>> =
        list.split(',').map(|index| index.parse().ok().filter(|index| *index >= 0)).collect();
    match partitions {
        Some(partitions) => Ok(TopicSelection { name: topic, partitions: Some(partitions) }),
        None => Err(format!("--topic {text:?}: it must be TOPIC, or TOPIC:0,2")),
    }
}

impl Groups {
    pub(super) fn run(self) -> Result<(), Failure> {
        let values = self.connect.values(ConfigScope::Admin, &[])?;
        connect::run_admin(&values, async |admin, output| self.act(admin, output).await)
    }

    async fn act(&self, admin: &Admin, output: &mut Output) -> Result<(), Failure> {
        match &self.action {
            Action::List { idle } => {
                let groups = match idle {
                    Some(idle) => admin.list_idle_groups(*idle).await?,
                    None => admin.list_groups().await?,
                };
                let mut table = Table::new(&["group", "state", "type", "protocol_type"]);
                for group in groups {
                    table.row([
                        json!(group.id),
                        json!(group.state),
                        json!(group.group_type),
                        json!(group.protocol_type),
                    ]);
                }
                table.write(output, self.json)
            }
            Action::Describe { group } => self.describe(admin, group, output).await,
            Action::Delete { idle: Some(idle), .. } => {
                let groups: Vec<String> =
                    admin.list_idle_groups(*idle).await?.into_iter().map(|group| group.id).collect();
                let mut deleted = 0;
                let result = report_results(admin.delete_groups(&groups).await?, |_, ()| deleted += 1);
                writeln!(output, "{} deleted", counted(deleted, "group", "groups"))?;
                result
            }
            Action::Delete { groups, idle: None } => report_results(admin.delete_groups(groups).await?, |_, ()| {}),
            Action::Reset(reset) => self.reset(admin, reset, output).await,
            Action::Redrive { group, from } => self.redrive(admin, group, from, output).await,
        }
    }

    async fn redrive(&self, admin: &Admin, group: &str, topic: &str, output: &mut Output) -> Result<(), Failure> {
        let connector = admin.network().connector();
        let id = redrive::progress_group(group);
        let overrides = [&redrive::CONSUMER[..], &[("group.id", id.as_str())]].concat();
        let mut consumer =
            redrive::consumer(connector.clone(), &self.connect.values(ConfigScope::Consumer, &overrides)?)?;
        let producer =
            Producer::new(connector.clone(), &self.connect.values(ConfigScope::Producer, &redrive::PRODUCER)?)?;

        let redriven = redrive::redrive(admin, &mut consumer, &producer, group, topic).await?;
        let mut table = Table::new(&["group", "topic", "sent", "skipped"]);
        table.row([json!(group), json!(topic), json!(redriven.sent), json!(redriven.skipped)]);
        table.write(output, self.json)
    }

    async fn describe(&self, admin: &Admin, id: &str, output: &mut Output) -> Result<(), Failure> {
        let group = described(admin, id).await?;
        let offsets = admin.offsets_of(&group).await?;
        if group.is_share_group() {
            return self.describe_share_group(admin, &group, &offsets, output).await;
        }

        let committed = offsets.committed;
        let mut member_by_partition: BTreeMap<&TopicPartition, Option<usize>> =
            committed.keys().map(|partition| (partition, None)).collect();
        for (index, member) in group.members.iter().enumerate() {
            member_by_partition.extend(member.assignment.iter().map(|partition| (partition, Some(index))));
        }

        let ends = list(admin, member_by_partition.keys().copied(), LATEST).await?;
        let range = |(name, committed): (&TopicPartition, &CommittedOffset)| {
            Some(OffsetRange { partition: name.clone(), start: committed.offset, end: *ends.get(name)? })
        };
        let ranges: Vec<OffsetRange> = committed.iter().filter_map(range).collect();
        let counts = admin.count_records_without_deadline(&ranges, COUNT_TIMEOUT).await;
        let lags: HashMap<_, i64> = ranges.iter().map(|range| &range.partition).zip(counts).collect();

        let mut table = Table::new(&[
            "group",
            "topic",
            "partition",
            "current_offset",
            "log_end_offset",
            "lag",
            "member",
            "host",
            "client_id",
        ]);
        for (partition, member) in member_by_partition {
            let current = committed.get(partition).map(|committed| committed.offset);
            let end = ends.get(partition).copied();
            let member = member.map(|index| &group.members[index]);
            table.row([
                json!(id),
                json!(partition.topic),
                json!(partition.partition),
                json!(current),
                json!(end),
                json!(lags.get(partition)),
                json!(member.map(|member| member.instance_id.as_ref().unwrap_or(&member.id))),
                json!(member.map(|member| &member.host)),
                json!(member.map(|member| &member.client_id)),
            ]);
        }

        if !self.json {
            let assignor = if group.protocol.is_empty() { String::new() } else { format!(", {}", group.protocol) };
            let count = counted(group.members.len() as u64, "member", "members");
            writeln!(output, "Group {id}: {}{assignor}, {count}", group.state)?;
        }
        table.write(output, self.json)
    }

    async fn describe_share_group(
        &self,
        admin: &Admin,
        group: &GroupDescription,
        offsets: &GroupOffsets,
        output: &mut Output,
    ) -> Result<(), Failure> {
        let assigned = group.members.iter().flat_map(|member| &member.assignment);
        let partitions: BTreeSet<&TopicPartition> = offsets.jobs.keys().chain(assigned).collect();
        let ends = list(admin, partitions.iter().copied(), LATEST).await?;

        let mut table = Table::new(&[
            "group",
            "topic",
            "partition",
            "start_offset",
            "log_end_offset",
            "lag",
            "waiting",
            "locked",
            "given_up",
            "members",
        ]);
        for partition in partitions {
            let jobs = offsets.jobs.get(partition);
            table.row([
                json!(group.id),
                json!(partition.topic),
                json!(partition.partition),
                json!(jobs.map(|jobs| jobs.start)),
                json!(ends.get(partition)),
                json!(jobs.and_then(|jobs| jobs.lag)),
                json!(jobs.and_then(SharePartitionBacklog::waiting)),
                json!(jobs.and_then(|jobs| jobs.locked)),
                json!(jobs.and_then(|jobs| jobs.given_up)),
                json!(group.members.iter().filter(|member| member.assignment.contains(partition)).count()),
            ]);
        }

        if self.json {
            return table.write_json(output);
        }
        let count = counted(group.members.len() as u64, "member", "members");
        writeln!(output, "Share group {}: {}, {count}", group.id, group.state)?;
        table.write_text(output)?;
        if group.members.is_empty() {
            return Ok(());
        }

        let mut members = Table::new(&["member", "host", "client_id", "partitions"]);
        for member in &group.members {
            members.row([
                json!(member.id),
                json!(member.host),
                json!(member.client_id),
                json!(member.assignment.len()),
            ]);
        }
        writeln!(output)?;
        members.write_text(output)
    }

    async fn reset(&self, admin: &Admin, reset: &Reset, output: &mut Output) -> Result<(), Failure> {
        let target = reset.target()?;
        let partitions = selected_partitions(admin, &reset.topics).await?;

        // The group need not exist: committing offsets creates it.
        let existing = admin.describe_groups(std::slice::from_ref(&reset.group)).await?.into_iter().next();
        let existing = existing.and_then(|(_, group)| group.ok());
        if let Some(group) = &existing
            && !group.members.is_empty()
        {
            let id = &reset.group;
            let count = group.members.len();
            return Err(Failure::Message(format!(
                "group {id} has {count} members: stop them before changing the group's offsets"
            )));
        }

        let committed = match existing.filter(GroupDescription::is_share_group) {
            Some(group) => admin.offsets_of(&group).await?.committed,
            None => admin.group_offsets(&reset.group, Some(&partitions)).await?,
        };
        let earliest = list(admin, &partitions, EARLIEST).await?;
        let latest = list(admin, &partitions, LATEST).await?;
        let at_time = match target {
            Target::Time(timestamp) => list(admin, &partitions, timestamp).await?,
            Target::At(_) => HashMap::new(),
        };

        let mut table = Table::new(&["group", "topic", "partition", "current_offset", "new_offset"]);
        let mut new_offsets = HashMap::new();
        for partition in &partitions {
            // ListOffsets returns -1 if it finds no offset, for example for a time after the last record.
            let offset_in =
                |offsets: &HashMap<_, Offset>| offsets.get(partition).copied().filter(|offset| *offset >= 0);
            let earliest = offset_in(&earliest).unwrap_or(0);
            let latest = offset_in(&latest).unwrap_or(0);
            let new_offset = match target {
                Target::Time(_) => offset_in(&at_time).unwrap_or(latest),
                Target::At(offset) => offset.clamp(earliest, latest),
            };
            if let Target::At(offset) = target
                && offset != new_offset
            {
                eprintln!("strandline: {partition} has offsets {earliest} to {latest}: {offset} becomes {new_offset}");
            }

            let current = committed.get(partition).map(|committed| committed.offset);
            let TopicPartition { topic, partition: index } = partition;
            table.row([json!(reset.group), json!(topic), json!(index), json!(current), json!(new_offset)]);
            new_offsets.insert(partition.clone(), CommittedOffset::new(new_offset));
        }

        if reset.execute {
            admin.alter_group_offsets(&reset.group, &new_offsets).await?;
        }
        table.write(output, self.json)?;
        if !reset.execute && !self.json {
            writeln!(output, "Dry run: nothing was changed. Pass --execute to apply this plan.")?;
        }
        Ok(())
    }
}

async fn described(admin: &Admin, id: &str) -> Result<GroupDescription, Failure> {
    let found = admin.describe_groups(&[id.to_owned()]).await?.into_iter().next();
    let (_, group) = found.ok_or_else(|| format!("group {id} is missing from the cluster's response"))?;
    let group = group?;
    // Older brokers report a nonexistent group as `Dead`.
    if group.state == "Dead" && group.members.is_empty() {
        return Err(Failure::Message(format!("describe group {id}: GROUP_ID_NOT_FOUND: there is no such group")));
    }
    Ok(group)
}

/// Returns the partitions that `--topic` selects.
async fn selected_partitions(admin: &Admin, topics: &[String]) -> Result<Vec<TopicPartition>, Failure> {
    let parsed: Vec<_> = topics.iter().map(|text| topic_and_partitions(text)).collect::<Result<_, _>>()?;
    let names: Vec<Arc<str>> = parsed.iter().map(|topic| Arc::from(topic.name)).collect();
    let view = admin.network().refresh(MetadataRequestScope::Topics(&names)).await?;

    let mut partitions = Vec::new();
    for TopicSelection { name, partitions: chosen } in parsed {
        if let Some(code) = view.errors.get(name) {
            return Err(Failure::Message(format!("topic {name}: {code}")));
        }
        let count = view.topics.get(name).map_or(0, |topic| topic.partitions.len()) as i32;
        let chosen = chosen.unwrap_or_else(|| (0..count).collect());
        if let Some(unknown) = chosen.iter().find(|index| **index >= count) {
            return Err(Failure::Message(format!("{name} has no partition {unknown}: it has {count}")));
        }
        partitions.extend(chosen.into_iter().map(|index| TopicPartition::new(name, index)));
    }
    Ok(partitions)
}

async fn list<'a>(
    admin: &Admin,
    partitions: impl IntoIterator<Item = &'a TopicPartition>,
    timestamp: Timestamp,
) -> Result<HashMap<TopicPartition, Offset>, Failure> {
    let wanted: HashMap<_, _> = partitions.into_iter().map(|partition| (partition.clone(), timestamp)).collect();
    if wanted.is_empty() {
        return Ok(HashMap::new());
    }
    let listed = admin.list_offsets(&wanted).await?;
    Ok(listed.into_iter().map(|(partition, listed)| (partition, listed.offset)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_argument_may_list_partitions() {
        assert_eq!(topic_and_partitions("t"), Ok(TopicSelection { name: "t", partitions: None }));
        assert_eq!(topic_and_partitions("t:0,2"), Ok(TopicSelection { name: "t", partitions: Some(vec![0, 2]) }));
        assert!(topic_and_partitions("t:").is_err() && topic_and_partitions("t:-1").is_err());
    }

    #[test]
    fn reset_target_accepts_earliest_an_offset_or_a_datetime() {
        let reset = |to: Option<&str>, to_datetime: Option<&str>| Reset {
            group: String::new(),
            topics: Vec::new(),
            to: to.map(str::to_owned),
            to_datetime: to_datetime.map(str::to_owned),
            to_earliest: false,
            to_latest: false,
            dry_run: false,
            execute: false,
        };
        assert_eq!(reset(Some("earliest"), None).target(), Ok(Target::Time(EARLIEST)));
        assert_eq!(reset(Some("42"), None).target(), Ok(Target::At(42)));
        assert_eq!(reset(None, Some("2013-01-01")).target(), Ok(Target::Time(1_356_998_400_000)));
        assert!(reset(Some("-1"), None).target().unwrap_err().contains("it must be earliest"));
        assert!(reset(None, Some("soon")).target().unwrap_err().contains("--to-datetime \"soon\""));
    }
}
