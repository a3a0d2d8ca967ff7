//! Forks a running cluster into an independent copy, including its records, groups, transactions, users, ACLs and
//! configs.
//!
//! ```text
//! 1. Each broker rolls its large active segments, so that they can be shared instead of copied.
//! 2. All brokers lock the logs they lead and record their end offsets (the "cut"). Appends block meanwhile.
//! 3. Each broker writes its partitions to the fork's directory. Closed segments are hard-linked.
//! 4. The fork becomes a new incarnation of the cluster, and shares the original's remote segments.
//! 5. The replicas are distributed to the fork's brokers. The fork has its own cluster id and ports.
//! ```
//! If a partition has no leader at the cut because a broker has just died, the copy is retried until a leader is
//! elected.

mod warehouse;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use strandline_broker::{Broker, BrokerSnapshot};
use strandline_common::address::HostPort;
use strandline_common::clock::SharedClock;
use strandline_common::ids::{NodeId, Timestamp, TopicPartition};
use strandline_config::{ConfigValues, broker as key};
use strandline_controller::{QuorumNode, read_metadata};
use strandline_log::fs::{FsyncMode, SharedFs};
use strandline_metadata::MetadataImage;
use strandline_snapshot::{
    AssembledLogDir, BrokerCopyParts, CopyError, CopySpec, Destination, Lineage, TargetLogDir, WAREHOUSE, assemble,
    clear, distribute, identity,
};
use strandline_store::{self as store, Store};
use strandline_tiered::RemoteSegmentStore;
use strandline_tiered::topics::RemoteTopicLookupError;
use tokio::runtime::{Handle, RuntimeFlavor};

use super::local::{LocalCluster, LocalError, Member, voter_count};
use super::members::Roster;
use super::network::Network;
use super::orders::{Bound, BrokerCommand, BrokerReply};
use super::runner::{BrokerState, Changes, Runner};
use warehouse::Warehouses;

/// How long to retry a copy while a partition has no leader, and how long `discard` waits for the object store.
const RETRY_TIMEOUT: Duration = Duration::from_secs(10);
/// The backoff between copy attempts.
const RETRY_BACKOFF: Duration = Duration::from_millis(20);
/// How long broker subprocesses may take to lock their logs.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);

/// The options of a fork.
#[derive(Debug, Clone, Default)]
pub struct ForkOptions {
    /// The topics to copy in addition to the internal topics, or `None` for all.
    pub topics: Option<Vec<String>>,
    /// The fork's clock, or `None` to share the original's clock.
    pub clock: Option<SharedClock>,
    /// Whether the copy must survive a power loss.
    pub durable: bool,
}

/// Options that control the contents of a copy.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Selection<'a> {
    /// The topics to copy in addition to the internal topics, or `None` for all.
    pub(super) topics: Option<&'a [String]>,
    /// If set, the copy has this single broker. Otherwise it has the same brokers as the original.
    pub(super) single_broker: Option<NodeId>,
    /// An earlier copy to share files with when the brokers' own files cannot be shared.
    pub(super) earlier_copy: Option<&'a Path>,
    /// Whether to verify every batch. Forks skip verification, so that their cost does not depend on the data size.
    pub(super) verifies_batches: bool,
}

impl LocalCluster {
    /// Opens the object store that holds the remote segments of `copy`, or returns `None` if no store is configured.
    /// Call this before the copy starts its new incarnation.
    pub(super) async fn store_for(&self, copy: &AssembledLogDir) -> Result<Option<RemoteSegmentStore>, CopyError> {
        let Some((url, options)) = self.store_of_remote_segments() else {
            let remote = copy.remote_ranges(self.file_system().as_ref())?;
            return remote.into_keys().next().map_or(Ok(None), |partition| Err(CopyError::NoStore(partition)));
        };

        let store = store::parse(&options).and_then(|options| Store::open(&url, &options));
        let files = RemoteSegmentStore::new(store.map_err(RemoteTopicLookupError::from)?);
        copy.check_remote_segments(self.file_system().as_ref(), &files, &self.cluster_id().await?).await?;
        // A recently restored cluster may not have written its own states to the store yet.
        let is_new = false;
        copy.share_remote_segments(&files, &self.cluster_id().await?, is_new).await?;
        Ok(Some(files))
    }

