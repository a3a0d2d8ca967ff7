//! Retries requests that create or delete partitions while the client exceeds its quota (KIP-599), like the Java
//! client.

use futures_util::future::BoxFuture;
use strandline_connection::Result;
use strandline_protocol::ErrorCode;

use super::{Admin, PerItemResults};

impl Admin {
    /// Sends a request for `items`, and retries those rejected with THROTTLING_QUOTA_EXCEEDED until the timeout. The
    /// connection already waits out the throttle time.
    ///
    /// # Errors
    /// Fails if the first request fails.
    pub(super) async fn within_quota<'a, I: Clone, T>(
        &'a self,
        items: &[I],
        send: impl Fn(&'a Admin, Vec<I>) -> BoxFuture<'a, Result<PerItemResults<String, T>>>,
    ) -> Result<PerItemResults<String, T>> {
        let clock = &self.network.connector().clock;
        let deadline = clock.monotonic() + self.timeout;
        let mut results = send(self, items.to_vec()).await?;

        loop {
            let is_throttled = |index: &usize| {
                let (_, result) = &results[*index];
                result.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::THROTTLING_QUOTA_EXCEEDED))
            };
            let throttled: Vec<usize> = (0..results.len()).filter(is_throttled).collect();
            if throttled.is_empty() || clock.monotonic() >= deadline {
                return Ok(results);
            }

            clock.sleep(self.network.config().retry.initial).await;
            let retried_items = throttled.iter().map(|&index| items[index].clone()).collect();
            // If the retry fails, return the existing results with their quota errors.
            let Ok(retried) = send(self, retried_items).await else { return Ok(results) };
            for (index, result) in throttled.into_iter().zip(retried) {
                results[index] = result;
            }
        }
    }
}
