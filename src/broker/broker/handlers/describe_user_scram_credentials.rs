//! DescribeUserScramCredentials (key 50): returns the SCRAM mechanisms for which users have passwords (KIP-554).
//!
//! Version 0 is served. It is flexible.
//!
//! Rules
//!   no users     null or an empty list means all users
//!   duplicates   a user that is listed twice gets DUPLICATE_RESOURCE
//!   unknown      a user without a password gets RESOURCE_NOT_FOUND

use std::collections::BTreeMap;

use strandline_protocol::messages::describe_user_scram_credentials::{
    CredentialInfo, DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
    DescribeUserScramCredentialsResult,
};
use strandline_protocol::{ErrorCode, Str};

use super::{ApiHandlerOutcome, RequestContext};
use crate::metadata::ClusterMetadata;

pub(super) async fn handle(
    metadata: &ClusterMetadata,
    _context: &RequestContext,
    request: DescribeUserScramCredentialsRequest,
) -> ApiHandlerOutcome<DescribeUserScramCredentialsResponse> {
    let mut credentials: BTreeMap<String, Vec<CredentialInfo>> = BTreeMap::new();
    metadata.read(|image| {
        for user in image.scram_users() {
            let iterations = i32::try_from(user.credential.iterations).unwrap_or(i32::MAX);
            credentials
                .entry(user.name.to_owned())
                .or_default()
                .push(CredentialInfo { mechanism: user.mechanism, iterations });
        }
    });

    let names: Vec<String> = request.users.iter().flatten().map(|user| user.name.to_string()).collect();
    let mut occurrences: BTreeMap<&str, usize> = BTreeMap::new();
    for name in &names {
        *occurrences.entry(name).or_default() += 1;
    }

    let users = if names.is_empty() { credentials.keys().cloned().collect() } else { names.clone() };
    let mut results: Vec<DescribeUserScramCredentialsResult> = Vec::with_capacity(users.len());
    for user in users {
        if results.iter().any(|result| *result.user == *user) {
            continue;
        }

        let (error_code, message) = if occurrences.get(user.as_str()).is_some_and(|count| *count > 1) {
            let description =
                format!("Cannot describe SCRAM credentials for the same user twice in a single request: {user}");
            (ErrorCode::DUPLICATE_RESOURCE, Some(description))
        } else if !credentials.contains_key(&user) {
            let description = format!("Attempt to describe a user credential that does not exist: {user}");
            (ErrorCode::RESOURCE_NOT_FOUND, Some(description))
        } else {
            (ErrorCode::NONE, None)
        };

        let credential_infos =
            if message.is_none() { credentials.remove(&user).unwrap_or_default() } else { Vec::new() };
        let user = Str::from(user);
        let error_message = message.map(Str::from);
        results.push(DescribeUserScramCredentialsResult { user, error_code, error_message, credential_infos });
    }
    ApiHandlerOutcome::Reply(DescribeUserScramCredentialsResponse { results, ..Default::default() })
}
