//! Scenario tests for a single group member. Each test plays the caller, the coordinator and the clock.

mod chance;
mod classic;
mod consumer;

use std::collections::VecDeque;
use std::sync::Arc;

use strandline_common::ids::Uuid;
use strandline_config::{ConfigScope, ConfigValues};
use strandline_network::metadata::{CachedPartitionMetadata, CachedTopicMetadata};

use super::*;

/// A test harness that drives one member and collects its effects.
struct MemberHarness<M> {
    member: M,
    now: Duration,
    /// The topics to which the caller subscribes.
    topics: BTreeSet<String>,
    view: MetadataSnapshot,
    /// Requests that the test has not consumed yet.
    requests: VecDeque<OutgoingMemberRequest>,
    wake_at: Option<Duration>,
}

fn settings(pairs: &[(&str, &str)]) -> GroupMemberConfig {
    let fixed = [("bootstrap.servers", "a:1"), ("group.id", "g")];
    let values = ConfigValues::client(ConfigScope::Consumer, fixed.iter().chain(pairs).copied()).unwrap().0;
    GroupMemberConfig::new(&ConsumerConfig::new(&values).unwrap(), "g", 0.5).unwrap()
}

/// Returns a topic id derived from the first letter of the topic's name.
fn id(topic: &str) -> Uuid {
    Uuid([topic.as_bytes()[0]; 16])
}

fn name(topic: &str, partition: i32) -> TopicPartition {
    TopicPartition::new(topic, partition)
}

fn names(topic: &str, partitions: &[i32]) -> Vec<TopicPartition> {
    partitions.iter().map(|index| name(topic, *index)).collect()
}

impl<M: GroupMembership> MemberHarness<M> {
    /// Creates a harness in which the member subscribes to topic `t`.
    fn from_member(member: M) -> MemberHarness<M> {
        let mut story = MemberHarness {
            member,
            now: Duration::from_secs(1_000),
            topics: BTreeSet::from(["t".to_owned()]),
            view: MetadataSnapshot::default(),
            requests: VecDeque::new(),
            wake_at: None,
        };
        story.grow("t", 2);
        story
    }

    /// Sets the number of partitions of a topic.
    fn grow(&mut self, topic: &str, count: usize) {
        let partition = CachedPartitionMetadata {
            leader: Some(1),
            leader_epoch: 0,
            replicas: vec![1],
            isr: vec![1],
            offline: Vec::new(),
        };
        let view = CachedTopicMetadata {
            name: topic.into(),
            id: id(topic),
            internal: false,
            partitions: vec![partition; count],
        };
        self.view.topics.insert(topic.into(), Arc::new(view));
    }

    fn take(&mut self, step: GroupMemberEffects) -> (Vec<RebalanceEvent>, Option<ClientError>) {
        self.requests.extend(step.requests);
        self.wake_at = step.wake_at;
        assert!(self.wake_at.is_none_or(|at| at > self.now), "it would wake at once, for ever");
        (step.events, step.error)
    }

    /// Polls once, without waiting.
    fn try_poll(&mut self) -> std::result::Result<Vec<RebalanceEvent>, ClientError> {
        let step = self.member.poll(Some(&self.topics), &self.view, self.now);
        let (events, error) = self.take(step);
        self.member.idle_since(Some(self.now));
        error.map_or(Ok(events), Err)
    }

    fn poll(&mut self) -> Vec<RebalanceEvent> {
        self.try_poll().unwrap()
    }

    /// Pops the next request and marks it as sent.
    fn sent(&mut self) -> OutgoingMemberRequest {
        let outgoing = self.requests.pop_front().expect("the member sends a request");
        assert!(self.member.send(outgoing.ticket), "{outgoing:?} is obsolete");
        outgoing
    }

    fn answer(&mut self, ticket: u64, answer: Result<GroupMemberResponse>) {
        let step = self.member.on_response(ticket, answer, self.now);
        let (events, error) = self.take(step);
        assert!(events.is_empty() && error.is_none(), "only polls return events and errors");
    }

    /// Advances the clock to the member's next timer and wakes the member.
    fn wake(&mut self) {
        self.now = self.wake_at.expect("the member waits for a moment");
        let step = self.member.wake(self.now);
        self.take(step);
    }

    fn leave(&mut self) {
        let step = self.member.leave("closed", self.now);
        self.take(step);
    }

    /// Tells the member that a commit for these partitions of `t` was rejected.
    fn refuse_commit(
        &mut self,
        committer: &ConsumerGroupMetadata,
        partitions: &[i32],
        code: ErrorCode,
    ) -> CommitErrorAction {
        let names = names("t", partitions);
        let error = ClientError::kafka(code, "commit");
        let (verdict, step) =
            self.member.on_commit_rejected(committer, &names.iter().collect::<Vec<_>>(), error, self.now);
        self.take(step);
        verdict
    }
}

/// Returns the error message of a commit that failed permanently.
fn refusal(verdict: CommitErrorAction) -> String {
    let CommitErrorAction::Refused(error) = verdict else { panic!("{verdict:?}") };
    error.to_string()
}

fn lost_connection() -> ClientError {
    ClientError::disconnected(&"a:1".into(), "lost")
}

#[test]
fn leave_group_request_layout_depends_on_version() {
    let leave = LeaveGroupParams { group: "g".to_owned(), member_id: "m".to_owned(), reason: "closed" };
    let old = leave.request(2);
    let new = leave.request(5);
    assert_eq!((&*old.member_id, old.members.len()), ("m", 0));
    assert_eq!((&*new.member_id, &*new.members[0].member_id), ("", "m"));
}
