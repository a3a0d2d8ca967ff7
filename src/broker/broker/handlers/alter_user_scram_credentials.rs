//! AlterUserScramCredentials (key 51): sets and deletes users' SCRAM passwords (KIP-554).
//!
//! Version 0 is served. It is flexible.
//!
//! The rules are in `metadata/plan/scram.rs`. Connections that are already authenticated stay open.

use strandline_metadata::plan::{NewScramCredential, ScramCredentialChange};
use strandline_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse, AlterUserScramCredentialsResult,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, ControllerHandlerResult, RequestContext};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _context: &RequestContext,
    request: AlterUserScramCredentialsRequest,
) -> ControllerHandlerResult<AlterUserScramCredentialsResponse> {
    let deletions = request.deletions.into_iter().map(|deletion| ScramCredentialChange {
        user: deletion.user.to_string(),
        mechanism: deletion.mechanism,
        new: None,
    });
    let upsertions = request.upsertions.into_iter().map(|upsertion| ScramCredentialChange {
        user: upsertion.user.to_string(),
        mechanism: upsertion.mechanism,
        new: Some(NewScramCredential {
            salt: upsertion.salt.to_vec(),
            salted_password: upsertion.salted_password.to_vec(),
            iterations: upsertion.iterations,
        }),
    });
    let changes: Vec<ScramCredentialChange> = deletions.chain(upsertions).collect();

    let users: Vec<String> = changes.iter().map(|change| change.user.clone()).collect();
    let results = match metadata.alter_scram(changes).await? {
        Ok(results) => results,
        Err(refusal) => users.into_iter().map(|user| (user, Err(refusal.clone()))).collect(),
    };

    let results = results.into_iter().map(|(user, result)| {
        let (error_code, message) = match result {
            Ok(()) => (ErrorCode::NONE, None),
            Err(refusal) => (refusal.code, Some(Str::from(refusal.message))),
        };
        AlterUserScramCredentialsResult { user: Str::from(user), error_code, error_message: message }
    });
    Ok(ApiHandlerOutcome::Reply(AlterUserScramCredentialsResponse { results: results.collect(), ..Default::default() }))
}
