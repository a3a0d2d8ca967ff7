//! Tracks the clients that an isolated broker is redirecting to other replicas.
//!
//! After NOT_COORDINATOR, a client may ask the same broker for its coordinator. The broker then names a possible
//! successor, which either is the coordinator or knows it. Referrals expire, so that the client can return if this
//! broker is the last survivor. A consumer's referral only times the delay before its fetches are rejected.
//!
//! Callers pass in the monotonic time.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use strandline_common::ids::{NodeId, TopicIdPartition};

/// How long a referral lasts. Clients repeat their lookup within about a second of a rejection.
const LIFETIME: Duration = Duration::from_secs(4);
/// How long an expired referral is retained, so that the next referral names a different successor.
const RETENTION: Duration = Duration::from_secs(60);

/// Identifies a rejected client in its next request.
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
    /// Whether a rejection was logged since the lease was last valid.
    pub(crate) is_logged: bool,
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
}
