//! Converts the `keys` argument of `Topic.scan` into a filter on stored keys.

use pyo3::prelude::*;
use strandline_python_names as names;
use strandline_python_runtime::errors;
use strandline_scan::{DistinctKeys, KeyFilter, TopicScan};

use super::NativeScan;
use crate::batches::NativeBatch;
use crate::work;

/// Restricts `scan` to the records whose key, in the scan's key format, is one of `keys`.
pub(super) fn with_keys(py: Python<'_>, scan: &TopicScan, keys: &Bound<'_, PyAny>) -> PyResult<TopicScan> {
    let scan_schema = scan.scan_schema();
    if scan_schema.key_schemas.is_none() && scan_schema.key_json.is_none() {
        let stored = names::scan_keys::encode.call(py, (keys, scan_schema.key.name()))?;
        return Ok(scan.with_keys(&KeyFilter::new(stored.extract()?)));
    }

    // Equal keys can differ in whitespace, field order or schema ID, so compare the topic's keys after decoding them.
    let matcher = names::scan_keys::KeyMatcher.call(py, (keys,))?;
    let mut matching = Vec::new();
    if matcher.getattr("matches_null")?.is_truthy()? {
        matching.push(None);
    }
    for window in scan.key_windows().map_err(errors::scan)? {
        let DistinctKeys { stored, decoded } = work::run(py, move || window.distinct_keys())?;
        let mask = matcher.call_method1("mask", (NativeBatch::new(decoded),))?;
        let mask: Vec<bool> = mask.extract()?;
        matching.extend(stored.into_iter().zip(mask).filter(|(_, is_match)| *is_match).map(|(key, _)| Some(key)));
    }
    Ok(scan.with_keys(&KeyFilter::new(matching)))
}

#[pymethods]
impl NativeScan {
    /// Return a scan that has all rows with these keys, and decodes as few others as it can.
    fn mostly_with_keys(&self, py: Python<'_>, keys: &Bound<'_, PyAny>) -> PyResult<NativeScan> {
        let scan = self.readable()?;
        // A limit applies before a query's filter. A reader must see every selected row to notice a missing one.
        if scan.parts().limit.is_some() || scan.has_selection() {
            return Ok(self.with_scan(scan.clone()));
        }
        Ok(self.with_scan(with_keys(py, scan, keys)?))
    }
}
