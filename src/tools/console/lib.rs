//! The console: a web UI for any Kafka cluster, and the JSON API behind it.
//!
//! [`router`] serves both, and [`serve`] runs them as a standalone server. The page is embedded in the binary, and
//! loads no external resources.
//!
//! | path | what it returns | file |
//! |---|---|---|
//! | `/` | the page | `page` |
//! | `/api/cluster` | the brokers, and the health of all partitions | `cluster`, `survey` |
//! | `/api/brokers` | each broker with its partitions and disks | `brokers` |
//! | `/api/topics`, `/api/topics/{name}`, `.../partitions`, `.../configs` | topics | `topics`, `partitions`, `configs` |
//! | `/api/topics/{name}/records`, `.../record`, `.../export` | records | [`records`] |
//! | `/api/find` | records in any topic that contain a string | `find` |
//! | `/api/clients`, `/api/clients/{instance}` | metrics that clients push to in-process brokers | [`clients`] |
//! | `/api/groups`, `/api/group` | groups with their members and lag | `groups`, `lag` |
//! | `/api/jobs`, `/api/job` | jobs with their status and lag | `jobs` |
//! | `/api/subjects`, `/api/subject` | schema registry subjects, and diffs between their versions | `subjects` |
//! | `/metrics` | offsets and lag for Prometheus (standalone server only) | `metrics` |
//! | `/api/control` | the state of an embedded cluster; POST changes it | [`control`] |
//!
//! **Every response is bounded**: lists are paginated, records are truncated, and a search stops at a time limit and
//! returns a cursor. An unresponsive broker delays a response by a few seconds at most.
//!
//! **Unknown is never zero**: a figure that could not be measured is null, and a total that omits something says so.
//!
//! **The console is read-only by default**: a mutating request is rejected unless [`Options::can_change`] is set. It
//! must also carry an `Origin`, which [`only_from_here`](crate::http::only_from_here) compares with the server's
//! address.

mod answer;
mod brokers;
pub mod clients;
mod cluster;
mod configs;
pub mod control;
mod find;
mod groups;
pub mod http;
mod jobs;
mod lag;
mod metrics;
mod page;
mod partitions;
mod records;
mod server;
mod sizes;
mod subjects;
mod survey;
mod topics;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use axum::Router;
use axum::http::HeaderValue;
use axum::http::header::{CACHE_CONTROL, X_CONTENT_TYPE_OPTIONS};
use axum::middleware;
use axum::response::Response;
use axum::routing::get;
use strandline_admin::Admin;
use strandline_client::{self as client, ClientError};
use strandline_registry::client::RegistryClient;
use strandline_scan::ValueSchemas;
use strandline_scan::formats::SchemaLookup;

use answer::Problem;
use clients::PushedMetrics;
use control::ClusterControl;
pub use server::{ConsoleServer, serve};

/// The timeout for requests to the cluster.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for one schema registry server.
const REGISTRY_TIMEOUT: Duration = Duration::from_secs(4);
/// The shorter timeout for optional values, such as sizes.
const OPTIONAL_TIMEOUT: Duration = Duration::from_secs(2);

/// A console's permissions and optional features.
#[derive(Debug, Clone, Default)]
pub struct Options {
    /// Whether the console may modify the cluster.
    pub can_change: bool,
    /// Controls for the brokers, if they run in this process.
    pub control: Option<Arc<dyn ClusterControl>>,
    /// The metrics that clients push to these brokers.
    pub pushed: Option<Arc<dyn PushedMetrics>>,
    /// The schema registry, used to decode values and show them as JSON.
    pub registry: Option<Arc<RegistryClient>>,
}

/// The state shared by all request handlers.
#[derive(Debug)]
struct Console {
    admin: Admin,
    options: Options,
    /// Set once the cluster has denied describing its quorum, because each further denial would be audited.
    is_quorum_hidden: AtomicBool,
}

impl Console {
    fn new(admin: Admin, mut options: Options) -> Arc<Console> {
        // A search blocks on the registry, whose own timeout is longer than the page waits.
        options.registry = options.registry.map(|registry| Arc::new(registry.with_timeout(REGISTRY_TIMEOUT)));
        Arc::new(Console { admin, options, is_quorum_hidden: AtomicBool::new(false) })
    }

    /// Returns the monotonic time.
    fn now(&self) -> Duration {
        self.admin.network().connector().clock.monotonic()
    }

    /// Returns the result of `work`, or `None` if it takes longer than `timeout`.
    async fn within<T>(&self, timeout: Duration, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            result = work => Some(result),
            () = self.admin.network().connector().clock.sleep(timeout) => None,
        }
    }

    /// Returns the admin client.
    fn admin(&self) -> &Admin {
        if let Some(control) = &self.options.control {
            control.doubt_unreachable(self.admin.network());
        }
        &self.admin
    }

    /// Returns a schema lookup backed by the console's registry, if it has one.
    fn catalog(&self) -> SchemaLookup {
        let registry = self.options.registry.clone();
        let runtime = self.admin.network().connector().runtime.clone();
        Arc::new(move |form| Ok(registry.clone().map(|client| ValueSchemas::new(client, runtime.clone(), form))))
    }

    /// Awaits a request to the cluster, with a timeout of [`REQUEST_TIMEOUT`].
    async fn with_timeout<T>(&self, request: impl Future<Output = client::Result<T>>) -> Result<T, Problem> {
        tokio::select! {
            answer = request => Ok(answer?),
            () = self.admin.network().connector().clock.sleep(REQUEST_TIMEOUT) => {
                let error = ClientError::timeout("the cluster's response", REQUEST_TIMEOUT);
                Err(error.with_cause(self.admin.network().recent_error()).into())
            }
        }
    }
}

/// Returns the console's page and API for the cluster of `admin`. Wrap it in
/// [`only_from_here`](crate::http::only_from_here).
pub fn router(admin: Admin, options: Options) -> Router {
    pages(Console::new(admin, options))
}

fn pages(console: Arc<Console>) -> Router {
    let api = Router::new()
        .route("/cluster", get(cluster::get))
        .route("/brokers", get(brokers::get))
        .route("/topics", get(topics::list))
        .route("/topics/{name}", get(topics::get))
        .route("/topics/{name}/partitions", get(partitions::get))
        .route("/topics/{name}/configs", get(configs::get).post(configs::post))
        .route("/topics/{name}/records", get(records::get).post(records::get))
        .route("/topics/{name}/record", get(records::one::get))
        .route("/topics/{name}/export", get(records::export::get))
        .route("/find", get(find::get))
        .route("/clients", get(clients::list))
        .route("/clients/{instance}", get(clients::get))
        .route("/groups", get(groups::list))
        .route("/group", get(groups::get))
        .route("/jobs", get(jobs::list))
        .route("/job", get(jobs::get))
        .route("/subjects", get(subjects::list))
        .route("/subject", get(subjects::get))
        .route("/control", get(control::get).post(control::post))
        .fallback(async || Problem::missing("the console has no such address"))
        .layer(middleware::map_response(add_privacy_headers))
        .with_state(console);

    Router::new().nest("/api", api).merge(page::router())
}

/// Disables browser caching and MIME sniffing, because API responses contain user records.
async fn add_privacy_headers(mut response: Response) -> Response {
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    response.headers_mut().insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    response
}
