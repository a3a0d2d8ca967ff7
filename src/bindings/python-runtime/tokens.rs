//! OAUTHBEARER tokens from a Python callable.

use std::fmt;
use std::sync::Arc;

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyBytes, PyDict, PyString, PyTuple};
use strandline_common::clock::SharedClock;
use strandline_common::ids::Timestamp;
use strandline_common::transport::SharedTransport;
use strandline_security::token::{OAuthToken, OAuthTokenError, OAuthTokenFuture, OAuthTokenSource};

use crate::convert;

/// Expiry times at or above this value are milliseconds since the Unix epoch. Smaller values are seconds.
const MIN_MILLIS_TIMESTAMP: f64 = 1e11;

/// A callable that returns a token, or an object with a `token` method.
pub struct PyTokenProvider(Arc<Py<PyAny>>);

impl fmt::Debug for PyTokenProvider {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Provider")
    }
}

impl PyTokenProvider {
    /// Finds the token provider in a client's config arguments, if there is one.
    pub fn find_in_config(
        config: Option<&Bound<'_, PyDict>>,
        keywords: Option<&Bound<'_, PyDict>>,
    ) -> PyResult<Option<Arc<PyTokenProvider>>> {
        for given in keywords.into_iter().chain(config) {
            for name in convert::TOKEN_PROVIDERS {
                if let Some(provider) = given.get_item(name)?.filter(|provider| !provider.is_none()) {
                    return PyTokenProvider::new(name, &provider).map(Some);
                }
            }
        }
        Ok(None)
    }

    /// Wraps the callable that was given as the argument `name`.
    pub fn new(name: &str, provider: &Bound<'_, PyAny>) -> PyResult<Arc<PyTokenProvider>> {
        if !provider.is_callable() && !provider.hasattr("token")? {
            let kind = provider.get_type().name()?;
            let must = "it must be a function that returns a token, or an object with a method token()";
            return Err(PyTypeError::new_err(format!("{name} is {kind}: {must}")));
        }
        Ok(Arc::new(PyTokenProvider(Arc::new(provider.clone().unbind()))))
    }

    /// Returns the wrapped Python object.
    pub fn object(&self, py: Python<'_>) -> Py<PyAny> {
        self.0.clone_ref(py)
    }
}

impl OAuthTokenSource for PyTokenProvider {
    fn fetch<'a>(&'a self, _: &'a SharedTransport, _: &'a SharedClock) -> OAuthTokenFuture<'a> {
        let provider = self.0.clone();
        Box::pin(async move {
            // Use a blocking thread, because the provider may be slow and must wait for the GIL.
            let fetching = tokio::task::spawn_blocking(move || {
                let fetch_token = |py: Python<'_>| call_provider(provider.bind(py)).map_err(|error| error.to_string());
                Python::try_attach(fetch_token).unwrap_or_else(|| Err("the interpreter is shutting down".to_owned()))
            });
            let token = fetching.await.unwrap_or_else(|error| Err(error.to_string()));
            token.map_err(|cause| OAuthTokenError::lasting(format!("sasl_oauth_token_provider failed: {cause}")))
        })
    }
}

/// Calls the provider, which returns either a token or a tuple that starts with a token and its expiry.
fn call_provider(provider: &Bound<'_, PyAny>) -> PyResult<OAuthToken> {
    let py = provider.py();
    let mut returned = if provider.hasattr("token")? { provider.call_method0("token")? } else { provider.call0()? };

    if py.import("inspect")?.call_method1("iscoroutine", (&returned,))?.is_truthy()? {
        returned = py.import("asyncio")?.call_method1("run", (returned,))?;
    }

    let (token, expires) = match returned.cast::<PyTuple>() {
        Ok(parts) => (parts.get_item(0)?, parts.get_item(1).ok().filter(|expires| !expires.is_none())),
        Err(_) => (returned.clone(), None),
    };

    let token = match token.cast::<PyBytes>() {
        Ok(bytes) => String::from_utf8_lossy(bytes.as_bytes()).into_owned(),
        Err(_) => match token.cast::<PyString>() {
            Ok(text) => text.to_str()?.to_owned(),
            // Do not include the value in the message, because it may be a secret.
            Err(_) => return Err(PyTypeError::new_err("it must return a str, or a tuple of a str and its expiry")),
        },
    };
    Ok(OAuthToken::new(token, expires.map(|expires| expiry_timestamp(&expires)).transpose()?))
}

/// Converts an expiry time: a `datetime`, or seconds or milliseconds since the Unix epoch.
fn expiry_timestamp(expires: &Bound<'_, PyAny>) -> PyResult<Timestamp> {
    match expires.extract::<f64>() {
        Ok(number) if number < MIN_MILLIS_TIMESTAMP => Ok((number * 1000.0) as Timestamp),
        Ok(number) => Ok(number as Timestamp),
        Err(_) => convert::timestamp(expires),
    }
}
