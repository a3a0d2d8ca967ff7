//! Describes and alters the quotas of users, client ids and IP addresses.

use strandline_connection::Result;
use strandline_protocol::messages::alter_client_quotas::{AlterClientQuotasRequest, EntityData, EntryData, OpData};
use strandline_protocol::messages::describe_client_quotas::{ComponentData, DescribeClientQuotasRequest};
use strandline_protocol::{ApiKey, Str};

use super::{Admin, item_result, missing_item_error};

/// Kafka's name for the default entity, whose quotas apply wherever no specific quota is set.
pub const DEFAULT: &str = "<default>";

/// The target of a quota: a user, a client id, a combination of both, or an IP address. [`DEFAULT`] matches every name
/// that has no quota of its own.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct QuotaEntity {
    /// A username.
    pub user: Option<String>,
    /// A client id.
    pub client_id: Option<String>,
    /// An IP address.
    pub ip: Option<String>,
}

impl QuotaEntity {
    /// Returns the entity's components as `(entity type, name)`. The name is `None` for the default entity.
    pub fn parts(&self) -> impl Iterator<Item = (&'static str, Option<&str>)> {
        let parts = [("user", &self.user), ("client-id", &self.client_id), ("ip", &self.ip)];
        parts.into_iter().filter_map(|(kind, name)| {
            let name = name.as_deref()?;
            Some((kind, (name != DEFAULT).then_some(name)))
        })
    }
}

impl std::fmt::Display for QuotaEntity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = self.parts().map(|(kind, name)| format!("{kind} {}", name.unwrap_or(DEFAULT)));
        f.write_str(&parts.collect::<Vec<_>>().join(", "))
    }
}

/// An entity's limits, keyed by Kafka's quota names such as `producer_byte_rate`.
pub type QuotaLimits = Vec<(String, f64)>;

impl Admin {
    /// Returns the entities that have quotas, filtered by the components set in `wanted`.
    ///
    /// # Errors
    /// CLUSTER_AUTHORIZATION_FAILED without DESCRIBE_CONFIGS on the cluster.
    pub async fn describe_quotas(&self, wanted: &QuotaEntity) -> Result<Vec<(QuotaEntity, QuotaLimits)>> {
        let component = |(kind, name): (&'static str, Option<&str>)| ComponentData {
            entity_type: Str::from_static(kind),
            // In the protocol, 0 matches the exact name, and 1 matches the default entity.
            match_type: if name.is_some() { 0 } else { 1 },
            match_name: name.map(Str::from),
        };
        let request =
            DescribeClientQuotasRequest { components: wanted.parts().map(component).collect(), strict: false };

        let response = self.call_until(&request, |response| Some(response.error_code)).await?;
        let context = || "describe quotas".to_owned();
        item_result(ApiKey::DescribeClientQuotas, response.error_code, response.error_message.as_ref(), context, ())?;

        let quotas = response.entries.unwrap_or_default().into_iter().map(|entry| {
            let name = |kind: &str| {
                let part = entry.entity.iter().find(|part| *part.entity_type == *kind)?;
                Some(part.entity_name.as_ref().map_or_else(|| DEFAULT.to_owned(), ToString::to_string))
            };
            let entity = QuotaEntity { user: name("user"), client_id: name("client-id"), ip: name("ip") };
            (entity, entry.values.iter().map(|value| (value.key.to_string(), value.value)).collect())
        });
        Ok(quotas.collect())
    }

    /// Alters an entity's quotas. Each listed limit is set to its value, or removed if the value is `None`. Other
    /// limits are unchanged.
    ///
    /// # Errors
    /// CLUSTER_AUTHORIZATION_FAILED without ALTER_CONFIGS on the cluster; INVALID_REQUEST for an unknown limit or a
    /// value that is not positive.
    pub async fn alter_quotas(&self, entity: &QuotaEntity, limits: &[(String, Option<f64>)]) -> Result<()> {
        let validate_only = false;
        self.alter_or_validate_quotas(entity, limits, validate_only).await
    }

    /// Like [`Admin::alter_quotas`], but only validates the changes if `validate_only` is set.
    ///
    /// # Errors
    /// The errors of [`Admin::alter_quotas`].
    pub async fn alter_or_validate_quotas(
        &self,
        entity: &QuotaEntity,
        limits: &[(String, Option<f64>)],
        validate_only: bool,
    ) -> Result<()> {
        let part = |(kind, name): (&'static str, Option<&str>)| EntityData {
            entity_type: Str::from_static(kind),
            entity_name: name.map(Str::from),
        };
        let change = |(key, value): &(String, Option<f64>)| OpData {
            key: Str::from(key.as_str()),
            value: value.unwrap_or_default(),
            remove: value.is_none(),
        };
        let entry = EntryData { entity: entity.parts().map(part).collect(), ops: limits.iter().map(change).collect() };
        let request = AlterClientQuotasRequest { entries: vec![entry], validate_only };

        let response =
            self.call_until(&request, |response| response.entries.first().map(|entry| entry.error_code)).await?;
        let context = || format!("alter the quotas of {entity}");
        let result = response.entries.into_iter().next().ok_or_else(|| missing_item_error(context()))?;
        item_result(ApiKey::AlterClientQuotas, result.error_code, result.error_message.as_ref(), context, ())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_default_entity_has_no_name() {
        let entity = QuotaEntity { user: Some("alice".to_owned()), client_id: Some(DEFAULT.to_owned()), ip: None };
        assert_eq!(entity.parts().collect::<Vec<_>>(), [("user", Some("alice")), ("client-id", None)]);
        assert_eq!(entity.to_string(), "user alice, client-id <default>");
    }
}
