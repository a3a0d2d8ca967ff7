//! Reads a cluster's ACLs, quotas, users and topic defaults for a snapshot. Anything that cannot be copied is reported
//! in a note.
//!
//! Clusters never expose passwords. Each user in a snapshot therefore gets a random password, and cannot log in until a
//! new one is set.

use std::collections::BTreeSet;

use strandline_admin::Admin;
use strandline_admin::configs::{ConfigEntry, ConfigResource};
use strandline_admin::quotas::QuotaEntity;
use strandline_client::ClientError;
use strandline_common::ids::Uuid;
use strandline_common::random;
use strandline_metadata::plan::{self, NewScramCredential, ScramCredentialChange};
use strandline_metadata::quotas::{QuotaChange, alter_quotas};
use strandline_metadata::records::ConfigRecord;
use strandline_metadata::{MetadataImage, MetadataRecord, ResourceType};
use strandline_protocol::acl::{Acl, AclFilter, ResourceKind};
use strandline_protocol::{ErrorCode, Str};
use strandline_security::sasl::SaslMechanism;

/// Kafka's config source codes for a dynamic per-broker config, and for a dynamic cluster-wide default.
const DYNAMIC_BROKER_CONFIG: i8 = 2;
const DYNAMIC_DEFAULT_BROKER_CONFIG: i8 = 3;

/// A cluster's ACLs, quotas, users and topic defaults.
#[derive(Debug, Default)]
pub(super) struct Access {
    /// The metadata records that recreate these settings.
    pub(super) records: Vec<MetadataRecord>,
    /// A message for each item that is omitted.
    pub(super) notes: Vec<String>,
}

/// Joins names with commas, for use in a message.
pub(super) fn listed<S: AsRef<str>>(names: impl IntoIterator<Item = S>) -> String {
    names.into_iter().map(|name| name.as_ref().to_owned()).collect::<Vec<_>>().join(", ")
}

impl Access {
    /// Reads the settings that belong with the metadata `image`. `is_whole` is set if the snapshot should contain all
    /// topics.
    ///
    /// # Errors
    /// Fails if the cluster does not respond.
    pub(super) async fn read(admin: &Admin, image: &MetadataImage, is_whole: bool) -> Result<Access, ClientError> {
        let mut access = Access::default();
        access.add_acls(admin, image, is_whole).await?;
        access.add_quotas(admin).await?;
        access.add_users(admin, image).await?;
        access.add_broker_configs(admin).await?;

        // Ignore errors: only an authenticated client can own or describe tokens.
        if admin.describe_delegation_tokens(None).await.is_ok_and(|tokens| !tokens.is_empty()) {
            access.notes.push("the snapshot does not include delegation tokens: create new ones".to_owned());
        }
        Ok(access)
    }

    /// Unwraps a response. If the cluster rejected the request, adds a note about `what` and returns `None`.
    fn unless_refused<T>(&mut self, what: &str, response: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
        match response {
            Err(error @ (ClientError::Kafka { .. } | ClientError::UnsupportedVersion { .. })) => {
                self.notes.push(format!("the snapshot does not include {what}: {error}"));
                Ok(None)
            }
            response => response.map(Some),
        }
    }

