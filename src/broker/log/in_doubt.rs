//! Handles in-doubt transactions, whose commit or abort marker may have been lost to corruption.
//!
//! If an abort marker is lost together with its index entry, the aborted records look committed. The manifest shows
//! that an entry is missing, but not which one. Every transaction that is open at the start of a damaged range is
//! therefore treated as damaged too: reading its batches fails, and salvage drops them.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use strandline_common::ids::{Offset, ProducerId};

use super::damage::CorruptSegmentRange;
use super::segment::Segment;

/// Marks as damaged the transactional batches that have no marker before the next damaged range.
pub(super) fn mark_transactions(segments: &[Arc<Segment>]) -> io::Result<()> {
    let mut offsets = in_doubt_batches(segments)?;
    offsets.sort_unstable();

    for segment in segments {
        let end = segment.summary().end_offset;
        let count = offsets.partition_point(|offset| *offset < end);
        let ranges = ranges_of(segment, offsets.drain(..count))?;
        segment.add_damage(ranges);
    }
    Ok(())
}

/// Returns the base offsets of the in-doubt batches.
///
/// A batch is in doubt if its transaction is still open where a damaged range begins, because the damage may have
/// destroyed the transaction's marker.
fn in_doubt_batches(segments: &[Arc<Segment>]) -> io::Result<Vec<Offset>> {
    let damage: Vec<_> = segments.iter().flat_map(|segment| segment.damage()).collect();
    let mut damage = damage.iter().peekable();
    let mut open_txns: HashMap<ProducerId, Vec<Offset>> = HashMap::new();
    let mut in_doubt = Vec::new();

    for segment in segments {
        segment.visit_intact(segment.base_offset(), |batch| {
            while damage.next_if(|damage| damage.offsets.start < batch.base_offset()).is_some() {
                in_doubt.extend(open_txns.drain().flat_map(|(_, offsets)| offsets));
            }
            if batch.is_control() {
                open_txns.remove(&batch.producer_id());
            } else if batch.is_transactional() {
                open_txns.entry(batch.producer_id()).or_default().push(batch.base_offset());
            }
            damage.peek().is_some()
        })?;
    }

    if damage.peek().is_some() {
        in_doubt.extend(open_txns.into_values().flatten());
    }
    Ok(in_doubt)
}

/// Returns one range for each run of adjacent batches.
fn ranges_of(segment: &Segment, offsets: impl Iterator<Item = Offset>) -> io::Result<Vec<CorruptSegmentRange>> {
    let mut ranges: Vec<CorruptSegmentRange> = Vec::new();
    for offset in offsets {
        let Some(batch) = segment.find(offset)? else { continue };
        match ranges.last_mut() {
            Some(last) if last.bytes.end == u64::from(batch.position) => {
                last.bytes.end = batch.end();
                last.offsets.end = batch.last_offset + 1;
            }
            _ => ranges.push(CorruptSegmentRange {
                path: segment.path(),
                bytes: batch.position.into()..batch.end(),
                offsets: batch.base_offset..batch.last_offset + 1,
                reason: "their transaction may have been aborted in a later damaged range".to_owned(),
                is_missing: false,
                is_in_doubt: true,
            }),
        }
    }
    Ok(ranges)
}
