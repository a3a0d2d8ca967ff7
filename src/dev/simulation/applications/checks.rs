//! The invariants that are checked during and after a run of the simulated applications.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use strandline_client::ClientError;
use strandline_common::ids::{Offset, TopicPartition};
use strandline_log::testing::committed;
use strandline_record::batches;
use strandline_replica::PartitionReadParams;

use super::programs::{HEARTBEAT, MAX_POLL, Outcome, SESSION, TRANSACTION_TIMEOUT};
use super::{INVOICES, ORDERS, PARTITIONS, Simulation};

/// `group.consumer.session.timeout.ms` and `group.consumer.heartbeat.interval.ms`
const COORDINATOR_SESSION: Duration = Duration::from_secs(45);
const COORDINATOR_HEARTBEAT: Duration = Duration::from_secs(5);
/// The longest time between two polls of an application that is not stalled, including its transaction.
const POLL: Duration = Duration::from_secs(5);

/// Statistics about a simulation run.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct RunStats {
    pub(super) acknowledged: usize,
    pub(super) failed: usize,
    pub(super) committed: usize,
    pub(super) aborted: usize,
    pub(super) invoices: usize,
}

impl std::ops::AddAssign for RunStats {
    fn add_assign(&mut self, more: RunStats) {
        self.acknowledged += more.acknowledged;
        self.failed += more.failed;
        self.committed += more.committed;
        self.aborted += more.aborted;
        self.invoices += more.invoices;
    }
}

/// A group's progress in one partition.
#[derive(Debug, Default)]
pub(super) struct Progress {
    /// The committed offset. `committed_by` is the member that committed it, or `None` for a transactional commit.
    committed: Offset,
    committed_by: Option<String>,
    /// The offset up to which some member has read.
    read_to: Offset,
    /// When a member last read the partition.
    read_at: Duration,
}

