//! # Strandline: a Kafka-compatible event streaming system
//!
//! A strandline is the mark that the highest water leaves on a beach: the high watermark.
//!
//! **There is one data format: the Kafka record batch (magic 2).** The bytes that a producer builds are the bytes that
//! are sent over the network, stored in the segment file, sent to consumers and read by every view of a record. A batch
//! is checked once and stamped once (base offset and leader epoch, which its CRC leaves out). It is never encoded again
//! unless a topic's configuration requires it.
//!
//! ## A map of the code
//!
//! Each folder of `src` is a crate, named `strandline-` and the folder. **The crates are not offered as libraries**: their
//! items change without notice. This crate has the binary and the tests of whole behaviours, and re-exports the others
//! for those and for the Python bindings.
//!
//! A crate depends only on crates of lower layers. `tests/rust/layers.rs` checks this table against the manifests.
//!
//! | layer | crate | what it contains | what it does not depend on |
//! |---|---|---|---|
//! | 1 | [`common`] | ids, the clock, transports, shutdown, metrics, page-aligned buffers | anything above |
//! | 2 | [`config`] | each broker, topic and client key once: type, default, range, text, whether it may change | the code that reads it |
//! | 2 | [`record`] | views of batches and records, the builder, compression, CRC | I/O, async |
//! | 2 | [`protocol`] | the wire protocol: primitive types, one file per API with its message as a table, error codes | disks, sockets |
//! | 2 | [`store`] | object stores by their URL: folders, S3, GCS, Azure | what is kept there |
//! | 3 | [`security`] | TLS, and the SASL mechanisms as state machines for both sides | requests |
//! | 3 | [`log`] | one partition on disk: segments, indexes, recovery, retention, producer state, epochs, mapped reads | async, sockets, messages |
//! | 3 | [`iceberg`] | tables in Iceberg's format: columns, lists of files, commits, data files | I/O, topics |
//! | 3 | `test-features` | no code: one set of features for the tests of all crates | |
//! | 4 | [`connection`] | one connection to one broker, for clients and between brokers | metadata, retries |
//! | 4 | [`registry`] | schemas of values in Avro, JSON Schema and Protobuf; a registry of them as a state machine | I/O, topics |
//! | 4 | [`metadata`] | the cluster image and the records that change it: a pure state machine | I/O |
//! | 4 | [`tiered`] | tiered storage: the format of remote segments, and a state machine that decides who uploads and deletes them | brokers |
//! | 5 | [`client`] | metadata, producer, consumer, admin, for any Kafka cluster | logs, brokers |
//! | 5 | [`coordinator`] | groups and transactions: pure state machines over their internal topics | sockets |
//! | 5 | [`controller`] | the image replicated by Raft (openraft): its log, its snapshots, the active controller | handlers |
//! | 5 | [`replica`] | leader and follower partitions: appends, reads, in-sync replicas, high watermark, fetchers, waits | groups |
//! | 6 | [`arrow`] | topics as tables: record batches, mapped, fetched or in a store, to Arrow arrays and back | brokers, Python |
//! | 6 | [`broker`] | connects the crates above, joins the cluster; `handlers/` has one file per API, which opens with its versions and rules | the client, Arrow, Parquet |
//! | 7 | [`console`] | the web page that shows a cluster, and its JSON API, for any Kafka cluster | brokers |
//! | 7 | [`server`] | listeners, connections, ordered responses, memory and connection limits | Python |
//! | 7 | [`snapshot`] | forks, snapshots and restored clusters, as log dirs | sockets, running brokers |
//! | 7 | [`tables`] | topics as Iceberg tables, and their catalog; a broker gets it through `BrokerOptions` | the inside of a broker |
//! | 7 | `simulation` | only tests: the state machines of brokers and clients under faults, by seeds | disks, sockets |
//! | 8 | [`cluster`] | the brokers of one cluster, in this process or in their own: start, stop, kill, disconnect, disk failures | Python |
//! | 9 | [`cli`] | the command line | business logic |
//! | 10 | `python` | the bindings: convert, release the GIL, call | business logic |
//!
//! ## Access to the outside
//!
//! All I/O goes through three small traits, which the code that starts a broker provides:
//! [`common::clock::Clock`] (the current time and every timer), [`common::transport::Transport`] (listen, connect) and
//! the log's `FileSystem` (files, maps, sync). No module reads the system clock, sleeps, or opens a socket or a file
//! directly, except that `security/files.rs` reads certificates and keys, and that the system's Kerberos library does its
//! own I/O.
//!
//! ## Where to make a change
//!
//! | to add | edit |
//! |---|---|
//! | an API | one row in `protocol/api.rs`, its message table in `protocol/messages/`, its handler in `broker/handlers/` |
//! | a coordinator | its state machine in `coordinator/`, its topic and its runtime in `broker/coordinators/` |
//! | a config key | one line in `config/` |
//! | an error code | one line in `protocol/error.rs` |
//! | a metric | one row in `common/metrics/table.rs`, its value in `broker/metrics/` |
//! | a command | one file in `cli/`, one line in `cli/lib.rs` |

pub use strandline_arrow as arrow;
pub use strandline_broker as broker;
pub use strandline_cli as cli;
pub use strandline_client as client;
pub use strandline_cluster as cluster;
pub use strandline_common as common;
pub use strandline_config as config;
pub use strandline_connection as connection;
pub use strandline_console as console;
pub use strandline_controller as controller;
pub use strandline_coordinator as coordinator;
pub use strandline_iceberg as iceberg;
pub use strandline_log as log;
pub use strandline_metadata as metadata;
pub use strandline_protocol as protocol;
pub use strandline_record as record;
pub use strandline_registry as registry;
pub use strandline_replica as replica;
pub use strandline_security as security;
pub use strandline_server as server;
pub use strandline_snapshot as snapshot;
pub use strandline_store as store;
pub use strandline_tables as tables;
pub use strandline_tiered as tiered;
