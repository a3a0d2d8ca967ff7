//! Object store reads that continue after their callers stop waiting.
//!
//! Otherwise, a store that is slower than a client's timeout would receive the same request repeatedly, and none would
//! complete.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use strandline_common::shutdown::Shutdown;
use strandline_tiered::RemoteStorageError;
use tokio::sync::oneshot;

/// A cloneable future for a read's result.
pub(super) type SharedRemoteReadFuture<T> = Shared<BoxFuture<'static, Result<T, Arc<RemoteStorageError>>>>;

/// Runs a read in a separate task, until it completes or the broker stops.
pub(super) fn spawn<T: Clone + Send + 'static>(
    shutdown: &Shutdown,
    read: impl Future<Output = Result<T, RemoteStorageError>> + Send + 'static,
) -> SharedRemoteReadFuture<T> {
    let (sender, receiver) = oneshot::channel();
    let stop = shutdown.clone();
    shutdown.spawn(async move {
        if let Some(read) = stop.unless_begun(read).await {
            // The readers may have stopped waiting.
            let _ = sender.send(read);
        }
    });
    async move { receiver.await.unwrap_or_else(|_| Err(shutdown_error().into())).map_err(Arc::new) }.boxed().shared()
}

/// Returns the error for a read that was interrupted by shutdown.
pub(super) fn shutdown_error() -> io::Error {
    io::Error::other("the broker is stopping")
}
