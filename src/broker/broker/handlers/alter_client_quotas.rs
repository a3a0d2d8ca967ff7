//! AlterClientQuotas (key 49): sets and removes client quotas.
//!
//! Versions 0-1 are served; 1 is flexible.
//!
//! Rules
//!   independent   a rejected entity does not affect the others; all accepted changes are written together
//!   other rules   in `metadata/quotas.rs`

use strandline_metadata::quotas::{QuotaChange, alter_quotas};
use strandline_metadata::{ApiError, MetadataImage, MetadataRecord};
use strandline_protocol::Str;
use strandline_protocol::messages::alter_client_quotas::{
    AlterClientQuotasRequest, AlterClientQuotasResponse, EntryData, EntryResult,
};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _context: &RequestContext,
    request: AlterClientQuotasRequest,
) -> ControllerHandlerResult<AlterClientQuotasResponse> {
    let planned: Vec<Result<Vec<MetadataRecord>, ApiError>> =
        request.entries.iter().map(|entry| alter_quotas(&change(entry))).collect();
    let records: Vec<MetadataRecord> = planned.iter().flatten().flatten().cloned().collect();
    let changed = if records.is_empty() {
        Ok(())
    } else {
        metadata
            .change_or_validate_for_client(move |_: &MetadataImage| Ok(((), records)), request.validate_only)
            .await?
    };

    let results = request.entries.into_iter().zip(planned).map(|(entry, planned)| {
        // An entry fails with its own validation error, or else with the error of the shared metadata write.
        let refusal = planned.map(drop).and(changed.clone()).err();
        EntryResult {
            error_code: refusal.as_ref().map(|refusal| refusal.code).unwrap_or_default(),
            error_message: refusal.map(|refusal| Str::from(refusal.message)),
            entity: entry.entity,
        }
    });
    Ok(ApiHandlerOutcome::Reply(AlterClientQuotasResponse { entries: results.collect(), ..Default::default() }))
}

fn change(entry: &EntryData) -> QuotaChange {
    let name = |name: &Option<Str>| name.as_ref().map(|name| name.to_string());
    QuotaChange {
        entity: entry.entity.iter().map(|part| (part.entity_type.to_string(), name(&part.entity_name))).collect(),
        values: entry.ops.iter().map(|op| (op.key.to_string(), (!op.remove).then_some(op.value))).collect(),
    }
}
