//! The calls of the admin client that move replicas: balance, drain and reassignments.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_admin::balance::{Load, MoveOptions, Progress, Report};
use strandline_common::ids::NodeId;
use strandline_protocol::ErrorCode;
use strandline_python_names as names;
use strandline_python_runtime::call::{Call, faces, nothing};
use strandline_python_runtime::types::Named;
use strandline_python_runtime::{arg, convert, either, errors, kinds, types};

use crate::clients::admin::{Admin, AdminState, AsyncAdmin};
use crate::clients::described::{done, list};

/// The arguments that all calls with moves have.
pub(crate) struct Moving {
    options: MoveOptions,
    within: Option<Duration>,
    callback: Option<Arc<Py<PyAny>>>,
}

impl Moving {
    pub(crate) fn new(
        dry_run: bool,
        throttle: Option<i64>,
        timeout: Option<f64>,
        progress: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<Moving> {
        if let Some(rate) = throttle.filter(|rate| *rate < 1) {
            return Err(errors::invalid(format!("throttle is {rate}: it must be at least 1 byte per second, or None")));
        }
        let callback = match progress.map(|progress| (progress, progress.extract::<bool>().ok())) {
            None | Some((_, Some(false))) => None,
            Some((progress, Some(true))) => Some(names::progress::of_moves.call(progress.py(), ())?),
            Some((progress, None)) if progress.is_callable() => Some(progress.clone()),
            Some((progress, None)) => {
                return Err(kinds::refused("progress", progress, "True, or a function that takes a MoveProgress"));
            }
        };
        let options = MoveOptions { dry_run, throttle: throttle.map(i64::unsigned_abs), ..MoveOptions::default() };
        let callback = callback.map(|callback| Arc::new(callback.unbind()));
        Ok(Moving { options, within: convert::timeout(timeout)?, callback })
    }

    /// Returns the call that runs the moves with these options.
    pub(crate) fn call<F>(self, moves: impl FnOnce(MoveOptions) -> F) -> Call
    where
        F: Future<Output = PyResult<Report>> + Send + 'static,
    {
        let moves = Box::pin(moves(self.options.clone()));
        Call::raw(self.watch(moves), |py, report| plan(py, &report?))
    }

    async fn watch(self, mut moves: impl Future<Output = PyResult<Report>> + Unpin) -> PyResult<Report> {
        let mut changes = self.options.progress.subscribe();
        let mut late = Box::pin(tokio::time::sleep(self.within.unwrap_or_default()));
        loop {
            let report = tokio::select! {
                biased;
                Ok(()) = changes.changed() => None,
                report = &mut moves => Some(report?),
                () = &mut late, if self.within.is_some() => {
                    let (within, progress) = (self.within.unwrap_or_default(), changes.borrow().clone());
                    let sentence = format!("the moves go on after {within:?}, and the same call waits for them again: {progress}");
                    return Err(errors::coded(ErrorCode::REQUEST_TIMED_OUT, sentence));
                }
            };
            if report.is_none() || changes.has_changed().unwrap_or(false) {
                let progress = changes.borrow_and_update().clone();
                self.report(progress).await?;
            }
            if let Some(report) = report {
                return Ok(report);
            }
        }
    }

    /// Calls the user's function, which may take long and may itself wait for the cluster.
    async fn report(&self, progress: Progress) -> PyResult<()> {
        let Some(callback) = self.callback.clone() else { return Ok(()) };
        let calling = tokio::task::spawn_blocking(move || {
            Python::try_attach(move |py| {
                let Progress { partitions_done, partitions, bytes_done, bytes, waiting_for } = progress;
                let fields = (partitions_done, partitions, bytes_done, bytes, waiting_for);
                callback.call1(py, (names::types::MoveProgress.call(py, fields)?,)).map(drop)
            })
        });
        calling.await.ok().flatten().unwrap_or(Ok(()))
    }
}

fn plan(py: Python<'_>, report: &Report) -> PyResult<Py<PyAny>> {
    let moves = list(py, &report.moves, |one| {
        names::types::Move.call(py, (types::partition(py, &one.partition)?, &one.before, &one.after, one.bytes))
    })?;
    let (before, after) = (PyDict::new(py), PyDict::new(py));
    let load = |load: &Load| names::types::BrokerLoad.call(py, (load.bytes, load.replicas, load.leaders));
    for (id, old, new) in &report.brokers {
        before.set_item(id, load(old)?)?;
        after.set_item(id, load(new)?)?;
    }
    Ok(names::types::MovePlan.call(py, (moves, before, after, &report.notes))?.unbind())
}

faces! {
    AdminState
    waits {
        /// Move replicas until the brokers have about the same bytes, replicas and leaders, and wait for that.
        ///
        /// Replication factors and the spread over racks stay. Brokers that are down or cordoned are left out, with their
        /// partitions. If the call is interrupted, the moves that it has started go on, and the next call continues.
        ///
        /// Parameters
        /// ----------
        /// dry_run : bool, default False
        ///     Whether to return the plan, and change nothing.
        /// throttle : int or str, optional
        ///     The limit for moves at each broker, in bytes per second. It is removed at the end.
        /// timeout : float, str or timedelta, optional
        ///     In seconds; by default there is no limit.
        /// progress : bool or callable, optional
        ///     `True` shows tqdm's bar. A function gets a `MoveProgress` whenever that changes, on another thread; an
        ///     exception in it interrupts the call.
        ///
        /// Returns
        /// -------
        /// MovePlan
        ///
        /// Raises
        /// ------
        /// RequestTimedOutError
        ///     After `timeout`.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster(brokers=2) as cluster:
        /// ...     topic = cluster.create_topic("flights", num_partitions=6)
        /// ...     broker = cluster.add_broker()
        /// ...     plan = cluster.admin().balance()
        /// >>> len(plan.moves), plan.after[2].replicas
        /// (2, 2)
        #[pyo3(signature = (*, dry_run=false, throttle=None, timeout=None, progress=None))]
        fn balance(
            &self,
            py,
            dry_run: bool,
            #[pyo3(from_py_with = arg::throttle)] throttle: Option<i64>,
            #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
            progress: Option<&Bound<'_, PyAny>>,
        ) -> Call {
            let (admin, moving) = (self.source()?.asker()?, Moving::new(dry_run, throttle, timeout, progress)?);
            Ok(moving.call(|options| async move { admin.balance(&options).await.map_err(errors::client) }))
        }

        /// Move all replicas of brokers to the others, and wait for that.
        ///
        /// The brokers may be down. Those that run are cordoned first (`cordoned.log.dirs`), so they get no new replicas.
        /// Afterwards a broker can be stopped, and removed with `unregister`.
        ///
        /// Parameters
        /// ----------
        /// brokers : int or list of int
        ///     Node ids.
        /// keep_vote : bool, default False
        ///     Whether a broker stays a voter of the metadata quorum. Otherwise it loses its vote at the end, if a majority of
        ///     the other voters runs.
        /// dry_run, throttle, timeout, progress
        ///     As in `balance`.
        ///
        /// Returns
        /// -------
        /// MovePlan
        ///
        /// Raises
        /// ------
        /// InvalidReplicationFactorError
        ///     If a partition has more replicas than brokers remain.
        /// LeaderNotAvailableError
        ///     If a partition has no leader to copy from.
        /// BrokerIdNotRegisteredError
        ///     If there is no such broker.
        #[pyo3(signature = (brokers, *, keep_vote=false, dry_run=false, throttle=None, timeout=None, progress=None))]
        fn drain(
            &self,
            py,
            #[pyo3(from_py_with = arg::brokers)] brokers: Vec<NodeId>,
            keep_vote: bool,
            dry_run: bool,
            #[pyo3(from_py_with = arg::throttle)] throttle: Option<i64>,
            #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
            progress: Option<&Bound<'_, PyAny>>,
        ) -> Call {
            let (admin, moving) = (self.source()?.asker()?, Moving::new(dry_run, throttle, timeout, progress)?);
            Ok(moving.call(|options| async move {
                admin.drain(&brokers, keep_vote, &options).await.map_err(errors::client)
            }))
        }

        /// Move partitions to the given brokers, and wait until no move is in progress.
        ///
        /// Parameters
        /// ----------
        /// targets : dict of TopicPartition to list of int
        ///     The new replicas, with the preferred leader first. Another number of them changes the replication factor.
        /// dry_run, throttle, timeout, progress
        ///     As in `balance`.
        ///
        /// Returns
        /// -------
        /// MovePlan
        ///
        /// Raises
        /// ------
        /// InvalidReplicaAssignmentError
        ///     If a broker is unknown, cordoned or named twice.
        #[pyo3(signature = (targets, *, dry_run=false, throttle=None, timeout=None, progress=None))]
        fn reassign(
            &self,
            py,
            targets: HashMap<Named, Vec<NodeId>>,
            dry_run: bool,
            #[pyo3(from_py_with = arg::throttle)] throttle: Option<i64>,
            #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
            progress: Option<&Bound<'_, PyAny>>,
        ) -> Call {
            let targets: Vec<_> = targets.into_iter().map(|(named, replicas)| (named.0, replicas)).collect();
            let (admin, moving) = (self.source()?.asker()?, Moving::new(dry_run, throttle, timeout, progress)?);
            Ok(moving.call(|options| async move { admin.reassign(&targets, &options).await.map_err(errors::client) }))
        }

        /// Start or cancel moves of partitions, without waiting for them.
        ///
        /// Parameters
        /// ----------
        /// targets : dict of TopicPartition to list of int or None
        ///     The new replicas, with the preferred leader first. `None` cancels a move.
        ///
        /// Raises
        /// ------
        /// InvalidReplicaAssignmentError
        ///     If a broker is unknown, cordoned or named twice.
        /// NoReassignmentInProgressError
        ///     If there is no move to cancel.
        fn alter_partition_reassignments(&self, py, targets: HashMap<Named, Option<Vec<NodeId>>>) -> Call {
            let targets: Vec<_> = targets.into_iter().map(|(named, replicas)| (named.0, replicas)).collect();
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { done(admin.alter_reassignments(&targets).await) }, nothing))
        }

        /// List the partitions that are being moved.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to Reassignment
        fn list_partition_reassignments(&self, py) -> Call {
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { admin.list_reassignments(None).await }, |py, moving| {
                let moving = moving.into_iter().map(|one| (one.partition.clone(), one)).collect();
                let result = types::by_partition(py, &moving, |one| {
                    names::types::Reassignment.call(py, (&one.replicas, &one.adding, &one.removing))
                })?;
                Ok(result.into_any().unbind())
            }))
        }

        /// Remove a stopped node from the cluster: its registration as a broker, and as a controller.
        ///
        /// Parameters
        /// ----------
        /// broker : int
        ///     Its node id.
        /// node : int, optional
        ///     Another name for `broker`.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If the node runs, has replicas, or is a voter.
        /// BrokerIdNotRegisteredError
        ///     If there is no such node.
        #[pyo3(signature = (broker=None, *, node=None))]
        fn unregister(&self, py, broker: Option<NodeId>, node: Option<NodeId>) -> Call {
            let node = either!(required broker, node)?;
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { admin.unregister(node).await }, nothing))
        }
    }
    plain {}
    Admin {}
    AsyncAdmin {}
}
