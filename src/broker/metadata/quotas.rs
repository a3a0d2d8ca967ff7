//! Client quotas: limits per user, client ID or IP address, and the lookup of the limit that applies to a client.
//!
//! A quota belongs to an entity: an IP address, a user, a client ID, or a user and client ID together. Each component
//! is either a specific name or the default. The most specific entity that sets a key applies, in this order:
//!
//! ```text
//! 1  this user, this client id       4  default user, this client id        7  this client id
//! 2  this user, default client id    5  default user, default client id     8  default client id
//! 3  this user                       6  default user
//! ```

use std::collections::{BTreeMap, HashSet};
use std::net::IpAddr;

use strandline_protocol::{ErrorCode, Str};

use super::plan::{ApiError, MetadataRecordsResult};
use super::records::{ClientQuotaEntity, ClientQuotaRecord, MetadataRecord};

/// The entity type for users.
pub const USER: &str = "user";
/// The entity type for client IDs.
pub const CLIENT_ID: &str = "client-id";
/// The entity type for IP addresses. It cannot be combined with other types.
pub const IP: &str = "ip";
/// The limit for produce requests, in bytes per second.
pub const PRODUCER_BYTE_RATE: &str = "producer_byte_rate";
/// The limit for fetches, in bytes per second.
pub const CONSUMER_BYTE_RATE: &str = "consumer_byte_rate";

/// The limit on partitions created and deleted per second.
pub const CONTROLLER_MUTATION_RATE: &str = "controller_mutation_rate";
/// The limit on request handling time, as a percentage of one thread.
pub const REQUEST_PERCENTAGE: &str = "request_percentage";
/// The limit on new connections per second from one IP address.
pub const CONNECTION_CREATION_RATE: &str = "connection_creation_rate";

/// The quota keys for users and client IDs, each with whether its value must be an integer.
const CLIENT_KEYS: [(&str, bool); 4] = [
    (PRODUCER_BYTE_RATE, true),
    (CONSUMER_BYTE_RATE, true),
    (CONTROLLER_MUTATION_RATE, false),
    (REQUEST_PERCENTAGE, false),
];
/// The quota keys for IP addresses, in the same form.
const ADDRESS_KEYS: [(&str, bool); 1] = [(CONNECTION_CREATION_RATE, true)];

/// A quota entity: maps each entity type to a name, or to `None` for the default.
pub type QuotaEntity = BTreeMap<String, Option<String>>;

/// A change to one entity's quotas.
#[derive(Debug, Clone, PartialEq)]
pub struct QuotaChange {
    /// The entity, as (type, name) pairs.
    pub entity: Vec<(String, Option<String>)>,
    /// The new value for each key, or `None` to remove it.
    pub values: Vec<(String, Option<f64>)>,
}

/// The quotas of a cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClientQuotasImage {
    /// Values are stored as bit patterns, because `f64` does not implement `Eq`.
    entities: BTreeMap<QuotaEntity, BTreeMap<String, u64>>,
}

impl ClientQuotasImage {
    /// Iterates over the entities and their values.
    pub fn entities(&self) -> impl Iterator<Item = (&QuotaEntity, impl Iterator<Item = (&str, f64)>)> {
        self.entities
            .iter()
            .map(|(entity, values)| (entity, values.iter().map(|(key, value)| (key.as_str(), f64::from_bits(*value)))))
    }

    /// Returns whether no quotas are set.
    pub fn is_empty(&self) -> bool {
        self.entities.is_empty()
    }

    /// Returns the most specific entity that sets `key` for a client, and its value. Clients that match the entity with
    /// the same names share the limit.
    pub fn find(&self, key: &str, user: &str, client_id: &str) -> Option<(&QuotaEntity, f64)> {
        if self.entities.is_empty() {
            return None;
        }

        let part = |kind: &str, name: Option<&str>| (kind.to_owned(), name.map(str::to_owned));
        // In order of precedence: the exact name, the default entity (`Some(None)`), and no entity of this type.
        let users = [Some(Some(user)), Some(None), None];
        let candidates = users.into_iter().flat_map(|user| {
            [Some(Some(client_id)), Some(None), None].into_iter().map(move |client_id| (user, client_id))
        });

        candidates.filter(|names| *names != (None, None)).find_map(|(user, client_id)| {
            let user = user.map(|name| part(USER, name));
            let entity = user.into_iter().chain(client_id.map(|name| part(CLIENT_ID, name))).collect::<QuotaEntity>();
            let (entity, values) = self.entities.get_key_value(&entity)?;
            values.get(key).map(|value| (entity, f64::from_bits(*value)))
        })
    }

