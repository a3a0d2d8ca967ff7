//! Makes mirror topics writable without contacting the source, and records the offsets at which the failover happened.
//!
//! ```text
//! set stopping -> get each leader's final end offset -> set stopped and mirror.failovers atomically
//! ```
//! A `stopping` topic rejects all appends, so its end offsets are exact even if a mirror is still running.
//!
//! Crash: a topic may be left `stopping`, and therefore read-only. The next failover completes it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use strandline_admin::Admin;
use strandline_common::ids::Offset;
use strandline_config::mirror::{self, MIRRORING, STOPPED, STOPPING};
use strandline_config::topic as key;
use strandline_connection::ClientError;
use strandline_network::{NetworkClient, offsets};
use strandline_protocol::ErrorCode;
use strandline_protocol::messages::produce::PartitionProduceResponse;

use super::configs::{self, Configs, Edits};
use super::run::POLL;
use super::topics::Copies;
use super::writable::{self, fail_with};
use super::{CALL_TIMEOUT, MirrorError, SCHEMAS};

/// How long a failover waits for a topic's final end offsets.
const END_OFFSETS_TIMEOUT: Duration = Duration::from_secs(30);

/// The combined response of a stopping topic's partition leaders.
#[derive(Debug, PartialEq, Eq)]
enum EndOffsetReport {
    /// The final end offset of each partition.
    Final(Vec<Offset>),
    /// Another failover or promotion has already stopped the topic.
    Stopped,
    /// The partition with this index has no final end offset yet.
    NotFinal(usize),
    /// The user is not authorized to write to the topic.
    Forbidden,
}

impl EndOffsetReport {
    /// Interprets the responses to `probe_leaders` for one topic. A stopped topic responds with POLICY_VIOLATION, and a
    /// stopping partition with OFFSET_NOT_AVAILABLE and, once it is final, its end offset.
    fn from_responses(responses: &[Option<PartitionProduceResponse>]) -> EndOffsetReport {
        let has_code = |code| responses.iter().flatten().any(|response| response.error_code == code);
        if has_code(ErrorCode::POLICY_VIOLATION) {
            return EndOffsetReport::Stopped;
        }
        if has_code(ErrorCode::TOPIC_AUTHORIZATION_FAILED) {
            return EndOffsetReport::Forbidden;
        }

        let mut ends = Vec::new();
        for (index, response) in responses.iter().enumerate() {
            match response.as_ref().map(|response| (response.error_code, response.mirror_end)) {
                Some((ErrorCode::OFFSET_NOT_AVAILABLE, end @ 0..)) => ends.push(end),
                _ => return EndOffsetReport::NotFinal(index),
            }
        }
        EndOffsetReport::Final(ends)
    }
}

/// Makes the given mirror topics (or all of them) writable in their current state, and returns their names.
///
/// # Errors
/// Fails without changing anything if a named topic is not a mirror topic. Fails if a topic has a leaderless partition,
/// in which case the other topics still become writable. Also fails if a request to the cluster fails.
pub fn failover(
    target: Arc<NetworkClient>,
    topics: Option<&[String]>,
) -> BoxFuture<'_, Result<Vec<String>, MirrorError>> {
    Box::pin(async move {
        target.any_connection().await.map_err(MirrorError::Target)?;
        let target = Admin::with_network(target, CALL_TIMEOUT);
        let copies = Copies::read(&target, |_| true).await?;

        let selected = select_topics(&copies, topics)?;
        // Freeze first: until a topic is `stopping`, a running mirror can still move its end offsets.
        let FrozenTopics { stopping, mut failures } = freeze(&target, &copies, &selected).await?;
        failures.extend(stop_when_final(&target, stopping).await?);
        fail_with(failures)?;

        writable::until_writable(&target, &selected).await?;
        Ok(selected)
    })
}

/// Returns the topics to fail over: the `named` topics, or else all read-only mirror topics.
fn select_topics(copies: &Copies, named: Option<&[String]>) -> Result<Vec<String>, MirrorError> {
    let mut failures = BTreeMap::new();
    for name in named.into_iter().flatten().filter(|name| copies.state(name).is_none()) {
        let message = match copies.configs.get(name) {
            Some(Err(error)) => format!("the target: {error}"),
            _ => format!("topic {name:?} is not a mirror topic on the target"),
        };
        failures.insert(name.clone(), message);
    }
    fail_with(failures)?;

    let selected = match named {
        Some(named) => named.iter().cloned().collect(),
        None => copies.read_only_topics().cloned().collect(),
    };
    let is_schemas_named = named.into_iter().flatten().any(|name| name == SCHEMAS);
    Ok(writable::with_schemas(copies, selected, is_schemas_named, &BTreeSet::new()))
}

/// The result of [`freeze`].
struct FrozenTopics {
    /// The topics whose final end offsets must still be recorded.
    stopping: Vec<String>,
    /// The error message for each topic that could not be frozen.
    failures: BTreeMap<String, String>,
}

/// Sets topics to `stopping`, which blocks further mirror appends.
async fn freeze(target: &Admin, copies: &Copies, selected: &[String]) -> Result<FrozenTopics, MirrorError> {
    let mirroring: Vec<String> =
        selected.iter().filter(|name| copies.state(name) == Some(MIRRORING)).cloned().collect();
    let errors = writable::set_state(target, &mirroring, STOPPING).await?;
    let is_stopping = |name: &&String| copies.state(name) != Some(STOPPED) && !errors.contains_key(*name);
    let stopping = selected.iter().filter(is_stopping).cloned().collect();

    let mut rejected = BTreeMap::new();
    let mut failures = BTreeMap::new();
    for (name, error) in errors {
        if error.code() == Some(ErrorCode::INVALID_CONFIG) {
            rejected.insert(name, error);
        } else {
            failures.insert(name, format!("the target: {error}"));
        }
    }

    stop_without_end_offsets(target, rejected).await?;

    Ok(FrozenTopics { stopping, failures })
}

