//! The simulated clients: a producer that sends each record once, and idempotent producers, which retry until they get
//! a response.
//!
//! An idempotent producer has up to five batches in flight to one broker, and preserves their order: when a batch is
//! rejected, it and all later batches are resent. After a rejection or a timeout, the producer looks for another
//! broker. Its batches may therefore already be in the log, or arrive late, and every leader must recognize them as
//! duplicates.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::{NodeId, Offset, ProducerId, Timestamp};
use strandline_log::AppendError;
use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields};
use strandline_replica::{Partition, PartitionAppendError, PendingProduceAck};

use super::{NODES, World};

/// The maximum number of in-flight batches per producer (`max.in.flight.requests.per.connection`). Brokers remember the
/// same number for deduplication.
pub(super) const IN_FLIGHT: usize = 5;

/// The key of the produced records.
pub(super) const KEY: &[u8] = b"k";

/// A simulated producer. With a negative id it is not idempotent, and sends each record only once.
pub(super) struct Producer {
    pub(super) id: ProducerId,
    /// The number of the next batch. It advances even if that batch never reaches the broker.
    next_batch: i32,
    /// The unacknowledged batches.
    queue: VecDeque<Sent>,
    /// The broker that the producer is sending to.
    leader: Option<NodeId>,
}

struct Sent {
    sequence: i32,
    in_flight: Option<InFlightBatch>,
}

/// A batch that the leader has appended, and that is awaiting replication.
struct InFlightBatch {
    partition: Arc<Partition>,
    append: PendingProduceAck,
    offset: Offset,
}

impl Producer {
    pub(super) fn new(id: ProducerId) -> Producer {
        Producer { id, next_batch: 0, queue: VecDeque::new(), leader: None }
    }

    fn batch(&self, sequence: i32, now: Timestamp) -> Bytes {
        let base_sequence = if self.id < 0 { -1 } else { sequence * batch_len(self.id) };
        let epoch = if self.id < 0 { -1 } else { 0 };
        let producer = BatchProducerFields { id: self.id, epoch, base_sequence };
        let mut builder = BatchBuilder::new(BatchOptions { producer, ..BatchOptions::default() });
        for value in values(self.id, sequence) {
            builder.append(now, Some(KEY), Some(value.as_bytes()), std::iter::empty());
        }
        builder.build().unwrap()
    }

    /// Abandons all in-flight batches. An idempotent producer resends them, and the other producer drops them.
    fn give_up(&mut self) {
        if self.id < 0 {
            self.queue.clear();
        }
        self.queue.iter_mut().for_each(|sent| sent.in_flight = None);
        self.leader = None;
    }

    /// Abandons the in-flight batches if they were sent to `node`, which has stopped.
    pub(super) fn forget(&mut self, node: NodeId) {
        if self.leader == Some(node) {
            self.give_up();
        }
    }
}

/// Returns the number of records per batch for a producer. Multi-record batches allow a log to start in the middle of a
/// batch.
pub(super) fn batch_len(id: ProducerId) -> i32 {
    if id == 1 { 3 } else { 1 }
}

/// Returns the record values of a batch, each formatted as `producer:sequence`.
fn values(id: ProducerId, batch: i32) -> impl Iterator<Item = String> {
    (0..batch_len(id)).map(move |index| format!("{id}:{}", batch * batch_len(id) + index))
}

/// Returns the producer and the sequence in a record's value.
pub(super) fn parse_value(value: &str) -> (ProducerId, i32) {
    let (id, sequence) = value.split_once(':').unwrap();
    (id.parse().unwrap(), sequence.parse().unwrap())
}

impl World {
    /// Sends a batch to some broker that considers itself the leader.
    pub(super) fn produce(&mut self) {
        let leads = |id: &NodeId| self.partition(*id).is_some_and(|partition| partition.is_leader());
        let leaders: Vec<NodeId> = NODES.into_iter().filter(leads).collect();
        if leaders.is_empty() {
            return;
        }

        let producer_index = self.one_of(self.producers.len());
        let known = self.producers[producer_index].leader.filter(|node| leaders.contains(node));
        let node = match known {
            Some(node) if self.chance(95) => node,
            _ => leaders[self.one_of(leaders.len())],
        };

        let producer = &mut self.producers[producer_index];
        if producer.leader != Some(node) {
            producer.give_up();
            producer.leader = Some(node);
        }

        let queue_index = match producer.queue.iter().position(|sent| sent.in_flight.is_none()) {
            Some(queue_index) => queue_index,
            None if producer.queue.len() < IN_FLIGHT => {
                producer.queue.push_back(Sent { sequence: producer.next_batch, in_flight: None });
                producer.next_batch += 1;
                producer.queue.len() - 1
            }
            None => return,
        };
        self.send(producer_index, queue_index, node);
    }

