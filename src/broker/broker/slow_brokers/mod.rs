//! Takes slow brokers out of the write path without fencing them (`slow.broker.detection.enable`).
//!
//! | file | content |
//! |---|---|
//! | [`monitor`] | the periodic check on each broker |

pub(crate) mod monitor;