    /// Stops this cluster permanently, and deletes its remote segments and tables, except for objects that another
    /// cluster uses. If the object store fails or times out, this logs a warning and leaves the remaining objects.
    ///
    /// # Errors
    /// Same as [`LocalCluster::stop_all`].
    pub async fn discard(&self) -> Result<(), LocalError> {
        // Prefer a running broker's config, because the store credentials may have been rotated since startup.
        let values = match self.running().first() {
            Some(broker) => broker.node().values(),
            None => self.broker_values()?.into(),
        };

        self.stop_all().await?;
        let error = tokio::select! {
            deleted = self.delete_from_store(&values) => deleted.err().map(|error| error.to_string()),
            () = self.clock.sleep(RETRY_TIMEOUT) => Some("the store is too slow".to_owned()),
        };
        if let Some(error) = error {
            tracing::warn!(error, "could not remove a closed cluster's directories from the object store");
        }
        Ok(())
    }

    async fn delete_from_store(&self, values: &ConfigValues) -> Result<(), LocalError> {
        let Some(url) = values.get(key::OBJECT_STORE_URL) else { return Ok(()) };
        // A local store's directory may already be gone, and opening the store would recreate it.
        if !url.contains("://") && matches!(self.file_system().stat(Path::new(&url)), Ok(None)) {
            return Ok(());
        }

        let options = store::parse(&values.get(key::OBJECT_STORE_OPTIONS).unwrap_or_default());
        let store = options.and_then(|options| Store::open(&url, &options));
        let files =
            RemoteSegmentStore::new(store.map_err(|error| CopyError::from(RemoteTopicLookupError::from(error)))?);

        let deleted = files.delete_cluster(&self.cluster_id().await?).await;
        Ok(deleted.map_err(|source| CopyError::from(RemoteTopicLookupError::Read { url, source }))?)
    }

    /// Returns the config values of the first broker.
    pub(super) fn broker_values(&self) -> Result<ConfigValues, LocalError> {
        let first = self.members.first();
        first.settings.values().map_err(|source| LocalError::Start { id: first.id, source: source.into() })
    }

    /// Forks this cluster at a single point in time during this call. The fork stores its data in the new directory
    /// `dir`.
    ///
    /// # Errors
    /// [`LocalError::Copy`], [`LocalError::Start`].
    pub async fn fork(&self, dir: &Path, options: &ForkOptions) -> Result<LocalCluster, LocalError> {
        // Prevents brokers from being added or removed during the fork.
        let next_id_guard = self.next_id.lock().await;
        let is_single_broker = self.members.len() == 1;
        let next_id = *next_id_guard;

        let durability = if options.durable { FsyncMode::Synced } else { FsyncMode::Lazy };
        let destination = run_blocking(|| Destination::claim(&self.file_system(), dir, durability))?;
        // Several brokers get their partitions from a staging directory. A single broker uses the copy in place.
        let staged = if is_single_broker { dir.to_owned() } else { dir.join("copy") };
        let mut copy =
            self.copy_to(&staged, &Selection { topics: options.topics.as_deref(), ..Selection::default() }).await?;

        let fs = self.file_system();
        let now = self.now();
        let values = self.broker_values()?;
        let origin = self.cluster_id().await?;
        let files = self.store_for(&copy).await?;
        let lineage = Lineage { origin: Some(&origin), is_fork: true, shares_segments: files.is_some(), as_of: None };
        let cluster_id = run_blocking(|| copy.begin_incarnation(&fs, &lineage, &values, now))?;
        if let Some(files) = &files {
            let is_new = true;
            copy.share_remote_segments(files, &cluster_id, is_new).await?;
        }

        let warehouse = self.members.first().settings.warehouse.as_deref();
        if let Some(source_dir) = warehouse {
            let stores = Warehouses {
                fs: fs.as_ref(),
                source_dir,
                target_dir: &dir.join(WAREHOUSE),
                origin_id: &origin,
                fork_id: &cluster_id,
            };
            stores.fill(files.as_ref(), &copy.image).await?;
        }

        let changes = Changes::default();
        let mut members = Vec::new();
        let mut targets = Vec::new();
        for member in self.members.iter() {
            let root = if is_single_broker { dir.to_owned() } else { dir.join(format!("broker-{}", member.id)) };
            let mut settings = member.settings.for_copy(&cluster_id, &root);
            if warehouse.is_some() {
                settings = settings.with_store_in(dir);
            }
            if let Some(clock) = &options.clock {
                settings.clock = clock.clone();
            }
            settings.durable = options.durable;
            members.push((member.id, settings));
            targets.push(TargetLogDir { root, meta: identity(&cluster_id, member.id) });
        }

        let first = &self.members.first().settings;
        let network = Network::new(first.transport.clone(), first.socket_clock.clone());
        let members: Vec<Member> = members
            .into_iter()
            .map(|(id, settings)| {
                let runner = Runner::new(&settings, id, &network, &changes);
                Member::new(id, settings, runner)
            })
            .collect();

        // The metadata lists the voters' addresses, so it can be written only after the new brokers have bound their
        // ports.
        let finish = |voters: Vec<QuorumNode>| -> Result<Vec<QuorumNode>, LocalError> {
            if let ([target], true) = (targets.as_slice(), is_single_broker) {
                copy.finish(fs.as_ref(), target, &voters, durability, now)?;
                destination.complete()?;
                // A single broker is its own controller.
                return Ok(Vec::new());
            }

            distribute(fs.as_ref(), &copy, &targets, &voters, durability, now)?;
            if usize::try_from(next_id) != Ok(targets.len()) {
                Roster { next: next_id, ..Roster::new(self.ids()) }.write(fs.as_ref(), dir, options.durable)?;
            }
            fs.remove_dir_all(&staged).map_err(|source| CopyError::File { path: staged.clone(), source })?;
            destination.complete()?;
            Ok(voters)
        };

        let mut fork = LocalCluster::from_members(members, changes, |bound| {
            run_blocking(|| finish(initial_voters(bound, &targets)))
        })
        .await?;
        *fork.next_id.get_mut() = next_id;
        Ok(fork)
    }

