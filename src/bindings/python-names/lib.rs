//! The functions, classes and other attributes of the Python package that the bindings look up by name.
//!
//! The compiler cannot check names in strings, so the bindings list all of them in this one table.
//! `tests/python/docs/test_package.py` checks that every entry resolves.

use pyo3::call::PyCallArgs;
use pyo3::prelude::*;
use pyo3::sync::PyOnceLock;
use pyo3::types::PyDict;

/// An attribute of one of the package's modules, imported on first use.
pub struct LazyAttribute {
    module: &'static str,
    attribute: &'static str,
    value: PyOnceLock<Py<PyAny>>,
}

impl LazyAttribute {
    /// Returns the attribute's value, importing its module if necessary.
    pub fn get<'a, 'py>(&'a self, py: Python<'py>) -> PyResult<&'a Bound<'py, PyAny>> {
        let import = || py.import(self.module)?.getattr(self.attribute).map(Bound::unbind);
        Ok(self.value.get_or_try_init(py, import)?.bind(py))
    }

    /// Returns whether the attribute has been used in this process.
    pub fn is_loaded(&self, py: Python<'_>) -> bool {
        self.value.get(py).is_some()
    }

    /// Calls the function or class.
    pub fn call<'py>(&self, py: Python<'py>, arguments: impl PyCallArgs<'py>) -> PyResult<Bound<'py, PyAny>> {
        self.call_with(py, arguments, None)
    }

    /// Calls the function or class with keyword arguments.
    pub fn call_with<'py>(
        &self,
        py: Python<'py>,
        arguments: impl PyCallArgs<'py>,
        keywords: Option<&Bound<'py, PyDict>>,
    ) -> PyResult<Bound<'py, PyAny>> {
        self.get(py)?.call(arguments, keywords)
    }
}

macro_rules! names {
    ($($short:ident = $module:literal: $($attribute:ident),+;)+) => {
        $(
            #[doc = concat!("The names in `", $module, "`.")]
            #[allow(non_upper_case_globals, reason = "the names are spelled as in Python")]
            pub mod $short {
                $(
                    #[doc = concat!("`", $module, ".", stringify!($attribute), "`")]
                    pub static $attribute: super::LazyAttribute =
                        super::LazyAttribute { module: $module, attribute: stringify!($attribute), value: super::PyOnceLock::new() };
                )+
            }
        )+

        /// Returns the module and the attribute of each name.
        #[pyfunction]
        pub fn _called_names() -> Vec<(&'static str, &'static str)> {
            vec![$($(($module, stringify!($attribute))),+),+]
        }
    };
}

names! {
    advice = "strandline._base.advice": missing;
    arguments = "strandline._base.arguments": ArgumentError;
    arrays = "strandline._sending.arrays": as_json, as_table;
    callbacks = "strandline._sending.callbacks": add, wait;
    closing = "strandline._base.closing": Polled, has_program_returned, has_stopped_early, is_exiting_cleanly,
        is_failing, is_orderly_call, task_end, watch_exit;
    declared = "strandline._sending.declared": reduced, split, undeclared;
    errors = "strandline.errors": BufferExhaustedError, ClosedError, ClusterFailedError, DecodeError, ForkedError,
        JobError, KafkaError, NoOffsetForPartitionError, SchemaRegistryError, TlsError, _BY_CODE;
    exit_hooks = "strandline._base.exit_hooks": run;
    export = "strandline.export": Export;
    extension = "strandline._strandline": Client, DataDirTopic, Topic, __file__;
    find = "strandline._find": find;
    frames = "strandline._sending.frames": checked, exported, record_columns;
    gevent = "strandline._base.gevent": hub_scheduler;
    group = "strandline.group": Group;
    html = "strandline._base.html": console, message;
    job_admin = "strandline._job_admin": delete_from_command, delete_job, jobs;
    latest = "strandline.scan._latest": latest;
    mapping = "strandline.mapping": AsyncTopicMapping, TopicMapping;
    mirror = "strandline.mirror": Mirror, MirrorError;
    reduction = "strandline._sending.reduction": plain;
    pipeline = "strandline.pipeline": Pipeline;
    postgres = "strandline.postgres": Capture, Sink;
    process = "strandline._workers.process": process, process_later;
    progress = "strandline._base.progress": of_moves;
    queue = "strandline.queue": AsyncQueue, Queue;
    results = "strandline.results": Differences, Metrics, Requests;
    scan_ends = "strandline.scan._ends": UncheckedEnds;
    schemas = "strandline._schemas": declaration, for_scan;
    plain = "strandline._schemas.plain": for_reader;
    scan = "strandline.scan": Committed, Scan;
    scan_html = "strandline.scan._html": cluster, topic;
    scan_keys = "strandline.scan._keys": KeyMatcher, encode;
    scan_progress = "strandline.scan._progress": Display, report, report_sampling;
    send_progress = "strandline._sending.progress": SendDisplay;
    sql = "strandline._sql.query": sql;
    sql_command = "strandline._sql_command": of_command;
    stream = "strandline.stream": Stream;
    types = "strandline.types": Acl, BrokerInfo, BrokerLoad, ClusterDescription, CommittedOffset, ConfigEntry,
        DelegationToken, Diagnosis, Finding, GroupDescription, GroupListing, GroupMember, LogDir, Move, MovePlan,
        MoveProgress, OffsetAndTimestamp, PartitionDescription, PartitionStatus, QueueMessageCounts, Quota,
        Reassignment, RedriveResult, ReplicaSize, SentPartition, SentTable, TimeSpan, TopicDescription, TopicPartition,
        TopicStatus, TransactionDescription, TransactionListing, User;
    view = "strandline.view": View;
}
