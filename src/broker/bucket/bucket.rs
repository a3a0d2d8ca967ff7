//! Opens a data dir in an object store, to write it or only to read it, and closes it.
//!
//! Its requests run on threads of their own. So a file can be loaded from any thread, even if all threads of the broker wait
//! for it.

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

/// Above this many bytes that are not stored, producers are refused.
const MAX_UNSTORED: u64 = 128 << 20;
/// Above this many, compaction and restores wait, so that they never cause that refusal.
const MAX_UNSTORED_COPIES: u64 = 32 << 20;
/// How long a reader waits for a start or a checkpoint to complete, and its pause between two attempts.
pub(crate) const READER_WAITS: (Duration, Duration) = (Duration::from_secs(10), Duration::from_millis(250));
/// How long startup rereads a journal that a running broker is replacing.
const PREVIEW_WAIT: Duration = Duration::from_secs(1);

/// A data dir in an object store. It is the [file system](crate::fs) of its broker.
#[derive(Debug)]
pub struct ObjectStoreFs {
    pub(crate) shared: Arc<ObjectStoreFsState>,
    runtime: Mutex<Option<Runtime>>,
}

/// A data dir that is only read, and a sentence if its state may not last.
type ReadOnlyObjectStoreFs = (Arc<ObjectStoreFs>, Option<String>);

/// What the file system, the open files and the tasks share.
pub(crate) struct ObjectStoreFsState {
    pub(crate) url: String,
    pub(crate) clock: SharedClock,
    pub(crate) runtime: Handle,
    pub(crate) tasks: Shutdown,
    cancel: Shutdown,
    clients: Arc<ObjectStoreClients>,
    /// Whether the data directory was claimed, so that `table` is its newest state.
    pub(crate) is_writer: AtomicBool,
    /// The chunks that the journal referred to when a chunk was last found missing.
    pub(crate) live_chunks: tokio::sync::Mutex<Option<BTreeSet<ChunkObjectName>>>,
    /// The requests of rounds and of the checks of the claim,
    pub(crate) lasting: RetryingStoreClient,
    /// and all others.
    pub(crate) brief: RetryingStoreClient,
    pub(crate) cache: Arc<CacheDirectory>,
    pub(crate) cache_bytes: u64,
    pub(crate) table: Arc<Mutex<DataDirManifest>>,
    /// Lock this after the copy of a file, never before it.
    pub(crate) files: Mutex<DataDirInodeTable>,
    /// Notified when the next round may be due earlier.
    pub(crate) wake: Arc<Notify>,
    /// Locked while a round runs, because the bytes that it has noted must not change.
    pub(crate) round: Arc<tokio::sync::Mutex<()>>,
    pub(crate) before_round: OnceLock<PreUploadHook>,
    pub(crate) progress: watch::Sender<UploadRoundProgress>,
}

/// How far the rounds are.
#[derive(Debug, Default)]
pub(crate) struct UploadRoundProgress {
    /// The number of the last confirmed round.
    pub(crate) confirmed: u64,
    /// Set when there will be no more rounds; without an error if the last one has closed the data dir.
    ended: Option<Result<(), BucketErrorKind>>,
}

impl ObjectStoreFs {
    /// Claims the data dir, or creates it. A broker that has it open is fenced. Blocks until it can be written.
    ///
    /// # Errors
    /// [`BucketError`]. Nothing has changed but the claim.
    pub fn open(options: BucketOptions) -> Result<Arc<ObjectStoreFs>, BucketError> {
        let scheduler = UploadScheduler::new(options.interval);
        let bucket = ObjectStoreFs::new(options)?;
        bucket.shared.run_step(bucket.shared.clone().start(scheduler))?;
        Ok(bucket)
    }

