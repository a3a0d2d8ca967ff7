//! The admin client's methods for moving replicas: balance, drain and reassign.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_admin::balance::{BalanceReport, BrokerLoad, ReassignmentOptions, ReassignmentProgress};
use strandline_common::ids::NodeId;
use strandline_protocol::ErrorCode;
use strandline_python_names as names;
use strandline_python_runtime::call::{Call, faces, nothing};
use strandline_python_runtime::types::PartitionArgument;
use strandline_python_runtime::{arg, convert, errors, kinds, types};

use crate::clients::admin::{Admin, AdminState, AsyncAdmin};
use crate::clients::described::{done, list};

/// The arguments common to all methods that move replicas.
pub(crate) struct MoveArguments {
    options: ReassignmentOptions,
    timeout: Option<Duration>,
    callback: Option<Arc<Py<PyAny>>>,
}

impl MoveArguments {
    pub(crate) fn new(
        dry_run: bool,
        throttle: Option<i64>,
        timeout: Option<f64>,
        progress: Option<&Bound<'_, PyAny>>,
    ) -> PyResult<MoveArguments> {
        if let Some(rate) = throttle.filter(|rate| *rate < 1) {
            return Err(errors::invalid(format!("throttle is {rate}: it must be at least 1 byte per second, or None")));
        }

        let callback = match progress.map(|progress| (progress, progress.extract::<bool>().ok())) {
            None | Some((_, Some(false))) => None,
            Some((progress, Some(true))) => Some(names::progress::of_moves.call(progress.py(), ())?),
            Some((progress, None)) if progress.is_callable() => Some(progress.clone()),
            Some((progress, None)) => {
                return Err(kinds::invalid_argument(
                    "progress",
                    progress,
                    "True, or a function that takes a MoveProgress",
                ));
            }
        };

        let options = ReassignmentOptions {
            dry_run,
            throttle: throttle.map(i64::unsigned_abs),
            ..ReassignmentOptions::default()
        };
        let callback = callback.map(|callback| Arc::new(callback.unbind()));
        Ok(MoveArguments { options, timeout: convert::timeout(timeout)?, callback })
    }

    /// Returns a call that runs `moves` with these options, reports its progress and enforces the timeout.
    pub(crate) fn call<F>(self, moves: impl FnOnce(ReassignmentOptions) -> F) -> Call
    where
        F: Future<Output = PyResult<BalanceReport>> + Send + 'static,
    {
        let moves = Box::pin(moves(self.options.clone()));
        Call::raw(self.await_with_progress(moves), |py, report| plan(py, &report?))
    }

    /// Awaits the moves, and passes each progress update to the callback. Fails when the timeout expires.
    async fn await_with_progress(
        self,
        mut moves: impl Future<Output = PyResult<BalanceReport>> + Unpin,
    ) -> PyResult<BalanceReport> {
        let mut changes = self.options.progress.subscribe();
        let mut timeout_timer = Box::pin(tokio::time::sleep(self.timeout.unwrap_or_default()));
        loop {
            let report = tokio::select! {
                biased;
                Ok(()) = changes.changed() => None,
                report = &mut moves => Some(report?),
                () = &mut timeout_timer, if self.timeout.is_some() => {
                    let within = self.timeout.unwrap_or_default();
                    let progress = changes.borrow().clone();
                    let message = format!("partitions are still moving after {within:?} (repeat the call to keep \
                                            waiting): {progress}");
                    return Err(errors::coded(ErrorCode::REQUEST_TIMED_OUT, message));
                }
            };

            // Report the final update too, if it arrived together with the result.
            if report.is_none() || changes.has_changed().unwrap_or(false) {
                let progress = changes.borrow_and_update().clone();
                self.report(progress).await?;
            }
            if let Some(report) = report {
                return Ok(report);
            }
        }
    }

