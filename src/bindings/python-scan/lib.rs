//! Python bindings for reading topics as tables: scans and streams over a cluster, a data directory or an object store,
//! plus Arrow import and export.

pub mod arrow_input;
pub mod batches;
pub(crate) mod capsules;
mod columns;
pub mod data_dir;
pub mod find;
mod group;
pub mod guesses;
pub mod index;
pub mod join;
pub mod json_rows;
mod numpy;
pub mod objects;
pub mod origin;
mod parse_dates;
pub(crate) mod pickling;
mod pins;
pub mod plain;
pub mod position;
pub mod queryable;
mod receipts;
pub mod scan;
pub mod scannable;
mod start_check;
pub(crate) mod store_logs;
pub mod stream;
pub mod table_spec;
mod work;
