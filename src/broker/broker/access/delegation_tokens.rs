//! Delegation tokens: configuration, login, and the changes that the active controller applies.
//!
//! The rules are in `metadata/plan/delegation_tokens.rs`. The metadata stores all tokens without their HMACs. Each
//! broker derives the HMACs from `delegation.token.secret.key`, which is the same on every node.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use strandline_common::ids::Timestamp;
use strandline_common::principal::Principal;
use strandline_config::security as key;
use strandline_metadata::delegation_tokens::DelegationToken;
use strandline_metadata::plan::{self, DelegationTokenConfig, NewDelegationToken};
use strandline_metadata::{ApiError, MetadataImage};
use strandline_protocol::ErrorCode;
use strandline_security::Secret;
use strandline_security::delegation::{DelegationTokenCredential, DelegationTokenSecretKey};
use strandline_security::sasl::scram::ScramHashAlgorithm;

use crate::metadata::{ClusterMetadata, MetadataChangeResult};

impl ClusterMetadata {
    /// Returns the configuration of delegation tokens.
    ///
    /// # Errors
    /// DELEGATION_TOKEN_AUTH_DISABLED without `delegation.token.secret.key`.
    pub(crate) fn token_rules(&self) -> Result<DelegationTokenConfig, ApiError> {
        let values = self.node.values();
        let key = values
            .get(key::DELEGATION_TOKEN_SECRET_KEY)
            .and_then(|secret| DelegationTokenSecretKey::new(&Secret::new(secret)));
        let key = key.ok_or_else(|| {
            ApiError::new(ErrorCode::DELEGATION_TOKEN_AUTH_DISABLED, "delegation.token.secret.key is not set")
        })?;
        Ok(DelegationTokenConfig {
            key,
            max_lifetime: values.get(key::DELEGATION_TOKEN_MAX_LIFETIME_MS),
            expiry_time_ms: values.get(key::DELEGATION_TOKEN_EXPIRY_TIME_MS),
        })
    }

    /// Returns the login credential for a token, or `None` if the token is unknown or has expired.
    pub(crate) fn token_for_login(
        &self,
        hash: ScramHashAlgorithm,
        id: &str,
        now: Timestamp,
    ) -> Option<DelegationTokenCredential> {
        let rules = self.token_rules().ok()?;
        let token = self.read(|image| image.delegation_tokens().get(id).cloned());
        let token = token.filter(|token| !token.is_expired(now))?;
        let credential = rules.key.credential(hash, id)?;
        Some(DelegationTokenCredential { owner: token.owner.name, credential, expires_at: token.expires_at })
    }

    /// Creates a token, and returns it with its HMAC.
    pub(crate) async fn create_token(
        &self,
        new_token: NewDelegationToken,
    ) -> MetadataChangeResult<(DelegationToken, Vec<u8>)> {
        let rules = match plan::check_renewers(&new_token.renewers).and_then(|()| self.token_rules()) {
            Ok(rules) => rules,
            Err(refusal) => return Ok(Err(refusal)),
        };

        let (token, records) = plan::create_token(&rules, new_token, self.node.clock.now());
        let hmac = rules.key.hmac(&token.id);
        let written = self.change_for_client(move |_| Ok(((), records))).await?;
        Ok(written.map(|()| (token, hmac)))
    }

    /// Renews a token, and returns its new expiry time.
    pub(crate) async fn renew_token(
        &self,
        hmac: Bytes,
        client: Arc<Principal>,
        period: i64,
    ) -> MetadataChangeResult<Timestamp> {
        let rules = self.token_rules();
        let now = self.node.clock.now();
        let decide = move |image: &MetadataImage| plan::renew_token(image, &rules?, &hmac, &client, period, now);
        self.change_for_client(decide).await
    }

    /// Changes a token's expiry time or deletes the token, and returns the expiry time.
    pub(crate) async fn expire_token(
        &self,
        hmac: Bytes,
        client: Arc<Principal>,
        period: i64,
    ) -> MetadataChangeResult<Timestamp> {
        let rules = self.token_rules();
        let now = self.node.clock.now();
        let decide = move |image: &MetadataImage| plan::expire_token(image, &rules?, &hmac, &client, period, now);
        self.change_for_client(decide).await
    }

    /// Periodically deletes expired tokens. Runs on the active controller.
    pub(crate) async fn remove_expired_tokens(&self) {
        // Delegation tokens are disabled.
        if self.token_rules().is_err() {
            return;
        }

        let interval_ms = self.node.values().get(key::DELEGATION_TOKEN_EXPIRY_CHECK_INTERVAL_MS);
        let interval = Duration::from_millis(u64::try_from(interval_ms).unwrap_or(u64::MAX));
        // A test's manual clock does not advance while this guard is held. It is released only after the next timer is
        // set, so that no check is skipped.
        let mut clock_guard = self.node.clock.busy();
        loop {
            let next_check = self.node.clock.turn(interval);
            drop(clock_guard);
            clock_guard = next_check.await;

            let now = self.node.clock.now();
            if self.read(|image| plan::remove_expired_tokens(image, now).is_empty()) {
                continue;
            }

            let decide = move |image: &MetadataImage| {
                let records = plan::remove_expired_tokens(image, now);
                Ok((records.len(), records))
            };
            match self.change(decide).await {
                Ok(count) => tracing::info!(tokens = count, "deleted expired delegation tokens"),
                Err(refusal) => tracing::warn!(%refusal, "could not delete expired delegation tokens"),
            }
        }
    }
}
