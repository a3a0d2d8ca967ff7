//! The background scrub: a rate-limited verification pass over a broker's open logs, as leader or follower.

use std::sync::atomic::Ordering;

use strandline_common::ids::TopicPartition;
use strandline_log::LogScrubber;

use super::ReplicaManager;

/// A segment counts as at least this many bytes, so that the rate also limits how many files are opened.
const MIN_SEGMENT_COST: u64 = 128 << 10;

/// The progress of one pass.
#[derive(Debug)]
pub struct LogScrubProgress {
    remaining: Vec<TopicPartition>,
    current: Option<LogScrubber>,
    origin: usize,
    /// How many bytes the last step read beyond its budget, because batches are verified whole.
    excess_bytes: u64,
}

impl LogScrubProgress {
    /// Starts a pass. A random `origin` lets a broker that restarts often still cover all of its data.
    pub fn new(replicas: &ReplicaManager, origin: usize) -> LogScrubProgress {
        let mut remaining: Vec<_> = replicas.all_open().iter().map(|partition| partition.id().clone()).collect();
        remaining.sort_unstable();

        let count = remaining.len().max(1);
        remaining.rotate_left(origin % count);
        LogScrubProgress { remaining, current: None, origin: origin / count, excess_bytes: 0 }
    }

    /// Returns whether every log has been verified.
    pub fn is_complete(&self) -> bool {
        self.remaining.is_empty() && self.current.is_none()
    }

    /// Verifies about `budget` bytes. Blocks on disk I/O.
    pub fn step(&mut self, replicas: &ReplicaManager, budget: u64) {
        // Bytes that the previous step read beyond its budget count against this one.
        let mut spent = self.excess_bytes;

        while spent < budget {
            let Some(scrubber) = &mut self.current else {
                let Some(id) = self.remaining.pop() else { break };
                let partition = replicas.get(&id.topic, id.partition);
                self.current = partition.map(|partition| LogScrubber::new(partition.log_reader(), self.origin));
                continue;
            };

            match scrubber.step(budget - spent) {
                Ok(Some(0)) => {}
                Ok(Some(bytes)) => {
                    replicas.scrubbed_bytes.fetch_add(bytes, Ordering::Relaxed);
                    spent += bytes.max(MIN_SEGMENT_COST);
                }
                Ok(None) => self.current = None,
                Err(error) => tracing::warn!(%error, "could not scrub a segment"),
            }
        }

        self.excess_bytes = spent.saturating_sub(budget);
    }
}

impl ReplicaManager {
    /// Returns how many bytes have been scrubbed since startup.
    pub fn scrubbed_bytes(&self) -> u64 {
        self.scrubbed_bytes.load(Ordering::Relaxed)
    }
}
