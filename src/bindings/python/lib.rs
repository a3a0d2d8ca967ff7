//! The Python bindings: the extension module `strandline._strandline`.
//!
//! The bindings convert values, release the GIL and call the Rust API. Logic that would also be useful from Rust
//! belongs in the other crates. Each file binds one concept, such as the producer or the cluster, and the module below
//! lists everything that Python sees. `python/strandline/_strandline.pyi` declares the types, and a test checks that
//! the two agree.
//!
//! The bindings are split into seven crates, so that only those on the per-record hot path need to be optimized. Each
//! crate depends only on those above it in this table.
//!
//! | crate | contents |
//! |---|---|
//! | `python-names` | the names that the bindings look up in the Python package |
//! | `python-json` | conversion between Python objects and JSON |
//! | `python-runtime` | Tokio, blocking waits, Ctrl-C, fork and exit; awaitables; conversion of arguments, results and errors |
//! | `python-source` | state shared by all clients of a cluster: address, settings, clock, and any embedded brokers |
//! | `python-scan` | scans and streams, `open_log`, Arrow import and export |
//! | `python-records` | producers, consumers and queues |
//! | this crate | in `clients`: `Client`, admin, topic, console; in `cluster`: `Cluster`, its brokers, faults, forks and snapshots |

mod arguments;
mod clients;
mod cluster;
mod support;

use std::ffi::OsString;
use std::io::Write;

use pyo3::prelude::*;

/// The contents of `strandline._strandline`.
#[pymodule(gil_used = false)]
mod _strandline {
    use pyo3::prelude::*;

    #[pymodule_export]
    use super::arguments::Convert;
    #[pymodule_export]
    use super::clients::admin::{Admin, AsyncAdmin};
    #[pymodule_export]
    use super::clients::client::{Client, connect};
    #[pymodule_export]
    use super::clients::console::Console;
    #[pymodule_export]
    use super::clients::mirror::NativeMirror;
    #[pymodule_export]
    use super::clients::topic::Topic;
    #[pymodule_export]
    use super::cluster::Cluster;
    #[pymodule_export]
    use super::cluster::broker::{Broker, Network};
    #[pymodule_export]
    use super::cluster::clock::Clock;
    #[pymodule_export]
    use super::cluster::disk::Disk;
    #[pymodule_export]
    use super::cluster::request_fault::RequestFault;
    #[pymodule_export]
    use super::main;
    #[pymodule_export]
    use super::support::{_monotonic, _read_image_variables};
    #[pymodule_export]
    use strandline_python_json::_json_texts;
    #[pymodule_export]
    use strandline_python_names::_called_names;
    #[pymodule_export]
    use strandline_python_runtime::errors::_error_table;
    #[pymodule_export]
    use strandline_python_runtime::log::_flush_log;
    #[pymodule_export]
    use strandline_python_runtime::sigterm::_watch_sigterm;
    #[pymodule_export]
    use strandline_python_runtime::{_after_fork, _at_exit};
    #[pymodule_export]
    use strandline_python_scan::batches::{NativeBatch, NativeBatches};
    #[pymodule_export]
    use strandline_python_scan::data_dir::{DataDir, DataDirTopic, open_log};
    #[pymodule_export]
    use strandline_python_scan::find::NativeSearch;
    #[pymodule_export]
    use strandline_python_scan::index::NativeIndex;
    #[pymodule_export]
    use strandline_python_scan::join::_join_types;
    #[pymodule_export]
    use strandline_python_scan::json_rows::_json_rows;
    #[pymodule_export]
    use strandline_python_scan::objects::NativeObjects;
    #[pymodule_export]
    use strandline_python_scan::scan::NativeScan;
    #[pymodule_export]
    use strandline_python_scan::stream::NativeStream;
    #[pymodule_export]
    use strandline_python_source::_commit_soon;

    #[pymodule_init]
    fn start(module: &Bound<'_, PyModule>) -> PyResult<()> {
        strandline_python_runtime::install(module.py(), module)?;
        strandline_python_records::add_classes(module)?;
        module.add("__version__", env!("CARGO_PKG_VERSION"))
    }
}

/// Runs the query of `strandline sql` in DuckDB.
fn sql(query: strandline_cli::Query) -> Result<strandline_cli::QueryResults, String> {
    let strandline_cli::Query { text, keywords, data_dir, options, limit } = query;
    // Pass a string, because `pathlib.Path` would collapse the `//` in a URL.
    let data_dir = data_dir.map(std::path::PathBuf::into_os_string);

    let results = Python::attach(|py| {
        let results =
            strandline_python_names::sql_command::of_command.call(py, (text, keywords, data_dir, options, limit));
        let results = results.and_then(|results| results.try_iter());
        results.map(Bound::unbind).map_err(|error| error.value(py).to_string())
    })?;

    let next = move || {
        Python::attach(|py| {
            let rows = results.bind(py).clone().next()?;
            let rows = rows.and_then(|rows| strandline_python_scan::arrow_input::read(&rows));
            Some(rows.map_err(|error| error.value(py).to_string()))
        })
    };
    Ok(Box::new(std::iter::from_fn(next)))
}

/// Runs the command line `argv` (program name first) with the GIL released, and returns its exit code.
#[pyfunction]
pub fn main(py: Python<'_>, argv: Vec<OsString>) -> i32 {
    py.detach(|| {
        let python = strandline_cli::PythonCommands { sql, delete_job: crate::clients::jobs::delete_with_database };
        let code = strandline_cli::run_with(argv, Some(python));
        // Rust's exit handler does not run inside an interpreter, so buffered output would be lost. Errors are ignored,
        // because the reader may have closed the pipe deliberately.
        let _ = std::io::stdout().flush();
        code
    })
}
