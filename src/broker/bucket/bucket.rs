//! Opens and closes a data directory in an object store, either as the writer or read-only.
//!
//! Object store requests run on a dedicated runtime, so any thread can block on a download, even when every broker
//! thread is blocked on one.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use strandline_common::blocking::in_place;
use strandline_common::clock::{SharedClock, SystemClock};
use strandline_common::ids::Uuid;
use strandline_common::os::host_name;
use strandline_common::shutdown::Shutdown;
use strandline_config::{ConfigValues, bucket};
use strandline_log::fs::{PreUploadHook, RealFs, RemoteFs};
use strandline_log::{ReadOnlyDataDir, StorageError};
use strandline_store::{ObjectStoreOptions, OpenStoreError};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::sync::{Notify, watch};

use crate::cache::CacheDirectory;
use crate::clients::ObjectStoreClients;
use crate::error::{BucketError, BucketErrorKind};
use crate::files::DataDirInodeTable;
use crate::format::{self, WriterEpochOwner};
use crate::names::ChunkObjectName;
use crate::options::BucketOptions;
use crate::plan::{DataDirChangeSet, LIMITS};
use crate::protocol::{self, JournalReadOutcome, WriterEpochClaim};
use crate::requests::{RetryPolicy, RetryingStoreClient};
use crate::scheduler::UploadScheduler;
use crate::table::DataDirManifest;
use crate::writer::JournalWriter;

/// Produce requests are rejected while more than this many bytes are waiting to be uploaded.
const MAX_UNSTORED: u64 = 128 << 20;
/// Compaction and restores block above this upload backlog, so that they never push it to [`MAX_UNSTORED`].
const MAX_UNSTORED_COPIES: u64 = 32 << 20;
/// How long a reader waits for a takeover or checkpoint to complete.
pub(crate) const READER_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay between the attempts of a waiting reader.
const READER_BACKOFF: Duration = Duration::from_millis(250);
/// How long startup rereads a journal that a running broker is replacing.
const PREVIEW_WAIT: Duration = Duration::from_secs(1);

/// A data directory in an object store. It serves as the broker's [file system](crate::fs).
#[derive(Debug)]
pub struct ObjectStoreFs {
    pub(crate) shared: Arc<ObjectStoreFsState>,
    runtime: Mutex<Option<Runtime>>,
}

/// A read-only data directory, with a warning if an unfinished takeover may drop its newest records.
type ReadOnlyObjectStoreFs = (Arc<ObjectStoreFs>, Option<String>);

/// State shared by the file system, its open files and the background tasks.
pub(crate) struct ObjectStoreFsState {
    pub(crate) url: String,
    pub(crate) clock: SharedClock,
    pub(crate) runtime: Handle,
    pub(crate) tasks: Shutdown,
    cancel: Shutdown,
    clients: Arc<ObjectStoreClients>,
    /// Whether this process has claimed the data directory, in which case `manifest` is the latest state.
    pub(crate) is_writer: AtomicBool,
    /// The chunks that the journal referred to when a chunk was last found missing.
    pub(crate) live_chunks: tokio::sync::Mutex<Option<BTreeSet<ChunkObjectName>>>,
    /// The client for upload rounds and claim checks.
    pub(crate) upload_client: RetryingStoreClient,
    /// The client for all other requests.
    pub(crate) request_client: RetryingStoreClient,
    pub(crate) cache: Arc<CacheDirectory>,
    pub(crate) cache_bytes: u64,
    pub(crate) manifest: Arc<Mutex<DataDirManifest>>,
    /// Lock order: acquire a file's `copy` lock before this one, never after.
    pub(crate) files: Mutex<DataDirInodeTable>,
    /// Notified when the next round may be due earlier.
    pub(crate) wake: Arc<Notify>,
    /// Held during an upload round, because the bytes that the round has captured must not be overwritten.
    pub(crate) round_lock: Arc<tokio::sync::Mutex<()>>,
    pub(crate) before_round: OnceLock<PreUploadHook>,
    pub(crate) progress: watch::Sender<UploadRoundProgress>,
}