    /// Returns the connections-per-second limit for `address`, or `None` if it is unlimited.
    pub fn connection_rate(&self, address: IpAddr) -> Option<f64> {
        if self.entities.is_empty() {
            return None;
        }
        let find = |name: Option<String>| {
            let values = self.entities.get(&QuotaEntity::from([(IP.to_owned(), name)]))?;
            values.get(CONNECTION_CREATION_RATE).map(|value| f64::from_bits(*value))
        };
        find(Some(address.to_canonical().to_string())).or_else(|| find(None))
    }

    /// Applies a record.
    pub(super) fn apply(&mut self, record: &ClientQuotaRecord) {
        let part = |part: &ClientQuotaEntity| {
            (part.entity_type.to_string(), part.entity_name.as_ref().map(|name| name.to_string()))
        };
        let entity: QuotaEntity = record.entity.iter().map(part).collect();

        if !record.remove {
            self.entities.entry(entity).or_default().insert(record.key.to_string(), record.value.to_bits());
            return;
        }
        if let Some(values) = self.entities.get_mut(&entity) {
            values.remove(record.key.as_str());
            if values.is_empty() {
                self.entities.remove(&entity);
            }
        }
    }

    /// Returns the records that create these quotas.
    pub(super) fn records(&self) -> impl Iterator<Item = MetadataRecord> {
        self.entities().flat_map(|(entity, values)| values.map(|(key, value)| record(entity, key, Some(value))))
    }
}

fn record(entity: &QuotaEntity, key: &str, value: Option<f64>) -> MetadataRecord {
    let part = |(kind, name): (&String, &Option<String>)| ClientQuotaEntity {
        entity_type: Str::from(kind.as_str()),
        entity_name: name.as_deref().map(Str::from),
    };
    MetadataRecord::ClientQuota(ClientQuotaRecord {
        entity: entity.iter().map(part).collect(),
        key: Str::from(key),
        value: value.unwrap_or_default(),
        remove: value.is_none(),
    })
}

/// Validates a quota change and returns its records.
///
/// # Errors
/// INVALID_REQUEST for an unknown entity or key, or a value that is not positive.
pub fn alter_quotas(change: &QuotaChange) -> MetadataRecordsResult {
    let reject = |message: String| Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    let mut entity: QuotaEntity = change.entity.iter().cloned().collect();
    if entity.is_empty() || entity.len() != change.entity.len() {
        return reject("the entity of a quota must have a user, a client-id, one of each, or an ip".to_owned());
    }

    if let Some(kind) = entity.keys().find(|kind| ![USER, CLIENT_ID, IP].contains(&kind.as_str())) {
        return reject(format!("the entity of a quota has the type {kind:?}: it must be {USER}, {CLIENT_ID} or {IP}"));
    }
    if let Some((kind, _)) = entity.iter().find(|(_, name)| name.as_deref() == Some("")) {
        return reject(format!("the {kind} of a quota is empty: it must have a name, or be the default without one"));
    }
    if entity.contains_key(IP) && entity.len() > 1 {
        return reject(format!("the entity of a quota has an {IP} and another type: an {IP} must be alone"));
    }

    let keys = if entity.contains_key(IP) { &ADDRESS_KEYS[..] } else { &CLIENT_KEYS[..] };
    if let Some(Some(name)) = entity.get_mut(IP) {
        match name.parse::<IpAddr>() {
            // Normalize the address, which can be written in several ways.
            Ok(address) => *name = address.to_canonical().to_string(),
            Err(_) => return reject(format!("the {IP} of a quota is {name:?}: it must be an address like 192.0.2.1")),
        }
    }

    let mut changed = HashSet::new();
    let mut records = Vec::new();
    for (key, value) in &change.values {
        let Some((_, is_whole)) = keys.iter().find(|(name, _)| name == key) else {
            let kinds = entity.keys().map(String::as_str).collect::<Vec<_>>().join(" and ");
            return reject(format!("{key:?} is not a quota of an entity with {kinds}: it must be {}", names(keys)));
        };
        if let Some(value) = value.filter(|value| !is_valid(*value, *is_whole)) {
            let number = if *is_whole { "whole number" } else { "number" };
            return reject(format!("{key} is {value}: it must be a {number} above 0"));
        }

        if !changed.insert(key) {
            return reject(format!("{key} is changed twice for one entity"));
        }
        records.push(record(&entity, key, *value));
    }
    Ok(records)
}

fn names(keys: &[(&str, bool)]) -> String {
    keys.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(" or ")
}

