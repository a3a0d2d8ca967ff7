//! Runs the brokers of one cluster on one machine: starts and stops them, and injects faults.
//!
//! A [`RunningBroker`] is a broker and its listeners, running on the caller's runtime. [`BrokerSettings`] holds all of
//! its dependencies: configs, clock, transport and file system. A [`LocalCluster`] connects several brokers over a
//! [`Network`] that supports fault injection. The brokers run either in this process or in one subprocess each.
//!
//! | file | contents |
//! |---|---|
//! | `settings`, `running` | broker settings; bound and running brokers |
//! | `monitor` | killing a broker that cannot continue safely |
//! | `owner`, `shared_dir` | finding the broker that owns a data directory, or starting one |
//! | `owner_only` | rejecting connections from other OS users |
//! | `environment`, `providers` | settings from environment variables; Kafka's config providers |
//! | `local`, `faults` | the local cluster; fault injection for tests |
//! | `data_dirs` | formatting the data directories of a local cluster |
//! | `members`, `resize` | cluster membership; adding and removing brokers at runtime |
//! | `fork`, `snapshots` | forks and snapshots of a running cluster |
//! | `temporary` | private temporary data directories |
//! | `transition` | warnings that are expected while a whole cluster starts or stops |
//! | `runner` | running a broker in this process or in a subprocess |
//! | `orders` | control commands sent to a broker outside of the Kafka protocol |
//! | `child`, `controlled` | the parent and child sides of a broker subprocess; `child_windows` is a stub |
//! | `links`, `network` | link faults between brokers, and the transport that applies them |
//! | `health`, `waits` | cluster health checks, and waiting for other conditions |
//! | `console` | the cluster controls that the web console offers |
//! | `access` | TLS and users for a local cluster |
//! | `new_cluster` | generating the files of a new cluster with TLS, users and ACLs |
//! | `ca` | a per-cluster certificate authority |
//! | `http`, `services` | a broker's HTTP servers: metrics and console, and authenticated APIs |
//! | `schema_registry`, `iceberg_catalog` | the handlers of those APIs |
//! | `tables`, `metrics` | topics and broker metrics as tables |

#![cfg_attr(not(test), deny(clippy::disallowed_methods))]

mod access;
mod ca;
#[cfg_attr(windows, path = "child_windows.rs")]
mod child;
mod console;
mod controlled;
mod data_dirs;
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
#[cfg(target_os = "linux")]
mod owner_only;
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

pub use access::{ClusterAccess, ClusterAccessError, ClusterSecurity};
pub use console::LocalControl;
pub use controlled::{ControlError, serve_for_parent};
pub use faults::{InterruptedRequests, RefusedRequests};
pub use fork::ForkOptions;
pub use links::LinkFaults;
pub use local::{LocalCluster, LocalError};
pub use members::check_single;
pub use metrics::metrics_table;
pub use network::Network;
pub use new_cluster::{InitError, NewCluster, NewFile, NewNode};
pub use runner::BrokerState;
pub use running::{BoundBroker, RunningBroker, StartError};
pub use settings::{BrokerSettings, SettingsError};
pub use tables::{EmbeddedSource, LeaderWait};
pub use transition::is_expected_warning;
pub use written_cluster::{AddedNode, WrittenCluster};
