//! Plans changes to users' SCRAM credentials (AlterUserScramCredentials).
//!
//! The rules follow Kafka's `ScramControlManager`. If a user appears twice in a request, all changes for that user are
//! rejected, but other users are still updated.

use std::collections::BTreeMap;

use bytes::Bytes;
use strandline_common::principal::Principal;
use strandline_protocol::{ErrorCode, Str};
use strandline_security::sasl::scram::{MIN_ITERATIONS, StoredScramCredential};

use super::ApiError;
use super::delegation_tokens::removal;
use crate::image::{MetadataImage, scram_hash};
use crate::records::{MetadataRecord, RemoveUserScramCredentialRecord, UserScramCredentialRecord};

/// The maximum iteration count that Kafka allows.
const MAX_ITERATIONS: i32 = 16_384;

/// A change of one credential.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ScramCredentialChange {
    /// The user.
    pub user: String,
    /// Kafka's numeric code for the SCRAM mechanism.
    pub mechanism: i8,
    /// The new credential; `None` deletes it.
    pub new: Option<NewScramCredential>,
}

/// A credential as a client sends it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewScramCredential {
    /// The salt.
    pub salt: Vec<u8>,
    /// The salted password.
    pub salted_password: Vec<u8>,
    /// The number of iterations.
    pub iterations: i32,
}

/// The result for each user.
pub type AlterScramResults = Vec<(String, Result<(), ApiError>)>;

/// Returns a result for each user, and the records for the accepted changes.
pub fn alter_scram(
    image: &MetadataImage,
    changes: Vec<ScramCredentialChange>,
) -> (AlterScramResults, Vec<MetadataRecord>) {
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for change in &changes {
        *counts.entry(change.user.clone()).or_default() += 1;
    }

    let mut results = AlterScramResults::new();
    let mut records = Vec::new();
    for change in changes {
        let user = change.user.clone();
        let result = match counts.get_mut(&user) {
            // This duplicate user already has an error result.
            Some(0) => continue,
            Some(count) if *count > 1 => {
                *count = 0;
                let message = "A user credential cannot be altered twice in the same request";
                Err(ApiError::new(ErrorCode::DUPLICATE_RESOURCE, message))
            }
            _ => record(image, change).map(|record| records.push(record)),
        };
        results.push((user, result));
    }

    records.extend(remove_tokens_of_deleted_users(image, &records));
    (results, records)
}

/// Removes the delegation tokens of each user whose last credential is removed by `changes`. A token would otherwise
/// let the deleted user log in again.
fn remove_tokens_of_deleted_users(image: &MetadataImage, changes: &[MetadataRecord]) -> Vec<MetadataRecord> {
    let mut records = Vec::new();
    for change in changes {
        let MetadataRecord::RemoveUserScram(removed) = change else { continue };
        let has_other_credential =
            image.scram_users().any(|user| *user.name == *removed.name && user.mechanism != removed.mechanism);
        if !has_other_credential {
            let owner = Principal::user(removed.name.to_string());
            records.extend(image.delegation_tokens().iter().filter(|token| token.owner == owner).map(removal));
        }
    }
    records
}

/// Validates a change, and returns the record that sets the credential, or deletes it if there is no new one.
fn record(image: &MetadataImage, change: ScramCredentialChange) -> Result<MetadataRecord, ApiError> {
    let unacceptable = |message: &str| ApiError::new(ErrorCode::UNACCEPTABLE_CREDENTIAL, message);
    let ScramCredentialChange { user, mechanism, new } = change;
    if user.is_empty() {
        return Err(unacceptable("Username must not be empty"));
    }
    let hash = scram_hash(mechanism)
        .ok_or_else(|| ApiError::new(ErrorCode::UNSUPPORTED_SASL_MECHANISM, "Unknown SCRAM mechanism"))?;

    let name = Str::from(user.as_str());
    let Some(NewScramCredential { salt, salted_password, iterations }) = new else {
        return match image.scram(hash, &user) {
            Some(_) => Ok(MetadataRecord::RemoveUserScram(RemoveUserScramCredentialRecord { name, mechanism })),
            None => {
                let message = "Attempt to delete a user credential that does not exist";
                Err(ApiError::new(ErrorCode::RESOURCE_NOT_FOUND, message))
            }
        };
    };

    let allowed = u32::try_from(iterations).ok().filter(|count| *count >= MIN_ITERATIONS);
    let Some(count) = allowed else { return Err(unacceptable("Too few iterations")) };
    if iterations > MAX_ITERATIONS {
        return Err(unacceptable("Too many iterations"));
    }
    if salt.is_empty() || salted_password.is_empty() {
        return Err(unacceptable("The salt and the salted password must not be empty"));
    }

    let credential = StoredScramCredential::of_salted(hash, &salted_password, salt, count);
    Ok(credential_record(&user, mechanism, &credential))
}

