//! The connections to all brokers of a cluster, opened on demand, and the cluster's metadata.
//!
//! Each producer, consumer and admin client owns a [`NetworkClient`]. After a failed connection attempt, the next
//! attempt waits for an exponential backoff (`reconnect.backoff.ms`). Callers that need the same connection share one
//! attempt.
//!
//! A reachable broker may still be unhealthy: a broker that is partitioned from the others keeps reporting itself as
//! the leader, and a hung broker accepts connections but does not respond. A caller whose request has timed out
//! therefore deprioritizes the broker ([`NetworkClient::deprioritize`]). Requests that any broker can serve prefer the
//! other brokers, until one of those has returned metadata.
//!
//! A connection that is still waiting for the response to an abandoned request is replaced
//! ([`Connection::is_stalled`]). After a network outage, a new connection works immediately, whereas TCP can take up to
//! two minutes to resume the old one.
//!
//! While a broker makes no progress, the [`failover`] watchdog checks with another broker whether it has been replaced.

mod coordinators;
mod failover;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use parking_lot::{Mutex, RwLock};
use strandline_common::address::HostPort;
use strandline_common::ids::{LeaderEpoch, NodeId};
use strandline_common::random;
use strandline_common::supervisor::Supervisor;
use strandline_connection::ConnectionFactory;
use strandline_connection::{ClientError, Result};
use strandline_connection::{ConnectStage, Connection};
use strandline_protocol::messages::metadata::{MetadataRequest, MetadataRequestTopic};
use strandline_protocol::{ErrorCode, Request, Str};
use tokio::task::JoinHandle;

use self::failover::UnresponsiveBrokerDetector;
use super::config::NetworkConfig;
use super::connection_errors::{ConnectionErrors, EARLY};
use super::metadata::{CachedBrokerMetadata, CachedTopicMetadata, MetadataSnapshot};

/// How long [`NetworkClient::any_connection`] waits for an address before it also tries the next one.
const HEAD_START: Duration = Duration::from_millis(500);
/// How long a connection may wait for the response to an abandoned request before it is replaced.
const STALL: Duration = Duration::from_secs(2);
/// How long a lookup waits for one broker before it sends a hedged request to another.
const HEDGE_DELAY: Duration = Duration::from_secs(2);

/// The topics of a metadata request.
#[derive(Debug, Clone, Copy)]
pub enum MetadataRequestScope<'a> {
    /// All topics.
    All,
    /// These topics.
    Topics(&'a [Arc<str>]),
}

/// The purpose of a connection. A broker serves each connection's requests in order, so requests that can block at the
/// broker get their own connections.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum BrokerConnectionPurpose {
    /// Requests that the broker serves without blocking.
    Main,
    /// Fetches, which wait for records.
    Fetch,
    /// Non-blocking group requests: heartbeats, commits and LeaveGroup.
    Group,
    /// JoinGroup and SyncGroup, which wait for the other members of the group.
    Join,
}

/// The connections to all brokers of a cluster.
#[derive(Debug)]
pub struct NetworkClient {
    connector: ConnectionFactory,
    supervisor: Supervisor,
    config: NetworkConfig,
    view: RwLock<Arc<MetadataSnapshot>>,
    slots: Mutex<HashMap<(HostPort, BrokerConnectionPurpose), Arc<BrokerConnectionSlot>>>,
    /// Serializes metadata requests.
    refresh_lock: tokio::sync::Mutex<()>,
    /// When the metadata was last refreshed successfully, in milliseconds on the monotonic clock.
    refreshed_at_ms: AtomicU64,
    coordinators: Mutex<HashMap<String, NodeId>>,
    /// The `host:port` of deprioritized brokers, which are tried last.
    deprioritized_addresses: Mutex<HashSet<String>>,
    connection_errors: ConnectionErrors,
    /// Whether any connection was opened so far.
    has_connected: AtomicBool,
    watchdog: UnresponsiveBrokerDetector,
}

/// The connection to one address.
#[derive(Debug, Default)]
struct BrokerConnectionSlot {
    connection: RwLock<Option<Arc<Connection>>>,
    /// Whether requests on this connection can block at the broker, so that a late response does not indicate a stall.
    has_long_waits: bool,
    backoff: tokio::sync::Mutex<ReconnectBackoff>,
    /// Cancels pending connection attempts when the broker has left the cluster.
    abandoned: tokio::sync::Notify,
}