/// The progress of each group in each partition.
pub(super) type Groups = BTreeMap<(&'static str, TopicPartition), Progress>;

impl Simulation {
    /// Returns the ids of the consumer groups in this run.
    fn groups(&self) -> &'static [&'static str] {
        if self.release.knows_members { &["audit", "workers"] } else { &["audit"] }
    }

    fn orders(&self) -> impl Iterator<Item = TopicPartition> + use<> {
        let orders = PARTITIONS.into_iter().filter(|(topic, _)| *topic == ORDERS);
        orders.map(|(topic, partition)| TopicPartition::new(topic, partition))
    }

    /// Checks that no committed offset moved backwards. `member` is the member that just committed, if any.
    pub(super) fn check_offsets(&mut self, member: Option<&str>) {
        for group in self.groups() {
            for name in self.orders() {
                let Some(offset) = self.cluster.stable_offset(group, &name.topic, name.partition) else { continue };
                let progress = self.progress.entry((group, name.clone())).or_default();
                let before = progress.committed;
                if offset.max(0) == before {
                    continue;
                }

                // A commit that timed out on the client may arrive after that client's next commit.
                let is_late_commit =
                    member.is_some_and(|member| !member.is_empty() && progress.committed_by.as_deref() == Some(member));
                assert!(
                    offset > before || is_late_commit,
                    "the offset of {group} in {name} went back from {before} to {offset}, by {member:?}"
                );
                progress.committed = offset;
                progress.committed_by = member.map(str::to_owned);
                self.narrate(|| format!("{group} has committed {offset} in {name}"));
            }
        }
    }

    /// Reads the next committed records of a partition on behalf of a group member. Returns their values and the next
    /// offset, or `None` if the leader is unavailable.
    pub(super) fn read(
        &mut self,
        group: &'static str,
        name: &TopicPartition,
        offset: Offset,
    ) -> Option<(Vec<String>, Offset)> {
        let at = self.cluster.brokers.iter().position(|broker| broker.id() == name).unwrap();
        let now = self.now();
        let partition = self.cluster.brokers[at].partition()?;
        if self.nodes[self.placements[at].node].stalls_until > now {
            return None;
        }

        let from = PartitionReadParams {
            offset,
            current_leader_epoch: -1,
            last_fetched_epoch: -1,
            max_bytes: 400,
            min_one: true,
            read_committed: true,
        };
        let fetched = partition.fetch(from).unwrap();
        let found = committed(&fetched.records, fetched.aborted);
        let next = found.next.unwrap_or(offset);

        let progress = self.progress.entry((group, name.clone())).or_default();
        assert!(
            offset <= progress.read_to,
            "{group} continues at {offset} in {name}, and has read up to {}",
            progress.read_to
        );
        progress.read_to = progress.read_to.max(next);
        progress.read_at = now;
        Some((found.records.into_iter().map(|(_, value)| value).collect(), next))
    }

    /// Returns how long a group may take to resume reading all partitions, after failures (`has_failed`) or after only
    /// a membership change.
    fn recovery_timeout(&self, has_failed: bool) -> Duration {
        let (session, heartbeat) = match self.assignor {
            Some(_) => (SESSION, HEARTBEAT),
            None => (COORDINATOR_SESSION, COORDINATOR_HEARTBEAT),
        };
        // A killed member is removed when its session expires. The rebalance may then wait for a busy member.
        let failures = if has_failed { session + MAX_POLL } else { Duration::ZERO };
        // One member leaves and another joins. The others learn of each change with their next heartbeat, and may have
        // to revoke partitions first.
        failures + 4 * heartbeat + POLL
    }

    /// Checks that every partition was recently read by a member of each group.
    fn check_readers(&mut self, when: &str) {
        let now = self.now();
        for group in self.groups() {
            for name in self.orders() {
                let read_at = self.progress.get(&(group, name.clone())).map_or(Duration::ZERO, |entry| entry.read_at);
                let idle = now - read_at;
                assert!(idle <= POLL, "{when}, no member of {group} reads {name} for {} ms", idle.as_millis());
            }
        }
    }

    /// Checks that a producer was fenced for a legitimate reason: one of its transactions was open for too long, or one
    /// of its requests arrived late. (In Kafka's protocol, a late request to add to a transaction starts a new
    /// transaction, and InitProducerId then fences all earlier epochs.)
    pub(super) fn check_fence(&self, id: usize, error: &ClientError) {
        let may_be_fenced =
            self.producers.get(&id).is_none_or(|producer| producer.may_be_fenced(&self.abandoned_requests, self.now()));
        assert!(may_be_fenced, "producer {id} cannot go on, and has done nothing wrong: {error}");
    }

    /// Waits for recovery, changes the group memberships, and then compares the logs with what the applications
    /// observed.
    pub(super) fn settle(&mut self) {
        self.pass(self.recovery_timeout(true));
        self.check_readers("after the failures");

        for _ in 0..3 {
            self.change_members();
            self.pass(self.recovery_timeout(false));
            self.check_readers("after a change of members");
        }

        self.programs.is_closing_time = true;
        self.pass(2 * TRANSACTION_TIMEOUT);
        self.check_logs();
    }

    /// Returns the offsets and values of all records of a partition.
    fn log(&self, index: usize) -> BTreeMap<Offset, String> {
        let partition = self.cluster.brokers[index].partition().unwrap();
        let reader = partition.log_reader();
        let end = partition.high_watermark();

        let mut found = BTreeMap::new();
        let mut offset = 0;
        while offset < end {
            let records = reader.read(offset, 1 << 20, end, true).unwrap().records;
            for batch in batches(&records).map(Result::unwrap) {
                offset = batch.next_offset();
                if batch.is_control() {
                    continue;
                }
                for record in batch.body(1 << 20).unwrap().iter().map(Result::unwrap) {
                    found.insert(record.offset, String::from_utf8(record.value.unwrap().to_vec()).unwrap());
                }
            }
        }
        found
    }

    /// Returns the committed records of a topic.
    fn visible(&self, topic: &str) -> Vec<String> {
        let mut values = Vec::new();
        for broker in self.cluster.brokers.iter().filter(|broker| broker.id().topic == topic) {
            let partition = broker.partition().unwrap();
            let stable = partition.last_stable_offset();
            let end = partition.log_end_offset();
            assert_eq!(stable, end, "a transaction hangs in {}", broker.id());

            let from = PartitionReadParams {
                offset: 0,
                current_leader_epoch: -1,
                last_fetched_epoch: -1,
                max_bytes: 1 << 24,
                min_one: true,
                read_committed: true,
            };
            let mut next = Some(0);
            while let Some(offset) = next {
                let fetched = partition.fetch(PartitionReadParams { offset, ..from }).unwrap();
                let found = committed(&fetched.records, fetched.aborted);
                values.extend(found.records.into_iter().map(|(_, value)| value));
                next = found.next;
            }
        }
        values
    }

    fn check_logs(&mut self) {
        let logs: Vec<_> = (0..PARTITIONS.len()).map(|at| self.log(at)).collect();
        let mut last: BTreeMap<(usize, usize), Offset> = BTreeMap::new();
        for sent in &self.programs.sent {
            let at = PARTITIONS.iter().position(|place| *place == (sent.topic, sent.partition)).unwrap();
            let copies = logs[at].iter().filter(|(_, value)| **value == sent.value);
            let offsets: Vec<Offset> = copies.map(|(offset, _)| *offset).collect();
            assert!(offsets.len() <= 1, "{} is in the log at {offsets:?}", sent.value);
            if let Some(offset) = offsets.first() {
                let before = last.insert((sent.client, at), *offset);
                assert!(before < Some(*offset), "{} is at {offset}, after a newer record", sent.value);
            }

            match sent.delivery.result() {
                Some(Ok(delivered)) => {
                    self.stats.acknowledged += 1;
                    let is_there = delivered.offset.map_or(!offsets.is_empty(), |offset| offsets.contains(&offset));
                    assert!(
                        is_there,
                        "{} was acknowledged at {:?}, and is at {offsets:?}",
                        sent.value, delivered.offset
                    );
                }
                Some(Err(_)) => self.stats.failed += 1,
                None => assert!(!self.producers.contains_key(&sent.client), "{} has no result", sent.value),
            }
        }

        let orders = self.visible(ORDERS);
        let invoices = self.visible(INVOICES);
        self.check_transactions(orders.iter().chain(&invoices).collect());

        let orders: BTreeSet<String> = orders.into_iter().collect();
        let missing: Vec<_> = orders.difference(&self.programs.received_orders).collect();
        assert!(missing.is_empty(), "no reader got {missing:?}");

        if self.release.knows_members {
            let mut billed = BTreeSet::new();
            for invoice in &invoices {
                let (order, _) = invoice.split_once('/').unwrap();
                assert!(billed.insert(order.to_owned()), "order {order} has two invoices");
            }
            let missing: Vec<_> = orders.difference(&billed).collect();
            assert!(missing.is_empty(), "no invoice was written for {missing:?}");
        }
        self.stats.invoices += invoices.len();
    }

    /// Checks atomicity: either all records of a transaction are visible or none are, consistent with its outcome.
    fn check_transactions(&mut self, visible: BTreeSet<&String>) {
        let mut counts = vec![(0, 0); self.programs.transactions.len()];
        for sent in &self.programs.sent {
            if let Some(number) = sent.transaction {
                counts[number].0 += 1;
                counts[number].1 += usize::from(visible.contains(&sent.value));
            }
        }

        for (number, ((sent, visible_count), outcome)) in
            counts.into_iter().zip(&self.programs.transactions).enumerate()
        {
            let is_atomic = match outcome {
                Outcome::Committed => visible_count == sent,
                Outcome::NotCommitted => visible_count == 0,
                Outcome::Unknown => visible_count == sent || visible_count == 0,
            };
            assert!(is_atomic, "{visible_count} of {sent} records of transaction {number} are visible: {outcome:?}");
            self.stats.committed += usize::from(*outcome == Outcome::Committed);
            self.stats.aborted += usize::from(*outcome == Outcome::NotCommitted);
        }
    }
}
