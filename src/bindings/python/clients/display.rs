//! The display of a topic in a REPL or notebook. This is separate from `topic.rs` because it uses the admin client,
//! which itself depends on `Topic`.

use pyo3::prelude::*;
use strandline_python_names as names;
use strandline_python_records::advice::missing;

use crate::clients::admin::Admin;
use crate::clients::topic::Topic;

#[pymethods]
impl Topic {
    /// Returns the HTML for notebooks: the partitions, the records over time, and the first rows.
    fn _repr_html_<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let source = slf.get().parts()?.0;
        names::scan_html::topic.call(slf.py(), (slf, Admin::new(source)))
    }

    fn __getattr__(&self, py: Python<'_>, name: &str) -> PyResult<()> {
        missing(py, "Topic", name)
    }
}
