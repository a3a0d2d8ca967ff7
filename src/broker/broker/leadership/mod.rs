//! A broker that may have been replaced stops acting as a leader, and sends its clients elsewhere.
//!
//! | file | content |
//! |---|---|
//! | [`lease`] | when a partition's leadership is in doubt |
//! | [`referrals`] | which clients are being sent to another replica |
//! | `handlers/stale_leader.rs` | how requests are handled while leadership is in doubt |

mod lease;
mod referrals;

pub(crate) use lease::{LeaderLease, LeaderLeaseLossReason};
pub(crate) use referrals::{LeaderRedirects, RedirectedClientKey};
