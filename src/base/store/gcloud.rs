//! Finds the login file that `gcloud auth application-default login` writes.

use std::path::PathBuf;

use object_store::gcp::GoogleConfigKey as Key;

use crate::ObjectStoreOptions;
use crate::settings::CloudClientSettings;

/// Returns the path of the login file, if it exists. Looks where Google's client libraries do.
pub(crate) fn login_file(options: &ObjectStoreOptions) -> Option<String> {
    let (variable, subdirectory) = if cfg!(windows) { ("APPDATA", "gcloud") } else { ("HOME", ".config/gcloud") };
    let directory = match options.variable("CLOUDSDK_CONFIG") {
        Some(directory) => PathBuf::from(directory),
        None => PathBuf::from(options.variable(variable)?).join(subdirectory),
    };
    let path = directory.join("application_default_credentials.json");
    if path.is_file() { path.to_str().map(str::to_owned) } else { None }
}

/// Returns the file that `google_service_account` names, if it contains a user's login. `object_store` accepts such a
/// file only as application credentials.
pub(crate) fn user_login_given_as_service_account(settings: &CloudClientSettings<Key>) -> Option<String> {
    let path = settings.get(Key::ServiceAccount)?;
    // `object_store` reports a file that is missing or malformed.
    let document: serde_json::Value = serde_json::from_slice(&std::fs::read(path).ok()?).ok()?;
    (document["type"] == "authorized_user").then(|| path.to_owned())
}
