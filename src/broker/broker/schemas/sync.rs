//! Brings this broker's image up to date with the leader of `_schemas` before a read.
//!
//! ```text
//! broker                          leader
//!   SYNC, the image's position ──▶  checks that it still leads, and knows the high watermark
//!                              ◀──  the committed records after that position, usually none
//!   applies them, and answers every read that was waiting
//! ```
//! This works the same way on an in-sync follower, a lagging follower and a broker without a replica. A schema that the
//! image already contains needs no round, so it stays available while the leader is down.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use strandline_common::ids::NodeId;
use strandline_protocol::messages::create_topics::{CreatableTopic, CreateTopicsRequest, CreateTopicsResponse};
use strandline_protocol::messages::schema_registry::SchemaRegistryRequest;
use strandline_protocol::{ErrorCode, Str};
use strandline_registry::{RegistryApiError, RegistryImage};
use strandline_replica::Partition;

use super::changes::{LogPosition, SchemaChanges};
use super::sync_schedule::{OPTIONAL_SYNC_TIMEOUT, SyncSchedule};
use super::{ResponseSource, SCHEMAS, SchemaRegistry, SchemaRegistryHttpResponse, unavailable};

/// The method of the inter-broker request for the changes after a position. Its body is the sender's node ID and
/// the position. HTTP clients cannot use it.
pub(super) const SYNC_METHOD: &str = "SYNC";
/// How long a read waits for the leader of `_schemas`.
pub(super) const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// A broker's synchronization rounds.
#[derive(Debug)]
pub(super) struct SyncRounds {
    /// Held during a round.
    round_lock: tokio::sync::Mutex<()>,
    schedule: Mutex<SyncSchedule<ResponseSource>>,
    /// Whether the current outage has been logged.
    has_warned: AtomicBool,
}

impl Default for SyncRounds {
    fn default() -> SyncRounds {
        let schedule = Mutex::new(SyncSchedule::new());
        SyncRounds { round_lock: tokio::sync::Mutex::default(), schedule, has_warned: AtomicBool::new(false) }
    }
}

impl SchemaRegistry {
    /// Returns whether the local image satisfies `is_known`, without depending on the leader.
    pub(super) async fn is_cached(&self, is_known: impl Fn(&RegistryImage) -> bool) -> bool {
        let Some(topic_id) = self.partitions.metadata.read(|image| Some(image.topic(SCHEMAS.name)?.id)) else {
            return false;
        };
        let is_known_locally = || self.state.read(|image, position| position.topic_id == topic_id && is_known(image));

        let replica = self.catch_up_locally().await;
        if is_known_locally() != Some(true) {
            return false;
        }
        if !self.should_check_for_deletions(replica.as_deref()) {
            return true;
        }

        // Try briefly to learn of deletions, but keep serving known schemas if the leader is unavailable.
        tokio::select! {
            biased;
            _ = self.await_round() => {}
            () = self.node.socket_clock.sleep(OPTIONAL_SYNC_TIMEOUT) => {}
        }
        is_known_locally() == Some(true)
    }

    /// Applies the new records of the local replica, and returns the replica if it is usable.
    async fn catch_up_locally(&self) -> Option<Arc<Partition>> {
        let replica = self.partitions.find(SCHEMAS.name, 0).await.ok()?;
        let is_current = |position: LogPosition| {
            position.topic_id == replica.topic_id() && position.next_offset >= replica.high_watermark()
        };
        if self.state.read(|_, position| is_current(position)) == Some(true) {
            return Some(replica);
        }

        if !replica.is_leader() && self.partitions.replicas.repairing().contains(replica.id()) {
            return None;
        }
        self.catch_up(&replica).await.ok()?;
        Some(replica)
    }

    /// Returns whether the image may lack an acknowledged write, and the leader is likely to respond.
    fn should_check_for_deletions(&self, replica: Option<&Partition>) -> bool {
        let is_in_sync = self.partitions.metadata.read(|image| {
            image.partition(SCHEMAS.name, 0).is_some_and(|partition| partition.isr.contains(&self.node.id))
        });
        let now = self.node.socket_clock.monotonic();

        let may_be_behind = match replica {
            // An in-sync replica receives each write before it is acknowledged, but learns later that it is committed.
            Some(replica) if is_in_sync => self.state.position().next_offset != replica.log_end_offset(),
            _ => !self.sync_rounds.schedule.lock().has_recent_round(now),
        };
        may_be_behind && !self.sync_rounds.schedule.lock().is_stalled(now)
    }

    /// Waits until the image reflects every write that was acknowledged before this call, and returns where to read.
    ///
    /// # Errors
    /// A retriable error if the leader does not respond in time, or cannot read its log.
    pub(super) async fn synchronize(&self) -> Result<ResponseSource, RegistryApiError> {
        tokio::select! {
            biased;
            result = self.await_round() => return result.map_err(unavailable),
            () = self.node.socket_clock.sleep(LEADER_TIMEOUT) => {}
            () = self.node.shutdown.begun() => return Err(RegistryApiError::new(50004, "this broker is stopping")),
        }

        if !self.sync_rounds.has_warned.swap(true, Ordering::Relaxed) {
            tracing::warn!("the leader of _schemas is unavailable: the schema registry serves only known schema IDs");
        }
        let message = format!(
            "this broker may not have the latest schemas, because the leader of _schemas did not respond within {} s: \
             retry the request",
            LEADER_TIMEOUT.as_secs()
        );
        Err(RegistryApiError::new(50003, message))
    }

