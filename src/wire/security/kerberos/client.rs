//! The client side of Kerberos authentication, with tickets from a keytab or a ticket cache.
//!
//! Every login looks up its tickets again, so `kinit` takes effect immediately. With a keytab, the library obtains
//! tickets itself and replaces them after half of their lifetime. Each client keeps these tickets in its own in-memory
//! cache. If a broker rejects a ticket, for example after its key was rotated, the next login obtains new tickets.

use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use strandline_common::random;
use strandline_config::security::{self as key, SecurityConfigReader};

use super::error::{KerberosError, KerberosErrorKind};
use super::library::{Context, Credential, GssApiLibrary, GssCredentialUsage, InitiatorStep, Name};
use super::{NO_LAYER, NO_RULE, allows_no_security_layer, keytab, keytab_of, option, to_c_string};
use crate::SecurityConfigError;
use crate::jaas::JaasLoginModule;
use crate::sasl::SaslError;
use crate::token::OAuthTokenError;

/// The service name if none is set, as in librdkafka and kafka-python.
const SERVICE: &str = "kafka";

/// The Kerberos settings of a client.
#[derive(Debug)]
pub(crate) struct KerberosInitiator {
    service: String,
    /// If set, the host name to use in every broker's service principal instead of the broker's own host name.
    host: Option<String>,
    principal: Option<String>,
    tickets: KerberosTicketSource,
    /// Ticket status by host. The lock is held while fetching tickets, so that concurrent connections cause only one
    /// KDC request.
    outcomes: Mutex<HashMap<String, Arc<KerberosTicketStatus>>>,
}

/// How brokers have responded to the current ticket for a host.
#[derive(Debug, Default)]
struct KerberosTicketStatus {
    was_accepted: AtomicBool,
    was_refused: AtomicBool,
}

/// The source of a client's tickets.
#[derive(Debug)]
enum KerberosTicketSource {
    /// A ticket cache that `kinit` fills; `None` for the default one.
    Cache(Option<CString>),
    /// A keytab, and the client's own cache in memory.
    Keytab { keytab: CString, cache: CString },
}

impl KerberosInitiator {
    /// Reads librdkafka-style config keys and the options of Java's `Krb5LoginModule`.
    pub(crate) fn from_config(
        keys: &SecurityConfigReader<'_>,
        module: Option<&JaasLoginModule>,
    ) -> Result<KerberosInitiator, SecurityConfigError> {
        let keytab_setting =
            keys.client_only(key::SASL_KERBEROS_KEYTAB).map(|path| (key::SASL_KERBEROS_KEYTAB.name(), path));
        let tickets = match keytab_setting.or_else(|| Some(("keyTab in sasl.jaas.config", keytab_of(module)?))) {
            Some((key, path)) => {
                let cache = to_c_string(key, format!("MEMORY:strandline-{:032x}", random::value::<u128>()))?;
                KerberosTicketSource::Keytab { keytab: keytab(key, &path)?, cache }
            }
            None => {
                check_ticket_cache_allowed(module)?;
                let path = option(module, "ticketCache");
                let cache = path.map(|path| to_c_string("ticketCache in sasl.jaas.config", path)).transpose()?;
                KerberosTicketSource::Cache(cache)
            }
        };

        let service = keys.get(key::SASL_KERBEROS_SERVICE_NAME).or_else(|| option(module, "serviceName"));
        let service = service.unwrap_or_else(|| SERVICE.to_owned());
        if service.is_empty() || service.contains(['/', '@']) {
            return Err(SecurityConfigError(format!(
                "sasl.kerberos.service.name is {service:?}: it must be the first part of the brokers' principal, such as \
                 kafka for kafka/HOST@REALM"
            )));
        }

        let principal = keys.client_only(key::SASL_KERBEROS_PRINCIPAL).or_else(|| option(module, "principal"));
        let host = keys.client_only(key::SASL_KERBEROS_DOMAIN_NAME);
        Ok(KerberosInitiator { service, host, principal, tickets, outcomes: Mutex::default() })
    }

    /// Returns the client's principal, if it is configured.
    pub(crate) fn principal(&self) -> Option<&str> {
        self.principal.as_deref()
    }