    /// Returns the data dir with all that was acknowledged before this call, and a sentence if that state may not last. Returns
    /// `None` if the store has no data dir. It writes nothing, so changes of its files stay on this machine.
    ///
    /// # Errors
    /// [`BucketError`].
    pub fn read(options: BucketOptions) -> Result<Option<ReadOnlyObjectStoreFs>, BucketError> {
        let bucket = ObjectStoreFs::new(options)?;
        let (table, note) = match bucket.shared.run_step(bucket.shared.clone().read_state(READER_WAITS.0))? {
            JournalReadOutcome::Absent => return Ok(None),
            JournalReadOutcome::Certain(table) => (table, None),
            JournalReadOutcome::Uncertain(table, WriterEpochOwner { host, time }) => {
                let note = format!(
                    "a broker on host {host} started a takeover at {time} and has not finished: it may drop the \
                     newest records, if they were not acknowledged"
                );
                (table, Some(note))
            }
        };
        bucket.shared.adopt(table);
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
            match protocol::may_have_writer(&shared.brief).await? {
                true => shared.read_state(PREVIEW_WAIT).await,
                false => Ok(JournalReadOutcome::Absent),
            }
        })?;
        let (JournalReadOutcome::Certain(table) | JournalReadOutcome::Uncertain(table, _)) = reading else {
            return Ok(None);
        };
        bucket.shared.adopt(table);
        Ok(Some(bucket))
    }

    /// Makes reads fail within seconds from here on, because clients wait for them.
    pub fn finish_startup(&self) {
        self.shared.brief.set_patience(RetryPolicy::Brief);
    }

    /// Adds credentials to try when the store rejects the current ones.
    ///
    /// # Errors
    /// The options contain no usable credentials.
    pub fn offer_credentials(&self, options: ObjectStoreOptions) -> Result<(), OpenStoreError> {
        self.shared.clients.offer(options)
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
            lasting: RetryingStoreClient::new(clients.clone(), clock.clone(), RetryPolicy::Until(timeout)),
            brief: RetryingStoreClient::new(clients.clone(), clock.clone(), RetryPolicy::Startup(timeout)),
            is_writer: AtomicBool::new(false),
            live_chunks: tokio::sync::Mutex::default(),
            clients,
            cancel,
            files: Mutex::new(DataDirInodeTable::of(&DataDirManifest::default(), wake.clone())),
            runtime: runtime.handle().clone(),
            tasks: Shutdown::new(),
            table: Arc::default(),
            round: Arc::default(),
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

    /// Returns the URL of the data dir, with which the paths of its files begin.
    pub fn root(&self) -> &Path {
        Path::new(&self.shared.url)
    }

    /// Returns a path on the local disk for files that are removed with the cache.
    pub fn scratch(&self) -> PathBuf {
        self.shared.cache.dir.join("scratch")
    }

    /// Returns the error of the store, while the requests of rounds fail.
    pub fn trouble(&self) -> Option<String> {
        self.shared.lasting.trouble()
    }

    /// Returns why the data dir has failed, if it has.
    pub fn failure(&self) -> Option<BucketError> {
        match &self.shared.progress.borrow().ended {
            Some(Err(cause)) if *cause != BucketErrorKind::Closed => Some(self.shared.error(cause.clone())),
            _ => None,
        }
    }

    /// Waits until the data dir has failed, and returns why; `None` if it is closed or killed first.
    pub fn failed(&self) -> impl Future<Output = Option<BucketError>> + Send + use<> {
        let ended = self.ended();
        async move { ended.await.err().filter(|error| error.cause != BucketErrorKind::Closed) }
    }

    /// Waits until there are no more rounds. Returns the error, unless the data dir was closed.
    fn ended(&self) -> impl Future<Output = Result<(), BucketError>> + Send + use<> {
        let (shared, mut progress) = (self.shared.clone(), self.shared.progress.subscribe());
        async move {
            let ended = progress.wait_for(|progress| progress.ended.is_some()).await.map(|latest| latest.ended.clone());
            ended.ok().flatten().unwrap_or(Err(BucketErrorKind::Closed)).map_err(|cause| shared.error(cause))
        }
    }

    /// Stores all changes, and removes the cache.
    ///
    /// # Errors
    /// The last round was not confirmed.
    pub async fn close(&self) -> Result<(), BucketError> {
        self.shared.files.lock().close();
        let ended = self.ended().await;
        self.kill();
        ended
    }

    /// As [`ObjectStoreFs::close`], but blocks.
    ///
    /// # Errors
    /// The last round was not confirmed.
    pub fn close_blocking(&self) -> Result<(), BucketError> {
        self.shared.files.lock().close();
        let ended = self.shared.wait(self.ended()).unwrap_or_else(|_| Err(self.shared.error(BucketErrorKind::Closed)));
        self.kill();
        ended
    }

    /// Ends all requests and removes the cache, as the loss of the machine would.
    pub fn kill(&self) {
        let Some(runtime) = self.runtime.lock().take() else { return };
        if self.shared.cache.is_inherited() {
            // Its threads and its folder belong to the parent process.
            return std::mem::forget(runtime);
        }
        self.shared.end(Err(BucketErrorKind::Closed));
        let tasks = self.shared.tasks.clone();
        // The tasks end first, because one that has waited in place would go on without the timers of its runtime.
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
        Box::pin(async move { shared.until(|progress| progress.confirmed >= round).await })
    }

    fn before_each_round(&self, before: PreUploadHook) {
        // Only the first call counts.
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

    /// Records that there will be no more rounds. Only the first call counts.
    pub(crate) fn end(&self, ended: Result<(), BucketErrorKind>) {
        self.progress.send_modify(|progress| {
            progress.ended.get_or_insert(ended);
        });
    }

    /// Returns an error if there will be no more rounds.
    pub(crate) fn check_open(&self) -> Result<(), BucketError> {
        match &self.progress.borrow().ended {
            None => Ok(()),
            Some(ended) => Err(self.error(ended.clone().err().unwrap_or(BucketErrorKind::Closed))),
        }
    }

    /// Waits until a condition holds after a round.
    async fn until(&self, holds: impl Fn(&UploadRoundProgress) -> bool) -> io::Result<()> {
        let mut progress = self.progress.subscribe();
        let waiting = progress.wait_for(|progress| holds(progress) || progress.ended.is_some());
        if waiting.await.is_ok_and(|progress| holds(&progress)) { Ok(()) } else { Ok(self.check_open()?) }
    }

    /// Blocks while too many bytes are not stored.
    pub(crate) fn wait_for_room(self: &Arc<Self>) -> io::Result<()> {
        loop {
            let round = {
                let mut files = self.files.lock();
                if files.unstored_bytes() <= MAX_UNSTORED_COPIES {
                    return Ok(());
                }
                if files.bytes_in_round > 0 { files.rounds } else { files.need_round(self.clock.monotonic()) }
            };
            let shared = self.clone();
            self.wait(async move { shared.until(|progress| progress.confirmed >= round).await })??;
        }
    }

    /// Runs `work` on the threads of the data dir, and blocks until it is done.
    pub(crate) fn wait<T: Send + 'static>(&self, work: impl Future<Output = T> + Send + 'static) -> io::Result<T> {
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
        let outcome = self.wait(async move { cancel.unless_begun(step).await });
        outcome.ok().flatten().unwrap_or(Err(BucketErrorKind::Closed)).map_err(|cause| self.error(cause))
    }

    /// Makes a loaded table the state of the data dir.
    fn adopt(&self, table: DataDirManifest) {
        *self.files.lock() = DataDirInodeTable::of(&table, self.wake.clone());
        *self.table.lock() = table;
    }

    /// Claims an epoch, loads the state, stores it as the first checkpoint, and starts the rounds.
    async fn start(self: Arc<Self>, scheduler: UploadScheduler) -> Result<(), BucketErrorKind> {
        let bytes = format::encode_claim(&Uuid::random().to_string(), &host_name(), self.clock.now());
        let claim = WriterEpochClaim::take(&self.brief, bytes).await?;
        self.is_writer.store(true, Ordering::Relaxed);
        if let Some(loaded) = claim.load(&self.brief).await? {
            if !loaded.is_closed
                && let Some(WriterEpochOwner { host, time }) = protocol::read_claim(&self.brief, loaded.epoch).await?
            {
                let url = &self.url;
                tracing::warn!(
                    "the broker that started on host {host} at {time} has not closed {url}: if it is still running, it will stop"
                );
            }
            self.adopt(loaded.table);
        }
        let mut writer = JournalWriter::new(claim.clone(), self.table.clone(), LIMITS);
        writer.round(&self.brief, DataDirChangeSet::default(), &|_, _| Ok(Bytes::new())).await?;
        let chunks = self.table.lock().chunks();
        self.tasks.spawn(self.clone().run(claim, writer, chunks, scheduler));
        Ok(())
    }

    /// Reads the state. Repeats that while a checkpoint is being replaced, or a start has not written its first one.
    pub(crate) async fn read_state(self: Arc<Self>, wait: Duration) -> Result<JournalReadOutcome, BucketErrorKind> {
        let mut deadline = None;
        loop {
            let reading = protocol::read(&self.brief).await;
            // The wait starts after the first attempt, which may be slow.
            let deadline = *deadline.get_or_insert(self.clock.monotonic() + wait);
            match reading {
                Ok(JournalReadOutcome::Uncertain(..)) | Err(BucketErrorKind::Damaged(_))
                    if self.clock.monotonic() < deadline => {}
                reading => return reading,
            }
            self.clock.sleep(READER_WAITS.1).await;
        }
    }
}

