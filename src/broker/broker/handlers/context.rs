//! The context of a request: who sent it, what the client may do, and the part of the broker that its handler uses.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use strandline_controller::Controller;
use strandline_metadata::{ApiError, MetadataImage, plan};
use strandline_protocol::acl::{Operation, ResourceKind};
use strandline_protocol::{ErrorCode, RequestHeader, Str};

use super::busy_time::RequestQuotaTimer;
use super::{ApiHandlerOutcome, DynApiHandlerOutcome};
use crate::access::AccessControl;
use crate::access::authorizer::{Authorizer, AuthorizerResource};
use crate::access::client_quotas::{ClientQuotaLimit, ControllerMutationQuota};
use crate::active_controller::ActiveController;
use crate::coordinators::{GroupCoordinator, ShareStatePersister, TransactionCoordinator};
use crate::fetching::fetch_session::FetchSessions;
use crate::fetching::follower_sessions::FollowerFetchSessions;
use crate::metadata::ClusterMetadata;
use crate::metrics::RequestMetricsRecorder;
use crate::partitions::LocalPartitions;
use crate::peers::controller_channel::ControllerChannel;
use crate::schemas::SchemaRegistry;
use crate::shares::SharePartitionManager;
use crate::telemetry::ClientMetricsManager;
use crate::{Broker, Connection, LocalNode};

/// A part of the broker. A handler gets the part that its signature names.
pub(super) trait RequestHandlerDependency {
    fn of(broker: &Arc<Broker>) -> &Self;
}

macro_rules! parts {
    ($broker:ident: $($part:ty => $field:expr,)+) => {
        $(impl RequestHandlerDependency for $part {
            fn of($broker: &Arc<Broker>) -> &$part {
                $field
            }
        })+
    };
}

parts! { broker:
    Arc<Broker> => broker,
    AccessControl => &broker.access,
    ActiveController => &broker.active_controller,
    ClusterMetadata => &broker.metadata,
    SchemaRegistry => &broker.schemas,
    Controller => &broker.metadata.controller,
    FetchSessions => &broker.fetch_sessions,
    FollowerFetchSessions => &broker.follower_sessions,
    GroupCoordinator => &broker.coordinators.groups,
    LocalNode => &broker.node,
    LocalPartitions => &broker.partitions,
    ClientMetricsManager => &broker.telemetry,
    Arc<SharePartitionManager> => &broker.shares,
    ShareStatePersister => &broker.coordinators.share,
    ControllerChannel => &broker.to_controller,
    TransactionCoordinator => &broker.coordinators.transactions,
}

/// The version and sender of a request.
#[derive(Debug)]
pub(super) struct RequestContext {
    broker: Arc<Broker>,
    /// The version of the request and of its response.
    pub(super) version: i16,
    /// The `client.id` of the client.
    pub(super) client_id: Option<Str>,
    /// The connection on which the request arrived.
    pub(super) connection: Arc<Connection>,
    /// For how many milliseconds the connection is muted after the response.
    mute_ms: AtomicU32,
    /// Measures the request, if the broker has metrics.
    pub(super) meter: Option<Arc<RequestMetricsRecorder>>,
    /// Measures how long it keeps threads busy, if the client has a quota for that.
    busy: Option<Arc<RequestQuotaTimer>>,
}

impl RequestContext {
    pub(super) fn new(
        broker: &Arc<Broker>,
        connection: &Arc<Connection>,
        header: &RequestHeader,
        meter: Option<Arc<RequestMetricsRecorder>>,
        busy: Option<Arc<RequestQuotaTimer>>,
    ) -> RequestContext {
        RequestContext {
            broker: broker.clone(),
            version: header.api_version,
            client_id: header.client_id.clone(),
            connection: connection.clone(),
            mute_ms: AtomicU32::new(0),
            meter,
            busy,
        }
    }

    /// Returns the part of the broker that the caller names.
    pub(super) fn part<P: RequestHandlerDependency>(&self) -> &P {
        P::of(&self.broker)
    }

    /// Returns the authorizer that decides about this request; `None` allows everything.
    fn authorizer(&self) -> Option<&Authorizer> {
        self.broker.access.authorizer.as_deref().filter(|_| !self.connection.is_own)
    }

    /// Returns whether the client may do everything.
    pub(super) fn allows_all(&self) -> bool {
        self.authorizer().is_none()
    }

    /// Counts transferred bytes against a quota of the client. If it is over its limit, the connection is muted after the
    /// response.
    pub(super) fn count_bytes(&self, key: &'static str, bytes: usize) {
        let client_id = self.client_id.as_deref().unwrap_or_default();
        self.mute(self.broker.access.count_bytes(key, &self.connection, client_id, bytes));
    }

    /// Returns the limit that the quota `key` sets for the client, if any.
    pub(super) fn limit(&self, key: &'static str) -> Option<ClientQuotaLimit> {
        self.broker.access.client_limit(key, &self.connection, self.client_id.as_deref().unwrap_or_default())
    }

    /// Counts the records of a fetch response if the limit allows them.
    ///
    /// # Errors
    /// For how long the client must pause before it may have them.
    pub(super) fn allow_bytes(&self, limit: &ClientQuotaLimit, bytes: usize) -> Result<(), Duration> {
        self.broker.access.allow_bytes(limit, bytes)
    }

