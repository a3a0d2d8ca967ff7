//! Error hints for keyword arguments that users often pass to `scan` and `stream` by mistake.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyDict;

/// Raises `TypeError` for the first keyword that `method` does not accept, suggesting the correct usage if it is known.
pub fn reject_unknown(class: &str, method: &str, unknown: Option<&Bound<'_, PyDict>>) -> PyResult<()> {
    let Some((name, value)) = unknown.and_then(|unknown| unknown.iter().next()) else { return Ok(()) };
    let name: String = name.extract()?;
    let hint = hint(method, &name, &value.repr()?.to_string());
    let hint = hint.map_or_else(String::new, |hint| format!(": {hint}"));
    Err(PyTypeError::new_err(format!("{class}.{method}() got an unexpected keyword argument '{name}'{hint}")))
}

/// Returns advice for a keyword that `scan` or `stream` does not accept, if it is a common guess.
fn hint(method: &str, name: &str, value: &str) -> Option<String> {
    let is_scan = method == "scan";
    Some(match (name, is_scan) {
        ("group_id" | "group" | "consumer_group", true) => {
            format!("use `with topic.scan(sl.committed({value})) as new:` to read and commit the group's new rows")
        }
        ("group" | "consumer_group", false) => format!("use group_id={value}"),
        ("commit" | "auto_commit" | "enable_auto_commit" | "checkpoint" | "incremental", true) => {
            "start at sl.committed(group_id), and call commit() or use the scan in a with block".to_owned()
        }
        ("auto_commit" | "enable_auto_commit", false) => format!("use commit={value}"),
        ("nrows" | "n_rows" | "max_rows" | "max_records", true) => format!("use limit={value}"),
        ("batch_size" | "chunksize" | "max_poll_records", _) | ("max_rows" | "max_records", false) => {
            format!("use batch_rows={value}")
        }
        ("since" | "after" | "start_time" | "offset" | "offsets" | "positions" | "auto_offset_reset", _) => {
            "use start=, which accepts offsets, times, 'earliest' and 'latest'".to_owned()
        }
        ("until" | "before" | "end_time", _) => "use end=, which accepts offsets and times".to_owned(),
        ("stop_at_end", true) => "remove it, because a scan always stops at the end".to_owned(),
        ("limit", false) => "use end= to stop at an offset or a time, or scan(), which accepts limit".to_owned(),
        _ => return None,
    })
}
