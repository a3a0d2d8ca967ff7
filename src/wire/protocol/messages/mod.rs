//! The request and response tables, one file per API.
//!
//! Each file opens with the key, the purpose of the API, and the changes in each version. The API table
//! ([`api`](crate::api)) declares the modules. [`message`](mod@crate::message) describes the format
//! of the message tables. Structs have Kafka's names. Some names occur in several files (such as `NodeEndpoint`), so
//! use them through their module.

use crate::api::ApiKey;
use crate::each_api;
use crate::message::{AnyMessage, Request};

/// An operation that is generic over the request type; see [`for_api`]. It is compiled once per API, so prefer
/// [`AnyMessage`] outside of tests.
pub trait ForRequest {
    /// The operation's result.
    type Output;

    /// Runs the operation for one request type.
    fn run<R: Request>(self) -> Self::Output;
}

macro_rules! modules {
    ($($key:literal $api:ident $file:ident $spec:tt;)+) => {
        $(pub mod $file;)+

        /// Runs `code` with the request type of `api`.
        pub fn for_api<F: ForRequest>(api: ApiKey, code: F) -> F::Output {
            match api {
                $(ApiKey::$api => code.run::<$file::ApiRequest>(),)+
            }
        }

        /// Returns a request of `api` with the default values.
        pub fn new_request(api: ApiKey) -> Box<dyn AnyMessage> {
            match api {
                $(ApiKey::$api => Box::new($file::ApiRequest::default()),)+
            }
        }

        /// Returns a response of `api` with the default values.
        pub fn new_response(api: ApiKey) -> Box<dyn AnyMessage> {
            match api {
                $(ApiKey::$api => Box::new(<$file::ApiRequest as Request>::Response::default()),)+
            }
        }
    };
}

each_api!(modules);

#[cfg(test)]
mod tests;