    fn send(&mut self, producer_index: usize, queue_index: usize, node: NodeId) {
        let partition = self.partition(node).unwrap();
        let producer = &self.producers[producer_index];
        let id = producer.id;
        let sequence = producer.queue[queue_index].sequence;
        let batch = producer.batch(sequence, super::NOW);
        let answer = partition.append_acks_all(batch, self.wall(node));

        let producer = &mut self.producers[producer_index];
        match answer {
            Ok((appended, Some(append))) => {
                let offset = appended.first_offset;
                producer.queue[queue_index].in_flight = Some(InFlightBatch { partition, append, offset });
            }
            Ok((appended, None)) => {
                producer.queue.remove(queue_index);
                self.acknowledge(appended.first_offset, id, sequence);
            }
            Err(PartitionAppendError::Log(AppendError::Storage(error))) => self.stop_on(node, &error),
            // The leader has no state for this producer, so it will accept the retry at any sequence number.
            Err(PartitionAppendError::Log(AppendError::RetriableSequenceGap { expected: 0, .. })) => producer.give_up(),
            Err(PartitionAppendError::Log(
                AppendError::OutOfOrderSequence { expected, .. } | AppendError::RetriableSequenceGap { expected, .. },
            )) => {
                producer.give_up();
                // Every batch before the producer's oldest pending batch was acknowledged, so the true leader must
                // never report a sequence gap for that oldest batch.
                assert!(
                    queue_index > 0 || !self.truly_leads(node),
                    "leader {node} lacks batch {sequence} of producer {id} or an earlier one: it expects sequence {expected}"
                );
            }
            // The broker's clock is off by more than an hour.
            Err(PartitionAppendError::Log(AppendError::InvalidTimestamp { .. })) => producer.give_up(),
            Err(PartitionAppendError::NotLeader(_) | PartitionAppendError::NotEnoughReplicas { .. }) => {
                producer.give_up()
            }
            Err(error) => panic!("{node} refuses {sequence} of producer {id}: {error}"),
        }
    }

    /// Redelivers an already acknowledged batch, as a delayed duplicate. No client waits for the response.
    pub(super) fn echo(&mut self) {
        let producer_index = self.one_of(self.producers.len());
        let leads = |id: &NodeId| self.partition(*id).is_some_and(|partition| partition.is_leader());
        let Some(node) = NODES.into_iter().find(leads) else { return };
        let producer = &self.producers[producer_index];
        let first = producer.queue.front().map_or(producer.next_batch, |sent| sent.sequence);
        if producer.id < 0 || first == 0 {
            return;
        }

        let back = 1 + self.one_of(2 * IN_FLIGHT) as i32;
        let sequence = (first - back).max(0);
        let batch = self.producers[producer_index].batch(sequence, super::NOW);
        let partition = self.partition(node).unwrap();
        let now = self.wall(node);
        // Whatever the broker responds, it must not append the batch again. The log checks verify this.
        if let Err(PartitionAppendError::Log(AppendError::Storage(error))) = partition.append_acks_all(batch, now) {
            self.stop_on(node, &error);
        }
    }

    /// Processes the results of the batches in flight.
    pub(super) fn settle(&mut self) {
        for producer_index in 0..self.producers.len() {
            let producer = &mut self.producers[producer_index];
            let id = producer.id;
            let mut refused = false;
            let mut done = Vec::new();
            producer.queue.retain(|sent| {
                let Some(in_flight) = &sent.in_flight else { return true };
                match in_flight.partition.replication_result(in_flight.append) {
                    None => true,
                    Some(Ok(())) => {
                        done.push((in_flight.offset, sent.sequence));
                        false
                    }
                    Some(Err(_)) => {
                        refused = true;
                        true
                    }
                }
            });

            if refused {
                producer.give_up();
            }
            done.into_iter().for_each(|(offset, batch)| self.acknowledge(offset, id, batch));
        }
    }

    fn acknowledge(&mut self, first: Offset, id: ProducerId, batch: i32) {
        for (offset, value) in (first..).zip(values(id, batch)) {
            self.trace(|| format!("{value} at {offset} is acknowledged"));
            let known = self.acknowledged.insert(offset, value.clone());
            assert_eq!(known, None, "{value} has the offset of another that was acknowledged");
        }
    }

    /// Abandons all requests to a broker that has stopped.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.producers.iter_mut().for_each(|producer| producer.forget(node));
        self.committer.forget(node);
    }
}