    /// Calls the user's progress callback on a blocking thread, because it may be slow or may itself wait for the
    /// cluster.
    async fn report(&self, progress: ReassignmentProgress) -> PyResult<()> {
        let Some(callback) = self.callback.clone() else { return Ok(()) };
        let calling = tokio::task::spawn_blocking(move || {
            Python::try_attach(move |py| {
                let ReassignmentProgress { partitions_done, partitions, bytes_done, bytes, waiting_for } = progress;
                let fields = (partitions_done, partitions, bytes_done, bytes, waiting_for);
                callback.call1(py, (names::types::MoveProgress.call(py, fields)?,)).map(drop)
            })
        });
        calling.await.ok().flatten().unwrap_or(Ok(()))
    }
}

fn plan(py: Python<'_>, report: &BalanceReport) -> PyResult<Py<PyAny>> {
    let moves = list(py, &report.moves, |replica_move| {
        let partition = types::partition(py, &replica_move.partition)?;
        names::types::Move.call(py, (partition, &replica_move.before, &replica_move.after, replica_move.bytes))
    })?;

    let before = PyDict::new(py);
    let after = PyDict::new(py);
    let load = |load: &BrokerLoad| names::types::BrokerLoad.call(py, (load.bytes, load.replicas, load.leaders));
    for broker in &report.brokers {
        before.set_item(broker.id, load(&broker.before)?)?;
        after.set_item(broker.id, load(&broker.after)?)?;
    }
    Ok(names::types::MovePlan.call(py, (moves, before, after, &report.notes))?.unbind())
}