fn is_valid(value: f64, is_whole: bool) -> bool {
    value > 0.0 && value.is_finite() && (!is_whole || value.fract() == 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(quotas: &mut ClientQuotasImage, entity: &[(&str, Option<&str>)], rate: Option<f64>) {
        let entity = entity.iter().map(|(kind, name)| ((*kind).to_owned(), name.map(str::to_owned))).collect();
        let change = QuotaChange { entity, values: vec![(PRODUCER_BYTE_RATE.to_owned(), rate)] };
        for record in alter_quotas(&change).unwrap() {
            let MetadataRecord::ClientQuota(record) = record else { panic!() };
            quotas.apply(&record);
        }
    }

    #[test]
    fn most_specific_entity_applies() {
        let all = [
            vec![(CLIENT_ID, None)],
            vec![(CLIENT_ID, Some("c"))],
            vec![(USER, None)],
            vec![(USER, None), (CLIENT_ID, None)],
            vec![(USER, None), (CLIENT_ID, Some("c"))],
            vec![(USER, Some("u"))],
            vec![(USER, Some("u")), (CLIENT_ID, None)],
            vec![(USER, Some("u")), (CLIENT_ID, Some("c"))],
        ];
        let mut quotas = ClientQuotasImage::default();
        assert_eq!(quotas.find(PRODUCER_BYTE_RATE, "u", "c"), None);
        for (rate, entity) in (1..).zip(&all) {
            set(&mut quotas, entity, Some(f64::from(rate)));
            assert_eq!(quotas.find(PRODUCER_BYTE_RATE, "u", "c").unwrap().1, f64::from(rate));
        }
        assert_eq!(quotas.find(PRODUCER_BYTE_RATE, "u", "other").unwrap().1, 7.0);
        assert_eq!(quotas.find(PRODUCER_BYTE_RATE, "other", "c").unwrap().1, 5.0);
        assert_eq!(quotas.find(CONSUMER_BYTE_RATE, "u", "c"), None);
        let mut again = ClientQuotasImage::default();
        for record in quotas.records() {
            let MetadataRecord::ClientQuota(record) = record else { panic!() };
            again.apply(&record);
        }
        assert_eq!(again, quotas);
        for entity in &all {
            set(&mut quotas, entity, None);
        }
        assert_eq!(quotas, ClientQuotasImage::default());
    }

    #[test]
    fn an_address_has_its_own_limit_or_the_default() {
        let mut quotas = ClientQuotasImage::default();
        let mut set = |name: Option<&str>, rate| {
            let entity = vec![(IP.to_owned(), name.map(str::to_owned))];
            let key = CONNECTION_CREATION_RATE.to_owned();
            for record in alter_quotas(&QuotaChange { entity, values: vec![(key, Some(rate))] }).unwrap() {
                let MetadataRecord::ClientQuota(record) = record else { panic!() };
                quotas.apply(&record);
            }
        };
        set(None, 5.0);
        set(Some("0:0::1"), 7.0);
        let rate = |address: &str| quotas.connection_rate(address.parse().unwrap());
        assert_eq!((rate("::1"), rate("127.0.0.1")), (Some(7.0), Some(5.0)));
    }

    #[test]
    fn invalid_quota_changes_are_rejected() {
        let alter = |entity: &[(&str, Option<&str>)], key: &str, value: f64| {
            let entity = entity.iter().map(|(kind, name)| ((*kind).to_owned(), name.map(str::to_owned))).collect();
            alter_quotas(&QuotaChange { entity, values: vec![(key.to_owned(), Some(value))] }).unwrap_err().message
        };
        let user = [(USER, None)];
        assert!(alter(&[], PRODUCER_BYTE_RATE, 1.0).contains("must have a user"));
        assert!(alter(&[("host", None)], PRODUCER_BYTE_RATE, 1.0).contains("must be user, client-id or ip"));
        assert!(alter(&[(IP, None)], PRODUCER_BYTE_RATE, 1.0).contains("must be connection_creation_rate"));
        assert!(alter(&[(IP, None), (USER, None)], CONNECTION_CREATION_RATE, 1.0).contains("must be alone"));
        for kind in [USER, CLIENT_ID, IP] {
            assert!(alter(&[(kind, Some(""))], PRODUCER_BYTE_RATE, 1.0).contains("is empty"));
        }
        assert!(alter(&[(IP, Some("home"))], CONNECTION_CREATION_RATE, 1.0).contains("an address like"));
        assert!(alter(&user, CONNECTION_CREATION_RATE, 1.0).contains("is not a quota of an entity with user"));
        assert!(alter(&user, PRODUCER_BYTE_RATE, 0.0).contains("a whole number above 0"));
        assert!(alter(&user, PRODUCER_BYTE_RATE, f64::NAN).contains("a whole number above 0"));
        assert!(alter(&user, CONTROLLER_MUTATION_RATE, f64::INFINITY).contains("must be a number above 0"));
        assert!(alter(&user, "byte_rate", 50.0).contains("is not a quota"));
    }
}
