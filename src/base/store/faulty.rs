//! A fault-injecting object store. A request can fail before it takes effect, or afterwards so that only the response
//! is lost.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, pending};
use futures_util::stream::BoxStream;
use futures_util::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, Result, UploadPart,
};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

/// The outcome to inject for a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InjectedStoreFault {
    /// The request succeeds.
    Works,
    /// The request fails without taking effect.
    Refused,
    /// The request takes effect, but its response is lost.
    AnswerLost,
    /// The request never completes.
    Hangs,
    /// The request blocks until [`FaultyStore::release`] is called, and then succeeds.
    Waits,
}

type StoreFaultSelector = dyn FnMut(&str, &Path) -> InjectedStoreFault + Send;

/// An object store wrapper that injects faults.
#[derive(Clone)]
pub struct FaultyStore {
    inner: Arc<dyn ObjectStore>,
    select_fault: Arc<Mutex<Box<StoreFaultSelector>>>,
    /// Blocked requests wait on this semaphore, and closing it releases them.
    gate: Arc<Semaphore>,
}

impl fmt::Debug for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FaultyStore({})", self.inner)
    }
}

impl fmt::Display for FaultyStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self, f)
    }
}

fn injected_error() -> Error {
    Error::Generic { store: "faulty", source: "the connection was closed on purpose".into() }
}

impl FaultyStore {
    /// Wraps `under`. No faults are injected until [`FaultyStore::set`] is called.
    pub fn over(under: Arc<dyn ObjectStore>) -> FaultyStore {
        FaultyStore {
            inner: under,
            select_fault: Arc::new(Mutex::new(Box::new(|_, _| InjectedStoreFault::Works))),
            gate: Arc::new(Semaphore::new(0)),
        }
    }

    /// Releases all blocked requests, and stops later requests from blocking.
    pub fn release(&self) {
        self.gate.close();
    }

    /// Sets the function that chooses each request's fault, given the operation (put, upload, get, list, delete) and
    /// the path.
    pub fn set(&self, choose: impl FnMut(&str, &Path) -> InjectedStoreFault + Send + 'static) {
        *self.select_fault.lock() = Box::new(choose);
    }

    fn fault_for(&self, operation: &str, path: &Path) -> InjectedStoreFault {
        (self.select_fault.lock())(operation, path)
    }

    async fn request<T>(&self, operation: &str, path: &Path, work: impl Future<Output = Result<T>>) -> Result<T> {
        self.clone().run_with_fault(self.fault_for(operation, path), work).await
    }

    async fn run_with_fault<T>(self, fault: InjectedStoreFault, work: impl Future<Output = Result<T>>) -> Result<T> {
        match fault {
            InjectedStoreFault::Works => work.await,
            InjectedStoreFault::Refused => Err(injected_error()),
            InjectedStoreFault::AnswerLost => work.await.and(Err(injected_error())),
            InjectedStoreFault::Hangs => pending().await,
            InjectedStoreFault::Waits => {
                let _closed = self.gate.acquire().await;
                work.await
            }
        }
    }
}

impl ObjectStore for FaultyStore {
    fn put_opts<'a, 'b, 'c>(
        &'a self,
        location: &'b Path,
        payload: PutPayload,
        opts: PutOptions,
    ) -> BoxFuture<'c, Result<PutResult>>
    where
        'a: 'c,
        'b: 'c,
        Self: 'c,
    {
        Box::pin(async move { self.request("put", location, self.inner.put_opts(location, payload, opts)).await })
    }

    fn put_multipart_opts<'a, 'b, 'c>(
        &'a self,
        location: &'b Path,
        opts: PutMultipartOptions,
    ) -> BoxFuture<'c, Result<Box<dyn MultipartUpload>>>
    where
        'a: 'c,
        'b: 'c,
        Self: 'c,
    {
        Box::pin(async move {
            let upload = self.request("upload", location, self.inner.put_multipart_opts(location, opts)).await?;
            Ok(Box::new(FaultyUpload { upload, store: self.clone(), path: location.clone() })
                as Box<dyn MultipartUpload>)
        })
    }

    fn get_opts<'a, 'b, 'c>(&'a self, location: &'b Path, options: GetOptions) -> BoxFuture<'c, Result<GetResult>>
    where
        'a: 'c,
        'b: 'c,
        Self: 'c,
    {
        Box::pin(async move { self.request("get", location, self.inner.get_opts(location, options)).await })
    }

    fn get_ranges<'a, 'b, 'd, 'c>(
        &'a self,
        location: &'b Path,
        ranges: &'d [Range<u64>],
    ) -> BoxFuture<'c, Result<Vec<Bytes>>>
    where
        'a: 'c,
        'b: 'c,
        'd: 'c,
        Self: 'c,
    {
        Box::pin(async move { self.request("get", location, self.inner.get_ranges(location, ranges)).await })
    }

    fn delete_stream(&self, locations: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let store = self.clone();
        let delete = move |path: Path| {
            let store = store.clone();
            async move {
                let single_path = futures_util::stream::iter([Ok(path.clone())]).boxed();
                let work = async {
                    store.inner.delete_stream(single_path).try_collect::<Vec<_>>().await.map(|_| path.clone())
                };
                store.request("delete", &path, work).await
            }
        };
        locations.and_then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let fate = self.fault_for("list", prefix.unwrap_or(&Path::default()));
        let objects = self.inner.list(prefix);
        futures_util::stream::once(self.clone().run_with_fault(fate, async { Ok(objects) })).try_flatten().boxed()
    }

    fn list_with_delimiter<'a, 'b, 'c>(&'a self, prefix: Option<&'b Path>) -> BoxFuture<'c, Result<ListResult>>
    where
        'a: 'c,
        'b: 'c,
        Self: 'c,
    {
        self.inner.list_with_delimiter(prefix)
    }

    fn copy_opts<'a, 'b, 'd, 'c>(
        &'a self,
        from: &'b Path,
        to: &'d Path,
        options: CopyOptions,
    ) -> BoxFuture<'c, Result<()>>
    where
        'a: 'c,
        'b: 'c,
        'd: 'c,
        Self: 'c,
    {
        self.inner.copy_opts(from, to, options)
    }
}

/// A multipart upload in which each part may fail.
#[derive(Debug)]
struct FaultyUpload {
    upload: Box<dyn MultipartUpload>,
    store: FaultyStore,
    path: Path,
}

impl MultipartUpload for FaultyUpload {
    fn put_part(&mut self, data: PutPayload) -> UploadPart {
        let fate = self.store.fault_for("upload", &self.path);
        let part = self.upload.put_part(data);
        Box::pin(self.store.clone().run_with_fault(fate, part))
    }

    fn complete<'a, 'c>(&'a mut self) -> BoxFuture<'c, Result<PutResult>>
    where
        'a: 'c,
        Self: 'c,
    {
        let fate = self.store.fault_for("upload", &self.path);
        Box::pin(async move { self.store.clone().run_with_fault(fate, self.upload.complete()).await })
    }

    fn abort<'a, 'c>(&'a mut self) -> BoxFuture<'c, Result<()>>
    where
        'a: 'c,
        Self: 'c,
    {
        self.upload.abort()
    }
}
