//! The other nodes of the cluster: [`to_controller`] sends requests to the active controller, [`other_brokers`] to the
//! other brokers, and [`probe`] checks whether a node still answers.

pub(super) mod other_brokers;
pub(super) mod probe;
pub(super) mod to_controller;
