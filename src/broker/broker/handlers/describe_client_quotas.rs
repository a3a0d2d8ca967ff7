//! DescribeClientQuotas (key 48): returns the quotas of the entities that match a filter.
//!
//! Versions 0-1 are served; 1 is flexible.
//!
//! Rules
//!   components   an entity must match all components. Match types: 0 the given name, 1 the default entity, 2 any.
//!                Only match type 0 takes a name
//!   types        user, client-id or both, or ip alone, each at most once: otherwise INVALID_REQUEST. Any other type
//!                gets UNSUPPORTED_VERSION
//!   strict       omits entities that have additional types

use std::collections::BTreeSet;

use strandline_metadata::ApiError;
use strandline_metadata::quotas::{CLIENT_ID, IP, QuotaEntity, USER};
use strandline_protocol::messages::describe_client_quotas::{
    ComponentData, DescribeClientQuotasRequest, DescribeClientQuotasResponse, EntityData, EntryData, ValueData,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _context: &RequestContext,
    request: DescribeClientQuotasRequest,
) -> ApiHandlerOutcome<DescribeClientQuotasResponse> {
    if let Err(refusal) = check(&request.components) {
        return ApiHandlerOutcome::Reply(DescribeClientQuotasResponse {
            error_code: refusal.code,
            error_message: Some(Str::from(refusal.message)),
            ..Default::default()
        });
    }

    let entries = metadata.read(|image| {
        let selected = image.quotas().entities().filter(|(entity, _)| selects(&request, entity));
        let entries = selected.map(|(entity, values)| {
            let values = values.map(|(key, value)| ValueData { key: Str::from(key), value }).collect();
            EntryData { entity: describe(entity), values }
        });
        entries.collect()
    });
    ApiHandlerOutcome::Reply(DescribeClientQuotasResponse { entries: Some(entries), ..Default::default() })
}

fn check(components: &[ComponentData]) -> Result<(), ApiError> {
    let invalid = |message| Err(ApiError::new(ErrorCode::INVALID_REQUEST, message));
    let mut kinds = BTreeSet::new();
    for ComponentData { entity_type: kind, match_type, match_name } in components {
        if kind.is_empty() || !kinds.insert(kind.as_str()) {
            return invalid(format!("the filter has the entity type {kind:?}: it must have each type once"));
        }
        if ![USER, CLIENT_ID, IP].contains(&kind.as_str()) {
            let message = format!("the filter has the entity type {kind:?}: it must be {USER}, {CLIENT_ID} or {IP}");
            return Err(ApiError::new(ErrorCode::UNSUPPORTED_VERSION, message));
        }

        // Match type 0 selects the given name, 1 the default entity, and 2 any entity.
        match (match_type, match_name) {
            (0, Some(_)) | (1 | 2, None) => {}
            (0, None) => return invalid(format!("the filter of {kind} has match type 0: it must have a name")),
            (1 | 2, Some(_)) => {
                return invalid(format!("the filter of {kind} has match type {match_type}: it must have no name"));
            }
            _ => return invalid(format!("the match type of {kind} is {match_type}: it must be 0, 1 or 2")),
        }
    }

    if kinds.contains(IP) && kinds.len() > 1 {
        return invalid(format!("the filter has {IP} and another entity type: {IP} must be alone"));
    }
    Ok(())
}

fn selects(request: &DescribeClientQuotasRequest, entity: &QuotaEntity) -> bool {
    let is_matched = |component: &ComponentData| match entity.get(component.entity_type.as_str()) {
        None => false,
        Some(name) => match component.match_type {
            0 => name.is_some() && name.as_deref() == component.match_name.as_deref(),
            1 => name.is_none(),
            _ => true,
        },
    };
    request.components.iter().all(is_matched) && (!request.strict || entity.len() == request.components.len())
}

fn describe(entity: &QuotaEntity) -> Vec<EntityData> {
    let part = |(kind, name): (&String, &Option<String>)| EntityData {
        entity_type: Str::from(kind.as_str()),
        entity_name: name.as_deref().map(Str::from),
    };
    entity.iter().map(part).collect()
}