impl std::fmt::Debug for ObjectStoreFsState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ObjectStoreFsState").field("url", &self.url).finish_non_exhaustive()
    }
}

/// Opens the data dir at a URL to read its topics, also while a broker writes it. Returns `None` if there is none.
///
/// # Errors
/// [`StorageError::Io`] if the data dir cannot be read.
pub fn read_dir(url: &str, store_options: ObjectStoreOptions) -> Result<Option<ReadOnlyDataDir>, StorageError> {
    if !bucket::is_url(url) {
        return Ok(None);
    }
    let url = url.trim_end_matches('/');
    let invalid = |text: String| StorageError::NoDataDir { path: url.into(), text };
    // Opening the store would create its folder.
    if strandline_store::folder_of(url).is_some_and(|dir| !dir.exists()) {
        return Err(invalid("its directory does not exist".to_owned()));
    }
    let (defaults, _) = ConfigValues::broker([("log.dirs", ".")]).map_err(|error| invalid(error.to_string()))?;
    let options = BucketOptions::with_keys(url, store_options, &defaults, RealFs::shared(), SystemClock::shared());
    // The caller reads the URL as a store of remote segments next, and reports this error as such.
    let Ok(mut options) = options else { return Ok(None) };
    // A reader reports an outage within seconds.
    options.timeout = Duration::ZERO;
    let read =
        ObjectStoreFs::read(options).map_err(|error| StorageError::io("reading", Path::new(url))(error.into()))?;
    let Some((bucket, note)) = read else { return Ok(None) };
    Ok(Some(ReadOnlyDataDir::open(bucket, Path::new(url))?.with_note(note)))
}
