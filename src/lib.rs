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
//! items change without notice. This crate has only the binary and the tests of whole behaviours.
//!
//! A crate depends only on crates of lower layers. `tests/rust/layers.rs` checks this table against the manifests.
//!
//! | layer | crate | what it contains | what it does not depend on |
//! |---|---|---|---|
//! | 1 | `common` | ids, the clock, transports, shutdown, page-aligned buffers | anything above |
//! | 1 | `python-names` | for the bindings: each name in the Python package that they use | anything above |
//! | 2 | `config` | each broker, topic and client key once: type, default, range, text, whether it may change | the code that reads it |
//! | 2 | `json` | the one reader and the one writer of JSON text | Arrow, Python |
//! | 2 | `metrics` | the table of all metrics, their counters and their text format | the code that counts |
//! | 2 | `record` | views of batches and records, the builder, compression, CRC | I/O, async |
//! | 2 | `protocol` | the wire protocol: primitive types, one file per API with its message as a table, error codes | disks, sockets |
//! | 2 | `store` | object stores by their URL: folders, S3, GCS, Azure | what is kept there |
//! | 3 | `security` | TLS, and the SASL mechanisms as state machines for both sides | requests |
//! | 3 | `log` | one partition on disk: segments, indexes, recovery, retention, producer state, epochs, mapped reads | async, sockets, messages |
//! | 3 | `test-features` | no code: one set of features for the tests of all crates | |
//! | 4 | `connection` | one connection to one broker, for clients and between brokers | metadata, retries |
//! | 4 | `registry` | schemas of values in Avro, JSON Schema and Protobuf; a registry of them as a state machine | I/O, topics |
//! | 4 | `metadata` | the cluster image and the records that change it: a pure state machine | I/O |
//! | 4 | `tiered` | tiered storage: the format of remote segments, and a state machine that decides who uploads and deletes them | brokers |
//! | 5 | `columns` | JSON values as Arrow columns, and back; the one join of two types | topics |
//! | 5 | `iceberg` | tables in Iceberg's format: columns, lists of files, commits, data files | I/O, topics |
//! | 5 | `network` | what all clients of any Kafka cluster need: connections, metadata, offsets | logs, brokers |
//! | 5 | `coordinator` | groups and transactions: pure state machines over their internal topics | sockets |
//! | 5 | `controller` | the image replicated by Raft (openraft): its log, its snapshots, the active controller | handlers |
//! | 5 | `replica` | leader and follower partitions: appends, reads, in-sync replicas, high watermark, fetchers, waits | groups |
//! | 6 | `admin` | the admin client and the doctor | logs, brokers |
//! | 6 | `codecs` | Avro, Protobuf and JSON Schema as Arrow columns, and back: a folder for each format | topics, the client |
//! | 6 | `files` | CSV and JSON files as records, for `strandline load` | topics, the client |
//! | 7 | `client` | producer, consumer and queue | logs, brokers |
//! | 8 | `arrow` | scans, streams and `send_table`: record batches, mapped, fetched or in a store, to Arrow arrays and back | brokers, Python |
//! | 8 | `broker` | connects the crates above, joins the cluster; `handlers/` has one file per API, which opens with its versions and rules | the client, Arrow, Parquet |
//! | 9 | `console` | the web page that shows a cluster, and its JSON API, for any Kafka cluster | brokers |
//! | 9 | `server` | listeners, connections, ordered responses, memory and connection limits | Python |
//! | 9 | `snapshot` | forks, snapshots and restored clusters, as log dirs | sockets, running brokers |
//! | 9 | `tables` | topics as Iceberg tables, and their catalog; a broker gets it through `BrokerOptions` | the inside of a broker |
//! | 10 | `cluster` | the brokers of one cluster, in this process or in their own: start, stop, kill, disconnect, disk failures | Python |
//! | 10 | `python-json` | for the bindings: Python's objects as JSON, and back | business logic |
//! | 11 | `cli` | the command line | business logic |
//! | 11 | `simulation` | only tests: brokers and the state machines of clients under faults, by seeds | disks, sockets |
//! | 11 | `python-runtime` | for the bindings: waiting without the GIL, fork and exit, conversions | business logic |
//! | 12 | `python-source` | for the bindings: what the clients of one cluster share | business logic |
//! | 13 | `python-tables` | the bindings of scans and streams | business logic |
//! | 14 | `python-records` | the bindings of producers, consumers and queues | business logic |
//! | 15 | `python` | the extension module, and the bindings of admin clients and clusters | business logic |
//!
//! ## What is optimized
//!
//! `pip install .` optimizes only the crates that each record or request passes; `[profile.pip]` in `Cargo.toml` lists them.
//! Keep other code out of those crates. The body of an `async fn` is compiled in each crate that awaits it, at the level of
//! that crate, so a large one that other crates await returns a `BoxFuture` instead.
//!
//! ## Access to the outside
//!
//! All I/O goes through three small traits, which the code that starts a broker provides:
//! `common::clock::Clock` (the current time and every timer), `common::transport::Transport` (listen, connect) and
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
//! | a metric | one row in `metrics/table.rs`, its value in `broker/metrics/` |
//! | a command | one file in `cli/`, one line in `cli/lib.rs` |
