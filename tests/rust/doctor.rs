//! Tests for `strandline doctor` against a real broker: it must report injected problems, and none in a healthy
//! cluster.

use std::collections::HashMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use strandline_admin::Admin;
use strandline_admin::doctor::{DiagnosisScope, DiagnosticCode, DiagnosticReport, DiagnosticSeverity, examine};
use strandline_client::ConnectionFactory;
use strandline_cluster::{BrokerSettings, RunningBroker};
use strandline_common::clock::SystemClock;
use strandline_common::ids::TopicPartition;
use strandline_common::transport::TcpTransport;
use strandline_config::{ConfigScope, ConfigValues};
use strandline_log::fs::memory::MemoryFs;
use strandline_network::config::NetworkConfig;
use strandline_network::offsets::CommittedOffset;
use strandline_protocol::ErrorCode;
use strandline_security::ClientSecurity;
use tokio::runtime::Runtime;

use crate::nodes::free_port;
use crate::transactions::RawTxnProducer;
use crate::wire::{Wire, batch};

/// A running broker with a connection to it.
struct DoctorFixture {
    runtime: Runtime,
    broker: Option<RunningBroker>,
    wire: Wire,
}

impl DoctorFixture {
    /// Starts a broker with these settings.
    fn new(overrides: &[(&str, &str)]) -> DoctorFixture {
        let runtime = Runtime::new().unwrap();
        let mut settings = BrokerSettings::new().with_file_system(Arc::new(MemoryFs::new())).without_sync();
        let all = [("listeners", "PLAINTEXT://127.0.0.1:0"), ("offsets.topic.num.partitions", "1")];
        all.iter().chain(overrides).for_each(|(key, value)| settings.set(key, value));
        settings.set("log.dirs", &Path::new("/data").to_string_lossy());
        let broker = runtime.block_on(RunningBroker::start(settings)).unwrap();
        let wire = Wire::connect(broker.address());
        DoctorFixture { runtime, broker: Some(broker), wire }
    }

    fn address(&self) -> String {
        self.broker.as_ref().unwrap().address().to_string()
    }

    fn client(&self) -> (ConnectionFactory, ConfigValues) {
        let connector = ConnectionFactory {
            transport: TcpTransport::shared(),
            clock: SystemClock::shared(),
            runtime: self.runtime.handle().clone(),
            tokens: None,
            security: ClientSecurity::default(),
        };
        let address = self.address();
        (connector, ConfigValues::client(ConfigScope::Admin, [("bootstrap.servers", address.as_str())]).unwrap().0)
    }

    fn examined(&self, topic: Option<&str>, group: Option<&str>) -> DiagnosticReport {
        let (connector, values) = self.client();
        let config = NetworkConfig::new(&connector, &values).unwrap();
        let topics = topic.into_iter().map(str::to_owned).collect();
        let question = DiagnosisScope { topics, group: group.map(str::to_owned), idle_consumer: None };
        self.runtime.block_on(examine(&connector, &config, &question))
    }
}

impl Drop for DoctorFixture {
    fn drop(&mut self) {
        if let Some(broker) = self.broker.take() {
            self.runtime.block_on(broker.stop()).unwrap();
        }
    }
}

/// Returns the codes of all findings whose severity is not `Fine`.
fn codes(report: &DiagnosticReport) -> Vec<DiagnosticCode> {
    report
        .findings
        .iter()
        .filter(|finding| finding.severity != DiagnosticSeverity::Fine)
        .map(|finding| finding.code)
        .collect()
}

#[test]
fn doctor_reports_an_unreachable_advertised_address() {
    let nowhere = format!("127.0.0.1:{}", free_port());
    let patient = DoctorFixture::new(&[("advertised.listeners", &format!("PLAINTEXT://{nowhere}"))]);
    let report = patient.examined(None, None);
    assert_eq!(codes(&report), [DiagnosticCode::AdvertisedUnreachable], "{report}");
    let text = &report.findings[0].text;
    assert!(text.contains(&format!("advertises {nowhere}")) && text.contains("nothing is listening"), "{text}");
    assert!(text.contains(&format!("such as {}", patient.address())), "{text}");
    let done = Command::new(env!("CARGO_BIN_EXE_strandline")).args(["doctor", &patient.address()]).output().unwrap();
    let stdout = String::from_utf8(done.stdout).unwrap();
    let stderr = String::from_utf8(done.stderr).unwrap();
    assert_eq!((done.status.code(), stderr.as_str()), (Some(1), ""));
    assert!(stdout.starts_with(&format!("problem: {text}\n")), "{stdout}");
}

