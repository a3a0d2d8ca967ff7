//! Reads from the store that go on when their readers no longer wait.
//!
//! Otherwise a store that is slower than a client's patience would get the same request again and again, and none would end.

use std::io;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Shared};
use strandline_common::shutdown::Shutdown;
use strandline_tiered::RemoteStorageError;
use tokio::sync::oneshot;

/// The result of a read. Each clone gets it.
pub(super) type SharedRemoteReadFuture<T> = Shared<BoxFuture<'static, Result<T, Arc<RemoteStorageError>>>>;

/// Runs a read in a task of its own, until the broker stops.
pub(super) fn spawn<T: Clone + Send + 'static>(
    shutdown: &Shutdown,
    read: impl Future<Output = Result<T, RemoteStorageError>> + Send + 'static,
) -> SharedRemoteReadFuture<T> {
    let ((sender, receiver), stop) = (oneshot::channel(), shutdown.clone());
    shutdown.spawn(async move {
        if let Some(read) = stop.unless_begun(read).await {
            // Its readers may be gone.
            let _ = sender.send(read);
        }
    });
    async move { receiver.await.unwrap_or_else(|_| Err(stopping().into())).map_err(Arc::new) }.boxed().shared()
}

/// Returns the error for a read that the shutdown has ended.
pub(super) fn stopping() -> io::Error {
    io::Error::other("the broker is stopping")
}