    /// Waits for a successful round of synchronization with the leader. The round must start after this call, to cover
    /// every write that was acknowledged before it. Waiting calls share rounds, and take turns at running them.
    async fn await_round(&self) -> Result<ResponseSource, ErrorCode> {
        let SyncRounds { round_lock, schedule, has_warned } = &self.sync_rounds;
        let clock = &self.node.socket_clock;
        let first_round = schedule.lock().next_round();

        loop {
            let _round_guard = round_lock.lock().await;
            if let Some(source) = schedule.lock().result_since(first_round) {
                return Ok(source);
            }

            if self.needs_another_node() {
                let delay = schedule.lock().throttle(clock.monotonic());
                if !delay.is_zero() {
                    clock.sleep(delay).await;
                }
            }

            schedule.lock().start_round(clock.monotonic());
            match self.run_round().await {
                Ok(source) => {
                    schedule.lock().complete_round(source);
                    has_warned.store(false, Ordering::Relaxed);
                    return Ok(source);
                }
                Err(ErrorCode::KAFKA_STORAGE_ERROR) => return Err(ErrorCode::KAFKA_STORAGE_ERROR),
                Err(_) => self.controller_channel.back_off().await,
            }
        }
    }

    pub(super) fn has_topic(&self) -> bool {
        self.partitions.metadata.read(|image| image.topic(SCHEMAS.name).is_some())
    }

    fn needs_another_node(&self) -> bool {
        if self.has_topic() {
            self.leader() != Some(self.node.id) || !self.other_in_sync_replicas().is_empty()
        } else {
            !self.partitions.metadata.is_active_controller()
        }
    }

    /// Makes one attempt to bring the local image up to date with the leader of `_schemas`, and returns where to read.
    async fn run_round(&self) -> Result<ResponseSource, ErrorCode> {
        if !self.has_topic() {
            self.confirm_topic_is_absent().await?;
            self.state.clear();
            return Ok(ResponseSource::CurrentImage);
        }

        let leader = self.leader().ok_or(ErrorCode::LEADER_NOT_AVAILABLE)?;
        if leader == self.node.id {
            self.catch_up_as_leader().await?;
            return Ok(ResponseSource::CurrentImage);
        }

        self.catch_up_locally().await;
        let replaced = async {
            while self.leader() == Some(leader) {
                self.controller_channel.back_off().await;
            }
        };
        tokio::select! {
            biased;
            result = self.fetch_changes(leader) => result,
            // Otherwise, a suspended leader would keep the reads waiting after its successor was elected.
            () = replaced => Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
        }
    }

    /// Checks with the active controller that the topic does not exist, because this broker's metadata may be behind.
    async fn confirm_topic_is_absent(&self) -> Result<(), ErrorCode> {
        if !self.partitions.metadata.is_active_controller() {
            let name = Str::from(SCHEMAS.name);
            // A validate-only creation changes nothing, and reveals whether the controller knows the topic.
            let topic = CreatableTopic { name, num_partitions: 1, replication_factor: 1, ..Default::default() };
            let request = CreateTopicsRequest { topics: vec![topic], validate_only: true, ..Default::default() };
            let has_error =
                |response: &CreateTopicsResponse, code| response.topics.iter().any(|topic| topic.error_code == code);

            let asking = self
                .controller_channel
                .send_request(&request, |response| has_error(response, ErrorCode::NOT_CONTROLLER));
            if has_error(&asking.await?, ErrorCode::TOPIC_ALREADY_EXISTS) {
                return Err(ErrorCode::TOPIC_ALREADY_EXISTS);
            }
        }
        if self.has_topic() { Err(ErrorCode::TOPIC_ALREADY_EXISTS) } else { Ok(()) }
    }

    /// Fetches and applies the leader's changes, up to its high watermark.
    async fn fetch_changes(&self, leader: NodeId) -> Result<ResponseSource, ErrorCode> {
        loop {
            let start = self.state.position();
            let request = SchemaRegistryRequest {
                method: Str::from(SYNC_METHOD),
                path: Str::from("/sync"),
                body: [&self.node.id.to_be_bytes()[..], &start.encode()].concat().into(),
                ..Default::default()
            };
            let response = self.broker_channel.send_request(leader, &request).await.map_err(|reason| {
                tracing::debug!(%reason, "the leader of _schemas did not respond");
                ErrorCode::NOT_LEADER_OR_FOLLOWER
            })?;

            let changes = match response.status {
                200 => SchemaChanges::decode(response.body).ok_or(ErrorCode::CORRUPT_MESSAGE)?,
                500.. => return Err(ErrorCode::KAFKA_STORAGE_ERROR),
                _ => return Err(ErrorCode::NOT_LEADER_OR_FOLLOWER),
            };

            let registry_state = self.state.clone();
            if self.run_replay(move || registry_state.apply(start, &changes)).await? {
                return Ok(ResponseSource::CurrentImage);
            }
        }
    }

    /// Handles another broker's [`SYNC_METHOD`] request.
    pub(super) async fn answer_sync(&self, mut body: Bytes) -> Result<SchemaRegistryHttpResponse, ErrorCode> {
        let requester = body.try_get_i32().map_err(|_| ErrorCode::INVALID_REQUEST)?;
        let position = LogPosition::decode(&mut body).ok_or(ErrorCode::INVALID_REQUEST)?;
        let partition = self.confirmed_leader_replica(Some(requester)).await?;
        let changes = self.run_replay(move || SchemaChanges::read(&partition, position)).await?;
        Ok(SchemaRegistryHttpResponse { status: 200, body: changes.encode() })
    }
}
