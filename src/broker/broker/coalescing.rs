//! Write coalescing: produce requests that arrive together on a connection share one log write per partition.
//!
//! While a burst is open, each request only registers its batches. The requests then acquire the append lock in order.
//! The first to reach a partition appends all its registered batches and stores the results for the others. If the
//! batches cannot be coalesced, each is appended separately, so coalescing never changes a response.

use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::Poll;

use bytes::Bytes;
use parking_lot::Mutex;
use strandline_protocol::messages::produce::PartitionProduceResponse;
use strandline_replica::{Partition, PendingProduceAck};

use super::Connection;
use super::rejected_batches::ProducePartitionKey;

/// The maximum number of batches in one write. Any further batches are appended separately.
const MAX_BATCHES: usize = 64;

/// A batch's response, and its replication if it is not committed yet.
pub(super) type AppendOutcome = (PartitionProduceResponse, Option<(Arc<Partition>, PendingProduceAck)>);

/// The settings that all requests in a burst must share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ProduceSettings {
    pub(super) version: i16,
    pub(super) acks: i16,
}

/// A produce request's batches, version and `acks`.
pub(super) struct CoalescibleProduceRequest {
    pub(super) settings: ProduceSettings,
    pub(super) batches: Vec<(ProducePartitionKey, Bytes)>,
}

/// Consecutive produce requests with the same version and `acks`.
#[derive(Debug, Default)]
pub(super) struct ProduceCoalescer {
    settings: Option<ProduceSettings>,
    partitions: HashMap<ProducePartitionKey, PartitionBatchQueue>,
}

#[derive(Debug, Default)]
struct PartitionBatchQueue {
    batches: Vec<Bytes>,
    results: VecDeque<AppendOutcome>,
}

/// How the request that holds the append lock handles its batch.
pub(super) enum CoalescedAppendAction {
    /// An earlier request included the batch in its write, with this result.
    AlreadyAppended(AppendOutcome),
    /// The request may append these batches in one write. The first is its own.
    AppendCoalesced(Vec<Bytes>),
    /// The batch needs its own write.
    AppendAlone,
}

impl ProduceCoalescer {
    /// Returns the action for a partition's next batch. Results are matched by position, so this must be called exactly
    /// once per batch, in request order.
    pub(super) fn next_step(&mut self, partition: &ProducePartitionKey) -> CoalescedAppendAction {
        let Some(queue) = self.partitions.get_mut(partition) else { return CoalescedAppendAction::AppendAlone };
        match (queue.results.pop_front(), std::mem::take(&mut queue.batches)) {
            (Some(result), _) => CoalescedAppendAction::AlreadyAppended(result),
            (None, batches) if batches.len() > 1 => CoalescedAppendAction::AppendCoalesced(batches),
            (None, _) => CoalescedAppendAction::AppendAlone,
        }
    }

    /// Stores the results of [`CoalescedAppendAction::AppendCoalesced`] for later requests, and returns the caller's
    /// own.
    pub(super) fn store_results(
        &mut self,
        partition: &ProducePartitionKey,
        results: Vec<AppendOutcome>,
    ) -> Option<AppendOutcome> {
        let queue = self.partitions.get_mut(partition)?;
        debug_assert!(queue.results.is_empty(), "unclaimed results must not be overwritten");

        queue.results = results.into();
        queue.results.pop_front()
    }

    /// Registers a request's batches. Returns `false` if its version or `acks` differs from the burst's.
    fn try_add(&mut self, CoalescibleProduceRequest { settings, batches }: CoalescibleProduceRequest) -> bool {
        if *self.settings.get_or_insert(settings) != settings {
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

/// Keeps a burst open. Produce requests yield at their first poll so that later ones can join, and must not be polled
/// again until this guard is dropped.
#[derive(Debug)]
pub struct ProduceCoalescingGuard<'a>(&'a Connection);

impl Drop for ProduceCoalescingGuard<'_> {
    fn drop(&mut self) {
        *self.0.produce_burst.lock() = None;
    }
}

impl Connection {
    /// Opens a burst, which closes when the returned guard is dropped.
    pub fn begin_burst(&self) -> ProduceCoalescingGuard<'_> {
        *self.produce_burst.lock() = Some(Arc::default());
        ProduceCoalescingGuard(self)
    }

    /// Waits until all produce requests in progress have appended their batches.
    pub async fn wait_for_appends(&self) {
        drop(self.append_lock.lock().await);
    }

    /// Adds a request to the open burst, yields until the burst closes, and returns the burst. Returns `None` if no
    /// burst is open or the request cannot be coalesced with it.
    pub(super) async fn join_burst(
        &self,
        collect_batches: impl FnOnce() -> Option<CoalescibleProduceRequest>,
    ) -> Option<Arc<Mutex<ProduceCoalescer>>> {
        let burst = self.produce_burst.lock().clone()?;
        let is_added = collect_batches().is_some_and(|request| burst.lock().try_add(request));
        if !is_added {
            // Start a new burst so that no later batch overtakes this request.
            *self.produce_burst.lock() = Some(Arc::default());
        }

        // Yield once. Unlike tokio's `yield_now`, this does not leave a deferred wakeup in the runtime.
        let mut has_yielded = false;
        poll_fn(|context| {
            if has_yielded {
                return Poll::Ready(());
            }
            has_yielded = true;
            context.waker().wake_by_ref();
            Poll::Pending
        })
        .await;

        is_added.then_some(burst)
    }
}

#[cfg(test)]
mod tests {
    use strandline_common::ids::Uuid;
    use strandline_protocol::Str;

    use super::*;

    #[test]
    fn batches_beyond_the_limit_are_appended_separately() {
        let partition = ProducePartitionKey { topic_name: Str::from("flights"), topic_id: Uuid::ZERO, index: 0 };
        let sent: Vec<Bytes> = (0..MAX_BATCHES + 2).map(|number| Bytes::from(number.to_string())).collect();
        let mut coalescer = ProduceCoalescer::default();
        for batch in &sent {
            let batches = vec![(partition.clone(), batch.clone())];
            assert!(
                coalescer
                    .try_add(CoalescibleProduceRequest { settings: ProduceSettings { version: 9, acks: 1 }, batches })
            );
        }

        let CoalescedAppendAction::AppendCoalesced(batches) = coalescer.next_step(&partition) else {
            panic!("not coalesced")
        };
        assert_eq!(batches, sent[..MAX_BATCHES]);
        let results = batches.iter().map(|_| (PartitionProduceResponse::default(), None)).collect();
        assert!(coalescer.store_results(&partition, results).is_some());
        for _ in 1..MAX_BATCHES {
            assert!(matches!(coalescer.next_step(&partition), CoalescedAppendAction::AlreadyAppended(_)));
        }
        for _ in 0..2 {
            assert!(matches!(coalescer.next_step(&partition), CoalescedAppendAction::AppendAlone));
        }
    }
}
