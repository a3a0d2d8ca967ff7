//! Definitions shared by all decoders: the result type, common errors, and the key and value column names.

/// A decoding result. The error is the reason the value cannot be decoded.
pub(crate) type Decoded<T = ()> = Result<T, &'static str>;

pub(crate) const MISFIT: &str = "its schema type does not match the column type";
pub(crate) const NO_MESSAGE: &str = "its schema has no message at these indexes";

/// The name of the column for values that are not records.
pub(crate) const VALUE: &str = "value";
/// The name of the key column.
pub const KEY: &str = "key";
