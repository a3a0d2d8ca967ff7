//! The names of the capsules in Arrow's PyCapsule interface.

use std::ffi::CStr;

pub(crate) const SCHEMA: &CStr = c"arrow_schema";

pub(crate) const ARRAY: &CStr = c"arrow_array";

pub(crate) const STREAM: &CStr = c"arrow_array_stream";
