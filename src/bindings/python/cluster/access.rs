//! Builds the configs that third-party Kafka clients need to connect to a cluster.

use std::path::{Path, PathBuf};

use pyo3::exceptions::PyValueError;
use pyo3::prelude::*;
use pyo3::types::PyDict;
use strandline_cluster::ClusterAccess;
use strandline_cluster::temporary::TemporaryDir;
use strandline_config::listener::SecurityProtocol;
use strandline_python_runtime::errors;
use strandline_security::Secret;

/// Returns the name and password of `user`. Defaults to the first user that the caller configured, if any.
fn login<'a>(access: &'a ClusterAccess, user: Option<&'a str>) -> PyResult<Option<(&'a str, &'a Secret)>> {
    match user {
        // Skip index 0, which is the cluster's internal user.
        None => Ok(access.users.get(1).map(|(user, password)| (user.as_str(), password))),
        Some(user) => {
            let password = access.password(user).ok_or_else(|| {
                let known: Vec<&str> = access.users.iter().skip(1).map(|(known, _)| known.as_str()).collect();
                errors::invalid(format!("there is no user {user:?}: the users are {known:?}"))
            })?;
            Ok(Some((user, password)))
        }
    }
}

/// Returns the protocol with this name, which must be one of `known`.
pub(crate) fn protocol_named(
    name: &str,
    known: impl IntoIterator<Item = SecurityProtocol>,
) -> PyResult<SecurityProtocol> {
    let known: Vec<SecurityProtocol> = known.into_iter().collect();
    known.iter().copied().find(|protocol| protocol.name() == name).ok_or_else(|| {
        let names: Vec<&str> = known.iter().map(|protocol| protocol.name()).collect();
        errors::invalid(format!("the protocol is {name:?}: it must be one of {names:?}"))
    })
}

/// Writes a file for libraries that can load certificates only from files. It goes in a subdirectory, to keep it apart
/// from the user's files.
fn write_client_file(data_dir: &Path, name: &str, content: &str) -> std::io::Result<PathBuf> {
    let dir = data_dir.join(".strandline-clients");
    std::fs::create_dir_all(&dir)?;
    let path = dir.join(name);
    std::fs::write(&path, content)?;
    Ok(path)
}

fn write_certificate(data_dir: &Path, certificate: &str, key: &Secret) -> std::io::Result<PathBuf> {
    write_client_file(data_dir, "client-certificate.pem", &format!("{certificate}{}", key.reveal()))
}

/// Returns the config for Confluent's schema registry client. That client loads certificates only from files, which are
/// written under `data_dir`.
pub(crate) fn registry_config<'py>(
    py: Python<'py>,
    url: &str,
    access: &ClusterAccess,
    user: Option<&str>,
    data_dir: &Path,
) -> PyResult<Bound<'py, PyDict>> {
    let config = PyDict::new(py);
    config.set_item("url", url)?;

    if let Some((certificate, key)) = access.certificate(access.protocol, None) {
        let path = write_certificate(data_dir, certificate, key)?;
        config.set_item("ssl.certificate.location", path.to_string_lossy())?;
    }
    if access.protocol.has_tls()
        && let Some(authority) = &access.ca_certificate
    {
        let path = write_client_file(data_dir, "schema-registry-authority.pem", authority)?;
        config.set_item("ssl.ca.location", path.to_string_lossy())?;
    }
    if let Some((user, password)) = login(access, user)? {
        config.set_item("basic.auth.user.info", format!("{user}:{}", password.reveal()))?;
    }

    Ok(config)
}

/// Returns the config for connecting to a listener, in the format of the client library that `style` names.
pub(crate) fn client_config<'py>(
    py: Python<'py>,
    listener: SecurityProtocol,
    bootstrap: &str,
    access: &ClusterAccess,
    user: Option<&str>,
    style: &str,
) -> PyResult<Bound<'py, PyDict>> {
    let user = login(access, user)?;
    let login = if listener.has_login() { user } else { None };
    let certificate = access.certificate(listener, user.map(|(name, _)| name));

    let config = PyDict::new(py);
    let protocol = listener.name();
    let authority = if listener.has_tls() { access.ca_certificate.as_deref() } else { None };

    match style {
        "strandline" => {
            config.set_item("bootstrap_servers", bootstrap)?;
            for (key, value) in access.client_config(listener, user) {
                config.set_item(key.replace('.', "_"), value)?;
            }
        }
        "librdkafka" => {
            config.set_item("bootstrap.servers", bootstrap)?;
            config.set_item("security.protocol", protocol)?;
            if let Some(authority) = authority {
                config.set_item("ssl.ca.pem", authority)?;
            }
            if let Some((certificate, key)) = certificate {
                config.set_item("ssl.certificate.pem", certificate)?;
                config.set_item("ssl.key.pem", key.reveal())?;
            }
            if let Some((user, password)) = login {
                config.set_item("sasl.mechanism", "PLAIN")?;
                config.set_item("sasl.username", user)?;
                config.set_item("sasl.password", password.reveal())?;
            }
        }
        "java" => {
            config.set_item("bootstrap.servers", bootstrap)?;
            config.set_item("security.protocol", protocol)?;
            if let Some(authority) = authority {
                config.set_item("ssl.truststore.type", "PEM")?;
                config.set_item("ssl.truststore.certificates", authority)?;
            }
            if let Some((certificate, key)) = certificate {
                config.set_item("ssl.keystore.type", "PEM")?;
                config.set_item("ssl.keystore.certificate.chain", certificate)?;
                config.set_item("ssl.keystore.key", key.reveal())?;
            }
            if let Some((user, password)) = login {
                let password = password.reveal().replace('\\', "\\\\").replace('"', "\\\"");
                let module = "org.apache.kafka.common.security.plain.PlainLoginModule";
                config.set_item("sasl.mechanism", "PLAIN")?;
                let text = format!("{module} required username=\"{user}\" password=\"{password}\";");
                config.set_item("sasl.jaas.config", text)?;
            }
        }
        "aiokafka" | "kafka-python" => {
            config.set_item("bootstrap_servers", bootstrap)?;
            if listener != SecurityProtocol::Plaintext {
                config.set_item("security_protocol", protocol)?;
            }
            if let Some(authority) = authority {
                config.set_item("ssl_context", ssl_context(py, authority, certificate)?)?;
            }
            if let Some((user, password)) = login {
                config.set_item("sasl_mechanism", "PLAIN")?;
                config.set_item("sasl_plain_username", user)?;
                config.set_item("sasl_plain_password", password.reveal())?;
            }
        }
        other => {
            let message = format!(
                "style is {other:?}: it must be 'strandline', 'librdkafka', 'java', 'aiokafka', 'kafka-python' or \
                 'schema-registry'"
            );
            return Err(PyValueError::new_err(message));
        }
    }

    Ok(config)
}

/// Returns an `ssl.SSLContext` that trusts `authority`, and presents `certificate` with its key if there is one.
fn ssl_context<'py>(
    py: Python<'py>,
    authority: &str,
    certificate: Option<(&str, &Secret)>,
) -> PyResult<Bound<'py, PyAny>> {
    let trusted = PyDict::new(py);
    trusted.set_item("cadata", authority)?;
    let context = py.import("ssl")?.call_method("create_default_context", (), Some(&trusted))?;

    if let Some((certificate, key)) = certificate {
        // Python loads a client certificate only from a file.
        let directory = TemporaryDir::new()?;
        let path = write_certificate(directory.path(), certificate, key)?;
        context.call_method1("load_cert_chain", (path,))?;
    }
    Ok(context)
}
