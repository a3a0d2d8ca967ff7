//! The simulated brokers: their disks, their copies of the metadata, and how they replicate.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use strandline_common::clock::{Clock, ManualClock};
use strandline_common::ids::{NodeId, Offset, Timestamp, TopicPartition, Uuid};
use strandline_log::fs::SharedFs;
use strandline_log::fs::memory::MemoryFs;
use strandline_log::fs::strict::SimulatedWindowsFs;
use strandline_log::fs::watched::ErrorReportingFs;
use strandline_log::{FileCache, LogConfig, LogDir, ReadError};
use strandline_metadata::MetadataImage;
use strandline_metadata::plan::{self, BrokerHeartbeatState, NewBrokerRegistration, ReplicaRepairAction};
use strandline_protocol::ErrorCode;
use strandline_record::batches;
use strandline_replica::{
    FetchError, FetchPosition, FetchRequestReplicaState, FollowerAppendError, IsrChangeRequest, IsrState,
    LeaderFetchData, Partition, PartitionReadParams, PartitionSpec, ReplicaManager, ThrottledReplicaRoles,
};

use super::commits::Coordinator;
use super::power_cuts::JOURNAL_FILE_BYTES;
use super::{CONTROLLER, InjectedBug, MIN_IN_SYNC, NOW, TOPIC, World};

/// How many of its own turns a follower waits for a fetch response before resending.
const FETCH_TIMEOUT_TURNS: usize = 8;
/// The path of a broker's data directory. Each broker has its own disk.
pub(super) const DATA: &str = "/data";

/// A message in flight.
pub(super) enum Message {
    Fetch { from: NodeId, to: NodeId, at: FetchPosition, epoch: i64 },
    Fetched { from: NodeId, to: NodeId, at: FetchPosition, answer: Answer },
    AlterIsr { from: NodeId, epoch: i64, request: IsrChangeRequest },
    Granted { to: NodeId, id: TopicPartition, answer: Result<IsrState, ErrorCode> },
    Repair { to: NodeId, partition: Arc<Partition>, action: ReplicaRepairAction },
}

impl Message {
    /// Returns the broker that receives the message.
    fn to(&self) -> NodeId {
        match self {
            Message::Fetch { to, .. }
            | Message::Fetched { to, .. }
            | Message::Granted { to, .. }
            | Message::Repair { to, .. } => *to,
            Message::AlterIsr { .. } => CONTROLLER,
        }
    }
}

pub(super) enum Answer {
    Records(LeaderFetchData),
    Diverging(i32, Offset),
    OutOfRange(std::ops::Range<Offset>),
    Refused,
}

/// A running broker.
pub(super) struct BrokerProcess {
    pub(super) manager: ReplicaManager,
    /// Whether a write to its disk has failed.
    pub(super) has_disk_failed: Arc<AtomicBool>,
    isr_requests: tokio::sync::mpsc::UnboundedReceiver<IsrChangeRequest>,
    pub(super) image: MetadataImage,
    /// The number of metadata log entries that the broker has applied.
    applied_count: usize,
    pub(super) incarnation: Uuid,
    /// The broker epoch, once the broker is registered.
    pub(super) epoch: Option<i64>,
    /// The broker epoch of the previous run if it shut down cleanly, as recorded in the data directory.
    pub(super) previous_epoch: Option<i64>,
    /// Whether the broker is waiting for a controlled shutdown.
    pub(super) is_shutting_down: bool,
    /// The position of the next fetch. `None` while a fetch is in flight, and before the first fetch.
    pub(super) position: Option<FetchPosition>,
    /// The number of turns left before the broker resends its fetch.
    pub(super) turns_until_refetch: usize,
    /// The group coordinator. It is loaded on the first request while the broker is the leader.
    pub(super) coordinator: Option<Coordinator>,
    /// The high watermark that readers saw, by leader epoch.
    pub(super) exposed_high_watermarks: BTreeMap<i32, Offset>,
}

/// The broker that runs on a simulated Windows file system.
const ON_WINDOWS: NodeId = 1;

