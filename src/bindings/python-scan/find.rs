//! Full-text search across topics. This is the native part of `find`, whose loop is in `python/strandline/_find.py`.

use std::sync::Arc;

use parking_lot::Mutex;
use pyo3::prelude::*;
use strandline_python_runtime as runtime;
use strandline_python_runtime::{ProcessLocal, errors};
use strandline_python_source::ClusterSource;
use strandline_scan::ScanError;
use strandline_scan::find::{GroupOffsetsByTopic, LIMIT, SearchedTopic, TopicSearcher};
use strandline_scan::scan::ScanBound;

use crate::batches::NativeBatch;
use crate::origin::TopicOrigin;
use crate::{position, scan};

/// The table of matches, the topics that the user is not authorized to read, and the warnings.
pub type SearchOutcome = (NativeBatch, Vec<String>, Vec<String>);

/// A search of topics for a text, in steps.
#[pyclass(frozen, module = "strandline._strandline")]
pub struct NativeSearch {
    finder: ProcessLocal<Arc<Mutex<TopicSearcher>>>,
    /// Newly added topics. The next call to `step` resolves their offset ranges.
    pending_topics: Mutex<Vec<SearchedTopic>>,
    start: Option<Py<PyAny>>,
    end: Option<Py<PyAny>>,
}

impl NativeSearch {
    /// Runs blocking work in the background, so that Ctrl-C can interrupt the wait.
    fn run<T: Send + 'static>(
        &self,
        py: Python<'_>,
        work: impl FnOnce(&mut TopicSearcher) -> Result<T, ScanError> + Send + 'static,
    ) -> PyResult<T> {
        let finder = self.finder.get()?.clone();
        crate::work::run(py, move || work(&mut finder.lock()))
    }

    /// Adds a topic to the search.
    pub fn add(&self, py: Python<'_>, origin: &TopicOrigin<'_>, topic: &str) -> PyResult<()> {
        let parse = |given: &Option<Py<PyAny>>, what, default| {
            given.as_ref().map_or(Ok(default), |given| position::parse(origin, topic, None, given.bind(py), what))
        };
        let positions =
            [parse(&self.start, "start", ScanBound::Earliest)?, parse(&self.end, "end", ScanBound::Latest)?];
        let source = scan::open(py, origin, topic)?;
        let catalog = origin.catalog()?;
        self.pending_topics.lock().push((source, catalog, positions));
        Ok(())
    }

    /// Returns the search result. `groups` is called only if there are matches.
    pub fn finish(&self, groups: impl FnOnce() -> PyResult<Option<GroupOffsetsByTopic>>) -> PyResult<SearchOutcome> {
        let found = self.finder.get()?.lock().finish();
        let groups = if found.hits.is_empty() { None } else { groups()? };
        let table = found.table(groups.as_ref()).map_err(|error| errors::scan(error.into()))?;
        let warnings = found.warnings("limit").into_iter().chain(groups.and_then(|groups| groups.warning())).collect();
        Ok((NativeBatch::new(table), found.unreadable, warnings))
    }

    /// Returns the search result, fetching consumer group offsets from the cluster.
    pub fn finish_in(&self, py: Python<'_>, source: &ClusterSource) -> PyResult<SearchOutcome> {
        self.finish(|| {
            runtime::wait(py, GroupOffsetsByTopic::from_cluster(source.admin()?))?.map(Some).map_err(errors::client)
        })
    }
}

#[pymethods]
impl NativeSearch {
    #[new]
    #[pyo3(signature = (text, start, end, limit))]
    fn new(text: &str, start: Option<Py<PyAny>>, end: Option<Py<PyAny>>, limit: Option<usize>) -> PyResult<Self> {
        let finder = TopicSearcher::new(text, limit.unwrap_or(LIMIT)).map_err(errors::scan)?;
        Ok(NativeSearch {
            finder: ProcessLocal::new("search", Arc::new(Mutex::new(finder))),
            pending_topics: Mutex::default(),
            start,
            end,
        })
    }

    /// Search the next record batches; return the number of offsets so far and their total, or `None` at the end.
    fn step(&self, py: Python<'_>) -> PyResult<Option<(u64, u64)>> {
        let added = std::mem::take(&mut *self.pending_topics.lock());
        self.run(py, |finder| {
            finder.add_all(added)?;
            Ok(finder.step()?.then(|| finder.progress()).map(|progress| (progress.done, progress.total)))
        })
    }
}
