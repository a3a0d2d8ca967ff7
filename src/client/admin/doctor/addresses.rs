//! Checks the bootstrap servers and the brokers' advertised addresses.

use strandline_common::ids::NodeId;
use strandline_connection::ClientError;
use strandline_connection::ConnectStage;

use super::diagnostics::{ClusterDiagnostics, ConnectivityCheck, ConnectivityFailure};
use super::report::{DiagnosticCode, DiagnosticReport, counted, truncated_list};

/// Adds findings about addresses, TLS and authentication. Returns whether any broker returned cluster metadata, which
/// all the other checks require.
pub(super) fn add_findings(diagnostics: &ClusterDiagnostics, report: &mut DiagnosticReport) -> bool {
    let reached = diagnostics.bootstrap.iter().find(|check| check.failure.is_none());
    for check in &diagnostics.bootstrap {
        let Some(failure) = &check.failure else { continue };
        let (code, text) = describe_bootstrap_failure(check, failure);
        // One reachable bootstrap server is enough, so the failure is then only a warning.
        match reached {
            Some(_) => report.warning(code, text),
            None => report.problem(code, text),
        }
    }

    let Some(reached) = reached else { return false };
    if let Some(error) = &diagnostics.metadata_error {
        let (code, advice) = match error {
            // A SASL listener responds to ApiVersions, but closes an unauthenticated connection on any other request.
            ClientError::Disconnected { .. } if !diagnostics.uses_authentication => (
                DiagnosticCode::LoginFailed,
                "if it requires authentication, set security.protocol to SASL_PLAINTEXT or SASL_SSL",
            ),
            _ => (DiagnosticCode::NoMetadata, "check its log"),
        };
        report.problem(code, format!("{} did not return cluster metadata ({error}): {advice}.", reached.address()));
        return false;
    }

    check_advertised_addresses(diagnostics, reached, report);
    true
}

fn describe_bootstrap_failure(check: &ConnectivityCheck, failure: &ConnectivityFailure) -> (DiagnosticCode, String) {
    let address = check.address();
    match failure {
        ConnectivityFailure::Tls(cause) => {
            (DiagnosticCode::TlsFailed, format!("{address} cannot be used, because {cause}."))
        }
        ConnectivityFailure::Login(error) => (DiagnosticCode::LoginFailed, format!("The {error}.")),
        failure => {
            let FailureExplanation { cause, advice } = explain_failure(check, failure);
            (
                DiagnosticCode::BootstrapUnreachable,
                format!("Bootstrap server {address} cannot be reached: {cause}{advice}."),
            )
        }
    }
}

/// Why an address is unreachable, and how to fix it.
struct FailureExplanation {
    cause: String,
    /// A clause to append to `cause`, or an empty string.
    advice: &'static str,
}

fn explain_failure(check: &ConnectivityCheck, failure: &ConnectivityFailure) -> FailureExplanation {
    let (cause, advice) = match failure {
        ConnectivityFailure::Unresolved => {
            (format!("this host cannot resolve the name {}", check.host), "; check the spelling and DNS")
        }
        ConnectivityFailure::Refused => {
            ("nothing is listening on this port".to_owned(), "; check the port, and whether the broker is running")
        }
        ConnectivityFailure::Silent(ConnectStage::Connecting) => {
            ("it does not respond".to_owned(), "; check the address and firewalls")
        }
        ConnectivityFailure::Silent(stage) => (stage.describe_silence().to_owned(), ""),
        ConnectivityFailure::Tls(cause) | ConnectivityFailure::Other(cause) => (cause.to_string(), ""),
        ConnectivityFailure::Login(error) => (error.clone(), ""),
    };
    FailureExplanation { cause, advice }
}

