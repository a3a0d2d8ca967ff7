//! Authentication, authorization and quotas.

pub(super) mod authorizer;
pub(super) mod client_quotas;
pub(super) mod connection_quotas;
pub(super) mod delegation_tokens;
pub(super) mod deleted_users;
pub(super) mod logins;
mod quota_buckets;

use std::sync::Arc;

use crate::metadata::ClusterMetadata;
use crate::node::LocalNode;
use authorizer::Authorizer;
use client_quotas::{ClientQuotas, QuotaBurstWindows};
use connection_quotas::ConnectionQuotas;

/// Access control for clients. `logins` authenticates them, `authorizer` authorizes their operations, `client_quotas`
/// limits their usage, and `connection_quotas` limits their connection rate.
#[derive(Debug)]
pub struct AccessControl {
    pub(super) node: Arc<LocalNode>,
    pub(super) metadata: Arc<ClusterMetadata>,
    /// `None` allows everything.
    pub(super) authorizer: Option<Arc<Authorizer>>,
    pub(super) client_quotas: Arc<ClientQuotas>,
    pub(super) burst_windows: QuotaBurstWindows,
    pub(super) connection_quotas: ConnectionQuotas,
}

impl AccessControl {
    pub(super) fn new(metadata: Arc<ClusterMetadata>, authorizer: Option<Arc<Authorizer>>) -> AccessControl {
        AccessControl {
            node: metadata.node.clone(),
            burst_windows: QuotaBurstWindows::from_config(&metadata.node.values()),
            metadata,
            authorizer,
            client_quotas: Arc::default(),
            connection_quotas: ConnectionQuotas::default(),
        }
    }
}
