//! Copies a batch without some of its records. Compaction writes such batches.
//!
//! Records keep their offsets and timestamps, so the deltas have gaps. The base offset, last offset and producer fields
//! are unchanged, because they describe the original batch. If there is a delete horizon, it replaces the base
//! timestamp, and the timestamp deltas are relative to it.

use std::ops::Range;

use bytes::Bytes;
use strandline_common::ids::{Offset, Timestamp};

use super::batch::{
    ATTRIBUTES_AT, BASE_TIMESTAMP_AT, Batch, CODEC_BITS, COUNT_AT, DELETE_HORIZON_BIT, HEADER_LEN, LAST_DELTA_AT,
    LENGTH_AT, LOG_OVERHEAD, MAX_TIMESTAMP_AT, TimestampType, put, seal,
};
use super::builder::push_varint;
use super::compression::{Codec, Compression};
use super::error::BatchError;
use super::records::{Headers, RecordView};
use super::varint::{MAX_VARINT, MAX_VARLONG, varint_len, varlong_len, write_varint, write_varlong};

impl Batch<'_> {
    /// Returns a copy without records. It retains the offset range and the producer's ID, epoch and sequence numbers.
    pub fn emptied(&self) -> Bytes {
        let mut copy = self.as_bytes()[..HEADER_LEN].to_vec();
        let attributes = self.attributes() & !(CODEC_BITS | DELETE_HORIZON_BIT);
        put(&mut copy, LENGTH_AT, &((HEADER_LEN - LOG_OVERHEAD) as i32).to_be_bytes());
        put(&mut copy, ATTRIBUTES_AT, &attributes.to_be_bytes());
        put(&mut copy, BASE_TIMESTAMP_AT, &(-1i64).to_be_bytes());
        put(&mut copy, COUNT_AT, &0i32.to_be_bytes());
        seal(&mut copy);
        Bytes::from(copy)
    }

    /// Returns a copy with only the records for which `keep` returns `true`, in the same compression, or `None` if
    /// there are none. If `delete_horizon` is set, the batch stores it as the time after which its tombstones can be
    /// removed. `limit` is the maximum size of the decompressed records.
    ///
    /// # Errors
    /// Any [`BatchError`] from reading the records.
    pub fn retaining(
        &self,
        limit: usize,
        delete_horizon: Option<Timestamp>,
        mut keep: impl FnMut(&RecordView<'_>) -> bool,
    ) -> Result<Option<Bytes>, BatchError> {
        let body = self.body(limit)?;
        // The batch format stores the delete horizon in the base timestamp field (KIP-534).
        let base_timestamp = delete_horizon.unwrap_or(self.base_timestamp());

        let mut kept = Vec::with_capacity(body.as_bytes().len());
        let mut count = 0i32;
        let mut max_timestamp = -1;
        for record in body.iter() {
            let record = record?;
            if keep(&record) {
                count += 1;
                max_timestamp = record.timestamp.max(max_timestamp);
                write_record(&mut kept, &record, self.base_offset(), base_timestamp);
            }
        }

        if count == 0 {
            return Ok(None);
        }
        self.with_records(&kept, self.codec()?, count, max_timestamp, base_timestamp, delete_horizon).map(Some)
    }

    /// Returns a copy that covers exactly `offsets`, which must be a nonempty range within this batch.
    ///
    /// # Errors
    /// Any [`BatchError`] from reading the records.
    pub fn within(&self, offsets: Range<Offset>, limit: usize) -> Result<Bytes, BatchError> {
        self.narrowed(offsets, self.codec()?, limit, |_| true)
    }

    /// Returns an uncompressed copy with only the records at `offsets`, which must be ascending and within this batch.
    /// The copy covers the offsets from the first to the last of them.
    ///
    /// # Errors
    /// Any [`BatchError`] from reading the records.
    pub fn uncompressed_selection(&self, offsets: &[Offset], limit: usize) -> Result<Bytes, BatchError> {
        let (Some(first), Some(last)) = (offsets.first(), offsets.last()) else { return Ok(self.emptied()) };
        self.narrowed(*first..last + 1, Codec::None, limit, |offset| offsets.binary_search(&offset).is_ok())
    }

    /// Returns a copy that covers exactly `offsets`, and contains those of their records that `keep` accepts.
    fn narrowed(
        &self,
        offsets: Range<Offset>,
        codec: Codec,
        limit: usize,
        keep: impl Fn(Offset) -> bool,
    ) -> Result<Bytes, BatchError> {
        let body = self.body(limit)?;

        let mut kept = Vec::new();
        let mut count = 0;
        let mut max_timestamp = -1;
        for record in body.iter() {
            let record = record?;
            if record.offset >= offsets.end {
                break;
            }
            if record.offset >= offsets.start && keep(record.offset) {
                count += 1;
                max_timestamp = record.timestamp.max(max_timestamp);
                write_record(&mut kept, &record, offsets.start, self.base_timestamp());
            }
        }

        let rebuilt = match count {
            0 => self.emptied(),
            _ => self.with_records(&kept, codec, count, max_timestamp, self.base_timestamp(), None)?,
        };

        let mut copy = Vec::from(rebuilt);
        let last_offset_delta = (offsets.end - 1 - offsets.start) as i32;
        put(&mut copy, 0, &offsets.start.to_be_bytes());
        put(&mut copy, LAST_DELTA_AT, &last_offset_delta.to_be_bytes());
        seal(&mut copy);
        Ok(Bytes::from(copy))
    }

    /// Returns a copy with each record's key, value and headers transformed by `replace`. Everything else is unchanged.
    ///
    /// # Errors
    /// Any [`BatchError`] from reading the records, or an error from `replace`.
    pub fn replacing<E: From<BatchError>>(
        &self,
        limit: usize,
        mut replace: impl FnMut(RecordKeyValueHeaders) -> Result<RecordKeyValueHeaders, E>,
    ) -> Result<Bytes, E> {
        let body = self.body(limit)?;

        let mut replaced = Vec::with_capacity(body.as_bytes().len());
        let mut count = 0;
        for record in body.iter() {
            let record = record?;
            let content = replace(RecordKeyValueHeaders::from_view(&record))?;
            let headers = content.encoded_headers();
            let record = RecordView {
                key: content.key.as_deref(),
                value: content.value.as_deref(),
                headers: Headers::encoded(&headers, content.headers.len()),
                ..record
            };
            write_record(&mut replaced, &record, self.base_offset(), self.base_timestamp());
            count += 1;
        }

        Ok(self.with_records(&replaced, self.codec()?, count, self.max_timestamp(), self.base_timestamp(), None)?)
    }

    /// Returns a copy whose body is the encoded records `records`, compressed with `codec`.
    fn with_records(
        &self,
        records: &[u8],
        codec: Codec,
        count: i32,
        max_timestamp: Timestamp,
        base_timestamp: Timestamp,
        delete_horizon: Option<Timestamp>,
    ) -> Result<Bytes, BatchError> {
        let mut copy = Vec::with_capacity(HEADER_LEN + records.len());
        copy.extend_from_slice(&self.as_bytes()[..HEADER_LEN]);
        Compression::new(codec).compress(records, &mut copy).map_err(|cause| BatchError::Compression {
            base_offset: self.base_offset(),
            codec,
            cause,
        })?;

        let length = (copy.len() - LOG_OVERHEAD) as i32;
        put(&mut copy, LENGTH_AT, &length.to_be_bytes());
        put(&mut copy, COUNT_AT, &count.to_be_bytes());
        put(&mut copy, BASE_TIMESTAMP_AT, &base_timestamp.to_be_bytes());
        // With LogAppendTime, this field is the append time of all records, so it must not change.
        if self.timestamp_type() == TimestampType::CreateTime {
            put(&mut copy, MAX_TIMESTAMP_AT, &max_timestamp.to_be_bytes());
        }
        let mut attributes = self.attributes() & !CODEC_BITS | i16::from(codec.id());
        if delete_horizon.is_some() {
            attributes |= DELETE_HORIZON_BIT;
        }
        put(&mut copy, ATTRIBUTES_AT, &attributes.to_be_bytes());

        seal(&mut copy);
        Ok(Bytes::from(copy))
    }
}

