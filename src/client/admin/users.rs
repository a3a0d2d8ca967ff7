//! SCRAM users: describe them, set their passwords, and delete them.
//!
//! Brokers receive only the salted password, never the plaintext. A request can change only one credential per user.

use std::num::NonZeroU32;

use bytes::Bytes;
use strandline_common::random;
use strandline_connection::{ClientError, Result};
use strandline_protocol::messages::alter_user_scram_credentials::{
    AlterUserScramCredentialsRequest, ScramCredentialDeletion, ScramCredentialUpsertion,
};
use strandline_protocol::messages::describe_user_scram_credentials::{DescribeUserScramCredentialsRequest, UserName};
use strandline_protocol::{ApiKey, Str};
use strandline_security::Secret;
use strandline_security::sasl::SaslMechanism;
use strandline_security::sasl::scram::{MIN_ITERATIONS, ScramHashAlgorithm};

use super::{Admin, PerItemResults, item_result, missing_item_error};

/// The SCRAM mechanisms, with their hash algorithms and Kafka wire codes.
const MECHANISMS: [(SaslMechanism, ScramHashAlgorithm, i8); 2] = [
    (SaslMechanism::ScramSha256, ScramHashAlgorithm::Sha256, 1),
    (SaslMechanism::ScramSha512, ScramHashAlgorithm::Sha512, 2),
];

/// The mechanisms that a user can authenticate with, and the iteration count of each credential.
pub type UserScramMechanisms = Vec<(SaslMechanism, i32)>;

impl Admin {
    /// Describes `users`, or all users if it is empty.
    ///
    /// # Errors
    /// CLUSTER_AUTHORIZATION_FAILED without DESCRIBE on the cluster; RESOURCE_NOT_FOUND for an unknown user.
    pub async fn describe_users(&self, users: &[String]) -> Result<PerItemResults<String, UserScramMechanisms>> {
        let names = users.iter().map(|user| UserName { name: Str::from(user.as_str()) }).collect();
        let request = DescribeUserScramCredentialsRequest { users: (!users.is_empty()).then_some(names) };
        let response = self.call_until(&request, |response| Some(response.error_code)).await?;
        let context = || "describe users".to_owned();
        item_result(
            ApiKey::DescribeUserScramCredentials,
            response.error_code,
            response.error_message.as_ref(),
            context,
            (),
        )?;

        let results = response.results.into_iter().map(|entry| {
            let known = |code: i8| MECHANISMS.iter().find(|(.., known)| *known == code).map(|(name, ..)| *name);
            let infos = entry.credential_infos.iter();
            let mechanisms = infos.filter_map(|info| Some((known(info.mechanism)?, info.iterations))).collect();
            let context = || format!("describe user {}", entry.user);
            let message = entry.error_message.as_ref();
            let result =
                item_result(ApiKey::DescribeUserScramCredentials, entry.error_code, message, context, mechanisms);
            (entry.user.to_string(), result)
        });
        Ok(results.collect())
    }

    /// Sets a user's password for `mechanisms`, or for both SCRAM mechanisms if it is empty. Creates the user if
    /// necessary.
    ///
    /// # Errors
    /// CLUSTER_AUTHORIZATION_FAILED without ALTER on the cluster; [`ClientError::Invalid`] for a non-SCRAM mechanism or
    /// an empty password; UNACCEPTABLE_CREDENTIAL for an empty name, or an iteration count outside 4096 to 16384.
    pub async fn set_password(
        &self,
        user: &str,
        password: &Secret,
        mechanisms: &[SaslMechanism],
        iterations: Option<NonZeroU32>,
    ) -> Result<()> {
        if let Some(other) = mechanisms.iter().find(|wanted| MECHANISMS.iter().all(|(known, ..)| known != *wanted)) {
            let message = format!(
                "{other} does not support setting passwords: the mechanism must be SCRAM-SHA-256 or SCRAM-SHA-512"
            );
            return Err(ClientError::invalid(message));
        }
        if password.reveal().is_empty() {
            return Err(ClientError::invalid(format!("the password of user {user} is empty")));
        }

        let iterations = iterations.or(NonZeroU32::new(MIN_ITERATIONS)).unwrap_or(NonZeroU32::MIN);
        for (mechanism, hash, code) in MECHANISMS {
            if !mechanisms.is_empty() && !mechanisms.contains(&mechanism) {
                continue;
            }

            let salt = random::bytes::<20>();
            let upsertion = ScramCredentialUpsertion {
                user: Str::from(user),
                mechanism: code,
                iterations: i32::try_from(iterations.get()).unwrap_or(i32::MAX),
                salt: Bytes::copy_from_slice(&salt),
                salted_password: Bytes::from(hash.salted(password, &salt, iterations)),
            };
            let request = AlterUserScramCredentialsRequest { upsertions: vec![upsertion], ..Default::default() };
            self.alter_user(user, request).await?;
        }
        Ok(())
    }

    /// Deletes users and all their credentials. Their existing connections stay open.
    ///
    /// # Errors
    /// CLUSTER_AUTHORIZATION_FAILED without ALTER on the cluster; RESOURCE_NOT_FOUND for an unknown user.
    pub async fn delete_users(&self, users: &[String]) -> Result<PerItemResults<String, ()>> {
        if users.is_empty() {
            return Ok(Vec::new());
        }
        let mut results = Vec::new();
        for (user, described) in self.describe_users(users).await? {
            let result = match described {
                Ok(mechanisms) => self.delete_credentials(&user, &mechanisms).await,
                Err(error) => Err(error),
            };
            results.push((user, result));
        }
        Ok(results)
    }

    async fn delete_credentials(&self, user: &str, mechanisms: &UserScramMechanisms) -> Result<()> {
        for (.., code) in MECHANISMS.iter().filter(|(known, ..)| mechanisms.iter().any(|(has, _)| has == known)) {
            let deletion = ScramCredentialDeletion { user: Str::from(user), mechanism: *code };
            self.alter_user(user, AlterUserScramCredentialsRequest { deletions: vec![deletion], ..Default::default() })
                .await?;
        }
        Ok(())
    }

    async fn alter_user(&self, user: &str, request: AlterUserScramCredentialsRequest) -> Result<()> {
        let response =
            self.call_until(&request, |response| response.results.first().map(|result| result.error_code)).await?;
        let context = || format!("alter user {user}");
        let result = response.results.into_iter().next().ok_or_else(|| missing_item_error(context()))?;
        item_result(ApiKey::AlterUserScramCredentials, result.error_code, result.error_message.as_ref(), context, ())
    }
}
