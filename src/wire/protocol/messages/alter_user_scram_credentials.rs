//! AlterUserScramCredentials (key 51): sets and deletes users' SCRAM credentials (KIP-554).
//!
//! Version 0, flexible. The client sends the salted password, never the password itself.

use bytes::Bytes;

use crate::{ErrorCode, Str, message};

message! {
    /// The credentials to delete and upsert.
    AlterUserScramCredentialsRequest (request of AlterUserScramCredentials, answered by AlterUserScramCredentialsResponse) {
        deletions: Vec<ScramCredentialDeletion>,
        upsertions: Vec<ScramCredentialUpsertion>,
    }

    /// A credential to delete.
    ScramCredentialDeletion {
        user: Str,
        mechanism: i8,
    }

    /// A credential to set.
    ScramCredentialUpsertion {
        user: Str,
        mechanism: i8,
        iterations: i32,
        salt: Bytes,
        salted_password: Bytes,
    }

    /// The result.
    AlterUserScramCredentialsResponse (response of AlterUserScramCredentials) {
        throttle_time_ms: i32,
        results: Vec<AlterUserScramCredentialsResult>,
    }

    /// The result for one user.
    AlterUserScramCredentialsResult {
        user: Str,
        error_code: ErrorCode,
        error_message: Option<Str>,
    }
}
