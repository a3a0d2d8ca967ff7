//! What all decoders share: their result, its common reasons, and the names of the columns for whole values.

/// Why a value cannot be read.
pub(crate) type Decoded<T = ()> = Result<T, &'static str>;

pub(crate) const MISFIT: &str = "its schema type does not match the column type";
pub(crate) const NO_MESSAGE: &str = "its schema has no message at these indexes";

/// The column of values that are no records.
pub(crate) const VALUE: &str = "value";
/// The column of keys.
pub const KEY: &str = "key";
