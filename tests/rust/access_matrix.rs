//! Calls every Kafka API and HTTP route as an anonymous user, another team's user and an authorized user.
//!
//! Each request targets team A's resources, which are all named [`RESOURCE`]. The test fails if an API or route is
//! missing from the access tables.

mod http;
mod kafka;

use strandline_cluster::{BrokerSettings, RunningBroker};

use crate::authorization::{AUTHORIZER, Server};

const RESOURCE: &str = "a-data";
const ANONYMOUS: &str = "ANONYMOUS";
/// A user with every permission on team A's resources.
const OWNER: &str = "ann";
/// A user with every permission on team B's resources.
const OUTSIDER: &str = "bo";
const ADMIN: &str = "admin";

/// Who may call an API or route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Access {
    /// Everyone who can connect.
    Public,
    /// Every user who has logged in.
    Users,
    /// Every user, but the response lists only what that user may see.
    Filtered,
    /// The team that owns the resource.
    Team,
    /// Users with permissions on the cluster.
    Cluster,
    /// Nobody, on a broker with ACLs.
    Disabled,
}

/// The result of one call.
#[derive(Debug)]
struct Outcome {
    is_denied: bool,
    text: String,
}

impl Access {
    /// Returns each caller and whether its call must succeed. The authorized caller is last, because its call may
    /// delete resources.
    fn callers(self) -> Vec<(&'static str, bool)> {
        match self {
            Access::Public => vec![(ANONYMOUS, true), (OUTSIDER, true), (OWNER, true)],
            Access::Users => vec![(ANONYMOUS, false), (OUTSIDER, true), (OWNER, true)],
            Access::Filtered | Access::Team => vec![(ANONYMOUS, false), (OUTSIDER, false), (OWNER, true)],
            Access::Cluster => vec![(ANONYMOUS, false), (OUTSIDER, false), (OWNER, false), (ADMIN, true)],
            Access::Disabled => vec![(ANONYMOUS, false), (OUTSIDER, false), (ADMIN, false)],
        }
    }

    fn is_success(self, outcome: &Outcome) -> bool {
        !outcome.is_denied && (self != Access::Filtered || outcome.text.contains(RESOURCE))
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_api_and_route_enforces_its_permissions() {
    let dir = tempfile::tempdir().unwrap();
    let catalog = std::net::TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let users = r#"org.apache.kafka.common.security.plain.PlainLoginModule required username="admin" password="pw"
        user_admin="pw" user_ann="pw" user_bo="pw";"#;
    let mut settings = BrokerSettings::new().with_http("127.0.0.1:0");
    for (key, value) in [
        ("log.dirs", dir.path().to_str().unwrap()),
        ("listeners", "SASL_PLAINTEXT://127.0.0.1:0"),
        ("sasl.enabled.mechanisms", "PLAIN"),
        ("sasl.mechanism.inter.broker.protocol", "PLAIN"),
        ("listener.name.sasl_plaintext.plain.sasl.jaas.config", users),
        ("authorizer.class.name", AUTHORIZER),
        ("super.users", "User:admin"),
        ("delegation.token.secret.key", "secret"),
        ("offsets.topic.num.partitions", "1"),
        ("transaction.state.log.num.partitions", "1"),
        ("object.store.url", "memory://store"),
        ("schema.registry.listener", "http://127.0.0.1:0"),
        ("iceberg.catalog.listener", &format!("http://{catalog}")),
    ] {
        settings.set(key, value);
    }
    let running = RunningBroker::start(settings).await.unwrap();
    let server = Server { broker: running.broker().clone() };
    for kind in ["TOPIC", "GROUP", "TRANSACTIONAL_ID"] {
        server.allow(OWNER, &format!("ALL {kind} {RESOURCE}")).await;
        server.allow(OUTSIDER, &format!("ALL {kind} b-data")).await;
    }

    let topic_id = kafka::create_resources(&server).await;
    let registry = running.schema_registry_url().unwrap().trim_start_matches("http://").parse().unwrap();
    let mut failures = http::check_all(registry, catalog, running.http_address().unwrap());
    failures.extend(kafka::check_all(&server, topic_id).await);
    running.stop().await.unwrap();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
