//! The logins of clients: the requests that a listener with SASL accepts before them, and their messages.
//!
//! The state of each login is in [`Session`]. A refused login is answered after
//! `connection.failed.authentication.delay.ms`, and its connection is closed.

use std::sync::Arc;

use bytes::Bytes;
use strandline_common::ids::Timestamp;
use strandline_common::principal::Principal;
use strandline_metadata::Image;
use strandline_metadata::plan::{self, ScramChange, ScramResults};
use strandline_protocol::{ApiKey, Frame};
use strandline_security::authorization;
use strandline_security::delegation::Delegated;
use strandline_security::listener::Logins;
use strandline_security::sasl::scram::{Credential, Hash};
use strandline_security::session::{self, Credentials, Progress, Session};

use crate::access::Access;
use crate::metadata::{ClusterMetadata, ForClient};
use crate::{Connection, Reply, ReplyFuture};

/// Returns whether an API may be used before a login.
fn is_of_login(key: i16) -> bool {
    matches!(ApiKey::from_i16(key), Some(ApiKey::ApiVersions | ApiKey::SaslHandshake | ApiKey::SaslAuthenticate))
}

impl Credentials for Access {
    fn credential(&self, hash: Hash, user: &str) -> Option<Credential> {
        self.metadata.read(|image| image.scram(hash, user).cloned())
    }

    fn delegation_token(&self, hash: Hash, id: &str, now: Timestamp) -> Option<Delegated> {
        self.metadata.token_for_login(hash, id, now)
    }
}

impl ClusterMetadata {
    /// Changes the credentials of users for SCRAM, and returns the result for each user.
    pub(crate) async fn alter_scram(&self, changes: Vec<ScramChange>) -> ForClient<ScramResults> {
        self.change_for_client(move |image: &Image| Ok(plan::alter_scram(image, changes)), false).await
    }
}

impl Access {
    /// Returns the answer to a frame that is not a request that the client may send now.
    pub(crate) fn before_login(
        self: &Arc<Self>,
        login: &Session,
        connection: &Arc<Connection>,
        frame: &Bytes,
    ) -> Option<ReplyFuture> {
        match login.judge(frame, is_of_login, self.node.socket_clock.monotonic()) {
            session::Frame::Request => None,
            session::Frame::Forbidden(reason) => Some(Box::pin(std::future::ready(Reply::Close(reason)))),
            session::Frame::Message => {
                let (access, connection, message) = (self.clone(), connection.clone(), frame.clone());
                Some(Box::pin(async move {
                    let progress = match &connection.login {
                        Some(login) => access.log_in(login, &connection, &message).await,
                        None => Progress::NoHandshake,
                    };
                    // This old form of the login has no message for an error: the connection ends without one.
                    match progress {
                        Progress::Continue(message) | Progress::LoggedIn { message, .. } => {
                            Reply::Send(Frame::sized(message.into()))
                        }
                        Progress::Refused { cause, .. } => Reply::Close(format!("authentication failed: {cause}")),
                        Progress::NoHandshake => Reply::Close("a login began without a SaslHandshake".to_owned()),
                    }
                }))
            }
        }
    }

    /// Returns the principal of an HTTP request by its `Authorization`; `None` if it is refused, which is returned only
    /// after the delay that slows down guessing.
    pub(crate) async fn log_in_over_http(&self, logins: &Arc<Logins>, header: &str) -> Option<Principal> {
        match authorization::log_in(logins, header, self, self.node.clock.now()) {
            Ok(user) => Some(Principal::user(user)),
            Err(cause) => {
                tracing::info!(cause, "rejected an HTTP request: authentication failed");
                self.node.socket_clock.sleep(logins.delay).await;
                None
            }
        }
    }

    /// Handles a message of a login. Returns a refusal only after the delay that slows down guessing.
    pub(crate) async fn log_in(&self, login: &Session, connection: &Connection, message: &[u8]) -> Progress {
        let progress = login.respond(message, self, self.node.socket_clock.monotonic(), self.node.clock.now());
        match &progress {
            Progress::LoggedIn { user, is_delegated, .. } => {
                connection.set_delegated(*is_delegated);
                connection.authenticate(Principal::user(user.as_str()));
            }
            Progress::Refused { .. } => self.node.socket_clock.sleep(login.logins().delay).await,
            Progress::Continue(_) | Progress::NoHandshake => {}
        }
        progress
    }
}
