//! Detects that a broker has been replaced, without waiting for a request timeout.
//!
//! A leader that is disconnected, frozen or partitioned from its cluster cannot announce its successor. Every
//! [`INTERVAL`], the watchdog therefore requests metadata from another broker (a witness) if any broker is suspect:
//!
//! | suspect | meaning |
//! |---|---|
//! | silent | a response is overdue, or a connection to the broker is still being opened |
//! | idle | it responded, but returned no new records and acknowledged none ([`NetworkClient::note_response`]) |
//!
//! A silent broker is also checked every [`FAST_INTERVAL`], unless a long poll or a rebalance explains its silence.
//!
//! Only higher leader epochs are taken from the witness's response. If the suspect is missing from that response and
//! leads no partitions, its connections are closed, so that its pending requests are retried elsewhere. A broker that
//! is merely slow keeps its connections.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use parking_lot::Mutex;
use strandline_common::address::HostPort;
use strandline_common::clock::{SharedClock, SleepFuture};
use strandline_common::ids::NodeId;
use strandline_common::random;
use strandline_connection::Result;
use strandline_protocol::ApiKey;
use strandline_protocol::messages::metadata::MetadataResponse;
use tokio::task::JoinHandle;

use super::{BrokerConnectionPurpose, BrokerConnectionSlot, MetadataRequestScope, NetworkClient, metadata_request};
use crate::metadata::MetadataSnapshot;

/// The time between two checks, which is also the timeout of a check.
const INTERVAL: Duration = Duration::from_secs(2);
/// The time between two checks of the brokers that are overdue.
const FAST_INTERVAL: Duration = Duration::from_millis(250);
/// How long a response may be outstanding before the broker counts as silent.
const SILENCE: Duration = Duration::from_secs(1);
/// The first version of Metadata with leader epochs.
const LEADER_EPOCHS: i16 = 7;
/// The error message for requests to a replaced broker.
pub(super) const REPLACED: &str = "the broker made no progress, and the cluster has fenced it";

/// The failover watchdog of a [`NetworkClient`]. Its task starts once the cluster has more than one broker.
#[derive(Debug)]
pub(super) struct UnresponsiveBrokerDetector {
    network: Weak<NetworkClient>,
    task: Mutex<Option<JoinHandle<()>>>,
    /// The broker at each address, including brokers that have left the metadata.
    nodes_by_address: Mutex<HashMap<HostPort, NodeId>>,
    /// The brokers that have responded since the last check, and whether any response made progress.
    progress: Mutex<HashMap<NodeId, bool>>,
}

impl UnresponsiveBrokerDetector {
    pub(super) fn new(network: Weak<NetworkClient>) -> UnresponsiveBrokerDetector {
        UnresponsiveBrokerDetector {
            network,
            task: Mutex::default(),
            nodes_by_address: Mutex::default(),
            progress: Mutex::default(),
        }
    }

    /// Watches the brokers in `view`.
    pub(super) fn watch(&self, view: &MetadataSnapshot, network: &NetworkClient) {
        self.remember_addresses(view);
        if view.brokers.len() > 1 {
            let clock = &network.connector().clock;
            self.task.lock().get_or_insert_with(|| network.spawn(run(self.network.clone(), clock.clone())));
        }
    }

    pub(super) fn stop(&self) {
        if let Some(task) = self.task.lock().take() {
            task.abort();
        }
    }

    fn remember_addresses(&self, view: &MetadataSnapshot) {
        self.nodes_by_address.lock().extend(view.brokers.values().map(|broker| (broker.address(), broker.id)));
    }
}