/// A machine. Its disk and its clock outlive its broker.
pub(super) struct Node {
    pub(super) fs: Arc<MemoryFs>,
    pub(super) clock: Arc<ManualClock>,
    pub(super) clock_skew_ms: i64,
    /// Whether the disk is full, or soon will be.
    pub(super) is_disk_full: bool,
    /// The broker epoch at the last clean shutdown. Cleared on restart.
    pub(super) clean_shutdown_epoch: Option<i64>,
    pub(super) format_count: u8,
    /// Whether the disk is slow, which delays everything that depends on it.
    pub(super) is_disk_slow: bool,
    pub(super) process: Option<BrokerProcess>,
}

impl Node {
    pub(super) fn new() -> Node {
        Node {
            fs: Arc::new(MemoryFs::new()),
            clock: ManualClock::new(NOW),
            clock_skew_ms: 0,
            is_disk_full: false,
            clean_shutdown_epoch: None,
            format_count: 0,
            is_disk_slow: false,
            process: None,
        }
    }
}

impl World {
    pub(super) fn up(&mut self, id: NodeId) -> Option<&mut BrokerProcess> {
        self.nodes.get_mut(&id)?.process.as_mut()
    }

    pub(super) fn is_up(&self, id: NodeId) -> bool {
        self.nodes[&id].process.is_some()
    }

    pub(super) fn partition(&self, id: NodeId) -> Option<Arc<Partition>> {
        self.nodes[&id].process.as_ref()?.manager.get(TOPIC, 0)
    }

    /// Returns the wall clock time of a broker.
    pub(super) fn wall(&self, id: NodeId) -> Timestamp {
        NOW + self.nodes[&id].clock_skew_ms
    }

    pub(super) fn monotonic(&self, id: NodeId) -> Duration {
        self.nodes[&id].clock.monotonic()
    }

    pub(super) fn start(&mut self, id: NodeId) {
        let node = self.nodes.get_mut(&id).unwrap();
        // Free up disk space before the restart.
        node.fs.fail_at(None);
        node.is_disk_full = false;
        node.clean_shutdown_epoch = None;

        let has_disk_failed = Arc::new(AtomicBool::new(false));
        let has_failed = has_disk_failed.clone();
        let disk: SharedFs =
            if id == ON_WINDOWS { SimulatedWindowsFs::as_on_windows(node.fs.clone()) } else { node.fs.clone() };
        let fs = ErrorReportingFs::wrap(disk, move |_, _| has_failed.store(true, Ordering::Relaxed));

        let dir = LogDir::open(FileCache::new(fs, 64), Path::new(DATA), "test").unwrap();
        let dir = dir.with_journal_file_bytes(JOURNAL_FILE_BYTES);
        let previous_epoch = dir.previous_broker_epoch();
        let manager = ReplicaManager::new(dir, node.clock.clone()).unwrap();
        let isr_requests = manager.isr_requests().unwrap();

        node.process = Some(BrokerProcess {
            manager,
            has_disk_failed,
            isr_requests,
            image: MetadataImage::default(),
            applied_count: 0,
            incarnation: Uuid::random(),
            epoch: None,
            previous_epoch,
            is_shutting_down: false,
            position: None,
            turns_until_refetch: 0,
            coordinator: None,
            exposed_high_watermarks: BTreeMap::new(),
        });
        self.trace(|| format!("{id} starts, stopped cleanly at {previous_epoch:?}"));
    }

