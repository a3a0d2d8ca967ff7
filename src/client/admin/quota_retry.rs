//! Repeats requests that create or delete partitions while the client is over its quota (KIP-599), as Java's client does.

use futures_util::future::BoxFuture;
use strandline_connection::Result;
use strandline_protocol::ErrorCode;

use super::{Admin, PerItemResults};

impl Admin {
    /// Sends a request for `items`, and again for those that are refused because of a quota, until the time-out. The
    /// connection keeps still for the throttle time by itself.
    ///
    /// # Errors
    /// The errors of the first request.
    pub(super) async fn within_quota<'a, I: Clone, T>(
        &'a self,
        items: &[I],
        ask: impl Fn(&'a Admin, Vec<I>) -> BoxFuture<'a, Result<PerItemResults<String, T>>>,
    ) -> Result<PerItemResults<String, T>> {
        let clock = &self.network.connector().clock;
        let deadline = clock.monotonic() + self.timeout;
        let mut results = ask(self, items.to_vec()).await?;
        loop {
            let throttled = results.iter().map(|(_, result)| {
                let error = result.as_ref().err();
                error.is_some_and(|error| error.code() == Some(ErrorCode::THROTTLING_QUOTA_EXCEEDED))
            });
            let throttled: Vec<usize> =
                throttled.enumerate().filter_map(|(n, is_refused)| is_refused.then_some(n)).collect();
            if throttled.is_empty() || clock.monotonic() >= deadline {
                return Ok(results);
            }
            clock.sleep(self.network.config().retry.first).await;
            let again = throttled.iter().map(|&n| items[n].clone()).collect();
            // If this request fails, the refusals are what is known.
            let Ok(answers) = ask(self, again).await else { return Ok(results) };
            for (n, answer) in throttled.into_iter().zip(answers) {
                results[n] = answer;
            }
        }
    }
}
