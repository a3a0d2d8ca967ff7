//! DescribeClientQuotas (key 48): returns the quotas of the entities that match a filter (KIP-546).
//!
//! Versions 0-1; 1 is flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The filter. An entity must match all components.
    DescribeClientQuotasRequest (request of DescribeClientQuotas, answered by DescribeClientQuotasResponse) {
        components: Vec<ComponentData>,
        /// Whether to exclude entities that also have entity types not listed in `components`.
        strict: bool,
    }

    /// The filter condition for one entity type.
    ComponentData {
        /// `user`, `client-id` or `ip`.
        entity_type: Str,
        /// 0 matches the name in `match_name`, 1 matches the default entity, and 2 matches any name or the default.
        match_type: i8,
        match_name: Option<Str>,
    }

    /// The entities and their quotas.
    DescribeClientQuotasResponse (response of DescribeClientQuotas) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        /// Null if the request failed.
        entries: Option<Vec<EntryData>>,
    }

    /// One entity.
    EntryData {
        entity: Vec<EntityData>,
        values: Vec<ValueData>,
    }

    /// One component of a quota entity: an entity type and a name.
    EntityData {
        entity_type: Str,
        /// Null for the default entity of this type.
        entity_name: Option<Str>,
    }

    /// One quota.
    ValueData {
        key: Str,
        value: f64,
    }
}
