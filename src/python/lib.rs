//! The Python bindings: the extension module `strandline._strandline`.
//!
//! They convert values, release the GIL and call the Rust API. They hold no logic that a Rust user would miss. Each
//! file binds one concept (the producer, the consumer, the cluster ...), and the module below lists everything that
//! Python sees. `python/strandline/_strandline.pyi` declares the types, and a test checks that the two agree.
//!
//! | file | what is in it |
//! |---|---|
//! | `runtime` | the runtime behind all of it: waiting, Ctrl-C, fork, the interpreter's exit |
//! | `errors` | errors as exceptions |
//! | `log` | warnings in Python's `logging` |
//! | `convert` | bytes, configs, times |
//! | `settings` | the settings of clients |
//! | `source` | the state that all clients of one cluster share |
//! | `cluster`, `client`, `clock`, `producer`, `consumer`, `admin`, `topic` | the classes of these names |
//! | `fork`, `snapshot` | copies of a cluster, and what two clusters differ in |
//! | `process` | brokers in processes of their own |
//! | `clients` | the methods that create clients, for `cluster` and `client` |
//! | `brokers` | the brokers of a cluster, which stop with it |
//! | `broker`, `disk`, `request_fault` | the brokers of a cluster, the network between them, their disks and the requests they refuse: fault injection |
//! | `data_dir`, `store_logs` | the data dir of a stopped broker, or an object store: the result of `open_log` |
//! | `scan` | a topic as a table: the native part of `strandline/scan.py` |
//! | `scannable` | the method `scan`, for `topic` and `data_dir` |
//! | `stream` | a followed topic: the native part of `strandline/stream.py` |
//! | `queue` | the jobs of a share group: the native part of `strandline/queue.py` |
//! | `pickling` | the state of a scan that is sent to another process |
//! | `table`, `batches` | a table as records: `Producer.send_table`, and how its batches are read |
//! | `transaction` | the transactions of a producer |
//! | `access` | how other clients connect to a cluster |
//! | `tokens` | a callable that returns tokens for logins |
//! | `signals` | interrupts that other code would swallow |
//! | `delivery`, `async_delivery`, `message` | the results of a producer, the messages of a consumer |
//! | `objects` | Arrow values as Python objects |
//! | `awaitable`, `coroutine` | how an event loop awaits what runs on the runtime |
//! | `call` | methods that are defined once for both the blocking and the asyncio class |
//! | `doctor` | why a client reads or writes nothing |
//! | `admin_offsets`, `admin_queues`, `acls`, `users`, `delegation_tokens` | the calls of `admin` on offsets, queues, ACLs, users with their quotas, and delegation tokens |
//! | `described`, `new_topics` | the results of `admin`, and how it creates topics |
//! | `types` | the named tuples of `strandline/types.py` |

mod access;
mod acls;
mod admin;
mod admin_offsets;
mod admin_queues;
mod arrow_input;
mod async_delivery;
mod awaitable;
mod batches;
mod broker;
mod brokers;
mod call;
mod client;
mod clients;
mod clock;
mod cluster;
mod console;
mod consumer;
mod convert;
mod coroutine;
mod data_dir;
mod delegation_tokens;
mod delivery;
mod described;
mod disk;
mod doctor;
mod errors;
mod fork;
mod log;
mod message;
mod new_topics;
mod null_columns;
mod objects;
mod process;
mod producer;
mod queue;
mod request_fault;
mod runtime;
mod scan;
mod scannable;
mod settings;
mod signals;
mod snapshot;
mod source;
mod store_logs;
mod stream;
mod table;
mod tokens;
mod topic;
mod transaction;
mod pickling;
mod types;
mod users;

use std::ffi::OsString;
use std::io::Write;

use pyo3::prelude::*;

/// The contents of `strandline._strandline`.
#[pymodule]
mod _strandline {
    use pyo3::prelude::*;

    #[pymodule_export]
    use super::admin::{Admin, AsyncAdmin};
    #[pymodule_export]
    use super::async_delivery::AsyncDelivery;
    #[pymodule_export]
    use super::batches::{NativeBatch, NativeBatches};
    #[pymodule_export]
    use super::broker::{Broker, Network};
    #[pymodule_export]
    use super::client::{Client, connect};
    #[pymodule_export]
    use super::clock::Clock;
    #[pymodule_export]
    use super::cluster::Cluster;
    #[pymodule_export]
    use super::console::Console;
    #[pymodule_export]
    use super::consumer::{AsyncConsumer, Consumer};
    #[pymodule_export]
    use super::data_dir::{DataDir, DataDirTopic, open_log};
    #[pymodule_export]
    use super::delivery::{Delivery, RecordMetadata};
    #[pymodule_export]
    use super::disk::Disk;
    #[pymodule_export]
    use super::errors::_error_table;
    #[pymodule_export]
    use super::main;
    #[pymodule_export]
    use super::message::Message;
    #[pymodule_export]
    use super::producer::{AsyncProducer, Producer};
    #[pymodule_export]
    use super::queue::{Job, NativeAsyncJobs, NativeJobs, NativeQueue};
    #[pymodule_export]
    use super::request_fault::RequestFault;
    #[pymodule_export]
    use super::runtime::{_after_fork, _at_exit};
    #[pymodule_export]
    use super::scan::NativeScan;
    #[pymodule_export]
    use super::stream::NativeStream;
    #[pymodule_export]
    use super::topic::Topic;
    #[pymodule_export]
    use super::transaction::{AsyncTransaction, Transaction};

    #[pymodule_init]
    fn start(module: &Bound<'_, PyModule>) -> PyResult<()> {
        super::runtime::install(module.py(), module)?;
        module.add("__version__", env!("CARGO_PKG_VERSION"))
    }
}

/// Runs the command line `argv` (program name first) with the GIL released, and returns its exit code.
#[pyfunction]
pub fn main(py: Python<'_>, argv: Vec<OsString>) -> i32 {
    py.detach(|| {
        let code = strandline::cli::run(argv);
        // Rust's exit handler does not run inside an interpreter, so output that is still buffered would be lost. A
        // closed pipe is the reader's choice.
        let _ = std::io::stdout().flush();
        code
    })
}
