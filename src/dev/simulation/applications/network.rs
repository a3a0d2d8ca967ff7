//! The simulated network between clients and brokers.
//!
//! Requests and responses are encoded in the API version that the simulated Kafka release supports. As in Kafka, a
//! broker handles a connection's requests one at a time: while a response is pending, later requests wait.
//!
//! | fault | effect |
//! |---|---|
//! | a request or response is delayed | all later messages on its connection are delayed too |
//! | a request times out | the client closes the connection. Requests already sent may still arrive, even after requests on its next connection |
//! | a connection breaks | requests or responses in flight may be lost |
//! | a broker stalls | it handles nothing for a while |
//! | a broker is killed | all its connections break |

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use strandline_client::{ClientError, Result};
use strandline_common::clock::Clock;
use strandline_protocol::{Frame, Request, decode_response, encode_request};

use super::Simulation;

/// The purpose of a connection: see the client's own `Purpose`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Purpose {
    Main,
    Group,
    Join,
}

/// Identifies a connection by client, broker node and purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ConnectionKey {
    pub(super) client: usize,
    pub(super) node: usize,
    pub(super) purpose: Purpose,
}

/// A value that may not be available yet.
pub(super) type Later<T> = Box<dyn FnMut(&mut Simulation) -> Option<T>>;

/// A client's callback for the response to a request.
type Callback = Box<dyn FnOnce(&mut Simulation, Result<Bytes>)>;

struct Connection {
    key: ConnectionKey,
    /// The requests that the client is awaiting responses for, or `None` if the client has closed the connection.
    waiting: Option<VecDeque<(u64, Callback)>>,
    /// Whether messages in flight are lost.
    is_cut: bool,
    /// When the last request arrives at the broker.
    sent_until: Duration,
    /// When the last response arrives at the client.
    answered_until: Duration,
    /// Requests that the broker has received but not yet handled.
    received: VecDeque<Bytes>,
    /// The pending response to the request that is being handled.
    response: Option<Later<Bytes>>,
}

/// All connections.
#[derive(Default)]
pub(super) struct Network {
    connections: BTreeMap<u64, Connection>,
    open: BTreeMap<ConnectionKey, u64>,
    /// The connections that have a pending response.
    awaiting_response: BTreeSet<u64>,
    next_id: u64,
}

/// Returns a frame without its size field.
pub(super) fn content(frame: &Frame) -> Bytes {
    let bytes: Vec<u8> = frame.chunks().flat_map(|chunk| chunk.iter().copied()).collect();
    Bytes::from(bytes).slice(4..)
}

impl Simulation {
    /// Returns a random one-way message latency.
    pub(super) fn latency(&mut self) -> Duration {
        let ms = if self.is_calm {
            self.cluster.one_of(4)
        } else if self.cluster.chance(2) {
            self.cluster.one_of(12_000)
        } else {
            self.cluster.one_of(40)
        };
        Duration::from_millis(1 + ms as u64)
    }

    /// Sends a request in the highest version that the brokers support, up to `max_version`. `then` receives the
    /// response, or an error if none arrives within `timeout`.
    pub(super) fn call<R: Request>(
        &mut self,
        key: ConnectionKey,
        request: &R,
        max_version: i16,
        timeout: Duration,
        then: impl FnOnce(&mut Simulation, Result<R::Response>) + 'static,
    ) {
        let version = self.release.version(R::KEY, max_version);
        let frame = encode_request(request, version, 0, None);
        let frame = frame.unwrap_or_else(|error| panic!("{} {version} cannot carry a request: {error}", R::KEY));
        let frame = content(&frame);
        let then: Callback = Box::new(move |simulation, answer| {
            then(simulation, answer.map(|frame| decode_response::<R>(frame, version).unwrap().message));
        });

        let latency = self.latency();
        let now = self.now();
        if !self.nodes[key.node].is_up {
            let error = ClientError::disconnected(&format!("broker {}", key.node).into(), "refused");
            return self.at(now + latency, move |simulation| then(simulation, Err(error)));
        }

        self.network.next_id += 1;
        let number = self.network.next_id;
        let id = *self.network.open.entry(key).or_insert(number);
        let connection = self.network.connections.entry(id).or_insert_with(|| Connection {
            key,
            waiting: Some(VecDeque::new()),
            is_cut: false,
            sent_until: now,
            answered_until: now,
            received: VecDeque::new(),
            response: None,
        });

        connection.sent_until = connection.sent_until.max(now + latency);
        connection.waiting.as_mut().unwrap().push_back((number, then));
        let arrival = connection.sent_until;
        self.at(arrival, move |simulation| simulation.arrive(id, frame));
        self.at(now + timeout, move |simulation| simulation.give_up(id, number, R::KEY.name(), timeout));
    }

    /// Returns whether a new request on this connection would queue behind an earlier one.
    pub(super) fn is_busy(&self, key: ConnectionKey) -> bool {
        let connection = self.network.open.get(&key).and_then(|id| self.network.connections.get(id));
        connection.and_then(|connection| connection.waiting.as_ref()).is_some_and(|waiting| !waiting.is_empty())
    }

