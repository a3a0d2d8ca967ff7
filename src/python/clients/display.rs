//! How a notebook shows a topic. The page is built with an admin client, which itself returns topics.

use pyo3::prelude::*;

use crate::clients::topic::Topic;

use crate::clients::admin::Admin;

#[pymethods]
impl Topic {
    /// Returns the HTML for notebooks: the partitions, the records over time, and the first rows.
    fn _repr_html_<'py>(slf: &Bound<'py, Self>) -> PyResult<Bound<'py, PyAny>> {
        let source = slf.get().parts()?.0;
        slf.py().import("strandline._html")?.call_method1("topic", (slf, Admin::new(source)))
    }
}
