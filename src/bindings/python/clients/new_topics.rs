//! Topic creation, shared by the admin client, `Cluster` and `Client`.

use std::collections::BTreeMap;
use std::sync::Arc;

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::PyList;
use strandline_admin::topics::NewTopic;
use strandline_client::ClientError;
use strandline_python_runtime::call::Call;
use strandline_python_source::ClusterSource;

use crate::clients::topic::Topic;

/// Converts the `topics` argument to partition counts by topic. It is either a dict of counts, or names that get one
/// partition each.
pub(crate) fn partition_counts(topics: &Bound<'_, PyAny>) -> PyResult<BTreeMap<String, i32>> {
    if topics.is_instance_of::<pyo3::types::PyDict>() {
        return topics.extract();
    }
    Ok(strandline_python_runtime::kinds::topics("topics", topics)?.into_iter().map(|name| (name, 1)).collect())
}

/// Whether a call returns one `Topic` or a list of them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResultShape {
    Single,
    List,
}

/// Returns a call that creates topics with the same replication factor and configs.
pub(crate) fn create_topics(
    source: &Arc<ClusterSource>,
    topics: impl IntoIterator<Item = (String, i32)>,
    replication_factor: Option<i16>,
    configs: Vec<(String, String)>,
    exist_ok: bool,
    shape: ResultShape,
) -> PyResult<Call> {
    let configs: BTreeMap<_, _> = configs.into_iter().collect();
    if let Some(count) = configs.get("partitions") {
        let advice = format!("use num_partitions={count} in create_topic, or {{name: {count}}} in create_topics");
        return Err(PyTypeError::new_err(format!("partitions is not a topic config: {advice}")));
    }
    let topics = topics.into_iter().map(|(name, partitions)| NewTopic {
        replication_factor,
        configs: configs.clone(),
        ..NewTopic::new(name, partitions)
    });
    let topics: Vec<_> = topics.collect();

    let admin = source.owned_admin()?;
    let source = source.clone();
    let brokers = source.brokers().cloned();
    let create = async move {
        let results = match &brokers {
            Some(brokers) => brokers.local().create_topics(&admin, &topics).await,
            None => admin.create_topics(&topics).await,
        }?;

        let mut names = Vec::new();
        for (name, created) in results {
            if let Err(error) = created
                && !(exist_ok && admin.already_exists(&name, &error).await)
            {
                return Err(error);
            }
            names.push(name);
        }

        // A local cluster has already waited for its brokers to learn about the topics.
        if brokers.is_none() {
            admin.until_usable(&names).await;
        }
        Ok::<_, ClientError>(names)
    };

    Ok(Call::new(create, move |py, created_topics| {
        let mut created_topics = created_topics.into_iter().map(|name| Topic::new(&source, &name));
        match created_topics.next() {
            Some(first) if shape == ResultShape::Single => Ok(Py::new(py, first)?.into_any()),
            first => {
                Ok(PyList::new(py, first.into_iter().chain(created_topics).collect::<Vec<_>>())?.into_any().unbind())
            }
        }
    }))
}