    /// Closes a client's connection, if it is open. Its pending requests fail.
    pub(super) fn close(&mut self, key: ConnectionKey) {
        if let Some(id) = self.network.open.get(&key).copied() {
            let is_cut = self.cluster.chance(50);
            self.end(id, is_cut, None);
        }
    }

    /// Closes all connections of a client that has stopped.
    pub(super) fn hang_up(&mut self, client: usize) {
        let open = self.network.open.iter().filter(|(key, _)| key.client == client);
        for id in open.map(|(_, id)| *id).collect::<Vec<_>>() {
            let is_cut = self.cluster.chance(50);
            self.end(id, is_cut, None);
        }
    }

    /// Breaks all connections of a broker.
    pub(super) fn disconnect(&mut self, node: usize) {
        let ids: Vec<u64> =
            self.network.connections.iter().filter(|entry| entry.1.key.node == node).map(|entry| *entry.0).collect();
        ids.into_iter().for_each(|id| self.end(id, true, None));
    }

    /// Breaks a connection chosen at random.
    pub(super) fn disconnect_one(&mut self) {
        if !self.network.open.is_empty() {
            let at = self.cluster.one_of(self.network.open.len());
            let id = *self.network.open.values().nth(at).unwrap();
            let is_cut = self.cluster.chance(50);
            self.end(id, is_cut, None);
        }
    }

    /// Closes a connection and fails all its pending requests. `late` names a request that timed out, and the error for
    /// that request.
    fn end(&mut self, id: u64, is_cut: bool, mut late: Option<(u64, ClientError)>) {
        let Some(connection) = self.network.connections.get_mut(&id) else { return };
        connection.is_cut |= is_cut;
        let key = connection.key;
        let waiting = connection.waiting.take().unwrap_or_default();
        self.network.open.retain(|_, open| *open != id);

        if connection.is_cut {
            self.network.connections.remove(&id);
            self.network.awaiting_response.remove(&id);
        }

        let closed = ClientError::disconnected(&format!("broker {}", key.node).into(), "closed");
        for (number, then) in waiting {
            let error = late.take_if(|late| late.0 == number).map_or_else(|| closed.clone(), |(_, error)| error);
            self.at(self.now(), move |simulation| then(simulation, Err(error)));
        }
    }

    /// Handles a request timeout: closes the connection if the request is still pending.
    fn give_up(&mut self, id: u64, number: u64, what: &'static str, timeout: Duration) {
        let connection = self.network.connections.get(&id);
        let waiting = connection.and_then(|connection| connection.waiting.as_ref());
        if waiting.is_some_and(|waiting| waiting.iter().any(|(waiting, _)| *waiting == number)) {
            let is_cut = self.cluster.chance(50);
            self.end(id, is_cut, Some((number, ClientError::timeout(what, timeout))));
        }
    }

    fn arrive(&mut self, id: u64, frame: Bytes) {
        if let Some(connection) = self.network.connections.get_mut(&id) {
            connection.received.push_back(frame);
            self.serve(id);
        }
    }

    /// Has the broker handle the next request on a connection.
    fn serve(&mut self, id: u64) {
        let Some(connection) = self.network.connections.get_mut(&id) else { return };
        let node = connection.key.node;
        let now = self.cluster.clock.monotonic();
        if connection.response.is_some() || connection.received.is_empty() {
            return;
        }

        let stalls_until = self.nodes[node].stalls_until;
        if now < stalls_until {
            return self.at(stalls_until, move |simulation| simulation.serve(id));
        }

        if let Some(frame) = connection.received.pop_front() {
            self.is_late = connection.waiting.is_none();
            let response = self.handle(node, frame);
            if let Some(connection) = self.network.connections.get_mut(&id) {
                connection.response = Some(response);
                self.network.awaiting_response.insert(id);
                self.respond(id);
            }
        }
    }

    /// Sends a connection's pending response, if it is ready.
    fn respond(&mut self, id: u64) {
        let owed = self.network.connections.get_mut(&id).and_then(|connection| connection.response.take());
        let Some(mut response) = owed else { return };
        let Some(frame) = response(self) else {
            self.network.connections.get_mut(&id).unwrap().response = Some(response);
            return;
        };

        let latency = self.latency();
        let now = self.now();
        self.network.awaiting_response.remove(&id);
        let connection = self.network.connections.get_mut(&id).unwrap();
        connection.answered_until = connection.answered_until.max(now + latency);
        let arrival = connection.answered_until;

        self.at(arrival, move |simulation| {
            let connection = simulation.network.connections.get_mut(&id);
            let waiting = connection.and_then(|connection| connection.waiting.as_mut());
            if let Some((_, then)) = waiting.and_then(VecDeque::pop_front) {
                then(simulation, Ok(frame));
            }
        });
        self.serve(id);
    }

    /// Sends the responses that have become ready.
    pub(super) fn respond_all(&mut self) {
        for id in self.network.awaiting_response.clone() {
            self.respond(id);
        }
    }
}
