//! Tests that fill the controller's bounded structures beyond their capacity.

use futures_util::future::join_all;
use strandline_metadata::records::RemoveTopicRecord;

use super::*;
use crate::journal::{MetadataLog, RECENT};
use crate::state_machine::MAX_DELETED;
use crate::types::{EntryPayload, LogEntry, log_id};

#[test]
fn a_lagging_reader_gets_evicted_entries_from_disk() {
    let dir = LogDir::open(FileCache::new(Arc::new(MemoryFs::new()), 64), Path::new("/data"), "1").unwrap();
    let (mut log, _) = MetadataLog::open(&dir, &voter(1), NOW, NEVER).unwrap();
    let step = RECENT.1 as u64 / 2;
    let mut cached = Vec::new();

    for round in 0..3 {
        let indexes = round * step..(round + 1) * step;
        let entries = indexes.clone().map(|index| LogEntry::new(log_id(1, index), EntryPayload::Blank));
        log.append(entries.collect(), NOW).unwrap();

        // One reader follows the end of the log, and the other starts from the beginning.
        cached.extend(log.entries(indexes.clone(), usize::MAX).unwrap());
        let lagging = log.entries(0..indexes.end, usize::MAX).unwrap();
        assert_eq!(lagging.len() as u64, indexes.end);
        for (index, entry) in lagging.iter().enumerate() {
            assert_eq!(entry.log_id, cached[index].log_id);
            assert_eq!(entry.batch, cached[index].batch);
        }

        let is_cache_hit = std::ptr::eq(lagging[0].batch.as_ptr(), cached[0].batch.as_ptr());
        assert_eq!(is_cache_hit, lagging.len() <= RECENT.1);
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_deletions_beyond_the_limit_are_applied_but_not_recorded() {
    let fs = MemoryFs::new();
    let controller = start(&fs, &ManualClock::new(NOW), NEVER, (&Arc::default(), 1, &[1])).await.unwrap();
    let names: Vec<String> = (0..2 * MAX_DELETED).map(|index| format!("topic-{index}")).collect();
    let mut ids = Vec::new();
    for name in &names {
        create_topic(&controller, name).await.unwrap();
        ids.push(controller.read(|image| image.topic(name).unwrap().id));
    }

    let mut deletions = Vec::new();
    for &topic_id in &ids {
        let records = vec![MetadataRecord::RemoveTopic(RemoveTopicRecord { topic_id })];
        deletions.push(controller.propose(move |_| Ok(((), records))));
    }
    for result in join_all(deletions).await {
        result.unwrap();
    }

    assert!(!names.iter().any(|name| has_topic(&controller, name)));
    assert_eq!(ids.iter().filter(|id| controller.has_deleted(**id)).count(), MAX_DELETED);
}
