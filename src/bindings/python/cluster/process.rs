//! Runs a cluster's brokers in child processes.

use std::ffi::OsString;

use pyo3::prelude::*;
use strandline_python_names as names;
use strandline_python_runtime::errors;

/// Returns the command that runs a broker in a child process. It runs this interpreter with only the extension module
/// loaded, which starts in a third of the time that `python -m strandline` takes.
pub(crate) fn command(py: Python<'_>) -> PyResult<Vec<OsString>> {
    const SCRIPT: &str = "import sys
from importlib.machinery import ExtensionFileLoader, ModuleSpec
from importlib.util import module_from_spec
loader = ExtensionFileLoader('strandline._strandline', sys.argv[1])
module = module_from_spec(ModuleSpec(loader.name, loader, origin=sys.argv[1]))
loader.exec_module(module)
sys.exit(module.main(['strandline', 'serve', '--for-parent']))";

    if cfg!(windows) {
        return Err(errors::invalid("isolation='process' does not work on Windows: use isolation='thread'"));
    }

    let executable: Option<OsString> = py.import("sys")?.getattr("executable")?.extract()?;
    let executable = executable.filter(|path| !path.is_empty()).ok_or_else(|| {
        errors::invalid("isolation='process' needs the path of this Python, but sys.executable is not set")
    })?;
    let module: OsString = names::extension::__file__.get(py)?.extract()?;
    Ok(vec![executable, "-ISc".into(), SCRIPT.into(), module])
}
