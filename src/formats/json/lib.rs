//! The one reader and the one writer of JSON text. It knows neither Arrow nor Python.
//!
//! | file | what is in it |
//! |---|---|
//! | `reader` | a pull parser, and its dialect: [`Reader`] |
//! | `search` | finding digits, quotes and names several bytes at a time |
//! | [`raw`] | the parts of objects and lists as they were written |
//! | [`number`] | parsing numbers without loss |
//! | `types` | the type of a value: [`Type`] |
//! | [`write`](mod@write) | writing numbers, texts and bytes |
//! | [`time`] | writing dates, times and durations; the unit that a number suggests |

pub mod number;
pub mod raw;
mod reader;
mod search;
pub mod time;
mod types;
pub mod write;

pub use reader::{Error, MAX_DEPTH, Reader, Strictness, check};
pub use search::FieldPrefix;
pub use types::Type;