    /// Starts a login to the broker on `host`. Returns the client state and its first message.
    pub(crate) async fn begin(self: &Arc<Self>, host: &str) -> Result<(KerberosSaslClient, Vec<u8>), OAuthTokenError> {
        let initiator = self.clone();
        let host = self.host.as_deref().unwrap_or(host).to_owned();

        // The library blocks on DNS and the KDC.
        let task = tokio::task::spawn_blocking(move || {
            let mut outcomes = initiator.outcomes.lock();
            let _exit_guard = super::exit::login();

            // If the broker rejected the cached ticket, discard the cache to get a new ticket with the keytab.
            let was_refused = outcomes.get(&host).is_some_and(|outcome| outcome.was_refused.load(Ordering::Relaxed));
            if was_refused && let KerberosTicketSource::Keytab { cache, .. } = &initiator.tickets {
                GssApiLibrary::destroy_cache(cache);
                outcomes.clear();
            }

            let outcome = outcomes.entry(host.clone()).or_default();
            let result = match (initiator.first_token(&host, outcome), &initiator.tickets) {
                // The library tries to replace expired tickets only every 30 seconds, so clear the cache and retry.
                (
                    Err(KerberosError { reason: KerberosErrorKind::Expired, .. }),
                    KerberosTicketSource::Keytab { cache, .. },
                ) => {
                    GssApiLibrary::destroy_cache(cache);
                    initiator.first_token(&host, outcome)
                }
                (result, _) => result,
            };

            result.map_err(|problem| OAuthTokenError {
                message: initiator.describe_error(&problem, &host),
                retriable: problem.reason == KerberosErrorKind::Unreachable,
            })
        });
        task.await.unwrap_or_else(|error| Err(OAuthTokenError { message: error.to_string(), retriable: true }))
    }

    /// Acquires a ticket for the broker on `host`, and returns the client state and its first token. May block.
    fn first_token(
        &self,
        host: &str,
        outcome: &Arc<KerberosTicketStatus>,
    ) -> Result<(KerberosSaslClient, Vec<u8>), KerberosError> {
        let library = GssApiLibrary::get()?;
        let store: Vec<(&CStr, &CStr)> = match &self.tickets {
            KerberosTicketSource::Cache(cache) => cache.iter().map(|cache| (c"ccache", cache.as_c_str())).collect(),
            KerberosTicketSource::Keytab { keytab, cache } => vec![(c"client_keytab", keytab), (c"ccache", cache)],
        };

        let name = self.principal.as_deref().map(|principal| library.principal(principal)).transpose()?;
        let credential = library.credential(name.as_ref(), GssCredentialUsage::Initiate, &store)?;
        let mut context = Context::new(library);
        let service = library.service(&self.service, host)?;
        let InitiatorStep { token, is_server_authenticated } = context.initiate(&credential, &service, &[])?;

        let stage = if is_server_authenticated {
            KerberosClientStage::SecurityLayerOffer
        } else {
            KerberosClientStage::ServerProof
        };
        let target = format!("{}/{host}", self.service);
        let has_keytab = matches!(self.tickets, KerberosTicketSource::Keytab { .. });
        let client =
            KerberosSaslClient { context, credential, service, target, stage, has_keytab, outcome: outcome.clone() };
        Ok((client, token))
    }

    /// Returns an error message that describes the problem and how to fix it.
    fn describe_error(&self, error: &KerberosError, host: &str) -> String {
        let KerberosError { reason, text } = error;
        let principal = self.principal.as_deref().unwrap_or("the client's principal");
        let (problem, advice) = match (reason, &self.tickets) {
            (
                KerberosErrorKind::NoCredential | KerberosErrorKind::WrongKey,
                KerberosTicketSource::Keytab { keytab, .. },
            ) => (
                format!("the keytab {} has no valid key for {principal}", keytab.to_string_lossy()),
                "compare it with `klist -k`, or export the keytab again",
            ),
            (KerberosErrorKind::NoCredential, KerberosTicketSource::Cache(_)) => (
                format!("there is no Kerberos ticket for {principal}"),
                "run kinit, or set sasl.kerberos.keytab. For a login without Kerberos, set sasl.mechanism",
            ),
            (KerberosErrorKind::Expired, _) => (
                "the Kerberos ticket has expired".to_owned(),
                "run kinit again, or set sasl.kerberos.keytab to renew tickets automatically",
            ),
            (KerberosErrorKind::Skew, _) => (
                "the clocks of this machine and the KDC differ too much".to_owned(),
                "synchronize both, for example with NTP",
            ),
            (KerberosErrorKind::UnknownClient, _) => {
                (format!("the KDC does not know {principal}"), "check sasl.kerberos.principal and the keytab")
            }
            (KerberosErrorKind::Locked, _) => (
                format!("the account of {principal} is locked or has expired"),
                "the administrator of the realm must enable it",
            ),
            (KerberosErrorKind::UnknownService, _) => (
                format!("the KDC does not know the service {}/{host}", self.service),
                "connect by the host name that is in the broker's principal, not by an alias or an IP address, and check \
                 sasl.kerberos.service.name",
            ),
            (KerberosErrorKind::Unreachable, _) => {
                ("no KDC responds".to_owned(), "check the network, and kdc in krb5.conf")
            }
            (KerberosErrorKind::UnknownRealm, _) => (
                "the Kerberos realm is unknown".to_owned(),
                "add it to krb5.conf, or set KRB5_CONFIG to the right file",
            ),
            (KerberosErrorKind::WrongKey | KerberosErrorKind::Other, _) => return text.clone(),
        };
        format!("{problem} ({text}): {advice}")
    }
}