#[test]
fn doctor_reports_no_problems_for_a_healthy_cluster() {
    let mut patient = DoctorFixture::new(&[]);
    assert_eq!(patient.wire.create("t"), ErrorCode::NONE);
    assert_eq!(patient.wire.produce("t", batch(&["a", "b"])).error_code, ErrorCode::NONE);
    for topic in [None, Some("t")] {
        let report = patient.examined(topic, None);
        assert!(codes(&report).is_empty() && report.is_ok(), "{report}");
        for code in [DiagnosticCode::Reachable, DiagnosticCode::Controller, DiagnosticCode::Topics] {
            assert!(report.findings.iter().any(|finding| finding.code == code), "{}: {report}", code.name());
        }
    }
    let done = Command::new(env!("CARGO_BIN_EXE_strandline"))
        .args(["doctor", "-b", &patient.address(), "--topic", "t", "--json"])
        .output()
        .unwrap();
    assert!(done.status.success());
    for line in String::from_utf8(done.stdout).unwrap().lines() {
        assert_eq!(serde_json::from_str::<serde_json::Value>(line).unwrap()["severity"], "fine");
    }
}

#[test]
fn doctor_reports_a_missing_topic_without_creating_it() {
    let mut patient = DoctorFixture::new(&[]);
    assert_eq!(patient.wire.create("flights"), ErrorCode::NONE);
    for _ in 0..2 {
        let report = patient.examined(Some("flihgts"), None);
        assert_eq!(codes(&report), [DiagnosticCode::TopicMissing]);
        assert!(report.findings[0].text.ends_with("did you mean flights?"), "{report}");
    }
}

#[test]
fn doctor_reports_a_committed_offset_beyond_the_log_end() {
    let mut patient = DoctorFixture::new(&[]);
    assert_eq!(patient.wire.create("t"), ErrorCode::NONE);
    let (connector, values) = patient.client();
    let offsets = HashMap::from([(TopicPartition::new("t", 0), CommittedOffset::new(500))]);
    let committing = async {
        let admin = Admin::new(connector, &values).unwrap();
        admin.alter_group_offsets("readers", &offsets).await.unwrap();
    };
    patient.runtime.block_on(committing);
    let report = patient.examined(None, Some("readers"));
    assert_eq!(codes(&report), [DiagnosticCode::OffsetBeyondEnd], "{report}");
    assert!(report.findings[0].text.contains("t-0 at 500, which ends at 0"), "{report}");
    let report = patient.examined(None, Some("raeders"));
    assert_eq!(codes(&report), [DiagnosticCode::GroupMissing], "{report}");
    assert!(report.findings[0].text.ends_with("did you mean readers?"), "{report}");
}

#[test]
fn doctor_reports_an_open_transaction_with_its_id() {
    let mut patient = DoctorFixture::new(&[]);
    assert_eq!(patient.wire.create("t"), ErrorCode::NONE);
    assert_eq!(RawTxnProducer::new(&mut patient.wire).write("t", "a", 12), ErrorCode::NONE);
    let report = patient.examined(Some("t"), None);
    assert_eq!(codes(&report), [DiagnosticCode::OpenTransaction], "{report}");
    assert!(report.findings[0].text.contains("strandline transactions abort billing"), "{report}");
}

#[test]
fn doctor_reports_an_unreachable_bootstrap_server() {
    let nowhere = format!("127.0.0.1:{}", free_port());
    let run = |args: &[&str]| Command::new(env!("CARGO_BIN_EXE_strandline")).arg("doctor").args(args).output().unwrap();
    let done = run(&[&nowhere]);
    let stdout = String::from_utf8(done.stdout).unwrap();
    assert_eq!(done.status.code(), Some(1));
    assert!(stdout.starts_with(&format!("problem: Bootstrap server {nowhere} cannot be reached")), "{stdout}");
    assert_eq!(run(&["--no-such-option"]).status.code(), Some(2));
}
