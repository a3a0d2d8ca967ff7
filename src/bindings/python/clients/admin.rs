//! The admin client: each call is defined once, for [`Admin`] and [`AsyncAdmin`], and returns named tuples of
//! `types.py`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyTuple};
use strandline_admin::configs::Alteration;
use strandline_common::ids::NodeId;
use strandline_config::Scope;
use strandline_python_names as names;
use strandline_python_runtime::call::{Call, faces, nothing};
use strandline_python_runtime::coroutine::{Coroutine, Step};
use strandline_python_runtime::types::{Commit, Named, Partitions};
use strandline_python_runtime::{Home, arg, convert, either, spelling, types};
use strandline_python_source::settings::Config;
use strandline_python_source::{Reduced, Source, reduced};

use crate::clients::described::{all, cluster, configs, description, done, group, list, log_dirs, transaction};
use crate::clients::new_topics::create_topics;

/// Manages a cluster: topics and partitions, configs, groups and their offsets.
///
/// Created by `Cluster.admin` and `Client.admin`, or with a cluster's address: `Admin("host:9092")`. A call waits up to
/// `default_api_timeout_ms` (a minute). A call on several topics, groups or partitions processes all of them, and then
/// raises the first error: `UnknownTopicOrPartitionError` for a missing topic or partition.
///
/// Parameters
/// ----------
/// bootstrap_servers, config, **configs
///     As in `connect`.
///
/// Examples
/// --------
/// >>> from strandline import Cluster
/// >>> with Cluster() as cluster:
/// ...     admin = cluster.admin()
/// ...     _ = admin.create_topic("flights", num_partitions=4, retention_ms=60_000)
/// ...     admin.describe_configs(topic="flights")["retention.ms"].value
/// '60000'
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Admin(pub(crate) AdminState);

/// An `Admin` for asyncio: the same calls, each to be awaited.
///
/// Created by `Cluster.async_admin` and `Client.async_admin`, or with a cluster's address. If the wait for a call is
/// cancelled, the broker may or may not have executed it, as with a lost response. The properties of a `Topic` block:
/// use this class instead.
///
/// Parameters
/// ----------
/// bootstrap_servers, config, **configs
///     As in `connect`.
///
/// Examples
/// --------
/// >>> import asyncio
/// >>> from strandline import Cluster
/// >>> async def main():
/// ...     async with Cluster() as cluster, cluster.async_admin() as admin:
/// ...         _ = await admin.create_topic("flights", num_partitions=4, retention_ms=60_000)
/// ...         configs = await admin.describe_configs(topic="flights")
/// ...         return configs["retention.ms"].value
/// >>> asyncio.run(main())
/// '60000'
#[pyclass(frozen, module = "strandline")]
pub(crate) struct AsyncAdmin(pub(crate) AdminState);

/// The state of both classes.
pub(crate) struct AdminState {
    source: Home<Arc<Source>>,
}

impl AdminState {
    fn new(source: &Arc<Source>) -> AdminState {
        AdminState { source: Home::new("admin client", source.clone()) }
    }

    pub(crate) fn source(&self) -> PyResult<&Arc<Source>> {
        self.source.get()
    }
}

impl Admin {
    pub(crate) fn new(source: &Arc<Source>) -> Admin {
        Admin(AdminState::new(source))
    }
}

impl AsyncAdmin {
    pub(crate) fn new(source: &Arc<Source>) -> AsyncAdmin {
        AsyncAdmin(AdminState::new(source))
    }
}

