//! Runs the brokers of one cluster on one machine: starts and stops them, and injects faults.
//!
//! A [`RunningBroker`] is a broker with its listeners, on the caller's runtime. Its [`BrokerSettings`] contain all its
//! dependencies: configs, clock, transport and file system. A [`LocalCluster`] is several brokers over a [`Network`]
//! with fault injection, either in this process or each in a process of its own.
//!
//! | file | what is in it |
//! |---|---|
//! | `settings`, `running` | the settings of a broker; a bound broker, and a running one |
//! | `monitor` | killing a broker that cannot continue safely |
//! | `owner`, `shared_dir` | finding the broker of a data directory; starting it if there is none |
//! | `environment`, `providers` | settings from variables, and values from variables and files |
//! | `local`, `faults` | all brokers of a cluster; fault injection for tests |
//! | `members`, `resize` | the list of brokers; adding and removing them while the cluster runs |
//! | `fork`, `snapshots` | forks of a running cluster, and its snapshots |
//! | `temporary` | private temporary data directories |
//! | `transition` | the warnings that are expected while a whole cluster starts or stops |
//! | `runner` | running a broker in this process or in a process of its own |
//! | `orders` | commands to a broker outside of the Kafka protocol, wherever it runs |
//! | `child`, `controlled` | the parent's and the child's side of a broker's process; `child_windows` refuses to start one |
//! | `links`, `network` | the faults of the links between brokers, and their implementation |
//! | `health`, `waits` | the health of a cluster, and other conditions to wait for |
//! | `console` | what the console's page can change in a cluster |
//! | `access` | TLS and users for a cluster in this process |
//! | `new_cluster` | the files of a new cluster with TLS, users and access control |
//! | `ca` | a certificate authority for one cluster |
//! | `http`, `services` | the HTTP servers of a broker: for people, and for programs with authentication |
//! | `schema_registry`, `iceberg_catalog` | the services |
//! | `tables`, `metrics` | topics, and the metrics of all brokers, as tables |

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod access;
mod ca;
#[cfg_attr(windows, path = "child_windows.rs")]
mod child;
mod console;
mod controlled;
mod environment;
mod faults;
mod fork;
mod health;
mod http;
mod iceberg_catalog;
mod links;
mod local;
mod members;
mod metrics;
mod monitor;
mod network;
mod new_cluster;
mod orders;
pub mod owner;
mod properties;
mod providers;
mod resize;
mod runner;
mod running;
mod schema_registry;
mod service_login;
mod services;
mod settings;
pub mod shared_dir;
mod snapshots;
mod tables;
pub mod temporary;
mod transition;
mod waits;
mod written_cluster;

pub use access::{ClusterAccess, ClusterSecurity};
pub use console::LocalControl;
pub use controlled::{ControlError, serve_for_parent};
pub use faults::{InterruptedRequests, RefusedRequests};
pub use fork::ForkOptions;
pub use links::LinkFaults;
pub use local::{LocalCluster, LocalError};
pub use members::check_single;
pub use metrics::metrics_table;
pub use network::Network;
pub use new_cluster::{NewCluster, NewFile, NewNode};
pub use runner::BrokerState;
pub use running::{BoundBroker, RunningBroker, StartError};
pub use settings::{BrokerSettings, SettingsError};
pub use tables::log_source;
pub use transition::is_expected_warning;
pub use written_cluster::{AddedNode, WrittenCluster};
