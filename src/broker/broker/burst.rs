//! Produce requests that have arrived together on a connection. Their batches for a partition share one write.
//!
//! While the connection reads such requests, each one only offers its batches. Then they take their turns as usual. The
//! first batch of a partition is appended together with the later ones, whose requests find their responses ready. If
//! that is not possible, each is appended alone. So every response is the one that the request would get by itself.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use parking_lot::Mutex;
use strandline_protocol::messages::produce::PartitionProduceResponse;
use strandline_replica::{Partition, Replication};

use super::Connection;
use super::refused_batches::RequestedPartition;

/// The most batches in one write.
const MAX_BATCHES: usize = 64;

/// The response for a batch, and what to wait for before it is sent.
pub(super) type Appended = (PartitionProduceResponse, Option<(Arc<Partition>, Replication)>);

/// The batches of a request, with its version and its `acks`.
pub(super) struct Offer {
    pub(super) version_and_acks: (i16, i16),
    pub(super) batches: Vec<(RequestedPartition, Bytes)>,
}

/// Requests of one kind that follow each other.
#[derive(Debug, Default)]
pub(super) struct Burst {
    version_and_acks: Option<(i16, i16)>,
    partitions: HashMap<RequestedPartition, Queue>,
}

#[derive(Debug, Default)]
struct Queue {
    batches: Vec<Bytes>,
    results: VecDeque<Appended>,
}

/// What the request whose turn it is does with its batch.
pub(super) enum Step {
    /// An earlier request has appended it.
    AlreadyAppended(Appended),
    /// It may append these, of which the first is its own.
    AppendCoalesced(Vec<Bytes>),
    AppendAlone,
}

impl Burst {
    /// Returns the step for the next batch of a partition. It must be called once for each offered batch, in order.
    pub(super) fn next_step(&mut self, partition: &RequestedPartition) -> Step {
        let Some(queue) = self.partitions.get_mut(partition) else { return Step::AppendAlone };
        match (queue.results.pop_front(), std::mem::take(&mut queue.batches)) {
            (Some(result), _) => Step::AlreadyAppended(result),
            (None, batches) if batches.len() > 1 => Step::AppendCoalesced(batches),
            (None, _) => Step::AppendAlone,
        }
    }

    /// Keeps the results of [`Step::AppendCoalesced`], and returns the first one.
    pub(super) fn store_results(&mut self, partition: &RequestedPartition, results: Vec<Appended>) -> Option<Appended> {
        let queue = self.partitions.get_mut(partition)?;
        queue.results = results.into();
        queue.results.pop_front()
    }

    fn try_add(&mut self, Offer { version_and_acks, batches }: Offer) -> bool {
        if *self.version_and_acks.get_or_insert(version_and_acks) != version_and_acks {
            return false;
        }
        for (partition, batch) in batches {
            let queue = self.partitions.entry(partition).or_default();
            if queue.batches.len() < MAX_BATCHES {
                queue.batches.push(batch);
            }
        }
        true
    }
}

/// While it exists, a produce request stops at its first poll, so that those after it can offer their batches too. None of
/// them may be polled a second time until it is dropped.
#[derive(Debug)]
pub struct Gathering<'a>(&'a Connection);

impl Drop for Gathering<'_> {
    fn drop(&mut self) {
        *self.0.burst.lock() = None;
    }
}

impl Connection {
    /// Begins a burst.
    pub fn begin_burst(&self) -> Gathering<'_> {
        *self.burst.lock() = Some(Arc::default());
        Gathering(self)
    }

    /// Waits until the produce requests that have begun have appended their batches.
    pub async fn wait_for_appends(&self) {
        drop(self.append_lock.lock().await);
    }

    /// Adds a request to the burst that is being gathered, and returns the burst when that is over. A request without an
    /// offer, or of another kind, gets none, and a new burst begins after it: no batch may overtake it.
    pub(super) async fn join_burst(
        &self,
        collect_batches: impl FnOnce() -> Option<Offer>,
    ) -> Option<Arc<Mutex<Burst>>> {
        let burst = self.burst.lock().clone()?;
        let is_added = collect_batches().is_some_and(|request| burst.lock().try_add(request));
        if !is_added {
            *self.burst.lock() = Some(Arc::default());
        }
        // Unlike tokio's `yield_now`, this leaves no wake-up with the runtime.
        let mut has_yielded = false;
        poll_fn(|context| match std::mem::replace(&mut has_yielded, true) {
            true => Poll::Ready(()),
            false => {
                context.waker().wake_by_ref();
                Poll::Pending
            }
        })
        .await;
        is_added.then_some(burst)
    }
}
