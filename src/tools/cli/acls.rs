//! `strandline acls`: lists, creates and deletes ACLs.

use clap::{Args, Subcommand};
use serde_json::json;
use strandline_admin::Admin;
use strandline_common::principal::Principal;
use strandline_config::ConfigScope;
use strandline_protocol::acl::{
    Acl, AclFilter, AclPatternFilter, Operation, PatternType, Permission, ResourceKind, WILDCARD,
};

use super::Failure;
use super::connect::{self, Connect};
use super::output::Output;
use super::table::Table;
use super::topics::report_results;

#[derive(Debug, Args)]
#[command(
    after_help = "Example: strandline acls create --allow User:alice --operation read --topic flights\n         \
                  strandline acls list --principal User:alice"
)]
pub(super) struct Acls {
    #[command(subcommand)]
    action: Action,
    #[command(flatten)]
    connect: Connect,
    /// Print one JSON object per line
    #[arg(long, global = true)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// List ACLs, optionally filtered by resource, principal or operation
    List(Selection),
    /// Allow or deny operations on a resource
    Create(Create),
    /// Delete and print the ACLs that match the filters
    Delete(Selection),
}

/// A resource. Without any of the options, all of them.
#[derive(Debug, Args)]
struct Resource {
    /// Topic name, or * for all topics
    #[arg(long, value_name = "NAME", group = "resource")]
    topic: Option<String>,
    /// Consumer group ID, or * for all groups
    #[arg(long, value_name = "NAME", group = "resource")]
    group: Option<String>,
    /// Transactional ID, or * for all IDs
    #[arg(long, value_name = "ID", group = "resource")]
    transactional_id: Option<String>,
    /// User for whom delegation tokens can be created and listed, such as User:alice, or * for all users
    #[arg(long, value_name = "PRINCIPAL", group = "resource")]
    user_principal: Option<String>,
    /// Delegation token ID, or * for all tokens
    #[arg(long, value_name = "ID", group = "resource")]
    delegation_token: Option<String>,
    /// Use the cluster as the resource
    #[arg(long, group = "resource")]
    cluster: bool,
    /// Treat the resource name as a prefix
    #[arg(long, requires = "resource", conflicts_with = "cluster")]
    prefixed: bool,
}

impl Resource {
    fn name(&self) -> Option<(ResourceKind, String)> {
        let named = [
            (ResourceKind::Topic, &self.topic),
            (ResourceKind::Group, &self.group),
            (ResourceKind::TransactionalId, &self.transactional_id),
            (ResourceKind::User, &self.user_principal),
            (ResourceKind::DelegationToken, &self.delegation_token),
        ];
        let named = named.into_iter().find_map(|(kind, name)| Some((kind, name.clone()?)));
        named.or_else(|| self.cluster.then(|| (ResourceKind::Cluster, ResourceKind::CLUSTER_NAME.to_owned())))
    }

    fn pattern(&self) -> PatternType {
        if self.prefixed { PatternType::Prefixed } else { PatternType::Literal }
    }
}

#[derive(Debug, Args)]
struct Selection {
    #[command(flatten)]
    resource: Resource,
    /// Match this principal, such as User:alice
    #[arg(long)]
    principal: Option<Principal>,
    /// Match this operation
    #[arg(long)]
    operation: Option<Operation>,
}

impl Selection {
    fn filter(&self) -> AclFilter {
        let (kind, name) = self.resource.name().unzip();
        AclFilter {
            pattern: if name.is_some() {
                AclPatternFilter::Only(self.resource.pattern())
            } else {
                AclPatternFilter::Any
            },
            kind,
            name,
            principal: self.principal.as_ref().map(Principal::to_string),
            operation: self.operation,
            ..Default::default()
        }
    }
}

#[derive(Debug, Args)]
struct Create {
    #[command(flatten)]
    resource: Resource,
    /// Principal to allow, such as User:alice, or User:* for all users (may be repeated)
    #[arg(long, value_name = "PRINCIPAL", required_unless_present = "deny")]
    allow: Vec<Principal>,
    /// Principal to deny (may be repeated)
    #[arg(long, value_name = "PRINCIPAL")]
    deny: Vec<Principal>,
    /// Operation, such as read, write, create, delete, alter, describe or all (may be repeated)
    #[arg(long = "operation", value_name = "OPERATION", required = true)]
    operations: Vec<Operation>,
    /// Apply the ACLs only to clients at this IP address
    #[arg(long, value_name = "ADDRESS", default_value = WILDCARD)]
    host: String,
}

impl Create {
    fn acls(&self) -> Result<Vec<Acl>, String> {
        let resource = self.resource.name();
        let (kind, name) = resource.ok_or("specify a resource, for example with --topic, --group or --cluster")?;

        let allowed = self.allow.iter().map(|principal| (principal, Permission::Allow));
        let grants = allowed.chain(self.deny.iter().map(|principal| (principal, Permission::Deny)));

        let mut acls = Vec::new();
        for (principal, permission) in grants {
            for operation in &self.operations {
                acls.push(Acl {
                    kind,
                    name: name.clone(),
                    pattern: self.resource.pattern(),
                    principal: principal.clone(),
                    host: self.host.clone(),
                    operation: *operation,
                    permission,
                });
            }
        }
        Ok(acls)
    }
}

impl Acls {
    pub(super) fn run(self) -> Result<(), Failure> {
        let values = self.connect.values(ConfigScope::Admin, &[])?;
        connect::run_admin(&values, async |admin, output| self.act(admin, output).await)
    }

    async fn act(&self, admin: &Admin, output: &mut Output) -> Result<(), Failure> {
        match &self.action {
            Action::List(selection) => self.show(admin.describe_acls(&selection.filter()).await?, output),
            Action::Create(create) => {
                let created = admin.create_acls(&create.acls()?).await?;
                report_results(
                    created.into_iter().map(|(acl, result)| (acl.principal.to_string(), result)).collect(),
                    |_, ()| {},
                )
            }
            Action::Delete(selection) => {
                let filter = selection.filter();
                // The default filter matches every ACL, so a command without arguments would delete them all.
                if filter == AclFilter::default() {
                    let message = "specify what to delete: a resource, --principal or --operation";
                    return Err(Failure::Message(message.to_owned()));
                }
                self.show(admin.delete_acls(&filter).await?, output)
            }
        }
    }

    fn show(&self, acls: Vec<Acl>, output: &mut Output) -> Result<(), Failure> {
        let mut table = Table::new(&[
            "principal",
            "permission",
            "operation",
            "resource_type",
            "resource_name",
            "pattern_type",
            "host",
        ]);

        for acl in acls {
            table.row([
                json!(acl.principal.to_string()),
                json!(acl.permission.name()),
                json!(acl.operation.name()),
                json!(acl.kind.name()),
                json!(acl.name),
                json!(acl.pattern.name()),
                json!(acl.host),
            ]);
        }
        table.write(output, self.json)
    }
}