impl Drop for UnresponsiveBrokerDetector {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The state that the watchdog keeps between checks.
struct CheckSchedule {
    next_check: SleepFuture,
    /// The time of the next check that includes idle brokers, and silent ones that are not overdue.
    full_check_at: Duration,
    connecting_since: HashMap<NodeId, Duration>,
    /// Rotates the choice of witnesses.
    round: usize,
}

/// Periodically finds unresponsive or idle leaders, and asks other brokers whether they have been replaced. Ends when
/// the client is dropped.
async fn run(network: Weak<NetworkClient>, clock: SharedClock) {
    let mut schedule = CheckSchedule {
        next_check: clock.sleep(FAST_INTERVAL),
        full_check_at: clock.monotonic() + INTERVAL,
        connecting_since: HashMap::new(),
        // A random start spreads the checks of many clients over the brokers.
        round: usize::from(random::value::<u16>()),
    };

    loop {
        schedule.next_check.as_mut().await;
        // The client is held only during checks, so that the watchdog does not keep it alive.
        let Some(network) = network.upgrade() else { return };
        tokio::select! {
            biased;
            () = network.check_until_answered(&mut schedule) => {}
            () = async { clock.sleep(INTERVAL).await } => {}
        }
    }
}

/// A connection slot whose broker is known.
struct KnownBrokerSlot {
    node: NodeId,
    purpose: BrokerConnectionPurpose,
    slot: Arc<BrokerConnectionSlot>,
}

impl NetworkClient {
    /// Records a leader's response, and whether it returned or acknowledged new records. If a leader makes no progress
    /// for a few seconds, the watchdog checks with another broker whether it is still the leader.
    pub fn note_response(&self, node: NodeId, made_progress: bool) {
        *self.watchdog.progress.lock().entry(node).or_default() |= made_progress;
    }

    /// Returns the brokers that have responded without progress since the last call.
    fn take_idle_brokers(&self) -> impl Iterator<Item = NodeId> {
        let progress = std::mem::take(&mut *self.watchdog.progress.lock());
        progress.into_iter().filter(|(_, made_progress)| !made_progress).map(|(node, _)| node)
    }

    fn silent_brokers(&self) -> BTreeSet<NodeId> {
        let slots = self.broker_slots().into_iter();
        slots
            .filter(|known| known.slot.is_connecting() || known.slot.has_waited(SILENCE))
            .map(|known| known.node)
            .collect()
    }

    /// Returns the brokers that have been silent for longer than their requests explain. `connecting_since` tracks the
    /// connection attempts between calls.
    fn overdue_brokers(&self, connecting_since: &mut HashMap<NodeId, Duration>, now: Duration) -> BTreeSet<NodeId> {
        self.watchdog.remember_addresses(&self.view());

        let mut overdue = BTreeSet::new();
        let mut connecting = HashMap::new();
        for KnownBrokerSlot { node, purpose, slot } in self.broker_slots() {
            if slot.is_connecting() {
                connecting.insert(node, connecting_since.get(&node).copied().unwrap_or(now));
            }
            let max_wait = match purpose {
                BrokerConnectionPurpose::Main | BrokerConnectionPurpose::Group => SILENCE,
                BrokerConnectionPurpose::Fetch => SILENCE.max(self.config.long_poll_wait + SILENCE / 2),
                // A JoinGroup can legitimately wait for a whole rebalance.
                BrokerConnectionPurpose::Join => continue,
            };
            if slot.has_waited(max_wait) {
                overdue.insert(node);
            }
        }

        overdue.extend(connecting.iter().filter(|(_, since)| now >= **since + SILENCE).map(|(node, _)| *node));
        *connecting_since = connecting;
        overdue
    }

    /// Checks the suspects, and returns when every witness has answered. A witness can be the faulty broker itself, so
    /// the following checks start on schedule in the meantime, with the witnesses that are free.
    async fn check_until_answered(&self, schedule: &mut CheckSchedule) {
        let mut busy_witnesses = BTreeSet::new();
        let mut answers = FuturesUnordered::new();
        loop {
            schedule.next_check = self.connector.clock.sleep(FAST_INTERVAL);
            let suspects = self.take_suspects(schedule);
            if !suspects.is_empty() {
                schedule.round += 1;
                for witness in choose_witnesses(&self.view(), &suspects, &self.silent_brokers(), schedule.round) {
                    if busy_witnesses.insert(witness) {
                        answers.push(self.consult_witness(witness, suspects.clone()).map(move |()| witness));
                    }
                }
            }

            loop {
                tokio::select! {
                    biased;
                    answer = answers.next() => {
                        let Some(witness) = answer else { return };
                        busy_witnesses.remove(&witness);
                    }
                    () = schedule.next_check.as_mut() => break,
                }
            }
        }
    }

    /// Returns the brokers that are due for a check.
    fn take_suspects(&self, schedule: &mut CheckSchedule) -> BTreeSet<NodeId> {
        let now = self.connector.clock.monotonic();
        let mut suspects = self.overdue_brokers(&mut schedule.connecting_since, now);
        if now >= schedule.full_check_at {
            schedule.full_check_at = now + INTERVAL;
            suspects.extend(self.silent_brokers());
            suspects.extend(self.take_idle_brokers());
        }

        // Skip the check while throttled, because the quota explains the lack of progress.
        if now < self.muted_until() {
            suspects.clear();
        }
        suspects
    }

