//! Decides whether this broker can still trust its metadata about the partitions that it leads.
//!
//! The controller replaces a broker only after fencing it, so an acknowledged heartbeat is a lease for one session
//! timeout. The exception is a slow broker, whose lease is suspended until it has applied its own handover. An expired
//! lease alone proves nothing, because the controllers may be down. But followers abandon a replaced leader, so the
//! broker keeps leading each partition whose possible successors still fetch from it, or that has no successor.
//!
//! Each request checks the lease. With only a periodic check, a process resuming from a freeze could acknowledge writes
//! that were queued in its sockets. Callers pass in the monotonic time.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use strandline_common::ids::NodeId;
use strandline_metadata::image::PartitionImage;

/// The expiry of a fenced broker's lease.
const REVOKED: u64 = 0;
/// How long a returning peer must stay in contact before it is trusted. Its first messages may have been queued in a
/// socket since before it left.
const PROBATION: Duration = Duration::from_secs(1);

/// A period in which a follower has fetched without interruption.
#[derive(Debug, Clone, Copy)]
struct FollowerLeaseGrant {
    began_at: Duration,
    expires_at: Duration,
    is_confirmed: bool,
}

/// Why another broker may have taken over a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LeaderLeaseLossReason {
    /// This broker is fenced or has asked to be, or is handing over its partitions because it is slow.
    Fenced,
    /// This broker has lost contact with the quorum and the partition's followers. It is either cut off or the last
    /// survivor.
    Isolated,
}

/// This broker's right to act as a leader.
#[derive(Debug)]
pub(crate) struct LeaderLease {
    local_id: NodeId,
    expires_at_ms: AtomicU64,
    is_fencing_confirmed: AtomicBool,
    /// Whether the controller is moving partitions away from this broker, whose metadata does not show that yet.
    is_handing_over: AtomicBool,
    /// When this broker, as the active controller, first found the lease expired.
    probation_began_at: Mutex<Option<Duration>>,
    followers: Mutex<HashMap<NodeId, FollowerLeaseGrant>>,
}

impl LeaderLease {
    /// Creates a lease that stays valid until the broker registers. The broker has no clients before then.
    pub(crate) fn new(local_id: NodeId) -> LeaderLease {
        LeaderLease {
            local_id,
            expires_at_ms: AtomicU64::new(u64::MAX),
            is_fencing_confirmed: AtomicBool::new(false),
            is_handing_over: AtomicBool::new(false),
            probation_began_at: Mutex::default(),
            followers: Mutex::default(),
        }
    }

    /// Returns whether the active controller may renew its own lease, given the age of its last contact with the
    /// quorum. After a freeze, responses that were sent long ago make that contact look recent.
    pub(crate) fn may_renew_itself(&self, contact_age: Duration, now: Duration) -> bool {
        if self.is_unexpired(now) || self.expires_at_ms.load(Ordering::Acquire) == REVOKED {
            return true;
        }
        let began_at = *self.probation_began_at.lock().get_or_insert(now);
        now.saturating_sub(contact_age) >= began_at + PROBATION
    }

    pub(crate) fn renew(&self, until: Duration) {
        *self.probation_began_at.lock() = None;
        self.expires_at_ms.store(u64::try_from(until.as_millis()).unwrap_or(u64::MAX), Ordering::Release);
    }

    pub(crate) fn revoke(&self) {
        self.expires_at_ms.store(REVOKED, Ordering::Release);
    }

    pub(crate) fn set_fencing_confirmed(&self, is_fenced: bool) {
        self.is_fencing_confirmed.store(is_fenced, Ordering::Relaxed);
    }

    /// Returns whether the last heartbeat response reported this broker as fenced. Its own metadata may not show that.
    pub(crate) fn is_fencing_confirmed(&self) -> bool {
        self.is_fencing_confirmed.load(Ordering::Relaxed)
    }

    pub(crate) fn set_handing_over(&self, is_handing_over: bool) {
        self.is_handing_over.store(is_handing_over, Ordering::Release);
    }

    pub(crate) fn is_valid(&self, now: Duration) -> bool {
        self.is_unexpired(now) && !self.is_handing_over.load(Ordering::Acquire)
    }

    /// Returns whether this broker is fenced or handing over its partitions, and not just out of contact.
    pub(crate) fn is_withdrawn(&self) -> bool {
        self.expires_at_ms.load(Ordering::Acquire) == REVOKED || self.is_handing_over.load(Ordering::Acquire)
    }

    pub(crate) fn is_unexpired(&self, now: Duration) -> bool {
        now < Duration::from_millis(self.expires_at_ms.load(Ordering::Acquire))
    }

    /// Records a fetch, after which its follower counts as present for `timeout`.
    pub(crate) fn note_follower(&self, follower: NodeId, timeout: Duration, now: Duration) {
        let new_period = FollowerLeaseGrant { began_at: now, expires_at: now, is_confirmed: false };
        let mut followers = self.followers.lock();
        let period = followers.entry(follower).or_insert(new_period);
        if now > period.expires_at {
            *period = new_period;
        }

        period.expires_at = now + timeout;
        period.is_confirmed |= self.is_unexpired(now) || now >= period.began_at + PROBATION;
    }

    /// Returns why another broker may lead a partition without this broker's replica knowing it.
    pub(crate) fn loss_reason(&self, partition: &PartitionImage, now: Duration) -> Option<LeaderLeaseLossReason> {
        if self.is_valid(now) || partition.replicas == [self.local_id] {
            return None;
        }
        if self.expires_at_ms.load(Ordering::Acquire) == REVOKED {
            return Some(LeaderLeaseLossReason::Fenced);
        }

        let successors = self.successors(partition);
        // An unexpired lease that is not valid is suspended for a slow broker's handover. Only a heartbeat response
        // ends a handover. If there is none, the followers show who leads, as in any outage.
        if self.is_unexpired(now) {
            return (!successors.is_empty()).then_some(LeaderLeaseLossReason::Fenced);
        }

        let followers = self.followers.lock();
        let is_still_fetching = |grant: &FollowerLeaseGrant| grant.is_confirmed && now < grant.expires_at;
        let is_followed = successors.iter().any(|node| followers.get(node).is_some_and(is_still_fetching));
        (partition.leader == self.local_id && !successors.is_empty() && !is_followed)
            .then_some(LeaderLeaseLossReason::Isolated)
    }

    /// Returns the other replicas that can win a clean election.
    pub(crate) fn successors(&self, partition: &PartitionImage) -> Vec<NodeId> {
        partition.isr.iter().chain(&partition.eligible).copied().filter(|node| *node != self.local_id).collect()
    }
}