    /// Copies the running brokers into the new log directory `root`. The caller must still write its metadata.
    pub(super) async fn copy_to(&self, root: &Path, selection: &Selection<'_>) -> Result<AssembledLogDir, LocalError> {
        let deadline = self.clock.monotonic() + RETRY_TIMEOUT;
        loop {
            let parts = if self.is_apart() {
                self.capture_in_subprocesses(root, selection).await
            } else {
                self.capture_in_process(root, selection).await
            };
            let Some((parts, image)) = parts? else {
                if self.live_members().is_empty() || self.clock.monotonic() >= deadline {
                    return Err(LocalError::State { id: self.members.first().id, state: "is not running" });
                }
                continue;
            };

            let spec = CopySpec { topics: selection.topics, single_broker: selection.single_broker };
            let fs = self.file_system();
            match run_blocking(|| assemble(&fs, root, &image, &parts, &spec)) {
                // A partition may be between leaders, so discard the partial copy and retry after the election.
                Err(CopyError::Leaderless { .. }) if self.clock.monotonic() < deadline => {
                    clear(fs.as_ref(), root)?;
                    self.clock.sleep(RETRY_BACKOFF).await;
                }
                assembled => return Ok(assembled?),
            }
        }
    }

    /// Has all running brokers write the partitions they lead, as of a single point in time. Returns those partitions
    /// and the newest metadata image, read after that point. Returns `None` if no broker is running.
    async fn capture_in_process(
        &self,
        root: &Path,
        selection: &Selection<'_>,
    ) -> Result<Option<(Vec<BrokerCopyParts>, MetadataImage)>, LocalError> {
        let brokers = self.running();
        join_all(brokers.iter().map(|broker| broker.prepare_cut())).await;

        let fs = self.file_system();
        let is_single_broker = self.members.len() == 1;
        let write_parts = || -> Result<_, CopyError> {
            let replicas: Vec<_> = brokers.iter().map(|broker| broker.replicas().clone()).collect();
            let snapshots = BrokerSnapshot::capture_all(&replicas);
            let newest = brokers.iter().max_by_key(|broker| broker.controller().last_applied());
            let Some(image) = newest.map(|broker| broker.controller().read(MetadataImage::clone)) else {
                return Ok(None);
            };

            let write = |(broker, snapshot): (&Arc<Broker>, BrokerSnapshot)| -> Result<BrokerCopyParts, CopyError> {
                let id = broker.node().id;
                let dir = part_dir(root, is_single_broker, id);
                let led_partitions = snapshot.write(
                    file_system_for(broker, fs.clone()).as_ref(),
                    &dir,
                    selection.topics,
                    selection.earlier_copy,
                )?;
                if selection.verifies_batches {
                    snapshot.verify(selection.topics)?;
                }
                Ok(BrokerCopyParts {
                    broker: id,
                    dir,
                    led_partitions,
                    followed_partitions: snapshot.followed_partitions().to_vec(),
                })
            };
            let parts = brokers.iter().zip(snapshots).map(write).collect::<Result<_, _>>()?;
            Ok(Some((parts, image)))
        };
        Ok(run_blocking(write_parts)?)
    }

