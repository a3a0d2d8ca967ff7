//! Dates and times in the format of the other modules.

pub(super) use strandline_common::datetime::{parse, show};
