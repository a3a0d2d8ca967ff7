//! Parses client settings in the forms that Python applications use: keyword arguments, a dict shared with other Kafka
//! clients, the path of a properties file, or an `ssl.SSLContext`.

use pyo3::exceptions::PyTypeError;
use pyo3::prelude::*;
use pyo3::types::{PyDict, PyString};
use strandline_config::ConfigScope;
use strandline_config::adopt::{ClientSettingOrigin, NormalizedClientSettings, adopt, is_foreign};
use strandline_python_runtime::convert::is_provider;
use strandline_python_runtime::{convert, errors, paths};

pub use strandline_python_runtime::kinds::Config;

/// Normalizes the settings for a client of this scope. [`ConfigScope::Client`] means all client types. Keywords
/// override `config`, and `None` values are ignored.
pub(crate) fn normalize(
    scope: ConfigScope,
    config: Option<&Bound<'_, PyDict>>,
    keywords: Option<&Bound<'_, PyDict>>,
) -> PyResult<NormalizedClientSettings> {
    let mut shared_settings = Vec::new();
    let mut keyword_settings = Vec::new();
    for (name, value) in config.into_iter().flatten() {
        append_setting(&mut shared_settings, &name, &value)?;
    }
    for (name, value) in keywords.into_iter().flatten() {
        // A dotted keyword comes from another client's config dict, as in `connect(**config)`.
        let is_shared = name.cast::<PyString>()?.to_str()?.contains('.');
        append_setting(if is_shared { &mut shared_settings } else { &mut keyword_settings }, &name, &value)?;
    }

    let adopt = |origin, pairs| adopt(scope, origin, pairs).map_err(|error| errors::config(&error));
    let mut normalized = adopt(ClientSettingOrigin::Shared, shared_settings)?;
    let keyword_settings = adopt(ClientSettingOrigin::Own, keyword_settings)?;
    normalized.pairs.extend(keyword_settings.pairs);
    normalized.registry.extend(keyword_settings.registry);
    normalized.notices.extend(keyword_settings.notices);
    Ok(normalized)
}

/// Converts one Python setting, and appends the resulting config pairs.
fn append_setting(
    pairs: &mut Vec<(String, String)>,
    name: &Bound<'_, PyAny>,
    value: &Bound<'_, PyAny>,
) -> PyResult<()> {
    let name = name.cast::<PyString>().map_err(|_| PyTypeError::new_err("config keys must be str"))?;
    let name = name.to_str()?.replace('_', ".");

    if value.is_none() || is_provider(&name) {
        return Ok(());
    }
    if name == "ssl.context" {
        pairs.extend(ssl_context_settings(value)?);
        return Ok(());
    }

    if name.ends_with("serializer") && value.is_callable() {
        let reason =
            if name.ends_with("deserializer") { "messages contain raw bytes" } else { "send() accepts bytes or str" };
        return Err(errors::invalid(format!(
            "{} is a function, which is not supported: {reason}, so call it yourself",
            name.replace('.', "_")
        )));
    }

    let text = match is_foreign(&name) {
        // This is another client library's setting. Ignore its value, which may be a callback or a class.
        Some(_) => String::new(),
        None => paths::resolve_config(&name, &convert::config_value(&name, value)?)?,
    };
    pairs.push((name, text));
    Ok(())
}

/// Extracts the settings that an `ssl.SSLContext` exposes. It does not expose the client certificate.
fn ssl_context_settings(context: &Bound<'_, PyAny>) -> PyResult<Vec<(String, String)>> {
    let ssl = context.py().import("ssl")?;
    if !context.is_instance(&ssl.getattr("SSLContext")?)? {
        let kind = context.get_type().name()?;
        return Err(PyTypeError::new_err(format!("ssl_context is {kind}: it must be an ssl.SSLContext")));
    }

    let mut pairs = Vec::new();
    let mut set = |name: &str, value: &str| pairs.push((name.to_owned(), value.to_owned()));
    let mut authorities = String::new();
    // The argument is `binary_form=True`.
    for der in context.call_method1("get_ca_certs", (true,))?.try_iter()? {
        authorities += ssl.call_method1("DER_cert_to_PEM_cert", (der?,))?.cast::<PyString>()?.to_str()?;
    }
    // If the context lists no CA certificates, the system's CAs are trusted.
    if !authorities.is_empty() {
        set("ssl.truststore.certificates", &authorities);
    }

    if !context.getattr("check_hostname")?.is_truthy()? {
        set("ssl.endpoint.identification.algorithm", "none");
    }
    if context.getattr("verify_mode")?.eq(ssl.getattr("CERT_NONE")?)? {
        set("enable.ssl.certificate.verification", "false");
    }
    Ok(pairs)
}
