//! Tracks the clients that an isolated broker is redirecting to other replicas.
//!
//! After NOT_LEADER_OR_FOLLOWER, a client with a single connection refreshes its metadata from the same broker, which
//! knows of no newer leader. The broker therefore refers the client to a possible successor, by naming it as the
//! partition's leader. The successor either is the leader or knows the leader. Referrals expire, so that the client can
//! return if this broker is the last survivor.
//!
//! Callers pass in the monotonic time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use strandline_common::ids::{NodeId, TopicIdPartition};

/// How long a referral lasts. Clients refresh their metadata within about a second of a rejection.
const LIFETIME: Duration = Duration::from_secs(4);
/// How long an expired referral is retained, so that the next referral names a different successor.
const RETENTION: Duration = Duration::from_secs(60);

/// Identifies a rejected client in its next metadata lookup.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) enum RedirectedClientKey {
    Connection(u64),
    /// The address and `client.id`, which other clients may share. Used for lookups on a different connection.
    Named(IpAddr, String),
}

#[derive(Debug)]
struct LeaderRedirect {
    starts_at: Duration,
    /// How many earlier referrals the client has returned from.
    attempt: usize,
}

/// The referrals by client, topic id and partition.
#[derive(Debug, Default)]
pub(crate) struct LeaderRedirects {
    redirects: HashMap<(RedirectedClientKey, TopicIdPartition), LeaderRedirect>,
    next_purge: Duration,
}

impl LeaderRedirects {
    /// Starts a referral after `delay`, unless a referral is already pending or active. Returns whether it is active.
    pub(crate) fn start_redirect(
        &mut self,
        client: RedirectedClientKey,
        partition: TopicIdPartition,
        delay: Duration,
        now: Duration,
    ) -> bool {
        if now >= self.next_purge {
            self.redirects.retain(|_, referral| now < referral.starts_at + RETENTION);
            self.next_purge = now + LIFETIME;
        }

        let starts_at = now + delay;
        let referral = self.redirects.entry((client, partition)).or_insert(LeaderRedirect { starts_at, attempt: 0 });
        // The client is still here after its referral has expired, so start another attempt.
        if now >= referral.starts_at + LIFETIME {
            *referral = LeaderRedirect { starts_at, attempt: referral.attempt + 1 };
        }
        now >= referral.starts_at
    }

    /// Returns the successor that a client is being referred to.
    pub(crate) fn target(
        &self,
        client: RedirectedClientKey,
        partition: TopicIdPartition,
        successors: &[NodeId],
        now: Duration,
    ) -> Option<NodeId> {
        let referral = self.redirects.get(&(client, partition))?;
        let is_active = (referral.starts_at..referral.starts_at + LIFETIME).contains(&now);
        if !is_active {
            return None;
        }
        successors.get(referral.attempt.checked_rem(successors.len())?).copied()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.redirects.is_empty()
    }
}
