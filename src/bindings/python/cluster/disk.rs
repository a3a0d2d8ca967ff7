//! The disk of one broker of a cluster, with fault injection.

use std::sync::Arc;

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use strandline_cluster::LocalError;
use strandline_common::ids::NodeId;
use strandline_log::fs::faulty::{Breakage, DiskFault};
use strandline_python_runtime::call::Call;
use strandline_python_runtime::{Home, errors};
use strandline_python_source::brokers::Brokers;

/// The disk of one broker; `cluster.disk(1)`.
///
/// Faults affect writes, and with `reads=True` also reads. Data that was read before stays valid, including tables that
/// were read without a copy. A failed write leaves its first half on the disk, as a real disk may. Logs are read
/// through memory maps: here a failed read is answered with the error, whereas a real disk that cannot read ends the
/// process that touches the map (SIGBUS), and with it the broker.
///
/// If a disk fails, or is full, and other brokers can lead, the broker behaves like Apache Kafka's: it ends, and the
/// others take over its partitions. `cluster.brokers[1].state` is then "died", and `reason` has the cause. A single
/// broker keeps running, and refuses what it cannot write or read (`KafkaStorageError`) until the disk works again. A
/// disk stays broken when its broker is started again, until it is healed.
///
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
    inner: Home<(Arc<Brokers>, NodeId)>,
}

impl Disk {
    pub(crate) fn new(brokers: Arc<Brokers>, id: NodeId) -> PyResult<Disk> {
        brokers.local().state(id).map_err(errors::local)?;
        Ok(Disk { inner: Home::new("disk", (brokers, id)) })
    }

    fn wait<F: Future<Output = Result<(), LocalError>> + Send + 'static>(
        &self,
        py: Python<'_>,
        act: impl FnOnce(Arc<Brokers>, NodeId) -> F,
    ) -> PyResult<()> {
        let (brokers, id) = self.inner.get()?;
        if brokers.is_closed() {
            return Err(errors::closed("cluster"));
        }
        let acting = Call::raw(act(brokers.clone(), *id), |py, done: Result<(), LocalError>| {
            done.map_err(errors::local)?;
            Ok(py.None())
        });
        acting.whole().wait(py).map(drop)
    }

    fn breaks(&self, py: Python<'_>, breakage: Breakage, files: Option<String>, times: Option<u64>) -> PyResult<()> {
        if times == Some(0) {
            return Err(PyValueError::new_err("times is 0: it must be at least 1, or None for ever"));
        }
        let fault = DiskFault { breakage, names: files, times };
        self.wait(py, |brokers, id| async move { brokers.local().break_disk(id, fault).await })
    }
}

#[pymethods]
impl Disk {
    /// Let every write and sync fail from now on, with an I/O error.
    ///
    /// Parameters
    /// ----------
    /// files : str, optional
    ///     Limits the fault to some files, by a pattern for the end of their paths ("*.log", "flights-0/*").
    /// times : int, optional
    ///     The number of calls that fail, for a running broker; by default they fail until `heal`.
    /// reads : bool, default False
    ///     Whether reads fail too.
    /// writes : bool, default True
    ///     Whether writes and syncs fail.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If `times` is given and the broker does not run.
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
            (false, true) => Breakage::Writes,
            (true, false) => Breakage::Reads,
            (true, true) => Breakage::All,
            (false, false) => return Err(PyValueError::new_err("reads and writes are False: nothing would fail")),
        };
        self.breaks(py, breakage, files, times)
    }

    /// Let the disk be full from now on: the broker refuses records, and keeps its reserve for everything else.
    ///
    /// With `files` or `times`, those writes find no space, whatever they are for.
    ///
    /// Parameters
    /// ----------
    /// files, times
    ///     As in `fail`.
    ///
    /// Raises
    /// ------
    /// RuntimeError
    ///     If `times` is given and the broker does not run.
    #[pyo3(signature = (files=None, times=None))]
    fn fill(&self, py: Python<'_>, files: Option<String>, times: Option<u64>) -> PyResult<()> {
        let breakage = if files.is_none() && times.is_none() { Breakage::Filled } else { Breakage::Full };
        self.breaks(py, breakage, files, times)
    }

    /// End all faults of this disk. Use `cluster.brokers[1].start()` to restart a broker that died of them.
    fn heal(&self, py: Python<'_>) -> PyResult<()> {
        self.wait(py, |brokers, id| async move { brokers.local().heal_disk(id).await })
    }

    fn __repr__(&self) -> PyResult<String> {
        Ok(format!("<Disk of broker {}>", self.inner.get()?.1))
    }
}