/// Reports failures at advertised addresses: one finding per TLS or login failure, and one covering all unreachable
/// brokers.
fn check_advertised_addresses(
    diagnostics: &ClusterDiagnostics,
    reached: &ConnectivityCheck,
    report: &mut DiagnosticReport,
) {
    let failed: Vec<(NodeId, &ConnectivityCheck, &ConnectivityFailure)> =
        diagnostics.brokers.iter().filter_map(|(id, check)| Some((*id, check, check.failure.as_ref()?))).collect();
    let (rejected, unreachable): (Vec<_>, Vec<_>) = failed
        .iter()
        .partition(|(_, _, failure)| matches!(failure, ConnectivityFailure::Tls(_) | ConnectivityFailure::Login(_)));
    for (id, check, failure) in rejected {
        let (code, text) = describe_bootstrap_failure(check, failure);
        report.problem(code, format!("Broker {id}: {text}"));
    }

    // After bootstrapping, a client connects to the advertised addresses, so they must be reachable from its host. If
    // another broker's address works, a misconfiguration is less likely than an outage.
    let outage_advice = if failed.len() < diagnostics.brokers.len() {
        "check for a broker that is down or hung, and for a network partition; otherwise "
    } else {
        ""
    };
    match unreachable[..] {
        [] => {}
        [(id, check, failure)] => {
            let cause = explain_failure(check, failure).cause;
            let example = match diagnostics.brokers.len() {
                1 => format!(", such as {}", reached.address()),
                _ => String::new(),
            };
            report.problem(
                DiagnosticCode::AdvertisedUnreachable,
                format!(
                    "Broker {id} advertises {}, which this host cannot reach ({cause}): {outage_advice}set \
                     advertised.listeners on the broker to an address that its clients can reach{example}.",
                    check.address()
                ),
            );
        }
        _ => {
            let failures = unreachable.iter().map(|(id, check, failure)| {
                format!("broker {id} at {}: {}", check.address(), explain_failure(check, failure).cause)
            });
            report.problem(
                DiagnosticCode::AdvertisedUnreachable,
                format!(
                    "{} of {} advertise addresses that this host cannot reach ({}): {outage_advice}set \
                     advertised.listeners on each broker to an address that its clients can reach.",
                    unreachable.len(),
                    counted(diagnostics.brokers.len(), "broker"),
                    truncated_list(failures),
                ),
            );
        }
    }

    // The metadata omits fenced brokers, which only the health check tries.
    let has_silent_broker = diagnostics.health.brokers.iter().any(|broker| broker.response.is_err());
    if failed.is_empty() && !has_silent_broker && !diagnostics.brokers.is_empty() {
        let addresses = truncated_list(diagnostics.brokers.iter().map(|(_, check)| check.address()));
        let text = match diagnostics.brokers.len() {
            1 => format!("The broker is reachable at its advertised address, {addresses}."),
            many => format!("All {many} brokers are reachable at their advertised addresses: {addresses}."),
        };
        report.fine(DiagnosticCode::Reachable, text);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::report::DiagnosticSeverity;
    use crate::doctor::testing::{finding_text, tried};

    fn bootstrap_only(failure: ConnectivityFailure) -> ClusterDiagnostics {
        ClusterDiagnostics { bootstrap: vec![tried("kafka", Some(failure))], ..ClusterDiagnostics::default() }
    }

    fn diagnostics(brokers: &[(NodeId, &str, Option<ConnectivityFailure>)]) -> ClusterDiagnostics {
        let brokers = brokers.iter().map(|(id, host, failure)| (*id, tried(host, failure.clone()))).collect();
        ClusterDiagnostics { bootstrap: vec![tried("kafka", None)], brokers, ..ClusterDiagnostics::default() }
    }

    #[test]
    fn unreachable_bootstrap_server_is_reported_with_the_reason() {
        let text = finding_text(&bootstrap_only(ConnectivityFailure::Unresolved), DiagnosticCode::BootstrapUnreachable);
        assert!(text.contains("kafka:9092") && text.contains("cannot resolve the name kafka"), "{text}");
        let text = finding_text(&bootstrap_only(ConnectivityFailure::Refused), DiagnosticCode::BootstrapUnreachable);
        assert!(text.contains("nothing is listening on this port"), "{text}");
        let text = finding_text(
            &bootstrap_only(ConnectivityFailure::Silent(ConnectStage::RequestingApiVersions)),
            DiagnosticCode::BootstrapUnreachable,
        );
        assert!(text.contains("whether it requires TLS"), "{text}");
        assert!(
            finding_text(&bootstrap_only(ConnectivityFailure::Tls("why".into())), DiagnosticCode::TlsFailed)
                .contains("why")
        );
        assert!(
            finding_text(
                &bootstrap_only(ConnectivityFailure::Login("login as bob".into())),
                DiagnosticCode::LoginFailed
            )
            .contains("bob")
        );
    }

    #[test]
    fn one_failed_bootstrap_server_of_several_is_only_a_warning() {
        let mut diagnostics = diagnostics(&[]);
        diagnostics.bootstrap.push(tried("other", Some(ConnectivityFailure::Refused)));
        assert_eq!(diagnostics.report().findings[0].severity, DiagnosticSeverity::Warning);
    }

    #[test]
    fn unreachable_advertised_address_is_a_problem() {
        let text = finding_text(
            &diagnostics(&[(1, "localhost", Some(ConnectivityFailure::Refused))]),
            DiagnosticCode::AdvertisedUnreachable,
        );
        assert!(text.contains("Broker 1 advertises localhost:9092") && text.contains("such as kafka:9092"), "{text}");
    }

    #[test]
    fn one_unresponsive_broker_is_reported_as_possibly_hung() {
        let diagnostics =
            diagnostics(&[(1, "a", None), (2, "b", Some(ConnectivityFailure::Silent(ConnectStage::Handshaking)))]);
        let text = finding_text(&diagnostics, DiagnosticCode::AdvertisedUnreachable);
        assert!(text.contains("): check for a broker that is down or hung"), "{text}");
    }

    #[test]
    fn many_unreachable_brokers_produce_one_finding() {
        let brokers: Vec<_> = (0..100).map(|id| (id, "pod", Some(ConnectivityFailure::Unresolved))).collect();
        let diagnostics = diagnostics(&brokers);
        assert!(finding_text(&diagnostics, DiagnosticCode::AdvertisedUnreachable).contains("100 of 100 brokers"));
        assert_eq!(
            diagnostics
                .report()
                .findings
                .iter()
                .filter(|finding| finding.severity == DiagnosticSeverity::Problem)
                .count(),
            1
        );
    }

    #[test]
    fn reachable_brokers_are_fine() {
        assert!(
            finding_text(&diagnostics(&[(1, "a", None), (2, "b", None)]), DiagnosticCode::Reachable)
                .contains("a:9092, b:9092")
        );
    }

    #[test]
    fn disconnect_on_metadata_request_suggests_enabling_sasl() {
        let error = ClientError::disconnected(&"kafka:9092".into(), "it closed the connection");
        let mut diagnostics = ClusterDiagnostics { metadata_error: Some(error), ..diagnostics(&[]) };
        assert!(finding_text(&diagnostics, DiagnosticCode::LoginFailed).contains("SASL_PLAINTEXT"));
        diagnostics.metadata_error = Some(ClientError::timeout("the metadata", std::time::Duration::ZERO));
        finding_text(&diagnostics, DiagnosticCode::NoMetadata);
    }
}
