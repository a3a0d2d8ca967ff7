//! Clamps the offset metadata in which `Consumer.process` lists the records that it has finished out of order.
//!
//! `strandline/_workers/ledger.py` defines the format. Its offsets are relative to the committed offset.

use std::io::Read;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::read::ZlibDecoder;

const PLAIN: &str = "done:";
const DEFLATED: &str = "done64:";
const MAX_INFLATED_BYTES: u64 = 1 << 20;

/// Returns new metadata if `metadata` lists a relative offset at or after `end`, which a new record will reuse. A
/// deflated list is dropped entirely, so its records are processed again.
pub(super) fn limit(metadata: &str, end: i64) -> Option<String> {
    if let Some(encoded) = metadata.strip_prefix(DEFLATED) {
        return (last_deflated_offset(encoded)? >= end).then(String::new);
    }

    let mut kept = Vec::new();
    let mut exceeds_end = false;
    for range in metadata.strip_prefix(PLAIN)?.split(',') {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let first: i64 = first.parse().ok()?;
        let last: i64 = last.parse().ok()?;
        exceeds_end |= last >= end;
        if last < end {
            kept.push(range.to_owned());
        } else if first < end {
            kept.push(format!("{first}-{}", end - 1));
        }
    }
    exceeds_end.then(|| if kept.is_empty() { String::new() } else { format!("{PLAIN}{}", kept.join(",")) })
}

fn last_deflated_offset(encoded: &str) -> Option<i64> {
    let deflated = STANDARD.decode(encoded).ok()?;
    let mut distances = String::new();
    ZlibDecoder::new(deflated.as_slice()).take(MAX_INFLATED_BYTES).read_to_string(&mut distances).ok()?;
    distances.split(',').try_fold(0i64, |sum, distance| sum.checked_add(distance.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_beyond_the_end_are_removed() {
        assert_eq!(limit("done:1,3-6,9", 10), None);
        assert_eq!(limit("done:1,3-6,9", 5).unwrap(), "done:1,3-4");
        assert_eq!(limit("done:1,3-6,9", 1).unwrap(), "");
        assert_eq!(limit("done:by another program", 0), None);
    }

    #[test]
    fn a_deflated_list_is_dropped_only_if_it_reaches_the_end() {
        let offsets_1_to_9 = "done64:eNoz1LEAAAEmAJY=";
        assert_eq!(limit(offsets_1_to_9, 10), None);
        assert_eq!(limit(offsets_1_to_9, 9).unwrap(), "");
    }
}
