//! # Strandline: a Kafka-compatible event streaming system
//!
//! A strandline is the line that high tide leaves on a beach: a high watermark.
//!
//! **Strandline has one data format: the Kafka record batch (magic 2).** The bytes that a producer builds are sent over
//! the network, stored in the segment file, served to consumers and read in place, without conversion. The broker
//! validates a batch once and sets its base offset and leader epoch, which the CRC does not cover. A batch is never
//! re-encoded unless the topic's configuration requires it.
//!
//! ## Crate overview
//!
//! Each directory in `src` is a group of crates, and the crate in `src/<group>/<name>` is called `strandline-<name>`.
//! **The crates are internal**: their APIs change without notice. This root crate contains only the binary and the
//! integration tests.
//!
//! A crate may depend only on crates in its own group or in groups listed earlier in this table. The broker and the
//! client do not depend on each other. `tests/rust/source_rules.rs` enforces both rules.
//!
//! | group | crate | contents |
//! |---|---|---|
//! | **base** | `common` | IDs, the clock, transports, the shutdown signal and page-aligned buffers |
//! | | `config` | the definition of every broker, topic and client config key: type, default, range, description and mutability |
//! | | `metrics` | metric definitions, counters and the text exposition format |
//! | | `store` | object store access by URL: local directories, S3, GCS and Azure |
//! | **wire** | `record` | record batches: zero-copy views, the batch builder, compression and CRC |
//! | | `protocol` | the Kafka wire protocol: primitive types, error codes and message definitions (one file per API) |
//! | | `security` | TLS, and client and server state machines for the SASL mechanisms |
//! | | `connection` | a single connection to a broker, used by clients and by other brokers |
//! | **formats** | `json` | the shared JSON reader and writer |
//! | | `registry` | Avro, JSON Schema and Protobuf schemas, the schema registry's state machine, and an HTTP client for external registries |
//! | | `columns` | conversion between JSON values and Arrow columns, and the rule for merging two column types |
//! | | `codecs` | conversion between Arrow columns and Avro, Protobuf or JSON Schema values (one directory per format) |
//! | | `iceberg` | the Iceberg table format: schemas, manifests, commits and data files |
//! | | `load` | conversion between records and CSV or JSON files, for the CLI |
//! | **broker** | `log` | a partition's on-disk log: segments, indexes, recovery, retention, producer state, leader epochs and memory-mapped reads |
//! | | `tiered` | tiered storage: the remote segment format, and a state machine that decides which broker uploads and deletes segments |
//! | | `bucket` | a data directory in an object store: a file system that uploads its changes in rounds |
//! | | `metadata` | the cluster metadata image and the records that change it, as a pure state machine |
//! | | `controller` | replication of the metadata image with Raft (openraft): the metadata log, snapshots and the active controller |
//! | | `replica` | partition leaders and followers: appends, reads, in-sync replicas, the high watermark, fetchers and delayed requests |
//! | | `coordinator` | the group and transaction coordinators, as pure state machines backed by internal topics |
//! | | `broker` | wires the crates above together and joins the cluster; `handlers/` has one file per API, starting with its versions and rules |
//! | | `server` | listeners, connections, response ordering, and memory and connection limits |
//! | **client** | `network` | the networking layer shared by all clients: the connection pool, cluster metadata and offset lookups |
//! | | `admin` | the admin client and the diagnostics behind `strandline doctor` |
//! | | `client` | the producer, the consumer and the queue (share consumer) |
//! | **tables** | `scan` | scans, streams and `send_table`: conversion between Arrow and record batches from a local log, a cluster or an object store |
//! | | `iceberg-sink` | writes topics to Iceberg tables and serves their catalog; plugged into a broker through `BrokerOptions` |
//! | **tools** | `snapshot` | cluster forks, snapshots and restores, written as log directories |
//! | | `mirror` | continuous, offset-preserving replication of topics from any Kafka cluster |
//! | | `console` | the web console and its JSON API, for any Kafka cluster |
//! | | `cluster` | runs a local cluster's brokers in-process or as subprocesses, and injects faults: kills, disconnects and disk failures |
//! | | `cli` | the command-line interface |
//! | **bindings** | `python-names` | the names in the Python package that the bindings refer to |
//! | | `python-json` | conversion between Python objects and JSON |
//! | | `python-runtime` | waiting with the GIL released, fork and exit handling, and type conversions |
//! | | `python-source` | the state shared by all clients of one cluster |
//! | | `python-scan` | scans and streams |
//! | | `python-records` | producers, consumers and queues, including the rules for when a consumer commits |
//! | | `python` | the extension module, including admin clients and clusters |
//! | **dev** | `simulation` | tests only: seeded simulations of brokers and client state machines under injected faults |
//! | | `test-features` | no code: unifies dependency features across the tests of all crates |
//!
//! ## Optimized crates
//!
//! `pip install .` optimizes only the crates on the hot path of records and requests, which `[profile.pip]` in
//! `Cargo.toml` lists. Keep other code out of those crates. An `async fn` is compiled in every crate that awaits it, at
//! that crate's optimization level, so a large function that other crates await should return a `BoxFuture` instead.
//!
//! ## Time, network and file access
//!
//! A broker does its I/O through three small traits, whose implementations are supplied when it starts:
//!
//! - `common::clock::Clock` provides the current time and all timers.
//! - `common::transport::Transport` listens for and opens connections.
//! - The `log` crate's `FileSystem` provides files, memory maps and fsync.
//!
//! `tests/rust/source_rules.rs` lists the code that may read the system clock or open files directly, with the reasons.
//! It includes the CLI, the bindings, certificate loading, local object stores and compressed input files. The system's
//! Kerberos library does its own I/O.
//!
//! ## Where to make a change
//!
//! | to add | edit |
//! |---|---|
//! | an API | a row in `protocol/api.rs`, a message definition in `protocol/messages/` and a handler in `broker/handlers/` |
//! | a coordinator | a state machine in `coordinator/`, and its topic and runtime in `broker/coordinators/` |
//! | a config key | one line in `config/` |
//! | an error code | one line in `protocol/error.rs` |
//! | a metric | a row in `metrics/table.rs`, and the code that reports its value in `broker/metrics/` |
//! | a command | a new file in `cli/` and one line in `cli/lib.rs` |