/// The progress of the upload rounds.
#[derive(Debug, Default)]
pub(crate) struct UploadRoundProgress {
    pub(crate) confirmed_round: u64,
    /// Set once uploads have stopped permanently. `Ok` means that the final round closed the data directory.
    final_result: Option<Result<(), BucketErrorKind>>,
}

impl ObjectStoreFs {
    /// Claims the data directory, creating it if necessary, and fences any broker that has it open. Blocks until it is
    /// writable.
    ///
    /// # Errors
    /// [`BucketError`]. The store is unchanged except for the claim.
    pub fn open(options: BucketOptions) -> Result<Arc<ObjectStoreFs>, BucketError> {
        let scheduler = UploadScheduler::new(options.interval);
        let bucket = ObjectStoreFs::new(options)?;
        bucket.shared.run_step(bucket.shared.clone().start(scheduler))?;
        Ok(bucket)
    }

    /// Opens a read-only view that includes every write acknowledged before this call, with a warning if an unfinished
    /// takeover may drop the newest records. Returns `None` if the store contains no data directory. Nothing is
    /// uploaded, so changes to the files stay on this machine.
    ///
    /// # Errors
    /// [`BucketError`].
    pub fn read(options: BucketOptions) -> Result<Option<ReadOnlyObjectStoreFs>, BucketError> {
        let bucket = ObjectStoreFs::new(options)?;
        let (manifest, note) = match bucket.shared.run_step(bucket.shared.clone().read_state(READER_TIMEOUT))? {
            JournalReadOutcome::Absent => return Ok(None),
            JournalReadOutcome::Certain(manifest) => (manifest, None),
            JournalReadOutcome::Uncertain(manifest, WriterEpochOwner { host, time }) => {
                let note = format!(
                    "a broker on host {host} started a takeover at {time} and has not finished: it may drop the \
                     newest records, if they were not acknowledged"
                );
                (manifest, Some(note))
            }
        };

        bucket.shared.install_manifest(manifest);
        bucket.finish_startup();
        Ok(Some((bucket, note)))
    }

    /// Like [`ObjectStoreFs::read`], but returns `None` unless another broker may be running on the data directory.
    ///
    /// # Errors
    /// [`BucketError`].
    pub fn preview_takeover(options: BucketOptions) -> Result<Option<Arc<ObjectStoreFs>>, BucketError> {
        let bucket = ObjectStoreFs::new(options)?;
        let shared = bucket.shared.clone();
        let reading = bucket.shared.run_step(async move {
            if protocol::may_have_writer(&shared.request_client).await? {
                shared.read_state(PREVIEW_WAIT).await
            } else {
                Ok(JournalReadOutcome::Absent)
            }
        })?;

        let (JournalReadOutcome::Certain(manifest) | JournalReadOutcome::Uncertain(manifest, _)) = reading else {
            return Ok(None);
        };

        bucket.shared.install_manifest(manifest);
        Ok(Some(bucket))
    }

    /// Switches to the short retry policy, so that reads fail within seconds instead of stalling clients.
    pub fn finish_startup(&self) {
        self.shared.request_client.set_retry_policy(RetryPolicy::Brief);
    }

    /// Adds credentials to try when the store rejects the current ones.
    ///
    /// # Errors
    /// The options contain no usable credentials.
    pub fn offer_credentials(&self, options: ObjectStoreOptions) -> Result<(), OpenStoreError> {
        self.shared.clients.offer_credentials(options)
    }