    /// Registers the broker or sends a heartbeat. The broker may lead once it has applied its own registration.
    pub(super) fn heartbeat(&mut self, id: NodeId) {
        if !self.reaches(id, CONTROLLER) || !self.reaches(CONTROLLER, id) {
            return;
        }

        let Some(up) = self.nodes[&id].process.as_ref() else { return };
        let incarnation = up.incarnation;
        let previous_epoch = up.previous_epoch;
        if let Some(epoch) = up.epoch {
            let is_caught_up = up.image.broker(id).is_some_and(|known| known.epoch == epoch);
            let beat = BrokerHeartbeatState {
                id,
                epoch,
                is_caught_up,
                want_fence: false,
                want_shut_down: up.is_shutting_down,
            };
            self.decide(None, |image| match plan::heartbeat(image, &beat) {
                Ok((_, records)) => Ok(records),
                Err(refusal) => panic!("a heartbeat of {id} is refused: {refusal:?}"),
            });

            self.report_damage(id);
            self.report_log_end(id, epoch);
            let may_stop = self.controllers.image.broker(id).is_some_and(|known| known.fenced);
            // Even if no other broker takes over, the broker eventually stops.
            if beat.want_shut_down && (may_stop || self.chance(5)) {
                self.stop(id);
            }
            return;
        }

        // The registration response may be lost. The broker then resends the request, and either finds that it is
        // already registered or registers again.
        let known = self.controllers.image.broker(id).filter(|known| known.incarnation_id == incarnation);
        if let Some(epoch) = known.map(|known| known.epoch)
            && self.chance(80)
        {
            let up = self.up(id).unwrap();
            up.epoch = Some(epoch);
            up.manager.set_broker_epoch(epoch);
            self.trace(|| format!("{id} has epoch {epoch}"));
            return;
        }

        let hides_lost_disk = self.injected_bug == InjectedBug::ElectsTheLastLeader;
        let mut log_dir = Uuid([u8::try_from(id).unwrap() + 1; 16]);
        log_dir.0[0] = if hides_lost_disk { 0 } else { self.nodes[&id].format_count };
        let has_lost_logs = !hides_lost_disk && self.up(id).unwrap().manager.has_lost_logs();
        let mut registration = NewBrokerRegistration {
            incarnation_id: incarnation,
            has_lost_logs,
            ..NewBrokerRegistration::new(id, "localhost", 9092, log_dir)
        };

        registration.previous_epoch = previous_epoch.unwrap_or(-1);
        if self.injected_bug == InjectedBug::HidesItsFall {
            registration.previous_epoch = self.controllers.image.broker(id).map_or(-1, |known| known.epoch);
        }
        self.decide(None, |image| Ok(plan::register_broker(image, &registration, false).unwrap()));
    }

    /// Reports where the broker's log ends if the partition has no leader. The controller may then elect one.
    fn report_log_end(&mut self, id: NodeId, epoch: i64) {
        let now = self.controllers.now;
        let up = self.nodes[&id].process.as_ref().unwrap();
        if up.image.broker(id).is_none_or(|known| known.epoch != epoch) {
            return;
        }

        let ends: Vec<_> =
            plan::leaderless(&up.image, id).iter().map(|partition| up.manager.log_end(partition)).collect();
        self.controllers.log_ends.report(&self.controllers.image, id, epoch, &ends, now);
        let image = &self.controllers.image;
        let patience = self.patience();
        let records = match self.injected_bug {
            InjectedBug::ElectsTheLastLeader => plan::elect_last_leader(image, id),
            _ => self.controllers.log_ends.elect(image, id, patience, now),
        };

        if !records.is_empty() {
            self.trace(|| format!("{id} reports {ends:?}, and a leader is elected"));
            self.decide(None, |_| Ok(records));
        }
    }

    /// Applies the next metadata changes. A broker that is far behind skips ahead, applying all but the last few.
    pub(super) fn receive_metadata(&mut self, id: NodeId) {
        if !self.reaches(CONTROLLER, id) {
            return;
        }

        let some = 1 + self.one_of(4);
        let end = self.controllers.log.len();
        let Some(up) = self.nodes.get_mut(&id).and_then(|node| node.process.as_mut()) else { return };
        if up.applied_count == end {
            return;
        }

        let to = (up.applied_count + 1).max(end.saturating_sub(some));
        for record in self.controllers.log[up.applied_count..to].iter().flatten() {
            up.image.apply(record).unwrap();
        }
        up.applied_count = to;
        self.apply_metadata(id);
    }

