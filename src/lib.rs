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
//! Each folder of `src` is a group of crates, and each crate is named `strandline-` and its folder. **The crates are not
//! offered as libraries**: their items change without notice. This crate has only the binary and the tests of whole
//! behaviours.
//!
//! A crate depends only on crates of its own group and of the groups before it in this table. The broker and the client
//! build without each other. `tests/rust/source_rules.rs` checks both rules.
//!
//! | group | crate | what it contains |
//! |---|---|---|
//! | **base** | `common` | ids, the clock, transports, shutdown, page-aligned buffers |
//! | | `config` | each broker, topic and client key once: type, default, range, text, whether it may change |
//! | | `metrics` | the table of all metrics, their counters and their text format |
//! | | `store` | object stores by their URL: folders, S3, GCS, Azure |
//! | **wire** | `record` | views of batches and records, the builder, compression, CRC |
//! | | `protocol` | the wire protocol: primitive types, one file per API with its message as a table, error codes |
//! | | `security` | TLS, and the SASL mechanisms as state machines for both sides |
//! | | `connection` | one connection to one broker, for clients and between brokers |
//! | **formats** | `json` | the one reader and the one writer of JSON text |
//! | | `registry` | schemas in Avro, JSON Schema and Protobuf; a registry as a state machine; the HTTP client for other registries |
//! | | `columns` | JSON values as Arrow columns, and back; the one join of two types |
//! | | `codecs` | Avro, Protobuf and JSON Schema as Arrow columns, and back: a folder for each format |
//! | | `iceberg` | tables in Iceberg's format: columns, lists of files, commits, data files |
//! | | `load` | CSV and JSON files as records, and back, for the command line |
//! | **broker** | `log` | one partition on disk: segments, indexes, recovery, retention, producer state, epochs, mapped reads |
//! | | `tiered` | tiered storage: the format of remote segments, and a state machine that decides who uploads and deletes them |
//! | | `bucket` | a data dir in an object store: a file system that stores its changes in rounds |
//! | | `metadata` | the cluster image and the records that change it: a pure state machine |
//! | | `controller` | the image replicated by Raft (openraft): its log, its snapshots, the active controller |
//! | | `replica` | leader and follower partitions: appends, reads, in-sync replicas, high watermark, fetchers, waits |
//! | | `coordinator` | groups and transactions: pure state machines over their internal topics |
//! | | `broker` | connects the crates above, joins the cluster; `handlers/` has one file per API, which opens with its versions and rules |
//! | | `server` | listeners, connections, ordered responses, memory and connection limits |
//! | **client** | `network` | a client's view of any Kafka cluster: its pool of connections, metadata and offsets |
//! | | `admin` | the admin client and the doctor |
//! | | `client` | producer, consumer and queue |
//! | **tables** | `scan` | scans, streams and `send_table`: record batches, mapped, fetched or in a store, to Arrow arrays and back |
//! | | `iceberg-sink` | topics as Iceberg tables, and their catalog; a broker gets it through `BrokerOptions` |
//! | **tools** | `snapshot` | forks, snapshots and restored clusters, as log dirs |
//! | | `mirror` | a live copy of topics of any Kafka cluster, with the same offsets |
//! | | `console` | the web page that shows a cluster, and its JSON API, for any Kafka cluster |
//! | | `cluster` | the brokers of one cluster, in this process or in their own: start, stop, kill, disconnect, disk failures |
//! | | `cli` | the command line |
//! | **bindings** | `python-names` | each name in the Python package that the bindings use |
//! | | `python-json` | Python's objects as JSON, and back |
//! | | `python-runtime` | waiting without the GIL, fork and exit, conversions |
//! | | `python-source` | what the clients of one cluster share |
//! | | `python-scan` | scans and streams |
//! | | `python-records` | producers, consumers and queues, with the rules for when a consumer commits |
//! | | `python` | the extension module, with admin clients and clusters |
//! | **dev** | `simulation` | only tests: brokers and the state machines of clients under faults, by seeds |
//! | | `test-features` | no code: one set of features for the tests of all crates |
//!
//! ## What is optimized
//!
//! `pip install .` optimizes only the crates that each record or request passes; `[profile.pip]` in `Cargo.toml` lists them.
//! Keep other code out of those crates. The body of an `async fn` is compiled in each crate that awaits it, at the level of
//! that crate, so a large one that other crates await returns a `BoxFuture` instead.
//!
//! ## Access to the outside
//!
//! A broker's I/O goes through three small traits, which the code that starts it provides:
//! `common::clock::Clock` (the current time and every timer), `common::transport::Transport` (listen, connect) and
//! the log's `FileSystem` (files, maps, sync). Other code that reads the system clock or opens a file is listed, with
//! its reason, in `tests/rust/source_rules.rs`: the command line and the bindings, certificates, object stores in a
//! folder, and packed input files. The system's Kerberos library does its own I/O.
//!
//! ## Where to make a change
//!
//! | to add | edit |
//! |---|---|
//! | an API | one row in `protocol/api.rs`, its message table in `protocol/messages/`, its handler in `broker/handlers/` |
//! | a coordinator | its state machine in `coordinator/`, its topic and its runtime in `broker/coordinators/` |
//! | a config key | one line in `config/` |
//! | an error code | one line in `protocol/error.rs` |
//! | a metric | one row in `metrics/table.rs`, its value in `broker/metrics/` |
//! | a command | one file in `cli/`, one line in `cli/lib.rs` |
