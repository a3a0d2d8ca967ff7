//! SaslAuthenticate (key 36): carries one message of a SASL authentication exchange (KIP-152).
//!
//! Versions 0-2 are served.
//!   1  session lifetime (KIP-368)     2  flexible
//!
//! Rules
//!   no handshake   ILLEGAL_SASL_STATE if the listener has no authentication, or the client has chosen no mechanism
//!   failure        SASL_AUTHENTICATION_FAILED with a message that does not reveal whether the user exists. The
//!                  connection is then closed

use strandline_protocol::messages::sasl_authenticate::{SaslAuthenticateRequest, SaslAuthenticateResponse};
use strandline_protocol::{ErrorCode, Str};
use strandline_security::session::SaslLoginProgress;

use super::{ApiHandlerOutcome, RequestContext};
use crate::access::AccessControl;

pub(super) async fn handle(
    access: &AccessControl,
    context: &RequestContext,
    request: SaslAuthenticateRequest,
) -> ApiHandlerOutcome<SaslAuthenticateResponse> {
    let progress = match &context.connection.sasl_session {
        Some(login) => access.log_in(login, &context.connection, &request.auth_bytes).await,
        None => SaslLoginProgress::NoHandshake,
    };

    let refused = |error_code, description: String, reason: String| {
        let error_message = Some(Str::from(description));
        ApiHandlerOutcome::Last(SaslAuthenticateResponse { error_code, error_message, ..Default::default() }, reason)
    };

    match progress {
        SaslLoginProgress::Continue(message) => {
            ApiHandlerOutcome::Reply(SaslAuthenticateResponse { auth_bytes: message.into(), ..Default::default() })
        }
        SaslLoginProgress::LoggedIn { message, lifetime, .. } => ApiHandlerOutcome::Reply(SaslAuthenticateResponse {
            auth_bytes: message.into(),
            session_lifetime_ms: i64::try_from(lifetime.as_millis()).unwrap_or(i64::MAX),
            ..Default::default()
        }),
        SaslLoginProgress::Refused { message: description, cause } => {
            refused(ErrorCode::SASL_AUTHENTICATION_FAILED, description, format!("authentication failed: {cause}"))
        }
        SaslLoginProgress::NoHandshake => {
            let description = "SaslAuthenticate request received without a SaslHandshake before it".to_owned();
            refused(ErrorCode::ILLEGAL_SASL_STATE, description.clone(), description)
        }
    }
}
