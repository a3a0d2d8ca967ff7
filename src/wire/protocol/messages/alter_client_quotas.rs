//! AlterClientQuotas (key 49): sets and removes the quotas of clients (KIP-546).
//!
//! Versions 0-1; 1 is flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The quota changes to apply.
    AlterClientQuotasRequest (request of AlterClientQuotas, answered by AlterClientQuotasResponse) {
        entries: Vec<EntryData>,
        validate_only: bool,
    }

    /// The changes for one entity.
    EntryData {
        entity: Vec<EntityData>,
        ops: Vec<OpData>,
    }

    /// One component of a quota entity: an entity type and a name.
    EntityData {
        /// `user`, `client-id` or `ip`.
        entity_type: Str,
        /// Null for the default entity of this type.
        entity_name: Option<Str>,
    }

    /// A quota to set or to remove.
    OpData {
        key: Str,
        value: f64,
        remove: bool,
    }

    /// The result for each entity.
    AlterClientQuotasResponse (response of AlterClientQuotas) {
        throttle_time_ms: i32,
        entries: Vec<EntryResult>,
    }

    /// The result for one entity.
    EntryResult {
        error_code: ErrorCode,
        error_message: Option<Str>,
        entity: Vec<EntityData>,
    }
}
