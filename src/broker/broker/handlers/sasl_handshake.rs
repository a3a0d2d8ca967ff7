//! SaslHandshake (key 17): selects the SASL mechanism.
//!
//! Versions 0-1 are served.
//!   0  the SASL messages follow as bare frames     1  they are sent in SaslAuthenticate requests
//!
//! Rules
//!   no SASL            ILLEGAL_SASL_STATE on a listener without authentication
//!   mechanism          UNSUPPORTED_SASL_MECHANISM, with the enabled mechanisms, if the listener does not offer it
//!   reauthentication   allowed if the session has a limited lifetime, and only with the same mechanism

use strandline_protocol::messages::sasl_handshake::{SaslHandshakeRequest, SaslHandshakeResponse};
use strandline_protocol::{ErrorCode, Str};
use strandline_security::session::SaslHandshakeError;

use super::{ApiHandlerOutcome, RequestContext};
use crate::LocalNode;

pub(super) async fn handle(
    node: &LocalNode,
    context: &RequestContext,
    request: SaslHandshakeRequest,
) -> ApiHandlerOutcome<SaslHandshakeResponse> {
    let Some(login) = &context.connection.sasl_session else {
        return ApiHandlerOutcome::Reply(SaslHandshakeResponse {
            error_code: ErrorCode::ILLEGAL_SASL_STATE,
            ..Default::default()
        });
    };

    let offered = &login.logins().mechanisms;
    let mechanisms = offered.iter().map(|mechanism| Str::from_static(mechanism.name())).collect();
    let chosen = login.handshake(&request.mechanism, context.version, node.socket_clock.monotonic());
    let error_code = match chosen {
        Ok(()) => return ApiHandlerOutcome::Reply(SaslHandshakeResponse { error_code: ErrorCode::NONE, mechanisms }),
        Err(SaslHandshakeError::Unsupported) => ErrorCode::UNSUPPORTED_SASL_MECHANISM,
        Err(SaslHandshakeError::AlreadyLoggedIn) => ErrorCode::ILLEGAL_SASL_STATE,
        Err(SaslHandshakeError::Changed) => ErrorCode::SASL_AUTHENTICATION_FAILED,
    };

    // A rejected handshake is delayed like any failed login, and then closes the connection.
    node.socket_clock.sleep(login.logins().failed_authentication_delay).await;
    let reason = format!("authentication with {} was rejected: {error_code}", request.mechanism);
    ApiHandlerOutcome::Last(SaslHandshakeResponse { error_code, mechanisms }, reason)
}
