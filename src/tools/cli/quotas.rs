//! `strandline quotas`: lists, sets and removes the quotas of users, client ids and addresses.

use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;
use strandline_admin::Admin;
use strandline_admin::quotas::{DEFAULT, QuotaEntity};
use strandline_config::ConfigScope;

use super::Failure;
use super::connect::{self, Connect};
use super::output::Output;
use super::table::Table;

#[derive(Debug, Args)]
#[command(after_help = "Example: strandline quotas set --user alice --producer-byte-rate 1048576\n         \
                        strandline quotas delete --user alice")]
pub(super) struct Quotas {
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
    /// List quotas, optionally filtered by user, client ID or IP address
    List(Entity),
    /// Set the given limits, leaving the others unchanged
    #[command(group = ArgGroup::new("limits").required(true).multiple(true))]
    Set {
        #[command(flatten)]
        entity: Entity,
        /// Maximum produce throughput, in bytes per second per broker
        #[arg(long, value_name = "BYTES", value_parser = super::connect::parse_size::<f64>, group = "limits")]
        producer_byte_rate: Option<f64>,
        /// Maximum fetch throughput, in bytes per second per broker
        #[arg(long, value_name = "BYTES", value_parser = super::connect::parse_size::<f64>, group = "limits")]
        consumer_byte_rate: Option<f64>,
        /// Maximum request handling time per broker, as a percentage of one thread
        #[arg(long, value_name = "PERCENT", group = "limits")]
        request_percentage: Option<f64>,
        /// Maximum number of partitions created or deleted per second
        #[arg(long, value_name = "PARTITIONS", group = "limits")]
        controller_mutation_rate: Option<f64>,
        /// Maximum number of new connections from an IP address, per second per broker
        #[arg(long, value_name = "CONNECTIONS", group = "limits")]
        connection_creation_rate: Option<f64>,
    },
    /// Remove limits
    Delete {
        #[command(flatten)]
        entity: Entity,
        /// Limits to remove, such as producer_byte_rate [default: all]
        #[arg(value_name = "LIMIT")]
        limits: Vec<String>,
    },
}

/// What a quota is for.
#[derive(Debug, Args)]
struct Entity {
    /// User that the quota applies to
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
    /// Select the default quota for users
    #[arg(long, conflicts_with = "user")]
    user_defaults: bool,
    /// Client ID that the quota applies to
    #[arg(long, value_name = "ID", alias = "client")]
    client_id: Option<String>,
    /// Select the default quota for client IDs
    #[arg(long, conflicts_with = "client_id")]
    client_defaults: bool,
    /// IP address that the quota applies to
    #[arg(long, value_name = "ADDRESS", conflicts_with_all = ["user", "user_defaults", "client_id", "client_defaults"])]
    ip: Option<String>,
    /// Select the default quota for IP addresses
    #[arg(long, conflicts_with_all = ["ip", "user", "user_defaults", "client_id", "client_defaults"])]
    ip_defaults: bool,
}

impl Entity {
    fn quota(&self) -> QuotaEntity {
        let part =
            |name: &Option<String>, is_default: bool| name.clone().or_else(|| is_default.then(|| DEFAULT.to_owned()));
        QuotaEntity {
            user: part(&self.user, self.user_defaults),
            client_id: part(&self.client_id, self.client_defaults),
            ip: part(&self.ip, self.ip_defaults),
        }
    }

    /// Returns the entity to change.
    fn required_entity(&self) -> Result<QuotaEntity, Failure> {
        let entity = self.quota();
        if entity == QuotaEntity::default() {
            let message = "specify a quota entity: --user, --client-id or --ip, or the defaults with --user-defaults, \
                 --client-defaults or --ip-defaults";
            return Err(Failure::Message(message.to_owned()));
        }
        Ok(entity)
    }
}

impl Quotas {
    pub(super) fn run(self) -> Result<(), Failure> {
        let values = self.connect.values(ConfigScope::Admin, &[])?;
        connect::run_admin(&values, async |admin, _| self.act(admin).await)
    }

    async fn act(&self, admin: &Admin) -> Result<(), Failure> {
        match &self.action {
            Action::List(entity) => {
                let mut table = Table::new(&["user", "client_id", "ip", "limit", "value"]);
                for (entity, limits) in admin.describe_quotas(&entity.quota()).await? {
                    for (limit, value) in limits {
                        table.row([
                            json!(entity.user),
                            json!(entity.client_id),
                            json!(entity.ip),
                            json!(limit),
                            json!(value),
                        ]);
                    }
                }

                let mut output = Output::stdout();
                table.write(&mut output, self.json)?;
                output.flush()
            }
            Action::Set {
                entity,
                producer_byte_rate,
                consumer_byte_rate,
                request_percentage,
                controller_mutation_rate,
                connection_creation_rate,
            } => {
                let limits = [
                    ("producer_byte_rate", producer_byte_rate),
                    ("consumer_byte_rate", consumer_byte_rate),
                    ("request_percentage", request_percentage),
                    ("controller_mutation_rate", controller_mutation_rate),
                    ("connection_creation_rate", connection_creation_rate),
                ];

                let changes = limits.into_iter().filter(|(_, value)| value.is_some());
                let changes: Vec<_> = changes.map(|(name, value)| (name.to_owned(), *value)).collect();
                Ok(admin.alter_quotas(&entity.required_entity()?, &changes).await?)
            }
            Action::Delete { entity, limits } => {
                let entity = entity.required_entity()?;
                let mut removed: Vec<_> = limits.iter().map(|limit| (limit.replace('-', "_"), None)).collect();
                // If no limit is named, remove all of the entity's limits. A value of `None` removes a limit.
                if removed.is_empty() {
                    let existing =
                        admin.describe_quotas(&entity).await?.into_iter().find(|(other, _)| *other == entity);
                    let Some((_, limits)) = existing else {
                        return Err(Failure::Message(format!("{entity} has no quotas")));
                    };
                    removed = limits.into_iter().map(|(limit, _)| (limit, None)).collect();
                }
                Ok(admin.alter_quotas(&entity, &removed).await?)
            }
        }
    }
}
