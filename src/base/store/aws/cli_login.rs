//! Gets the credentials of an `aws login` session from the AWS CLI. The SDK's own provider needs a second cryptography
//! library, and whoever has such a session has the CLI.

use std::process::Stdio;

use tokio::process::Command;

use super::refresh::LoadedCredentials;

/// Asks the CLI for a profile's credentials, which renews the session if necessary.
pub(super) async fn export_credentials(profile: &str) -> Result<LoadedCredentials, String> {
    let mut command = Command::new("aws");
    command.args(["configure", "export-credentials", "--format", "process", &format!("--profile={profile}")]);
    let output = command.stdin(Stdio::null()).kill_on_drop(true).output().await;
    let output = output.map_err(|error| format!("cannot run the AWS CLI, which must be on the PATH: {error}"))?;
    if !output.status.success() {
        return Err(format!("the AWS CLI failed: {}", String::from_utf8_lossy(&output.stderr).trim()));
    }

    let document = serde_json::from_slice(&output.stdout).map_err(|_| "the AWS CLI's output is not JSON")?;
    LoadedCredentials::from_json(&document)
}
