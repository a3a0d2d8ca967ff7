//! The transport for a cluster's clients. It uses TCP, follows a shared directory's broker across takeovers, and stops
//! connecting once the cluster has failed.

use std::io;
use std::sync::{Arc, OnceLock, Weak};

use strandline_client::ClientError;
use strandline_common::transport::{BoxStream, IoFuture, TcpTransport, Transport, TransportListener};

use crate::ClusterSource;
use crate::failure::FailureCheck;
use crate::sharing::DirectoryLease;

pub(crate) struct SourceTransport {
    /// The source to mark as failed if a takeover fails. The reference is weak, because a scan may outlive the source.
    pub(crate) source: OnceLock<Weak<ClusterSource>>,
    lease: Option<Arc<DirectoryLease>>,
    failure: FailureCheck,
    process_id: u32,
}

impl SourceTransport {
    pub(crate) fn new(lease: Option<Arc<DirectoryLease>>, failure: FailureCheck) -> Arc<SourceTransport> {
        Arc::new(SourceTransport { source: OnceLock::new(), lease, failure, process_id: std::process::id() })
    }
}

impl std::fmt::Debug for SourceTransport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SourceTransport").field("failure", &self.failure).finish_non_exhaustive()
    }
}

impl Transport for SourceTransport {
    fn bind<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, Box<dyn TransportListener>> {
        TcpTransport.bind(host, port)
    }

    fn explain_silence(&self) -> Option<String> {
        if self.process_id != std::process::id() {
            return None;
        }
        self.lease.as_ref()?.explain_silence()
    }

    fn connect<'a>(&'a self, host: &'a str, port: u16) -> IoFuture<'a, BoxStream> {
        // A forked child may look up the schema of an inherited message, but must not use its parent's locks.
        if self.process_id != std::process::id() {
            return TcpTransport.connect(host, port);
        }

        Box::pin(async move {
            // Do not connect after a failure, because another broker may have reused the port.
            if let Some(cause) = self.failure.cause() {
                return Err(io::Error::other(ClientError::ClusterUnavailable(cause)));
            }
            let Some(lease) = &self.lease else { return TcpTransport.connect(host, port).await };

            lease.connect(host, port).await.inspect_err(|error| {
                if let Some(ClientError::ClusterUnavailable(cause)) = ClientError::wrapped_in(error)
                    && let Some(source) = self.source.get().and_then(Weak::upgrade)
                {
                    source.fail(cause);
                }
            })
        })
    }
}