#[derive(Debug, Default)]
struct ReconnectBackoff {
    failures: u32,
    /// The monotonic time before which no connection is attempted.
    not_before: Duration,
}

/// The first response to a hedged request.
struct HedgedResponse<T> {
    response: T,
    /// The address of the broker that responded.
    address: Arc<str>,
}

impl NetworkClient {
    /// Creates a client that knows only its bootstrap servers and has no connections yet.
    pub fn new(connector: ConnectionFactory, config: NetworkConfig) -> Arc<NetworkClient> {
        let connector = ConnectionFactory { security: config.security.clone(), ..connector };
        Arc::new_cyclic(|network| NetworkClient {
            watchdog: UnresponsiveBrokerDetector::new(network.clone()),
            connector,
            supervisor: Supervisor::default(),
            config,
            view: RwLock::default(),
            slots: Mutex::default(),
            refresh_lock: tokio::sync::Mutex::default(),
            refreshed_at_ms: AtomicU64::new(0),
            coordinators: Mutex::default(),
            deprioritized_addresses: Mutex::default(),
            connection_errors: ConnectionErrors::default(),
            has_connected: AtomicBool::new(false),
        })
    }

    /// Returns the connection factory, which provides the clock, transport and runtime.
    pub fn connector(&self) -> &ConnectionFactory {
        &self.connector
    }

    /// Returns the supervisor of the client's tasks.
    pub fn supervisor(&self) -> &Supervisor {
        &self.supervisor
    }

