//! Converts Rust errors to Python exceptions.
//!
//! `strandline/errors.py` generates one exception class per [`ErrorCode`], with `code`, `name` and `retriable`
//! attributes. Client-side errors use a Kafka error code wherever Kafka's client would (a timeout is
//! `REQUEST_TIMED_OUT`). Only a few have dedicated classes.

use std::io::ErrorKind;
use std::time::Duration;

use pyo3::exceptions::{PyOSError, PyRuntimeError, PyTimeoutError, PyValueError};
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyType};
use strandline_broker::BrokerStartError;
use strandline_client::ClientError;
use strandline_cluster::{LocalError, StartError};
use strandline_config::ConfigError;
use strandline_log::{ReadError, StorageError};
use strandline_protocol::ErrorCode;
use strandline_python_names as names;
use strandline_registry::client::RegistryError;
use strandline_scan::ScanError;
use strandline_snapshot::CopyError;

/// Returns the table from which `strandline.errors` creates its classes: code, name, whether retriable, and meaning.
#[pyfunction]
pub fn _error_table() -> Vec<(i16, &'static str, bool, &'static str)> {
    let errors = ErrorCode::all().filter(|code| !code.is_none());
    errors.map(|code| (code.code(), code.name(), code.retriable(), code.message())).collect()
}

/// Creates an exception of the class that corresponds to a Kafka error code.
pub fn coded(code: ErrorCode, message: String) -> PyErr {
    Python::attach(|py| {
        let make = || -> PyResult<PyErr> {
            let class = match names::errors::_BY_CODE.get(py)?.cast::<PyDict>()?.get_item(code.code())? {
                Some(class) => class.cast_into::<PyType>()?,
                None => names::errors::KafkaError.get(py)?.clone().cast_into::<PyType>()?,
            };
            let error = PyErr::from_type(class, (message,));
            if !code.is_known() {
                error.value(py).setattr("code", code.code())?;
            }
            Ok(error)
        };
        make().unwrap_or_else(|error| error)
    })
}

/// Creates an exception of a `strandline.errors` class that has no Kafka error code.
fn named(class: &names::LazyAttribute, message: String) -> PyErr {
    if std::ptr::eq(class, &names::errors::ClosedError) || std::ptr::eq(class, &names::errors::ClusterFailedError) {
        crate::sleep_if_ending();
    }
    Python::attach(|py| {
        let make = || -> PyResult<PyErr> {
            let class = class.get(py)?.clone().cast_into::<PyType>()?;
            Ok(PyErr::from_type(class, (message,)))
        };
        make().unwrap_or_else(|error| error)
    })
}

/// Converts a client error.
pub fn client(error: ClientError) -> PyErr {
    client_with_message(&error, error.to_string())
}

/// Converts a client error, with another message than its own.
pub fn client_with_message(error: &ClientError, message: String) -> PyErr {
    match error {
        // This record failed only because another one did. Raise that cause, marked as collateral.
        ClientError::Collateral(cause) => Python::attach(|py| {
            let exception = client_with_message(cause, message);
            let marked = exception.value(py).setattr("collateral", true);
            marked.err().unwrap_or(exception)
        }),
        ClientError::Kafka { code, .. } => coded(*code, message),
        ClientError::Timeout { .. } => coded(ErrorCode::REQUEST_TIMED_OUT, message),
        ClientError::Tls { .. } => named(&names::errors::TlsError, message),
        ClientError::Disconnected { .. } => coded(ErrorCode::NETWORK_EXCEPTION, message),
        ClientError::UnsupportedVersion { .. } | ClientError::Request(_) => {
            coded(ErrorCode::UNSUPPORTED_VERSION, message)
        }
        ClientError::Response { .. } => coded(ErrorCode::UNKNOWN_SERVER_ERROR, message),
        ClientError::Batch { .. } | ClientError::CorruptLog { .. } => coded(ErrorCode::CORRUPT_MESSAGE, message),
        ClientError::Config(_) => coded(ErrorCode::INVALID_CONFIG, message),
        ClientError::Invalid(_) => coded(ErrorCode::INVALID_REQUEST, message),
        ClientError::Truncated { .. } => coded(ErrorCode::OFFSET_OUT_OF_RANGE, message),
        ClientError::NoOffset(_) => named(&names::errors::NoOffsetForPartitionError, message),
        ClientError::BufferFull { .. } => named(&names::errors::BufferExhaustedError, message),
        ClientError::Closed(_) => named(&names::errors::ClosedError, message),
        ClientError::ClusterFailed(_) | ClientError::ClusterUnavailable(_) => cluster_failed(message),
    }
}

/// Creates the exception for an embedded cluster that has failed permanently.
pub fn cluster_failed(message: String) -> PyErr {
    named(&names::errors::ClusterFailedError, message)
}

/// Converts a schema registry error.
pub fn registry(error: RegistryError) -> PyErr {
    let message = error.to_string();
    match error {
        RegistryError::Unreachable(_) => coded(ErrorCode::NETWORK_EXCEPTION, message),
        RegistryError::Refused { .. } | RegistryError::Schema(_) => named(&names::errors::SchemaRegistryError, message),
    }
}

/// Creates the exception for a key or value that cannot be decoded.
pub fn undecodable(message: String) -> PyErr {
    named(&names::errors::DecodeError, message)
}

/// Converts a config error.
pub fn config(error: &ConfigError) -> PyErr {
    coded(ErrorCode::INVALID_CONFIG, error.to_string())
}

