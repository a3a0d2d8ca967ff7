//! Compares two clusters. This is the native part of `strandline/differences.py`.

use std::sync::Arc;

use pyo3::prelude::*;
use strandline_common::ids::TopicPartition;
use strandline_python_names as names;
use strandline_python_runtime as runtime;
use strandline_python_runtime::errors;
use strandline_python_scan::batches::NativeBatch;
use strandline_python_source::{ClusterSource, SourceHandle};
use strandline_snapshot::{DiffError, DiffOptions, Difference, diff_table};

/// The maximum number of differences that are printed.
const MAX_PRINTED_ROWS: usize = 20;

/// Formats a difference as one string per table column.
pub(crate) fn texts(difference: &Difference) -> Vec<String> {
    let Difference { what, topic, partition, offset, name, here, there } = difference;
    let text = |value: &Option<String>| value.clone().unwrap_or_default();
    let numbers = [partition.map(|index| index.to_string()), offset.map(|offset| offset.to_string())];
    let [partition, offset] = numbers.map(Option::unwrap_or_default);
    vec![(*what).to_owned(), topic.clone(), partition, offset, text(name), text(here), text(there)]
}

/// Validates the arguments of `diff`.
pub(crate) fn diff_options(
    topics: Option<Vec<String>>,
    limit: usize,
    ignore: Option<Vec<String>>,
    by: &str,
) -> PyResult<DiffOptions> {
    if !["offset", "key"].contains(&by) {
        return Err(pyo3::exceptions::PyValueError::new_err(format!("by is {by:?}: it must be \"offset\" or \"key\"")));
    }
    Ok(DiffOptions { topics, limit, ignore: ignore.unwrap_or_default(), by_key: by == "key" })
}

/// Returns the differences between the cluster of `source` and the cluster `other`.
pub(crate) fn diff<'py>(
    py: Python<'py>,
    source: &Arc<ClusterSource>,
    other: &Bound<'py, PyAny>,
    options: DiffOptions,
) -> PyResult<Bound<'py, PyAny>> {
    let Some(handle) = other.getattr_opt("_source")? else {
        let message = format!("other is a {}: it must be a Cluster or a Client", other.get_type().name()?);
        return Err(pyo3::exceptions::PyTypeError::new_err(message));
    };

    let other_source = handle.call0()?.cast::<SourceHandle>()?.get().0.clone();
    let brokers = (source.brokers().cloned(), other_source.brokers().cloned());
    let our_admin = source.owned_admin()?;
    let their_admin = other_source.owned_admin()?;

    let mut work = runtime::apart(move || {
        let shared_offsets = |partition: &TopicPartition, leaders| match &brokers {
            (Some(ours), Some(theirs)) => ours.local().shared_offsets(theirs.local(), partition, leaders),
            _ => Vec::new(),
        };
        let found = strandline_snapshot::diff(&our_admin, &their_admin, &options, &shared_offsets)?;
        let printed_rows: Vec<Vec<String>> = found.iter().take(MAX_PRINTED_ROWS).map(texts).collect();
        Ok::<_, DiffError>((diff_table(&found)?, printed_rows))
    })?;

    let (table, printed_rows) = runtime::join(py, &mut work)?.map_err(|error| match error {
        DiffError::Client(error) => errors::client(error),
        DiffError::Scan(error) => errors::scan(error),
        DiffError::Arrow(error) => pyo3::exceptions::PyValueError::new_err(error.to_string()),
    })?;
    names::results::Differences.call(py, (NativeBatch::new(table), printed_rows))
}
