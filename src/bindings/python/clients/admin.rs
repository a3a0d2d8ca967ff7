//! The admin client. Each method is defined once for both [`Admin`] and [`AsyncAdmin`], and returns named tuples from
//! `strandline.types`.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use pyo3::prelude::*;
use pyo3::types::{PyDict, PyList, PyTuple};
use strandline_admin::configs::ConfigChange;
use strandline_common::ids::NodeId;
use strandline_config::ConfigScope;
use strandline_python_names as names;
use strandline_python_runtime::call::{Call, faces, nothing};
use strandline_python_runtime::coroutine::{Coroutine, CoroutineStep};
use strandline_python_runtime::types::{OffsetArgument, PartitionArgument, PartitionsArgument};
use strandline_python_runtime::{ProcessLocal, arg, convert, spelling, types};
use strandline_python_source::settings::Config;
use strandline_python_source::{ClusterSource, PickleReduction, reduce_via_client};

use crate::clients::described::{all, cluster, configs, description, done, group, list, log_dirs};
use crate::clients::new_topics::{ResultShape, create_topics};

/// A client for managing topics, partitions, configs, groups, offsets and security.
///
/// Create one with `Cluster.admin` or `Client.admin`, or connect directly with `Admin("host:9092")`.
/// Calls time out after `default_api_timeout_ms` (one minute by default).
///
/// A call that covers multiple topics, groups or partitions attempts all of them before raising the
/// first error. A missing topic or partition raises `UnknownTopicOrPartitionError`.
///
/// Parameters
/// ----------
/// bootstrap_servers : str, list of str or dict, optional
///     Broker addresses in `"host:port"` form, as a list or a comma-separated string. Defaults to
///     `bootstrap.servers` in `config`. A dict is treated as the client configuration.
/// config : dict or path-like, optional
///     Client configuration, as a dict of Kafka config names (`{"client.id": "billing"}`) or the path
///     to a properties file.
/// **configs : ConfigValue
///     Client configuration as keyword arguments, with underscores instead of dots, such as
///     `client_id="billing"`.
///
/// Examples
/// --------
/// >>> import strandline as sl
/// >>> with sl.Cluster() as cluster:
/// ...     admin = cluster.admin()
/// ...     _ = admin.create_topic("flights", num_partitions=4, retention_ms=60_000)
/// ...     admin.describe_configs(topic="flights")["retention.ms"].value
/// '60000'
#[pyclass(frozen, module = "strandline")]
pub(crate) struct Admin(pub(crate) AdminState);

/// The asyncio version of `Admin`.
///
/// Create one with `Cluster.async_admin` or `Client.async_admin`, or connect directly with a broker
/// address. In asyncio code, prefer this class to the properties of `Topic`, which block. A cancelled
/// call may or may not take effect on the broker.
///
/// Parameters
/// ----------
/// bootstrap_servers : str, list of str or dict, optional
///     Broker addresses in `"host:port"` form, as a list or a comma-separated string. Defaults to
///     `bootstrap.servers` in `config`. A dict is treated as the client configuration.
/// config : dict or path-like, optional
///     Client configuration, as a dict of Kafka config names (`{"client.id": "billing"}`) or the path
///     to a properties file.
/// **configs : ConfigValue
///     Client configuration as keyword arguments, with underscores instead of dots, such as
///     `client_id="billing"`.
///
/// Examples
/// --------
/// >>> import asyncio
/// >>> import strandline as sl
/// >>> async def main():
/// ...     async with sl.Cluster() as cluster, cluster.async_admin() as admin:
/// ...         _ = await admin.create_topic("flights", num_partitions=4, retention_ms=60_000)
/// ...         configs = await admin.describe_configs(topic="flights")
/// ...         return configs["retention.ms"].value
/// >>> asyncio.run(main())
/// '60000'
#[pyclass(frozen, module = "strandline")]
pub(crate) struct AsyncAdmin(pub(crate) AdminState);

/// The implementation that both [`Admin`] and [`AsyncAdmin`] wrap.
pub(crate) struct AdminState {
    source: ProcessLocal<Arc<ClusterSource>>,
}

impl AdminState {
    fn new(source: &Arc<ClusterSource>) -> AdminState {
        AdminState { source: ProcessLocal::new("admin client", source.clone()) }
    }

