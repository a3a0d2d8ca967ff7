//! The simulated clients: a producer that sends each record once, and idempotent producers, which retry until they get
//! a response.
//!
//! An idempotent producer has up to five batches in flight to one broker, and keeps their order: batches after a
//! refused one are sent again after it. It looks for another broker when it is refused, and also after a timeout. Its
//! batches may therefore be in the log already, or arrive late.
//! Every leader must know each of them as a duplicate.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::{NodeId, Offset, ProducerId, Timestamp};
use strandline_log::AppendError;
use strandline_record::{BatchBuilder, BatchOptions, BatchProducerFields};
use strandline_replica::{Partition, PartitionAppendError, PendingProduceAck};

use super::{NODES, World};

/// How many batches of a producer may be in flight (`max.in.flight.requests.per.connection`). Brokers remember as many.
pub(super) const IN_FLIGHT: usize = 5;

/// The key of the produced records.
pub(super) const KEY: &[u8] = b"k";

/// A producer. Without an id it sends each record once.
pub(super) struct Producer {
    pub(super) id: ProducerId,
    /// The number of the next batch, even if it is not sent to the broker.
    next: i32,
    /// The batches that are not acknowledged.
    queue: VecDeque<Sent>,
    /// The broker that it sends to.
    leader: Option<NodeId>,
}

struct Sent {
    sequence: i32,
    under_way: Option<UnderWay>,
}

/// A batch that the leader has appended, and that waits for replication.
struct UnderWay {
    partition: Arc<Partition>,
    append: PendingProduceAck,
    offset: Offset,
}

impl Producer {
    pub(super) fn new(id: ProducerId) -> Producer {
        Producer { id, next: 0, queue: VecDeque::new(), leader: None }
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

    /// Stops waiting for responses, so that all records are sent again.
    fn give_up(&mut self) {
        if self.id < 0 {
            self.queue.clear();
        }
        self.queue.iter_mut().for_each(|sent| sent.under_way = None);
        self.leader = None;
    }

    /// Handles the end of a broker.
    pub(super) fn forget(&mut self, node: NodeId) {
        if self.leader == Some(node) {
            self.give_up();
        }
    }
}

/// Returns how many records a batch of a producer has. With several, a log may start inside a batch.
pub(super) fn batch_len(id: ProducerId) -> i32 {
    if id == 1 { 3 } else { 1 }
}

/// Returns the values of the records in a batch: their producer and their sequence.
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
        let which = self.one_of(self.producers.len());
        let known = self.producers[which].leader.filter(|node| leaders.contains(node));
        let node = match known {
            Some(node) if self.chance(95) => node,
            _ => leaders[self.one_of(leaders.len())],
        };
        let producer = &mut self.producers[which];
        if producer.leader != Some(node) {
            producer.give_up();
            producer.leader = Some(node);
        }
        let place = match producer.queue.iter().position(|sent| sent.under_way.is_none()) {
            Some(place) => place,
            None if producer.queue.len() < IN_FLIGHT => {
                producer.queue.push_back(Sent { sequence: producer.next, under_way: None });
                producer.next += 1;
                producer.queue.len() - 1
            }
            None => return,
        };
        self.send(which, place, node);
    }

    fn send(&mut self, which: usize, place: usize, node: NodeId) {
        let partition = self.partition(node).unwrap();
        let producer = &self.producers[which];
        let (id, sequence) = (producer.id, producer.queue[place].sequence);
        let batch = producer.batch(sequence, super::NOW);
        let answer = partition.append_acks_all(batch, self.wall(node));
        let producer = &mut self.producers[which];
        match answer {
            Ok((appended, Some(append))) => {
                let offset = appended.first_offset;
                producer.queue[place].under_way = Some(UnderWay { partition, append, offset });
            }
            Ok((appended, None)) => {
                producer.queue.remove(place);
                self.acknowledge(appended.first_offset, id, sequence);
            }
            Err(PartitionAppendError::Log(AppendError::Storage(error))) => self.stop_on(node, &error),
            // The producer is unknown here, so its retry is accepted at any sequence.
            Err(PartitionAppendError::Log(AppendError::RetriableSequenceGap { expected: 0, .. })) => producer.give_up(),
            Err(PartitionAppendError::Log(
                AppendError::OutOfOrderSequence { expected, .. } | AppendError::RetriableSequenceGap { expected, .. },
            )) => {
                producer.give_up();
                // All batches before the first one that the producer waits for were acknowledged, so every leader must
                // know them, and those after it that it has.
                assert!(
                    place > 0 || !self.truly_leads(node),
                    "leader {node} lacks batch {sequence} of producer {id} or an earlier one: it expects sequence {expected}"
                );
            }
            // The broker's clock is wrong by more than an hour.
            Err(PartitionAppendError::Log(AppendError::InvalidTimestamp { .. })) => producer.give_up(),
            Err(PartitionAppendError::NotLeader(_) | PartitionAppendError::NotEnoughReplicas { .. }) => {
                producer.give_up()
            }
            Err(error) => panic!("{node} refuses {sequence} of producer {id}: {error}"),
        }
    }

    /// Delivers an acknowledged batch once more, late. No client waits for the response.
    pub(super) fn echo(&mut self) {
        let which = self.one_of(self.producers.len());
        let leads = |id: &NodeId| self.partition(*id).is_some_and(|partition| partition.is_leader());
        let Some(node) = NODES.into_iter().find(leads) else { return };
        let producer = &self.producers[which];
        let first = producer.queue.front().map_or(producer.next, |sent| sent.sequence);
        if producer.id < 0 || first == 0 {
            return;
        }
        let back = 1 + self.one_of(2 * IN_FLIGHT) as i32;
        let sequence = (first - back).max(0);
        let batch = self.producers[which].batch(sequence, super::NOW);
        let (partition, now) = (self.partition(node).unwrap(), self.wall(node));
        // The broker must not append it again, whatever it responds. The checks of the logs verify this.
        if let Err(PartitionAppendError::Log(AppendError::Storage(error))) = partition.append_acks_all(batch, now) {
            self.stop_on(node, &error);
        }
    }

    /// Processes the results of the batches in flight.
    pub(super) fn settle(&mut self) {
        for which in 0..self.producers.len() {
            let producer = &mut self.producers[which];
            let (id, mut refused, mut done) = (producer.id, false, Vec::new());
            producer.queue.retain(|sent| {
                let Some(way) = &sent.under_way else { return true };
                match way.partition.replication_result(way.append) {
                    None => true,
                    Some(Ok(())) => {
                        done.push((way.offset, sent.sequence));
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

    /// Stops waiting for responses of a broker that is gone.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.producers.iter_mut().for_each(|producer| producer.forget(node));
        self.committer.forget(node);
    }
}
