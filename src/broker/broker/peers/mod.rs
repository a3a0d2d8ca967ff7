//! Communication with other nodes. [`controller_channel`] sends requests to the active controller, [`broker_channel`]
//! sends requests to other brokers, and [`probe`] checks whether a node's process has exited.

pub(super) mod broker_channel;
pub(super) mod controller_channel;
pub(super) mod probe;
