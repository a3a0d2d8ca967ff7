//! The other nodes of the cluster: [`controller_channel`] sends requests to the active controller, [`broker_channel`] to the
//! other brokers, and [`probe`] checks whether a node still answers.

pub(super) mod broker_channel;
pub(super) mod controller_channel;
pub(super) mod probe;