/// Checks that the JAAS options allow falling back to the ticket cache, which may hold another user's ticket. Rejects
/// misspelled options, and options that request a keytab or disable the cache.
fn check_ticket_cache_allowed(module: Option<&JaasLoginModule>) -> Result<(), SecurityConfigError> {
    let reject = |problem: &str| Err(SecurityConfigError(format!("sasl.jaas.config has {problem}")));
    for (name, _) in module.into_iter().flat_map(|module| module.options("")) {
        let letters = name.replace(['_', '-', '.'], "");
        let known = ["keyTab", "useKeyTab", "ticketCache", "useTicketCache", "principal"];
        if let Some(correct) = known.iter().find(|correct| **correct != name && correct.eq_ignore_ascii_case(&letters))
        {
            return reject(&format!("the option {name}: it must be spelled {correct}"));
        }
    }

    let flag = |name: &str| option(module, name).map(|value| !value.eq_ignore_ascii_case("false"));
    match (flag("useKeyTab"), flag("useTicketCache")) {
        (Some(true), None | Some(false)) => reject(
            "useKeyTab=true and no keyTab: add keyTab=\"FILE\", or useTicketCache=true for the ticket from kinit",
        ),
        (_, Some(false)) => reject("useTicketCache=false and uses no keytab: set useKeyTab=true keyTab=\"FILE\""),
        _ => Ok(()),
    }
}

impl Drop for KerberosInitiator {
    fn drop(&mut self) {
        if let KerberosTicketSource::Keytab { cache, .. } = &self.tickets
            && let Some(_cleanup) = super::exit::cleanup()
        {
            GssApiLibrary::destroy_cache(cache);
        }
    }
}

/// The message that a client expects next.
#[derive(Debug, Clone, Copy)]
enum KerberosClientStage {
    ServerProof,
    SecurityLayerOffer,
    End,
}

/// The client side of one Kerberos login.
#[derive(Debug)]
pub struct KerberosSaslClient {
    context: Context,
    credential: Credential,
    service: Name,
    /// `SERVICE/HOST`
    target: String,
    stage: KerberosClientStage,
    has_keytab: bool,
    outcome: Arc<KerberosTicketStatus>,
}

impl KerberosSaslClient {
    /// Returns the response to the broker's message, or `None` if the login is complete.
    pub(crate) fn next(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, SaslError> {
        let answer = self.answer(message);
        answer.map_err(|problem| SaslError(format!("the response of {} is refused: {}", self.target, problem.text)))
    }

    /// Returns the reply to a broker's message, or `None` once the exchange is complete. As in RFC 4752, the broker
    /// first proves its identity, and then offers security layers.
    fn answer(&mut self, message: &[u8]) -> Result<Option<Vec<u8>>, KerberosError> {
        match self.stage {
            KerberosClientStage::ServerProof => {
                let InitiatorStep { token, is_server_authenticated } =
                    self.context.initiate(&self.credential, &self.service, message)?;
                if is_server_authenticated {
                    self.stage = KerberosClientStage::SecurityLayerOffer;
                }
                Ok(Some(token))
            }
            KerberosClientStage::SecurityLayerOffer => {
                if !allows_no_security_layer(&self.context.open(message)?) {
                    return Err(KerberosError::other("it requires a security layer, which Kafka's protocol lacks"));
                }
                self.stage = KerberosClientStage::End;
                self.outcome.was_accepted.store(true, Ordering::Relaxed);
                // Choose no security layer, with a maximum message size of zero.
                self.context.wrap(&[NO_LAYER, 0, 0, 0]).map(Some)
            }
            KerberosClientStage::End => Ok(None),
        }
    }

    /// Records that the broker rejected the login. Returns whether a retry may succeed, which is the case if the ticket
    /// was accepted earlier and will be replaced from the keytab.
    pub(crate) fn note_refusal(&self) -> bool {
        if !self.has_keytab || !matches!(self.stage, KerberosClientStage::ServerProof) {
            return false;
        }
        self.outcome.was_refused.store(true, Ordering::Relaxed);
        self.outcome.was_accepted.load(Ordering::Relaxed)
    }

    /// Returns the broker's reason for a rejection. If the ticket was rejected, appends the usual causes, because
    /// Apache Kafka sends no details.
    pub(crate) fn explain(&self, reason: &str) -> String {
        if reason.contains(NO_RULE) || !matches!(self.stage, KerberosClientStage::ServerProof) {
            return reason.to_owned();
        }
        let kinit = if self.has_keytab { "" } else { "; if that key has changed, run kinit again" };
        format!(
            "{reason}: the broker's log has the details; its keytab needs the current key of {}, and its clock must \
             agree with this machine's{kinit}",
            self.target
        )
    }
}
