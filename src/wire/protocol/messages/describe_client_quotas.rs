//! DescribeClientQuotas (key 48): returns the quotas of the entities that a filter selects (KIP-546).
//!
//! Versions 0-1; 1 is flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The filter. An entity must match all components.
    DescribeClientQuotasRequest (request of DescribeClientQuotas, answered by DescribeClientQuotasResponse) {
        components: Vec<ComponentData>,
        /// Whether an entity may have no other types than these.
        strict: bool,
    }

    /// What an entity must have for one type.
    ComponentData {
        /// `user`, `client-id` or `ip`.
        entity_type: Str,
        /// 0 the name in `match_name`, 1 the default, 2 either.
        match_type: i8,
        match_name: Option<Str>,
    }

    /// The entities and their quotas.
    DescribeClientQuotasResponse (response of DescribeClientQuotas) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        /// Null with an error.
        entries: Option<Vec<EntryData>>,
    }

    /// One entity.
    EntryData {
        entity: Vec<EntityData>,
        values: Vec<ValueData>,
    }

    /// One type of an entity.
    EntityData {
        entity_type: Str,
        /// Null for the default.
        entity_name: Option<Str>,
    }

    /// One quota.
    ValueData {
        key: Str,
        value: f64,
    }
}