faces! {
    AdminState
    waits {
        /// Spread data, replicas and leaders evenly across brokers, and wait for completion.
        ///
        /// Replication factors and rack distribution are preserved. Brokers that are down or cordoned (closed
        /// to new replicas) are skipped, along with their partitions. If the call is interrupted, moves in
        /// progress continue in the background. Call it again to resume.
        ///
        /// Parameters
        /// ----------
        /// dry_run : bool, default False
        ///     Return the plan without applying it.
        /// throttle : int or str, optional
        ///     Limit reassignment traffic to this many bytes per second per broker, such as `"50MB"`. The
        ///     throttle is removed when the moves complete.
        /// timeout : float, str or timedelta, optional
        ///     Maximum time to wait, in seconds. By default, there is no limit.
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
        /// RequestTimedOutError
        ///     If the timeout expires.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster(brokers=2) as cluster:
        /// ...     topic = cluster.create_topic("flights", num_partitions=6, replication_factor=1)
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
            let admin = self.source()?.owned_admin()?;
            let moving = MoveArguments::new(dry_run, throttle, timeout, progress)?;
            Ok(moving.call(|options| async move { admin.balance(&options).await.map_err(errors::client) }))
        }

        /// Move all replicas off the given brokers, and wait for completion.
        ///
        /// Running brokers are cordoned first (`cordoned.log.dirs`), so that they receive no new replicas. Once
        /// a broker is drained, you can stop it and remove it with `unregister`.
        ///
        /// Parameters
        /// ----------
        /// brokers : int or list of int
        ///     Node IDs of the brokers to drain. They do not have to be running.
        /// keep_vote : bool, default False
        ///     Keep the brokers as voters in the metadata quorum. By default, they are removed from the quorum
        ///     after draining, provided that a majority of the other voters is running.
        /// dry_run : bool, default False
        ///     Return the plan without applying it.
        /// throttle : int or str, optional
        ///     Limit reassignment traffic to this many bytes per second per broker, such as `"50MB"`. The
        ///     throttle is removed when the moves complete.
        /// timeout : float, str or timedelta, optional
        ///     Maximum time to wait, in seconds. By default, there is no limit.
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
        /// RequestTimedOutError
        ///     If the timeout expires.
        /// InvalidReplicationFactorError
        ///     If too few brokers would remain for a partition's replication factor.
        /// LeaderNotAvailableError
        ///     If a partition has no leader to copy from.
        /// BrokerIdNotRegisteredError
        ///     If a broker does not exist.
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
            let admin = self.source()?.owned_admin()?;
            let moving = MoveArguments::new(dry_run, throttle, timeout, progress)?;
            Ok(moving.call(|options| async move {
                admin.drain(&brokers, keep_vote, &options).await.map_err(errors::client)
            }))
        }

        /// Reassign partitions to the given brokers, and wait for all reassignments to complete.
        ///
        /// Parameters
        /// ----------
        /// targets : dict of TopicPartition to list of int
        ///     New replicas for each partition, with the preferred leader first. The length of the list sets
        ///     the replication factor.
        /// dry_run : bool, default False
        ///     Return the plan without applying it.
        /// throttle : int or str, optional
        ///     Limit reassignment traffic to this many bytes per second per broker, such as `"50MB"`. The
        ///     throttle is removed when the moves complete.
        /// timeout : float, str or timedelta, optional
        ///     Maximum time to wait, in seconds. By default, there is no limit.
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
        /// RequestTimedOutError
        ///     If the timeout expires.
        /// InvalidReplicaAssignmentError
        ///     If a broker is unknown, cordoned or listed twice.
        #[pyo3(signature = (targets, *, dry_run=false, throttle=None, timeout=None, progress=None))]
        fn reassign(
            &self,
            py,
            targets: HashMap<PartitionArgument, Vec<NodeId>>,
            dry_run: bool,
            #[pyo3(from_py_with = arg::throttle)] throttle: Option<i64>,
            #[pyo3(from_py_with = arg::timeout)] timeout: Option<f64>,
            progress: Option<&Bound<'_, PyAny>>,
        ) -> Call {
            let targets: Vec<_> = targets.into_iter().map(|(named, replicas)| (named.0, replicas)).collect();
            let admin = self.source()?.owned_admin()?;
            let moving = MoveArguments::new(dry_run, throttle, timeout, progress)?;
            Ok(moving.call(|options| async move { admin.reassign(&targets, &options).await.map_err(errors::client) }))
        }

        /// Start or cancel partition reassignments without waiting for them.
        ///
        /// Parameters
        /// ----------
        /// targets : dict of TopicPartition to list of int or None
        ///     New replicas for each partition, with the preferred leader first. `None` cancels the partition's
        ///     reassignment.
        ///
        /// Raises
        /// ------
        /// InvalidReplicaAssignmentError
        ///     If a broker is unknown, cordoned or listed twice.
        /// NoReassignmentInProgressError
        ///     If there is no reassignment to cancel.
        fn alter_partition_reassignments(&self, py, targets: HashMap<PartitionArgument, Option<Vec<NodeId>>>) -> Call {
            let targets: Vec<_> = targets.into_iter().map(|(named, replicas)| (named.0, replicas)).collect();
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { done(admin.alter_reassignments(&targets).await) }, nothing))
        }

        /// List the partition reassignments in progress.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to Reassignment
        ///     The replicas being added to and removed from each partition.
        fn list_partition_reassignments(&self, py) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.list_reassignments(None).await }, |py, moving| {
                let moving = moving.into_iter().map(|one| (one.partition.clone(), one)).collect();
                let result = types::by_partition(py, &moving, |one| {
                    names::types::Reassignment.call(py, (&one.replicas, &one.adding, &one.removing))
                })?;
                Ok(result.into_any().unbind())
            }))
        }

        /// Remove a stopped node's broker and controller registrations from the cluster.
        ///
        /// Parameters
        /// ----------
        /// broker : int
        ///     ID of the node to remove.
        ///
        /// Raises
        /// ------
        /// InvalidRequestError
        ///     If the node is running, hosts replicas or is a voter.
        /// BrokerIdNotRegisteredError
        ///     If the node does not exist.
        fn unregister(&self, py, broker: NodeId) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.unregister(broker).await }, nothing))
        }
    }
    plain {}
    Admin {}
    AsyncAdmin {}
}