    /// Returns the quota for the partitions that this request creates or deletes. From version `strict` on, topics are
    /// refused while the client is over it. Call [`RequestContext::mute`] with its pause at the end.
    pub(super) fn mutation_quota(&self, strict: i16) -> Arc<ControllerMutationQuota> {
        let client_id = self.client_id.as_deref().unwrap_or_default();
        self.broker.access.mutation_quota(&self.connection, client_id, self.version >= strict)
    }

    /// Records that a follower sent this request: it is measured on its own, and has no quota.
    pub(super) fn is_of_follower(&self) {
        if let Some(meter) = &self.meter {
            meter.is_of_follower();
        }
        if let Some(busy) = &self.busy {
            busy.exempt();
        }
    }

    /// Counts the errors of the response, and the time for which the request kept a thread busy. Call it in the
    /// request's own future.
    pub(super) fn count(&self, outcome: &mut DynApiHandlerOutcome) {
        if let (Some(meter), Some(response)) = (&self.meter, outcome.response()) {
            meter.count_errors(response);
        }
        // A request without a response (acks=0) is exempt.
        if let (Some(busy), false) = (&self.busy, matches!(outcome, ApiHandlerOutcome::Nothing)) {
            self.mute(busy.count(&self.broker.access));
        }
    }

    /// Returns for how many milliseconds the connection is muted after the response.
    pub(super) fn muted_ms(&self) -> u32 {
        self.mute_ms.load(Ordering::Relaxed)
    }

    /// Mutes the connection after the response, for at least this long.
    pub(super) fn mute(&self, pause: Duration) {
        // Rounded up, so that a client that retries after it is not refused again.
        let millis = pause.as_nanos().div_ceil(1_000_000);
        let millis = u32::try_from(millis).unwrap_or(i32::MAX as u32).min(i32::MAX as u32);
        self.mute_ms.fetch_max(millis, Ordering::Relaxed);
    }

    /// Returns whether the client may carry out an operation on a resource, and logs the decision.
    pub(super) fn authorize(&self, operation: Operation, resource: AuthorizerResource<'_>) -> bool {
        let is_allowed = self.may(operation, resource);
        if !self.allows_all() {
            let (principal, host) = (self.connection.principal(), self.connection.peer.ip());
            let AuthorizerResource { kind, name } = resource;
            match is_allowed {
                true => tracing::debug!(%principal, %host, %operation, %kind, name, "operation allowed"),
                false => tracing::info!(%principal, %host, %operation, %kind, name, "operation denied"),
            }
        }
        is_allowed
    }

    /// Does the same without a log message, for results that are left out of a response, and if another permission may
    /// be enough.
    pub(super) fn may(&self, operation: Operation, resource: AuthorizerResource<'_>) -> bool {
        self.authorizer().is_none_or(|authorizer| {
            let principal = self.connection.principal();
            authorizer.allows((&principal, self.connection.peer.ip().to_canonical()), operation, resource)
        })
    }

    /// Does the same for a caller that reads the metadata already.
    pub(super) fn may_in(&self, image: &MetadataImage, operation: Operation, resource: AuthorizerResource<'_>) -> bool {
        self.authorizer().is_none_or(|authorizer| {
            let principal = self.connection.principal();
            authorizer.allows_in(image, (&principal, self.connection.peer.ip().to_canonical()), operation, resource)
        })
    }

    /// Returns whether the client may carry out an operation on at least one resource of this type.
    pub(super) fn may_on_any(&self, operation: Operation, kind: ResourceKind) -> bool {
        self.authorizer().is_none_or(|authorizer| {
            let principal = self.connection.principal();
            authorizer.allows_any((&principal, self.connection.peer.ip().to_canonical()), operation, kind)
        })
    }

    /// Checks that the client may manage delegation tokens on this connection.
    pub(super) fn may_use_tokens(&self) -> Result<(), ApiError> {
        plan::may_use_tokens(&self.connection.principal(), self.connection.is_delegated())
    }

    /// Logs why a request about delegation tokens is refused, because the response has no message. Returns the error code
    /// for the response.
    pub(super) fn token_refused(&self, refusal: &ApiError) -> ErrorCode {
        let principal = self.connection.principal();
        tracing::info!(%principal, reason = %refusal, "rejected a delegation token request");
        refusal.code
    }

    /// Returns the operations that the client may carry out on a resource, one bit for each. If the request does not ask
    /// for them, this is `i32::MIN`.
    pub(super) fn operations(&self, resource: AuthorizerResource<'_>, is_requested: bool) -> i32 {
        if !is_requested {
            return i32::MIN;
        }
        if resource.kind == ResourceKind::Cluster && !self.may(Operation::Describe, resource) {
            return 0;
        }
        let allowed = resource.kind.operations().iter().filter(|operation| self.may(**operation, resource));
        allowed.fold(0, |bits, operation| bits | 1 << *operation as i32)
    }

    /// Returns the `client.id`; empty if the client sends none.
    pub(super) fn client_id(&self) -> String {
        self.client_id.as_deref().unwrap_or_default().to_owned()
    }

    /// Returns the name of the listener that the client connected to. Responses contain the addresses of brokers on
    /// that listener.
    pub(super) fn listener(&self) -> &str {
        &self.connection.listener_name
    }

    /// Returns the client's address in Kafka's notation.
    pub(super) fn client_host(&self) -> String {
        format!("/{}", self.connection.peer.ip())
    }
}
