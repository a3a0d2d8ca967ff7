//! Creates a consumer from its Python arguments.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use parking_lot::Mutex;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_client::consumer::Consumer as Reader;
use strandline_config::ConfigScope;
use strandline_python_runtime::closing::MessageRecipient;
use strandline_python_runtime::{ProcessLocal, errors};
use strandline_python_source::ClusterSource;
use strandline_python_source::transactions::TransactionRegistry;
use tokio::sync::Notify;

use super::closing::Revoking;
use super::inner::{Callbacks, Inner};
use super::shared::{ConsumerKind, Shared};
use super::{AsyncConsumer, Consumer, metrics};

/// The options of a new consumer.
#[allow(missing_docs, reason = "the fields are the Python arguments of the same names")]
pub struct ConsumerSpec<'a, 'py> {
    pub topics: Vec<String>,
    pub group_id: Option<&'a str>,
    pub stop_at_end: bool,
    pub config: Option<&'a Bound<'py, PyDict>>,
    pub keywords: Option<&'a Bound<'py, PyDict>>,
}

impl ConsumerSpec<'_, '_> {
    fn make(self, py: Python<'_>, source: &Arc<ClusterSource>, kind: ConsumerKind) -> PyResult<Shared> {
        let overrides: Vec<_> = self.group_id.map(|group| ("group.id", group)).into_iter().collect();
        let values = source.values(py, ConfigScope::Consumer, self.config, self.keywords, &overrides)?;
        let mut reader = Reader::new(source.connector()?, &values).map_err(errors::client)?;
        let has_group = reader.config().group_id.is_some();
        let auto_commits = has_group && reader.config().auto_commit.is_some();
        let transaction_registry = if has_group && !auto_commits { Some(TransactionRegistry::get()?) } else { None };

        let inner = Arc::new(Inner {
            auto_commits,
            transaction_registry,
            api_timeout: reader.config().api_timeout,
            identity: crate::identity::client_identity(reader.network(), reader.config().group_id.as_deref()),
            meters: metrics::ConsumerMeters::start(&mut reader),
            reader: tokio::sync::Mutex::new(reader),
            buffer: Mutex::default(),
            callbacks: Mutex::default(),
            stop_at_end: self.stop_at_end,
            end_offsets: Mutex::default(),
            recipient: MessageRecipient::default(),
            early_seeks: Mutex::default(),
            is_closing: AtomicBool::new(false),
            revoking: tokio::sync::watch::Sender::new(Revoking::Idle),
            is_closed: AtomicBool::new(false),
            close_started: Notify::new(),
            source: source.clone(),
            is_multi_task: kind == ConsumerKind::Async,
            reader_wanted: Notify::new(),
            reader_claims: AtomicUsize::new(0),
            unresolved_topics: Mutex::default(),
            processing: tokio::sync::watch::Sender::new(None),
        });
        source.register(&inner)?;
        if let Some(registry) = transaction_registry {
            registry.add_input(&inner);
        }

        let consumer = Shared { inner: ProcessLocal::new("consumer", inner) };
        if !self.topics.is_empty() {
            consumer.subscribe_to(py, Some(self.topics), None, Callbacks::default())?;
        }
        Ok(consumer)
    }
}

impl Consumer {
    /// Creates a consumer for the cluster of `source`.
    pub fn make(py: Python<'_>, source: &Arc<ClusterSource>, spec: ConsumerSpec<'_, '_>) -> PyResult<Consumer> {
        spec.make(py, source, ConsumerKind::Blocking).map(Consumer)
    }
}

impl AsyncConsumer {
    /// Creates a consumer for the cluster of `source`.
    pub fn make(py: Python<'_>, source: &Arc<ClusterSource>, spec: ConsumerSpec<'_, '_>) -> PyResult<AsyncConsumer> {
        spec.make(py, source, ConsumerKind::Async).map(AsyncConsumer)
    }
}
