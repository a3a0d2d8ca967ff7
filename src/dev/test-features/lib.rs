//! An empty crate that makes every crate's tests enable the same set of dependency features.
//!
//! Cargo resolves features based on the packages named in the command. Without this dev-dependency, `cargo test -p`
//! would recompile up to 70 dependencies for each crate.