faces! {
    AdminState
    waits {
        /// Create a topic and return it.
        ///
        /// Parameters
        /// ----------
        /// name, num_partitions, replication_factor, config, exist_ok, partitions, **configs
        ///     As in `Cluster.create_topic`.
        #[pyo3(signature = (
            name, num_partitions=None, replication_factor=None, config=None, *, exist_ok=false, partitions=None, **configs
        ))]
        fn create_topic(
            &self,
            py,
            #[pyo3(from_py_with = arg::topic_name)] name: String,
            num_partitions: Option<i32>,
            replication_factor: Option<i16>,
            config: Option<Config<'_>>,
            exist_ok: bool,
            partitions: Option<i32>,
            **configs,
        ) -> Call {
            let configs = convert::configs(config.as_deref(), configs)?;
            let topics = [(name, either!(num_partitions, partitions)?.unwrap_or(1))];
            create_topics(self.source()?, topics, replication_factor, configs, exist_ok, true)
        }

        /// Create topics and return them.
        ///
        /// Parameters
        /// ----------
        /// topics : dict of str to int, or list of str
        ///     The number of partitions of each topic, by its name. Those in a list have one partition.
        /// replication_factor, config, exist_ok, **configs
        ///     For all of these topics, as in `Cluster.create_topic`.
        #[pyo3(signature = (topics, replication_factor=None, config=None, *, exist_ok=false, **configs))]
        fn create_topics(
            &self,
            py,
            #[pyo3(from_py_with = super::new_topics::counted)] topics: BTreeMap<String, i32>,
            replication_factor: Option<i16>,
            config: Option<Config<'_>>,
            exist_ok: bool,
            **configs,
        ) -> Call {
            let configs = convert::configs(config.as_deref(), configs)?;
            create_topics(self.source()?, topics, replication_factor, configs, exist_ok, false)
        }

        /// Delete a topic with all its records.
        ///
        /// Parameters
        /// ----------
        /// name : str
        fn delete_topic(&self, py, #[pyo3(from_py_with = arg::topic_name)] name: String) -> Call {
            self.delete_topics(py, vec![name])
        }

        /// Delete topics with all their records.
        ///
        /// Parameters
        /// ----------
        /// names : str or list of str
        fn delete_topics(&self, py, #[pyo3(from_py_with = arg::topic_names)] names: Vec<String>) -> Call {
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { done(admin.delete_topics(&names).await) }, nothing))
        }

        /// List the names of all topics, in order.
        ///
        /// Parameters
        /// ----------
        /// internal : bool, default False
        ///     Whether to include Kafka's internal topics.
        #[pyo3(signature = (internal=false))]
        fn list_topics(&self, py, internal: bool) -> Call {
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { admin.list_topics(internal).await }, |py, found| {
                Ok(PyList::new(py, found.iter().map(|topic| &*topic.name))?.into_any().unbind())
            }))
        }

        /// Describe topics and their partitions.
        ///
        /// Parameters
        /// ----------
        /// names : str or list of str, optional
        ///     By default all topics except Kafka's internal topics.
        ///
        /// Returns
        /// -------
        /// list of TopicDescription
        #[pyo3(signature = (names=None))]
        fn describe_topics(&self, py, #[pyo3(from_py_with = arg::topic_names)] names: Option<Vec<String>>) -> Call {
            let admin = self.source()?.asker()?;
            let asking = async move {
                match names {
                    None => admin.list_topics(false).await,
                    Some(names) => Ok(all(admin.describe_topics(&names).await)?.into_iter().map(|(_, topic)| topic).collect()),
                }
            };
            Ok(Call::new(asking, |py, found| list(py, &found, |topic| description(py, topic))))
        }

        /// Increase the number of partitions of a topic. Keys may map to other partitions from then on.
        ///
        /// Parameters
        /// ----------
        /// topic : str or Topic
        /// num_partitions : int
        ///     The new number of partitions.
        /// total : int, optional
        ///     Another name for `num_partitions`.
        ///
        /// Raises
        /// ------
        /// InvalidPartitionsError
        ///     If the topic already has as many partitions.
        #[pyo3(signature = (topic, num_partitions=None, *, total=None))]
        fn create_partitions(
            &self,
            py,
            #[pyo3(from_py_with = arg::topic)] topic: String,
            num_partitions: Option<i32>,
            total: Option<i32>,
        ) -> Call {
            let total = either!(required num_partitions, total)?;
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { done(admin.create_partitions(&[(topic, total)], false).await) }, nothing))
        }

        /// Describe the configs of a topic, a consumer group, a broker, or the defaults of all brokers.
        ///
        /// Parameters
        /// ----------
        /// topic, group_id, broker, all_brokers : str, str, int or bool
        ///     One of them: a topic's name, a group's id, a broker's node id, or `True` for the defaults of all brokers.
        /// documentation : bool, default False
        ///     Whether to include the broker's description of each config.
        /// group : str, optional
        ///     Another name for `group_id`.
        ///
        /// Returns
        /// -------
        /// dict of str to ConfigEntry
        ///     By Kafka's names, such as `retention.ms`.
        #[pyo3(signature = (*, topic=None, group_id=None, broker=None, all_brokers=false, documentation=false, group=None))]
        fn describe_configs(
            &self,
            py,
            #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
            group_id: Option<String>,
            broker: Option<NodeId>,
            all_brokers: bool,
            documentation: bool,
            group: Option<String>,
        ) -> Call {
            let resource = [convert::config_resource(topic, either!(group_id, group)?, broker, all_brokers)?];
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { all(admin.describe_configs(&resource, documentation).await) }, |py, found| {
                let entries: Vec<_> = found.into_iter().flat_map(|(_, entries)| entries).collect();
                Ok(configs(py, &entries)?.into_any().unbind())
            }))
        }

        /// Change configs of a topic, a consumer group, a broker or all brokers; configs that are not named keep their values.
        ///
        /// Parameters
        /// ----------
        /// topic, group_id, broker, all_brokers
        ///     One of them, as in `describe_configs`.
        /// set : dict, optional
        ///     The new values, by Kafka's names.
        /// delete : list of str, optional
        ///     The configs to reset to their defaults.
        /// append, subtract : dict, optional
        ///     Values to add to, or to remove from, configs that are lists.
        /// dry_run : bool, default False
        ///     Whether the broker only checks the change.
        /// validate_only : bool, optional
        ///     Another name for `dry_run`.
        /// group : str, optional
        ///     Another name for `group_id`.
        ///
        /// Raises
        /// ------
        /// InvalidConfigError
        ///     If a key is unknown or a value is invalid.
        #[pyo3(signature = (
            *, topic=None, group_id=None, broker=None, all_brokers=false, set=None, delete=None, append=None,
            subtract=None, dry_run=None, validate_only=None, group=None
        ))]
        fn alter_configs(
            &self,
            py,
            #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
            group_id: Option<String>,
            broker: Option<NodeId>,
            all_brokers: bool,
            #[pyo3(from_py_with = arg::set)] set: Option<Config<'_>>,
            #[pyo3(from_py_with = arg::delete)] delete: Option<Vec<String>>,
            #[pyo3(from_py_with = arg::append)] append: Option<Config<'_>>,
            #[pyo3(from_py_with = arg::subtract)] subtract: Option<Config<'_>>,
            dry_run: Option<bool>,
            validate_only: Option<bool>,
            group: Option<String>,
        ) -> Call {
            let dry_run = either!(dry_run, validate_only)?.unwrap_or(false);
            let resource = convert::config_resource(topic, either!(group_id, group)?, broker, all_brokers)?;
            let with = |dict: Option<Config<'_>>, change: fn(String, String) -> Alteration| -> PyResult<Vec<_>> {
                let pairs = convert::configs(dict.as_deref(), None)?;
                Ok(pairs.into_iter().map(|(name, value)| change(name, value)).collect())
            };
            let mut changes = with(set, Alteration::Set)?;
            changes.extend(delete.unwrap_or_default().into_iter().map(Alteration::Delete));
            changes.extend(with(append, Alteration::Append)?);
            changes.extend(with(subtract, Alteration::Subtract)?);
            let admin = self.source()?.asker()?;
            let altering = async move { done(admin.alter_configs(&[(resource, changes)], dry_run).await) };
            Ok(Call::new(altering, nothing))
        }

        /// List all groups.
        ///
        /// Returns
        /// -------
        /// list of GroupListing
        fn list_groups(&self, py) -> Call {
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { admin.list_groups().await }, |py, found| {
                list(py, &found, |group| {
                    let fields = (&group.id, &group.protocol_type, &group.state, &group.group_type);
                    names::types::GroupListing.call(py, fields)
                })
            }))
        }

        /// Describe groups and their members.
        ///
        /// Parameters
        /// ----------
        /// groups : str or list of str
        ///
        /// Returns
        /// -------
        /// list of GroupDescription
        fn describe_groups(&self, py, #[pyo3(from_py_with = arg::groups)] groups: Vec<String>) -> Call {
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { all(admin.describe_groups(&groups).await) }, |py, found| {
                list(py, &found, |(_, one)| group(py, one))
            }))
        }

        /// Delete groups with their offsets.
        ///
        /// Parameters
        /// ----------
        /// groups : str or list of str
        ///
        /// Raises
        /// ------
        /// NonEmptyGroupError
        ///     If a group has members.
        /// GroupIdNotFoundError
        ///     If there is no such group.
        fn delete_groups(&self, py, #[pyo3(from_py_with = arg::groups)] groups: Vec<String>) -> Call {
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { done(admin.delete_groups(&groups).await) }, nothing))
        }

        /// List the transactional ids.
        ///
        /// Parameters
        /// ----------
        /// states : list of str, optional
        ///     Only those in these states, such as `Ongoing` (a transaction is open), `Empty` or `CompleteCommit`.
        ///
        /// Returns
        /// -------
        /// list of TransactionListing
        #[pyo3(signature = (states=None))]
        fn list_transactions(&self, py, #[pyo3(from_py_with = arg::states)] states: Option<Vec<String>>) -> Call {
            let admin = self.source()?.asker()?;
            let asking = async move { admin.list_transactions(&states.unwrap_or_default(), &[]).await };
            Ok(Call::new(asking, |py, found| {
                list(py, &found, |one| names::types::TransactionListing.call(py, (&one.id, &one.state, one.producer_id)))
            }))
        }

        /// Describe the last transaction of each transactional id.
        ///
        /// Parameters
        /// ----------
        /// ids : list of str
        ///
        /// Returns
        /// -------
        /// list of TransactionDescription
        ///
        /// Raises
        /// ------
        /// TransactionalIdNotFoundError
        ///     If there is no such id.
        fn describe_transactions(&self, py, #[pyo3(from_py_with = arg::ids)] ids: Vec<String>) -> Call {
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { all(admin.describe_transactions(&ids).await) }, |py, found| {
                list(py, &found, |(_, one)| transaction(py, one))
            }))
        }

        /// Abort the open transaction of a transactional id. Its producer can write no more.
        ///
        /// Parameters
        /// ----------
        /// id : str
        ///
        /// Returns
        /// -------
        /// bool
        ///     Whether a transaction was open.
        ///
        /// Raises
        /// ------
        /// TransactionalIdNotFoundError
        ///     If there is no such id.
        fn abort_transaction(&self, py, id: String) -> Call {
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { admin.abort_transaction(&id).await }, |py, was_open| {
                Ok(was_open.into_pyobject(py)?.to_owned().into_any().unbind())
            }))
        }

        /// Return the offsets that a group has committed.
        ///
        /// Parameters
        /// ----------
        /// group_id : str
        /// partitions : list of TopicPartition, optional
        ///     By default all.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to CommittedOffset
        #[pyo3(signature = (group_id, partitions=None))]
        fn committed_offsets(&self, py, group_id: String, partitions: Option<Partitions>) -> Call {
            let partitions = partitions.map(types::names);
            let admin = self.source()?.asker()?;
            let asking = async move { admin.group_offsets(&group_id, partitions.as_deref()).await };
            Ok(Call::new(asking, |py, found| {
                Ok(types::by_partition(py, &found, |committed| types::committed(py, committed))?.into_any().unbind())
            }))
        }

        /// Another name for `committed_offsets`.
        #[pyo3(signature = (group_id=None, partitions=None, *, group=None))]
        fn list_offsets(&self, py, group_id: Option<String>, partitions: Option<Partitions>, group: Option<String>) -> Call {
            self.committed_offsets(py, either!(required group_id, group)?, partitions)
        }

        /// Set the committed offsets of a group, which must have no members.
        ///
        /// Parameters
        /// ----------
        /// group_id : str
        /// offsets : dict of TopicPartition to int or CommittedOffset
        /// group : str, optional
        ///     Another name for `group_id`.
        ///
        /// Raises
        /// ------
        /// UnknownMemberIdError
        ///     If the group has members.
        #[pyo3(signature = (group_id=None, offsets=None, *, group=None))]
        fn alter_offsets(
            &self,
            py,
            group_id: Option<String>,
            offsets: Option<HashMap<Named, Commit>>,
            group: Option<String>,
        ) -> Call {
            let (group, offsets) = (either!(required group_id, group)?, spelling::required("offsets", offsets)?);
            let offsets = offsets.into_iter().map(|(named, commit)| (named.0, commit.0)).collect();
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { admin.alter_group_offsets(&group, &offsets).await }, nothing))
        }

        /// Delete a group's committed offsets for these partitions.
        ///
        /// Parameters
        /// ----------
        /// group_id : str
        /// partitions : list of TopicPartition
        /// group : str, optional
        ///     Another name for `group_id`.
        ///
        /// Raises
        /// ------
        /// GroupSubscribedToTopicError
        ///     If a member is subscribed to one of their topics.
        #[pyo3(signature = (group_id=None, partitions=None, *, group=None))]
        fn delete_offsets(&self, py, group_id: Option<String>, partitions: Option<Partitions>, group: Option<String>) -> Call {
            let group = either!(required group_id, group)?;
            let partitions = types::names(spelling::required("partitions", partitions)?);
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { done(admin.delete_group_offsets(&group, &partitions).await) }, nothing))
        }

        /// Describe the cluster: its id and its brokers.
        ///
        /// Returns
        /// -------
        /// ClusterDescription
        fn describe_cluster(&self, py) -> Call {
            let admin = self.source()?.asker()?;
            Ok(Call::new(async move { admin.describe_cluster().await }, |py, found| cluster(py, &found)))
        }

        /// Describe the log directories of brokers.
        ///
        /// Parameters
        /// ----------
        /// brokers : list of int, optional
        ///     Node ids; by default all.
        ///
        /// Returns
        /// -------
        /// list of LogDir
        #[pyo3(signature = (brokers=None))]
        fn describe_log_dirs(&self, py, #[pyo3(from_py_with = arg::brokers)] brokers: Option<Vec<NodeId>>) -> Call {
            let admin = self.source()?.asker()?;
            let asking = async move { all(admin.describe_log_dirs(&brokers.unwrap_or_default()).await) };
            Ok(Call::new(asking, |py, found| log_dirs(py, &found)))
        }
    }
    plain {}
    Admin {
        #[new]
        #[pyo3(signature = (bootstrap_servers=None, *, config=None, **configs))]
        fn at(
            py: Python<'_>,
            bootstrap_servers: Option<&Bound<'_, PyAny>>,
            config: Option<Config<'_>>,
            configs: Option<&Bound<'_, PyDict>>,
        ) -> PyResult<Admin> {
            Ok(Admin::new(&Source::with_configs(py, Scope::Client, bootstrap_servers, config.as_deref(), configs)?))
        }

        fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Reduced<'py>> {
            reduced(py, self.0.source()?, "admin", None)
        }

        fn __repr__(&self) -> PyResult<String> {
            Ok(format!("<Admin of {}>", self.0.source()?.bootstrap()))
        }
    }
    AsyncAdmin {
        #[new]
        #[pyo3(signature = (bootstrap_servers=None, *, config=None, **configs))]
        fn at(
            py: Python<'_>,
            bootstrap_servers: Option<&Bound<'_, PyAny>>,
            config: Option<Config<'_>>,
            configs: Option<&Bound<'_, PyDict>>,
        ) -> PyResult<AsyncAdmin> {
            Ok(AsyncAdmin::new(&Source::with_configs(py, Scope::Client, bootstrap_servers, config.as_deref(), configs)?))
        }

        fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<Reduced<'py>> {
            reduced(py, self.0.source()?, "async_admin", None)
        }

        fn __aenter__(slf: &Bound<'_, Self>) -> Coroutine {
            Coroutine::enters("AsyncAdmin.__aenter__", slf)
        }

        #[pyo3(signature = (*_exception))]
        fn __aexit__(slf: &Bound<'_, Self>, _exception: &Bound<'_, PyTuple>) -> Coroutine {
            Coroutine::of("AsyncAdmin.__aexit__", slf, |py| Ok(Step::Done(py.None())))
        }

        fn __repr__(&self) -> PyResult<String> {
            Ok(format!("<AsyncAdmin of {}>", self.0.source()?.bootstrap()))
        }
    }
}