    /// Adopts any newer leaders that `witness` reports, and disconnects from the suspects that have been replaced.
    async fn consult_witness(&self, witness: NodeId, suspects: BTreeSet<NodeId>) {
        let response = match self.metadata_from(witness).await {
            Ok(Some(response)) => response,
            Ok(None) => return,
            Err(error) => {
                tracing::debug!(node = witness, %error, "could not check for new leaders");
                return;
            }
        };

        let mut view = self.view.write();
        let mut newer = view.with_newer_leaders(&response);
        // A suspect has been replaced if the witness does not list it and it leads no partition.
        let mut replaced = suspects;
        replaced.retain(|node| response.brokers.iter().all(|broker| broker.node_id != *node));
        replaced.retain(|node| newer.led_by(*node).next().is_none());
        newer.brokers.retain(|node, _| !replaced.contains(node));
        *view = Arc::new(newer);
        drop(view);

        let replaced_slots = self.broker_slots().into_iter().filter(|known| replaced.contains(&known.node));
        for KnownBrokerSlot { node, slot, .. } in replaced_slots {
            tracing::info!("closing a connection to broker {node}: {REPLACED}");
            slot.abandon();
        }
    }

    /// Requests the metadata of the known topics. Returns `None` if the response has an error or is too old to contain
    /// leader epochs.
    async fn metadata_from(&self, node: NodeId) -> Result<Option<MetadataResponse>> {
        let connection = self.connection(node).await?;
        let version = connection.version(ApiKey::Metadata)?;
        if version < LEADER_EPOCHS {
            return Ok(None);
        }

        let topics: Vec<Arc<str>> = self.view().topics.keys().cloned().collect();
        let auto_create = false;
        let request = metadata_request(MetadataRequestScope::Topics(&topics), auto_create, version);
        let response = connection.call_at(&request, version, self.config.request_timeout).await?;
        Ok(response.error_code.is_none().then_some(response))
    }

    fn broker_slots(&self) -> Vec<KnownBrokerSlot> {
        let slots = self.slots.lock().clone();
        let nodes = self.watchdog.nodes_by_address.lock();
        slots
            .into_iter()
            .filter_map(|((address, purpose), slot)| {
                Some(KnownBrokerSlot { node: *nodes.get(&address)?, purpose, slot })
            })
            .collect()
    }
}

impl BrokerConnectionSlot {
    fn is_connecting(&self) -> bool {
        self.backoff.try_lock().is_err()
    }

    /// Returns whether a response has been outstanding for `time`.
    fn has_waited(&self, time: Duration) -> bool {
        let connection = self.connection.read().clone().filter(|connection| !connection.is_closed());
        connection.is_some_and(|connection| !connection.is_responsive(time))
    }

    fn abandon(&self) {
        self.abandoned.notify_waiters();
        if let Some(connection) = self.connection.write().take() {
            connection.close(REPLACED);
        }
    }
}

/// Chooses at most two witnesses, so that each suspect is checked by a broker other than itself. Successive rounds
/// choose different brokers, because a witness can be partitioned too.
fn choose_witnesses(
    view: &MetadataSnapshot,
    suspects: &BTreeSet<NodeId>,
    silent: &BTreeSet<NodeId>,
    round: usize,
) -> Vec<NodeId> {
    let mut witnesses = Vec::new();
    for suspect in suspects {
        if witnesses.iter().any(|witness| witness != suspect) {
            continue;
        }

        // For an idle leader, consider only its followers, so that an idle consumer does not connect to every broker.
        let mut candidates: BTreeSet<NodeId> = if silent.contains(suspect) {
            view.brokers.keys().copied().collect()
        } else {
            view.led_by(*suspect).flat_map(|partition| partition.replicas.iter().copied()).collect()
        };
        candidates.retain(|node| node != suspect && view.brokers.contains_key(node));
        if !candidates.is_subset(silent) {
            candidates.retain(|node| !silent.contains(node));
        }
        witnesses.extend(candidates.iter().nth(round % candidates.len().max(1)).copied());
    }
    witnesses
}
