//! `Cluster.heal`, which clears all of a cluster's injected faults.

use pyo3::prelude::*;
use strandline_cluster::{LinkFaults, LocalError};
use strandline_python_runtime::call::Call;
use strandline_python_runtime::errors;

use crate::cluster::Cluster;

#[pymethods]
impl Cluster {
    /// Clear all network, disk and request faults, and resume or restart every broker.
    ///
    /// Held requests are executed, and brokers advertise their default API versions again. Call
    /// `wait_healthy` to wait for replicas to catch up.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster() as cluster:
    /// ...     cluster.brokers[0].kill()
    /// ...     cluster.heal()
    /// ...     cluster.brokers[0].state
    /// 'running'
    fn heal(&self, py: Python<'_>) -> PyResult<()> {
        let brokers = self.running()?;
        let healing = async move {
            let local = brokers.local();
            let ids = local.ids();
            for id in &ids {
                local.resume_broker(*id)?;
            }
            local.change_links(LinkFaults::heal).await;

            let refusals = std::mem::take(&mut *brokers.request_faults.lock());
            for fault in refusals {
                // This fails if the fault has already ended, for example because its broker stopped.
                let _ = local.end_refusal(fault.broker_id, fault.fault_id).await;
            }
            local.advertise_own_versions().await;

            let mut starts = Vec::new();
            for id in ids {
                local.heal_disk(id).await?;
                if !local.state(id)?.is_up() {
                    starts.push(local.start_broker(id));
                }
            }
            // Start the brokers concurrently, because a broker may need a quorum to finish starting.
            futures_util::future::join_all(starts).await.into_iter().collect()
        };

        let healed = |py: Python<'_>, done: Result<(), LocalError>| done.map(|()| py.None()).map_err(errors::local);
        Call::raw(healing, healed).uncancellable().wait(py).map(drop)
    }
}
