//! Argument converters, used as in `#[pyo3(from_py_with = arg::timeout)] timeout: f64`.
//!
//! PyO3 does not pass a parameter's name to its converter, so there is one function per parameter name. A parameter of
//! type `Option` also accepts `None`.

use std::path::PathBuf;

use pyo3::prelude::*;

use crate::kinds::{self, Config};

/// The type of a parameter whose converter returns `T`: `T` itself, or `Option<T>`.
pub trait Parameter<T>: Sized {
    /// Converts the argument `value` with `convert`. For `Option<T>`, Python's `None` skips the conversion.
    fn from_argument(value: &Bound<'_, PyAny>, convert: impl FnOnce() -> PyResult<T>) -> PyResult<Self>;
}

impl<T> Parameter<T> for T {
    fn from_argument(_: &Bound<'_, PyAny>, convert: impl FnOnce() -> PyResult<T>) -> PyResult<T> {
        convert()
    }
}

impl<T> Parameter<T> for Option<T> {
    fn from_argument(value: &Bound<'_, PyAny>, convert: impl FnOnce() -> PyResult<T>) -> PyResult<Option<T>> {
        if value.is_none() { Ok(None) } else { convert().map(Some) }
    }
}

macro_rules! parameters {
    (<$py:lifetime> $($function:ident: $kind:ident($name:literal) -> $type:ty;)*) => {$(
        #[doc = concat!("Converts the argument `", $name, "` with [`kinds::", stringify!($kind), "`].")]
        #[allow(clippy::needless_lifetimes, reason = "only some of the types borrow from the interpreter")]
        pub fn $function<$py, P: Parameter<$type>>(value: &Bound<$py, PyAny>) -> PyResult<P> {
            P::from_argument(value, || kinds::$kind($name, value))
        }
    )*};
}

parameters! {
    <'py>
    backoff: seconds("backoff") -> f64;
    idle_timeout: seconds("idle_timeout") -> f64;
    max_wait: seconds("max_wait") -> f64;
    seconds: seconds("seconds") -> f64;
    timeout: seconds("timeout") -> f64;

    throttle: size("throttle") -> i64;

    data_dir: data_dir("data_dir") -> PathBuf;
    from_snapshot: local_path("from_snapshot") -> PathBuf;
    local_data_dir: local_data_dir("data_dir") -> PathBuf;
    path: local_path("path") -> PathBuf;
    stored_data_dir: stored_data_dir("data_dir") -> PathBuf;

    start: log_end("start") -> String;

    dead_letter: topic("dead_letter") -> String;
    topic: topic("topic") -> String;
    topic_name: topic("name") -> String;
    topic_names: topics("names") -> Vec<String>;
    topics: topics("topics") -> Vec<String>;

    delete: names("delete") -> Vec<String>;
    groups: names("groups") -> Vec<String>;
    ids: names("ids") -> Vec<String>;
    ignore: names("ignore") -> Vec<String>;
    mechanisms: names("mechanisms") -> Vec<String>;
    names: names("names") -> Vec<String>;
    owners: names("owners") -> Vec<String>;
    renewers: names("renewers") -> Vec<String>;
    states: names("states") -> Vec<String>;

    brokers: numbers("brokers") -> Vec<i32>;
    partitions: numbers("partitions") -> Vec<i32>;

    append: mapping("append") -> Config<'py>;
    set: mapping("set") -> Config<'py>;
    subtract: mapping("subtract") -> Config<'py>;
}