    fn new(options: BucketOptions) -> Result<Arc<ObjectStoreFs>, BucketError> {
        let BucketOptions { url, store, local, clock, cache_dir, cache_bytes, timeout, cancel, .. } = options;
        let fail = |cause| BucketError { url: url.clone(), cause };
        let runtime = Builder::new_multi_thread().worker_threads(2).thread_name("bucket").enable_all().build();
        let runtime = runtime.map_err(|error| fail(BucketErrorKind::Failed(error.to_string())))?;

        let cache = match CacheDirectory::create(local, &cache_dir) {
            Ok(cache) => Arc::new(cache),
            Err(error) => {
                runtime.shutdown_background();
                return Err(fail(BucketErrorKind::Cache(format!("{}: {error}", cache_dir.display()))));
            }
        };

        let wake = Arc::new(Notify::new());
        let clients = Arc::new(ObjectStoreClients::new(store));
        let shared = ObjectStoreFsState {
            upload_client: RetryingStoreClient::new(clients.clone(), clock.clone(), RetryPolicy::Until(timeout)),
            request_client: RetryingStoreClient::new(clients.clone(), clock.clone(), RetryPolicy::Startup(timeout)),
            is_writer: AtomicBool::new(false),
            live_chunks: tokio::sync::Mutex::default(),
            clients,
            cancel,
            files: Mutex::new(DataDirInodeTable::from_manifest(&DataDirManifest::default(), wake.clone())),
            runtime: runtime.handle().clone(),
            tasks: Shutdown::new(),
            manifest: Arc::default(),
            round_lock: Arc::default(),
            before_round: OnceLock::new(),
            progress: watch::Sender::default(),
            url,
            clock,
            cache,
            cache_bytes,
            wake,
        };
        let shared = Arc::new(shared);

        let weak = Arc::downgrade(&shared);
        shared.tasks.supervisor().on_failure(move |cause| {
            if let Some(shared) = weak.upgrade() {
                shared.end(Err(BucketErrorKind::Failed(cause.to_owned())));
            }
        });
        Ok(Arc::new(ObjectStoreFs { shared, runtime: Mutex::new(Some(runtime)) }))
    }

    /// Returns the data directory's URL, which is the prefix of all its file paths.
    pub fn root(&self) -> &Path {
        Path::new(&self.shared.url)
    }

    /// Returns a local path for temporary files, which are removed with the cache.
    pub fn scratch(&self) -> PathBuf {
        self.shared.cache.dir.join("scratch")
    }

    /// Returns the object store's error while uploads are failing.
    pub fn upload_error(&self) -> Option<String> {
        self.shared.upload_client.persistent_error()
    }

    /// Returns the error that stopped the data directory, if any.
    pub fn failure(&self) -> Option<BucketError> {
        match &self.shared.progress.borrow().final_result {
            Some(Err(cause)) if *cause != BucketErrorKind::Closed => Some(self.shared.error(cause.clone())),
            _ => None,
        }
    }

    /// Waits until the data directory fails, and returns the error. Returns `None` if it is closed or killed first.
    pub fn failed(&self) -> impl Future<Output = Option<BucketError>> + Send + use<> {
        let ended = self.ended();
        async move { ended.await.err().filter(|error| error.cause != BucketErrorKind::Closed) }
    }

    /// Waits until uploads have stopped permanently. Returns `Ok` only after a clean close.
    fn ended(&self) -> impl Future<Output = Result<(), BucketError>> + Send + use<> {
        let shared = self.shared.clone();
        let mut progress = self.shared.progress.subscribe();
        async move {
            let ended = progress
                .wait_for(|progress| progress.final_result.is_some())
                .await
                .map(|latest| latest.final_result.clone());
            ended.ok().flatten().unwrap_or(Err(BucketErrorKind::Closed)).map_err(|cause| shared.error(cause))
        }
    }

    /// Uploads all pending changes, and removes the cache.
    ///
    /// # Errors
    /// The last round was not confirmed.
    pub async fn close(&self) -> Result<(), BucketError> {
        self.shared.files.lock().close();
        let ended = self.ended().await;
        self.kill();
        ended
    }

    /// The blocking version of [`ObjectStoreFs::close`].
    ///
    /// # Errors
    /// The last round was not confirmed.
    pub fn close_blocking(&self) -> Result<(), BucketError> {
        self.shared.files.lock().close();
        let ended =
            self.shared.block_on(self.ended()).unwrap_or_else(|_| Err(self.shared.error(BucketErrorKind::Closed)));
        self.kill();
        ended
    }

    /// Aborts all requests and removes the cache, which has the same effect as losing the machine.
    pub fn kill(&self) {
        let Some(runtime) = self.runtime.lock().take() else { return };
        if self.shared.cache.is_inherited() {
            // In a forked child, the runtime's threads and the cache directory belong to the parent process.
            return std::mem::forget(runtime);
        }

        self.shared.end(Err(BucketErrorKind::Closed));
        let tasks = self.shared.tasks.clone();
        // Abort the tasks before dropping the runtime. A task that is blocked in place would otherwise resume without
        // the runtime's timers.
        let abort = move || runtime.block_on(tasks.abort());
        if let Err(error) = self.shared.tasks.supervisor().spawn_thread("bucket-stop", abort) {
            tracing::warn!(%error, "could not start the thread that cancels object store requests");
        }

        in_place(|| self.shared.cache.remove());
    }
}

