//! What all decoders share: their result, its common reasons, and the names of the columns for whole values.

/// Why a value cannot be read.
pub(super) type Decoded<T = ()> = Result<T, &'static str>;

pub(super) const MISFIT: &str = "its schema has another type than the column";
pub(super) const NO_MESSAGE: &str = "its schema has no message at these indexes";

/// The column of values that are no records.
pub(super) const VALUE: &str = "value";
/// The column of keys.
pub(crate) const KEY: &str = "key";
