//! Logs what a slow `close()` is waiting for.

use std::time::{Duration, Instant};

use strandline_python_runtime::log::{self, Level};

const FIRST_WARNING: Duration = Duration::from_secs(2);
const WARNING_INTERVAL: Duration = Duration::from_secs(10);

/// Tracks one call of `close()`, which may consist of several waits.
pub(crate) struct SlowClose {
    client: &'static str,
    started_at: Instant,
    timeout: Duration,
    next_warning_at: Instant,
}

impl SlowClose {
    /// Starts timing a close that gives up after `timeout`. `client` names the client in warnings, for example
    /// "producer".
    pub(crate) fn new(client: &'static str, timeout: Duration) -> SlowClose {
        let started_at = Instant::now();
        SlowClose { client, started_at, timeout, next_warning_at: started_at + FIRST_WARNING }
    }

    /// Returns the time until the timeout.
    pub(crate) fn remaining(&self) -> Duration {
        self.timeout.saturating_sub(self.started_at.elapsed())
    }

    /// Awaits `future`, and logs a warning whenever one is due. `describe` completes the phrase "waiting for".
    pub(crate) async fn wait<T>(&mut self, future: impl Future<Output = T>, describe: impl Fn() -> String) -> T {
        let mut future = std::pin::pin!(future);
        loop {
            if let Ok(output) = tokio::time::timeout_at(self.next_warning_at.into(), &mut future).await {
                return output;
            }

            self.next_warning_at = Instant::now() + WARNING_INTERVAL;
            let message = format!(
                "closing the {} has taken {} s and may take up to {:.0} s: waiting for {}",
                self.client,
                self.started_at.elapsed().as_secs(),
                self.timeout.as_secs_f64().ceil(),
                describe()
            );
            log::soon(Level::Warning, message);
        }
    }
}
