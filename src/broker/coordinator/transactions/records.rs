//! The records of `__transaction_state`, in the format of Apache Kafka 4.4.
//!
//! ```text
//! key    i16 0 | transactional ID
//! value  i16 version | the value's fields           no value: tombstone
//!
//! written   value version 0 at transaction.version 0, and value version 1 at higher levels
//! read      value versions 0 and 1; other keys and versions are skipped
//! ```
//!
//! Crash: these are ordinary records in an ordinary log, so each write is atomic. The topic is compacted, so a
//! transactional ID's last record is its current state. If that is a Prepare record, the next coordinator resends all
//! markers.

use std::collections::BTreeMap;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use strandline_common::ids::TopicPartition;
use strandline_protocol::{EncodeError, Message, Str, message};

use super::transaction::{TransactionMetadata, TransactionState};
use crate::machine::{EncodedRecord, ProducerIdAndEpoch};
use crate::records::CoordinatorRecordError;

message! {
    /// The key of a transactional ID's record.
    TransactionLogKey (versions 0) {
        transactional_id: Str,
    }

    /// The state of a transactional ID.
    TransactionLogValue (versions 0-1, flexible 1+) {
        producer_id: i64,
        previous_producer_id: i64       [1+] tag 0 ignorable = -1,
        next_producer_id: i64           [1+] tag 1 ignorable = -1,
        producer_epoch: i16,
        transaction_timeout_ms: i32,
        transaction_status: i8,
        transaction_partitions: Option<Vec<PartitionsSchema>>,
        transaction_last_update_timestamp_ms: i64,
        transaction_start_timestamp_ms: i64,
        client_transaction_version: i16 [1+] tag 2 ignorable,
    }

    /// The partitions of one topic.
    PartitionsSchema {
        topic: Str,
        partition_ids: Vec<i32>,
    }
}

/// The only key type in this topic.
const KEY: i16 = 0;

/// A record of `__transaction_state`, which holds the state of one transactional ID.
#[derive(Debug, Clone, PartialEq)]
pub struct TransactionRecord {
    /// The transactional ID.
    pub transactional_id: String,
    /// The state, or `None` for a tombstone.
    pub value: Option<TransactionMetadata>,
    /// The version of the value's format.
    pub version: i16,
}

impl TransactionRecord {
    /// Encodes the record's key and value.
    pub fn encode(&self) -> Result<EncodedRecord, EncodeError> {
        let key = TransactionLogKey { transactional_id: Str::from(self.transactional_id.as_str()) };
        let key = versioned(KEY, &key.to_bytes(0)?);
        let value = self.value.as_ref().map(|value| encode(value, self.version)).transpose()?;
        Ok(EncodedRecord { key, value })
    }

    /// Decodes a record into a transactional ID and its state. Returns `None` if the key type, value version or state
    /// is unknown.
    pub fn decode(
        mut key: Bytes,
        value: Option<Bytes>,
    ) -> Result<Option<(String, Option<TransactionMetadata>)>, CoordinatorRecordError> {
        let length = key.len();
        if key.try_get_i16().map_err(|_| CoordinatorRecordError::ShortKey(length))? != KEY {
            return Ok(None);
        }
        let id = TransactionLogKey::from_bytes(key, 0)?.transactional_id.into();

        let Some(mut value) = value else { return Ok(Some((id, None))) };
        let length = value.len();
        let version = value.try_get_i16().map_err(|_| CoordinatorRecordError::ShortValue(length))?;
        if !TransactionLogValue::VERSIONS.contains(version) {
            return Ok(None);
        }

        let value = TransactionLogValue::from_bytes(value, version)?;
        let Some(state) = TransactionState::from_code(value.transaction_status) else { return Ok(None) };

        let topics = value.transaction_partitions.into_iter().flatten();
        let partitions = topics.flat_map(|PartitionsSchema { topic, partition_ids }| {
            partition_ids.into_iter().map(move |partition| TopicPartition::new(topic.as_str(), partition))
        });
        let transaction = TransactionMetadata {
            state,
            producer: ProducerIdAndEpoch { id: value.producer_id, epoch: value.producer_epoch },
            previous_id: value.previous_producer_id,
            next_id: value.next_producer_id,
            last_epoch: -1,
            timeout_ms: value.transaction_timeout_ms,
            partitions: partitions.collect(),
            started_at: value.transaction_start_timestamp_ms,
            updated_at: value.transaction_last_update_timestamp_ms,
            version: value.client_transaction_version,
        };
        Ok(Some((id, Some(transaction))))
    }
}