impl Drop for ObjectStoreFs {
    fn drop(&mut self) {
        self.kill();
    }
}

impl RemoteFs for ObjectStoreFs {
    fn request_round(&self) {
        self.shared.files.lock().need_round(self.shared.clock.monotonic());
    }

    fn stored(&self) -> BoxFuture<'static, io::Result<()>> {
        let shared = self.shared.clone();
        let round = shared.files.lock().need_round(shared.clock.monotonic());
        Box::pin(async move { shared.wait_for_progress(|progress| progress.confirmed_round >= round).await })
    }

    fn before_each_round(&self, before: PreUploadHook) {
        // Only the first hook is kept.
        let _ = self.shared.before_round.set(before);
    }

    fn is_behind(&self) -> bool {
        self.shared.files.lock().unstored_bytes() > MAX_UNSTORED
    }
}

impl ObjectStoreFsState {
    pub(crate) fn error(&self, cause: BucketErrorKind) -> BucketError {
        BucketError { url: self.url.clone(), cause }
    }

    /// Records that uploads have stopped permanently. Later calls have no effect.
    pub(crate) fn end(&self, ended: Result<(), BucketErrorKind>) {
        self.progress.send_modify(|progress| {
            progress.final_result.get_or_insert(ended);
        });
    }

    /// Returns an error if uploads have stopped permanently.
    pub(crate) fn check_open(&self) -> Result<(), BucketError> {
        match &self.progress.borrow().final_result {
            None => Ok(()),
            Some(ended) => Err(self.error(ended.clone().err().unwrap_or(BucketErrorKind::Closed))),
        }
    }

    /// Waits until the upload progress satisfies `holds`, or uploads stop.
    async fn wait_for_progress(&self, holds: impl Fn(&UploadRoundProgress) -> bool) -> io::Result<()> {
        let mut progress = self.progress.subscribe();
        let waiting = progress.wait_for(|progress| holds(progress) || progress.final_result.is_some());
        if waiting.await.is_ok_and(|progress| holds(&progress)) { Ok(()) } else { Ok(self.check_open()?) }
    }

    /// Applies backpressure: blocks while the upload backlog exceeds [`MAX_UNSTORED_COPIES`].
    pub(crate) fn wait_for_space(self: &Arc<Self>) -> io::Result<()> {
        loop {
            let round = {
                let mut files = self.files.lock();
                if files.unstored_bytes() <= MAX_UNSTORED_COPIES {
                    return Ok(());
                }
                // Wait for the upload round in progress if it reduces the backlog, and otherwise request a new one.
                if files.bytes_in_round > 0 { files.started_rounds } else { files.need_round(self.clock.monotonic()) }
            };

            let shared = self.clone();
            self.block_on(
                async move { shared.wait_for_progress(|progress| progress.confirmed_round >= round).await },
            )??;
        }
    }

    /// Runs `work` on the data directory's runtime, and blocks until it completes.
    pub(crate) fn block_on<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
        if self.cache.is_inherited() {
            return Err(io::Error::other(format!(
                "{} was opened before this process was forked: open it again",
                self.url
            )));
        }

