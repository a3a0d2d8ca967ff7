//! What a connection needs from outside: a transport, a clock and a runtime.

use std::sync::Arc;

use futures_util::FutureExt;
use strandline_common::clock::SharedClock;
use strandline_common::supervisor::Supervisor;
use strandline_common::transport::SharedTransport;
use strandline_security::ClientSecurity;
use strandline_security::token::OAuthTokenSource;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

/// The transport, clock and runtime that a client uses, and the protection of its connections.
#[derive(Debug, Clone)]
pub struct ConnectionFactory {
    /// Opens connections.
    pub transport: SharedTransport,
    /// The current time, and timers.
    pub clock: SharedClock,
    /// Runs the client's tasks.
    pub runtime: Handle,
    /// Provides the tokens for logins by OAUTHBEARER, if the program does so.
    pub tokens: Option<Arc<dyn OAuthTokenSource>>,
    /// How connections are protected. A client reads it from its configuration.
    pub security: ClientSecurity,
}

impl ConnectionFactory {
    /// Starts a task that no client owns. A panic is only logged, so the task must release its waiters when it is dropped.
    #[track_caller]
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
        Supervisor::default().spawn(&self.runtime, task.boxed())
    }
}
