//! The messages that members of a classic consumer group exchange inside JoinGroup and SyncGroup when `protocol_type`
//! is `consumer`.
//!
//! Subscriptions and assignments start with an `i16` version. An unknown newer version is decoded as the latest
//! supported version.

use bytes::Bytes;
use strandline_common::ids::TopicPartition;

use super::{DecodeError, Decoder, Encoder, Message, Str, message};

/// The latest supported version of both messages.
pub const NEWEST: i16 = 3;

message! {
    /// A member's subscription, and the partitions it owns.
    Subscription (versions 0-3) {
        topics: Vec<Str>,
        user_data: Option<Bytes>,
        owned_partitions: Vec<TopicIndexes> [1+] ignorable,
        generation_id: i32 [2+] ignorable = -1,
        rack_id: Option<Str> [3+] ignorable,
    }

    /// A member's assignment.
    Assignment (versions 0-3) {
        assigned_partitions: Vec<TopicIndexes>,
        user_data: Option<Bytes>,
    }

    /// The subscription user data of the `sticky` assignor. It is encoded without a version prefix.
    StickyUserData (versions 0-1) {
        previous_assignment: Vec<TopicIndexes>,
        generation: i32 [1+] ignorable = -1,
    }

    /// Partitions of one topic.
    TopicIndexes {
        topic: Str,
        partitions: Vec<i32>,
    }
}

/// Flattens `topics` into a list of topic partitions.
pub fn partitions(topics: &[TopicIndexes]) -> Vec<TopicPartition> {
    let mut partitions = Vec::new();
    for topic in topics {
        let name = topic.topic.to_string();
        partitions.extend(topic.partitions.iter().map(|index| TopicPartition::new(name.clone(), *index)));
    }
    partitions
}

/// Decodes an assignment; empty bytes are an empty assignment.
///
/// # Errors
/// A decoding error.
pub fn read_assignment(bytes: Bytes) -> Result<Vec<TopicPartition>, DecodeError> {
    if bytes.is_empty() {
        return Ok(Vec::new());
    }
    let (_, assignment): (_, Assignment) = read(bytes)?;
    Ok(partitions(&assignment.assigned_partitions))
}

/// Encodes a message in the given version, or in the latest supported one if that is lower.
pub fn write<M: Message>(message: &M, version: i16) -> Bytes {
    let version = version.clamp(0, NEWEST);
    let mut encoder = Encoder::new();
    encoder.i16(version);
    // Lists of names and numbers always fit into a frame.
    message
        .encode(&mut encoder, version)
        .map_or_else(|error| unreachable!("{error}"), |()| encoder.finish().into_bytes())
}

/// Decodes a message, and returns it with its version.
///
/// # Errors
/// A decoding error.
pub fn read<M: Message>(bytes: Bytes) -> Result<(i16, M), DecodeError> {
    let mut decoder = Decoder::new(bytes);
    let version = decoder.i16()?;
    Ok((version, M::decode(&mut decoder, version.clamp(0, NEWEST))?))
}
