//! Encodes and decodes the subscriptions and assignments that are embedded in JoinGroup and SyncGroup.

use std::collections::BTreeMap;

use bytes::Bytes;
use strandline_common::ids::TopicPartition;
use strandline_protocol::embedded::{
    Assignment, NEWEST, StickyUserData, Subscription, TopicIndexes, partitions, read, write,
};
use strandline_protocol::{DecodeError, Decoder, Encoder, Message, Str};

use super::assignor::{AssignorMember, PartitionAssignor, PreviousAssignment};

fn indexes<'a>(partitions: impl IntoIterator<Item = &'a TopicPartition>) -> Vec<TopicIndexes> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for partition in partitions {
        topics.entry(&partition.topic).or_default().push(partition.partition);
    }
    topics.into_iter().map(|(topic, partitions)| TopicIndexes { topic: topic.into(), partitions }).collect()
}

/// Encodes a member's metadata for JoinGroup, for one of its assignors.
pub(super) fn write_subscription(assignor: PartitionAssignor, member: &AssignorMember) -> Bytes {
    // Java's cooperative assignor reads the generation from the user data.
    let user_data = match assignor {
        PartitionAssignor::CooperativeSticky => Some(Bytes::copy_from_slice(&member.generation.to_be_bytes())),
        PartitionAssignor::Sticky => Some(sticky_user_data(member)),
        PartitionAssignor::Range | PartitionAssignor::RoundRobin => None,
    };
    let subscription = Subscription {
        topics: member.topics.iter().map(Str::from).collect(),
        user_data,
        owned_partitions: indexes(&member.owned),
        generation_id: member.generation,
        rack_id: None,
    };
    write(&subscription, NEWEST)
}

/// Encodes the member's previous assignment. An eager member revokes its partitions before joining, so they do not
/// appear in `owned_partitions`.
fn sticky_user_data(member: &AssignorMember) -> Bytes {
    let PreviousAssignment { partitions, generation } = &member.previous_assignment;
    let data = StickyUserData { previous_assignment: indexes(partitions), generation: *generation };
    let mut encoder = Encoder::new();
    // Encoding cannot fail: a list of topic names and partition indexes always fits in a frame.
    data.encode(&mut encoder, 1).map_or_else(|error| unreachable!("{error}"), |()| encoder.finish().into_bytes())
}

/// Decodes the metadata of another member.
///
/// # Errors
/// A decoding error.
pub(super) fn read_subscription(
    assignor: PartitionAssignor,
    id: &str,
    instance_id: Option<&str>,
    bytes: Bytes,
) -> Result<AssignorMember, DecodeError> {
    let (_, subscription): (_, Subscription) = read(bytes)?;
    let previous_assignment = match (assignor, subscription.user_data) {
        (PartitionAssignor::Sticky, Some(data)) if !data.is_empty() => {
            // The user data has no version field, so try version 1 and then version 0.
            let newest = StickyUserData::decode(&mut Decoder::new(data.clone()), 1);
            let data = newest.or_else(|_| StickyUserData::decode(&mut Decoder::new(data), 0))?;
            PreviousAssignment { partitions: partitions(&data.previous_assignment), generation: data.generation }
        }
        _ => PreviousAssignment::NONE,
    };

    Ok(AssignorMember {
        id: id.to_owned(),
        instance_id: instance_id.map(str::to_owned),
        topics: subscription.topics.iter().map(ToString::to_string).collect(),
        owned: partitions(&subscription.owned_partitions),
        generation: subscription.generation_id,
        previous_assignment,
    })
}

/// Encodes a member's assignment for SyncGroup.
pub(super) fn write_assignment(share: &[TopicPartition]) -> Bytes {
    write(&Assignment { assigned_partitions: indexes(share), user_data: None }, NEWEST)
}

#[cfg(test)]
mod tests {
    use strandline_protocol::embedded::read_assignment;

    use super::*;

    #[test]
    fn a_subscription_survives_a_round_trip() {
        let member = AssignorMember {
            id: "m".to_owned(),
            instance_id: None,
            topics: ["t".to_owned(), "u".to_owned()].into(),
            owned: vec![TopicPartition::new("t", 0), TopicPartition::new("t", 3)],
            generation: 7,
            previous_assignment: PreviousAssignment::NONE,
        };
        for assignor in PartitionAssignor::ALL {
            let bytes = write_subscription(assignor, &member);
            assert_eq!(read_subscription(assignor, "m", None, bytes).unwrap(), member);
        }
        let member = AssignorMember {
            previous_assignment: PreviousAssignment { partitions: vec![TopicPartition::new("u", 1)], generation: 6 },
            ..member
        };
        let bytes = write_subscription(PartitionAssignor::Sticky, &member);
        assert_eq!(read_subscription(PartitionAssignor::Sticky, "m", None, bytes).unwrap(), member);
    }

    #[test]
    fn older_and_newer_subscription_versions_are_read() {
        let old = Bytes::from_static(&[0, 0, 0, 0, 0, 1, 0, 1, b't', 0xff, 0xff, 0xff, 0xff]);
        let member = read_subscription(PartitionAssignor::Range, "m", None, old).unwrap();
        assert_eq!((member.topics.len(), member.owned.len(), member.generation), (1, 0, -1));
        let mut future = write_subscription(PartitionAssignor::Range, &member).to_vec();
        future[1] = 99;
        future.extend_from_slice(b"more");
        assert_eq!(read_subscription(PartitionAssignor::Range, "m", None, future.into()).unwrap(), member);
    }

    #[test]
    fn an_assignment_survives_a_round_trip() {
        let share = vec![TopicPartition::new("t", 0), TopicPartition::new("u", 3)];
        assert_eq!(read_assignment(write_assignment(&share)).unwrap(), share);
        assert_eq!(read_assignment(Bytes::new()).unwrap(), []);
        assert!(read_assignment(Bytes::from_static(&[0, 1, 0, 0])).is_err());
    }
}