        let (sender, receiver) = std::sync::mpsc::sync_channel(1);
        let entered = self.runtime.enter();
        self.tasks.spawn(async move { drop(sender.send(work.await)) });
        drop(entered);
        in_place(|| receiver.recv()).map_err(|_| self.error(BucketErrorKind::Closed).into())
    }

    fn run_step<T: Send + 'static>(
        &self,
        step: impl Future<Output = Result<T, BucketErrorKind>> + Send + 'static,
    ) -> Result<T, BucketError> {
        let store = self.clients.current();
        let step = async move {
            store.log_in().await.map_err(|error| BucketErrorKind::Failed(error.to_string()))?;
            step.await
        };

        let cancel = self.cancel.clone();
        let outcome = self.block_on(async move { cancel.unless_begun(step).await });
        outcome.ok().flatten().unwrap_or(Err(BucketErrorKind::Closed)).map_err(|cause| self.error(cause))
    }

    /// Installs a loaded manifest as the data directory's state.
    fn install_manifest(&self, table: DataDirManifest) {
        *self.files.lock() = DataDirInodeTable::from_manifest(&table, self.wake.clone());
        *self.manifest.lock() = table;
    }

    /// Claims an epoch, loads the manifest, writes it as the epoch's first checkpoint, and starts the upload task.
    async fn start(self: Arc<Self>, scheduler: UploadScheduler) -> Result<(), BucketErrorKind> {
        let bytes = format::encode_claim(&Uuid::random().to_string(), &host_name(), self.clock.now());
        let claim = WriterEpochClaim::claim_epoch(&self.request_client, bytes).await?;
        self.is_writer.store(true, Ordering::Relaxed);

        if let Some(loaded) = claim.load(&self.request_client).await? {
            if !loaded.is_closed
                && let Some(WriterEpochOwner { host, time }) =
                    protocol::read_claim(&self.request_client, loaded.epoch).await?
            {
                let url = &self.url;
                tracing::warn!(
                    "the broker that started on host {host} at {time} has not closed {url}: if it is still running, it will stop"
                );
            }
            self.install_manifest(loaded.manifest);
        }

        let mut writer = JournalWriter::new(claim.clone(), self.manifest.clone(), LIMITS);
        writer.run_round(&self.request_client, DataDirChangeSet::default(), &|_, _| Ok(Bytes::new())).await?;

        let chunks = self.manifest.lock().chunks();
        self.tasks.spawn(self.clone().run(claim, writer, chunks, scheduler));
        Ok(())
    }

    /// Reads the manifest. Retries for up to `wait` while a checkpoint is being replaced, or while a new writer has not
    /// yet written its first checkpoint.
    pub(crate) async fn read_state(self: Arc<Self>, wait: Duration) -> Result<JournalReadOutcome, BucketErrorKind> {
        let mut deadline = None;
        loop {
            let reading = protocol::read(&self.request_client).await;
            // The wait starts after the first attempt, which may be slow.
            let deadline = *deadline.get_or_insert(self.clock.monotonic() + wait);
            match reading {
                Ok(JournalReadOutcome::Uncertain(..)) | Err(BucketErrorKind::Damaged(_))
                    if self.clock.monotonic() < deadline => {}
                reading => return reading,
            }
            self.clock.sleep(READER_BACKOFF).await;
        }
    }
}

impl std::fmt::Debug for ObjectStoreFsState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ObjectStoreFsState").field("url", &self.url).finish_non_exhaustive()
    }
}

/// Opens the data directory at `url` read-only, even while a broker is writing to it. Returns `None` if there is no
/// data directory at that URL.
///
/// # Errors
/// [`StorageError::Io`] if the data directory cannot be read.
pub fn read_dir(url: &str, store_options: ObjectStoreOptions) -> Result<Option<ReadOnlyDataDir>, StorageError> {
    if !bucket::is_url(url) {
        return Ok(None);
    }

    let url = url.trim_end_matches('/');
    let invalid = |text: String| StorageError::NoDataDir { path: url.into(), text };
    // Check first, because opening a local store would create its directory.
    if strandline_store::local_dir_from_url(url).is_some_and(|dir| !dir.exists()) {
        return Err(invalid("its directory does not exist".to_owned()));
    }

    let (defaults, _) = ConfigValues::broker([("log.dirs", ".")]).map_err(|error| invalid(error.to_string()))?;
    let options =
        BucketOptions::with_store_options(url, store_options, &defaults, RealFs::shared(), SystemClock::shared());
    // The caller next tries the URL as a remote segment store, and reports the same error there.
    let Ok(mut options) = options else { return Ok(None) };
    // A reader should report an outage within seconds instead of retrying for the full timeout.
    options.timeout = Duration::ZERO;

    let read =
        ObjectStoreFs::read(options).map_err(|error| StorageError::io("reading", Path::new(url))(error.into()))?;
    let Some((bucket, note)) = read else { return Ok(None) };
    Ok(Some(ReadOnlyDataDir::open(bucket, Path::new(url))?.with_note(note)))
}
