//! The request context: who sent a request, what the client may do, and the broker component that its handler uses.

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
use crate::request_timer::RequestTimer;
use crate::schemas::SchemaRegistry;
use crate::shares::SharePartitionManager;
use crate::telemetry::ClientMetricsManager;
use crate::{Broker, Connection, LocalNode};

/// A broker component. A handler receives the component that its signature names.
pub(super) trait RequestHandlerDependency {
    fn from_broker(broker: &Arc<Broker>) -> &Self;
}

macro_rules! parts {
    ($broker:ident: $($part:ty => $field:expr,)+) => {
        $(impl RequestHandlerDependency for $part {
            fn from_broker($broker: &Arc<Broker>) -> &$part {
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
    ControllerChannel => &broker.controller_channel,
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
    /// How long the connection is muted after the response, in milliseconds.
    mute_ms: AtomicU32,
    /// Records request metrics, if the broker has metrics enabled.
    pub(super) metrics_recorder: Option<Arc<RequestMetricsRecorder>>,
    /// Measures the request's busy time, if the client has a `request_percentage` quota.
    quota_timer: Option<Arc<RequestQuotaTimer>>,
}

impl RequestContext {
    pub(super) fn new(
        broker: &Arc<Broker>,
        connection: &Arc<Connection>,
        header: &RequestHeader,
        metrics_recorder: Option<Arc<RequestMetricsRecorder>>,
        quota_timer: Option<Arc<RequestQuotaTimer>>,
    ) -> RequestContext {
        RequestContext {
            broker: broker.clone(),
            version: header.api_version,
            client_id: header.client_id.clone(),
            connection: connection.clone(),
            mute_ms: AtomicU32::new(0),
            metrics_recorder,
            quota_timer,
        }
    }

    /// Returns the broker component of type `P`.
    pub(super) fn component<P: RequestHandlerDependency>(&self) -> &P {
        P::from_broker(&self.broker)
    }

    /// Returns a timer on the socket clock.
    pub(super) fn timer(&self) -> RequestTimer<'_> {
        let node = &self.broker.node;
        self.connection.spare_timer.lend(&node.socket_clock, &node.shutdown)
    }

    /// Returns the authorizer for this request. `None` means that everything is allowed.
    fn authorizer(&self) -> Option<&Authorizer> {
        if self.connection.is_from_self { None } else { self.broker.access.authorizer.as_deref() }
    }

    /// Returns whether the client may do everything.
    pub(super) fn allows_all(&self) -> bool {
        self.authorizer().is_none()
    }

    /// Charges transferred bytes to one of the client's quotas. If the quota is exceeded, the connection is muted after
    /// the response.
    pub(super) fn count_bytes(&self, key: &'static str, bytes: usize) {
        let client_id = self.client_id.as_deref().unwrap_or_default();
        self.mute(self.broker.access.count_bytes(key, &self.connection, client_id, bytes));
    }

    /// Returns the limit that the quota `key` sets for the client, if any.
    pub(super) fn limit(&self, key: &'static str) -> Option<ClientQuotaLimit> {
        self.broker.access.client_limit(key, &self.connection, self.client_id.as_deref().unwrap_or_default())
    }

    /// Charges the bytes of a fetch response to the quota, if the limit allows them.
    ///
    /// # Errors
    /// The time that the client must wait before it may fetch these bytes.
    pub(super) fn allow_bytes(&self, limit: &ClientQuotaLimit, bytes: usize) -> Result<(), Duration> {
        self.broker.access.allow_bytes(limit, bytes)
    }

    /// Returns the quota for the partitions that this request creates or deletes. Starting at request version `strict`,
    /// topics are rejected while the client exceeds the quota. Afterwards, pass the quota's pause to
    /// [`RequestContext::mute`].
    pub(super) fn mutation_quota(&self, strict: i16) -> Arc<ControllerMutationQuota> {
        let client_id = self.client_id.as_deref().unwrap_or_default();
        self.broker.access.mutation_quota(&self.connection, client_id, self.version >= strict)
    }

    /// Marks this as a follower's request, which has separate metrics and is exempt from the request quota.
    pub(super) fn mark_as_follower(&self) {
        if let Some(meter) = &self.metrics_recorder {
            meter.is_from_follower();
        }
        if let Some(busy) = &self.quota_timer {
            busy.exempt();
        }
    }

    /// Records the response's errors in the metrics, and charges the request's busy time to the quota. Must be called
    /// from within the request's own future.
    pub(super) fn count(&self, outcome: &mut DynApiHandlerOutcome) {
        if let (Some(meter), Some(response)) = (&self.metrics_recorder, outcome.response()) {
            meter.count_errors(response);
        }
        // A request without a response (acks=0) is exempt.
        if let Some(timer) = &self.quota_timer
            && !matches!(outcome, ApiHandlerOutcome::Nothing)
        {
            self.mute(timer.count(&self.broker.access));
        }
    }

    /// Returns how long the connection is muted after the response, in milliseconds.
    pub(super) fn muted_ms(&self) -> u32 {
        self.mute_ms.load(Ordering::Relaxed)
    }

    /// Mutes the connection after the response, for at least this long.
    pub(super) fn mute(&self, pause: Duration) {
        // Round up, so that a client that retries after the pause is not rejected again.
        let millis = pause.as_nanos().div_ceil(1_000_000);
        let millis = u32::try_from(millis).unwrap_or(i32::MAX as u32).min(i32::MAX as u32);
        self.mute_ms.fetch_max(millis, Ordering::Relaxed);
    }

    /// Returns whether the client may perform an operation on a resource, and logs the decision.
    pub(super) fn authorize(&self, operation: Operation, resource: AuthorizerResource<'_>) -> bool {
        let is_allowed = self.may(operation, resource);
        if !self.allows_all() {
            let principal = self.connection.principal();
            let host = self.connection.peer.ip();
            let AuthorizerResource { kind, name } = resource;
            if is_allowed {
                tracing::debug!(%principal, %host, %operation, %kind, name, "operation allowed");
            } else {
                tracing::info!(%principal, %host, %operation, %kind, name, "operation denied");
            }
        }
        is_allowed
    }

    /// Like [`RequestContext::authorize`], but without logging. Use it to filter results out of a response, or when
    /// another permission may also grant access.
    pub(super) fn may(&self, operation: Operation, resource: AuthorizerResource<'_>) -> bool {
        self.authorizer().is_none_or(|authorizer| {
            let principal = self.connection.principal();
            authorizer.allows((&principal, self.connection.peer.ip().to_canonical()), operation, resource)
        })
    }

    /// Like [`RequestContext::may`], for a caller that already holds the metadata image.
    pub(super) fn may_in(&self, image: &MetadataImage, operation: Operation, resource: AuthorizerResource<'_>) -> bool {
        self.authorizer().is_none_or(|authorizer| {
            let principal = self.connection.principal();
            authorizer.allows_in(image, (&principal, self.connection.peer.ip().to_canonical()), operation, resource)
        })
    }

    /// Returns whether the client may perform an operation on at least one resource of this type.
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

    /// Logs why a delegation token request was rejected, because the response has no error message field. Returns the
    /// error code for the response.
    pub(super) fn token_refused(&self, refusal: &ApiError) -> ErrorCode {
        let principal = self.connection.principal();
        tracing::info!(%principal, reason = %refusal, "rejected a delegation token request");
        refusal.code
    }

    /// Returns the client's authorized operations on a resource as a bit field, or `i32::MIN` if the request did not
    /// ask for them.
    pub(super) fn operations(&self, resource: AuthorizerResource<'_>, is_requested: bool) -> i32 {
        if is_requested { self.authorized_operations(resource) } else { i32::MIN }
    }

    /// Returns the client's authorized operations on a resource as a bit field.
    pub(super) fn authorized_operations(&self, resource: AuthorizerResource<'_>) -> i32 {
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

    /// Returns the name of the listener that the client connected to. Responses contain the broker addresses for that
    /// listener.
    pub(super) fn listener(&self) -> &str {
        &self.connection.listener_name
    }

    /// Returns the client's address in Kafka's notation.
    pub(super) fn client_host(&self) -> String {
        format!("/{}", self.connection.peer.ip())
    }
}