    fn apply_metadata(&mut self, id: NodeId) {
        let min_in_sync = if self.injected_bug == InjectedBug::AcknowledgesAlone { 1 } else { MIN_IN_SYNC };
        let log = self.log.clone();
        let forgets = self.injected_bug == InjectedBug::ForgetsBatchesInFlight;
        let commits_unstored = self.injected_bug == InjectedBug::CommitsBeforeStoring;

        let up = self.up(id).unwrap();
        let Some(spec) = spec(&up.image, id, min_in_sync, log) else { return };
        let caught_up = up.image.broker(id).is_some_and(|known| Some(known.epoch) == up.epoch);
        // An image from before the registration may be stale, so the broker neither leads nor follows until it has
        // caught up.
        if !caught_up {
            return;
        }

        if !spec.replicas.contains(&id) {
            if up.manager.has(&spec.id) {
                up.manager.apply(vec![spec]);
                up.position = None;
                up.turns_until_refetch = 0;
                self.resign(id);
                self.trace(|| format!("{id} has no replica any more"));
            }
            return;
        }

        let forgets = forgets && up.manager.get(TOPIC, 0).is_none();
        let opened = up.manager.open_blocking(spec.clone());
        let partition = match opened.and_then(|partition| up.manager.identify(partition, &spec)) {
            Ok(partition) => partition,
            Err(error) => return self.stop_on(id, &error),
        };

        if forgets {
            partition.with_log(|log| log.producers_mut().forget_history());
        }

        if commits_unstored {
            partition
                .with_log(|log| log.set_config(LogConfig { write_caching: spec.leader == id, ..spec.config.clone() }));
        }

        let before = partition.leader_epoch();
        up.manager.apply(vec![spec.clone()]);
        // This replaces a log from an earlier assignment, unless the disk fails.
        let Some(partition) = up.manager.get(TOPIC, 0) else { return };
        if spec.leader_epoch != before || spec.leader == id {
            up.position = None;
            up.turns_until_refetch = 0;
        }

        let leader = spec.leader;
        let epoch = spec.leader_epoch;
        let end = partition.log_end_offset();
        self.resign(id);
        self.trace(|| format!("{id} learns that {leader} leads in {epoch}, and ends at {end}"));
    }

    /// Sends a fetch to the broker's leader, if it is a follower.
    pub(super) fn fetch(&mut self, id: NodeId) {
        let Some(partition) = self.partition(id) else { return };
        let leader = partition.leader_id();
        let now = self.wall(id);
        if leader < 0 || leader == id {
            return;
        }

        let waits_for_disk = self.is_durable() && self.injected_bug != InjectedBug::FetchesBeforeStoring;
        let up = self.up(id).unwrap();
        if up.turns_until_refetch > 0 {
            up.turns_until_refetch -= 1;
            return;
        }

        let epoch = up.epoch.unwrap();
        let position = match up.position.take() {
            Some(position) => position,
            None => match partition.begin_following(now) {
                Ok(position) => position,
                Err(FollowerAppendError::Overtaken) => return,
                Err(error) => return self.stop_on(id, &error),
            },
        };

        if waits_for_disk && !matches!(partition.check_stored(&position), Some(Ok(()))) {
            return;
        }

        up.turns_until_refetch = FETCH_TIMEOUT_TURNS;
        self.messages.push_back(Message::Fetch { from: id, to: leader, at: position, epoch });
    }

    fn serve(&mut self, to: NodeId, from: NodeId, at: FetchPosition, epoch: i64) {
        let now = self.monotonic(to);
        let Some(partition) = self.partition(to) else { return };

        let fetch_from = PartitionReadParams {
            offset: at.offset,
            current_leader_epoch: at.leader_epoch,
            last_fetched_epoch: at.last_fetched_epoch,
            max_bytes: 1 << (7 + self.one_of(6)),
            min_one: true,
            read_committed: false,
        };
        let replica =
            FetchRequestReplicaState { node: from, broker_epoch: epoch, log_start_offset: at.log_start_offset };

        let answer = match partition.fetch_as_replica(replica, fetch_from, now) {
            Ok(fetched) => match fetched.diverging_epoch {
                Some(end) => Answer::Diverging(end.epoch, end.end_offset),
                None => Answer::Records(LeaderFetchData {
                    // The records are memory-mapped from a disk that may lose power, so the message needs its own copy.
                    records: bytes::Bytes::copy_from_slice(&fetched.records),
                    high_watermark: fetched.high_watermark,
                    log_start_offset: fetched.log_start_offset,
                }),
            },
            Err(FetchError::Read(ReadError::OffsetOutOfRange { .. })) => {
                Answer::OutOfRange(partition.log_start_offset()..partition.log_end_offset())
            }
            Err(_) => Answer::Refused,
        };
        self.messages.push_back(Message::Fetched { from: to, to: from, at, answer });
    }

