//! The settings of a cluster: ACLs, quotas, users and the defaults of topics, as far as a client may read them.
//!
//! No cluster returns passwords. So a user of a snapshot has a random one, and cannot log in until a new one is set.

use strandline_admin::Admin;
use strandline_admin::configs::Resource;
use strandline_admin::quotas::QuotaEntity;
use strandline_client::ClientError;
use strandline_metadata::plan::{self, NewScram, ScramChange};
use strandline_metadata::quotas::{QuotaChange, alter_quotas};
use strandline_metadata::records::ConfigRecord;
use strandline_metadata::{Image, MetadataRecord, ResourceType};
use strandline_protocol::Str;
use strandline_protocol::acl::AclFilter;
use strandline_security::sasl::Mechanism;

/// Kafka's number for a dynamic config of all brokers.
const OF_ALL_BROKERS: i8 = 3;

/// Returns the records that create the settings of a cluster in the metadata `image`.
///
/// # Errors
/// The cluster does not answer.
pub(super) async fn records(admin: &Admin, image: &Image) -> Result<Vec<MetadataRecord>, ClientError> {
    let mut records = plan::create_acls(image, &readable(admin.describe_acls(&AclFilter::default()).await)?);
    for (entity, limits) in readable(admin.describe_quotas(&QuotaEntity::default()).await)? {
        let change = QuotaChange {
            entity: entity.parts().map(|(kind, name)| (kind.to_owned(), name.map(str::to_owned))).collect(),
            values: limits.into_iter().map(|(key, limit)| (key, Some(limit))).collect(),
        };
        match alter_quotas(&change) {
            Ok(quotas) => records.extend(quotas),
            Err(refusal) => tracing::warn!(%refusal, "the snapshot lacks a quota of {entity}"),
        }
    }
    for (user, mechanisms) in readable(admin.describe_users(&[]).await)? {
        let changes = mechanisms?.into_iter().filter_map(|(mechanism, iterations)| {
            let mechanism = match mechanism {
                Mechanism::ScramSha256 => 1,
                Mechanism::ScramSha512 => 2,
                Mechanism::Plain | Mechanism::OauthBearer | Mechanism::Gssapi => return None,
            };
            let (salt, salted) = (rand::random::<[u8; 20]>().to_vec(), rand::random::<[u8; 32]>().to_vec());
            Some(ScramChange { user: user.clone(), mechanism, new: Some(NewScram { salt, salted, iterations }) })
        });
        // A request may change only one credential of a user.
        records.extend(changes.flat_map(|change| plan::alter_scram(image, vec![change]).1));
        tracing::info!(user, "copied a user without the password, which no cluster returns");
    }
    // A topic without a retention of its own would get a week, and lose its older records.
    for (_, configs) in readable(admin.describe_configs(&[Resource::Broker(None)], false).await)? {
        let defaults = readable(configs)?.into_iter().filter(|config| config.source == OF_ALL_BROKERS);
        records.extend(defaults.filter(|config| config.name.starts_with("log.")).map(|config| {
            MetadataRecord::Config(ConfigRecord {
                resource_type: ResourceType::Broker as i8,
                resource_name: Str::default(),
                name: Str::from(config.name),
                value: config.value.map(Str::from),
            })
        }));
    }
    Ok(records)
}

/// Returns nothing if the cluster has no such thing, or the client may not read it.
fn readable<T: Default>(response: Result<T, ClientError>) -> Result<T, ClientError> {
    match response {
        Err(ClientError::Kafka { .. } | ClientError::UnsupportedVersion { .. }) => Ok(T::default()),
        response => response,
    }
}