    pub(crate) fn source(&self) -> PyResult<&Arc<ClusterSource>> {
        self.source.get()
    }
}

impl Admin {
    pub(crate) fn new(source: &Arc<ClusterSource>) -> Admin {
        Admin(AdminState::new(source))
    }
}

impl AsyncAdmin {
    pub(crate) fn new(source: &Arc<ClusterSource>) -> AsyncAdmin {
        AsyncAdmin(AdminState::new(source))
    }
}

faces! {
    AdminState
    waits {
        /// Create a topic.
        ///
        /// Parameters
        /// ----------
        /// name : str
        ///     Topic name.
        /// num_partitions : int, default 1
        ///     Number of partitions.
        /// replication_factor : int, optional
        ///     Number of replicas per partition. Defaults to the broker's `default.replication.factor`.
        /// config : dict or path-like, optional
        ///     Topic configuration, as a dict of Kafka config names (`{"retention.ms": 60_000}`) or the path to
        ///     a properties file.
        /// exist_ok : bool, default False
        ///     Return an existing topic instead of raising an error. Its partition count and configuration are
        ///     neither checked nor changed.
        /// **configs : ConfigValue
        ///     Topic configuration as keyword arguments, with underscores instead of dots, such as
        ///     `retention_ms=60_000`.
        ///
        /// Returns
        /// -------
        /// Topic
        ///     A handle to the topic.
        ///
        /// Raises
        /// ------
        /// TopicAlreadyExistsError
        ///     If the topic already exists and `exist_ok` is false.
        /// InvalidTopicError
        ///     If the name is invalid.
        /// InvalidConfigError
        ///     If a config name is unknown or its value is invalid.
        #[pyo3(signature = (
            name, num_partitions=1, replication_factor=None, config=None, *, exist_ok=false, **configs
        ))]
        fn create_topic(
            &self,
            py,
            #[pyo3(from_py_with = arg::topic_name)] name: String,
            num_partitions: i32,
            replication_factor: Option<i16>,
            config: Option<Config<'_>>,
            exist_ok: bool,
            **configs,
        ) -> Call {
            let configs = convert::configs(config.as_deref(), configs)?;
            let topics = [(name, num_partitions)];
            create_topics(self.source()?, topics, replication_factor, configs, exist_ok, ResultShape::Single)
        }

        /// Create multiple topics with the same configuration.
        ///
        /// Parameters
        /// ----------
        /// topics : dict of str to int, or list of str
        ///     Topic names mapped to partition counts. A list of names creates single-partition topics.
        /// replication_factor : int, optional
        ///     Number of replicas per partition. Defaults to the broker's `default.replication.factor`.
        /// config : dict or path-like, optional
        ///     Topic configuration, as a dict of Kafka config names (`{"retention.ms": 60_000}`) or the path to
        ///     a properties file.
        /// exist_ok : bool, default False
        ///     Return an existing topic instead of raising an error. Its partition count and configuration are
        ///     neither checked nor changed.
        /// **configs : ConfigValue
        ///     Topic configuration as keyword arguments, with underscores instead of dots, such as
        ///     `retention_ms=60_000`.
        ///
        /// Returns
        /// -------
        /// list of Topic
        ///     A handle to each topic.
        #[pyo3(signature = (topics, replication_factor=None, config=None, *, exist_ok=false, **configs))]
        fn create_topics(
            &self,
            py,
            #[pyo3(from_py_with = super::new_topics::partition_counts)] topics: BTreeMap<String, i32>,
            replication_factor: Option<i16>,
            config: Option<Config<'_>>,
            exist_ok: bool,
            **configs,
        ) -> Call {
            let configs = convert::configs(config.as_deref(), configs)?;
            create_topics(self.source()?, topics, replication_factor, configs, exist_ok, ResultShape::List)
        }

        /// Delete a topic and all its records.
        ///
        /// Parameters
        /// ----------
        /// name : str or Topic
        ///     Topic to delete.
        fn delete_topic(&self, py, #[pyo3(from_py_with = arg::topic_name)] name: String) -> Call {
            self.delete_topics(py, vec![name])
        }

        /// Delete multiple topics and all their records.
        ///
        /// Parameters
        /// ----------
        /// names : str, Topic or list of str or Topic
        ///     Topics to delete.
        fn delete_topics(&self, py, #[pyo3(from_py_with = arg::topic_names)] names: Vec<String>) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { done(admin.delete_topics(&names).await) }, nothing))
        }

        /// List the names of all topics.
        ///
        /// Parameters
        /// ----------
        /// internal : bool, default False
        ///     Include Kafka's internal topics, such as `__consumer_offsets`.
        ///
        /// Returns
        /// -------
        /// list of str
        ///     The topic names, sorted.
        #[pyo3(signature = (internal=false))]
        fn list_topics(&self, py, internal: bool) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.list_topics_with_internal(internal).await }, |py, found| {
                Ok(PyList::new(py, found.iter().map(|topic| &*topic.name))?.into_any().unbind())
            }))
        }

        /// Describe topics and their partitions.
        ///
        /// Parameters
        /// ----------
        /// names : str, Topic or list of str or Topic, optional
        ///     Topics to describe. Defaults to all except internal topics.
        ///
        /// Returns
        /// -------
        /// list of TopicDescription
        ///     Each topic's partitions, leaders and replicas.
        #[pyo3(signature = (names=None))]
        fn describe_topics(&self, py, #[pyo3(from_py_with = arg::topic_names)] names: Option<Vec<String>>) -> Call {
            let admin = self.source()?.owned_admin()?;
            let asking = async move {
                match names {
                    None => admin.list_topics().await,
                    Some(names) => Ok(all(admin.describe_topics(&names).await)?.into_iter().map(|(_, topic)| topic).collect()),
                }
            };
            Ok(Call::new(asking, |py, found| list(py, &found, |topic| description(py, topic))))
        }

        /// Increase a topic's partition count.
        ///
        /// Existing records stay where they are, but new records with the same key may go to a different
        /// partition.
        ///
        /// Parameters
        /// ----------
        /// topic : str or Topic
        ///     Topic to add partitions to.
        /// num_partitions : int
        ///     New total number of partitions.
        ///
        /// Raises
        /// ------
        /// InvalidPartitionsError
        ///     If the topic already has at least that many partitions.
        #[pyo3(signature = (topic, num_partitions))]
        fn create_partitions(
            &self,
            py,
            #[pyo3(from_py_with = arg::topic)] topic: String,
            num_partitions: i32,
        ) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { done(admin.create_partitions(&[(topic, num_partitions)]).await) }, nothing))
        }

        /// Return the configuration of a topic, group or broker.
        ///
        /// Specify exactly one of `topic`, `group_id`, `broker` and `all_brokers`.
        ///
        /// Parameters
        /// ----------
        /// topic : str or Topic, optional
        ///     Topic to describe.
        /// group_id : str, optional
        ///     Group to describe.
        /// broker : int, optional
        ///     Node ID of the broker to describe.
        /// all_brokers : bool, default False
        ///     Describe the cluster-wide broker defaults.
        /// documentation : bool, default False
        ///     Include the broker's documentation for each config.
        ///
        /// Returns
        /// -------
        /// dict of str to ConfigEntry
        ///     The configs, keyed by name, such as `"retention.ms"`.
        #[pyo3(signature = (*, topic=None, group_id=None, broker=None, all_brokers=false, documentation=false))]
        fn describe_configs(
            &self,
            py,
            #[pyo3(from_py_with = arg::topic)] topic: Option<String>,
            group_id: Option<String>,
            broker: Option<NodeId>,
            all_brokers: bool,
            documentation: bool,
        ) -> Call {
            let resource = [convert::config_resource(topic, group_id, broker, all_brokers)?];
            let admin = self.source()?.owned_admin()?;
            let describing =
                async move { all(admin.describe_configs_with_documentation(&resource, documentation).await) };
            Ok(Call::new(describing, |py, found| {
                let entries: Vec<_> = found.into_iter().flat_map(|(_, entries)| entries).collect();
                Ok(configs(py, &entries)?.into_any().unbind())
            }))
        }

        /// Update the configuration of a topic, group or broker.
        ///
        /// Specify exactly one of `topic`, `group_id`, `broker` and `all_brokers`. Configs that you do not
        /// mention are left unchanged.
        ///
        /// Parameters
        /// ----------
        /// topic : str or Topic, optional
        ///     Topic to update.
        /// group_id : str, optional
        ///     Group to update.
        /// broker : int, optional
        ///     Node ID of the broker to update.
        /// all_brokers : bool, default False
        ///     Update the cluster-wide broker defaults.
        /// set : dict, optional
        ///     New values, keyed by Kafka config name.
        /// delete : str or list of str, optional
        ///     Configs to reset to their defaults.
        /// append : dict, optional
        ///     Items to add to list-valued configs, such as `{"cleanup.policy": "compact"}`.
        /// subtract : dict, optional
        ///     Items to remove from list-valued configs.
        /// dry_run : bool, default False
        ///     Validate the change without applying it.
        /// validate_only : bool, optional
        ///     Alias for `dry_run`.
        ///
        /// Raises
        /// ------
        /// InvalidConfigError
        ///     If a config name is unknown or its value is invalid.
        ///
        /// Examples
        /// --------
        /// >>> import strandline as sl
        /// >>> with sl.Cluster() as cluster:
        /// ...     topic = cluster.create_topic("orders")
        /// ...     cluster.admin().alter_configs(topic="orders", set={"retention.ms": 60_000})
        /// ...     topic.configs()["retention.ms"].value
        /// '60000'
        #[pyo3(signature = (
            *, topic=None, group_id=None, broker=None, all_brokers=false, set=None, delete=None, append=None,
            subtract=None, dry_run=None, validate_only=None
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
        ) -> Call {
            let dry_run = spelling::one_of("dry_run", dry_run, "validate_only", validate_only)?.unwrap_or(false);
            let resource = convert::config_resource(topic, group_id, broker, all_brokers)?;
            let with = |dict: Option<Config<'_>>, change: fn(String, String) -> ConfigChange| -> PyResult<Vec<_>> {
                let pairs = self.source()?.resolve_broker_paths(convert::configs(dict.as_deref(), None)?)?;
                Ok(pairs.into_iter().map(|(name, value)| change(name, value)).collect())
            };
            let mut changes = with(set, ConfigChange::Set)?;
            changes.extend(delete.unwrap_or_default().into_iter().map(ConfigChange::Delete));
            changes.extend(with(append, ConfigChange::Append)?);
            changes.extend(with(subtract, ConfigChange::Subtract)?);
            let admin = self.source()?.owned_admin()?;
            let altering = async move { done(admin.alter_or_validate_configs(&[(resource, changes)], dry_run).await) };
            Ok(Call::new(altering, nothing))
        }

        /// List all groups.
        ///
        /// Returns
        /// -------
        /// list of GroupListing
        ///     Each group's ID, type and state.
        fn list_groups(&self, py) -> Call {
            let admin = self.source()?.owned_admin()?;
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
        ///     IDs of the groups to describe.
        ///
        /// Returns
        /// -------
        /// list of GroupDescription
        ///     Each group's state, members and partition assignments.
        fn describe_groups(&self, py, #[pyo3(from_py_with = arg::groups)] groups: Vec<String>) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { all(admin.describe_groups(&groups).await) }, |py, found| {
                list(py, &found, |(_, one)| group(py, one))
            }))
        }

        /// Delete groups and their committed offsets.
        ///
        /// Parameters
        /// ----------
        /// groups : str or list of str
        ///     IDs of the groups to delete.
        ///
        /// Raises
        /// ------
        /// NonEmptyGroupError
        ///     If a group has active members.
        /// GroupIdNotFoundError
        ///     If a group does not exist.
        fn delete_groups(&self, py, #[pyo3(from_py_with = arg::groups)] groups: Vec<String>) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { done(admin.delete_groups(&groups).await) }, nothing))
        }

        /// Return a group's committed offsets.
        ///
        /// Parameters
        /// ----------
        /// group_id : str
        ///     Group ID.
        /// partitions : list of TopicPartition, optional
        ///     Partitions to look up. Defaults to all partitions with a committed offset.
        ///
        /// Returns
        /// -------
        /// dict of TopicPartition to CommittedOffset
        ///     The next offset that the group will read in each partition.
        #[pyo3(signature = (group_id, partitions=None))]
        fn committed_offsets(&self, py, group_id: String, partitions: Option<PartitionsArgument>) -> Call {
            let partitions = partitions.map(types::names);
            let admin = self.source()?.owned_admin()?;
            let asking = async move { admin.group_offsets(&group_id, partitions.as_deref()).await };
            Ok(Call::new(asking, |py, found| {
                Ok(types::by_partition(py, &found, |committed| types::committed(py, committed))?.into_any().unbind())
            }))
        }

        /// Set the committed offsets of an inactive group.
        ///
        /// Parameters
        /// ----------
        /// group_id : str
        ///     Group ID.
        /// offsets : dict of TopicPartition to int or CommittedOffset
        ///     Next offset to read in each partition.
        ///
        /// Raises
        /// ------
        /// UnknownMemberIdError
        ///     If the group has active members.
        #[pyo3(signature = (group_id, offsets))]
        fn alter_offsets(&self, py, group_id: String, offsets: HashMap<PartitionArgument, OffsetArgument>) -> Call {
            let offsets = offsets.into_iter().map(|(named, commit)| (named.0, commit.0)).collect();
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.alter_group_offsets(&group_id, &offsets).await }, nothing))
        }

        /// Delete a group's committed offsets for the given partitions.
        ///
        /// Parameters
        /// ----------
        /// group_id : str
        ///     Group ID.
        /// partitions : list of TopicPartition
        ///     Partitions to delete offsets for.
        ///
        /// Raises
        /// ------
        /// GroupSubscribedToTopicError
        ///     If a group member is subscribed to one of the topics.
        fn delete_offsets(&self, py, group_id: String, partitions: PartitionsArgument) -> Call {
            let partitions = types::names(partitions);
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { done(admin.delete_group_offsets(&group_id, &partitions).await) }, nothing))
        }

        /// Describe the cluster.
        ///
        /// Returns
        /// -------
        /// ClusterDescription
        ///     The cluster ID, controller and brokers.
        fn describe_cluster(&self, py) -> Call {
            let admin = self.source()?.owned_admin()?;
            Ok(Call::new(async move { admin.describe_cluster().await }, |py, found| cluster(py, &found)))
        }

        /// Describe the brokers' log directories.
        ///
        /// Parameters
        /// ----------
        /// brokers : int or list of int, optional
        ///     Node IDs of the brokers to query. Defaults to all brokers.
        ///
        /// Returns
        /// -------
        /// list of LogDir
        ///     Each directory's disk usage and replica sizes.
        #[pyo3(signature = (brokers=None))]
        fn describe_log_dirs(&self, py, #[pyo3(from_py_with = arg::brokers)] brokers: Option<Vec<NodeId>>) -> Call {
            let admin = self.source()?.owned_admin()?;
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
            Ok(Admin::new(&ClusterSource::with_configs(py, ConfigScope::Client, bootstrap_servers, config.as_deref(), configs)?))
        }

        /// Like `describe_log_dirs`, with only the replicas of these partitions.
        fn _describe_log_dirs_for(&self, py: Python<'_>, partitions: PartitionsArgument) -> PyResult<Py<PyAny>> {
            let admin = self.0.source()?.owned_admin()?;
            let partitions = types::names(partitions);
            let asking = async move { all(admin.describe_log_dirs_for(&partitions).await) };
            Call::new(asking, |py, found| log_dirs(py, &found)).wait(py)
        }

        fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<PickleReduction<'py>> {
            reduce_via_client(py, self.0.source()?, "admin", None)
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
            Ok(AsyncAdmin::new(&ClusterSource::with_configs(py, ConfigScope::Client, bootstrap_servers, config.as_deref(), configs)?))
        }

        fn __reduce__<'py>(&self, py: Python<'py>) -> PyResult<PickleReduction<'py>> {
            reduce_via_client(py, self.0.source()?, "async_admin", None)
        }

        fn __aenter__(slf: &Bound<'_, Self>) -> Coroutine {
            Coroutine::for_aenter("AsyncAdmin.__aenter__", slf)
        }

        #[pyo3(signature = (*_exception))]
        fn __aexit__(slf: &Bound<'_, Self>, _exception: &Bound<'_, PyTuple>) -> Coroutine {
            Coroutine::new("AsyncAdmin.__aexit__", slf, |py| Ok(CoroutineStep::Done(py.None())))
        }

        fn __repr__(&self) -> PyResult<String> {
            Ok(format!("<AsyncAdmin of {}>", self.0.source()?.bootstrap()))
        }
    }
}
