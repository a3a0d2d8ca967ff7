//! Cloud object store access for writing export files.

use std::collections::BTreeMap;
use std::future::ready;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::path::Path;
use object_store::{Error, ObjectStoreExt, PutPayload};
use pyo3::exceptions::{PyConnectionError, PyFileNotFoundError, PyOSError, PyPermissionError, PyValueError};
use pyo3::prelude::*;
use strandline_python_runtime as runtime;
use strandline_python_runtime::ProcessLocal;
use strandline_store::Store;

/// Part size for multipart uploads. Each request times out after 30 s.
const PART_BYTES: usize = 8 << 20;

/// A folder in S3, GCS or Azure. A request that may succeed later raises `ConnectionError`.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeObjects {
    store: ProcessLocal<Store>,
}

#[pymethods]
impl NativeObjects {
    #[new]
    fn new(url: &str, options: BTreeMap<String, String>) -> PyResult<NativeObjects> {
        let store = Store::open(url, &options.into_iter().collect());
        let store = store.map_err(|error| PyValueError::new_err(error.to_string()))?;
        Ok(NativeObjects { store: ProcessLocal::new("object store", store) })
    }

    /// Return the options for another library that accesses this store, including the current credentials.
    fn resolved_options(&self, py: Python<'_>) -> PyResult<BTreeMap<String, String>> {
        runtime::wait(py, self.store.get()?.resolved_options())?.map_err(exception)
    }

    /// Return the names of the objects in the folder and below it, relative to the folder.
    fn names(&self, py: Python<'_>) -> PyResult<Vec<String>> {
        let store = self.store.get()?;
        let listing = store.objects().list(Some(&store.root)).map_ok(|object| object.location);
        let paths: Vec<Path> = runtime::wait(py, listing.try_collect())?.map_err(exception)?;
        let root = store.root.as_ref();
        let relative = |path: &Path| Some(path.as_ref().strip_prefix(root)?.trim_start_matches('/').to_owned());
        Ok(paths.iter().filter_map(relative).collect())
    }

    /// Store an object, which becomes visible only when it is complete.
    fn put(&self, py: Python<'_>, name: &str, content: &[u8]) -> PyResult<()> {
        let path = self.path_of(name)?;
        let parts = content.chunks(PART_BYTES).map(|part| PutPayload::from(Bytes::copy_from_slice(part))).collect();
        runtime::wait(py, self.store.get()?.upload(&path, parts, |_| ready(())))?.map_err(exception)
    }

    /// Delete an object.
    fn delete(&self, py: Python<'_>, name: &str) -> PyResult<()> {
        let path = self.path_of(name)?;
        let objects = self.store.get()?.objects();
        runtime::wait(py, objects.delete(&path))?.map_err(exception)
    }
}

impl NativeObjects {
    /// Returns an object's path. The name is used verbatim, so percent escapes are not encoded twice.
    fn path_of(&self, name: &str) -> PyResult<Path> {
        let root = &self.store.get()?.root;
        Path::parse(format!("{root}/{name}")).map_err(|error| PyValueError::new_err(error.to_string()))
    }
}

fn exception(error: Error) -> PyErr {
    let message = error.to_string();
    match error {
        Error::PermissionDenied { .. } | Error::Unauthenticated { .. } => PyPermissionError::new_err(message),
        Error::NotFound { .. } => PyFileNotFoundError::new_err(message),
        Error::Generic { .. } => PyConnectionError::new_err(message),
        _ => PyOSError::new_err(message),
    }
}
