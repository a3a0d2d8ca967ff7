//! Adding brokers to a running cluster, and removing them.

use pyo3::exceptions::PyRuntimeError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_common::ids::NodeId;
use strandline_python_runtime::kinds::Config;
use strandline_python_runtime::{self as runtime, arg, convert, errors};

use crate::clients::admin_moves::MoveArguments;
use crate::cluster::broker::Broker;
use crate::cluster::{Cluster, MAX_BROKERS, PER_BROKER_KEYS};

#[pymethods]
impl Cluster {
    /// Add a broker to a multi-broker cluster and wait until it is serving requests.
    ///
    /// The broker uses the next node ID and a free port. It starts empty, so call `Admin.balance` to move
    /// replicas onto it.
    ///
    /// Parameters
    /// ----------
    /// config : dict or path-like, optional
    ///     Configuration for this broker only, as a dict of Kafka config names or the path to a properties
    ///     file. It applies until the cluster is closed.
    /// **configs : ConfigValue
    ///     Broker configuration as keyword arguments, with underscores instead of dots, such as
    ///     `broker_rack="b"`.
    ///
    /// Returns
    /// -------
    /// Broker
    ///     The new broker.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If the cluster was started with a single broker.
    /// InvalidConfigError
    ///     If a config name is unknown or its value is invalid.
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
        let brokers = self.running()?;
        let admin = self.source()?.owned_admin()?;

        let configs = runtime::paths::resolve_configs(convert::configs(config.as_deref(), configs)?)?;
        if let Some((key, _)) = configs.iter().find(|(key, _)| PER_BROKER_KEYS.contains(&key.as_str())) {
            return Err(errors::invalid(format!("{key} is a per-broker setting: the cluster assigns it")));
        }
        let local = brokers.local().clone();
        if local.ids().len() >= MAX_BROKERS as usize {
            return Err(errors::invalid(format!("the cluster has {MAX_BROKERS} brokers, which is the limit")));
        }

        // Run this in a task, so that Ctrl-C cannot leave a broker half started.
        let adding = runtime::handle()?.spawn(async move { local.add_broker(&admin, &configs).await });
        let added = runtime::wait(py, adding)?.map_err(|error| PyRuntimeError::new_err(error.to_string()))?;
        Ok(Broker::new(brokers, added.map_err(errors::local)?))
    }

    /// Move a broker's replicas elsewhere, then stop the broker and delete its data.
    ///
    /// If the broker is a voter in the metadata quorum, another broker replaces it. After a removal,
    /// indexes into `brokers` may not match node IDs, so use `broker(id)` to look up a broker.
    ///
    /// Parameters
    /// ----------
    /// broker : int
    ///     Node ID of the broker to remove. It does not have to be running.
    /// throttle : int or str, optional
    ///     Limit reassignment traffic to this many bytes per second per broker, such as `"50MB"`. The
    ///     throttle is removed when the moves complete.
    /// timeout : float, str, timedelta or None, default 300.0
    ///     Maximum time to wait, in seconds. After a timeout, call this method again to resume.
    /// progress : bool or callable, optional
    ///     Pass `True` to show a tqdm progress bar, or a function to receive each `MoveProgress` update.
    ///     The function runs on another thread. If it raises an exception, the call is interrupted.
    ///
    /// Returns
    /// -------
    /// MovePlan
    ///     The replica moves, and each broker's load before and after them.
    ///
    /// Raises
    /// ------
    /// InvalidReplicationFactorError
    ///     If too few brokers would remain for a partition's replication factor.
    /// InvalidRequestError
    ///     If no broker has this ID, or fewer than two brokers would remain.
    /// RequestTimedOutError
    ///     If the timeout expires.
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
        let local = self.running()?.local().clone();
        let admin = self.source()?.owned_admin()?;
        let dry_run = false;
        let moving = MoveArguments::new(dry_run, throttle, timeout, progress)?;
        let removing =
            |options| async move { local.remove_broker(&admin, broker, &options).await.map_err(errors::local) };
        moving.call(removing).wait(py)
    }

    /// Look up a broker by node ID.
    ///
    /// Parameters
    /// ----------
    /// broker : int
    ///     Node ID of the broker.
    ///
    /// Returns
    /// -------
    /// Broker
    ///     A handle for controlling the broker.
    ///
    /// Raises
    /// ------
    /// InvalidRequestError
    ///     If no broker has this ID.
    fn broker(&self, broker: NodeId) -> PyResult<Broker> {
        let brokers = self.running()?;
        brokers.local().state(broker).map_err(errors::local)?;
        Ok(Broker::new(brokers, broker))
    }
}
