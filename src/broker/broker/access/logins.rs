//! SASL authentication: filters requests before a login, and handles the login messages.
//!
//! [`SaslSession`] holds the state of each login. After a failed login, the broker waits for
//! `connection.failed.authentication.delay.ms`, responds, and closes the connection.

use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::Timestamp;
use strandline_common::principal::Principal;
use strandline_metadata::MetadataImage;
use strandline_metadata::plan::{self, AlterScramResults, ScramCredentialChange};
use strandline_protocol::{ApiKey, Frame};
use strandline_security::authorization;
use strandline_security::delegation::DelegationTokenCredential;
use strandline_security::listener::SaslSettings;
use strandline_security::sasl::scram::{ScramHashAlgorithm, StoredScramCredential};
use strandline_security::session::{self, SaslLoginProgress, SaslSession, ScramCredentialLookup};

use crate::access::AccessControl;
use crate::metadata::{ClusterMetadata, MetadataChangeResult};
use crate::{Connection, LocalNode, ResponseAction, ResponseActionFuture};

/// Returns whether an API may be used before a login.
fn is_allowed_before_login(key: i16) -> bool {
    matches!(ApiKey::from_i16(key), Some(ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate))
}

impl ScramCredentialLookup for AccessControl {
    fn credential(&self, hash: ScramHashAlgorithm, user: &str) -> Option<StoredScramCredential> {
        self.metadata.read(|image| image.scram(hash, user).cloned())
    }

    fn delegation_token(
        &self,
        hash: ScramHashAlgorithm,
        id: &str,
        now: Timestamp,
    ) -> Option<DelegationTokenCredential> {
        self.metadata.token_for_login(hash, id, now)
    }
}

impl ClusterMetadata {
    /// Changes SCRAM credentials, and returns the result for each user.
    pub(crate) async fn alter_scram(
        &self,
        changes: Vec<ScramCredentialChange>,
    ) -> MetadataChangeResult<AlterScramResults> {
        self.change_for_client(move |image: &MetadataImage| Ok(plan::alter_scram(image, changes))).await
    }
}

impl LocalNode {
    /// Returns whether the user who logged in on this connection has been deleted.
    fn is_login_revoked(&self, connection: &Connection) -> bool {
        let since = connection.deletions_at_open;
        self.deleted_users.count() > since && self.deleted_users.is_deleted_since(&connection.principal(), since)
    }

    /// Waits until the user who logged in on this connection is deleted. Never completes for a connection without SASL.
    pub async fn wait_for_revocation(&self, connection: &Connection) {
        if connection.sasl_session.is_none() {
            return std::future::pending().await;
        }
        self.deleted_users.wait_until(|| self.is_login_revoked(connection)).await;
    }
}

impl AccessControl {
    /// Handles a raw SASL message or a request that the login state forbids. Returns `None` for a permitted request.
    pub(crate) fn before_login(
        self: &Arc<Self>,
        login: &SaslSession,
        connection: &Arc<Connection>,
        frame: &Bytes,
    ) -> Option<ResponseActionFuture> {
        // A login can complete after its user's deletion, which `wait_for_revocation` does not notice.
        if self.node.is_login_revoked(connection) {
            return Some(Box::pin(std::future::ready(ResponseAction::Close("its user was deleted".to_owned()))));
        }

        match login.classify_frame(frame, is_allowed_before_login, self.node.socket_clock.monotonic()) {
            session::SaslFrameKind::Request => None,
            session::SaslFrameKind::Forbidden(reason) => {
                Some(Box::pin(std::future::ready(ResponseAction::Close(reason))))
            }
            session::SaslFrameKind::Message => {
                let access = self.clone();
                let connection = connection.clone();
                let message = frame.clone();
                Some(Box::pin(async move { access.handle_raw_sasl_message(&connection, &message).await }))
            }
        }
    }

    /// Handles a SASL message that is not wrapped in a SaslAuthenticate request. This legacy form cannot report an
    /// error, so a failure closes the connection.
    async fn handle_raw_sasl_message(self: Arc<Self>, connection: &Arc<Connection>, message: &Bytes) -> ResponseAction {
        let progress = match &connection.sasl_session {
            Some(login) => self.log_in(login, connection, message).await,
            None => SaslLoginProgress::NoHandshake,
        };

        match progress {
            SaslLoginProgress::Continue(message) | SaslLoginProgress::LoggedIn { message, .. } => {
                ResponseAction::Send(Frame::sized(message.into()))
            }
            SaslLoginProgress::Refused { cause, .. } => {
                ResponseAction::Close(format!("authentication failed: {cause}"))
            }
            SaslLoginProgress::NoHandshake => ResponseAction::Close("a login began without a SaslHandshake".to_owned()),
        }
    }

    /// Authenticates an HTTP request from its `Authorization` header. On failure, returns `None` after a delay that
    /// slows down password guessing.
    pub(crate) async fn log_in_over_http(&self, logins: &Arc<SaslSettings>, header: &str) -> Option<Principal> {
        match authorization::log_in(logins, header, self, self.node.clock.now()) {
            Ok(user) => Some(Principal::user(user)),
            Err(error) => {
                tracing::info!(cause = error.0, "rejected an HTTP request: authentication failed");
                self.node.socket_clock.sleep(logins.failed_authentication_delay).await;
                None
            }
        }
    }

    /// Handles one SASL message. A failure is returned only after a delay that slows down password guessing.
    pub(crate) async fn log_in(
        &self,
        login: &SaslSession,
        connection: &Connection,
        message: &[u8],
    ) -> SaslLoginProgress {
        let progress = login.respond(message, self, self.node.socket_clock.monotonic(), self.node.clock.now());
        match &progress {
            SaslLoginProgress::LoggedIn { user, is_delegated, .. } => {
                connection.set_delegated(*is_delegated);
                connection.authenticate(Principal::user(user.as_str()));
            }
            SaslLoginProgress::Refused { .. } => {
                self.node.socket_clock.sleep(login.logins().failed_authentication_delay).await
            }
            SaslLoginProgress::Continue(_) | SaslLoginProgress::NoHandshake => {}
        }
        progress
    }
}
