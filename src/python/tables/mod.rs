//! Topics as tables: scans and streams of a cluster, a data dir or an object store, and Arrow data from and for Python.

pub(crate) mod arrow_input;
pub(crate) mod batches;
pub(crate) mod capsules;
pub(crate) mod data_dir;
pub(crate) mod null_columns;
pub(crate) mod origin;
pub(crate) mod pickling;
pub(crate) mod position;
pub(crate) mod scan;
pub(crate) mod scannable;
pub(crate) mod store_logs;
pub(crate) mod stream;
pub(crate) mod table_spec;
