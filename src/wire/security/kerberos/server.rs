//! The broker side of Kerberos authentication, using a listener's keytab.
//!
//! The keytab is read at each login, so a new key needs no restart. A broker never contacts the KDC to accept a login.

use std::ffi::CString;

use strandline_config::security::{self as key, SecurityConfigReader};

use super::error::{KerberosError, KerberosErrorKind};
use super::library::{AcceptorStep, Context, Credential, GssApiLibrary, GssCredentialUsage};
use super::rules::{KerberosPrincipal, KerberosPrincipalRules};
use super::{NO_LAYER, NO_RULE, allows_no_security_layer, keytab, keytab_of, option};
use crate::sasl::server::SaslResponse;
use crate::{SecurityConfigError, jaas};

/// The security layer offer: no security layer, and a maximum buffer size of 64 KiB, as in Kafka.
const OFFER: [u8; 4] = [NO_LAYER, 1, 0, 0];

/// The Kerberos settings of a listener.
#[derive(Debug)]
pub struct KerberosAcceptor {
    keytab: CString,
    /// The service principal, or `None` to accept any principal in the keytab.
    principal: Option<String>,
    rules: KerberosPrincipalRules,
}

impl KerberosAcceptor {
    /// Reads the `Krb5LoginModule` options in the listener's JAAS config.
    pub(crate) fn from_config(keys: &SecurityConfigReader<'_>) -> Result<KerberosAcceptor, SecurityConfigError> {
        let name = keys.name_of(key::SASL_JAAS_CONFIG);
        let module = keys.prefixed_value(key::SASL_JAAS_CONFIG).flatten().map(|text| jaas::parse(&text)).transpose();
        let module = module.map_err(|problem| SecurityConfigError(format!("{name}: {problem}")))?;

        let path = keytab_of(module.as_ref()).ok_or_else(|| {
            SecurityConfigError(format!(
                "sasl.enabled.mechanisms has GSSAPI, which is Kafka's default, and {name} names no keytab: set it to \
                 com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true keyTab=\"FILE\" \
                 principal=\"kafka/HOST@REALM\"; or enable other mechanisms"
            ))
        })?;
        let acceptor = KerberosAcceptor {
            keytab: keytab(&format!("keyTab in {name}"), &path)?,
            principal: option(module.as_ref(), "principal").filter(|principal| principal != "*"),
            rules: KerberosPrincipalRules::parse(&keys.get(key::SASL_KERBEROS_PRINCIPAL_TO_LOCAL_RULES))?,
        };

        // Only warn: the key may be added to the keytab later, and the listener's other mechanisms work without it.
        if let Err(KerberosError { text, .. }) = acceptor.begin() {
            let principal = acceptor.principal.as_deref().unwrap_or("any principal");
            tracing::warn!("Kerberos authentication will fail: keyTab in {name} has no key for {principal}: {text}");
        }
        Ok(acceptor)
    }

    fn begin(&self) -> Result<(Context, Credential), KerberosError> {
        let library = GssApiLibrary::get()?;
        let name = self.principal.as_deref().map(|principal| library.principal(principal)).transpose()?;
        let credential =
            library.credential(name.as_ref(), GssCredentialUsage::Accept, &[(c"keytab", self.keytab.as_c_str())])?;
        Ok((Context::new(library), credential))
    }

    fn user(&self, principal: &str) -> Result<String, SaslResponse> {
        let realm = GssApiLibrary::get().ok().and_then(GssApiLibrary::default_realm);
        let user =
            KerberosPrincipal::parse(principal).and_then(|principal| self.rules.apply(&principal, realm.as_deref()));
        user.ok_or_else(|| {
            let cause = format!("{NO_RULE} has a user for {principal}");
            SaslResponse::Refused { message: format!("Authentication failed: {cause}"), cause }
        })
    }
}

/// The broker side of one Kerberos login.
#[derive(Debug, Default)]
pub(crate) struct KerberosSaslServer(KerberosServerStage);

/// The message that the broker expects next. The later stages carry the authenticated user name.
#[derive(Debug, Default)]
enum KerberosServerStage {
    #[default]
    FirstToken,
    NextToken(Context, Credential),
    EmptyAcknowledgement(Context, String),
    SecurityLayerChoice(Context, String),
}

impl KerberosSaslServer {
    /// Returns the response to a client's message.
    pub(crate) fn respond(&mut self, message: &[u8], acceptor: &KerberosAcceptor) -> SaslResponse {
        self.answer(message, acceptor).unwrap_or_else(|refusal| refusal)
    }

    /// Advances the GSSAPI exchange (RFC 4752): accepts the client's ticket, and then negotiates the security layer.
    fn answer(&mut self, message: &[u8], acceptor: &KerberosAcceptor) -> Result<SaslResponse, SaslResponse> {
        let (mut context, credential) = match std::mem::take(&mut self.0) {
            KerberosServerStage::FirstToken => acceptor.begin().map_err(|problem| SaslResponse::Refused {
                message: "Authentication failed: the broker cannot use its Kerberos library or its keytab".to_owned(),
                cause: problem.text,
            })?,
            KerberosServerStage::NextToken(context, credential) => (context, credential),
            // The client has acknowledged the server's last token with an empty message.
            KerberosServerStage::EmptyAcknowledgement(context, user) => {
                return self.offer_security_layer(context, user);
            }
            KerberosServerStage::SecurityLayerChoice(mut context, user) => {
                // The client's choice may end with an authorization ID. As in Kafka, only the ticket determines the
                // client's identity.
                if !allows_no_security_layer(&context.open(message).map_err(refused)?) {
                    return Err(refused(KerberosError::other(
                        "the client chose a security layer that was not offered",
                    )));
                }
                return Ok(SaslResponse::Accepted { message: Vec::new(), user, expires: None, is_delegated: false });
            }
        };

        if message.is_empty() {
            return Err(refused(KerberosError::other("the client sent no ticket")));
        }
        let AcceptorStep { token, principal } = context.accept(&credential, message).map_err(refused)?;
        self.0 = match principal {
            None => KerberosServerStage::NextToken(context, credential),
            Some(principal) if token.is_empty() => {
                return self.offer_security_layer(context, acceptor.user(&principal)?);
            }
            Some(principal) => KerberosServerStage::EmptyAcknowledgement(context, acceptor.user(&principal)?),
        };
        Ok(SaslResponse::Continue(token))
    }

    fn offer_security_layer(&mut self, mut context: Context, user: String) -> Result<SaslResponse, SaslResponse> {
        let offer = context.wrap(&OFFER).map_err(refused)?;
        self.0 = KerberosServerStage::SecurityLayerChoice(context, user);
        Ok(SaslResponse::Continue(offer))
    }
}

/// Converts an error into a rejection. The library's message may contain local paths, so it is logged but not sent to
/// the client.
fn refused(error: KerberosError) -> SaslResponse {
    let KerberosError { reason, text } = error;
    let problem = match reason {
        KerberosErrorKind::Skew => "the clocks of the client and the broker differ too much",
        KerberosErrorKind::Expired => "the Kerberos ticket has expired",
        KerberosErrorKind::WrongKey => {
            "the ticket is for another service or host name than the broker's, or for another key"
        }
        _ => "the Kerberos ticket is invalid",
    };
    SaslResponse::Refused { message: format!("Authentication failed: {problem}"), cause: format!("{problem} ({text})") }
}