fn encode(value: &TransactionMetadata, version: i16) -> Result<Bytes, EncodeError> {
    let mut topics: BTreeMap<&str, Vec<i32>> = BTreeMap::new();
    for TopicPartition { topic, partition } in &value.partitions {
        topics.entry(topic).or_default().push(*partition);
    }
    let schema = |(topic, partition_ids): (&str, Vec<i32>)| PartitionsSchema { topic: Str::from(topic), partition_ids };

    let message = TransactionLogValue {
        producer_id: value.producer.id,
        previous_producer_id: value.previous_id,
        next_producer_id: value.next_id,
        producer_epoch: value.producer.epoch,
        transaction_timeout_ms: value.timeout_ms,
        transaction_status: value.state.code(),
        transaction_partitions: (value.state != TransactionState::Empty)
            .then(|| topics.into_iter().map(schema).collect()),
        transaction_last_update_timestamp_ms: value.updated_at,
        transaction_start_timestamp_ms: value.started_at,
        client_transaction_version: value.version,
    };
    Ok(versioned(version, &message.to_bytes(version)?))
}

fn versioned(version: i16, body: &[u8]) -> Bytes {
    let mut bytes = BytesMut::with_capacity(2 + body.len());
    bytes.put_i16(version);
    bytes.put_slice(body);
    bytes.freeze()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(version: i16) -> TransactionRecord {
        let partitions = [("flights", 1), ("flights", 0), ("__consumer_offsets", 7)];
        let transaction = TransactionMetadata {
            state: TransactionState::PrepareCommit,
            previous_id: 6,
            next_id: 8,
            partitions: partitions.into_iter().map(|(topic, index)| TopicPartition::new(topic, index)).collect(),
            started_at: 10,
            version: 2,
            ..TransactionMetadata::new(7, 60_000, 20)
        };
        TransactionRecord { transactional_id: "billing".to_owned(), value: Some(transaction), version }
    }

    #[test]
    fn record_round_trips_through_encoding() {
        let EncodedRecord { key, value } = record(1).encode().unwrap();
        assert_eq!(&key[..], b"\0\0\0\x07billing");
        assert_eq!(
            TransactionRecord::decode(key.clone(), value).unwrap(),
            Some(("billing".to_owned(), record(1).value))
        );
        assert_eq!(TransactionRecord::decode(key, None).unwrap(), Some(("billing".to_owned(), None)));
    }

    #[test]
    fn version_0_omits_the_tagged_fields() {
        let EncodedRecord { key, value } = record(0).encode().unwrap();
        let (_, value) = TransactionRecord::decode(key, value).unwrap().unwrap();
        let expected = TransactionMetadata { previous_id: -1, next_id: -1, version: 0, ..record(0).value.unwrap() };
        assert_eq!(value, Some(expected));
    }

    #[test]
    fn decode_skips_newer_versions_and_rejects_damaged_records() {
        let EncodedRecord { key, value } = record(1).encode().unwrap();
        let value = value.unwrap();
        let later = [&[0, 9], &value[2..]].concat();
        assert_eq!(TransactionRecord::decode(key.clone(), Some(later.into())).unwrap(), None);
        assert_eq!(TransactionRecord::decode(Bytes::from_static(&[0, 1, 0, 0]), None).unwrap(), None);
        assert!(TransactionRecord::decode(key.clone(), Some(value.slice(..9))).is_err());
        assert!(TransactionRecord::decode(key.slice(..1), None).is_err());
    }
}
