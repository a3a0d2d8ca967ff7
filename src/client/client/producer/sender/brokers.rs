//! Tracks the connection state and in-flight request count of each broker that a producer sends to.

use std::collections::HashMap;
use std::time::Duration;

use strandline_common::ids::NodeId;
use strandline_network::NetworkClient;
use strandline_network::config::{Backoff, ProducerConfig};

use crate::ClientError;

/// How long a broker may leave all produce requests unanswered before a warning is logged.
const UNRESPONSIVE_WARNING_DELAY: Duration = Duration::from_secs(5);

#[derive(Default)]
struct ProducerConnectionState {
    in_flight: usize,
    is_connecting: bool,
    /// Whether the connection has been found open in this turn.
    is_ready: bool,
    failures: u32,
    /// No connection is opened before this time, on the monotonic clock.
    not_before: Duration,
    /// The error from the last connection attempt, if it failed.
    connect_error: Option<ClientError>,
    /// When to warn that the broker does not respond, on the monotonic clock.
    warn_at: Option<Duration>,
    /// Whether the last request ended without a response.
    is_failing: bool,
}

pub(super) struct ProducerConnectionStates {
    by_node: HashMap<NodeId, ProducerConnectionState>,
    max_in_flight: usize,
    /// Brokers to connect to.
    unconnected: Vec<NodeId>,
    wake_at: Option<Duration>,
}

impl ProducerConnectionStates {
    pub(super) fn new(config: &ProducerConfig) -> ProducerConnectionStates {
        let by_node = HashMap::new();
        let unconnected = Vec::new();
        ProducerConnectionStates { by_node, max_in_flight: config.max_in_flight, unconnected, wake_at: None }
    }

    /// Starts a turn by clearing the cached connection readiness.
    pub(super) fn begin_turn(&mut self) {
        self.by_node.values_mut().for_each(|broker| broker.is_ready = false);
    }

    /// Returns whether another request may be sent to a broker.
    pub(super) fn may_send(&mut self, network: &NetworkClient, node: NodeId, now: Duration) -> bool {
        let broker = self.by_node.entry(node).or_default();
        if broker.in_flight >= self.max_in_flight || broker.is_connecting {
            return false;
        }

        broker.is_ready = broker.is_ready || network.ready_connection(node).is_some();
        if broker.is_ready {
            broker.failures = 0;
            return true;
        }

        if now < broker.not_before {
            self.wake_at = Some(self.wake_at.map_or(broker.not_before, |at| at.min(broker.not_before)));
            return false;
        }
        broker.is_connecting = true;
        self.unconnected.push(node);
        false
    }

    /// Returns the brokers to connect to. Each must be passed to [`ProducerConnectionStates::on_connect_result`].
    pub(super) fn take_unconnected(&mut self) -> Vec<NodeId> {
        std::mem::take(&mut self.unconnected)
    }

    /// Takes the earliest time at which a reconnect backoff ends.
    pub(super) fn take_wake_at(&mut self) -> Option<Duration> {
        self.wake_at.take()
    }

    /// Records the result of a connection attempt.
    pub(super) fn on_connect_result(
        &mut self,
        node: NodeId,
        error: Option<&ClientError>,
        now: Duration,
        retry: Backoff,
    ) {
        let broker = self.by_node.entry(node).or_default();
        broker.is_connecting = false;
        broker.connect_error = error.cloned();
        if error.is_some() {
            broker.failures += 1;
            broker.not_before = now + retry.after(broker.failures);
        }
    }

    pub(super) fn on_request_sent(&mut self, node: NodeId, now: Duration) {
        let broker = self.by_node.entry(node).or_default();
        if broker.in_flight == 0 {
            broker.warn_at = Some(now + UNRESPONSIVE_WARNING_DELAY);
        }
        broker.in_flight += 1;
    }

    /// Records that a request has completed. `error` is set if there was no response.
    pub(super) fn on_request_completed(
        &mut self,
        network: &NetworkClient,
        node: NodeId,
        now: Duration,
        error: Option<&ClientError>,
    ) {
        let broker = self.by_node.entry(node).or_default();
        broker.in_flight -= 1;
        broker.warn_at = (broker.in_flight > 0).then(|| now + UNRESPONSIVE_WARNING_DELAY);

        // A broker may accept every connection and then drop it, which the connection pool does not report.
        let subject = || format!("producing to broker {node}");
        match error {
            Some(error) => network.record_error(&subject(), error),
            None if broker.is_failing => network.connection_errors().record_recovery(&subject()),
            None => {}
        }
        broker.is_failing = error.is_some();
    }

    /// Warns about brokers that have stopped responding, and returns when to check again.
    pub(super) fn warn_if_silent(&mut self, now: Duration) -> Option<Duration> {
        for (node, broker) in &mut self.by_node {
            if broker.warn_at.take_if(|at| *at <= now).is_some() {
                let seconds = UNRESPONSIVE_WARNING_DELAY.as_secs();
                tracing::warn!("the producer has been waiting {seconds} s for broker {node} to acknowledge records");
            }
        }
        self.by_node.values().filter_map(|broker| broker.warn_at).min()
    }

    /// Returns why there is no connection to a broker.
    pub(super) fn connect_error(&self, node: NodeId) -> Option<ClientError> {
        self.by_node.get(&node)?.connect_error.clone()
    }

    /// Returns whether no request is in flight.
    pub(super) fn are_idle(&self) -> bool {
        self.by_node.values().all(|broker| broker.in_flight == 0)
    }
}