/// Encodes a record, with its offset and timestamp as deltas from the given bases.
fn write_record(out: &mut Vec<u8>, record: &RecordView<'_>, base_offset: i64, base_timestamp: Timestamp) {
    let offset_delta = (record.offset - base_offset) as i32;
    let timestamp_delta = record.timestamp.wrapping_sub(base_timestamp);
    let headers = record.headers.as_bytes();
    let header_count = record.headers.len() as i32;

    let bytes_len = |bytes: Option<&[u8]>| bytes.map_or(1, |bytes| varint_len(bytes.len() as i32) + bytes.len());
    let length = 1
        + varlong_len(timestamp_delta)
        + varint_len(offset_delta)
        + bytes_len(record.key)
        + bytes_len(record.value)
        + varint_len(header_count)
        + headers.len();

    let mut head = [0; 2 * MAX_VARINT + MAX_VARLONG + 1];
    let mut head_len = write_varint(&mut head, length as i32);
    head_len += 1; // the attributes, 0
    head_len += write_varlong(&mut head[head_len..], timestamp_delta);
    head_len += write_varint(&mut head[head_len..], offset_delta);
    out.extend_from_slice(&head[..head_len]);

    for bytes in [record.key, record.value] {
        push_varint(out, bytes.map_or(-1, |bytes| bytes.len() as i32));
        out.extend_from_slice(bytes.unwrap_or(&[]));
    }
    push_varint(out, header_count);
    out.extend_from_slice(headers);
}

