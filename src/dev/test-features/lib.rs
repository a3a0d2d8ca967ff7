//! An empty crate that gives the tests of every crate the same features of all dependencies.
//!
//! Cargo chooses features by the packages in the command. Without this dev-dependency, `cargo test -p` would compile up
//! to 70 dependencies again for each crate.
