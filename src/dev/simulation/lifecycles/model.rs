//! The oracle: what a `read_committed` reader of a compacted log must end up with.

use std::collections::{BTreeMap, BTreeSet};

use strandline_common::ids::ProducerId;
use strandline_record::batches;
use strandline_replica::{Partition, PartitionReadParams};

/// The latest value of each key that has not been deleted.
pub(super) type Table = BTreeMap<String, String>;

/// One offset of a log, as it was written.
#[derive(Debug, Clone)]
pub(super) struct Entry {
    /// The position among all entries that any leader of the topic has written.
    pub(super) number: usize,
    /// The record's key. For a marker, the key of the transaction's only record.
    pub(super) key: String,
    pub(super) kind: EntryKind,
}

#[derive(Debug, Clone)]
pub(super) enum EntryKind {
    /// A record, or a tombstone if it has no value.
    Record {
        value: Option<String>,
        transaction: Option<ProducerId>,
    },
    Marker {
        transaction: ProducerId,
        committed: bool,
    },
}

/// Returns the transactions that have no marker in `history`, each with its key.
pub(super) fn open_transactions(history: &[Entry]) -> BTreeMap<ProducerId, String> {
    let mut open = BTreeMap::new();
    for entry in history {
        match entry.kind {
            EntryKind::Record { transaction: Some(transaction), .. } => open.insert(transaction, entry.key.clone()),
            EntryKind::Marker { transaction, .. } => open.remove(&transaction),
            EntryKind::Record { .. } => None,
        };
    }
    open
}

/// The expected result of reading a log to its end.
pub(super) struct Expectation {
    table: Table,
    /// The keys whose latest write was lost in an unclean election. Compaction may have removed their earlier values.
    uncertain: BTreeSet<String>,
}

impl Expectation {
    /// `history` is the leader's log without compaction, and has no open transactions. `written` also contains the
    /// entries that were lost.
    pub(super) fn new(history: &[Entry], written: &[Entry]) -> Expectation {
        let mut aborted = BTreeSet::new();
        for entry in history {
            if let EntryKind::Marker { transaction, committed: false } = entry.kind {
                aborted.insert(transaction);
            }
        }

        let mut latest = BTreeMap::new();
        for entry in history {
            if let EntryKind::Record { value, transaction } = &entry.kind
                && !transaction.is_some_and(|transaction| aborted.contains(&transaction))
            {
                latest.insert(&entry.key, (entry.number, value));
            }
        }

        let retained: BTreeSet<usize> = history.iter().map(|entry| entry.number).collect();
        let mut uncertain = BTreeSet::new();
        for lost in written.iter().filter(|entry| !retained.contains(&entry.number)) {
            if latest.get(&lost.key).is_some_and(|(number, _)| *number < lost.number) {
                uncertain.insert(lost.key.clone());
            }
        }

        let table = latest.into_iter().filter_map(|(key, (_, value))| Some((key.clone(), value.clone()?))).collect();
        Expectation { table, uncertain }
    }

    /// Checks a replica that has caught up. `name` identifies it in a failure message.
    pub(super) fn check(&self, name: &str, replica: &Partition) {
        assert_eq!(replica.last_stable_offset(), replica.high_watermark(), "{name} is stale: a transaction stays open");

        let table = read_table(replica);
        for key in table.keys().chain(self.table.keys()).filter(|key| !self.uncertain.contains(*key)) {
            assert_eq!(table.get(key), self.table.get(key), "{name} is stale: it has another value of {key}");
        }
    }
}

/// Reads a replica as a `read_committed` consumer does.
fn read_table(replica: &Partition) -> Table {
    let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
    let mut table = Table::new();
    let mut offset = replica.log_start_offset();

    while offset < replica.last_stable_offset() {
        let fetched = replica.fetch_nearby(PartitionReadParams {
            offset,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
            max_bytes: 1 << 20,
            min_one: true,
            read_committed: true,
        });
        let fetched = fetched.unwrap();
        if fetched.records.is_empty() {
            break;
        }

        for batch in batches(&fetched.records).map(Result::unwrap) {
            offset = batch.next_offset();
            // Each producer has only one transaction.
            let is_aborted = fetched.aborted.iter().any(|aborted| aborted.producer_id == batch.producer_id());
            if batch.is_control() || is_aborted {
                continue;
            }
            for record in batch.body(1 << 20).unwrap().iter().map(Result::unwrap) {
                let key = text(record.key.unwrap());
                match record.value {
                    Some(value) => table.insert(key, text(value)),
                    None => table.remove(&key),
                };
            }
        }
    }
    table
}
