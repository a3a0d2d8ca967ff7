//! Resolves relative paths when they are passed, because the host process may change its working directory later.

use std::io;
use std::path::{Component, Path, PathBuf};

use strandline_config::rules;
use strandline_security::jaas;
use strandline_store::ObjectStoreOptions;

/// The suffixes of the config keys and object store options that name one file or directory.
const PATH_KEYS: &[&str] = &[
    ".location",
    ".file",
    "ssl.truststore.path",
    "ssl.cafile",
    "ssl.certfile",
    "ssl.crlfile",
    "ssl.keyfile",
    "bucket.cache.dir",
    "metadata.log.dir",
    "object.store.url",
    "application.credentials",
    "service.account",
    "service.account.path",
];

/// Returns the absolute form of a path, without following symbolic links. A URL or an empty path is unchanged.
pub fn resolve(path: &Path) -> io::Result<PathBuf> {
    let is_url = rules::check_local_dir("path", path).is_err();
    if is_url || path.is_absolute() || path.as_os_str().is_empty() {
        return Ok(path.to_owned());
    }

    let mut base = std::env::current_dir().map_err(|error| {
        let problem = format!("cannot resolve {}, because the working directory is unavailable", path.display());
        io::Error::new(error.kind(), format!("{problem} ({error}): pass an absolute path"))
    })?;
    // "../data" must stay valid after the working directory is deleted.
    let mut components = path.components().filter(|component| *component != Component::CurDir).peekable();
    while components.next_if_eq(&Component::ParentDir).is_some() {
        base.pop();
    }
    base.extend(components);
    std::path::absolute(base)
}

/// Resolves the paths in the configs of a client, or of a broker on this machine.
pub fn resolve_configs(configs: impl IntoIterator<Item = (String, String)>) -> io::Result<Vec<(String, String)>> {
    configs.into_iter().map(|(key, value)| resolve_config(&key, &value).map(|value| (key, value))).collect()
}

/// Resolves the paths in one config value. An invalid value is unchanged, and is reported by the code that uses it.
pub fn resolve_config(key: &str, value: &str) -> io::Result<String> {
    match key.to_ascii_lowercase().replace('_', ".").as_str() {
        "log.dir" | "log.dirs" => {
            let dirs = value.split(',').map(|dir| Ok(rules::escape_data_dir(&resolve_text(dir)?)));
            Ok(dirs.collect::<io::Result<Vec<_>>>()?.join(","))
        }
        "object.store.options" => resolve_store_options(value),
        // In librdkafka, "probe" selects the system's certificates and is not a path.
        key if key.ends_with("ssl.ca.location") && value == "probe" => Ok(value.to_owned()),
        key if key.ends_with("sasl.kerberos.keytab") => resolve_kerberos_name(value),
        key if key.ends_with("sasl.jaas.config") => {
            jaas::map_options(value, &["keyTab", "ticketCache"], resolve_kerberos_name)
        }
        key if PATH_KEYS.iter().any(|suffix| key.ends_with(suffix)) => resolve_text(value),
        _ => Ok(value.to_owned()),
    }
}

fn resolve_text(path: &str) -> io::Result<String> {
    resolve(Path::new(path.trim()))?.into_os_string().into_string().map_err(|resolved| {
        io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{path} resolves to {resolved:?}, which is not valid UTF-8"),
        )
    })
}

/// Resolves a name of the form `[TYPE:]RESIDUAL`, if it refers to a file.
fn resolve_kerberos_name(name: &str) -> io::Result<String> {
    match name.split_once(':') {
        Some((kind @ ("FILE" | "file"), path)) => Ok(format!("{kind}:{}", resolve_text(path)?)),
        Some(_) => Ok(name.to_owned()),
        None => resolve_text(name),
    }
}

fn resolve_store_options(text: &str) -> io::Result<String> {
    let options = strandline_store::parse(text).map(ObjectStoreOptions::into_pairs).unwrap_or_default();
    let resolved = resolve_configs(options.clone())?;
    Ok(if resolved == options { text.to_owned() } else { ObjectStoreOptions::from_iter(resolved).to_text() })
}