/// Creates a timeout exception. `what` describes the unmet condition, and `after` is the time spent waiting.
pub fn timed_out(what: &str, after: Option<Duration>) -> PyErr {
    coded(ErrorCode::REQUEST_TIMED_OUT, format!("{what} after {:?}", after.unwrap_or_default()))
}

/// Creates the exception for an invalid argument. The message should state which values are valid.
pub fn invalid(message: impl Into<String>) -> PyErr {
    coded(ErrorCode::INVALID_REQUEST, message.into())
}

/// Creates the exception for the use of a closed object.
pub fn closed(what: &str) -> PyErr {
    named(&names::errors::ClosedError, format!("the {what} is closed"))
}

/// Creates the exception for using an object that a forked child inherited from its parent.
pub(crate) fn forked(what: &str) -> PyErr {
    named(
        &names::errors::ForkedError,
        format!("this {what} was created before os.fork(): create a new one in the child process"),
    )
}

/// Creates the `OSError` subclass that corresponds to an OS error code.
fn os_error(number: Option<i32>, message: String) -> PyErr {
    match number {
        // Windows error codes are not `errno` values. Python translates the code if it is passed as the fourth argument
        // (`winerror`).
        Some(number) if cfg!(windows) => PyOSError::new_err((0, message, None::<String>, number)),
        _ => PyOSError::new_err((number, message)),
    }
}

/// Converts an error from a local cluster.
pub fn local(error: LocalError) -> PyErr {
    let message = error.to_string();
    match error {
        LocalError::Start { source, .. } => started(message, &source),
        LocalError::Stop { .. } => coded(ErrorCode::KAFKA_STORAGE_ERROR, message),
        LocalError::DataDir { source, .. } => os_error(source.raw_os_error(), message),
        LocalError::Unknown { .. } | LocalError::CannotRefuse { .. } | LocalError::CannotRefuseTopic { .. } => {
            invalid(message)
        }
        LocalError::Copy(error) => copy(&error),
        LocalError::Members(_) => invalid(message),
        LocalError::Client(error) => client(error),
        LocalError::State { .. } | LocalError::NoRefusal { .. } => PyRuntimeError::new_err(message),
        LocalError::StillUp { .. }
        | LocalError::Late { .. }
        | LocalError::NotRefused { .. }
        | LocalError::Unhealthy { .. } => PyTimeoutError::new_err(message),
    }
}

/// Converts the error of a failed fork, snapshot or restore.
pub fn copy(error: &CopyError) -> PyErr {
    let message = error.to_string();
    match error {
        CopyError::File { source, .. } if source.raw_os_error().is_some() => os_error(source.raw_os_error(), message),
        CopyError::UnknownTopic(_) => coded(ErrorCode::UNKNOWN_TOPIC_OR_PARTITION, message),
        CopyError::Leaderless { .. } => PyTimeoutError::new_err(message),
        _ => coded(ErrorCode::KAFKA_STORAGE_ERROR, message),
    }
}

/// Converts a scan error.
pub fn scan(error: ScanError) -> PyErr {
    let message = error.to_string();
    match error {
        ScanError::Invalid(_) => PyValueError::new_err(message),
        ScanError::Gone { .. } | ScanError::Cut { .. } | ScanError::Compacted { .. } | ScanError::Removed { .. } => {
            coded(ErrorCode::OFFSET_OUT_OF_RANGE, message)
        }
        ScanError::Batch { .. } | ScanError::Read { source: ReadError::Corrupt { .. }, .. } => {
            coded(ErrorCode::CORRUPT_MESSAGE, message)
        }
        ScanError::Read { .. } | ScanError::Store(_) => coded(ErrorCode::KAFKA_STORAGE_ERROR, message),
        ScanError::Decode { .. } | ScanError::Field { .. } | ScanError::Outgrown | ScanError::Arrow(_) => {
            coded(ErrorCode::INVALID_RECORD, message)
        }
        ScanError::Client(error) => client(error),
        ScanError::Registry(error) => registry(error),
    }
}

/// Converts a log storage error.
pub fn storage(error: StorageError) -> PyErr {
    let mut message = error.to_string();
    message.extend(connect_advice(&error));
    match error {
        StorageError::Io { source, .. } => os_error(source.raw_os_error(), message),
        StorageError::NoDataDir { .. } => PyValueError::new_err(message),
        _ => coded(ErrorCode::KAFKA_STORAGE_ERROR, message),
    }
}

/// Converts a broker startup error.
pub fn started(mut message: String, error: &StartError) -> PyErr {
    message.extend(earlier_cluster_hint(error));
    if let StartError::Open(BrokerStartError::Log(cause)) = error {
        message.extend(connect_advice(cause));
    }
    match error.errno() {
        Some(errno) => os_error(Some(errno), message),
        None => coded(error.code(), message),
    }
}

/// Returns a hint if an earlier cluster in this process may still hold the address or data directory. This typically
/// happens when a notebook cell is rerun.
fn earlier_cluster_hint(error: &StartError) -> Option<&'static str> {
    match error {
        StartError::Bind { source, .. } if source.kind() == ErrorKind::AddrInUse => {
            Some(". If another cluster in this process is using the address, close() it first")
        }
        StartError::Open(BrokerStartError::Log(StorageError::Locked { holder, .. }))
            if *holder == std::process::id().to_string() =>
        {
            Some(". It is held by another cluster in this process: close() it first")
        }
        _ => None,
    }
}

/// If a running broker's lock caused the error, returns a hint on how to connect to that broker.
fn connect_advice(error: &StorageError) -> Option<String> {
    let address = strandline_cluster::owner::blocking_address(error)?;
    Some(format!(". To use the running broker, call connect({address:?}), or open_cluster() with the directory"))
}