    /// Copies the ACLs. `is_whole` is set if the snapshot covers all topics.
    async fn add_acls(&mut self, admin: &Admin, image: &MetadataImage, is_whole: bool) -> Result<(), ClientError> {
        let response = admin.describe_acls(&AclFilter::default()).await;
        if response.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::SECURITY_DISABLED)) {
            return Ok(());
        }

        // Brokers silently omit resources that the client may not describe, and only the ACLs reveal that.
        let Some(acls) = self.unless_refused("ACLs", response)? else {
            let hidden = if is_whole { "topics and groups" } else { "groups" };
            self.notes.push(format!(
                "the snapshot may be missing {hidden} that this client cannot describe: checking requires Describe \
                 permission on the cluster"
            ));
            return Ok(());
        };

        if is_whole && let Some(hidden) = hidden_topics(admin, &acls).await? {
            self.notes.push(format!(
                "the snapshot may be missing topics, because this client is not authorized to describe {hidden}"
            ));
        }

        self.records.extend(plan::create_acls(image, &acls));
        Ok(())
    }

    async fn add_quotas(&mut self, admin: &Admin) -> Result<(), ClientError> {
        let response = admin.describe_quotas(&QuotaEntity::default()).await;
        for (entity, limits) in self.unless_refused("quotas", response)?.unwrap_or_default() {
            let change = QuotaChange {
                entity: entity.parts().map(|(kind, name)| (kind.to_owned(), name.map(str::to_owned))).collect(),
                values: limits.into_iter().map(|(key, limit)| (key, Some(limit))).collect(),
            };
            match alter_quotas(&change) {
                Ok(quotas) => self.records.extend(quotas),
                Err(refusal) => {
                    self.notes.push(format!("the snapshot does not include a quota for {entity}: {refusal}"))
                }
            }
        }
        Ok(())
    }

    async fn add_users(&mut self, admin: &Admin, image: &MetadataImage) -> Result<(), ClientError> {
        let users = self.unless_refused("users", admin.describe_users(&[]).await)?.unwrap_or_default();
        if !users.is_empty() {
            self.notes.push(format!(
                "the snapshot does not include the passwords of {}, because clusters never expose them: these users \
                 cannot log in until they get new ones. `strandline restore --add-scram` sets the administrator and \
                 broker passwords",
                listed(users.iter().map(|(user, _)| user))
            ));
        }

        for (user, mechanisms) in users {
            let changes = mechanisms?.into_iter().filter_map(|(mechanism, iterations)| {
                // These are the mechanism ids in Kafka's protocol.
                let mechanism = match mechanism {
                    SaslMechanism::ScramSha256 => 1,
                    SaslMechanism::ScramSha512 => 2,
                    SaslMechanism::Plain | SaslMechanism::OauthBearer | SaslMechanism::Gssapi => return None,
                };
                // A random credential preserves the user and its mechanism, but matches no password.
                let salt = random::bytes::<20>().to_vec();
                let salted_password = random::bytes::<32>().to_vec();
                Some(ScramCredentialChange {
                    user: user.clone(),
                    mechanism,
                    new: Some(NewScramCredential { salt, salted_password, iterations }),
                })
            });
            // A request may change only one credential per user.
            self.records.extend(changes.flat_map(|change| plan::alter_scram(image, vec![change]).1));
        }
        Ok(())
    }

    /// Copies the broker configs that are topic defaults. Other broker configs may be specific to the original machines.
    async fn add_broker_configs(&mut self, admin: &Admin) -> Result<(), ClientError> {
        let brokers = admin.describe_cluster().await?.brokers.into_iter().map(|broker| Some(broker.id));
        // `Broker(None)` holds the cluster-wide defaults, which are the only configs that are copied.
        let resources: Vec<ConfigResource> = [None].into_iter().chain(brokers).map(ConfigResource::Broker).collect();
        let response = admin.describe_configs(&resources).await;
        let response = response.and_then(|per_resource| per_resource.into_iter().map(|(_, configs)| configs).collect());
        let per_resource: Vec<Vec<_>> = self.unless_refused("dynamic broker configs", response)?.unwrap_or_default();

        let mut left_out = BTreeSet::new();
        for (resource, configs) in resources.iter().zip(per_resource) {
            if *resource != ConfigResource::Broker(None) {
                left_out.extend(configs.into_iter().filter(is_lost).map(|config| config.name));
                continue;
            }
            for config in configs.into_iter().filter(is_copied) {
                self.records.push(MetadataRecord::Config(ConfigRecord {
                    resource_type: ResourceType::Broker as i8,
                    resource_name: Str::default(),
                    name: Str::from(config.name),
                    value: config.value.map(Str::from),
                }));
            }
        }

        if !left_out.is_empty() {
            let note = format!("the snapshot does not include these dynamic broker configs: {}", listed(left_out));
            self.notes.push(note);
        }
        Ok(())
    }
}

/// Returns whether a broker config is a dynamic cluster-wide topic default, which the snapshot copies.
fn is_copied(config: &ConfigEntry) -> bool {
    config.source == DYNAMIC_DEFAULT_BROKER_CONFIG
        && (config.name.starts_with("log.") || config.name == "min.insync.replicas")
}

/// Returns whether a config would have a different value after a restore onto a broker with the same static properties.
fn is_lost(config: &ConfigEntry) -> bool {
    let is_dynamic = |source: i8| [DYNAMIC_BROKER_CONFIG, DYNAMIC_DEFAULT_BROKER_CONFIG].contains(&source);
    let static_value = config.synonyms.iter().find(|synonym| !is_dynamic(synonym.source));
    let is_same = static_value.is_some_and(|synonym| synonym.value.is_some() && synonym.value == config.value);
    is_dynamic(config.source) && !is_copied(config) && !is_same
}

/// Returns the topics that this client may not describe, formatted for a message. Probes each topic name that appears
/// in an ACL, plus one random name that appears in none.
async fn hidden_topics(admin: &Admin, acls: &[Acl]) -> Result<Option<String>, ClientError> {
    let unnamed = format!("strandline-{}", Uuid::random());
    let named = acls.iter().filter(|acl| acl.kind == ResourceKind::Topic && acl.name != "*");
    let names: BTreeSet<String> = named.map(|acl| acl.name.clone()).chain([unnamed.clone()]).collect();

    let mut denied = admin.describe_topics(&Vec::from_iter(names)).await?;
    denied.retain(|(_, topic)| {
        topic.as_ref().is_err_and(|error| error.code() == Some(ErrorCode::TOPIC_AUTHORIZATION_FAILED))
    });
    let names = denied.iter().map(|(name, _)| if *name == unnamed { "topics that no ACL names" } else { name });
    Ok((!denied.is_empty()).then(|| listed(names)))
}