    /// Like [`LocalCluster::capture_in_process`], but for broker subprocesses.
    async fn capture_in_subprocesses(
        &self,
        root: &Path,
        selection: &Selection<'_>,
    ) -> Result<Option<(Vec<BrokerCopyParts>, MetadataImage)>, LocalError> {
        let running: &Vec<&Member> =
            &self.live_members().into_iter().filter(|member| member.state() == BrokerState::Running).collect();
        let is_single_broker = self.members.len() == 1;
        join_all(running.iter().map(|member| member.runner.call(BrokerCommand::PrepareCut))).await;

        // A broker that is paused or killed concurrently must not keep the others locked.
        let set_locked = |is_locked: bool| async move {
            let all = join_all(running.iter().map(|member| member.runner.lock(is_locked)));
            tokio::select! {
                locked = all => Some(locked),
                () = self.clock.sleep(LOCK_TIMEOUT) => None,
            }
        };
        // Each broker captures its snapshot under the lock, and writes it after the lock is released.
        let locked = set_locked(true).await;
        set_locked(false).await;
        let Some(locked) = locked else { return Ok(None) };

        let mut parts = Vec::new();
        let mut newest = None;
        for member in running.iter().zip(locked).filter(|(_, locked)| *locked).map(|(member, _)| member) {
            let dir = part_dir(root, is_single_broker, member.id);
            let topics = selection.topics.map(<[String]>::to_vec);
            let earlier = selection.earlier_copy.map(Path::to_owned);
            let command = BrokerCommand::WriteCut(dir.clone(), topics, earlier, selection.verifies_batches);
            match member.runner.call(command).await {
                Some(BrokerReply::Written(led_partitions, followed_partitions, applied)) => {
                    if newest.as_ref().is_none_or(|(known, _)| *known < applied) {
                        newest = Some((applied, dir.clone()));
                    }
                    let followed_partitions = followed_partitions
                        .into_iter()
                        .map(|(topic, index)| TopicPartition::new(topic, index))
                        .collect();
                    parts.push(BrokerCopyParts { broker: member.id, dir, led_partitions, followed_partitions });
                }
                Some(BrokerReply::NotWritten(problem)) => {
                    return Err(CopyError::File { path: dir, source: std::io::Error::other(problem) }.into());
                }
                // The broker has died. Other brokers will take over its partitions.
                _ => {}
            }
        }

        let Some((_, dir)) = newest else { return Ok(None) };
        let fs = self.file_system();
        let image = read_metadata(fs.as_ref(), &dir).map_err(CopyError::from)?.unwrap_or_default();
        Ok(Some((parts, image)))
    }

    pub(super) fn file_system(&self) -> SharedFs {
        self.members.first().settings.file_system.clone()
    }

    pub(super) fn now(&self) -> Timestamp {
        self.members.first().settings.clock.now()
    }
}

/// Returns a file system that can access both the broker's data directory and the paths in `local`.
pub(super) fn file_system_for(broker: &Broker, local: SharedFs) -> SharedFs {
    broker.node().bucket.clone().map_or(local, |bucket| bucket)
}

/// Returns the directory to which a broker writes its partitions.
fn part_dir(root: &Path, is_alone: bool, id: NodeId) -> PathBuf {
    if is_alone { root.to_owned() } else { root.join(format!("of-{id}")) }
}

/// Returns the initial voters of a fork, with their new addresses.
fn initial_voters(bound: &[Bound], targets: &[TargetLogDir]) -> Vec<QuorumNode> {
    let voter = |(bound, target): (&Bound, &TargetLogDir)| {
        let HostPort { host, port } = bound.controller_address().unwrap_or_default();
        QuorumNode { id: target.meta.node_id, directory_id: target.meta.directory_id, host, port }
    };
    bound.iter().zip(targets).take(voter_count(bound.len())).map(voter).collect()
}

/// Runs work that blocks on locks or disk I/O. On a multi-threaded runtime, other tasks keep running.
pub(super) fn run_blocking<T>(work: impl FnOnce() -> T) -> T {
    match Handle::current().runtime_flavor() {
        RuntimeFlavor::CurrentThread => work(),
        _ => tokio::task::block_in_place(work),
    }
}

#[cfg(test)]
mod tests;