    /// Starts a task whose panic fails the client.
    #[track_caller]
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        self.supervisor.spawn(&self.connector.runtime, Box::pin(task))
    }

    /// Returns the network configuration.
    pub fn config(&self) -> &NetworkConfig {
        &self.config
    }

    /// Returns the user name with which the client authenticates, if known.
    pub fn user(&self) -> Option<&str> {
        self.config.security.login.as_ref()?.user()
    }

    /// Returns a hint about the user's missing permission if `code` is a topic authorization failure.
    fn permission_hint(&self, code: ErrorCode) -> Option<String> {
        if code != ErrorCode::TOPIC_AUTHORIZATION_FAILED {
            return None;
        }

        let user = self.user()?;
        Some(format!(
            "user {user} needs a permission on the topic: READ to consume, WRITE to produce, or CREATE to create it"
        ))
    }

    /// Returns the ongoing failures that keep this client from reaching its cluster.
    pub fn connection_errors(&self) -> &ConnectionErrors {
        &self.connection_errors
    }

    /// Records a failure of the subject `what`; see [`ConnectionErrors::record_failure`].
    pub fn record_error(&self, what: &str, error: &ClientError) {
        self.connection_errors.record_failure(what, self.connector.clock.monotonic(), error);
    }

    /// Returns the latest recent failure, to report as the cause of a timeout.
    pub fn recent_error(&self) -> Option<ClientError> {
        self.connection_errors.latest(self.connector.clock.monotonic())
    }

    /// Returns the cluster's metadata.
    pub fn view(&self) -> Arc<MetadataSnapshot> {
        self.view.read().clone()
    }

    /// Returns the age of the metadata.
    pub fn metadata_age(&self) -> Duration {
        let refreshed = Duration::from_millis(self.refreshed_at_ms.load(Ordering::Relaxed));
        self.connector.clock.monotonic().saturating_sub(refreshed)
    }

    /// Returns a connection to a broker.
    ///
    /// # Errors
    /// [`ClientError::Disconnected`] and [`ClientError::Timeout`]; also for a broker that is not in the metadata.
    pub async fn connection(&self, node: NodeId) -> Result<Arc<Connection>> {
        self.connection_for(node, BrokerConnectionPurpose::Main).await
    }

    /// Like [`NetworkClient::connection`], but returns the connection dedicated to `purpose`.
    ///
    /// # Errors
    /// The errors of [`NetworkClient::connection`].
    pub async fn connection_for(&self, node: NodeId, purpose: BrokerConnectionPurpose) -> Result<Arc<Connection>> {
        let address = self.view.read().brokers.get(&node).map(CachedBrokerMetadata::address);
        match address {
            Some(address) => self.connect(address, purpose, Some(node)).await,
            None => Err(ClientError::disconnected(
                &format!("broker {node}").into(),
                "it is not in the cluster's \
                 metadata",
            )),
        }
    }

    /// Returns the main connection to a broker, if it is open and not stalled.
    pub fn ready_connection(&self, node: NodeId) -> Option<Arc<Connection>> {
        let address = self.view.read().brokers.get(&node).map(CachedBrokerMetadata::address)?;
        self.slots.lock().get(&(address, BrokerConnectionPurpose::Main))?.open()
    }

    /// Returns the monotonic deadline of a call that started at `began` with timeout `within`. Quota throttling
    /// restarts the timeout.
    pub fn deadline(&self, began: Duration, within: Duration) -> Duration {
        began.max(self.muted_until()) + within
    }

    /// Returns the monotonic time until which a quota throttles the client, or zero if no open connection has been
    /// throttled.
    pub fn muted_until(&self) -> Duration {
        let slots = self.slots.lock();
        slots.values().filter_map(|slot| Some(slot.open()?.muted_until())).max().unwrap_or_default()
    }

    /// Installs an open connection as the main connection to the broker at this address.
    pub fn adopt_connection(&self, host: &str, port: u16, connection: Arc<Connection>) {
        let slot =
            self.slots.lock().entry((HostPort::new(host, port), BrokerConnectionPurpose::Main)).or_default().clone();
        *slot.connection.write() = Some(connection);
        self.has_connected.store(true, Ordering::Relaxed);
    }

    /// Returns a connection to any responsive broker. Tries open connections first, then the cluster's brokers, then
    /// the bootstrap servers, with deprioritized brokers last. A slow attempt continues concurrently with the next one,
    /// because a hung broker still accepts connections.
    ///
    /// # Errors
    /// The error of the last attempt.
    pub fn any_connection(&self) -> BoxFuture<'_, Result<Arc<Connection>>> {
        Box::pin(async move {
            let deprioritized = self.deprioritized_addresses.lock().clone();
            let is_deprioritized = |address: &HostPort| deprioritized.contains(&address.to_string());
            let mut open: Vec<_> = {
                let slots = self.slots.lock();
                let main = slots.iter().filter(|((_, purpose), _)| *purpose == BrokerConnectionPurpose::Main);
                main.filter_map(|((address, _), slot)| Some((address.clone(), slot.open()?))).collect()
            };
            open.retain(|(address, _)| !is_deprioritized(address));

            let view = self.view();
            // An address that the metadata does not list may belong to a broker that has been replaced.
            let best = open.into_iter().min_by_key(|(address, connection)| {
                let is_listed = view.brokers.values().any(|broker| broker.is_at(address));
                (view.brokers.len() > 1 && !is_listed, connection.in_flight())
            });
            if let Some((_, connection)) = best {
                return Ok(connection);
            }

            let mut addresses: Vec<_> = view.brokers.values().map(CachedBrokerMetadata::address).collect();
            let random_start = |len: usize| if len == 0 { 0 } else { random::in_range(0..len) };
            let first = random_start(addresses.len());
            addresses.rotate_left(first);
            let mut bootstrap = self.config.bootstrap.clone();
            let first = random_start(bootstrap.len());
            bootstrap.rotate_left(first);
            addresses.extend(bootstrap);
            // The sort is stable: the order among the others is kept.
            addresses.sort_by_key(is_deprioritized);

            let mut last_error = ClientError::disconnected(&"the cluster".into(), "bootstrap.servers is empty");
            let mut addresses = addresses.into_iter();
            let mut attempts = FuturesUnordered::new();
            loop {
                if let Some(address) = addresses.next() {
                    let broker = view.brokers.values().find(|broker| broker.is_at(&address));
                    let connecting =
                        self.connect(address.clone(), BrokerConnectionPurpose::Main, broker.map(|broker| broker.id));
                    attempts.push(async move { (address, connecting.await) });
                }

                let finished = tokio::select! {
                    biased;
                    finished = attempts.next() => finished,
                    () = async { self.connector.clock.sleep(HEAD_START).await }, if addresses.len() > 0 => continue,
                };
                match finished {
                    None => return Err(last_error),
                    Some((_, Ok(connection))) => return Ok(connection),
                    // Do not try the other brokers: they have the same users and CAs, so they would fail too.
                    Some((_, Err(error))) if error.is_refusal() => return Err(error),
                    Some((address, Err(error))) => {
                        self.deprioritize_address(&address.to_string());
                        last_error = error;
                    }
                }
            }
        })
    }

    /// Deprioritizes a broker. Requests that any broker can serve try it last, until another broker has returned
    /// metadata.
    pub fn deprioritize(&self, node: NodeId) {
        let address = self.view.read().brokers.get(&node).map(|broker| broker.address().to_string());
        self.deprioritized_addresses.lock().extend(address);
    }

    /// Like [`NetworkClient::deprioritize`], for the broker at this `host:port`.
    pub fn deprioritize_address(&self, address: &str) {
        self.deprioritized_addresses.lock().insert(address.to_owned());
    }

    /// Sends a request to any available broker, and deprioritizes that broker if it does not respond.
    ///
    /// # Errors
    /// The errors of [`NetworkClient::any_connection`] and [`Connection::call`].
    pub async fn call_any<R: Request>(&self, request: &R) -> Result<R::Response> {
        let connection = self.any_connection().await?;
        self.call_or_deprioritize(&connection, request, connection.version(R::KEY)?).await
    }

    /// Sends an idempotent request to any broker, hedging with a second broker if the first is slow. `request` builds
    /// the request for a given version.
    async fn call_hedged<R: Request>(&self, request: impl Fn(i16) -> R) -> Result<HedgedResponse<R::Response>> {
        let request = &request;
        let call = |connection: Arc<Connection>| async move {
            let version = connection.version(R::KEY)?;
            let response = self.call_or_deprioritize(&connection, &request(version), version).await?;
            Ok::<_, ClientError>(HedgedResponse { response, address: connection.address().clone() })
        };

        let first = self.any_connection().await?;
        let hedged = async {
            self.connector.clock.sleep(HEDGE_DELAY).await;
            self.deprioritize_address(first.address());
            let second = self.any_connection().await.ok().filter(|second| second.address() != first.address())?;
            call(second).await.ok()
        };
        let has_other_brokers = self.view().brokers.len() > 1;
        tokio::select! {
            biased;
            result = call(first.clone()) => result,
            Some(response) = hedged, if has_other_brokers => Ok(response),
        }
    }

    async fn call_or_deprioritize<R: Request>(
        &self,
        connection: &Connection,
        request: &R,
        version: i16,
    ) -> Result<R::Response> {
        connection.call_at(request, version, self.config.request_timeout).await.inspect_err(|error| {
            if error.wants_metadata() {
                self.deprioritize_address(connection.address());
            }
        })
    }

    /// Connects to an address; `advertised` is the broker that advertises it.
    fn connect(
        &self,
        address: HostPort,
        purpose: BrokerConnectionPurpose,
        advertised: Option<NodeId>,
    ) -> BoxFuture<'_, Result<Arc<Connection>>> {
        Box::pin(async move {
            let has_long_waits = matches!(purpose, BrokerConnectionPurpose::Fetch | BrokerConnectionPurpose::Join);
            let new_slot = || Arc::new(BrokerConnectionSlot { has_long_waits, ..BrokerConnectionSlot::default() });
            let slot = self.slots.lock().entry((address.clone(), purpose)).or_insert_with(new_slot).clone();
            if let Some(connection) = slot.open() {
                return Ok(connection);
            }

            tokio::select! {
                biased;
                () = slot.abandoned.notified() => {
                    Err(ClientError::disconnected(&address.to_string().into(), failover::REPLACED))
                }
                result = self.reconnect(&slot, &address, advertised) => result,
            }
        })
    }

    /// Opens the connection of a slot after its backoff, unless another caller does so first.
    async fn reconnect(
        &self,
        slot: &BrokerConnectionSlot,
        address: &HostPort,
        advertised: Option<NodeId>,
    ) -> Result<Arc<Connection>> {
        let mut backoff_state = slot.backoff.lock().await;
        if let Some(connection) = slot.open() {
            return Ok(connection);
        }

        let backoff = backoff_state.not_before.saturating_sub(self.connector.clock.monotonic());
        if !backoff.is_zero() {
            self.connector.clock.sleep(backoff).await;
        }

        let name: Arc<str> = address.to_string().into();
        // A listener that requires SASL silently closes unauthenticated connections. If the previous one ended that
        // way, probe for this cause. The probe uses up its connection, so open another one afterwards.
        let may_lack_login = slot.connection.read().as_ref().is_some_and(|previous| previous.may_lack_login());
        let mut opened = self.open(address, &name, advertised).await;
        if may_lack_login && let Ok(connection) = &opened {
            opened = match connection.check_no_login().await {
                Ok(()) => self.open(address, &name, advertised).await,
                Err(error) => Err(error),
            };
        }

        match opened {
            Ok(connection) => {
                self.has_connected.store(true, Ordering::Relaxed);
                backoff_state.failures = 0;
                self.connection_errors.record_recovery(&name);
                *slot.connection.write() = Some(connection.clone());
                Ok(connection)
            }
            Err(error) => {
                let error = if self.has_connected.load(Ordering::Relaxed) { error } else { error.at_first_contact() };
                backoff_state.failures += 1;
                backoff_state.not_before =
                    self.connector.clock.monotonic() + self.config.reconnect.after(backoff_state.failures);
                self.record_error(&name, &error);
                Err(error)
            }
        }
    }

    /// Opens a connection, and logs early if the broker stops responding.
    async fn open(&self, address: &HostPort, name: &Arc<str>, advertised: Option<NodeId>) -> Result<Arc<Connection>> {
        let HostPort { host, port } = address;
        let clock = &self.connector.clock;
        let started_at = clock.monotonic();
        // The user may not recognize this address, so the error explains where it came from.
        let origin = match advertised {
            Some(node) if !self.config.bootstrap.contains(address) => {
                format!(" (broker {node} advertises this address)")
            }
            _ => String::new(),
        };

        let (progress, mut stage) = tokio::sync::watch::channel(ConnectStage::Connecting);
        let on_progress = |reached| _ = progress.send_replace(reached);
        let opening = async {
            let options = self.config.connection_config();
            let opened = Connection::dial_watched(&self.connector, host, *port, options, &on_progress).await;
            let stage = *progress.borrow();
            opened.map_err(|error| match (&error, self.connector.transport.explain_silence()) {
                (ClientError::Timeout { .. }, Some(cause)) => error.with_origin(&format!(" ({cause})")),
                _ if stage <= ConnectStage::Handshaking => error.with_origin(&origin),
                _ => error,
            })
        };
        let mut opening = std::pin::pin!(opening);

        loop {
            // Allow extra time for a distant broker, judging by how long the earlier stages took.
            let stage_timeout = 2 * EARLY + clock.monotonic().saturating_sub(started_at);
            tokio::select! {
                biased;
                opened = &mut opening => return opened,
                _ = stage.changed() => {}
                () = clock.sleep(stage_timeout) => break,
            }
        }

        let cause =
            self.connector.transport.explain_silence().unwrap_or_else(|| stage.borrow().describe_silence().to_owned());
        let error = ClientError::disconnected(name, cause).with_origin(&origin);
        self.connection_errors.record_failure_since(name, started_at, clock.monotonic(), &error);
        opening.await
    }

    /// Sends a request to one broker.
    ///
    /// # Errors
    /// The errors of [`NetworkClient::connection`] and [`Connection::call`].
    pub async fn call<R: Request>(&self, node: NodeId, request: &R) -> Result<R::Response> {
        self.connection(node).await?.call(request).await
    }

    /// Requests metadata and returns the new view.
    ///
    /// # Errors
    /// Connection errors, or the response's top-level error. A topic's own error is in [`MetadataSnapshot::errors`].
    pub fn refresh<'a>(&'a self, wanted: MetadataRequestScope<'a>) -> BoxFuture<'a, Result<Arc<MetadataSnapshot>>> {
        let auto_create = false;
        self.refresh_with_auto_create(wanted, auto_create)
    }

    /// Like [`NetworkClient::refresh`], but `auto_create` lets the broker create missing topics.
    ///
    /// # Errors
    /// The errors of [`NetworkClient::refresh`].
    pub fn refresh_with_auto_create<'a>(
        &'a self,
        wanted: MetadataRequestScope<'a>,
        auto_create: bool,
    ) -> BoxFuture<'a, Result<Arc<MetadataSnapshot>>> {
        Box::pin(async move {
            let _refresh_guard = self.refresh_lock.lock().await;
            let HedgedResponse { response, address } =
                self.call_hedged(|version| metadata_request(wanted, auto_create, version)).await?;
            if response.error_code != ErrorCode::NONE {
                return Err(ClientError::kafka(response.error_code, "Metadata"));
            }

            // Give the other brokers another chance, now that one has responded.
            self.deprioritized_addresses.lock().retain(|deprioritized| **deprioritized == *address);
            let mut view = self.view.write();
            // This broker's metadata is stale, so ask another one next time.
            if view.is_newer_than(&response) {
                self.deprioritize_address(&address);
            }
            *view = Arc::new(view.merged_with(&response, matches!(wanted, MetadataRequestScope::All)));
            self.refreshed_at_ms.store(self.connector.clock.monotonic().as_millis() as u64, Ordering::Relaxed);
            self.watchdog.watch(&view, self);
            Ok(view.clone())
        })
    }

    /// Stores a partition's new leader from a response (KIP-951).
    pub fn note_leader(
        &self,
        topic: &str,
        partition: i32,
        leader: NodeId,
        epoch: LeaderEpoch,
        endpoint: Option<CachedBrokerMetadata>,
    ) {
        let mut view = self.view.write();
        if let Some(newer) = view.with_leader(topic, partition, leader, epoch, endpoint) {
            *view = Arc::new(newer);
        }
    }

    /// Returns a topic's metadata from the cache, or else fetches it, retrying for up to `within`.
    ///
    /// # Errors
    /// The topic's error, if it is not retriable; after the timeout, the error of the last attempt.
    pub async fn topic(&self, name: &Arc<str>, create: bool, within: Duration) -> Result<Arc<CachedTopicMetadata>> {
        self.topic_with_missing_timeout(name, create, within, within).await
    }

    /// Like [`NetworkClient::topic`], but gives up after `missing_timeout` if the cluster reports that the topic does
    /// not exist.
    ///
    /// # Errors
    /// The errors of [`NetworkClient::topic`].
    pub fn topic_with_missing_timeout<'a>(
        &'a self,
        name: &'a Arc<str>,
        create: bool,
        within: Duration,
        missing_timeout: Duration,
    ) -> BoxFuture<'a, Result<Arc<CachedTopicMetadata>>> {
        Box::pin(async move {
            if let Some(topic) = self.view().topics.get(name) {
                return Ok(topic.clone());
            }

            let subject = format!("topic {name}");
            let clock = &self.connector.clock;
            let started_at = clock.monotonic();
            let mut failures = 0;
            loop {
                let remaining = (started_at + within).saturating_sub(clock.monotonic());
                let scope = MetadataRequestScope::Topics(std::slice::from_ref(name));
                let result = tokio::select! {
                result = self.refresh_with_auto_create(scope, create) => result,
                    () = clock.sleep(remaining) => {
                        let error = ClientError::timeout(format!("metadata of {subject}"), within);
                        return Err(error.with_cause(self.recent_error()));
                    }
                };

                let error = match result {
                    Ok(view) => match (view.topics.get(name), view.errors.get(name)) {
                        (Some(topic), None) => {
                            self.connection_errors.record_recovery(&subject);
                            return Ok(topic.clone());
                        }
                        (_, Some(code)) => {
                            ClientError::with_message(*code, subject.as_str(), self.permission_hint(*code).as_deref())
                        }
                        (None, None) => ClientError::kafka(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, subject.as_str()),
                    },
                    Err(error) => error,
                };

                failures += 1;
                let backoff = self.config.retry.after(failures);
                let timeout = if error.is_missing_topic() { missing_timeout.min(within) } else { within };
                if !error.retriable() || clock.monotonic() + backoff >= started_at + timeout {
                    return Err(error);
                }
                // Connection failures are logged separately.
                if error.code().is_some() {
                    self.record_error(&subject, &error);
                }
                clock.sleep(backoff).await;
            }
        })
    }

    /// Closes all connections.
    pub fn close(&self) {
        self.watchdog.stop();
        for slot in self.slots.lock().values() {
            if let Some(connection) = slot.connection.write().take() {
                connection.close("the client was closed");
            }
        }
    }
}

fn metadata_request(wanted: MetadataRequestScope<'_>, create: bool, version: i16) -> MetadataRequest {
    let topics = match wanted {
        // Version 0 requests all topics with an empty list; later versions with null.
        MetadataRequestScope::All if version == 0 => Some(Vec::new()),
        MetadataRequestScope::All => None,
        MetadataRequestScope::Topics(names) => Some(
            names
                .iter()
                .map(|name| MetadataRequestTopic { name: Some(Str::from(&**name)), ..Default::default() })
                .collect(),
        ),
    };
    MetadataRequest { topics, allow_auto_topic_creation: create || version < 4, ..MetadataRequest::default() }
}

impl BrokerConnectionSlot {
    fn open(&self) -> Option<Arc<Connection>> {
        let connection = self.connection.read().clone().filter(|connection| !connection.is_closed())?;
        let is_stalled = !self.has_long_waits && connection.is_stalled(STALL);
        (!is_stalled).then_some(connection)
    }
}
