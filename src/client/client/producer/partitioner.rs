//! Chooses the partition of a record by hashing its key. Records without a key stay with one partition until it
//! has received a batch's worth of bytes (KIP-794).

use parking_lot::Mutex;

use strandline_common::random;
use strandline_network::config::Partitioner;
use strandline_network::metadata::CachedTopicMetadata;

/// Kafka's murmur2 (32 bits, seed 0x9747b28c).
pub fn murmur2(data: &[u8]) -> u32 {
    const M: u32 = 0x5bd1_e995;
    let mut hash = 0x9747_b28c ^ data.len() as u32;
    let (blocks, rest) = data.as_chunks::<4>();

    for block in blocks {
        let mut k = u32::from_le_bytes(*block).wrapping_mul(M);
        k ^= k >> 24;
        hash = hash.wrapping_mul(M) ^ k.wrapping_mul(M);
    }
    if !rest.is_empty() {
        for (index, byte) in rest.iter().enumerate() {
            hash ^= u32::from(*byte) << (8 * index);
        }
        hash = hash.wrapping_mul(M);
    }

    hash ^= hash >> 13;
    hash = hash.wrapping_mul(M);
    hash ^ (hash >> 15)
}

/// The 32-bit FNV-1a hash.
fn fnv1a(data: &[u8]) -> u32 {
    data.iter().fold(0x811c_9dc5, |hash, byte| (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193))
}

/// Returns the partition of a key, out of `count`, or `None` if its records may go to any partition.
#[inline]
pub fn partition_of_key(partitioner: Partitioner, key: Option<&[u8]>, count: usize) -> Option<i32> {
    use Partitioner::*;

    let bytes = key.unwrap_or_default();
    let hash = match partitioner {
        Random => return None,
        Murmur2Random | Fnv1aRandom if key.is_none() => return None,
        ConsistentRandom if bytes.is_empty() => return None,
        Murmur2 | Murmur2Random => murmur2(bytes) & 0x7fff_ffff,
        Consistent | ConsistentRandom => crc_fast::crc32_iso_hdlc(bytes),
        Fnv1a | Fnv1aRandom => fnv1a(bytes).cast_signed().unsigned_abs(),
    };
    Some((hash as usize % count.max(1)) as i32)
}

/// The current partition for records without a key.
#[derive(Debug, Default)]
pub(super) struct StickyPartitioner(Mutex<Option<StickyPartition>>);

#[derive(Debug, Clone, Copy)]
struct StickyPartition {
    partition: i32,
    bytes: usize,
}

impl StickyPartitioner {
    /// Returns the partition for a record of `size` bytes. After `batch_size` bytes, `draw` chooses another one.
    pub(super) fn next_partition(&self, size: usize, batch_size: usize, draw: impl FnOnce() -> i32) -> i32 {
        let mut sticky = self.0.lock();
        let mut current = match *sticky {
            Some(current) if current.bytes < batch_size => current,
            _ => StickyPartition { partition: draw(), bytes: 0 },
        };
        current.bytes += size;
        *sticky = Some(current);
        current.partition
    }
}

/// Returns a random partition, if possible one with a leader.
pub(super) fn random_partition(topic: Option<&CachedTopicMetadata>, count: usize) -> i32 {
    let with_leader: Vec<i32> = topic
        .map(|topic| {
            let partitions = topic.partitions.iter().take(count).enumerate();
            partitions.filter(|(_, partition)| partition.leader.is_some()).map(|(index, _)| index as i32).collect()
        })
        .unwrap_or_default();
    match with_leader.len() {
        0 => random::in_range(0..count.max(1)) as i32,
        len => with_leader[random::in_range(0..len)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn murmur2_matches_kafka_test_vectors() {
        for (text, hash) in [
            ("21", -973_932_308),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
            ("a-little-bit-longer-string", -1_486_304_829),
            ("lkjh234lh9fiuh90y23oiuhsafujhadof229phr9h19h89h8", -58_897_971),
            ("abc", 479_470_107),
        ] {
            assert_eq!(murmur2(text.as_bytes()) as i32, hash, "{text}");
        }
    }

    #[test]
    fn records_without_a_key_stay_in_one_partition_for_a_batch() {
        let sticky = StickyPartitioner::default();
        let mut drawn = 0;
        let partitions: Vec<i32> = (0..6)
            .map(|_| {
                sticky.next_partition(40, 100, || {
                    drawn += 1;
                    drawn
                })
            })
            .collect();
        assert_eq!(partitions, [1, 1, 1, 2, 2, 2]);
    }
}
