//! The external dependencies of a connection: a transport, a clock and a runtime.

use std::sync::Arc;

use futures_util::FutureExt;
use strandline_common::clock::SharedClock;
use strandline_common::supervisor::Supervisor;
use strandline_common::transport::SharedTransport;
use strandline_security::ClientSecurity;
use strandline_security::token::OAuthTokenSource;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// The transport, clock, runtime and security settings that a client opens its connections with.
#[derive(Debug, Clone)]
pub struct ConnectionFactory {
    /// Opens connections.
    pub transport: SharedTransport,
    /// The current time, and timers.
    pub clock: SharedClock,
    /// Runs the client's tasks.
    pub runtime: Handle,
    /// The application's token source for OAUTHBEARER authentication, if it supplies one.
    pub tokens: Option<Arc<dyn OAuthTokenSource>>,
    /// TLS and SASL settings, taken from the client's configuration.
    pub security: ClientSecurity,
}

impl ConnectionFactory {
    /// Starts a task that no client owns. A panic is only logged, so the task must release its waiters when it is
    /// dropped.
    #[track_caller]
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        Supervisor::default().spawn(&self.runtime, task.boxed())
    }
}
