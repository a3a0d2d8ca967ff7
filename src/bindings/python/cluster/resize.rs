//! Brokers that are added to a running cluster, and removed from it.

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_common::ids::NodeId;
use strandline_python_runtime::kinds::Config;
use strandline_python_runtime::{self as runtime, arg, convert, either, errors};

use crate::clients::admin_moves::Moving;
use crate::cluster::broker::Broker;
use crate::cluster::{Cluster, MAX_BROKERS, OF_EACH};

#[pymethods]
impl Cluster {
    /// Start one more broker, and return it when it serves.
    ///
    /// It has the next node id, a free port and no replicas: `admin().balance()` gives it its share. A cluster that was
    /// started with one broker cannot grow.
    ///
    /// Parameters
    /// ----------
    /// config, **configs
    ///     Broker keys for this broker alone, such as `broker_rack`. They last until the cluster is closed.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If the cluster was started with one broker.
    /// InvalidConfigError
    ///     If a key is unknown or a value is invalid.
    ///
    /// Examples
    /// --------
    /// >>> import strandline as sl
    /// >>> with sl.Cluster(brokers=3) as cluster:
    /// ...     topic = cluster.create_topic("flights", num_partitions=4, replication_factor=3)
    /// ...     print(cluster.add_broker().id)
    /// ...     plan = cluster.remove_broker(0)
    /// ...     print([broker.id for broker in cluster.brokers], len(plan.moves))
    /// 3
    /// [1, 2, 3] 4
    #[pyo3(signature = (*, config=None, **configs))]
    fn add_broker(
        &self,
        py: Python<'_>,
        config: Option<Config<'_>>,
        configs: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Broker> {
        let (brokers, admin, configs) =
            (self.running()?, self.source()?.asker()?, convert::configs(config.as_deref(), configs)?);
        if let Some((key, _)) = configs.iter().find(|(key, _)| OF_EACH.contains(&key.as_str())) {
            return Err(errors::invalid(format!("{key} is each broker's own: the cluster gives it")));
        }
        let local = brokers.local().clone();
        if local.ids().len() >= MAX_BROKERS as usize {
            return Err(errors::invalid(format!("the cluster has {MAX_BROKERS} brokers, which is the limit")));
        }
        // A task of its own, so that Ctrl-C leaves no broker half started.
        let adding = runtime::handle()?.spawn(async move { local.add_broker(&admin, &configs).await });
        let added = runtime::wait(py, adding)?.map_err(|error| PyRuntimeError::new_err(error.to_string()))?;
        Ok(Broker::new(brokers, added.map_err(errors::local)?))
    }

    /// Move all replicas of a broker to the others, stop it, and delete its data.
    ///
    /// The broker may be down. If it is a voter of the metadata quorum, another broker gets its vote. At least two brokers
    /// must remain. Afterwards positions in `brokers` differ from node ids: `broker(id)` finds a broker by its id.
    ///
    /// Parameters
    /// ----------
    /// broker : int
    ///     The broker's node id.
    /// throttle, progress
    ///     As in `Admin.balance`.
    /// timeout : float, str, timedelta or None, default 300.0
    ///     In seconds. The same call continues after a timeout.
    ///
    /// Returns
    /// -------
    /// MovePlan
    ///
    /// Raises
    /// ------
    /// InvalidReplicationFactorError
    ///     If a partition has more replicas than brokers remain.
    /// InvalidRequestError
    ///     If no broker has this id, or fewer than two would remain.
    /// RequestTimedOutError
    ///     After `timeout`.
    #[pyo3(signature = (broker, *, throttle=None, timeout=Some(300.0), progress=None))]
    #[pyo3(text_signature = "($self, broker, *, throttle=None, timeout=300.0, progress=None)")]
    fn remove_broker(
        &self,
        py: Python<'_>,
        broker: NodeId,
        #[pyo3(from_py_with = arg::throttle)] throttle: Option<i64>,
        #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
        progress: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Py<PyAny>> {
        let (local, admin) = (self.running()?.local().clone(), self.source()?.asker()?);
        let moving = Moving::new(false, throttle, timeout, progress)?;
        let removing =
            |options| async move { local.remove_broker(&admin, broker, &options).await.map_err(errors::local) };
        moving.call(removing).wait(py)
    }

    /// Return the broker with this node id.
    ///
    /// Parameters
    /// ----------
    /// broker : int
    ///     Its node id.
    /// id : int, optional
    ///     Another name for `broker`.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If no broker has this id.
    #[pyo3(signature = (broker=None, *, id=None))]
    fn broker(&self, broker: Option<NodeId>, id: Option<NodeId>) -> PyResult<Broker> {
        let id = either!(required broker, id)?;
        let brokers = self.running()?;
        brokers.local().state(id).map_err(errors::local)?;
        Ok(Broker::new(brokers, id))
    }
}