/// Converts a credential to its metadata record.
pub fn credential_record(user: &str, mechanism: i8, credential: &StoredScramCredential) -> MetadataRecord {
    MetadataRecord::UserScram(UserScramCredentialRecord {
        name: Str::from(user),
        mechanism,
        salt: Bytes::from(credential.salt.clone()),
        stored_key: Bytes::from(credential.stored_key.clone()),
        server_key: Bytes::from(credential.server_key.clone()),
        iterations: i32::try_from(credential.iterations).unwrap_or(i32::MAX),
    })
}

#[cfg(test)]
mod tests {
    use strandline_security::sasl::scram::ScramHashAlgorithm;

    use super::*;

    fn set(user: &str, mechanism: i8, iterations: i32) -> ScramCredentialChange {
        let new = Some(NewScramCredential { salt: vec![1], salted_password: vec![2; 32], iterations });
        ScramCredentialChange { user: user.to_owned(), mechanism, new }
    }

    fn delete(user: &str) -> ScramCredentialChange {
        ScramCredentialChange { user: user.to_owned(), mechanism: 1, new: None }
    }

    fn codes(results: &AlterScramResults) -> Vec<(&str, ErrorCode)> {
        let code =
            |result: &Result<(), ApiError>| result.as_ref().err().map_or(ErrorCode::NONE, |refusal| refusal.code);
        results.iter().map(|(user, result)| (user.as_str(), code(result))).collect()
    }

    #[test]
    fn alter_scram_returns_a_separate_result_per_user() {
        let mut image = MetadataImage::default();
        let twice = [set("twice", 1, 4096), set("twice", 2, 4096)];
        let invalid =
            [set("", 1, 4096), set("few", 1, 4095), set("many", 1, 16_385), set("odd", 3, 4096), delete("gone")];
        let changes = twice.into_iter().chain(invalid).chain([set("app", 1, 8192)]).collect();
        let (results, records) = alter_scram(&image, changes);
        let expected = [
            ("twice", ErrorCode::DUPLICATE_RESOURCE),
            ("", ErrorCode::UNACCEPTABLE_CREDENTIAL),
            ("few", ErrorCode::UNACCEPTABLE_CREDENTIAL),
            ("many", ErrorCode::UNACCEPTABLE_CREDENTIAL),
            ("odd", ErrorCode::UNSUPPORTED_SASL_MECHANISM),
            ("gone", ErrorCode::RESOURCE_NOT_FOUND),
            ("app", ErrorCode::NONE),
        ];
        assert_eq!(codes(&results), expected);
        for record in &records {
            image.apply(record).unwrap();
        }
        assert_eq!(image.scram(ScramHashAlgorithm::Sha256, "app").unwrap().iterations, 8192);
        assert!(image.scram(ScramHashAlgorithm::Sha512, "app").is_none());
        // A snapshot has the same credentials.
        let mut other = MetadataImage::default();
        image.records().iter().for_each(|record| other.apply(record).unwrap());
        assert_eq!(other, image);
        let (_, records) = alter_scram(&image, vec![delete("app")]);
        records.iter().for_each(|record| image.apply(record).unwrap());
        assert!(image.scram(ScramHashAlgorithm::Sha256, "app").is_none());
    }
}
