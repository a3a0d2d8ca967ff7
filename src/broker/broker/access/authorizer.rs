//! Decides whether a client may perform an operation (`authorizer.class.name`).
//!
//! Without an authorizer, everything is allowed at no cost. With an authorizer, `super.users` may do everything, and
//! all other principals are checked against the ACLs in the metadata. `allow.everyone.if.no.acl.found` applies to
//! resources without any ACL. Requests that this broker sends to itself are always allowed. Other brokers get no such
//! exemption, so list them in `super.users`.

use std::net::IpAddr;
use std::sync::Arc;

use strandline_common::principal::Principal;
use strandline_config::{ConfigValues, broker as key};
use strandline_controller::Controller;
use strandline_metadata::MetadataImage;
use strandline_metadata::acls::AclDecision;
use strandline_protocol::acl::{Operation, ResourceKind};

/// The type and name of a resource that ACLs apply to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AuthorizerResource<'a> {
    pub(crate) kind: ResourceKind,
    pub(crate) name: &'a str,
}

impl<'a> AuthorizerResource<'a> {
    /// The cluster resource.
    pub(crate) const CLUSTER: AuthorizerResource<'static> =
        AuthorizerResource { kind: ResourceKind::Cluster, name: ResourceKind::CLUSTER_NAME };

    /// Returns the resource for a topic.
    pub(crate) fn topic(name: &'a str) -> AuthorizerResource<'a> {
        AuthorizerResource { kind: ResourceKind::Topic, name }
    }

    /// Returns the resource for a group.
    pub(crate) fn group(name: &'a str) -> AuthorizerResource<'a> {
        AuthorizerResource { kind: ResourceKind::Group, name }
    }

    /// Returns the resource for a transactional id.
    pub(crate) fn transactional_id(name: &'a str) -> AuthorizerResource<'a> {
        AuthorizerResource { kind: ResourceKind::TransactionalId, name }
    }
}

/// Parses `super.users`.
pub(crate) fn super_users(properties: &ConfigValues) -> Result<Vec<Principal>, String> {
    let names = properties.get(key::SUPER_USERS);
    let names = names.split(';').map(str::trim).filter(|name| !name.is_empty());
    names.map(|name| name.parse::<Principal>().map_err(|error| format!("super.users: {error}"))).collect()
}

/// Checks operations against `super.users` and the cluster's ACLs.
#[derive(Debug)]
pub(crate) struct Authorizer {
    controller: Arc<Controller>,
    super_users: Vec<Principal>,
    allow_if_no_acl_found: bool,
}

impl Authorizer {
    /// Creates the authorizer, or returns `None` if `authorizer.class.name` is empty.
    ///
    /// # Errors
    /// A name in `super.users` is not a valid principal.
    pub(crate) fn from_config(
        properties: &ConfigValues,
        controller: &Arc<Controller>,
    ) -> Result<Option<Arc<Authorizer>>, String> {
        if properties.get(key::AUTHORIZER_CLASS_NAME).is_empty() {
            return Ok(None);
        }
        Ok(Some(Arc::new(Authorizer {
            controller: controller.clone(),
            super_users: super_users(properties)?,
            allow_if_no_acl_found: properties.get(key::ALLOW_EVERYONE_IF_NO_ACL_FOUND),
        })))
    }

    /// Returns whether a client may perform an operation on a resource.
    pub(crate) fn allows(
        &self,
        client: (&Principal, IpAddr),
        operation: Operation,
        resource: AuthorizerResource<'_>,
    ) -> bool {
        self.controller.read(|image| self.allows_in(image, client, operation, resource))
    }

    /// Like [`Authorizer::allows`], for a caller that already holds the metadata image.
    pub(crate) fn allows_in(
        &self,
        image: &MetadataImage,
        client: (&Principal, IpAddr),
        operation: Operation,
        resource: AuthorizerResource<'_>,
    ) -> bool {
        let (principal, host) = client;
        let decide = || image.acls().decide(principal, host, operation, resource.kind, resource.name);
        self.super_users.contains(principal) || self.is_allowed(decide())
    }

    /// Returns whether the client may be allowed to perform an operation on any resource of this type.
    pub(crate) fn allows_any(&self, client: (&Principal, IpAddr), operation: Operation, kind: ResourceKind) -> bool {
        let decide = || self.controller.read(|image| image.acls().decide_for_any(client, operation, kind));
        self.super_users.contains(client.0) || self.is_allowed(decide())
    }

    fn is_allowed(&self, decision: AclDecision) -> bool {
        match decision {
            AclDecision::Allowed => true,
            AclDecision::Denied => false,
            AclDecision::NoEntry => self.allow_if_no_acl_found,
        }
    }
}