/// Stops the topics that rejected the `stopping` state and are still mirroring. Their end offsets are not recorded.
async fn stop_without_end_offsets(
    target: &Admin,
    mut rejected: BTreeMap<String, ClientError>,
) -> Result<(), MirrorError> {
    if rejected.is_empty() {
        return Ok(());
    }

    // Another call may have stopped these topics concurrently.
    let current = Copies::read(target, |name| rejected.contains_key(name)).await?;
    rejected.retain(|name, _| current.state(name) == Some(MIRRORING));

    for (name, error) in &rejected {
        tracing::warn!("could not record the failover offsets of topic {name:?}: {error}");
    }
    writable::stop(target, &Vec::from_iter(rejected.into_keys())).await?;
    Ok(())
}

/// Stops each `stopping` topic as soon as its end offsets are final. Returns an error message for each topic that stays
/// read-only.
async fn stop_when_final(target: &Admin, mut remaining: Vec<String>) -> Result<BTreeMap<String, String>, MirrorError> {
    let network = target.network();
    let clock = &network.connector().clock;
    let deadline = clock.monotonic() + END_OFFSETS_TIMEOUT;

    let mut failures = BTreeMap::new();
    while !remaining.is_empty() {
        let responses =
            offsets::retrying(network, 2 * CALL_TIMEOUT, || writable::probe_leaders(network, &remaining)).await;

        let mut final_ends = BTreeMap::new();
        let mut retry_reasons = BTreeMap::new();
        for (name, responses) in responses.map_err(MirrorError::Target)? {
            match EndOffsetReport::from_responses(&responses) {
                EndOffsetReport::Final(end_offsets) => {
                    final_ends.insert(name, end_offsets);
                }
                EndOffsetReport::Stopped => {}
                EndOffsetReport::NotFinal(index) => {
                    retry_reasons
                        .insert(name, format!("partition {index} has no leader with fully caught-up replicas"));
                }
                EndOffsetReport::Forbidden => {
                    failures.insert(name, "the target's user needs Write on it".to_owned());
                }
            }
        }
        retry_reasons.extend(stop_at_end_offsets(target, &final_ends).await?);

        if clock.monotonic() >= deadline {
            failures.extend(retry_reasons);
            break;
        }
        remaining = retry_reasons.into_keys().collect();
        if !remaining.is_empty() {
            clock.sleep(POLL).await;
        }
    }

    for (name, reason) in &mut failures {
        *reason = format!("topic {name:?} stays read-only, because {reason}: run the failover again");
    }
    Ok(failures)
}

/// Stops the topics and records their final end offsets. Returns a reason for each topic that must be retried.
async fn stop_at_end_offsets(
    target: &Admin,
    ends: &BTreeMap<String, Vec<Offset>>,
) -> Result<BTreeMap<String, String>, MirrorError> {
    let mut retry_reasons = BTreeMap::new();
    if ends.is_empty() {
        return Ok(retry_reasons);
    }

    // Reread the topics: a mirror may have added partitions or inherited failovers before they entered `stopping`.
    let copies = Copies::read(target, |name| ends.contains_key(name)).await?;
    let mut edits = BTreeMap::new();
    for (name, ends) in ends {
        let partition_count = copies.view.topics.get(name.as_str()).map(|topic| topic.partitions.len());
        match copies.configs_for(name) {
            Some(copy) if copy.state() == Some(STOPPED) => {}
            Some(copy) if copy.state() == Some(STOPPING) && partition_count == Some(ends.len()) => {
                edits.insert(name.clone(), stop_edits(copy, ends));
            }
            _ => {
                retry_reasons.insert(name.clone(), "a broker has outdated metadata for it".to_owned());
            }
        }
    }

    for (name, error) in configs::alter(target, &edits).await? {
        retry_reasons.insert(name, format!("the target rejected the change ({error})"));
    }
    Ok(retry_reasons)
}

/// Returns the config edits that stop a topic and add its end offsets to its failover history.
fn stop_edits(copy: &Configs, ends: &[Offset]) -> Edits {
    let entry = mirror::failover_entry(copy.source().unwrap_or_default(), ends);
    let failovers = mirror::append_entry(copy.failovers(), &entry);
    configs::setting([(key::MIRROR_STATE.name(), STOPPED), (key::MIRROR_FAILOVERS.name(), &failovers)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_offset_is_final_only_when_stopping_and_replicated() {
        let response =
            |error_code, mirror_end| Some(PartitionProduceResponse { error_code, mirror_end, ..Default::default() });
        let report = |second| EndOffsetReport::from_responses(&[response(ErrorCode::OFFSET_NOT_AVAILABLE, 7), second]);
        assert_eq!(report(response(ErrorCode::OFFSET_NOT_AVAILABLE, 0)), EndOffsetReport::Final(vec![7, 0]));
        assert_eq!(report(response(ErrorCode::OFFSET_NOT_AVAILABLE, -1)), EndOffsetReport::NotFinal(1));
        assert_eq!(
            report(response(ErrorCode::OFFSET_OUT_OF_RANGE, 3)),
            EndOffsetReport::NotFinal(1),
            "it is still mirroring"
        );
        assert_eq!(report(None), EndOffsetReport::NotFinal(1));
        assert_eq!(report(response(ErrorCode::POLICY_VIOLATION, -1)), EndOffsetReport::Stopped);
    }
}
