//! The `doctor` method, which diagnoses a cluster and returns a `strandline.types.Diagnosis`.

use std::sync::Arc;

use pyo3::prelude::*;
use strandline_admin::doctor::{DiagnosisScope, examine};
use strandline_python_names as names;
use strandline_python_runtime::arg;
use strandline_python_runtime::call::Call;
use strandline_python_runtime::coroutine::Coroutine;
use strandline_python_source::ClusterSource;

use crate::clients::admin::{Admin, AsyncAdmin};
use crate::clients::described::list;

/// Returns a call that diagnoses the cluster, and optionally a topic and a group.
pub(crate) fn examination(source: &Arc<ClusterSource>, topic: Option<String>, group: Option<String>) -> PyResult<Call> {
    let connector = source.connector()?;
    let admin = source.owned_admin()?;
    let scope = DiagnosisScope { topics: topic.into_iter().collect(), group, idle_consumer: None };
    let examining = async move { examine(&connector, admin.network().config(), &scope).await };
    Ok(Call::raw(examining, |py, report| {
        let findings = list(py, &report.findings, |finding| {
            names::types::Finding.call(py, (finding.severity.name(), finding.code.name(), &finding.text))
        })?;
        Ok(names::types::Diagnosis.call(py, (findings,))?.unbind())
    }))
}

#[pymethods]
impl Admin {
    /// Diagnose why a client cannot produce or consume.
    ///
    /// Checks every advertised broker address, TLS, authentication and clock skew, and looks for leaderless
    /// or under-replicated partitions. This usually takes a second or two, and at most about 20 seconds.
    ///
    /// Parameters
    /// ----------
    /// topic : str or Topic, optional
    ///     Also check that this topic exists and contains records, and look for open transactions.
    /// group_id : str, optional
    ///     Also check this consumer group's members, offsets, lag and subscribed topics.
    ///
    /// Returns
    /// -------
    /// Diagnosis
    ///     The findings, most severe first. Its `ok` property is `False` if a problem was found.
    #[pyo3(signature = (topic=None, group_id=None))]
    fn doctor(
        &self,
        py: Python<'_>,
        #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
        group_id: Option<String>,
    ) -> PyResult<Py<PyAny>> {
        examination(self.0.source()?, topic, group_id)?.wait(py)
    }
}

#[pymethods]
impl AsyncAdmin {
    /// Diagnose why a client cannot produce or consume.
    ///
    /// Checks every advertised broker address, TLS, authentication and clock skew, and looks for leaderless
    /// or under-replicated partitions. This usually takes a second or two, and at most about 20 seconds.
    ///
    /// Parameters
    /// ----------
    /// topic : str or Topic, optional
    ///     Also check that this topic exists and contains records, and look for open transactions.
    /// group_id : str, optional
    ///     Also check this consumer group's members, offsets, lag and subscribed topics.
    ///
    /// Returns
    /// -------
    /// Diagnosis
    ///     The findings, most severe first. Its `ok` property is `False` if a problem was found.
    #[pyo3(signature = (topic=None, group_id=None))]
    fn doctor(
        slf: &Bound<'_, Self>,
        #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
        group_id: Option<String>,
    ) -> PyResult<Coroutine> {
        Ok(examination(slf.get().0.source()?, topic, group_id)?.later("AsyncAdmin.doctor", slf))
    }
}