    fn take(&mut self, id: NodeId, at: FetchPosition, answer: Answer) {
        let Some(partition) = self.partition(id) else { return };
        let now = self.wall(id);

        let done = match answer {
            Answer::Records(data)
                if self.injected_bug == InjectedBug::RefusesAnEarlierBatch && begins_before(&data, &at) =>
            {
                Err(FollowerAppendError::Overtaken)
            }
            Answer::Records(data) => partition.append_fetched(&at, data, now),
            Answer::Diverging(epoch, end) => {
                self.trace(|| format!("{id} at {at:?} learns that epoch {epoch} ends at {end}"));
                partition.truncate_diverging(&at, epoch, end, now)
            }
            Answer::OutOfRange(log) if self.injected_bug == InjectedBug::BeginsAtTheEnd => {
                partition.handle_offset_out_of_range(&at, log.end..log.end, now)
            }
            Answer::OutOfRange(log) => partition.handle_offset_out_of_range(&at, log, now),
            Answer::Refused => Err(FollowerAppendError::Overtaken),
        };

        let position = match done {
            Ok(position) => Some(position),
            Err(FollowerAppendError::Overtaken) => None,
            // A damaged segment is not truncated.
            Err(_) if !partition.log_reader().damage().is_empty() => None,
            Err(FollowerAppendError::Refused(error)) => {
                self.trace(|| format!("{id} cannot follow at {at:?}: {error}"));
                None
            }
            Err(error) => return self.stop_on(id, &error),
        };

        let up = self.up(id).unwrap();
        up.turns_until_refetch = 0;
        up.position = position;
    }

    pub(super) fn deliver(&mut self) {
        if self.messages.is_empty() {
            return;
        }

        // Messages mostly arrive in order, but not always.
        let index = if self.chance(80) { 0 } else { self.one_of(self.messages.len()) };
        let Some(message) = self.messages.remove(index) else { return };
        if self.is_slow(message.to()) {
            self.messages.push_back(message);
            return;
        }

        match message {
            Message::Fetch { from, to, at, epoch } if self.reaches(from, to) => self.serve(to, from, at, epoch),
            Message::Fetched { from, to, at, answer } if self.reaches(from, to) => self.take(to, at, answer),
            Message::AlterIsr { from, epoch, request } => {
                if self.reaches(from, CONTROLLER) {
                    self.decide_isr(from, epoch, request);
                } else {
                    let to = from;
                    let id = request.id;
                    self.messages.push_back(Message::Granted { to, id, answer: Err(ErrorCode::REQUEST_TIMED_OUT) });
                }
            }
            Message::Granted { to, id, answer } => {
                let topic_id = self.controllers.image.topic(TOPIC).unwrap().id;
                if let Some(up) = self.up(to) {
                    up.manager.handle_isr_response(&id, topic_id, answer);
                }
            }
            Message::Repair { to, partition, action } => self.repair(to, &partition, action),
            Message::Fetch { .. } | Message::Fetched { .. } => {}
        }
    }

    /// Randomly decides whether a slow broker skips this turn.
    pub(super) fn is_slow(&mut self, id: NodeId) -> bool {
        self.nodes.get(&id).is_some_and(|node| node.is_disk_slow) && !self.chance(10)
    }

    pub(super) fn ask_controller(&mut self, id: NodeId) {
        let Some(up) = self.up(id) else { return };
        let Some(epoch) = up.epoch else { return };
        while let Ok(request) = self.up(id).unwrap().isr_requests.try_recv() {
            self.messages.push_back(Message::AlterIsr { from: id, epoch, request });
        }
    }
}

/// Returns whether the first batch of a fetch response starts before the requested offset.
fn begins_before(data: &LeaderFetchData, at: &FetchPosition) -> bool {
    batches(&data.records).next().is_some_and(|batch| batch.unwrap().base_offset() < at.offset)
}

pub(super) fn spec(
    image: &MetadataImage,
    local_id: NodeId,
    min_in_sync_replicas: i32,
    config: LogConfig,
) -> Option<PartitionSpec> {
    let topic = image.topic(TOPIC)?;
    let partition = topic.partitions.first()?;
    Some(PartitionSpec {
        id: TopicPartition::new(TOPIC, 0),
        topic_id: topic.id,
        local_id,
        leader: partition.leader,
        leader_epoch: partition.leader_epoch,
        partition_epoch: partition.partition_epoch,
        replicas: partition.replicas.clone(),
        isr: partition.isr.clone(),
        assignment_epoch: partition.assignment_epochs.get(&local_id).copied(),
        config,
        min_in_sync_replicas,
        throttled: ThrottledReplicaRoles::default(),
    })
}
