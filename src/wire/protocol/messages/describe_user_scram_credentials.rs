//! DescribeUserScramCredentials (key 50): returns the SCRAM mechanisms for which users have credentials (KIP-554).
//!
//! Version 0, flexible.

use crate::{ErrorCode, Str, message};

message! {
    /// The users to describe. A null or empty list means all users.
    DescribeUserScramCredentialsRequest (request of DescribeUserScramCredentials, answered by DescribeUserScramCredentialsResponse) {
        users: Option<Vec<UserName>>,
    }

    /// A user.
    UserName {
        name: Str,
    }

    /// The result.
    DescribeUserScramCredentialsResponse (response of DescribeUserScramCredentials) {
        throttle_time_ms: i32,
        error_code: ErrorCode,
        error_message: Option<Str>,
        results: Vec<DescribeUserScramCredentialsResult>,
    }

    /// The result for one user.
    DescribeUserScramCredentialsResult {
        user: Str,
        error_code: ErrorCode,
        error_message: Option<Str>,
        credential_infos: Vec<CredentialInfo>,
    }

    /// A mechanism (1: SCRAM-SHA-256, 2: SCRAM-SHA-512) and its iterations.
    CredentialInfo {
        mechanism: i8,
        iterations: i32,
    }
}