/// The application-supplied parts of a record: its key, value and headers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordKeyValueHeaders {
    /// The key.
    pub key: Option<Vec<u8>>,
    /// The value.
    pub value: Option<Vec<u8>>,
    /// The name and value of each header, in order.
    pub headers: Vec<(Vec<u8>, Option<Vec<u8>>)>,
}

impl RecordKeyValueHeaders {
    fn from_view(record: &RecordView<'_>) -> RecordKeyValueHeaders {
        let owned = |bytes: Option<&[u8]>| bytes.map(<[u8]>::to_vec);
        let headers = record.headers.map(|header| (header.key.to_vec(), owned(header.value))).collect();
        RecordKeyValueHeaders { key: owned(record.key), value: owned(record.value), headers }
    }

    fn encoded_headers(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for (name, value) in &self.headers {
            for bytes in [Some(name), value.as_ref()] {
                push_varint(&mut out, bytes.map_or(-1, |bytes| bytes.len() as i32));
                out.extend(bytes.into_iter().flatten());
            }
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::super::{BatchBuilder, BatchOptions, Header};
    use super::*;

    #[test]
    fn filtering_preserves_record_offsets_and_contents() {
        for codec in Codec::ALL {
            let options =
                BatchOptions { compression: Compression::new(codec), base_offset: 40, ..BatchOptions::default() };
            let mut builder = BatchBuilder::new(options);
            for n in 0..5i64 {
                let key = n.to_string();
                let headers = [Header { key: b"h", value: None }, Header { key: b"h", value: Some(b"2") }];
                builder.append(1000 + n * 7, Some(key.as_bytes()), (n != 3).then_some(b"value"), headers.into_iter());
            }
            let whole = builder.build().unwrap();
            let batch = Batch::parse(&whole).unwrap();
            let all: Vec<_> = batch.body(1000).unwrap().iter().map(|r| format!("{:?}", r.unwrap())).collect();
            for horizon in [None, Some(5000)] {
                let some = batch.retaining(1000, horizon, |record| record.offset % 2 == 1).unwrap().unwrap();
                let some = Batch::parse(&some).unwrap();
                some.verify_crc().unwrap();
                let kept: Vec<_> = some.body(1000).unwrap().iter().map(|r| format!("{:?}", r.unwrap())).collect();
                assert_eq!(kept, [all[1].clone(), all[3].clone()]);
                assert_eq!((some.base_offset(), some.last_offset(), some.record_count()), (40, 44, 2));
                assert_eq!((some.max_timestamp(), some.delete_horizon()), (1021, horizon));
            }
            for (copy, expected_codec, expected) in [
                (batch.within(41..44, 1000), codec, &[1, 2, 3][..]),
                (batch.uncompressed_selection(&[41, 43], 1000), Codec::None, &[1, 3]),
            ] {
                let copy = copy.unwrap();
                let copy = Batch::parse(&copy).unwrap();
                copy.verify_crc().unwrap();
                let kept: Vec<_> = copy.body(1000).unwrap().iter().map(|r| format!("{:?}", r.unwrap())).collect();
                assert!(kept.iter().eq(expected.iter().map(|index| &all[*index])));
                assert_eq!((copy.base_offset(), copy.last_offset(), copy.codec().unwrap()), (41, 43, expected_codec));
            }
            assert_eq!(batch.retaining(1000, None, |_| false).unwrap(), None);
            assert_eq!(batch.replacing(1000, Ok::<_, BatchError>).unwrap(), whole);
            let empty = batch.emptied();
            let empty = Batch::parse(&empty).unwrap();
            empty.verify_crc().unwrap();
            assert_eq!((empty.size_in_bytes(), empty.body(0).unwrap().iter().count()), (HEADER_LEN, 0));
            assert_eq!((empty.base_offset(), empty.last_offset(), empty.max_timestamp()), (40, 44, 1028));
        }
    }
}
