//! Fault injection for a broker's disk.

use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_cluster::LocalError;
use strandline_common::ids::NodeId;
use strandline_log::fs::faulty::{DiskFault, DiskFaultKind};
use strandline_python_runtime::call::Call;
use strandline_python_runtime::{ProcessLocal, errors};
use strandline_python_source::brokers::LocalBrokers;

/// Fault injection for a broker's disk, returned by `Cluster.disk`.
///
/// As in Apache Kafka, a broker whose disk fails shuts down, provided that other brokers can take over.
/// Its `state` becomes `"died"`, and its `reason` explains why. A lone broker keeps running and fails
/// the affected requests with `KafkaStorageError`. Faults persist across broker restarts until you call
/// `heal`.
///
/// A failed write leaves the first half of its data on disk, simulating a torn write. Data that has
/// already been read stays valid, including zero-copy tables. An injected read failure returns an
/// error, whereas a real one would crash the broker with SIGBUS, because logs are memory-mapped.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster(brokers=3) as cluster:
/// ...     topic = cluster.create_topic("flights", replication_factor=3, min_insync_replicas=2)
/// ...     with cluster.producer(acks="all") as producer:
/// ...         cluster.disk(1).fail()
/// ...         offset = producer.send("flights", "without broker 1").result().offset
/// ...     cluster.brokers[1].wait_down()
/// ...     died = cluster.brokers[1].state
/// ...     cluster.disk(1).heal()
/// ...     cluster.brokers[1].start()
/// ...     cluster.wait_healthy()
/// ...     print(offset, died, cluster.brokers[1].state)
/// 0 died running
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Disk {
    inner: ProcessLocal<DiskRef>,
}

struct DiskRef {
    brokers: Arc<LocalBrokers>,
    id: NodeId,
}

impl Disk {
    pub(crate) fn new(brokers: Arc<LocalBrokers>, id: NodeId) -> PyResult<Disk> {
        brokers.local().state(id).map_err(errors::local)?;
        Ok(Disk { inner: ProcessLocal::new("disk", DiskRef { brokers, id }) })
    }

    fn wait<F: Future<Output = Result<(), LocalError>> + Send + 'static>(
        &self,
        py: Python<'_>,
        act: impl FnOnce(Arc<LocalBrokers>, NodeId) -> F,
    ) -> PyResult<()> {
        let DiskRef { brokers, id } = self.inner.get()?;
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        let acting = Call::raw(act(brokers.clone(), *id), |py, done: Result<(), LocalError>| {
            done.map_err(errors::local)?;
            Ok(py.None())
        });
        acting.uncancellable().wait(py).map(drop)
    }

    fn inject_fault(
        &self,
        py: Python<'_>,
        breakage: DiskFaultKind,
        files: Option<String>,
        times: Option<u64>,
    ) -> PyResult<()> {
        if times == Some(0) {
            return Err(PyValueError::new_err("times is 0: it must be at least 1, or None for no limit"));
        }
        let fault = DiskFault { breakage, names: files, times };
        self.wait(py, |brokers, id| async move { brokers.local().break_disk(id, fault).await })
    }
}

#[pymethods]
impl Disk {
    /// Make disk operations fail with an I/O error.
    ///
    /// Parameters
    /// ----------
    /// files : str, optional
    ///     Affect only files whose path ends with this pattern, such as `"*.log"` or `"flights-0/*"`.
    /// times : int, optional
    ///     Number of operations to fail. By default, the fault lasts until `heal` is called.
    /// reads : bool, default False
    ///     Fail reads.
    /// writes : bool, default True
    ///     Fail writes and fsyncs.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If `times` is given and the broker is not running.
    #[pyo3(signature = (files=None, times=None, reads=false, writes=true))]
    fn fail(
        &self,
        py: Python<'_>,
        files: Option<String>,
        times: Option<u64>,
        reads: bool,
        writes: bool,
    ) -> PyResult<()> {
        let breakage = match (reads, writes) {
            (false, true) => DiskFaultKind::Writes,
            (true, false) => DiskFaultKind::Reads,
            (true, true) => DiskFaultKind::All,
            (false, false) => {
                return Err(PyValueError::new_err("reads and writes are both False: set at least one to True"));
            }
        };
        self.inject_fault(py, breakage, files, times)
    }

    /// Simulate a full disk.
    ///
    /// The broker rejects new records and uses its reserved space for other writes. If you pass `files` or
    /// `times`, every matching write fails with an out-of-space error, even one that would normally use the
    /// reserved space.
    ///
    /// Parameters
    /// ----------
    /// files : str, optional
    ///     Affect only files whose path ends with this pattern, such as `"*.log"` or `"flights-0/*"`.
    /// times : int, optional
    ///     Number of operations to fail. By default, the fault lasts until `heal` is called.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If `times` is given and the broker is not running.
    #[pyo3(signature = (files=None, times=None))]
    fn fill(&self, py: Python<'_>, files: Option<String>, times: Option<u64>) -> PyResult<()> {
        let breakage = if files.is_none() && times.is_none() { DiskFaultKind::Filled } else { DiskFaultKind::Full };
        self.inject_fault(py, breakage, files, times)
    }

    /// Clear all faults on this disk. If the broker has died, restart it with `Broker.start`.
    fn heal(&self, py: Python<'_>) -> PyResult<()> {
        self.wait(py, |brokers, id| async move { brokers.local().heal_disk(id).await })
    }

    fn __repr__(&self) -> PyResult<String> {
        Ok(format!("<Disk of broker {}>", self.inner.get()?.id))
    }
}
