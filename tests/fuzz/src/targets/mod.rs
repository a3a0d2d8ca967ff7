//! The fuzz targets. Each accepts arbitrary bytes, and panics if the library violates a guarantee.

mod broker;
mod config;
mod file;
mod json;
mod packed;
mod partition;
mod record;
mod request;
mod response;
mod schema;
mod security;
mod table;
mod text;

/// Checks one input.
pub type Target = fn(&[u8]);

/// All targets by name. A target's name is also its directory in `corpus`.
pub const ALL: &[(&str, Target)] = &[
    ("broker", broker::run),
    ("certificate", security::certificate),
    ("config", config::run),
    ("file", file::run),
    ("json", json::run),
    ("key", security::key),
    ("packed", packed::run),
    ("partition", partition::run),
    ("record", record::run),
    ("request", request::run),
    ("response", response::run),
    ("schema", schema::parse),
    ("table", table::run),
    ("text", text::run),
    ("token", security::token),
    ("value", schema::decode),
];

/// Returns the target with this name.
pub fn find(name: &str) -> Option<Target> {
    ALL.iter().find(|(known, _)| *known == name).map(|(_, target)| *target)
}
